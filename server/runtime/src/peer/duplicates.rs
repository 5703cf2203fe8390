//! Finds other processes with this node's id. Such duplicates come from a copied data directory.
//!
//! Either side of a handshake recognises a duplicate by this node's id with another advertised address.

use super::accept::answer_peer;
use super::connect::ask_identity;
use super::handshake::Answer;
use super::{Duplicate, Peers};
use core::time::Duration;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// How long a duplicate that started earlier may take to serve or to give up its id.
const STARTING_DUPLICATE_WAIT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The most handshakes that a starting node answers at once.
const ANSWERS_MAX: usize = 64;

/// Asks who is at `addrs`, before this node starts. Returns a duplicate that has precedence: one that serves,
/// or that started earlier and keeps its id. Meanwhile it answers handshakes on `listener`, because a
/// duplicate may be starting at the same time.
pub async fn find_duplicate(
    listener: &TcpListener,
    peers: &Arc<Peers>,
    addrs: &[SocketAddr],
) -> Option<Duplicate> {
    let deadline = Instant::now() + STARTING_DUPLICATE_WAIT;
    let search = async {
        loop {
            match ask_all(peers, addrs).await {
                // This duplicate is still starting, and may yet give up its id.
                Some(duplicate) if !duplicate.is_serving && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                found => return found,
            }
        }
    };
    tokio::pin!(search);
    let mut answers = JoinSet::new();
    let found = loop {
        tokio::select! {
            found = &mut search => break found,
            Ok((stream, from)) = listener.accept(), if answers.len() < ANSWERS_MAX => {
                let peers = Arc::clone(peers);
                // `false` refuses the connection, after the peer has learned who this node is.
                answers.spawn(async move { drop(answer_peer(stream, from, &peers, false).await) });
            }
            Some(_) = answers.join_next() => {}
        }
    };
    // Handshakes that have begun are completed, because a duplicate may need the answer.
    answers.detach_all();
    found
}

/// A duplicate at one of `addrs` that serves, or else one that started earlier.
async fn ask_all(peers: &Arc<Peers>, addrs: &[SocketAddr]) -> Option<Duplicate> {
    let mut asked = JoinSet::new();
    for addr in addrs.iter().copied().filter(|addr| *addr != peers.me.addr) {
        let peers = Arc::clone(peers);
        asked.spawn(async move {
            // An address that does not answer has no duplicate. A claim to this node's id can make this node
            // stop, so it is believed only from a peer that meets the requirements for a token or an address.
            let answer = ask_identity(addr, &peers).await.ok();
            let Answer { welcome, identity, .. } = answer.filter(|answer| answer.is_credible)?;
            peers.note_duplicate(welcome.sender, welcome.ring, &identity)
        });
    }
    let duplicates = asked.join_all().await.into_iter().flatten();
    duplicates
        .filter(|duplicate| duplicate.is_serving || duplicate.is_earlier)
        .max_by_key(|duplicate| duplicate.is_serving)
}
