//! Lists the plain keys of a ring, one range of offsets at a time.
//!
//! Each node lists its replicas of each slot in the order of their offsets in the ring. Merging these lists yields every key once,
//! while only one page of each is held.
//!
//! Invariants:
//! 1. A range of offsets is accepted only if every partition had a quorum, and no replica moved, while it was listed. Otherwise
//!    the listing resumes at the start of that range.
//! 2. An acknowledged key is on a quorum of its replicas, so it is in one of the lists.

use crate::bulk::listing::{KeyScanner, ListedKey, Listing, listed_keys};
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::outage;
use client::v1::{HeldRequest, RingResponse};
use client::{Client, Error};
use errors::{Diagnostic, Exit};
use futures_util::future::try_join_all;
use ring::{Offset, Slot, Space};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PAGE_KEYS: u32 = 1000;
/// The placement is checked after about this many keys or key bytes.
const RANGE_KEYS: usize = 20_000;
const RANGE_BYTES: usize = 4 << 20;
/// How long the listing is retried while replicas move, as a multiple of `--timeout`, and the pause between attempts.
/// Without a quorum, it is retried for one timeout.
const RETRY_TIMEOUTS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(500);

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
pub(super) struct Replicas {
    space: Space,
    nodes: Vec<Client>,
}

/// The keys of an accepted range of offsets, ordered by offset and key.
pub(super) struct ListedRange {
    pub(super) keys: Vec<(String, ListedKey)>,
    pub(super) replicas: Arc<Replicas>,
}

pub(super) struct Lister {
    client: Client,
    scanner: KeyScanner,
    prefix: String,
    retry_window: Duration,
    merge: Option<Merge>,
    /// The first offset that has not been accepted; none at the end.
    next: Option<Offset>,
}

impl Lister {
    pub(super) fn new(client: &Client, target: &ClientOptions, prefix: &str) -> Lister {
        Lister {
            client: client.clone(),
            scanner: KeyScanner::new(client.clone(), &target.endpoints(), target.clone()),
            prefix: prefix.to_owned(),
            retry_window: target.timeout().saturating_mul(RETRY_TIMEOUTS),
            merge: None,
            next: Some(0),
        }
    }

    /// The next range, or `None` at the end.
    pub(super) async fn next_range(&mut self) -> Result<Option<ListedRange>, Diagnostic> {
        let Some(from) = self.next else { return Ok(None) };
        let mut failing_since = None;
        loop {
            let e = match self.accept_range(from).await {
                Ok(range) => return Ok(Some(range)),
                Err(e) => e,
            };
            let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
            if e.code.exit == Exit::Auth
                || failing_for >= self.retry_window
                || failing_for >= self.retry_window / RETRY_TIMEOUTS
                    && outage::warning(&self.client).await.is_some()
            {
                return Err(e);
            }
            sleep(PAUSE).await;
        }
    }

    async fn accept_range(&mut self, from: Offset) -> Result<ListedRange, Diagnostic> {
        let mut merge = match self.merge.take() {
            Some(merge) => merge,
            None => self.open(from).await?,
        };
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < RANGE_KEYS && bytes < RANGE_BYTES && merge.next().is_some() {
            for (key, listed) in merge.advance(&self.prefix).await.map_err(diagnose)? {
                bytes += key.len();
                keys.push((key, listed));
            }
        }
        if self.client.ring().await.map_err(diagnose)? != merge.placement {
            return Err(unlisted("replicas keep moving between nodes"));
        }
        let replicas = Arc::clone(&merge.replicas);
        self.next = merge.next();
        self.merge = Some(merge);
        Ok(ListedRange { keys, replicas })
    }

    async fn open(&self, from: Offset) -> Result<Merge, Diagnostic> {
        let placement = self.client.ring().await.map_err(diagnose)?;
        let space = u8::try_from(placement.replication_factor).ok().and_then(Space::new);
        let Some(space) = space.filter(|space| has_quorums(&placement, space)) else {
            return Err(unlisted("some partitions have no quorum"));
        };
        let fix = "pass an address for every node: --endpoint HOST:PORT,HOST:PORT,...";
        let nodes = self.scanner.nodes().await.map_err(|e| match e.code == errors::CANNOT_CONNECT {
            true => Diagnostic { fix: fix.to_owned(), ..e },
            false => e,
        })?;
        let cursors = nodes.iter().flat_map(|node| {
            space.slots().map(move |slot| Cursor { node: node.clone(), slot, next: Some(from) })
        });
        let cursors = cursors.collect();
        Ok(Merge { placement, replicas: Arc::new(Replicas { space, nodes }), cursors, pending: Vec::new() })
    }
}

impl Merge {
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
    pub(super) async fn find(&self, key: &str) -> Option<ListedKey> {
        let offset = self.space.locate(key.as_bytes()).1;
        let mut reads = Vec::new();
        for node in &self.nodes {
            reads.extend(
                self.space.slots().map(|slot| node.held(request(&self.space, key, slot, offset, offset))),
            );
        }
        let mut listing = Listing::default();
        for (key, listed) in try_join_all(reads).await.ok()?.into_iter().flat_map(listed_keys) {
            listing.add(key, listed);
        }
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
    let fix = "wait until 'kvnode status' shows that the ring is fully replicated, then export again";
    Diagnostic::new(errors::NO_QUORUM, "the plain keys cannot be listed", cause, fix)
}
