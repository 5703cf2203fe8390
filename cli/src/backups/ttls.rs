//! Which TTLs the keys of a backup or an export get when they are restored or imported.

use crate::output::Output;
use backup::TtlRule;
use clap::Args;
use errors::count_text;
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TtlChoice {
    /// Start the TTLs in the file again, also those of the keys that have expired
    /// since it was written
    #[arg(long)]
    restart_ttls: bool,
}

impl TtlChoice {
    /// The rule for keys that are loaded now.
    pub(crate) fn rule(self) -> TtlRule {
        if self.restart_ttls { TtlRule::Full } else { TtlRule::LeftAt(now_ms()) }
    }
}

/// The Unix time.
#[allow(clippy::disallowed_methods, reason = "a backup has its times of expiry by the wall clock")]
pub(crate) fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// Says that keys were left out, if any were. That is no finding, because the ring would not have them
/// either.
pub(crate) fn report_expired(output: &mut Output, expired: u64) {
    if expired > 0 {
        let keys = count_text(expired, "key");
        output.notes.push(format!("left out {keys} whose TTL has ended since the file was written; --restart-ttls includes such keys"));
        output.json["expired"] = expired.into();
    }
}
