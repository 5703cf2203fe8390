//! Keeps the agent's list of its ring's members current, and moves the agent to a ring that has replaced its
//! own.
//!
//! The agent is *pinned* to one ring, and uses only that ring's nodes. If all of those restart without their
//! data, they form a ring with a new id, the *successor*.
//!
//! Invariant: the agent stays while any node of its ring answers. A node that has restarted alone may have
//! created a ring, which yields to the real one only as long as it has no data.

use crate::host::{Contact, Host, RETRY_INTERVAL, jittered};
use crate::log::Level;
use client::Error;
use core::cmp::Reverse;
use core::time::Duration;
use ring::RingId;
use ring::backoff::Backoff;
use tokio::time::sleep;

/// The agent moves after so many successive rounds of asking in which only other rings have answered. One
/// round is not enough, because the network may have returned in the middle of it.
const ROUNDS_MIN: u32 = 2;
/// The same if there are several other rings. They get time to merge while they are empty.
const ROUNDS_MIN_IF_SPLIT: u32 = 15;
/// The pause between two readings of the members doubles up to this. A ring that has just been set up still
/// grows.
const MEMBERS_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Looks for a successor during each outage, and pins the agent to it.
pub(crate) async fn follow_successors(host: &Host) -> ! {
    loop {
        host.wait_for_contact(|contact| contact == Contact::Outage).await;
        tokio::select! {
            () = host.wait_for_contact(|contact| contact != Contact::Outage) => {}
            ring = find_successor(host) => {
                (host.log)(Level::Warn, format!("moving to the ring {ring}, because no node of the former ring answers"));
                host.pin_ring(ring);
            }
        }
    }
}

/// Waits until only other rings have answered for long enough, and returns the one with the most nodes. Of
/// equally large rings, all agents choose the one with the lowest id.
async fn find_successor(host: &Host) -> RingId {
    let mut rounds = 0;
    loop {
        // This has the ring of each node that answers, and is empty if a node of the agent's own ring does.
        let rings = host.own.replacing_rings().await;
        rounds = if rings.is_empty() { 0 } else { rounds + 1 };
        let nodes = |ring: &RingId| rings.iter().filter(|other| *other == ring).count();
        if let Some(largest) = rings.iter().max_by_key(|ring| (nodes(ring), Reverse(ring.0)))
            && rounds >= if nodes(largest) == rings.len() { ROUNDS_MIN } else { ROUNDS_MIN_IF_SPLIT }
        {
            return *largest;
        }
        sleep(jittered(RETRY_INTERVAL)).await;
    }
}

/// Reads the ring's members again and again, so that the agent can use nodes that are not in `--endpoint`.
pub(crate) async fn follow_members(host: &Host) -> ! {
    let log = host.log;
    let (mut pauses, mut has_warned, mut known) =
        (Backoff::new(RETRY_INTERVAL, MEMBERS_INTERVAL_MAX), false, 0);
    loop {
        match host.own.learn_members(&host.for_callers).await {
            Ok(count) if count == known => {}
            Ok(count) => {
                log(Level::Info, format!("the agent knows {}", errors::count_text(count, "node")));
                known = count;
            }
            Err(Error::Rejected(_)) if has_warned => {}
            Err(e @ Error::Rejected(_)) => {
                log(
                    Level::Warn,
                    format!(
                        "warning: the agent can use only the nodes in --endpoint, because it cannot list the others: {e}"
                    ),
                );
                has_warned = true;
            }
            // This failure may be temporary, so the next attempt comes soon.
            Err(_) => pauses.reset(),
        }
        sleep(pauses.next_delay()).await;
    }
}
