//! Tracks the check of this node's data files for damage, which the operator's command `kvnode verify` asks
//! for.
//!
//! This crate does no IO, so the driver reads the files. One such *pass* is also called a *scrub*.
//! `kvnode verify` polls for the result, and each poll calls `demand`. The driver learns of a new pass from
//! `poll_scrub`, and reports its end to `on_scrubbed`.

use crate::context::Context;
use messages::verify::DiskCheck;
use ring::Time;

/// The running pass and the last finished one.
#[derive(Debug, Default)]
pub(crate) struct DiskChecks {
    /// When the pass that is under way was asked for.
    running: Option<Time>,
    /// Whether the driver has yet to learn of it.
    is_unsent: bool,
    /// The start and the result of the last pass.
    last: Option<(Time, DiskCheck)>,
}

impl DiskChecks {
    /// Returns the result of a pass that began at or after `since`. If there is none yet, it asks for one,
    /// unless a pass is still running. On a stalled disk the pass may never end, so the answer is then
    /// `Unchecked` instead of `Pending`.
    pub(super) fn demand(&mut self, ctx: &Context, since: Time) -> DiskCheck {
        if let Some((_, result)) = self.last.filter(|(began, _)| *began >= since) {
            return result;
        }
        if self.running.is_none() {
            (self.running, self.is_unsent) = (Some(ctx.now), true);
        }
        if ctx.is_disk_stalled() { DiskCheck::Unchecked } else { DiskCheck::Pending }
    }

    /// Whether the driver has to start a pass now. It returns true once for each pass.
    pub(crate) fn poll_scrub(&mut self) -> bool {
        core::mem::take(&mut self.is_unsent)
    }

    /// Records the result of the running pass.
    pub(crate) fn on_scrubbed(&mut self, has_damage: bool) {
        let result = if has_damage { DiskCheck::Damaged } else { DiskCheck::Intact };
        self.last = self.running.take().map(|began| (began, result));
    }
}
