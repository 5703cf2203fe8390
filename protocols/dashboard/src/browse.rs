//! Lists keys by prefix from the nodes' local replicas. The result is not confirmed by a quorum.
//!
//! Every key has a replica in each slot, so one pass over the offsets is enough. For each range of offsets one
//! live owner is queried, in whichever slot it holds the range.
//!
//! Invariants:
//! 1. A response is bounded in size and time. It reports its progress and where to continue.
//! 2. Ranges for which no owner responded are counted, never skipped silently.

use super::response::{JsonResponse, api_error_json, bad_request};
use client::Client;
use messages::api::MemberView;
use messages::{Reply, Request};
use proto::v1::{HeldKey, HeldRequest, HeldResponse};
use ring::{NodeRef, Offset, Position, Space};
use serde_json::{Value as Json, json};
use service::Api;
use service::error::{closed, unexpected};
use service::slot_ranges::{self, SlotRange};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// Limit on keys per response, whatever the request says.
const KEYS_MAX: usize = 100;
/// Time after which no further node is queried.
const TIME_MAX: Duration = Duration::from_millis(700);
/// Time within which every replica applies all earlier acknowledged writes: followers learn of a decision with
/// the next write, or shortly afterwards.
const CATCH_UP: Duration = Duration::from_millis(500);
/// Timeout for one node.
const CALL_TIME_MAX: Duration = Duration::from_millis(700);

/// The ranges of the ring and the client addresses of their owners.
struct RingView {
    space: Space,
    pieces: Vec<SlotRange>,
    clients: BTreeMap<NodeRef, SocketAddr>,
    own: SocketAddr,
}

impl RingView {
    async fn fetch(api: &Api) -> Result<RingView, JsonResponse> {
        let call_core = async |r| api.handle().request(r).await.map_err(|e| api_error_json(&closed(e)));
        let status = call_core(Request::Status).await?;
        let Reply::Status(status) = status else { return Err(api_error_json(&unexpected(&status))) };
        let ring = call_core(Request::Ring).await?;
        let Reply::Ring(partitions) = ring else { return Err(api_error_json(&unexpected(&ring))) };
        let pieces = slot_ranges::merge(&partitions);
        let members = call_core(Request::Members).await?;
        let Reply::Members(members) = members else { return Err(api_error_json(&unexpected(&members))) };
        let Some(space) = Space::new(status.replication_factor) else {
            return Err(bad_request(format!("invalid replication factor {}", status.replication_factor)));
        };
        let client = |m: &MemberView| m.info.client_addr.map(|a| (m.info.node, a));
        let clients = members.iter().filter_map(client).collect();
        Ok(RingView { space, pieces, clients, own: api.info().client_addr })
    }

    /// The live owners of `offset` with their ranges: this node first, then the others by slot.
    fn owners(&self, offset: Offset) -> Vec<(SocketAddr, &SlotRange)> {
        let here = self.pieces.iter().filter(|p| p.is_live && p.extent.contains(offset));
        let mut owners: Vec<_> = here.filter_map(|p| Some((*self.clients.get(&p.owner?)?, p))).collect();
        owners.sort_by_key(|(at, p)| (*at != self.own, p.slot));
        owners
    }

    /// The last offset that is certain to have the same owners as `offset`.
    fn end_of_range(&self, offset: Offset) -> Offset {
        let ends = self.pieces.iter().filter(|p| p.extent.contains(offset)).map(|p| p.extent.hi);
        let begins = self.pieces.iter().filter(|p| p.extent.lo > offset).map(|p| p.extent.lo - 1);
        ends.chain(begins).min().unwrap_or(self.space.whole().hi)
    }
}

/// Connections to the queried nodes, reused for the duration of one request.
struct NodeClients<'a> {
    api: &'a Api,
    clients: BTreeMap<SocketAddr, Client>,
    /// Nodes that did not respond. They are not retried.
    unreachable: BTreeSet<SocketAddr>,
}

impl NodeClients<'_> {
    async fn fetch_keys(&mut self, at: SocketAddr, request: HeldRequest) -> Option<HeldResponse> {
        if at == self.api.info().client_addr {
            return self.api.local_keys(request).await.ok();
        }
        if self.unreachable.contains(&at) {
            return None;
        }
        let answer = self.fetch_remote_keys(at, request).await;
        if answer.is_none() {
            self.unreachable.insert(at);
        }
        answer
    }

    async fn fetch_remote_keys(&mut self, at: SocketAddr, request: HeldRequest) -> Option<HeldResponse> {
        let client = match self.clients.get(&at) {
            Some(client) => client,
            None => {
                let builder = self.api.info().client_of(at.to_string()).deadline(CALL_TIME_MAX);
                let builder = match self.api.handle().caller().token() {
                    Some(token) => builder.token(token),
                    None => builder,
                };
                let client =
                    builder.connect_timeout(CALL_TIME_MAX).route_to_leader(false).connect().await.ok()?;
                self.clients.entry(at).or_insert(client)
            }
        };
        client.held(request).await.ok()
    }
}

/// Lists the keys that start with `prefix`, beginning at the offset `from`.
pub(super) async fn handle(api: &Api, body: &Json) -> JsonResponse {
    let text = |name: &str| body.get(name).and_then(Json::as_str).unwrap_or_default();
    let from = match text("from") {
        "" => Ok(0),
        offset => Offset::from_str_radix(offset, 16),
    };
    let Ok(from) = from else { return bad_request(format!("\"{}\" is not an offset", text("from"))) };
    if from == 0 {
        tokio::time::sleep(CATCH_UP).await;
    }
    match RingView::fetch(api).await {
        Ok(view) => {
            let keys_max = body.get("keys_max").and_then(Json::as_u64).and_then(|n| usize::try_from(n).ok());
            walk(api, &view, text("prefix"), from, keys_max.unwrap_or(KEYS_MAX).clamp(1, KEYS_MAX)).await
        }
        Err(answer) => answer,
    }
}

async fn walk(api: &Api, view: &RingView, prefix: &str, from: Offset, keys_max: usize) -> JsonResponse {
    let until = Instant::now() + TIME_MAX;
    let whole = view.space.whole();
    let mut nodes = NodeClients { api, clients: BTreeMap::new(), unreachable: BTreeSet::new() };
    let (mut keys, mut unseen, mut at) = (Vec::<HeldKey>::new(), 0, Some(from.min(whole.hi)));
    while let Some(offset) = at.filter(|_| keys.len() < keys_max && Instant::now() < until) {
        let mut next = None;
        for (client, piece) in view.owners(offset) {
            let position = |o| format!("{:032x}", view.space.position(piece.slot, o));
            let request = HeldRequest {
                prefix: prefix.to_owned(),
                first_position: position(offset),
                last_position: position(piece.extent.hi),
                keys_max: u32::try_from(keys_max - keys.len()).unwrap_or(1),
            };
            if let Some(answer) = nodes.fetch_keys(client, request).await {
                keys.extend(answer.keys);
                let left_at = Position::from_str_radix(&answer.next_position, 16).ok();
                next = Some(left_at.map_or(piece.extent.hi.saturating_add(1), |p| view.space.split(p).1));
                break;
            }
        }
        let next = next.unwrap_or_else(|| {
            unseen += 1;
            view.end_of_range(offset).saturating_add(1)
        });
        at = Some(next).filter(|n| *n <= whole.hi && *n > offset);
    }
    let one = |k: &HeldKey| json!({ "key": k.key, "version": k.version.to_string(), "bytes": k.value_bytes });
    let percent = at.map_or(100, |o| o / (whole.hi / 100 + 1));
    (
        200,
        json!({
            "keys": keys.iter().map(one).collect::<Vec<_>>(), "next": at.map(|o| format!("{o:032x}")),
            "percent": u64::try_from(percent).unwrap_or(100), "parts_unseen": unseen,
        }),
    )
}
