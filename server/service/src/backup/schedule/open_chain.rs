//! Opens a chain of backups in the destination, and appends deltas to it, for the node that has the turn
//! (`deltas`). These calls block, so they run on a worker's thread.

use super::chain_record::{BaseNeed, ChainRecord};
use super::worker::ChunkReader;
use super::{claim, stop};
use crate::Api;
use config::backup::Location;
use core::time::Duration;
use destination::chain::{ChainJob, ChainLinkId, Opened, Tip};
use destination::encryption::BackupKeys;
use destination::pace::Supervision;
use destination::save::memory_bytes;
use destination::storage::Storage;
use destination::transfer::Transfer;
use errors::Diagnostic;
use messages::api::backup::CutPosition;
use ring::RingId;
use runtime::budget::Class;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// How long to wait for the sign of life after a delta that a stopping node has requested. That sign is a
/// small file in the destination which names the newest chain link (`sign_of_life`).
const LAST_SIGN_WAIT: Duration = Duration::from_secs(1);

/// A chain that the node with the turn can extend. It keeps its connection from one delta to the next.
pub(super) struct OpenChain {
    storage: Box<dyn Storage + Send>,
    /// The chain's last link.
    pub(super) tip: Tip,
    /// The latest position at which the ring is known to have had the tip's content.
    pub(super) unchanged_at: CutPosition,
    /// The warning, if a copy of the ring saves to the same destination.
    pub(super) fork: Option<Diagnostic>,
    pub(super) opened_at: Instant,
}

impl OpenChain {
    /// How soon the chain needs a new full backup.
    pub(super) fn base_need(&self, keys: &BackupKeys) -> BaseNeed {
        if self.tip.is_base_urgent() {
            BaseNeed::Urgent
        } else if self.tip.is_base_due(keys) {
            BaseNeed::Due
        } else {
            BaseNeed::Daily
        }
    }
}

/// Why a chain cannot be continued.
pub(super) enum Discontinued {
    /// It can take no more deltas, but all its links can still be restored.
    Ended(Diagnostic),
    /// It cannot be restored up to its end.
    Damaged(Diagnostic),
}

/// What a thread needs to open or extend a chain.
pub(super) struct ChainTask {
    pub(super) api: Api,
    pub(super) runtime: Handle,
    pub(super) location: Location,
    pub(super) ring: RingId,
    /// The record by which this node has the turn. `claim::confirm` fails if another node has taken over.
    pub(super) claim: ChainRecord,
    /// The schedule's sequence number before the cut.
    pub(super) sequence: u64,
}

impl ChainTask {
    fn job<'a>(&self, transfer: Transfer<'a>) -> ChainJob<'a> {
        ChainJob { transfer, ring: self.ring, term: self.claim.term, sequence: self.sequence }
    }

    /// Opens the chain at `link`. The outer error is the destination's. The inner one says why the chain
    /// cannot be continued.
    pub(super) fn open(
        &self,
        link: ChainLinkId,
        supervision: &Supervision,
    ) -> Result<Result<OpenChain, Discontinued>, Diagnostic> {
        let _memory = self.api.account().force(Class::Backups, memory_bytes(&self.location, 0));
        let storage = destination::open_sendable(&self.location, &config::environment()?)?;
        let keys = BackupKeys::parse(self.api.info.backup_keys())?;
        let job = self.job(Transfer { storage: &*storage, keys: &keys, supervision });
        Ok(match job.open(link, &|| claim::confirm(&self.api, &self.runtime, &self.claim))? {
            Opened::Whole { tip, fork } => {
                let unchanged_at = CutPosition(tip.end.position().to_vec());
                Ok(OpenChain { storage, tip: *tip, unchanged_at, fork, opened_at: Instant::now() })
            }
            Opened::Ended(why) => Err(Discontinued::Ended(why)),
            Opened::Broken(why) => Err(Discontinued::Damaged(why)),
        })
    }

    /// Stores, verifies and publishes a delta. `ring_entries` is the ring's size, by which the retention of
    /// backups can see that the ring has shrunk.
    pub(super) fn append(
        &self,
        chain: OpenChain,
        mut delta: ChunkReader,
        ring_entries: u64,
        supervision: &Supervision,
    ) -> Result<OpenChain, Diagnostic> {
        let _memory =
            self.api.account().force(Class::Backups, memory_bytes(&self.location, chain.tip.base_bytes));
        let keys = BackupKeys::parse(self.api.info.backup_keys())?;
        let job = self.job(Transfer { storage: &*chain.storage, keys: &keys, supervision });
        let appended = job.append(&chain.tip, ring_entries, &mut delta);
        // If the ring has ended the delta's stream with an error, that error is the cause.
        let tip = appended.map_err(|error| delta.error.unwrap_or(error))?;
        let written = self.api.administration.backups.signs.announce(self.ring, tip.id, tip.end.time_ms());
        if stop::last_request(&self.api) > self.claim.answered {
            // A stopping node has an unanswered request for a delta, so this may be the ring's last one.
            // Without its sign of life, a standby would find it only a minute later.
            _ = written.recv_timeout(LAST_SIGN_WAIT);
        }
        Ok(OpenChain { unchanged_at: CutPosition(tip.end.position().to_vec()), tip, ..chain })
    }
}
