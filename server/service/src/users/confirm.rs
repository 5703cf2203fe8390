//! Finds out where a change of users is in force, by asking every member at its client port.

use crate::Api;
use crate::sampler::is_alive;
use auth::{Caller, Permission};
use core::time::Duration;
use futures_util::stream::{self, StreamExt};
use proto::error::ApiError;
use proto::v1;
use proto::v1::member::State;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use tokio::time::{Instant, timeout_at};

/// How long a change waits for nearby members. etcdctl gives up after 5 s.
const TIMEOUT: Duration = Duration::from_secs(3);
/// It also waits for this many round trips: the handshakes, the call and the member's read at the leader.
const ROUND_TRIPS: u32 = 5;
const ROUND_TRIP_MAX: Duration = Duration::from_millis(600);
const CONCURRENT_CALLS_MAX: usize = 64;
/// The most names of users in a response.
const NAMES_MAX: usize = 10;
/// The most names that a member is asked about.
const ASKED_NAMES_MAX: usize = 1000;

fn ip_of(overlay_address: &str) -> Option<IpAddr> {
    overlay_address.parse().ok().map(|address: SocketAddr| address.ip())
}

impl Api {
    /// Returns once every earlier change of users is in force here. It also reports which of `names` are
    /// *shadowed*: this node has a local user of that name, such as one in its users file, which hides the
    /// ring's user.
    pub async fn sync_users(&self, names: &[String]) -> Result<v1::SyncUsersResponse, ApiError> {
        self.handle.caller().authorize(Permission::Monitor)?;
        let access = &self.info.access;
        if access.has_users() {
            self.ring_collection.sync().await?;
            self.apply_copy_of_users().await;
        }
        Ok(v1::SyncUsersResponse {
            overlay_address: self.info.overlay_addr.to_string(),
            requires_login: access.has_users(),
            shadowed_users: names
                .iter()
                .filter(|name| access.is_local(name))
                .take(NAMES_MAX)
                .cloned()
                .collect(),
        })
    }

    /// Waits until the members have the change of these users that was just stored. The response lists the
    /// members that have not answered in time, those that require no login, and those that shadow one of the
    /// users.
    pub(super) async fn confirm_users(&self, mut names: Vec<String>) -> v1::ApplyUsersResponse {
        names.truncate(ASKED_NAMES_MAX);
        let node = self.on_behalf_of(Caller::default());
        let Ok(members) = node.members_with_clients().await else {
            return v1::ApplyUsersResponse {
                unconfirmed: vec![self.info.client_addr.to_string()],
                ..Default::default()
            };
        };
        let round_trip = members.iter().map(|m| Duration::from_micros(m.round_trip_microseconds())).max();
        let deadline =
            Instant::now() + TIMEOUT + ROUND_TRIPS * round_trip.unwrap_or_default().min(ROUND_TRIP_MAX);
        // A node without a token for calling other nodes asks with that of the caller.
        let token = self.info.access.nodes_token().or(self.handle.caller().token().map(str::to_owned));
        let (node, names, token) = (&node, &names, token.as_deref());
        let ask = |member: v1::Member| async move {
            (
                timeout_at(deadline, node.ask(&member, names, token)).await.ok().flatten(),
                member.client_address,
            )
        };
        let answers: Vec<_> = stream::iter(members).map(ask).buffered(CONCURRENT_CALLS_MAX).collect().await;
        let mut applied = v1::ApplyUsersResponse::default();
        for (answer, address) in answers {
            match answer {
                None => applied.unconfirmed.push(address),
                Some(answer) if !answer.requires_login => applied.without_login.push(address),
                Some(answer) if answer.shadowed_users.is_empty() => {}
                Some(answer) => {
                    applied.shadowing.push(address);
                    applied.shadowed_users.extend(answer.shadowed_users);
                }
            }
        }
        applied.shadowed_users.sort();
        applied.shadowed_users.dedup();
        applied.shadowed_users.truncate(NAMES_MAX);
        applied
    }

    /// One member of each process that may serve clients, now or when it is back.
    async fn members_with_clients(&self) -> Result<Vec<v1::Member>, ApiError> {
        let (is_replaced, mut members) =
            (self.node_status().await?.is_fully_replicated, self.members().await?);
        // As in `status`, a dead member is forgotten once the ring is fully replicated, unless it is durable
        // and still awaited (`is_absent`). A memory-only one returns only by starting over.
        members.retain(|m| {
            m.state() != State::Left && (m.state() != State::Dead || m.is_absent || !is_replaced)
        });
        // Of the members of one process, the map below keeps the last: this node, or else a live one.
        members.sort_by_key(|m| (m.is_self, is_alive(m)));
        let process = |m: &v1::Member| {
            (m.client_address.clone(), m.node.as_ref().and_then(|n| ip_of(&n.overlay_address)))
        };
        let with_port = members.into_iter().filter(|m| !m.client_address.is_empty());
        Ok(with_port.map(|m| (process(&m), m)).collect::<BTreeMap<_, _>>().into_values().collect())
    }

    async fn ask(
        &self,
        member: &v1::Member,
        names: &[String],
        token: Option<&str>,
    ) -> Option<v1::SyncUsersResponse> {
        if member.is_self {
            return self.sync_users(names).await.ok();
        }
        let mut builder = self.info.client_of(member.client_address.clone()).route_to_leader(false);
        if let Some(token) = token {
            builder = builder.token(token);
        }
        let answer = builder
            .connect()
            .await
            .ok()?
            .sync_users(v1::SyncUsersRequest { names: names.to_vec() })
            .await
            .ok()?;
        // A member may advertise a loopback address, at which another node answers.
        (ip_of(&answer.overlay_address) == ip_of(&member.node.as_ref()?.overlay_address)).then_some(answer)
    }
}
