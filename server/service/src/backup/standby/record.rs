//! The two records that a standby keeps in the ring's own collection. Neither is backed up.

use crate::Api;
use crate::backup::schedule::claim::Claim;
use crate::ring_collection::{RecordWrite, RingCollection, RingRecords};
use errors::Diagnostic;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use store::Key;

/// A saved point of the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Point {
    /// The stage that has led to it.
    pub(super) stage: u64,
    /// The name and the SHA-256 of its last link.
    pub(super) file: String,
    pub(super) sha256: [u8; 32],
    pub(super) time_ms: u64,
    /// No version in the source was higher.
    pub(super) version_max: u64,
    /// Whether its users are from below feature level 7, where a prefix also covers the names of collections.
    pub(super) has_former_prefixes: bool,
}

/// How far a promotion has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Promotion {
    #[default]
    NotAsked,
    /// No further stage is committed. If the point turns out not to be whole, the standby goes on.
    Stopping,
    /// Every partition has held the point, and some may be open.
    Opening,
    Done,
}

/// What the standby holds. Each write is conditional on the one before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StandbyRecord {
    /// The id of the ring that it follows.
    pub(super) source: Option<u64>,
    /// The last stage that has begun. No other can be committed.
    pub(super) stage: u64,
    /// The last point that was committed. `None` while the standby is loaded from nothing.
    pub(super) point: Option<Point>,
    pub(super) promotion: Promotion,
}

impl StandbyRecord {
    pub(super) const KEY: &[u8] = b"standby/point";

    pub(super) fn stored(records: &RingRecords) -> Option<StandbyRecord> {
        serde_json::from_slice(records.get(StandbyRecord::KEY)?.bytes()).ok()
    }

    /// A linearizable read of the record, if there is one, and of the collection.
    pub(super) async fn sync(api: &Api) -> Result<(Option<StandbyRecord>, Arc<RingRecords>), Diagnostic> {
        let records = api.ring_collection.sync().await.map_err(|error| error.diagnostic().clone())?;
        Ok((StandbyRecord::stored(&records), records))
    }

    /// Writes it together with other records, if it is still as in `read`. Returns whether it was.
    pub(super) async fn replace(
        &self,
        api: &Api,
        read: &RingRecords,
        mut writes: Vec<RecordWrite>,
    ) -> Result<bool, Diagnostic> {
        let unchanged = [Key::new(StandbyRecord::KEY)];
        let bytes = Some(serde_json::to_vec(self).expect("it is plain data"));
        writes.push(RecordWrite { key: Key::new(StandbyRecord::KEY), bytes });
        let written = RingCollection::write_if_unchanged(&api.collections, read, &unchanged, writes).await;
        Ok(written.map_err(|error| error.diagnostic().clone())?.is_some())
    }
}

/// What the node that follows the source reports. Times are Unix times by the source's clocks, or 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    /// The standby has every write up to this time, even if its point is older.
    pub(super) current_ms: u64,
    /// The time of the newest link or sign of life in the destination.
    pub(super) alive_ms: u64,
    /// The full backup that is being loaded or compared.
    pub(super) reading: String,
    /// Why the standby does not move on.
    pub(super) problem: String,
    /// What is wrong with a link that the standby did not need.
    pub(super) damage: String,
}

/// Which node follows the source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Turn {
    /// It rises with each claim.
    pub(super) term: u64,
    /// The peer address of the node that has or had the turn.
    pub(super) node: String,
    pub(super) is_held: bool,
    pub(super) destination: String,
    pub(super) progress: Progress,
}

impl Claim for Turn {
    const KEY: &[u8] = b"standby/turn";

    fn is_in_force(&self, stored: &Turn) -> bool {
        (self.term, &self.node) == (stored.term, &stored.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_record_keeps_its_meaning() {
        let sha256 = ["7"; 32].join(",");
        let text = format!(
            r#"{{"source":1,"stage":3,"point":{{"stage":2,"file":"f","sha256":[{sha256}],"time_ms":4,"version_max":5,"has_former_prefixes":true}},"promotion":"not_asked"}}"#
        );
        let point = Point {
            stage: 2,
            file: "f".to_owned(),
            sha256: [7; 32],
            time_ms: 4,
            version_max: 5,
            has_former_prefixes: true,
        };
        let record =
            StandbyRecord { source: Some(1), stage: 3, point: Some(point), promotion: Promotion::NotAsked };
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
        let later = [Promotion::Stopping, Promotion::Opening, Promotion::Done];
        assert_eq!(serde_json::to_string(&later).unwrap(), r#"["stopping","opening","done"]"#);
    }
}
