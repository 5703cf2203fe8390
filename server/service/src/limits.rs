//! Limits on requests and responses that all protocols share.

use config::VALUE_BYTES_CEILING;
use messages::Failure;
use proto::transaction_log;
use std::sync::LazyLock;

/// The limit on the total size of the values that one call returns.
pub const VALUES_BYTES_MAX: usize = 64 << 20;

/// The largest request of a transaction. It does not depend on a node's settings: a commit may be retried on
/// another node, which must decode it to recognize the retry.
pub const TRANSACTION_BYTES_MAX: usize = VALUE_BYTES_CEILING + (2 << 20);

/// Refuses an encoded log with more keys than the core takes, before it is decoded.
pub fn check_log_keys(log: &[u8]) -> Result<(), Failure> {
    static KEYS_MAX: LazyLock<usize> = LazyLock::new(|| dht::Config::default().transaction_keys_max);
    let (keys, keys_max) = (transaction_log::keys(log), *KEYS_MAX);
    if keys > keys_max { Err(Failure::TooManyKeys { keys, keys_max }) } else { Ok(()) }
}
