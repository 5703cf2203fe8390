//! The ring's present [tenure](destination::line). A promotion, a restore and the undoing of a demotion each
//! begin one. The ring records it in its own collection. It also writes *marks* into its destination: empty
//! files whose names tell other rings when a tenure began or ended.

use super::next_sequence;
use super::worker::Worker;
use crate::Api;
use crate::backup::role::promoted_tenure;
use crate::ring_collection::{RecordWrite, RingRecords};
use destination::line::Tenure;
use destination::pace::Supervision;
use errors::Diagnostic;
use proto::error::ApiError;
use ring::RingId;
use store::Key;
use telemetry::moment::Moment;

/// The key of the record. Its value is the name of the file that marks the tenure's beginning.
pub(in crate::backup) const KEY: &[u8] = b"backup/tenure";

/// The present tenure. A ring that has recorded none, and was not promoted by release 0.9, is in its first.
pub(in crate::backup) fn of(ring: RingId, records: &RingRecords) -> Tenure {
    let stored =
        records.get(KEY).and_then(|record| Tenure::parse(core::str::from_utf8(record.bytes()).ok()?));
    stored.or_else(|| promoted_tenure(ring, records)).unwrap_or(Tenure::first(ring))
}

/// The write by which `ring` continues `before`, whose data it has as of the Unix time `data_ms`.
pub(in crate::backup) fn begin(
    ring: RingId,
    records: &RingRecords,
    before: Tenure,
    data_ms: u64,
) -> RecordWrite {
    // Whatever the clock says, the new tenure begins after the time of its data and after this ring's present
    // tenure has begun.
    let earlier_ms = data_ms.max(of(ring, records).since_ms);
    let since_ms = Moment::now().unix_ms().max(earlier_ms.saturating_add(1));
    let tenure = before.next(ring, since_ms, next_sequence(records));
    RecordWrite { key: Key::new(KEY), bytes: Some(tenure.to_string().into()) }
}

impl Api {
    /// Records the tenure that a restore begins. `source` has the ring that has saved the backup, and the
    /// backup's Unix time. It is `None` if the file names no ring.
    pub(in crate::backup) async fn begin_restored_tenure(
        &self,
        ring: RingId,
        source: Option<(RingId, u64)>,
    ) -> Result<(), ApiError> {
        let records = self.ring_collection.sync().await?;
        let write = match source {
            Some((source, time_ms)) => begin(ring, &records, Tenure::first(source), time_ms),
            // This data is from no ring, so a recorded tenure is left over from an interrupted restore.
            None if records.get(KEY).is_some() => RecordWrite { key: Key::new(KEY), bytes: None },
            None => return Ok(()),
        };
        self.ring_collection.write(&self.collections, vec![write]).await.map(drop)
    }

    /// Marks the beginning of a tenure in this node's destination, if it has one. With `end`, it also marks
    /// the tenure's end. `end` has the name of the tenure's last backup, and the successor if one has caused
    /// the end.
    pub(in crate::backup) async fn mark_tenure(
        &self,
        worker: &mut Worker,
        tenure: Tenure,
        end: Option<(String, Option<Tenure>)>,
    ) -> Result<(), Diagnostic> {
        let Some(settings) = &self.info.settings.backup else { return Ok(()) };
        let location = settings.location.clone();
        let mark = move |_: &Supervision| {
            let storage = destination::open(&location, &config::environment()?)?;
            match end {
                Some((last, successor)) => tenure.mark_end(&*storage, &last, successor),
                None => tenure.mark_beginning(&*storage),
            }
        };
        worker.run(&settings.location, mark).await
    }
}
