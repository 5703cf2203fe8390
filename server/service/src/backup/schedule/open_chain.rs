//! The end of a chain in the destination. These calls block.

use super::chain_record::{BaseNeed, ChainRecord};
use super::claim;
use super::worker::ChunkReader;
use crate::Api;
use config::backup::Location;
use destination::chain::{ChainJob, LinkId, Opened, Tip};
use destination::encryption::BackupKeys;
use destination::pace::Supervision;
use destination::save::memory_bytes;
use destination::sign_of_life::SignOfLife;
use destination::storage::Storage;
use destination::transfer::Transfer;
use errors::Diagnostic;
use messages::api::backup::CutPosition;
use ring::RingId;
use runtime::budget::Class;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// A chain that the holder can extend. It keeps its connection and its temporary key from one delta to the next.
pub(super) struct OpenChain {
    storage: Box<dyn Storage + Send>,
    pub(super) tip: Tip,
    /// The latest position at which the ring is known to have had the tip's content.
    pub(super) unchanged_at: CutPosition,
    pub(super) fork: Option<Diagnostic>,
    pub(super) opened_at: Instant,
}

impl OpenChain {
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
    /// Its points can still be restored.
    Ended(Diagnostic),
    Damaged(Diagnostic),
}

/// What a thread needs to open or extend a chain.
pub(super) struct ChainTask {
    pub(super) api: Api,
    pub(super) runtime: Handle,
    pub(super) location: Location,
    pub(super) ring: RingId,
    pub(super) claim: ChainRecord,
    /// The schedule's sequence number before the cut.
    pub(super) sequence: u64,
}

impl ChainTask {
    fn job<'a>(&self, transfer: Transfer<'a>) -> ChainJob<'a> {
        ChainJob { transfer, ring: self.ring, term: self.claim.term, sequence: self.sequence }
    }

    /// The outer error is the destination's. The inner one says why the chain cannot be continued.
    pub(super) fn open(
        &self,
        link: LinkId,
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

    /// Stores, verifies and publishes a delta.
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
        let tip = appended.map_err(|error| delta.error.unwrap_or(error))?;
        if let Some(settings) = &self.api.info.settings.backup {
            // It is written at once, because this may be the last delta of a node that stops. A standby can do without it.
            let sign = SignOfLife {
                link: tip.id.file(),
                time_ms: tip.end.time_ms(),
                interval: settings.delta_interval(),
            };
            _ = sign.write(&*chain.storage, self.ring);
        }
        Ok(OpenChain { unchanged_at: CutPosition(tip.end.position().to_vec()), tip, ..chain })
    }
}
