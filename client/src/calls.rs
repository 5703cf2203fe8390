//! The operations of a client, one method each.

use crate::channel::Channel;
use crate::error::Error;
use crate::link::timeout_moving;
use crate::route::Target;
use crate::{Answer, Client, Condition, Deleted, Entry, Operation, Patch, Value};
use proto::client_api::{condition_to_wire, value_from_wire, value_to_wire};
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

pub(crate) fn ttl_milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
}

pub(crate) fn patch_request(key: &str, patch: &Patch, condition: Condition) -> v1::PatchRequest {
    let format = Some(match patch {
        Patch::Merge(value) => Format::MergePatch(value_to_wire(value)),
        Patch::Operations(value) => Format::JsonPatch(value_to_wire(value)),
    });
    v1::PatchRequest { key: key.to_owned(), format, condition: condition_to_wire(condition) }
}

pub(crate) fn set_ttl_request(key: &str, ttl: Option<Duration>, condition: Condition) -> v1::SetTtlRequest {
    let ttl = Some(ttl.map_or(Ttl::None(true), |ttl| Ttl::TtlMilliseconds(ttl_milliseconds(ttl))));
    v1::SetTtlRequest { key: key.to_owned(), ttl, condition: condition_to_wire(condition) }
}

impl Client {
    /// Returns the value and version of `key`, or `None` if it does not exist. Linearizable.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        match self.run_operation(Operation::get(key)).await {
            Ok(Answer { value, version, .. }) => Ok(value.map(|value| Entry { value, version })),
            Err(Error::NotFound(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Writes `value` to `key` and returns the new version.
    pub async fn put(&self, key: &str, value: Value) -> Result<u64, Error> {
        self.put_if(key, value, Condition::Always).await
    }

    /// Writes `value` to `key` and returns the new version, or [`Error::Conflict`] if `condition` does not hold.
    pub async fn put_if(&self, key: &str, value: Value, condition: Condition) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::put(key, &value, condition)).await?.version)
    }

    /// Writes `value` to `key` with a time to live, if `condition` holds, and returns the new version. The key is
    /// deleted within a second after `ttl` has passed, unless it is overwritten first.
    pub async fn put_for(
        &self,
        key: &str,
        value: Value,
        condition: Condition,
        ttl: Duration,
    ) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::put_for(key, &value, condition, ttl)).await?.version)
    }

    /// Makes `key` expire after `ttl` from now, or with `None` never, if `condition` holds. The value stays, and the key gets
    /// a new version, which is returned. Fails with [`Error::NotFound`] if the key does not exist. It needs feature level 5.
    pub async fn set_ttl(
        &self,
        key: &str,
        ttl: Option<Duration>,
        condition: Condition,
    ) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::set_ttl(key, ttl, condition)).await?.version)
    }

    /// Removes `key`. A missing key is not an error.
    pub async fn delete(&self, key: &str) -> Result<Deleted, Error> {
        self.delete_if(key, Condition::Always).await
    }

    /// Removes `key` if `condition` holds.
    pub async fn delete_if(&self, key: &str, condition: Condition) -> Result<Deleted, Error> {
        let answer = self.run_operation(Operation::delete(key, condition)).await?;
        Ok(Deleted { existed: answer.existed, version: answer.version })
    }

    /// Compare-and-swap: writes `new` to `key` if its value is `old`, and returns the new version. Fails with
    /// [`Error::Conflict`], which has the current value, or with [`Error::NotFound`] if the key does not exist.
    pub async fn test_and_set(&self, key: &str, old: Value, new: Value) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::test_and_set(key, &old, &new)).await?.version)
    }

    /// Adds `by`, an integer or a double, to the number at `key`; a missing key counts as zero. Returns the new
    /// version, and the sum if the node still has it. The key loses its TTL; see [`Client::add_on_number_for`].
    pub async fn add_on_number(&self, key: &str, by: Value) -> Result<(u64, Option<Value>), Error> {
        let answer = self.run_operation(Operation::add_on_number(key, &by)).await?;
        Ok((answer.version, answer.value))
    }

    /// Like [`Client::add_on_number`], for a counter that expires: a TTL that is running is kept, and a key without one
    /// gets `ttl`. Adding zero to an existing key changes nothing. It needs feature level 4.
    pub async fn add_on_number_for(
        &self,
        key: &str,
        by: Value,
        ttl: Duration,
    ) -> Result<(u64, Option<Value>), Error> {
        let (by, ttl_milliseconds) = (Some(value_to_wire(&by)), ttl_milliseconds(ttl));
        let request = &v1::AddOnNumberForRequest { key: key.to_owned(), by, ttl_milliseconds };
        let call = |c| async move { kv(c).add_on_number_for(request.clone()).await };
        let answer = self.run(Target::Leader(key), false, call).await?.0.into_inner();
        Ok((answer.version, answer.value.and_then(|v| value_from_wire(Some(v)).ok())))
    }

    /// Prepends `add` to the list at `key`, then removes the first occurrence of each of `remove`; a missing key
    /// counts as the empty list. Returns the new version.
    pub async fn add_del_on_list(&self, key: &str, add: &[Value], remove: &[Value]) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::add_del_on_list(key, add, remove)).await?.version)
    }

    /// Changes a part of the document at `key`, atomically and exactly once, and returns its version. Concurrent patches
    /// of different fields do not conflict. Fails with [`Error::Conflict`] if a JSON Patch fails a `test` or names a
    /// missing path.
    pub async fn patch(&self, key: &str, patch: &Patch) -> Result<u64, Error> {
        self.patch_if(key, patch, Condition::Always).await
    }

    /// Like [`Client::patch`], if `condition` holds.
    pub async fn patch_if(&self, key: &str, patch: &Patch, condition: Condition) -> Result<u64, Error> {
        Ok(self.run_operation(Operation::patch(key, patch, condition)).await?.version)
    }

    /// Returns one node's status and its view of the ring.
    pub async fn status(&self) -> Result<v1::StatusResponse, Error> {
        let call = |c| async move { ClusterClient::new(c).status(v1::StatusRequest {}).await };
        self.ask_any(call).await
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
        let call = |c| {
            let request = request.clone();
            async move { ClusterClient::new(c).locate(request).await }
        };
        Ok(self.run(Target::Endpoint, true, call).await?.0.into_inner())
    }

    /// Returns a node's recent activity after a Unix time in milliseconds.
    pub async fn history(&self, after_milliseconds: u64) -> Result<v1::HistoryResponse, Error> {
        let request = v1::HistoryRequest { after_milliseconds };
        let call = |c| async move { ClusterClient::new(c).history(request).await };
        Ok(self.run(Target::Endpoint, true, call).await?.0.into_inner())
    }

    /// Lists the keys in the local replicas of the node at the first endpoint. Never fails over.
    pub async fn held(&self, request: v1::HeldRequest) -> Result<v1::HeldResponse, Error> {
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.held(request).await)
            .await
            .map_err(Error::of_read)
    }

    /// Runs forced recovery on the node at the first endpoint: whatever has lost its quorum is rebuilt from the
    /// surviving replicas. With `execute` false, it is a dry run. Never fails over.
    pub async fn salvage(&self, execute: bool) -> Result<v1::SalvageResponse, Error> {
        let request = v1::SalvageRequest { execute };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.salvage(request).await).await
    }

    /// Makes the node at the first endpoint discard the data of `ring`, which must be its own ring, in favour of
    /// another ring that it meets; the members join that ring. With `None`, it is a dry run. Never fails over.
    pub async fn dissolve(&self, ring: Option<&str>) -> Result<v1::DissolveResponse, Error> {
        let request = v1::DissolveRequest { ring: ring.unwrap_or_default().to_owned() };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.dissolve(request).await).await
    }

    /// Retires a member that is down for good, through the node at the first endpoint. `member` is its id or its
    /// address. With `execute` false, it is a dry run. Never fails over.
    pub async fn remove_member(&self, member: &str, execute: bool) -> Result<v1::RemoveResponse, Error> {
        let request = v1::RemoveRequest { node: member.to_owned(), execute };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.remove(request).await).await
    }

    /// Raises the ring to the newest feature level, through the node at the first endpoint. No node can be rolled
    /// back after that. The response names the members that prevent it. With `execute` false, it is a dry run.
    /// Never fails over.
    pub async fn finish_upgrade(&self, execute: bool) -> Result<v1::FinishUpgradeResponse, Error> {
        let request = v1::FinishUpgradeRequest { execute };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.finish_upgrade(request).await)
            .await
    }

    /// Changes the number of replicas or their placement, through the node at the first endpoint. The default request only
    /// reports the progress. Never fails over.
    pub async fn change_layout(
        &self,
        request: v1::ChangeLayoutRequest,
    ) -> Result<v1::ChangeLayoutResponse, Error> {
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.change_layout(request).await)
            .await
    }

    /// Makes the ring compare all replicas, and returns the progress. Start with a `run` of 0, and repeat the call with that of
    /// the response until nothing is pending. Never fails over.
    pub async fn verify(&self, run: u64) -> Result<v1::VerifyResponse, Error> {
        let request = v1::VerifyRequest { run };
        self.call_first_endpoint(async move |mut node: ClusterClient<_>| node.verify(request).await).await
    }

    /// The reports on differing replicas that the node at the first endpoint has kept, the oldest first. Never fails over.
    pub async fn differences(&self) -> Result<Vec<v1::DifferenceReport>, Error> {
        let request = v1::DifferencesRequest {};
        let call = async move |mut node: ClusterClient<_>| node.differences(request).await;
        Ok(self.call_first_endpoint(call).await?.reports)
    }

    /// Ends the dispute in a partition: the replica of `member`, which is an id or an IP address, replaces those that differ
    /// from it. [`Client::verify`] shows the result. Never fails over.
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
        match timeout_moving(|| self.deadline_at(node, sent, sent + limit), call(cluster)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(node.failed(&status, false).error),
            Err(_) => Err(Error::timed_out(&node.address, sent.elapsed())),
        }
    }
}
