//! Wire-level calls for tools that replicate a collection exactly: leases by id, and keys that are not UTF-8.
//! A call with `Target::Endpoint` is not routed to a leader, but goes first to a given endpoint.
//!
//! `kvnode.v1` shows such keys with U+FFFD, so they are reachable only through etcd's API, in the collection
//! that the node serves there (`--etcd-collection`).

use crate::attempts::Effect;
use crate::error::Error;
use crate::route::Target;
use crate::unary::Write;
use crate::{Channel, Client};
use proto::etcd::etcdserverpb as etcd;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::methods::collections::{GRANT, LEASES, RENEW, REVOKE};
use proto::v1;
use std::time::Duration;
use tonic::Status;

/// Defines a method that sends one request of etcd's API, and retries it as its [`Effect`] allows.
macro_rules! unary {
    ($(#[$doc:meta])* $name:ident, $service:ident::$method:ident, $request:ty => $response:ty, $effect:ident) => {
        $(#[$doc])*
        pub async fn $name(&self, request: $request) -> Result<$response, Error> {
            let call = |channel| {
                let request = <$request>::clone(&request);
                async move { $service::new(channel).max_decoding_message_size(usize::MAX).$method(request).await }
            };
            Ok(self.run_as($crate::route::Target::Endpoint, Effect::$effect, call).await?.0.into_inner())
        }
    };
}

impl Client {
    /// Makes any gRPC call that is safe to repeat, with this client's TLS, failover and deadline. An attempt
    /// is abandoned after `attempt_max`. For `kvnode copy`, and not a stable interface.
    #[doc(hidden)]
    pub async fn call_idempotent<T, A: Future<Output = Result<T, Status>>>(
        &self,
        attempt_max: Duration,
        call: impl Fn(Channel) -> A,
    ) -> Result<T, Error> {
        Ok(self.run_within(attempt_max, Target::Endpoint, Effect::Idempotent, call).await?.0)
    }

    /// Lists the leases of a collection, or describes one.
    pub async fn leases(&self, request: v1::LeasesRequest) -> Result<v1::LeasesResponse, Error> {
        self.call(LEASES, &request).await
    }

    /// Grants a lease that is not renewed automatically. [`Error::Conflict`] if its id is taken.
    pub async fn grant_lease(&self, request: v1::GrantRequest) -> Result<v1::GrantResponse, Error> {
        let write = self.collection_write(&request.collection, GRANT, &request);
        Ok(self.write(Write { target: Target::Endpoint, ..write }).await?.0)
    }

    /// Renews a lease once.
    pub async fn renew_lease(&self, request: v1::RenewRequest) -> Result<v1::RenewResponse, Error> {
        self.call(RENEW, &request).await
    }

    /// Revokes a lease, which deletes its keys.
    pub async fn revoke_lease(&self, request: v1::RevokeRequest) -> Result<v1::RevokeResponse, Error> {
        self.call(REVOKE, &request).await
    }

    unary! {
        /// etcd's `KV.Range`.
        etcd_range, KvClient::range, etcd::RangeRequest => etcd::RangeResponse, Read
    }
    unary! {
        /// etcd's `KV.Txn`. Unlike other writes, it can be repeated by a proxy, because etcd's API has no
        /// tickets.
        ///
        /// So make each write conditional on its key's `mod_revision`, and treat a failed condition as an
        /// unknown outcome: read the keys again. `kvnode import` and `kvnode copy` do that. A revision never
        /// recurs, so a repetition then fails its conditions, unless all keys that it puts were new and have
        /// since been deleted. In that case it creates them again, as those commands would do themselves
        /// after the lost response.
        etcd_txn, KvClient::txn, etcd::TxnRequest => etcd::TxnResponse, Write
    }
    unary! {
        /// etcd's `Lease.LeaseLeases`.
        etcd_leases, LeaseClient::lease_leases, etcd::LeaseLeasesRequest => etcd::LeaseLeasesResponse, Read
    }
}
