//! The retained changes of a plain key.

use super::history_rules::no_history;
use crate::Api;
use crate::error::unexpected;
use crate::plain_keys::{PAGE_BYTES_MAX, page_keys};
use messages::history::{HistoryAnswer, HistoryRead, KeyEvents, KeyEventsQuery, SearchEnd};
use messages::{Reply, Request};
use proto::error::ApiError;
use ring::PartitionId;
use store::Key;
use store::history::Scope;

impl Api {
    /// One page of the changes of a key before a version, and the key's partition. A `before` of 0 starts at
    /// the newest change, and a `limit` of 0 is the default.
    pub async fn plain_history(
        &self,
        key: Key,
        before: u64,
        limit: usize,
    ) -> Result<(PartitionId, KeyEvents), ApiError> {
        let before = if before == 0 { u64::MAX } else { before };
        let mut query = KeyEventsQuery {
            key,
            before,
            // The search begins at the end of the log.
            from: u64::MAX,
            events_max: page_keys(limit),
            bytes_max: PAGE_BYTES_MAX,
        };
        let mut events = Vec::new();
        loop {
            let reply = self.call_core(Request::History(Box::new(HistoryRead::Key(query.clone())))).await?;
            let Reply::History(answer) = reply else { return Err(unexpected(&reply)) };
            // The answer has no events if no rule covers the key.
            let HistoryAnswer::Key(partition, Some(mut found)) = *answer else {
                return Err(no_history(Scope::Keys, &query.key).into());
            };
            let bytes: usize = found.events.iter().map(|(event, _)| event.memory_bytes()).sum();
            query.events_max = query.events_max.saturating_sub(found.events.len());
            query.bytes_max = query.bytes_max.saturating_sub(bytes);
            events.append(&mut found.events);
            // A replica pauses a long search, which then goes on from that log index.
            let SearchEnd::Paused(from) = found.end else {
                return Ok((partition, KeyEvents { events, ..found }));
            };
            query.from = from;
        }
    }
}
