//! Learns the ring's members and leaders in the background.
//!
//! Invariants:
//! 1. A member is used only after the node at its advertised address has answered with that member's ID.
//! 2. A refresh that no node answers, or that finds no reachable member, forgets no member.
//! 3. Each call to a discovered address names the ring in which the member has answered, so that a node of
//!    another ring refuses it. A given endpoint may lead to any ring, such as a restored one.

use crate::Client;
use crate::pool::Node;
use crate::route::{Routes, Target};
use futures_util::future::join_all;
use proto::v1;
use proto::v1::cluster_client::ClusterClient;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

/// The members and routes are refreshed on the first call after they reach this age.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);
/// Without calls, they are refreshed this often, so that the client still knows a member after all nodes were
/// replaced.
const IDLE_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// A node's distance is the quickest of this many calls, one in each refresh.
const TIMED_CALLS: u32 = 8;
/// The statuses that every node would answer alike, so that no other is asked.
const REFUSALS: [Code; 3] = [Code::PermissionDenied, Code::Unauthenticated, Code::Unimplemented];

/// What one node knows about its ring. The leaders are missing if their call has failed.
type View = (Vec<v1::Member>, Option<v1::LeadersResponse>);

/// Why a node has given no view.
enum NoView {
    /// Another node may answer.
    Failed,
    /// Every node would refuse.
    Refused,
}

async fn view_of(node: &Node) -> Result<View, NoView> {
    let mut cluster = ClusterClient::new(node.channel().await.map_err(|_| NoView::Failed)?);
    let calls = async {
        let members = cluster.members(v1::MembersRequest {}).await.map_err(|status| {
            if REFUSALS.contains(&status.code()) { NoView::Refused } else { NoView::Failed }
        })?;
        let leaders = cluster.leaders(v1::LeadersRequest {}).await.ok();
        Ok((members.into_inner().members, leaders.map(tonic::Response::into_inner)))
    };
    timeout(node.link().allow(REFRESH_INTERVAL), calls).await.map_err(|_| NoView::Failed)?
}

/// Times one health check of the node, until it has `TIMED_CALLS` measurements. A failed check is ignored.
async fn measure_distance(node: &Node) {
    if node.link().timed_calls() < TIMED_CALLS
        && node.is_healthy()
        && let Ok(channel) = node.channel().await
    {
        let (mut health, sent) = (HealthClient::new(channel), Instant::now());
        if let Ok(Ok(_)) = timeout(node.answer_timeout(), health.check(HealthCheckRequest::default())).await {
            node.link().record_call(sent.elapsed());
        }
    }
}

impl Client {
    /// Keeps the members up to date for as long as the client exists.
    pub(crate) fn follow_members(&self) {
        if !self.0.config.is_routing {
            return;
        }
        self.refresh_in_background();
        let inner = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            loop {
                sleep(IDLE_REFRESH_INTERVAL).await;
                let Some(client) = inner.upgrade().map(Client) else { return };
                // An idle client with a revoked token should not fill the audit log.
                if !client.0.is_refused.load(Ordering::Relaxed) {
                    client.refresh_in_background();
                }
            }
        });
    }

    /// Refreshes the endpoints, members and routes in a background task if they are stale.
    pub(crate) fn refresh_in_background(&self) {
        self.0.endpoints.refresh_in_background();
        let is_fresh = |at: &Option<Instant>| at.is_some_and(|at| at.elapsed() < REFRESH_INTERVAL);
        if !self.0.config.is_routing || is_fresh(&self.0.refreshed.read()) {
            return;
        }
        {
            let mut refreshed = self.0.refreshed.write();
            // Another call may have started a refresh between the two locks.
            if is_fresh(&refreshed) {
                return;
            }
            *refreshed = Some(Instant::now());
        }
        let client = self.clone();
        tokio::spawn(async move { client.refresh().await });
    }

    /// Asks one known node after the other, and adopts the first view that it gets.
    async fn refresh(&self) {
        for (failures, node) in self.candidates(Target::Endpoint).into_iter().enumerate() {
            let view = view_of(&node).await;
            self.0.is_refused.store(matches!(view, Err(NoView::Refused)), Ordering::Relaxed);
            match view {
                Ok(view) => {
                    // Routed calls never try the failed endpoints, so nothing else would move the next
                    // refresh away from them.
                    if failures > 0 {
                        self.prefer(&node);
                    }
                    return self.adopt(&node, view).await;
                }
                Err(NoView::Refused) => return,
                Err(NoView::Failed) => node.start_cooldown(),
            }
        }
    }

    /// Connects to the live members in the view that `source` gave, and replaces the known members and
    /// routes.
    async fn adopt(&self, source: &Arc<Node>, (members, leaders): View) {
        let is_up = |m: &v1::Member| m.state() == v1::member::State::Alive && !m.client_address.is_empty();
        let reach = |member: v1::Member| async move {
            let (id, address) = (member.node?.id, member.client_address);
            let known = self.0.discovered.read().get(&id).filter(|node| node.address == address).cloned();
            let node = match known {
                // A known member is verified again only if a node of another ring has answered at its
                // address.
                Some(node) if !node.has_other_ring() => node,
                Some(_) | None => self.connect_member(&id, &address).await?,
            };
            Some((id, node))
        };
        // In parallel, because each unreachable member takes a connect timeout.
        let reached = join_all(members.into_iter().filter(is_up).map(reach)).await;
        let present: BTreeMap<_, _> = reached.into_iter().flatten().collect();
        *self.0.routes.write() = Routes::new(leaders.as_ref(), &present, source);
        // If no member is reachable, the earlier ones are kept (invariant 2).
        if !present.is_empty() {
            self.0.discovered.write().clone_from(&present);
            let nodes = Vec::from_iter(present.values().chain([source]));
            join_all(nodes.into_iter().map(|node| measure_distance(node))).await;
        }
    }

    /// Connects to a member at its advertised address and verifies its node ID.
    pub(crate) async fn connect_member(&self, id: &str, address: &str) -> Option<Arc<Node>> {
        // An address that is not a given endpoint is *pinned*: each call to it names a ring (invariant 3).
        let given = self.0.endpoints.nodes().iter().find(|n| n.address == address).cloned();
        let node = given.unwrap_or_else(|| Arc::new(self.0.new_member_node(address).pinned()));
        let mut cluster = ClusterClient::new(node.channel().await.ok()?);
        // `Status` has the IDs of both the node and its ring, but would need the permission to monitor.
        let mut answer = timeout(node.answer_timeout(), cluster.members(v1::MembersRequest {})).await.ok()?;
        // A new pinned node names an unknown ring, so its first call is refused. The refusal names the real
        // ring.
        if let Err(refusal) = &answer
            && node.learn_ring(refusal)
        {
            answer = timeout(node.answer_timeout(), cluster.members(v1::MembersRequest {})).await.ok()?;
        }
        let own = answer.ok()?.into_inner().members.into_iter().find(|member| member.is_self)?;
        (own.node?.id == id).then_some(node)
    }
}
