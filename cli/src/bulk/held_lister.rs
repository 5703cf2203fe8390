//! Lists the plain keys of a ring that has a member before release 0.4, one range of offsets at a time.
//!
//! Each node lists its replicas of each slot in the order of their offsets in the ring. Merging these lists yields every key once,
//! while only one page of each is held.
//!
//! Invariants:
//! 1. A range of offsets is accepted only if every partition had a quorum, and no replica moved, while it was listed. Otherwise
//!    the listing resumes at the start of that range.
//! 2. An acknowledged key is on a quorum of its replicas, so it is in one of the lists.

use super::listing::{ListedKey, Listing, listed_keys};
use super::nodes::Nodes;
use crate::client_error::diagnose;
use client::v1::{HeldRequest, RingResponse};
use client::{Client, Error};
use errors::Diagnostic;
use futures_util::future::try_join_all;
use ring::{Offset, Slot, Space};
use std::collections::BTreeMap;
use std::sync::Arc;

const PAGE_KEYS: u32 = 1000;
/// The placement is checked after about this many keys or key bytes.
const RANGE_KEYS: usize = 20_000;
const RANGE_BYTES: usize = 4 << 20;

/// One node's list of one slot.
struct Cursor {
    node: Client,
    slot: Slot,
    /// Where its next page starts; none after the last.
    next: Option<Offset>,
}

/// The merged lists of all nodes under one placement.
struct Merge {
    placement: RingResponse,
    replicas: Arc<Replicas>,
    cursors: Vec<Cursor>,
    /// Keys that some cursor has not passed yet, ordered by offset and key.
    pending: Vec<(Offset, String, ListedKey)>,
}

/// The nodes that hold the keys.
pub(crate) struct Replicas {
    space: Space,
    nodes: Vec<Client>,
}

pub(super) struct HeldLister {
    merge: Option<Merge>,
    /// The first offset that has not been accepted; none at the end.
    next: Option<Offset>,
}

/// The next keys of a listing, and the nodes that hold them.
pub(super) struct HeldRange {
    pub(super) keys: Vec<(String, ListedKey)>,
    pub(super) replicas: Arc<Replicas>,
}

impl HeldLister {
    pub(super) fn new() -> HeldLister {
        HeldLister { merge: None, next: Some(0) }
    }

    /// The next range, or `None` at the end. After an error, the next call lists the same range again.
    pub(super) async fn next_range(
        &mut self,
        nodes: &Nodes,
        prefix: &str,
    ) -> Result<Option<HeldRange>, Diagnostic> {
        let Some(from) = self.next else { return Ok(None) };
        let mut merge = match self.merge.take() {
            Some(merge) => merge,
            None => Merge::open(nodes, from).await?,
        };
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < RANGE_KEYS && bytes < RANGE_BYTES && merge.next().is_some() {
            for (key, listed) in merge.advance(prefix).await.map_err(diagnose)? {
                bytes += key.len();
                keys.push((key, listed));
            }
        }
        if nodes.client.ring().await.map_err(diagnose)? != merge.placement {
            return Err(unlisted("replicas keep moving between nodes"));
        }
        let replicas = Arc::clone(&merge.replicas);
        self.next = merge.next();
        self.merge = Some(merge);
        Ok(Some(HeldRange { keys, replicas }))
    }
}

impl Merge {
    async fn open(nodes: &Nodes, from: Offset) -> Result<Merge, Diagnostic> {
        let placement = nodes.client.ring().await.map_err(diagnose)?;
        let space = u8::try_from(placement.replication_factor).ok().and_then(Space::new);
        let Some(space) = space.filter(|space| has_quorums(&placement, space)) else {
            return Err(unlisted("some partitions have no quorum"));
        };
        let nodes = nodes.connect().await?;
        let cursors = nodes.iter().flat_map(|node| {
            space.slots().map(move |slot| Cursor { node: node.clone(), slot, next: Some(from) })
        });
        let cursors = cursors.collect();
        Ok(Merge { placement, replicas: Arc::new(Replicas { space, nodes }), cursors, pending: Vec::new() })
    }

    /// The first offset that some cursor has not listed.
    fn next(&self) -> Option<Offset> {
        self.cursors.iter().filter_map(|cursor| cursor.next).min()
    }

    /// Reads a page of the cursors that are furthest behind, and returns the keys that all cursors have passed.
    async fn advance(&mut self, prefix: &str) -> Result<Vec<(String, ListedKey)>, Error> {
        let Some(from) = self.next() else { return Ok(Vec::new()) };
        let space = self.replicas.space;
        let behind: Vec<&mut Cursor> = self.cursors.iter_mut().filter(|c| c.next == Some(from)).collect();
        let mut reads = Vec::new();
        for cursor in &behind {
            reads.push(cursor.node.held(request(&space, prefix, cursor.slot, from, space.whole().hi)));
        }
        let pages = try_join_all(reads).await?;
        for (cursor, page) in behind.into_iter().zip(pages) {
            let next = u128::from_str_radix(&page.next_position, 16).ok();
            cursor.next = next.map(|position| space.split(position).1);
            self.pending
                .extend(listed_keys(page).map(|(key, listed)| (space.locate(key.as_bytes()).1, key, listed)));
        }
        // A stable sort merges runs that are already sorted, as each page is.
        self.pending.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        self.pending.dedup_by(|(_, key, listed), (_, first_key, first)| {
            let is_same = key == first_key;
            if is_same {
                first.merge(*listed);
            }
            is_same
        });
        let next = self.next();
        let passed = self.pending.partition_point(|(offset, ..)| next.is_none_or(|next| *offset < next));
        Ok(self.pending.drain(..passed).map(|(_, key, listed)| (key, listed)).collect())
    }
}

impl Replicas {
    /// Lists one key again. `None` if it is gone or a node does not answer.
    pub(crate) async fn find(&self, key: &str) -> Option<ListedKey> {
        let offset = self.space.locate(key.as_bytes()).1;
        let mut reads = Vec::new();
        for node in &self.nodes {
            reads.extend(
                self.space.slots().map(|slot| node.held(request(&self.space, key, slot, offset, offset))),
            );
        }
        let mut listing = Listing::default();
        listing.extend(try_join_all(reads).await.ok()?.into_iter().flat_map(listed_keys));
        listing.keys.remove(key)
    }
}

fn request(space: &Space, prefix: &str, slot: Slot, first: Offset, last: Offset) -> HeldRequest {
    let position = |offset| format!("{:032x}", space.position(slot, offset));
    let (first_position, last_position) = (position(first), position(last));
    HeldRequest { prefix: prefix.to_owned(), first_position, last_position, keys_max: PAGE_KEYS }
}

/// Whether a quorum of the slots is on live nodes at every offset.
fn has_quorums(placement: &RingResponse, space: &Space) -> bool {
    let offset = |text: &str| Offset::from_str_radix(text, 16).unwrap_or(0);
    // How the number of live slots changes at each offset.
    let mut steps = BTreeMap::from([(0, 0_isize)]);
    for piece in placement.pieces.iter().filter(|piece| piece.live) {
        *steps.entry(offset(&piece.first_offset)).or_default() += 1;
        if offset(&piece.last_offset) < space.whole().hi {
            *steps.entry(offset(&piece.last_offset) + 1).or_default() -= 1;
        }
    }
    let mut live = 0;
    steps.values().all(|step| {
        live += step;
        live >= space.quorum().cast_signed()
    })
}

fn unlisted(cause: &str) -> Diagnostic {
    let fix =
        "wait until 'kvnode status' shows that the ring is fully replicated, then run the command again";
    Diagnostic::new(errors::NO_QUORUM, "the plain keys cannot be listed", cause, fix)
}
