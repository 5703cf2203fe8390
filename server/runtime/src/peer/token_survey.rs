//! Finds the members that lack the ring's token, before `kvnode upgrade finish` locks them out.

use super::Peers;
use super::connect::ask_identity;
use super::token::Terms;
use ring::NodeRef;
use std::sync::Arc;
use tokio::task::JoinSet;

/// The most members that are asked for a proof at once.
const ASKED_MAX: usize = 64;

/// The members that the ring would refuse for their tokens at the newest feature level. It asks each with a new handshake,
/// because files are reloaded. Members of older releases, and those that do not answer, are left out.
pub async fn members_without_token(peers: &Arc<Peers>, members: &[NodeRef]) -> Vec<NodeRef> {
    let mut unproved = Vec::new();
    for chunk in members.chunks(ASKED_MAX) {
        let mut asked = JoinSet::new();
        for member in chunk.iter().copied().filter(|member| member.id != peers.me.id) {
            let peers = Arc::clone(peers);
            asked.spawn(async move {
                let answer = ask_identity(member.addr, &peers).await.ok()?;
                Some((member, answer.unproved.filter(|_| answer.welcome.sender.id == member.id)?))
            });
        }
        unproved.extend(asked.join_all().await.into_iter().flatten().filter(|(_, terms)| terms.can_prove));
    }
    let is_required =
        Terms::own(peers).requires_token || unproved.iter().any(|(_, terms)| terms.requires_token);
    if !is_required {
        return Vec::new();
    }
    if !peers.options.access.has_users() {
        unproved.retain(|(_, terms)| !terms.requires_token);
        unproved.push((peers.me, Terms::own(peers)));
    }
    let mut lacking: Vec<NodeRef> = unproved.into_iter().map(|(member, _)| member).collect();
    lacking.sort_by_key(|member| member.addr);
    lacking
}
