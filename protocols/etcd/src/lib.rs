//! The etcd v3 API, served from collections of the ring. Each collection behaves like an etcd cluster of its
//! own.
//!
//! `port` attaches the API to the client port, and `endpoint` authenticates a request and chooses its key
//! space. It then passes the request to an `Etcd`, which implements all services. `fast_path` and
//! `keep_alive` answer the most frequent calls on the connection's thread instead, and `gateway` translates
//! JSON.
//!
//! Invariants:
//! 1. Errors have etcd's texts and codes, because clients match on them.
//! 2. Each response carries the revision at which it was read. A write carries the revision that it created.
//!
//! Source: the field numbers and texts of etcd 3.5 to 3.7. `docs/reference/etcd.md` lists the differences.

mod auth;
mod cluster;
mod dump;
mod election;
mod endpoint;
mod errors;
mod fast_path;
mod gateway;
mod health;
mod interruption;
mod keep_alive;
mod key_space;
mod kv;
mod leadership;
mod lease;
mod limits;
mod lock;
mod maintenance;
mod membership;
mod outbox;
mod port;
mod queue;
mod range_encoding;
mod range_stream;
mod request;
mod responses;
mod watch;

pub use gateway::{encode as encode_json, transcoder};
pub use limits::admit;
pub use port::protocol;

use ::auth::Caller;
use errors::NOT_SERVING;
use key_space::{Binding, KeySpace};
use leadership::{Leadership, Monitors};
use messages::api::Phase;
use proto::etcd::etcdserverpb::ResponseHeader;
use runtime::budget::Account;
use runtime::handle::NodeHandle;
use service::Api;
use service::collections::Collections;
use std::sync::Arc;
use store::Key;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// What a method of a gRPC service returns.
type RpcResult<T> = tonic::Result<tonic::Response<T>>;

/// The reported Raft term. Clients expect one that is above 0 and never decreases.
const TERM: u64 = 1;

/// The cluster ID and member ID for response headers.
#[derive(Clone, Copy, Debug)]
struct MemberIdentity {
    ring: u64,
    node: u64,
}

impl MemberIdentity {
    fn header(self, revision: u64) -> ResponseHeader {
        let (cluster_id, member_id, revision) = (self.ring, self.node, responses::to_i64(revision));
        ResponseHeader { cluster_id, member_id, revision, raft_term: TERM }
    }
}

/// What all etcd requests of a node share.
#[derive(Debug)]
struct EtcdNode {
    api: Api,
    /// Acts with the node's permissions.
    node: NodeHandle,
    default_collection: Key,
    identity: Arc<OnceCell<MemberIdentity>>,
    monitors: Arc<Monitors>,
}

impl EtcdNode {
    fn new(api: &Api) -> EtcdNode {
        let node = api.on_behalf_of(Caller::default()).handle().clone();
        EtcdNode {
            api: api.clone(),
            monitors: Arc::new(Monitors::new(node.clone())),
            node,
            default_collection: Key::new(api.info().settings.etcd_collection.as_bytes()),
            identity: Arc::default(),
        }
    }

    /// The services of a key space, with the permissions of `caller`.
    fn serve(&self, account: &Account, caller: Caller, key_space: KeySpace) -> Etcd {
        account.charge_to_collection(&key_space.collection);
        let (api, KeySpace { collection, binding, leadership }) =
            (self.api.for_call(account.clone(), caller), key_space);
        Etcd {
            collections: api.collections().clone(),
            shutdown: api.info().shutdown.clone(),
            api,
            node: self.node.for_call(account.clone(), Caller::default()),
            collection,
            binding,
            identity: Arc::clone(&self.identity),
            leadership,
            requires_leader: false,
        }
    }
}

/// Implements all etcd services, for one caller in one key space. Clones share their state.
#[derive(Clone, Debug)]
struct Etcd {
    /// Acts with the caller's permissions.
    api: Api,
    collections: Collections,
    /// Acts with the node's permissions, for what every admitted client may see: members and IDs.
    node: NodeHandle,
    collection: Key,
    /// What chose the collection.
    binding: Binding,
    identity: Arc<OnceCell<MemberIdentity>>,
    /// Interrupts streams and waiting calls when the node stops.
    shutdown: CancellationToken,
    leadership: Arc<Leadership>,
    /// The request has `hasleader` metadata: it must fail rather than wait if the node has no leader.
    requires_leader: bool,
}

impl Etcd {
    fn limits(&self) -> config::etcd::EtcdLimits {
        self.api.info().settings.etcd_limits
    }

    /// The largest request message.
    fn message_bytes_max(&self) -> usize {
        self.api.info().settings.etcd_limits.message_bytes_max()
    }

    fn collections(&self) -> &Collections {
        &self.collections
    }

    /// The IDs of this node and its ring.
    async fn identity(&self) -> Result<MemberIdentity, Status> {
        let fetch = || async {
            let status = self.node_status().await?;
            // A ring on probation may still be abandoned for the one that this node belonged to.
            let ring = status.ring.filter(|_| status.phase != Phase::Probation);
            let ring = ring.ok_or_else(|| Status::unavailable(NOT_SERVING))?;
            Ok(MemberIdentity { ring: ring.0, node: status.node.id.0 })
        };
        self.identity.get_or_try_init(fetch).await.copied()
    }

    /// The header of a response. Calls that read no keys pass the revision 0.
    async fn header(&self, revision: u64) -> Result<Option<ResponseHeader>, Status> {
        Ok(Some(self.identity().await?.header(revision)))
    }
}
