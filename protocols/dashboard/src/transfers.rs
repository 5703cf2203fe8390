//! The snapshots that the members are sending to each other. Only its sender knows of a transfer, so this
//! node asks each member for its member list, which shows that member's transfers.
//!
//! Invariant: however many browsers show the dashboard, a member is asked at most twice a second. If none
//! shows it, no member is asked.

use super::response::{Answer, api_error_json};
use core::time::Duration;
use formats::status;
use futures_util::future::join_all;
use proto::v1::Member;
use serde_json::{Value as Json, json};
use service::Api;
use service::info::ServerInfo;
use service::sampler::is_alive;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// With more other members than this none is asked, because each of them answers with the whole member list.
const ASKED_MAX: usize = 24;
/// How long the answers are reused.
const FRESH_FOR: Duration = Duration::from_millis(500);
const CALL_DEADLINE: Duration = Duration::from_secs(3);

/// The latest answers. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfers(Arc<Mutex<Survey>>);

#[derive(Debug, Default)]
struct Survey {
    /// The clients of the members that answered last time, by client address. They are reused.
    clients: BTreeMap<String, client::Client>,
    /// The last result of `Transfers::json`, and its time.
    latest: Option<(Instant, Json)>,
}

impl Transfers {
    /// The running transfers, and the number of live members whose transfers are not known.
    pub(super) async fn json(&self, api: &Api) -> Answer {
        // The lock is held during the calls, so that concurrent requests wait for these answers and reuse
        // them.
        let mut survey = self.0.lock().await;
        if let Some((_, json)) = survey.latest.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
            return Ok(json.clone());
        }
        let members = api.members().await.map_err(|e| api_error_json(&e))?;
        let others: Vec<&Member> = members.iter().filter(|m| !m.is_self && is_alive(m)).collect();
        let addresses = others.iter().map(|m| &m.client_address).filter(|address| !address.is_empty());
        let mut clients = core::mem::take(&mut survey.clients);
        let calls = addresses
            .filter(|_| others.len() <= ASKED_MAX)
            .map(|address| members_at(api.info(), address, clients.remove(address)));
        let (mut transfers, mut unknown) = (sent_by_self(&members), others.len());
        for (address, client, view) in join_all(calls).await.into_iter().flatten() {
            transfers.extend(sent_by_self(&view));
            unknown -= 1;
            survey.clients.insert(address.to_owned(), client);
        }
        let json = json!({ "transfers": transfers, "members_unknown": unknown });
        survey.latest = Some((Instant::now(), json.clone()));
        Ok(json)
    }
}

/// The member list of the node at `address`, with the address and the client that has fetched it. `None`
/// after any failure, so that the member counts as unknown.
async fn members_at<'a>(
    info: &ServerInfo,
    address: &'a str,
    client: Option<client::Client>,
) -> Option<(&'a str, client::Client, Vec<Member>)> {
    let client = match client {
        Some(client) => client,
        None => {
            let mut builder = info.client_of(address.to_owned()).route_to_leader(false);
            if let Some(token) = info.access.nodes_token() {
                builder = builder.token(token);
            }
            builder.deadline(CALL_DEADLINE).connect_timeout(CALL_DEADLINE).connect().await.ok()?
        }
    };
    let members = client.members().await.ok()?;
    Some((address, client, members))
}

/// The transfers of the node whose member list this is.
fn sent_by_self(members: &[Member]) -> Vec<Json> {
    let from = status::id_of(members.iter().find(|m| m.is_self).and_then(|m| m.node.as_ref()));
    let one = |m: &Member| {
        let t = m.transfer?;
        Some(json!({
            "from": from, "to": status::id_of(m.node.as_ref()), "partitions": t.partitions,
            "remaining_bytes": t.remaining_bytes, "is_outrun": t.is_outrun,
        }))
    };
    members.iter().filter_map(one).collect()
}
