//! A schedule that takes a base and then deltas, each through any node, and checks them against the replicas.

use super::state::{ChainState, Entries, by_name, current_entries};
use super::writers::{MIXED, Writers};
use crate::cluster::Cluster;
use crate::machine::Machine;
use crate::rng::SimRng;
use core::time::Duration;
use dht::partition::Partition;
use messages::Reply;
use messages::api::backup::{BackupError, BackupReply, BackupRequest, CutPosition};
use messages::chain::ChainPosition;
use ring::{NodeId, PartitionId, Partitions, RingId, Space};
use std::collections::BTreeMap;
use store::backup::{BackupEntry, BackupPosition, PinId};
use store::delta::{BackupChange, ListedScope};
use store::{Index, Intent, Key, TxStatus};

/// The mean time between two links, and between two requests of one.
const LINK_INTERVAL: Duration = Duration::from_millis(400);
const PAGE_INTERVAL: Duration = Duration::from_millis(5);

/// A link whose pages are being read.
#[derive(Debug)]
struct OpenChainLink {
    node: NodeId,
    backup: u64,
    position: CutPosition,
    partitions: Partitions,
    /// The full read of each pin, except those of replicas that had already moved or crashed.
    pinned: BTreeMap<PartitionId, Entries>,
    acknowledged: BTreeMap<Key, Index>,
    entries: Vec<BackupEntry>,
    changes: Vec<BackupChange>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// With a difference between the chain and the ring when the probe began, if there was one.
    Probing(Result<(), String>),
    /// With the writes that were acknowledged by then.
    Beginning(NodeId, BTreeMap<Key, Index>),
    Reading(Box<OpenChainLink>),
}

#[derive(Debug)]
pub(crate) struct ChainFollower {
    draw: SimRng,
    chain: Option<ChainState>,
    stage: Stage,
    /// The ring of the node that has its last request.
    asked_ring: Option<RingId>,
    /// Whether its last probe has found a change that no link has yet.
    is_behind: bool,
    /// Whether the last reply was that of a probe which found no change.
    pub(crate) is_current: bool,
}

impl ChainFollower {
    pub(crate) fn new(draw: SimRng) -> ChainFollower {
        let stage = Stage::Idle;
        ChainFollower { draw, chain: None, stage, asked_ring: None, is_behind: false, is_current: false }
    }

    /// Its next request, and the node for it: `node`, unless it is reading a link at another.
    pub(crate) fn next_request<M: Machine>(
        &mut self,
        cluster: &Cluster<M>,
        writers: &Writers,
        node: NodeId,
    ) -> (NodeId, BackupRequest) {
        if let Stage::Reading(link) = &self.stage
            && cluster.processes().any(|p| p.me.id == link.node)
        {
            return (link.node, BackupRequest::Next { backup: link.backup });
        }
        self.asked_ring = cluster.processes().find(|p| p.me.id == node).and_then(|p| p.ring);
        if let Some(chain) = &self.chain
            && !self.is_behind
            && self.draw.chance(600)
        {
            self.stage = Stage::Probing(compare_with_replicas(cluster, chain));
            return (node, BackupRequest::Probe { since: chain.position.clone() });
        }
        self.stage = Stage::Beginning(node, writers.acknowledged.clone());
        let since = self.chain.as_ref().map(|chain| chain.position.clone());
        let takes_base = self.draw.chance(30);
        (node, BackupRequest::BeginChainLink { since: if takes_base { None } else { since } })
    }

    /// Checks a reply, and returns the time until the next request.
    pub(crate) fn on_reply<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        reply: Option<Reply>,
    ) -> Result<Duration, String> {
        let result = if let Some(Reply::Backup(result)) = reply { *result } else { Err(BackupError::Lost) };
        self.is_current = false;
        match (core::mem::take(&mut self.stage), result) {
            (_, Err(BackupError::PositionInvalid)) => {
                // An empty ring can give way to another.
                if self.chain.take().map(|chain| chain.decoded_position().ring) == self.asked_ring {
                    return Err("a position has become invalid in its own ring".to_owned());
                }
            }
            (Stage::Reading(_), Err(_)) => cluster.coverage().count("link lost"),
            (_, Err(_)) => {}
            (Stage::Probing(comparison), Ok(BackupReply::Probed { has_changed })) => {
                (self.is_behind, self.is_current) = (has_changed, !has_changed);
                if !has_changed {
                    cluster.coverage().count("probe without a change");
                    comparison
                        .map_err(|difference| format!("a probe has found no change, but {difference}"))?;
                }
            }
            (
                Stage::Beginning(node, acknowledged),
                Ok(BackupReply::ChainLinkBegun { backup, position, partitions, founding_replicas, .. }),
            ) => {
                let partitions =
                    Space::new(founding_replicas).and_then(|space| Partitions::new(space, partitions));
                let partitions = partitions.ok_or("a link has no valid partitions")?;
                let pinned = read_pins(cluster, backup, &position)?;
                let (entries, changes) = (Vec::new(), Vec::new());
                let link = OpenChainLink {
                    node,
                    backup,
                    position,
                    partitions,
                    pinned,
                    acknowledged,
                    entries,
                    changes,
                };
                self.stage = Stage::Reading(Box::new(link));
            }
            (Stage::Reading(link), Ok(page)) => self.on_page(cluster, link, page)?,
            (stage, Ok(reply)) => return Err(format!("{reply:?} is no reply in the stage {stage:?}")),
        }
        let is_urgent = matches!(self.stage, Stage::Reading(_)) || self.is_behind && self.draw.chance(800);
        Ok(self.draw.heavy_tailed(if is_urgent { PAGE_INTERVAL } else { LINK_INTERVAL }))
    }

    fn on_page<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        mut link: Box<OpenChainLink>,
        page: BackupReply,
    ) -> Result<(), String> {
        let (is_delta, is_last) = if let BackupReply::Entries { entries, is_last, .. } = page {
            link.entries.extend(entries);
            (false, is_last)
        } else if let BackupReply::Changes { changes, is_last, .. } = page {
            link.changes.extend(changes);
            (true, is_last)
        } else {
            return Err(format!("{page:?} is no page"));
        };
        if !is_last {
            self.stage = Stage::Reading(link);
            return Ok(());
        }
        let OpenChainLink { position, partitions, pinned, acknowledged, entries, changes, .. } = *link;
        changes.iter().for_each(|change| cluster.coverage().count(coverage_point(change)));
        cluster.coverage().count(if is_delta { "delta" } else { "base" });
        let chain = if is_delta {
            let chain = self.chain.as_mut().ok_or("a delta has no base")?;
            chain.apply(position, changes)?;
            chain
        } else {
            self.chain.insert(ChainState::new(partitions, position, entries))
        };
        self.is_behind = false;
        pinned.iter().try_for_each(|(partition, entries)| chain.compare(*partition, entries))?;
        Writers::check(chain, &acknowledged)
    }
}

fn coverage_point(change: &BackupChange) -> &'static str {
    match change {
        BackupChange::Put(BackupEntry::Key { ttl_ms: Some(_), .. }) => "delta puts a key with a TTL",
        BackupChange::Put(BackupEntry::Item { collection, .. }) if collection.as_bytes() == MIXED => {
            "delta puts a key of a mixed transaction"
        }
        BackupChange::Put(BackupEntry::Key { .. } | BackupEntry::Item { .. }) => "delta puts a key",
        BackupChange::Put(BackupEntry::Lease { .. }) => "delta puts a lease",
        BackupChange::Put(BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. }) => "delta puts a quota",
        BackupChange::Delete(BackupPosition::Key(_)) => "delta deletes a plain key",
        BackupChange::Delete(BackupPosition::Item(..)) => "delta deletes a collection's key",
        BackupChange::Delete(BackupPosition::Lease(..)) => "delta deletes a lease",
        BackupChange::Delete(BackupPosition::Quota(_)) => "delta deletes a quota",
        BackupChange::Keep(_) => "delta keeps an entry",
        BackupChange::KeepCollection(_) => "delta keeps a collection",
        BackupChange::List(ListedScope::Keys(_)) => "delta lists plain keys",
        BackupChange::List(ListedScope::Collections(_)) => "delta lists collections",
        BackupChange::List(ListedScope::Items(_)) => "delta lists a collection's keys",
        BackupChange::List(ListedScope::Leases(_)) => "delta lists leases",
    }
}

/// Reads the pins of a link in full, as a base would.
fn read_pins<M: Machine>(
    cluster: &mut Cluster<M>,
    backup: u64,
    position: &CutPosition,
) -> Result<BTreeMap<PartitionId, Entries>, String> {
    let marks = ChainPosition::decode(&position.0).ok_or("a position cannot be decoded")?.marks;
    if marks.iter().any(|mark| mark.has_write_locks()) {
        cluster.coverage().count("link with a write lock");
    }
    let read = |p: &Partition| {
        let pin = (PinId { backup, round: 0 }, marks.get(p.id.index())?.index);
        Some((p.id, by_name(p.records.pinned_page(pin, None, &[], usize::MAX)?.entries)))
    };
    let pinned: BTreeMap<_, _> =
        cluster.processes().flat_map(|p| p.machine.partitions()).filter_map(read).collect();
    if pinned.len() < marks.len() {
        cluster.coverage().count("link with a pin that the checker cannot read");
    }
    Ok(pinned)
}

/// Compares a chain with the latest replica of each partition, unless that is older than the chain.
fn compare_with_replicas<M: Machine>(cluster: &Cluster<M>, chain: &ChainState) -> Result<(), String> {
    let position = chain.decoded_position();
    let replicas =
        cluster.processes().filter(|p| p.ring == Some(position.ring)).flat_map(|p| p.machine.partitions());
    let mut latest: BTreeMap<PartitionId, &Partition> = BTreeMap::new();
    for p in replicas.filter(|p| p.log.chosen() >= position.marks[p.id.index()].index) {
        if latest.get(&p.id).is_none_or(|other| other.log.chosen() < p.log.chosen()) {
            latest.insert(p.id, p);
        }
    }
    for p in latest.values() {
        chain.compare(p.id, &current_entries(&p.records))?;
        for (key, lock) in p.records.locks().filter(|(_, lock)| lock.intent != Intent::Keep) {
            if latest
                .get(&lock.tx.partition)
                .is_some_and(|p| p.records.tx_status(&lock.tx) == TxStatus::Committed)
            {
                return Err(format!("a transaction has committed a write of {key:?}"));
            }
        }
    }
    Ok(())
}
