//! Status, alarms, hashes and snapshots: `etcdserverpb.Maintenance`.
//!
//! A key space is *bound* if it is a tenant's, and not the default one. Its status then describes its
//! collection, and not the node. A response that reads no keys has the revision 0 in its header.

use super::dump::Dump;
use super::errors::{NO_LEADER, NOT_SERVING, not_implemented, over_budget, to_status};
use super::responses::{key_value, to_i64};
use super::{Etcd, RpcResult, TERM};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use core::time::Duration;
use messages::api::NodeStatus;
use messages::collections::{CollectionSummary, Query, QueryData};
use messages::stale::Staleness;
use messages::{Reply, Request as CoreRequest};
use proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use proto::etcd::etcdserverpb::maintenance_server::Maintenance;
use proto::etcd::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest,
    StatusResponse,
};
use ring::NodeId;
use ring::members::{Impairment, MemberInfo, MemberState};
use runtime::task;
use serde_json::json;
use service::collections::Collections;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use store::collection::CollectionItem;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, async_trait};

/// The newest version of etcd whose calls and fields are served. Clients choose their calls by it, and
/// kubeadm refuses an old one.
pub(super) const VERSION: &str = "3.7.0";
/// Clients accept a snapshot as complete if it is a multiple of this size, followed by a checksum.
const SNAPSHOT_BLOCK: usize = 512;
const CHECKSUM_BYTES: u64 = 32;
/// How long a node without a leader looks for a replica that tells it the revision.
const STALE_REVISION_TIMEOUT: Duration = Duration::from_secs(2);

type SnapshotSender = mpsc::Sender<Result<SnapshotResponse, Status>>;

/// A key as a line of JSON, with the JSON gateway's field names.
fn line(item: &CollectionItem) -> String {
    let kv = key_value(item);
    let mut line = json!({
        "key": STANDARD.encode(&kv.key), "value": STANDARD.encode(&kv.value), "lease": kv.lease.to_string(),
        "create_revision": kv.create_revision.to_string(), "mod_revision": kv.mod_revision.to_string(),
        "version": kv.version.to_string(),
    })
    .to_string();
    line.push('\n');
    line
}

impl Etcd {
    pub(super) async fn node_status(&self) -> Result<NodeStatus, Status> {
        match self.node.request(CoreRequest::Status).await {
            Ok(Reply::Status(s)) => Ok(*s),
            _ => Err(Status::unavailable(NOT_SERVING)),
        }
    }

    /// The key space's size, quota and leader. `None` if the query fails, or if the node finds that there is
    /// no leader, which `leadership.missing()` waits for.
    pub(super) async fn summary(&self) -> Option<CollectionSummary> {
        // Health checks need no login, so this is read on the node's own behalf.
        let collections = Collections::new(self.node.clone());
        let queried = tokio::select! {
            biased;
            () = self.leadership.missing() => return None,
            queried = collections.query(&self.collection, Query::Summary) => queried.ok()?,
        };
        self.leadership.heard(queried.revision);
        let QueryData::Summary(summary) = queried.data else { return None };
        Some(CollectionSummary { revision: queried.revision, ..*summary })
    }

    /// The ID of the node that leads the collection, or 0. Without a summary, a node that has no replica
    /// names the live replica that is preferred as the leader.
    async fn leader(&self, summary: Option<&CollectionSummary>) -> Result<u64, Status> {
        if let Some(leader) = summary.and_then(|summary| summary.leader) {
            return Ok(leader.id.0);
        }
        let location = self.location().await?;
        let Ok(Reply::Ring(partitions)) = self.node.request(CoreRequest::Ring).await else {
            return Err(Status::unavailable(NOT_SERVING));
        };
        let leader = partitions.iter().find(|p| p.partition == location.partition).and_then(|p| {
            let from_preferred =
                p.members.iter().skip(usize::from(location.preferred_slot)).chain(&p.members);
            p.leader
                .or_else(|| from_preferred.filter(|(_, is_alive)| *is_alive).map(|(node, _)| *node).next())
        });
        Ok(leader.map_or(0, |node| node.id.0))
    }

    /// The collection's revision and leader. Without a leader: the last revision that this node knows, and 0.
    async fn revision_and_leader(&self, summary: Option<&CollectionSummary>) -> Result<(u64, u64), Status> {
        if let Some(summary) = summary {
            return Ok((summary.revision, self.leader(Some(summary)).await?));
        }
        let collections = Collections::new(self.node.clone());
        tokio::select! {
            biased;
            () = self.leadership.missing() => {}
            revision = collections.revision(&self.collection) => {
                return Ok((revision.map_err(to_status)?, self.leader(None).await?));
            }
        }
        // 1 is the revision of an empty etcd.
        Ok((self.revision_without_leader().await.unwrap_or(1), 0))
    }

    /// The last revision that this node has seen or that a reachable replica has, if there is either.
    pub(super) async fn revision_without_leader(&self) -> Option<u64> {
        let collections = Collections::new(self.node.clone()).with_staleness(Some(Staleness::default()));
        let stale = timeout(STALE_REVISION_TIMEOUT, collections.revision(&self.collection)).await;
        stale.ok().and_then(Result::ok).max(self.leadership.last_revision())
    }

    /// etcd's NOSPACE alarms. Each member whose memory is full has one, but a bound key space shows only the
    /// members that hold it. A full disk raises an alarm only if the collection's members with space are no
    /// quorum, since writes go on until then. A key space at its quota raises one for its leader.
    pub(super) async fn alarms(
        &self,
        summary: Option<&CollectionSummary>,
    ) -> Result<Vec<AlarmMember>, Status> {
        let holders: BTreeSet<NodeId> =
            self.location().await?.replicas.iter().filter_map(|(_, n)| Some((*n)?.id)).collect();
        let mut members: Vec<MemberInfo> = self.members().await?.into_iter().map(|m| m.info).collect();
        members
            .retain(|m| m.state == MemberState::Alive && (!self.is_bound() || holders.contains(&m.node.id)));
        let with_space = members.iter().filter(|m| holders.contains(&m.node.id) && m.impairment().is_none());
        let lacks_space = with_space.count() <= holders.len() / 2;
        let mut full: BTreeSet<u64> = members
            .iter()
            .filter(|m| m.is_full || lacks_space && m.impairment() == Some(Impairment::DiskFull))
            .map(|m| m.node.id.0)
            .collect();
        if summary.is_some_and(CollectionSummary::is_at_quota) {
            full.insert(self.leader(summary).await?);
        }
        let alarm = i32::from(AlarmType::Nospace);
        Ok(full.into_iter().map(|member_id| AlarmMember { member_id, alarm }).collect())
    }

    /// `dbSize`, `dbSizeInUse` and `dbSizeQuota`. Clients divide by them, so an unknown size is 1.
    async fn sizes(&self, summary: Option<&CollectionSummary>) -> Result<[i64; 3], Status> {
        let memory_bytes_max = ring::to_u64(self.api.info().settings.core.memory_bytes_max);
        let sizes = if self.is_bound() {
            let [bytes, data_bytes] = summary.map_or([0; 2], |summary| [summary.bytes, summary.data_bytes]);
            [bytes, data_bytes, summary.and_then(|summary| summary.quota.bytes).unwrap_or(memory_bytes_max)]
        } else {
            let memory_bytes = self.node_status().await?.bytes;
            let bytes = self.api.info().disk.as_ref().map_or(memory_bytes, |disk| disk.used_bytes());
            // The limit applies to the memory, so the quota leaves the same room above the size on disk.
            [bytes, bytes, bytes.saturating_add(memory_bytes_max.saturating_sub(memory_bytes))]
        };
        Ok(sizes.map(|bytes| to_i64(bytes.max(1))))
    }

    /// Sends the keys as lines of JSON, padded to whole blocks, and then their SHA-256.
    async fn snapshot_into(self, chunks: &SnapshotSender) -> Result<(), Status> {
        let (mut dump, mut sum, mut length) = (Dump::pinned(self.clone()).await?, Sha256::new(), 0);
        let header = self.header(0).await?;
        let chunk = |blob: Bytes, remaining_bytes| Ok(SnapshotResponse { header, remaining_bytes, blob });
        // A disconnect ends the dump.
        let space = async || chunks.reserve().await.map_err(|_| Status::cancelled("the client disconnected"));
        loop {
            // A page is read only when it can be queued, so that a slow client's stream keeps one at most.
            let slot = space().await?;
            let Some(page) = dump.next().await? else { break };
            let text = Bytes::from(page.items.iter().map(line).collect::<String>());
            let text = self.api.account().attach(text).map_err(over_budget)?;
            if !text.is_empty() {
                sum.update(&text);
                length += text.len();
                // The remaining size is not known in advance, but at least the checksum follows.
                slot.send(chunk(text, CHECKSUM_BYTES));
            }
        }
        let padding = vec![b'\n'; SNAPSHOT_BLOCK - length % SNAPSHOT_BLOCK];
        sum.update(&padding);
        space().await?.send(chunk(padding.into(), CHECKSUM_BYTES));
        space().await?.send(chunk(sum.finalize().to_vec().into(), 0));
        Ok(())
    }
}

#[async_trait]
impl Maintenance for Etcd {
    type SnapshotStream = ReceiverStream<Result<SnapshotResponse, Status>>;

    /// The only alarm is NOSPACE, for a quota, full memory or a full disk, and it clears itself.
    async fn alarm(&self, r: Request<AlarmRequest>) -> RpcResult<AlarmResponse> {
        if r.get_ref().action == i32::from(AlarmAction::Activate) {
            return not_implemented("Alarm with ACTIVATE");
        }
        self.check_status_permission()?;
        let is_get = r.get_ref().action == i32::from(AlarmAction::Get);
        let alarms = if is_get { self.alarms(self.summary().await.as_ref()).await? } else { Vec::new() };
        Ok(Response::new(AlarmResponse { header: self.header(0).await?, alarms }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        self.check_status_permission()?;
        let summary = self.summary().await;
        let (revision, leader) = self.revision_and_leader(summary.as_ref()).await?;
        let alarms = self.alarms(summary.as_ref()).await?;
        let alarms = alarms.into_iter().map(|a| format!("memberID:{} alarm:NOSPACE ", a.member_id));
        let errors = (leader == 0).then(|| NO_LEADER.to_owned()).into_iter().chain(alarms).collect();
        let [db_size, db_size_in_use, db_size_quota] = self.sizes(summary.as_ref()).await?;
        Ok(Response::new(StatusResponse {
            header: self.header(revision).await?,
            version: VERSION.to_owned(),
            db_size,
            db_size_in_use,
            leader,
            raft_index: revision,
            raft_applied_index: revision,
            raft_term: TERM,
            errors,
            is_learner: false,
            storage_version: VERSION.to_owned(),
            db_size_quota,
            downgrade_info: Some(DowngradeInfo::default()),
        }))
    }

    /// It does nothing, and succeeds.
    async fn defragment(&self, _: Request<DefragmentRequest>) -> RpcResult<DefragmentResponse> {
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    async fn hash(&self, _: Request<HashRequest>) -> RpcResult<HashResponse> {
        // Revision 0 stands for the current one.
        let (revision, hash) = self.hash_keys(0).await?;
        Ok(Response::new(HashResponse { header: self.header(revision).await?, hash }))
    }

    async fn hash_kv(&self, r: Request<HashKvRequest>) -> RpcResult<HashKvResponse> {
        let requested = u64::try_from(r.get_ref().revision).unwrap_or(0);
        let (revision, hash) = self.hash_keys(requested).await?;
        let hash_revision = to_i64(if requested == 0 { revision } else { requested });
        let compact_revision = self.compacted().await?.map_or(-1, to_i64);
        Ok(Response::new(HashKvResponse {
            header: self.header(revision).await?,
            hash,
            compact_revision,
            hash_revision,
        }))
    }

    async fn snapshot(&self, _: Request<SnapshotRequest>) -> RpcResult<Self::SnapshotStream> {
        let (chunks, stream) = mpsc::channel(1);
        let etcd = self.clone();
        task::spawn(async move {
            if let Err(status) = etcd.snapshot_into(&chunks).await {
                // This fails only if the client has disconnected.
                let _ = chunks.send(Err(status)).await;
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    /// Partitions choose their leaders automatically, so only a move to the current leader succeeds.
    async fn move_leader(&self, r: Request<MoveLeaderRequest>) -> RpcResult<MoveLeaderResponse> {
        self.check_status_permission()?;
        if r.get_ref().target_id == self.leader(self.summary().await.as_ref()).await? {
            return Ok(Response::new(MoveLeaderResponse { header: None }));
        }
        not_implemented("MoveLeader")
    }

    async fn downgrade(&self, _: Request<DowngradeRequest>) -> RpcResult<DowngradeResponse> {
        not_implemented("Downgrade")
    }
}
