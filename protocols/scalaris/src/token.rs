//! The transaction log as JSON-RPC clients hold it: an opaque token, which is valid at every node and never
//! expires.
//!
//! Differences from Scalaris: the token is not an Erlang term, and does not name modules or processes.

use crate::api::log::{BadToken, Log};
use crate::value::{base64_of_bytes, bytes_of_base64};

/// Encodes a log as a token for the client.
pub fn token_of_log(log: &Log) -> String {
    base64_of_bytes(&log.to_bytes())
}

/// Decodes a client's token.
pub fn log_of_token(token: &str) -> Result<Log, BadToken> {
    Log::from_bytes(&bytes_of_base64(token).ok_or(BadToken)?)
}

/// Estimates the memory for the entries of a token, without building them.
pub(crate) fn entries_bytes(token: &str) -> usize {
    Log::entries_bytes(&bytes_of_base64(token).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::log::{Entry, Stamp};
    use messages::commit::CommitPoint;
    use proptest::prelude::*;
    use store::Value;
    use store::transaction::commit_id::ReadPoint;

    fn any_log() -> impl Strategy<Value = Log> {
        let value = proptest::option::of(".{0,9}".prop_map(|s| Value::string(&s)));
        let stamp = proptest::option::of(any::<[u64; 3]>().prop_map(|[nonce, ring, version]| {
            let (ring, position) = (ring::RingId(ring), ReadPoint { recovery_id: 1, version });
            let point = CommitPoint { ring, partition: ring::PartitionId(2), position, started_us: None };
            Box::new(Stamp { nonce, point })
        }));
        let entry = (any::<u64>(), any::<[bool; 3]>(), value, stamp).prop_map(
            |(version, [exists, is_failed, keeps_ttl], write, stamp)| Entry {
                version,
                exists,
                is_failed,
                write,
                keeps_ttl,
                stamp,
            },
        );
        proptest::collection::btree_map(".{0,9}", entry, 0..6).prop_map(|entries| Log { entries })
    }

    proptest! {
        #[test]
        fn logs_round_trip(log in any_log()) {
            prop_assert_eq!(log_of_token(&token_of_log(&log)), Ok(log));
        }

        #[test]
        fn any_bytes_are_a_log_or_an_error(bytes: Vec<u8>, at in 0usize..60, with: u8, log in any_log()) {
            let _ = log_of_token(&base64_of_bytes(&bytes));
            let mut own = bytes_of_base64(&token_of_log(&log)).expect("own text");
            if let Some(b) = own.get_mut(at) {
                *b = with;
            }
            let _ = log_of_token(&base64_of_bytes(&own));
        }
    }

    #[test]
    fn the_empty_log_is_a_constant_and_foreign_logs_are_refused() {
        assert_eq!(token_of_log(&Log::default()), "AQ==");
        for foreign in ["", "g2o=", "nonsense!", "AQ", "AQE="] {
            assert_eq!(log_of_token(foreign).is_ok(), foreign == "AQ", "{foreign}");
        }
    }
}
