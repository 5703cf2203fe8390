//! The calls that describe and administer a ring, and the requests that several modules build.

use crate::channel::Channel;
use crate::error::Error;
use crate::link::timeout_moving;
use crate::{Client, Condition, Patch};
use proto::client_api::{condition_to_wire, value_for_request};
use proto::methods::cluster;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use proto::v1::kv_client::KvClient;
use proto::v1::patch_request::Format;
use proto::v1::set_ttl_request::Ttl;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Response, Status};

pub(crate) fn kv(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// A TTL for a request, which must be above zero.
pub(crate) fn ttl_milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
}

pub(crate) fn patch_request(key: &str, patch: &Patch, condition: Condition) -> v1::PatchRequest {
    let format = Some(match patch {
        Patch::Merge(value) => Format::MergePatch(value_for_request(value)),
        Patch::Operations(value) => Format::JsonPatch(value_for_request(value)),
    });
    v1::PatchRequest { key: key.to_owned(), format, condition: condition_to_wire(condition) }
}

pub(crate) fn set_ttl_request(key: &str, ttl: Option<Duration>, condition: Condition) -> v1::SetTtlRequest {
    let ttl = Some(ttl.map_or(Ttl::None(true), |ttl| Ttl::TtlMilliseconds(ttl_milliseconds(ttl))));
    v1::SetTtlRequest { key: key.to_owned(), ttl, condition: condition_to_wire(condition) }
}

impl Client {
    /// Returns one node's status and its view of the ring.
    pub async fn status(&self) -> Result<v1::StatusResponse, Error> {
        let call = |c| async move { ClusterClient::new(c).status(v1::StatusRequest {}).await };
        self.ask_any(call).await
    }

    /// The ID of the ring, or an empty string if the node is in none. It needs no permission.
    pub async fn ring_id(&self) -> Result<String, Error> {
        let call = |c| async move { ClusterClient::new(c).leaders(v1::LeadersRequest {}).await };
        Ok(self.ask_any(call).await?.ring)
    }

    /// Lists the members of the ring.
    pub async fn members(&self) -> Result<Vec<v1::Member>, Error> {
        let call = |c| async move { ClusterClient::new(c).members(v1::MembersRequest {}).await };
        Ok(self.ask_any(call).await?.members)
    }

    /// Returns the ranges of the key space and the node that owns each.
    pub async fn ring(&self) -> Result<v1::RingResponse, Error> {
        let call = |c| async move {
            ClusterClient::new(c).max_decoding_message_size(usize::MAX).ring(v1::RingRequest {}).await
        };
        self.ask_any(call).await
    }

    /// Returns the location of the replicas of `key`, whether or not the key exists.
    pub async fn locate(&self, key: &str) -> Result<v1::LocateResponse, Error> {
        let request = v1::LocateRequest { key: key.to_owned() };
        self.call(cluster::LOCATE, &request).await
    }

    /// Returns a node's recent activity after a Unix time in milliseconds.
    pub async fn history(&self, after_milliseconds: u64) -> Result<v1::HistoryResponse, Error> {
        self.call(cluster::HISTORY, &v1::HistoryRequest { after_milliseconds }).await
    }

    /// Lists the keys in the local replicas of the node at the first endpoint. Never fails over.
    pub async fn held(&self, request: v1::HeldRequest) -> Result<v1::HeldResponse, Error> {
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.held(request).await)
            .await
            .map_err(Error::of_read)
    }

    /// Runs forced recovery on the node at the first endpoint: whatever has lost its quorum is rebuilt from
    /// the surviving replicas. With `execute` false, it is a dry run. Never fails over.
    pub async fn salvage(&self, execute: bool) -> Result<v1::SalvageResponse, Error> {
        let request = v1::SalvageRequest { execute };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.salvage(request).await).await
    }

    /// Makes the node at the first endpoint discard the data of `ring`, which must be its own ring, in favour
    /// of another ring that it meets; the members join that ring. With `None`, it is a dry run. Never fails
    /// over.
    pub async fn dissolve(&self, ring: Option<&str>) -> Result<v1::DissolveResponse, Error> {
        let request = v1::DissolveRequest { ring: ring.unwrap_or_default().to_owned() };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.dissolve(request).await).await
    }

    /// Retires a member that is down for good, through the node at the first endpoint. `member` is its id or
    /// its address. With `execute` false, it is a dry run. Never fails over.
    pub async fn remove_member(&self, member: &str, execute: bool) -> Result<v1::RemoveResponse, Error> {
        let request = v1::RemoveRequest { node: member.to_owned(), execute };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.remove(request).await).await
    }

    /// Raises the ring to the newest feature level, through the node at the first endpoint. No node can be
    /// rolled back after that. The response names the members that prevent it. With `execute` false, it is a
    /// dry run. Never fails over.
    pub async fn finish_upgrade(&self, execute: bool) -> Result<v1::FinishUpgradeResponse, Error> {
        let request = v1::FinishUpgradeRequest { execute };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.finish_upgrade(request).await)
            .await
    }

    /// Changes the number of replicas or their placement, through the node at the first endpoint. The default
    /// request only reports the progress. Never fails over.
    pub async fn change_layout(
        &self,
        request: v1::ChangeLayoutRequest,
    ) -> Result<v1::ChangeLayoutResponse, Error> {
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.change_layout(request).await)
            .await
    }

    /// Makes the ring compare all replicas, and returns the progress. Start with a `run` of 0, and repeat the
    /// call with that of the response until nothing is pending. Never fails over.
    pub async fn verify(&self, run: u64) -> Result<v1::VerifyResponse, Error> {
        let request = v1::VerifyRequest { run };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.verify(request).await).await
    }

    /// The reports on differing replicas that the node at the first endpoint has kept, the oldest first.
    /// Never fails over.
    pub async fn differences(&self) -> Result<Vec<v1::DifferenceReport>, Error> {
        let request = v1::DifferencesRequest {};
        let call = async move |mut node: ClusterClient<_>| node.differences(request).await;
        Ok(self.call_first_endpoint(call).await?.reports)
    }

    /// Ends the dispute in a partition: the replica of `member`, which is an id or an IP address, replaces
    /// those that differ from it. [`Client::verify`] shows the result. Never fails over.
    pub async fn keep_replica(&self, partition: u32, member: &str) -> Result<v1::KeepReplicaResponse, Error> {
        let request = v1::KeepReplicaRequest { partition, node: member.to_owned() };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.keep_replica(request).await)
            .await
    }

    /// Makes the node at the first endpoint hand over its replicas and leave the ring. Returns whether all of
    /// them found a new owner. Never fails over.
    pub async fn leave(&self) -> Result<bool, Error> {
        self.request_leave(v1::LeaveRequest { force: false }).await
    }

    /// Like [`Client::leave`], but a durable node leaves even if its data would then be only in memory.
    pub async fn force_leave(&self) -> Result<bool, Error> {
        self.request_leave(v1::LeaveRequest { force: true }).await
    }

    async fn request_leave(&self, request: v1::LeaveRequest) -> Result<bool, Error> {
        let left = self
            .call_first_endpoint(async move |mut node: ClusterClient<_>| node.leave(request).await)
            .await?;
        Ok(left.clean)
    }

    /// Sends a command to the first endpoint, without retries.
    async fn call_first_endpoint<T>(
        &self,
        call: impl AsyncFnOnce(ClusterClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T, Error> {
        let node = &self.0.first;
        let cluster = ClusterClient::new(node.channel().await?);
        let (sent, limit) = (Instant::now(), self.0.config.deadline);
        // A transfer in progress on the connection may postpone the deadline.
        match timeout_moving(|| self.deadline_at(node, sent, sent + limit), call(cluster)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            // `false` says that the call is no read, so a failure of the transport leaves its outcome
            // unknown.
            Ok(Err(status)) => Err(node.failed(&status, false).error),
            Err(_) => Err(Error::timed_out(&node.address, sent.elapsed())),
        }
    }
}
