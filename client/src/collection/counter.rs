//! A counter that expires with a lease.
//!
//! Invariant: the first addition and its lease are one revision, so a client that dies leaves no counter that never expires.

use super::operations::answer;
use super::{Collection, Compare, Edit, Edited, Range, Span};
use crate::attempts::Effect;
use crate::{Condition, Error, Operation, Value};
use proto::v1::compare::{Relation, Target};
use std::time::Duration;
use store::{Change, ChangeOutcome, Record};
use tokio::time::Instant;

impl Collection {
    /// Like [`Collection::add_on_number`], but a key without a lease gets one that ends after `ttl` (at least one second).
    pub async fn add_on_number_for(
        &self,
        key: &str,
        by: &Value,
        ttl: Duration,
    ) -> Result<(u64, Option<Value>), Error> {
        let deadline = Instant::now() + self.client.transaction_deadline();
        let has_lease = Compare::new(Span::key(key), Relation::NotEqual, Target::Lease(0));
        let mut condition = has_lease.clone();
        loop {
            let read = Edit::new().read(Range::of(Span::key(key)));
            let add = Edit::new().when(condition).add_on_number(key, by).otherwise(read);
            let (mut response, node) = self.send_edit(add, Effect::Write).await?;
            if response.succeeded {
                let done = answer(key, response.results.pop(), response.revision, &node.address)?;
                return Ok((done.version, done.value));
            }
            condition = has_lease.clone();
            let record = match Edited::of(response, &node.address)?.items().next() {
                Some(item) if item.lease != 0 => continue,
                Some(item) => Record { version: item.changed, value: item.value.clone() },
                None => Record::default(),
            };
            // An edit cannot both add to a key and attach it to a lease, so the first sum is computed here.
            let addition = Change::Increment { by: by.clone(), ttl_ms: None };
            let ChangeOutcome::Write(Some(sum)) = addition.apply(&record, usize::MAX) else {
                // Nothing would be written. The node reports the unchanged value, or words the refusal.
                condition = Compare::changed(key, record.version);
                continue;
            };
            match self.apply_one(Operation::put_for(key, &sum, Condition::Version(record.version), ttl)).await
            {
                Ok(done) => return Ok((done.version, Some(sum))),
                // Another client has started the counter, or the new lease has ended before the write arrived.
                Err(Error::Conflict { .. } | Error::NotFound(_)) if Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
        }
    }
}
