//! Feeds a partition's history into the hash by which replicas detect that they have diverged
//! (`crate::digest`).
//!
//! A partition that never had a rule adds nothing to the hash.
//!
//! One call hashes only a bounded slice of items: it begins at the name `from`, and returns `SliceEnd` when
//! the writer is full. So the names must ascend. Events are not ordered by key, so their names are numbers,
//! and the key goes into the fields as a checksum.

use super::{Cause, History, Loss, Scope};
use crate::digest_writer::{DigestCursor, DigestWriter, NO_ID, NO_KEY, NO_VALUE, SliceEnd};
use crate::key::Key;

fn key_field(key: &Key) -> u64 {
    crc32fast::hash(key.as_bytes()).into()
}

/// A tag for the cause of an event, followed by the id of its transaction, or by zeros.
fn cause_fields(cause: Cause) -> [u64; 4] {
    match cause {
        Cause::Write => [0; 4],
        Cause::TtlChange => [1, 0, 0, 0],
        Cause::Expiry => [2, 0, 0, 0],
        Cause::Transaction(None) => [3, 0, 0, 0],
        Cause::Transaction(Some(tx)) => [4, tx.partition.0.into(), tx.session, tx.seq],
        Cause::CollectionChanged => [5, 0, 0, 0],
        Cause::CollectionDeleted => [6, 0, 0, 0],
        Cause::CollectionRestored => [7, 0, 0, 0],
    }
}

/// A tag for the reason why a queue lacks older events.
fn loss_field(loss: Loss) -> u64 {
    match loss {
        Loss::RuleStart => 0,
        Loss::Age => 1,
        Loss::Bytes => 2,
        Loss::Memory => 3,
        Loss::Restore => 4,
    }
}

impl History {
    /// Writes the revision of the rules with the number of queues ever started, and then one item for each
    /// rule and its queue. That item is named by the queue's position in `queues`, which the code calls its
    /// `place`.
    pub(crate) fn digest_rules(&self, from: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        // An item's name includes a collection. These items have none, but the writer still has that of the
        // preceding items.
        to.collection = Key::new(b"");
        let [first_place, _, _] = from.id;
        // Item 0 has the revision, and the queues are numbered from 1. A slice that begins later has passed
        // item 0.
        if self.revision > 0 && first_place == 0 {
            to.item(NO_KEY, NO_ID, &[self.revision, self.started], NO_VALUE)?;
        }
        for (place, queue) in (1..).zip(&self.queues).filter(|(place, _)| *place >= first_place) {
            let (rule, floor) = (&queue.rule, queue.floor);
            let mut fields = vec![
                u64::from(rule.scope == Scope::Keys),
                rule.created,
                rule.changed,
                rule.retention_ms,
                rule.bytes_max,
                key_field(&rule.prefix),
            ];
            // The floor is the log index after which the queue is complete.
            fields.extend([floor.index, loss_field(floor.loss), queue.id]);
            // These are the numbers of the first events in the queue's two lists (see `digest_events`).
            fields.extend([queue.spared.first(), queue.events.first()]);
            // A gap is a higher floor for one key, whose events were discarded before those of the other
            // keys.
            for gap in &queue.gaps {
                fields.extend([key_field(&gap.key), gap.floor.index, loss_field(gap.floor.loss)]);
            }
            to.item(NO_KEY, [place, 0, 0], &fields, NO_VALUE)?;
        }
        Ok(())
    }

    /// Writes one item for each event. Every queue stores its events in two lists: `spared` has those that a
    /// trim of hot keys has passed over, and `events` the others. An item's name is the position of its list
    /// among those of all queues, from 1, and the event's number in that list.
    pub(crate) fn digest_events(&self, from: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        let [first_place, first_number, _] = from.id;
        for (place, (_, list)) in (1..).zip(self.lists()).filter(|(place, _)| *place >= first_place) {
            let first = if place == first_place { list.first().max(first_number) } else { list.first() };
            for (number, event) in (first..list.end()).zip(list.iter_from(first)) {
                let [cause, partition, session, seq] = cause_fields(event.cause);
                let ttl_ms = event.ttl_ms.unwrap_or(u64::MAX);
                let fields = [
                    event.version,
                    event.index,
                    key_field(&event.key),
                    ttl_ms,
                    cause,
                    partition,
                    session,
                    seq,
                ];
                let value = event.value.as_ref().map_or(&[][..], |value| value.as_bytes());
                // An event of a transaction may carry what a watch needs to assemble that transaction. Only
                // such an event has further fields.
                match &event.placed {
                    None => to.item(NO_KEY, [place, number, 0], &fields, value)?,
                    Some(placed) => {
                        let places = crc32fast::hash(placed.places.as_bytes()).into();
                        let further = [placed.tx.seq, places, placed.watermark, placed.events.into()];
                        to.item(NO_KEY, [place, number, 0], &[&fields[..], &further[..]].concat(), value)?;
                    }
                }
            }
        }
        Ok(())
    }
}
