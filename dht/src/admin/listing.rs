//! Answers a request to list all collections of the ring.
//!
//! A collection lives in one partition, so no single node knows all of them. The node that gets the request
//! asks every member (`Listings::begin`). Each member reports the collections in the partitions that it leads
//! or has just led, and in its partitions that have no live leader (`local_listing`). The first node merges
//! the replies into one *listing*.
//!
//! Invariants:
//! 1. A listing is answered within its timeout, with the replies so far, and says whether it is complete.
//! 2. The number of members asked is bounded, as are the collections and name bytes in each reply.

use super::rates::CollectionRates;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::partition::listing::{COLLECTIONS_MAX, has_just_led, summaries};
use crate::replication::Replicas;
use messages::api::{Reply, RequestId};
use messages::collections::{CollectionListing, CollectionSummary, LocalCollections};
use messages::message::Message;
use ring::{NodeId, NodeRef, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::Key;

/// The most concurrent listings. Further ones report only this node's collections.
const OPEN_MAX: usize = 16;
/// The most members that are asked.
const MEMBERS_MAX: usize = 256;
/// The most bytes of collections' names in one member's reply.
const NAME_BYTES_MAX: usize = 2 << 20;

/// A listing that waits for the members' replies.
#[derive(Debug)]
struct PendingListing {
    id: RequestId,
    deadline: Time,
    awaited: BTreeSet<NodeId>,
    listed: CollectionListing,
    /// The operations per second on each collection. Each member counts those of its own clients, so this is
    /// their sum.
    rates: BTreeMap<Key, u64>,
}

impl PendingListing {
    fn reply(self, ctx: &mut Context) {
        let mut listed = self.listed;
        listed.is_complete &= self.awaited.is_empty();
        // During a change of leader, two members may report the same collection. The report with the highest
        // revision stays, and among equals one that names a leader.
        let rank = |c: &CollectionSummary| (c.revision, c.leader.is_some());
        listed.collections.sort_by(|a, b| a.name.cmp(&b.name).then(rank(b).cmp(&rank(a))));
        listed.collections.dedup_by(|a, b| a.name == b.name);
        for collection in &mut listed.collections {
            collection.operations_per_second = self.rates.get(&collection.name).copied().unwrap_or(0);
        }
        ctx.reply(self.id, Reply::Collections(Box::new(listed)));
    }
}

/// The listings in progress.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    open: BTreeMap<u64, PendingListing>,
}

/// This node's part of a listing.
pub(crate) fn local_listing(ctx: &Context, replicas: &Replicas, rates: &CollectionRates) -> LocalCollections {
    let mut listed = CollectionListing { collections: Vec::new(), is_complete: true };
    let mut name_bytes = 0;
    // During an election there is no leader, and a listing that claimed to be complete would miss the
    // partition's collections.
    let is_leaderless = |p: &Partition| p.log.leader().is_none_or(|leader| !ctx.member(leader.id).is_live());
    // A former leader reports too, because its successor may have replied before it was elected.
    let reported = replicas.iter().filter(|p| {
        p.log.is_leader() || has_just_led(ctx, p) || (p.log.is_member(&ctx.process) && is_leaderless(p))
    });
    let collections = reported.flat_map(|p| summaries(ctx, p));
    // `former_collections` are those of the partitions that this node led until they moved away a moment ago.
    for collection in collections.chain(replicas.former_collections().cloned()) {
        name_bytes += collection.name.as_bytes().len();
        if listed.collections.len() >= COLLECTIONS_MAX || name_bytes > NAME_BYTES_MAX {
            listed.is_complete = false;
            break;
        }
        listed.collections.push(collection);
    }
    LocalCollections { listing: listed, rates: rates.rates() }
}

impl Listings {
    /// Starts a listing from this node's own part, `local`. `has_quorums` says whether all partitions have a
    /// quorum. If not, a collection may be known only to members that are down, and the listing counts as
    /// incomplete.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        local: LocalCollections,
        id: RequestId,
        has_quorums: bool,
    ) {
        let LocalCollections { listing: mut listed, rates } = local;
        listed.is_complete &= has_quorums;
        let me = ctx.me.id;
        let mut others: Vec<NodeRef> = ctx.members.in_ring().map(|m| m.node).filter(|n| n.id != me).collect();
        listed.is_complete &= others.len() <= MEMBERS_MAX;
        others.truncate(MEMBERS_MAX);
        let awaited = others.iter().map(|n| n.id).collect();
        let rates = rates.into_iter().collect();
        let deadline = ctx.now + ctx.timeout(Timing::AdminReply);
        let pending = PendingListing { id, deadline, awaited, listed, rates };
        if others.is_empty() || self.open.len() >= OPEN_MAX {
            return pending.reply(ctx);
        }
        let listing = ctx.next_id();
        for to in &others {
            ctx.send(*to, Message::ListCollections { listing });
        }
        self.open.insert(listing, pending);
    }

    /// Handles a member's reply.
    pub(crate) fn on_reply(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        listing: u64,
        reply: LocalCollections,
    ) {
        let Some(pending) = self.open.get_mut(&listing) else { return };
        if !pending.awaited.remove(&from) {
            return;
        }
        pending.listed.is_complete &= reply.listing.is_complete;
        pending.listed.collections.extend(reply.listing.collections);
        for (name, rate) in reply.rates {
            let sum = pending.rates.entry(name).or_default();
            *sum = sum.saturating_add(rate);
        }
        // Members that are down are not waited for. The listing then says that it is incomplete.
        if !pending.awaited.iter().any(|id| ctx.member(*id).is_live()) {
            self.finish(ctx, listing);
        }
    }

    fn finish(&mut self, ctx: &mut Context, listing: u64) {
        if let Some(pending) = self.open.remove(&listing) {
            pending.reply(ctx);
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let overdue = self.open.iter().filter(|(_, pending)| pending.deadline <= ctx.now);
        let due: Vec<u64> = overdue.map(|(listing, _)| *listing).collect();
        for listing in due {
            self.finish(ctx, listing);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.open.values().map(|pending| pending.deadline).min()
    }
}
