//! The records that a standby or a demoted ring keeps in the ring's own collection. None is backed up.

use crate::Api;
use crate::backup::schedule::claim::Claim;
use crate::ring_collection::{RecordWrite, RingCollection, RingRecords};
use destination::line::Tenure;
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
    /// The source's [`Tenure`]. Release 0.9 drops this field and the next.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) tenure: String,
    /// If two copies of the source have saved since this point or before, the base of the newest chain at that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) fork: Option<String>,
}

impl Point {
    pub(super) fn tenure(&self) -> Option<Tenure> {
        Tenure::parse(&self.tenure)
    }
}

/// How far a demotion has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DemotionStep {
    /// The partitions are being fenced.
    Closing,
    /// They are, because the ring has found its successor. It waits for an operator.
    Replaced,
    Saving,
    Marking,
    /// The ring keeps its data until it finds a successor's backups to follow.
    Done,
    Undoing,
}

impl DemotionStep {
    pub(super) fn is_final(self) -> bool {
        matches!(self, DemotionStep::Replaced | DemotionStep::Done)
    }
}

/// A demotion, whose stage is the record's. It needs feature level 8.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Demotion {
    pub(super) step: DemotionStep,
    /// The name of the file with the ring's last writes, once they are saved.
    pub(super) file: String,
    /// The [`Tenure`] that has replaced the ring's, if that has caused the demotion.
    pub(super) successor: Option<String>,
}

impl Demotion {
    pub(super) fn successor(&self) -> Option<Tenure> {
        Tenure::parse(self.successor.as_ref()?)
    }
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

/// The ring's role, and what it holds as a standby. A ring that was neither a standby nor demoted has none. Each write is conditional on the one before it.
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
    /// Whether the promoted point has the last writes of a demoted source.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub(super) is_complete: bool,
    /// Set from when an open ring begins to close, until it is a standby or open again. The promotion stays `Done` meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) demotion: Option<Demotion>,
}

impl StandbyRecord {
    pub(super) const KEY: &[u8] = b"standby/point";

    pub(super) fn stored(records: &RingRecords) -> Option<StandbyRecord> {
        serde_json::from_slice(records.get(StandbyRecord::KEY)?.bytes()).ok()
    }

    pub(super) fn revision(records: &RingRecords) -> Option<u64> {
        records.get(StandbyRecord::KEY).map(|record| record.revision)
    }

    pub(super) fn is_following(&self) -> bool {
        self.promotion == Promotion::NotAsked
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
        writes: Vec<RecordWrite>,
    ) -> Result<bool, Diagnostic> {
        self.write(api, read, Vec::new(), writes).await
    }

    /// The same, if the other records are still as in `read` too.
    pub(super) async fn replace_all(
        &self,
        api: &Api,
        read: &RingRecords,
        writes: Vec<RecordWrite>,
    ) -> Result<bool, Diagnostic> {
        self.write(api, read, writes.iter().map(|write| write.key.clone()).collect(), writes).await
    }

    async fn write(
        &self,
        api: &Api,
        read: &RingRecords,
        mut unchanged: Vec<Key>,
        mut writes: Vec<RecordWrite>,
    ) -> Result<bool, Diagnostic> {
        unchanged.push(Key::new(StandbyRecord::KEY));
        let bytes = Some(serde_json::to_vec(self).expect("it is plain data"));
        writes.push(RecordWrite { key: Key::new(StandbyRecord::KEY), bytes });
        let written = RingCollection::write_if_unchanged(&api.collections, read, &unchanged, writes).await;
        Ok(written.map_err(|error| error.diagnostic().clone())?.is_some())
    }
}

/// Asks the node that follows the source to list the destination at once. A promotion renews it while it waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wanted {
    /// It tells two requests apart.
    pub(super) asked_ms: u64,
    /// The point that is to be loaded instead of the newest.
    pub(super) file: Option<String>,
}

impl Wanted {
    pub(super) const KEY: &[u8] = b"standby/wanted";

    pub(super) fn stored(records: &RingRecords) -> Option<Wanted> {
        serde_json::from_slice(records.get(Wanted::KEY)?.bytes()).ok()
    }

    pub(super) fn to_write(&self) -> RecordWrite {
        RecordWrite {
            key: Key::new(Wanted::KEY),
            bytes: Some(serde_json::to_vec(self).expect("it is plain data")),
        }
    }

    pub(super) fn deletion() -> RecordWrite {
        RecordWrite { key: Key::new(Wanted::KEY), bytes: None }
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
    /// Identifies the last [`Wanted`] for which the standby has reached the point that it then listed.
    pub(super) answered_ms: u64,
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
            ..Point::default()
        };
        let record =
            StandbyRecord { source: Some(1), stage: 3, point: Some(point), ..StandbyRecord::default() };
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
        let later = [Promotion::Stopping, Promotion::Opening, Promotion::Done];
        assert_eq!(serde_json::to_string(&later).unwrap(), r#"["stopping","opening","done"]"#);
    }

    #[test]
    fn a_stored_demotion_keeps_its_meaning() {
        use DemotionStep::{Closing, Done, Marking, Replaced, Saving, Undoing};
        let demotion =
            Some(Demotion { step: Marking, file: "f".to_owned(), successor: Some("t".to_owned()) });
        let record =
            StandbyRecord { promotion: Promotion::Done, is_complete: true, demotion, ..Default::default() };
        assert_eq!(
            serde_json::to_string(&record).unwrap(),
            r#"{"source":null,"stage":0,"point":null,"promotion":"done","is_complete":true,"demotion":{"step":"marking","file":"f","successor":"t"}}"#
        );
        let others = serde_json::to_string(&[Closing, Replaced, Saving, Done, Undoing]).unwrap();
        assert_eq!(others, r#"["closing","replaced","saving","done","undoing"]"#);
    }
}
