//! etcd's own API, version 3, over one collection of the ring.
//!
//! Keeps:
//! 1. Errors have etcd's texts and codes, by which clients decide what to do.
//! 2. Each answer names the revision that it is of; a write that of its change.
//!
//! Source: the field numbers and texts of etcd 3.5; `docs/etcd.md` says what is different here.

mod answer;
mod auth;
mod cluster;
mod direct;
mod dump;
mod election;
mod endpoint;
mod gateway;
mod health;
mod kv;
mod leadership;
mod lease;
mod lock;
mod maintenance;
mod messages;
mod outbox;
mod problem;
mod queue;
mod renewing;
mod request;
mod watch;

pub(crate) use direct::Method;
pub(crate) use endpoint::Endpoint;
pub(crate) use gateway::encode as encode_json;
pub(crate) use leadership::requires_leader;
pub(crate) use renewing::RENEWALS;
pub(crate) use watch::WATCHES;

use crate::access::Caller;
use crate::collections::Collections;
use crate::grpc::Api;
use crate::handle::NodeHandle;
use core::sync::atomic::AtomicUsize;
use dht::api::Phase;
use dht::{Reply, Request as Ask};
use leadership::Leadership;
use problem::NOT_SERVING;
use proto::etcd::etcdserverpb::ResponseHeader;
use proto::etcd::etcdserverpb::auth_server::AuthServer;
use proto::etcd::etcdserverpb::cluster_server::ClusterServer;
use proto::etcd::etcdserverpb::kv_server::KvServer;
use proto::etcd::etcdserverpb::lease_server::LeaseServer;
use proto::etcd::etcdserverpb::maintenance_server::MaintenanceServer;
use proto::etcd::v3electionpb::election_server::ElectionServer;
use proto::etcd::v3lockpb::lock_server::LockServer;
use std::sync::Arc;
use store::Key;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The longest message that is read, as with etcd.
const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Clients want a term above 0 that never falls.
const TERM: u64 = 1;

/// Who answers, in numbers.
#[derive(Clone, Copy, Debug)]
struct Identity {
    ring: u64,
    node: u64,
}

impl Identity {
    fn header(self, revision: u64) -> ResponseHeader {
        let (cluster_id, member_id, revision) = (self.ring, self.node, answer::number(revision));
        ResponseHeader { cluster_id, member_id, revision, raft_term: TERM }
    }
}

/// All services of the API. Cloning shares them.
#[derive(Clone, Debug)]
struct Etcd {
    /// For whoever asks.
    api: Api,
    collections: Collections,
    /// For what everybody is told who is let in: which nodes there are, and who answers.
    node: NodeHandle,
    collection: Key,
    identity: Arc<OnceCell<Identity>>,
    /// Whoever waits for something is told when the node ends.
    shutdown: CancellationToken,
    leadership: Arc<Leadership>,
    /// The request has `hasleader` metadata: it must fail rather than wait if the node has no leader.
    requires_leader: bool,
    /// What all clients that watch have still to take.
    untaken_bytes: Arc<AtomicUsize>,
}

impl Etcd {
    fn new(api: &Api) -> Etcd {
        let (node, shutdown) =
            (api.on_behalf_of(Caller::default()).handle().clone(), api.info().shutdown.clone());
        let collection = Key::new(api.info().etcd_collection.as_bytes());
        let (identity, untaken_bytes) = Default::default();
        Etcd {
            api: api.clone(),
            collections: api.collections().clone(),
            leadership: Arc::new(Leadership::new(node.clone(), collection.clone())),
            requires_leader: false,
            node,
            collection,
            identity,
            shutdown,
            untaken_bytes,
        }
    }

    /// The same for what `caller` asks.
    fn on_behalf_of(&self, caller: Caller) -> Etcd {
        let api = self.api.on_behalf_of(caller);
        Etcd { collections: api.collections().clone(), api, ..self.clone() }
    }

    fn collections(&self) -> &Collections {
        &self.collections
    }

    /// What the node and its ring are called.
    async fn identity(&self) -> Result<Identity, Status> {
        let ask = || async {
            match self.node.request(Ask::Status).await {
                // A ring on probation may still be given up for the one that this node belonged to.
                Ok(Reply::Status(s)) if s.ring.is_some() && s.phase != Phase::Probation => {
                    Ok(Identity { ring: s.ring.map_or(0, |r| r.0), node: s.node.id.0 })
                }
                _ => Err(Status::unavailable(NOT_SERVING)),
            }
        };
        self.identity.get_or_try_init(ask).await.copied()
    }

    async fn header(&self, revision: u64) -> Result<Option<ResponseHeader>, Status> {
        Ok(Some(self.identity().await?.header(revision)))
    }

    fn kv(&self) -> KvServer<Etcd> {
        KvServer::new(self.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(usize::MAX)
    }

    fn lease(&self) -> LeaseServer<Etcd> {
        LeaseServer::new(self.clone()).max_encoding_message_size(usize::MAX)
    }

    fn cluster(&self) -> ClusterServer<Etcd> {
        ClusterServer::new(self.clone())
    }

    fn maintenance(&self) -> MaintenanceServer<Etcd> {
        MaintenanceServer::new(self.clone()).max_encoding_message_size(usize::MAX)
    }

    fn auth(&self) -> AuthServer<Etcd> {
        AuthServer::new(self.clone())
    }

    fn lock(&self) -> LockServer<Etcd> {
        LockServer::new(self.clone())
    }

    fn election(&self) -> ElectionServer<Etcd> {
        ElectionServer::new(self.clone())
    }
}
