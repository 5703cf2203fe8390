//! The ring's role as a standby, a promoted or a demoted ring, which it keeps in its own collection. It is
//! not backed up.
//!
//! The standby writes this record. The schedule reads it to learn whether the ring takes backups.
//!
//! A *point* here is the source's state at one chain link. A *tenure* is a period in which one ring serves
//! the data (`destination::line`), and a ring's *successor* is the ring with the next tenure.

use crate::Api;
use crate::ring_collection::{RecordWrite, RingCollection, RingRecords};
use destination::line::Tenure;
use errors::Diagnostic;
use messages::api::{Closure, NodeStatus};
use ring::RingId;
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
    /// If two copies of the source have saved since this point or before, the base of the newest chain at
    /// that time.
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
    /// The partitions are being fenced, after which they apply no client's write.
    Closing,
    /// The partitions are fenced, because the ring has found its successor. It waits for an operator.
    Replaced,
    /// The last backup is being taken.
    Saving,
    /// The end of the tenure is being marked in the destination.
    Marking,
    /// The ring keeps its data until it finds a successor's backups to follow.
    Done,
    /// An operator has undone the demotion, and the partitions are being opened again.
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
    /// No further stage is committed. If a partition turns out to lack the point, the promotion is withdrawn.
    Stopping,
    /// Every partition has held the point, and some may be open.
    Opening,
    Done,
}

/// The ring's role, and what it holds as a standby. A ring that was neither a standby nor demoted has none.
/// Each write is conditional on the one before it.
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
    /// Set from when an open ring begins to close, until it is a standby or open again. The promotion stays
    /// `Done` meanwhile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) demotion: Option<Demotion>,
}

impl StandbyRecord {
    pub(super) const KEY: &[u8] = b"standby/point";

    /// The ring's record, if it has one. A stored record always parses: only `write` stores it, clients
    /// cannot name its collection, and unknown fields are ignored. A new variant of one of its enums needs a
    /// feature level, because an older release would take such a record for none.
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

    /// Stores this record together with `writes`, if the stored record is still as in `read`. Returns whether
    /// it was.
    pub(super) async fn replace(
        &self,
        api: &Api,
        read: &RingRecords,
        writes: Vec<RecordWrite>,
    ) -> Result<bool, Diagnostic> {
        self.write(api, read, Vec::new(), writes).await
    }

    /// Like `replace`, but the records that `writes` change must also still be as in `read`.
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

/// Whether the ring takes backups. A ring that an operator is demoting takes its last one, although it is
/// closed. Otherwise, a ring takes none while it is a standby, awaits a restore, has yielded, or was or may
/// have been replaced.
pub(super) fn is_saving(status: &NodeStatus, records: &RingRecords) -> bool {
    let record = StandbyRecord::stored(records);
    if let Some(demotion) = record.as_ref().and_then(|record| record.demotion.as_ref()) {
        return demotion.step == DemotionStep::Saving
            || demotion.step == DemotionStep::Closing && demotion.successor.is_none();
    }
    let closure = status.availability.closure;
    record.is_none_or(|record| record.promotion == Promotion::Done)
        && !status.availability.awaits_restore
        && !matches!(closure, Some(Closure::Replaced { .. } | Closure::Unconfirmed | Closure::Yielded { .. }))
}

/// Whether the ring has closed because it has found its successor, and has not been demoted since.
pub(super) fn is_replaced(status: &NodeStatus, records: &RingRecords) -> bool {
    match StandbyRecord::stored(records).and_then(|record| record.demotion) {
        Some(demotion) => {
            demotion.successor.is_some()
                && matches!(demotion.step, DemotionStep::Closing | DemotionStep::Replaced)
        }
        None => matches!(status.availability.closure, Some(Closure::Replaced { .. })),
    }
}

/// The tenure of a ring that release 0.9 has promoted, which records none.
pub(super) fn promoted_tenure(ring: RingId, records: &RingRecords) -> Option<Tenure> {
    let record = StandbyRecord::stored(records)?;
    let is_promoted = matches!(record.promotion, Promotion::Opening | Promotion::Done);
    let (true, Some(source), Some(point)) = (is_promoted, record.source, record.point) else { return None };
    // The tenure is taken to follow the source's first one, from just after the promoted point and from
    // backup 0.
    Some(Tenure::first(RingId(source)).next(ring, point.time_ms.saturating_add(1), 0))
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
