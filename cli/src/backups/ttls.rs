//! Which TTLs the keys of a backup get when they are restored or imported.

use backup::TtlRule;
use clap::Args;
use errors::count_text;
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TtlChoice {
    /// Give the plain keys of a backup their full TTL again, also those that have
    /// expired since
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

/// Says that keys were left out, if any were.
pub(crate) fn expired_note(expired: u64) -> Option<String> {
    let keys = count_text(expired, "key");
    (expired > 0).then(|| {
        format!("left out {keys} whose TTL has ended since the backup; --restart-ttls includes such keys")
    })
}
