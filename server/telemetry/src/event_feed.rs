//! Recent ring and membership events on this node, for the dashboard's event feed.

use crate::moment::Moment;
use messages::Event;
use messages::api::Degradation;
use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::watch;

/// Limit on retained entries.
const ENTRIES_MAX: usize = 200;

/// An event as the feed shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedEntry {
    /// Sequence number, starting at 1.
    pub number: u64,
    /// When the event was recorded.
    pub at: Moment,
    /// Severity: `good`, `note` or `bad`.
    pub tone: &'static str,
    /// Description for the user.
    pub text: String,
}

impl FeedEntry {
    /// The entry as the dashboard receives it.
    pub fn json(&self) -> Json {
        json!({ "number": self.number, "at": self.at.unix_ms(), "tone": self.tone, "text": self.text })
    }
}

/// The latest events. Clones share the state.
#[derive(Clone, Debug, Default)]
pub struct EventFeed(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    entries: Mutex<VecDeque<FeedEntry>>,
    last: watch::Sender<u64>,
}

impl EventFeed {
    /// Records an event of the core.
    pub fn record(&self, event: &Event) {
        let (tone, text) = match event {
            Event::Joined { ring, is_founder: true, .. } => ("good", format!("created ring {ring}")),
            Event::Joined { ring, is_founder: false, .. } => ("good", format!("joined ring {ring}")),
            Event::Rebootstrapped { ring, nodes } => (
                "good",
                format!("bootstrapped the empty ring again as {ring}, together with {} others", nodes.len()),
            ),
            Event::RestartRequired { at } => ("note", format!("rejoining the ring of {at} as a new node")),
            Event::EmptyRingAbandoned { ring } => {
                ("note", format!("abandoned the empty ring {ring} to join another"))
            }
            Event::ForeignRing { by, ring } => {
                ("bad", format!("{} belongs to another ring, {ring}", by.addr))
            }
            Event::Yielded { to, member } => {
                ("bad", format!("yielded to the older ring {to} at {}, and serves no client", member.addr))
            }
            Event::ClaimWithdrawn { by } => {
                ("good", format!("serves again, since the ring {by} was dissolved"))
            }
            Event::RingDissolved { ring, other, at } => {
                ("bad", format!("dissolved ring {ring} and discarded its data to join ring {other} at {at}"))
            }
            Event::MemberUp(n) => ("good", format!("{} is up", n.addr)),
            Event::MemberDegraded(n, Degradation::Slow) => {
                ("bad", format!("{} is much slower than the others", n.addr))
            }
            Event::MemberDegraded(n, Degradation::SmallPackets(size)) => {
                ("bad", format!("only packets of up to {size} bytes reach {}", n.addr))
            }
            Event::MemberOutranked(n, Some(why)) => ("note", format!("{} avoids leading: {why}", n.addr)),
            Event::MemberOutranked(n, None) => ("good", format!("{} may lead again", n.addr)),
            Event::MemberSuspected(n) => ("bad", format!("{} is not responding", n.addr)),
            Event::MemberDead(n) => ("bad", format!("{} was declared dead", n.addr)),
            Event::MemberLeft(n) => ("note", format!("{} has left", n.addr)),
            Event::ProvedDead(n) => ("note", format!("{} was restarted and is now a new node", n.addr)),
            Event::Replaced { by } => {
                ("bad", format!("another process, {}, has taken this node's address", by.id))
            }
            Event::PartitionRecovered { partition, keys, .. } => (
                "bad",
                format!(
                    "forced recovery of partition {partition} without a quorum; keys that survived: {keys}"
                ),
            ),
            Event::Retired => ("bad", "this node was removed from the ring".to_owned()),
            Event::MemberRetired(id) => ("note", format!("{id} was removed from the ring")),
            Event::RemovalCancelled(n) => ("note", format!("{} is back, so it is not removed", n.addr)),
            Event::Outdated { .. } => ("bad", "this node's data directory is an old copy".to_owned()),
            Event::FeatureLevelUnsupported { level } => {
                ("bad", format!("this release does not support the ring's feature level {level}"))
            }
            Event::LevelWait { level, .. } => {
                ("note", format!("this node waits to raise feature level {level}"))
            }
            Event::HoldEnded => ("note", "the members support this release, so this node serves".to_owned()),
            Event::MemberTooOld(node) => ("bad", format!("{} runs a release that is too old", node.addr)),
            Event::FeatureLevelRaised { level } => {
                ("note", format!("the ring is now at feature level {level}"))
            }
            Event::LayoutChanged(layout) => (
                "note",
                format!(
                    "the replication factor is now {}, and the placement is '{}'",
                    layout.copies.get(),
                    layout.rule
                ),
            ),
            Event::OldNodeRefused(node) => {
                ("note", format!("{} was not admitted: its release is too old", node.addr))
            }
            Event::ReplicaDiverged(id, at) => ("bad", format!("the replica of {id} at {} diverged", at.addr)),
            Event::PartitionDisputed(id) => ("bad", format!("no majority of the replicas of {id} agrees")),
            Event::ReplicaDamaged(partition) => {
                ("bad", format!("the stored snapshot of partition {partition} is damaged"))
            }
            Event::AwaitingSeeds(_) => {
                ("note", "waiting for all join addresses before creating a ring".to_owned())
            }
            Event::DiskStalled(true) => ("bad", "the disk has stalled".to_owned()),
            Event::DiskStalled(false) => ("note", "the disk responds normally again".to_owned()),
            Event::PlacementOverridden(partition, why) => ("note", format!("partition {partition} {why}")),
            Event::LinkRelayed { to, via: Some(via) } => {
                ("bad", format!("the link to {to} is broken, and {via} relays its messages"))
            }
            Event::LinkRelayed { to, via: None } => {
                ("note", format!("messages to {to} are no longer relayed"))
            }
            Event::InvariantViolated(partition, invariant) => {
                ("bad", format!("the replica of partition {partition} has stopped: {invariant}"))
            }
            Event::JoinDenied { by, .. } => ("note", format!("{} has not admitted this node yet", by.addr)),
        };
        self.add(tone, text);
    }

    fn add(&self, tone: &'static str, text: String) {
        let mut entries = self.0.entries.lock();
        let number = entries.back().map_or(1, |e| e.number + 1);
        if entries.len() >= ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back(FeedEntry { number, at: Moment::now(), tone, text });
        drop(entries);
        self.0.last.send_replace(number);
    }

    /// The entries with a sequence number above `number`.
    pub fn after(&self, number: u64) -> Vec<FeedEntry> {
        self.0.entries.lock().iter().filter(|e| e.number > number).cloned().collect()
    }

    /// Subscribes to the sequence number of the latest entry.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.0.last.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entries_are_evicted_and_numbering_continues() {
        let j = EventFeed::default();
        for i in 0..=ENTRIES_MAX {
            j.add("note", i.to_string());
        }
        let all = j.after(0);
        assert_eq!((all.len(), all[0].number, all[0].text.as_str()), (ENTRIES_MAX, 2, "1"));
        assert_eq!(j.after(ENTRIES_MAX.try_into().unwrap()).len(), 1);
    }
}
