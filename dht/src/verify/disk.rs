//! The check of this node's files that `kvnode verify` asks for. The driver reads them.
//!
//! The *driver* is the server around this sans-IO core. One *pass*, or scrub, checks the files once.

use crate::context::Context;
use messages::verify::DiskCheck;
use ring::Time;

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
    /// Asks for a pass unless one has begun since this time, and returns its progress.
    pub(super) fn demand(&mut self, ctx: &Context, since: Time) -> DiskCheck {
        if let Some((_, result)) = self.last.filter(|(began, _)| *began >= since) {
            return result;
        }
        if self.running.is_none() {
            (self.running, self.is_unsent) = (Some(ctx.now), true);
        }
        if ctx.is_disk_stalled() { DiskCheck::Unchecked } else { DiskCheck::Pending }
    }

    pub(crate) fn poll_scrub(&mut self) -> bool {
        core::mem::take(&mut self.is_unsent)
    }

    pub(crate) fn on_scrubbed(&mut self, has_damage: bool) {
        let result = if has_damage { DiskCheck::Damaged } else { DiskCheck::Intact };
        self.last = self.running.take().map(|began| (began, result));
    }
}
