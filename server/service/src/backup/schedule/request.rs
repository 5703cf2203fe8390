//! `kvnode backup --now`: the node that is asked claims the schedule's next attempt as soon as none is
//! running.
//!
//! Invariant: a request is answered by an attempt that began after it, so the backup has every write that was
//! acknowledged before.

use crate::Api;
use crate::error::closed;
use auth::{Caller, Permission};
use core::time::Duration;
use destination::save::Occasion;
use errors::Diagnostic;
use futures_util::stream::{self, BoxStream, StreamExt};
use parking_lot::Mutex;
use proto::error::ApiError;
use proto::v1::{SaveBackupRequest, SaveBackupResponse};
use runtime::handle::HandleError;
use tokio::sync::oneshot;
use tokio::time::timeout;

const WAITING_MAX: usize = 64;
/// How often a caller hears that the node is still working.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

type Outcome = Result<SaveBackupResponse, Diagnostic>;

/// Requests for a backup, with the means to answer them.
#[derive(Debug, Default)]
pub(super) struct Requests(Mutex<Vec<(Occasion, oneshot::Sender<Outcome>)>>);

impl Requests {
    /// Also forgets the requests whose callers have left.
    pub(super) fn is_any_waiting(&self) -> bool {
        let mut all = self.0.lock();
        all.retain(|(_, caller)| !caller.is_closed());
        !all.is_empty()
    }

    pub(super) fn add(&self, occasion: Occasion) -> Result<oneshot::Receiver<Outcome>, Diagnostic> {
        let ((sender, receiver), mut all) = (oneshot::channel(), self.0.lock());
        all.retain(|(_, caller)| !caller.is_closed());
        if all.len() == WAITING_MAX {
            let cause = format!("{WAITING_MAX} callers already wait for one");
            return Err(Diagnostic::new(errors::NODE_BUSY, "no backup was taken", cause, "try again later"));
        }
        all.push((occasion, sender));
        Ok(receiver)
    }

    pub(super) fn take(&self) -> Requests {
        Requests(Mutex::new(core::mem::take(&mut *self.0.lock())))
    }

    /// Why the next attempt is made. Taking over a forked destination outranks an ordinary request. Without
    /// requests, the schedule is the occasion.
    pub(super) fn occasion(&self) -> Occasion {
        self.0.lock().iter().map(|(occasion, _)| *occasion).max().unwrap_or_default()
    }

    pub(super) fn answer(self, outcome: &Outcome) {
        self.0.into_inner().into_iter().for_each(|(_, caller)| _ = caller.send(outcome.clone()));
    }
}

impl Api {
    /// Saves the ring to this node's `--backup-to`. The stream has an empty message for each
    /// `PROGRESS_INTERVAL` of waiting. It ends with an error, or with the only message that names a file.
    pub async fn save_backup(
        &self,
        request: SaveBackupRequest,
    ) -> Result<BoxStream<'static, Result<SaveBackupResponse, ApiError>>, ApiError> {
        // The empty prefix stands for all keys.
        self.handle.caller().authorize(Permission::Read(&[]))?;
        self.handle.caller().authorize(Permission::Administer("backup"))?;
        let node = self.on_behalf_of(Caller::default());
        node.check_can_save().await?;
        let occasion = if request.take_over { Occasion::TakeOver } else { Occasion::Request };
        let answer = self.administration.backups.requests.add(occasion)?;
        let progress = stream::try_unfold(Some((node, answer)), |waiting| async {
            let Some((node, mut answer)) = waiting else { return Ok::<_, ApiError>(None) };
            let outcome = node.await_save(&mut answer).await?;
            let waiting = outcome.is_none().then_some((node, answer));
            Ok(Some((outcome.unwrap_or_default(), waiting)))
        });
        Ok(progress.boxed())
    }

    async fn check_can_save(&self) -> Result<(), ApiError> {
        let refused =
            |code, cause: &str, fix: &str| Diagnostic::new(code, "no backup was taken", cause, fix).into();
        if self.info.settings.backup.is_none() {
            let fix = "start every node with --backup-to, or name a file or a destination instead of --now";
            return Err(refused(errors::SETTING_INVALID, "this node has no --backup-to", fix));
        }
        // This fails outside a ring, and while the ring is closed for a restore.
        self.first_keys(1).await?;
        // A backup writes records, which would make an empty ring count as one with data. The members' counts
        // of keys may not show a recent write yet, so `has_contents` also looks for one.
        if !self.has_held_data(&*self.ring_collection.sync().await?).await? && !self.has_contents().await {
            let fix = "write something first; if you expected data, check --endpoint";
            return Err(refused(errors::BACKUP_NOT_FOUND, "the ring has never held any data", fix));
        }
        Ok(())
    }

    /// Waits for up to `PROGRESS_INTERVAL`. Returns `None` if the backup is not done by then, and fails if
    /// the ring's own collection, without which it cannot succeed, does not answer.
    async fn await_save(
        &self,
        answer: &mut oneshot::Receiver<Outcome>,
    ) -> Result<Option<SaveBackupResponse>, ApiError> {
        match self.info.shutdown.run_until_cancelled(timeout(PROGRESS_INTERVAL, answer)).await {
            Some(Ok(Ok(outcome))) => Ok(Some(outcome?)),
            Some(Err(_)) => self.ring_collection.sync().await.map(|_| None),
            // The request was dropped without an answer, or the node is shutting down.
            Some(Ok(Err(_))) | None => Err(closed(HandleError::NotSubmitted)),
        }
    }
}
