//! Produces the file of a delta, and finds out whether one is needed.

use super::cut::{PinnedCut, expiry_times};
use super::mismatch;
use super::stream::{BackupStream, Sender};
use crate::Api;
use backup::{ChainEnd, DeltaWriter, ExpiryTimes, Header};
use messages::api::backup::{BackupReply, BackupRequest, CutPosition};
use proto::error::ApiError;
use runtime::offload;
use store::delta::BackupChange;

/// What a cut has found since the end of a chain.
pub(super) enum Delta {
    /// Nothing has changed up to this position.
    Empty(CutPosition),
    /// The bytes of the next link, and about the number of entries in the whole ring.
    Changed { file: BackupStream, ring_entries: u64 },
}

/// Some changes, when their keys expire, and whether they are the last.
type Page = (Vec<BackupChange>, ExpiryTimes, bool);

impl Api {
    /// Whether the ring may differ from the end of a chain, with which it was equal at `since`. Unlike a cut,
    /// this check delays no write.
    pub(super) async fn may_have_changed(
        &self,
        end: &ChainEnd,
        since: CutPosition,
    ) -> Result<bool, ApiError> {
        // The ring's records, such as its users, are in a link's header, so they are compared separately from
        // the keys. `false` means that the backup is not partial, and needs their current state.
        let (end, records) = (end.clone(), self.ring_records_for_backup(false).await?);
        let bytes = records.len();
        if offload::convert_if_large(self.account(), bytes, move || !end.has_ring_records(&records)).await {
            return Ok(true);
        }
        let reply = self.backup_step(BackupRequest::Probe { since }).await?;
        if let BackupReply::Probed { has_changed } = reply { Ok(has_changed) } else { Err(mismatch(reply)) }
    }

    /// Takes a cut, and starts the delta that follows the end of a chain.
    pub(super) async fn take_delta(&self, end: &ChainEnd) -> Result<Delta, ApiError> {
        let (mut cut, header, link) = self.begin_link(Some(CutPosition(end.position().to_vec()))).await?;
        let (position, end) = (CutPosition(link.position.to_vec()), end.clone());
        let (has_same_records, header) =
            offload::convert_if_large(self.account(), header.ring_records.len(), move || {
                (end.has_ring_records(&header.ring_records), end.next_header(header, link))
            })
            .await;
        let first = self.next_changes(&mut cut).await?;
        if first.0.is_empty() && has_same_records {
            return Ok(Delta::Empty(position));
        }
        let ring_entries = cut.entries_estimate;
        let file = self
            .stream(|api, to| async move { to.while_read(api.send_delta(cut, header, first, &to)).await })
            .await?;
        Ok(Delta::Changed { file, ring_entries })
    }

    /// The next page that has changes, or the last page, which may have none.
    async fn next_changes(&self, cut: &mut PinnedCut) -> Result<Page, ApiError> {
        loop {
            let reply = self.backup_step(BackupRequest::Next { backup: cut.backup }).await?;
            let BackupReply::Changes { changes, left_ms, is_last } = reply else {
                return Err(mismatch(reply));
            };
            // After the last page, the core releases the cut by itself.
            cut.is_read = is_last;
            if is_last || !changes.is_empty() {
                return Ok((changes, expiry_times(left_ms), is_last));
            }
        }
    }

    async fn send_delta(
        &self,
        mut cut: PinnedCut,
        header: Header,
        mut page: Page,
        to: &Sender,
    ) -> Result<(), ApiError> {
        let bytes = header.ring_records.len();
        let mut writer =
            offload::convert_if_large(self.account(), bytes, move || DeltaWriter::new(&header)).await;
        loop {
            let (changes, expiries, is_last) = page;
            let bytes = changes.iter().map(BackupChange::wire_bytes).sum();
            let written = offload::convert_if_large(self.account(), bytes, move || {
                writer.write_expiring(&changes, &expiries).map(|()| writer)
            });
            writer = written.await.map_err(|e| e.diagnose("the delta"))?;
            // The size of a delta is not known in advance, so the entries so far also serve as the expected
            // total.
            let count = writer.counts().total();
            if is_last {
                return to.send(writer.finish(), count, count).await;
            }
            to.send(writer.take(), count, count).await?;
            page = self.next_changes(&mut cut).await?;
        }
    }
}
