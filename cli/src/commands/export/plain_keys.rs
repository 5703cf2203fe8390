//! Streams the plain keys of a ring.
//!
//! Each node lists its replicas of each slot in the order of their offsets in the ring. Merging these lists yields every key once,
//! while only one page of each is held. The values are then read from a quorum.
//!
//! Invariants:
//! 1. A range of offsets is accepted only if every partition had a quorum, and no replica moved, while it was listed. Otherwise
//!    the listing resumes at the start of that range.
//! 2. An acknowledged key is on a quorum of its replicas, so it is in one of the lists.

use crate::bulk::listing::{Expiry, KeyScanner, ListedKey, Listing, listed_keys};
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::outage;
use crate::transfer::Record;
use client::v1::{HeldRequest, RingResponse};
use client::{Client, Entry, Error, Operation};
use errors::{Diagnostic, Exit};
use futures_util::future::try_join_all;
use ring::{Offset, Slot, Space};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PAGE_KEYS: u32 = 1000;
/// The placement is checked after about this many keys or key bytes.
const RANGE_KEYS: usize = 5000;
const RANGE_BYTES: usize = 4 << 20;
/// Limits on the values of one read. The last value may exceed the byte limit.
const BATCH_KEYS_MAX: usize = 500;
const BATCH_BYTES_MAX: u64 = 2 << 20;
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
    space: Space,
    cursors: Vec<Cursor>,
    /// Keys that some cursor has not passed yet.
    pending: BTreeMap<Offset, Listing>,
}

pub(super) struct PlainKeys<'a> {
    client: &'a Client,
    scanner: KeyScanner,
    prefix: &'a str,
    retry_window: Duration,
    merge: Option<Merge>,
    /// The first offset that has not been accepted; none at the end.
    next: Option<Offset>,
    accepted: VecDeque<(String, ListedKey)>,
    /// Whether a key was found only on nodes that do not report TTLs.
    pub(super) lacks_ttls: bool,
}

impl<'a> PlainKeys<'a> {
    pub(super) fn new(client: &'a Client, target: &ClientOptions, prefix: &'a str) -> PlainKeys<'a> {
        PlainKeys {
            client,
            scanner: KeyScanner::new(client.clone(), &target.endpoints(), target.clone()),
            prefix,
            retry_window: target.timeout().saturating_mul(RETRY_TIMEOUTS),
            merge: None,
            next: Some(0),
            accepted: VecDeque::new(),
            lacks_ttls: false,
        }
    }

    /// The next keys with their values, or `None` at the end.
    pub(super) async fn next_batch(&mut self) -> Result<Option<Vec<Record>>, Diagnostic> {
        let mut failing_since = None;
        while self.accepted.is_empty() {
            let Some(from) = self.next else { return Ok(None) };
            match self.accept_range(from).await {
                Ok(()) => failing_since = None,
                Err(e) => {
                    let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
                    if e.code.exit == Exit::Auth
                        || failing_for >= self.retry_window
                        || failing_for >= self.retry_window / RETRY_TIMEOUTS
                            && outage::warning(self.client).await.is_some()
                    {
                        return Err(e);
                    }
                    sleep(PAUSE).await;
                }
            }
        }
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_KEYS_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some((key, listed)) = self.accepted.pop_front()
        {
            bytes += listed.bytes;
            batch.push((key, listed));
        }
        self.read_values(batch).await.map(Some).map_err(diagnose)
    }

    async fn accept_range(&mut self, from: Offset) -> Result<(), Diagnostic> {
        let mut merge = match self.merge.take() {
            Some(merge) => merge,
            None => self.open(from).await?,
        };
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < RANGE_KEYS && bytes < RANGE_BYTES && merge.next().is_some() {
            for (key, listed) in merge.advance(self.prefix).await.map_err(diagnose)? {
                bytes += key.len();
                keys.push((key, listed));
            }
        }
        if self.client.ring().await.map_err(diagnose)? != merge.placement {
            return Err(unlisted("replicas keep moving between nodes"));
        }
        (self.next, self.accepted) = (merge.next(), keys.into());
        self.merge = Some(merge);
        Ok(())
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
        Ok(Merge { cursors: cursors.collect(), placement, space, pending: BTreeMap::new() })
    }

    async fn read_values(&mut self, batch: Vec<(String, ListedKey)>) -> Result<Vec<Record>, Error> {
        let gets: Vec<Operation> = batch.iter().map(|(key, _)| Operation::get(key)).collect();
        let answers = self.client.batch(&gets).await?;
        let mut records = Vec::new();
        for ((key, listed), answer) in batch.into_iter().zip(answers) {
            let entry = match answer {
                Ok(a) => a.value.map(|value| Entry { value, version: a.version }),
                Err(Error::NotFound(_)) => None,
                // The partition may have briefly lacked a quorum, or the response may have been too large.
                Err(_) => self.client.get(&key).await?,
            };
            let Some(Entry { value, version }) = entry else { continue };
            // A write since the listing may have changed the TTL.
            let relisted = match &self.merge {
                Some(merge) if version > listed.version => merge.find(&key).await,
                Some(_) | None => None,
            };
            let expiry = relisted.unwrap_or(listed).expiry;
            self.lacks_ttls |= expiry == Expiry::Unknown;
            let ttl = if let Expiry::At(at) = expiry { Some(at - Instant::now()) } else { None };
            records.push(Record { collection: None, key: key.into_bytes(), value, ttl, flags: None });
        }
        Ok(records)
    }
}

impl Merge {
    /// The first offset that some cursor has not listed.
    fn next(&self) -> Option<Offset> {
        self.cursors.iter().filter_map(|cursor| cursor.next).min()
    }

    fn request(&self, prefix: &str, slot: Slot, first: Offset, last: Offset) -> HeldRequest {
        let position = |offset| format!("{:032x}", self.space.position(slot, offset));
        let (first_position, last_position) = (position(first), position(last));
        HeldRequest { prefix: prefix.to_owned(), first_position, last_position, keys_max: PAGE_KEYS }
    }

    /// Reads a page of the cursors that are furthest behind, and returns the keys that all cursors have passed.
    async fn advance(&mut self, prefix: &str) -> Result<Vec<(String, ListedKey)>, Error> {
        let Some(from) = self.next() else { return Ok(Vec::new()) };
        let behind: Vec<usize> =
            (0..self.cursors.len()).filter(|i| self.cursors[*i].next == Some(from)).collect();
        let last = self.space.whole().hi;
        let read =
            |i: &usize| self.cursors[*i].node.held(self.request(prefix, self.cursors[*i].slot, from, last));
        let pages = try_join_all(behind.iter().map(read)).await?;
        for (i, page) in behind.into_iter().zip(pages) {
            let next = u128::from_str_radix(&page.next_position, 16).ok();
            self.cursors[i].next = next.map(|position| self.space.split(position).1);
            for (key, listed) in listed_keys(page) {
                self.pending.entry(self.space.locate(key.as_bytes()).1).or_default().add(key, listed);
            }
        }
        let later = self.next().map(|next| self.pending.split_off(&next)).unwrap_or_default();
        Ok(std::mem::replace(&mut self.pending, later).into_values().flat_map(|l| l.keys).collect())
    }

    /// Lists one key again. `None` if it is gone or a node does not answer.
    async fn find(&self, key: &str) -> Option<ListedKey> {
        let offset = self.space.locate(key.as_bytes()).1;
        let reads = self.cursors.iter().map(|c| c.node.held(self.request(key, c.slot, offset, offset)));
        let mut listing = Listing::default();
        for (key, listed) in try_join_all(reads).await.ok()?.into_iter().flat_map(listed_keys) {
            listing.add(key, listed);
        }
        listing.keys.remove(key)
    }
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
