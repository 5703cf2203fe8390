//! The collections workload: writers, range readers, watchers and lease holders.
//!
//! Invariants:
//! 1. Every written value is a unique id.
//! 2. A key with a lease is deleted only by the expiry of that lease.

use super::checker::{AckedWrite, CollectionHistory, Range as SeenRange, Renewal, WatchObservation};
use crate::rng::SimRng;
use core::time::Duration;
use messages::collections::{Query, QueryData};
use messages::{Failure, Reply, Request};
use ring::Time;
use std::collections::BTreeMap;
use store::collection::{Compare, CompareOperand, KeyRange, Op, PageBudget, Put, RangeQuery, Relation, Txn};
use store::{CollectionEdit, Key, LeaseId, StoreError, Value};

const COLLECTIONS: u64 = 2;
const KEYS: u64 = 10;
const TTLS_S: (u64, u64) = (2, 6);
const WHOLE: PageBudget = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };

/// The kind of a pending request.
#[derive(Clone, Debug)]
enum CollectionCall {
    /// A write of these value ids, or of one key attached to a lease.
    Write {
        numbers: Vec<u64>,
        lease: Option<LeaseId>,
    },
    Delete,
    Range,
    Changes {
        after: u64,
    },
    Grant(LeaseId, u64),
    Renew(LeaseId),
}

/// A request in flight.
#[derive(Clone, Debug)]
pub struct PendingCollectionCall {
    client: usize,
    name: u64,
    /// The sequence number and time of the invocation.
    invoked: (u64, Time),
    call: CollectionCall,
}

impl PendingCollectionCall {
    /// The client that sent the request.
    pub fn client(&self) -> usize {
        self.client
    }
}

/// A lease that its client renews for a random time.
#[derive(Clone, Copy, Debug)]
struct HeldLease {
    lease: LeaseId,
    ttl_s: u64,
    has_key: bool,
}

/// The clients of a run.
#[derive(Debug)]
pub struct CollectionClients {
    draw: SimRng,
    last_write: u64,
    last_lease: i64,
    /// The last revision that each watcher received, by client and collection.
    followed: BTreeMap<(usize, u64), u64>,
    held: BTreeMap<usize, HeldLease>,
    /// The clients' observations, by collection.
    pub seen: BTreeMap<u64, CollectionHistory>,
}

fn name(n: u64) -> Key {
    Key::new(format!("collection-{n}").as_bytes())
}

fn put(key: String, number: u64, lease: LeaseId) -> Op {
    let value = Value::int(i64::try_from(number).unwrap_or(0));
    Op::Put(Put {
        key: Key::new(key.as_bytes()),
        value: Some(value),
        lease: Some(lease),
        include_previous: false,
    })
}

impl CollectionClients {
    /// Creates clients with an empty history.
    pub fn new(draw: SimRng) -> CollectionClients {
        let (followed, held) = (BTreeMap::new(), BTreeMap::new());
        CollectionClients { draw, last_write: 0, last_lease: 0, followed, held, seen: BTreeMap::new() }
    }

    fn number(&mut self) -> u64 {
        self.last_write += 1;
        self.last_write
    }

    /// Generates a client's next request.
    pub fn begin(&mut self, client: usize, invoked: (u64, Time)) -> (PendingCollectionCall, Request) {
        let collection = self.draw.below(COLLECTIONS);
        match client % 4 {
            0 => self.watch(client, collection, invoked),
            1 => self.use_lease(client, invoked),
            _ => match self.draw.below(10) {
                0..=2 => self.read(client, collection, invoked),
                3 => {
                    let span = if self.draw.chance(200) {
                        KeyRange::prefix(b"k")
                    } else {
                        KeyRange::one(self.key())
                    };
                    let edit =
                        CollectionEdit::Txn(Txn::unconditional(Op::Delete { span, include_previous: false }));
                    (
                        PendingCollectionCall {
                            client,
                            name: collection,
                            invoked,
                            call: CollectionCall::Delete,
                        },
                        edit_of(collection, edit),
                    )
                }
                _ => self.write(client, collection, invoked),
            },
        }
    }

    fn key(&mut self) -> Key {
        Key::new(format!("k{}", self.draw.below(KEYS)).as_bytes())
    }

    fn write(
        &mut self,
        client: usize,
        collection: u64,
        invoked: (u64, Time),
    ) -> (PendingCollectionCall, Request) {
        let first = self.draw.below(KEYS);
        let count = self.draw.between(1, 3);
        let numbers: Vec<u64> = (0..count).map(|_| self.number()).collect();
        let keys = (0..count).map(|i| format!("k{}", (first + i) % KEYS));
        let success = keys.zip(&numbers).map(|(k, n)| put(k, *n, LeaseId::NONE)).collect();
        // Half of the writes are conditional on the first key being absent.
        let is_new = Compare {
            span: KeyRange::one(Key::new(format!("k{first}").as_bytes())),
            relation: Relation::Equal,
            target: CompareOperand::CreateRevision(0),
        };
        let compares = if self.draw.chance(500) { vec![is_new] } else { Vec::new() };
        let edit = CollectionEdit::Txn(Txn { compares, success, failure: Vec::new() });
        (
            PendingCollectionCall {
                client,
                name: collection,
                invoked,
                call: CollectionCall::Write { numbers, lease: None },
            },
            edit_of(collection, edit),
        )
    }

    fn read(
        &mut self,
        client: usize,
        collection: u64,
        invoked: (u64, Time),
    ) -> (PendingCollectionCall, Request) {
        let query = Query::Page(RangeQuery::of(KeyRange::all()), WHOLE);
        (
            PendingCollectionCall { client, name: collection, invoked, call: CollectionCall::Range },
            query_of(collection, query),
        )
    }

    fn watch(
        &mut self,
        client: usize,
        collection: u64,
        invoked: (u64, Time),
    ) -> (PendingCollectionCall, Request) {
        let after = self.followed.get(&(client, collection)).copied().unwrap_or(0);
        let query = Query::Changes { after, include_previous: false };
        (
            PendingCollectionCall {
                client,
                name: collection,
                invoked,
                call: CollectionCall::Changes { after },
            },
            query_of(collection, query),
        )
    }

    /// Grants a lease, attaches a key, renews the lease for a while, then lets it expire.
    fn use_lease(&mut self, client: usize, invoked: (u64, Time)) -> (PendingCollectionCall, Request) {
        let collection = u64::try_from(client).unwrap_or(0) / 4 % COLLECTIONS;
        if self.draw.chance(60) {
            self.held.remove(&client);
        }
        let (call, request) = match self.held.get(&client).copied() {
            None => {
                self.last_lease += 1;
                let (lease, ttl_s) = (LeaseId(self.last_lease), self.draw.between(TTLS_S.0, TTLS_S.1));
                (
                    CollectionCall::Grant(lease, ttl_s),
                    edit_of(collection, CollectionEdit::Grant { lease, ttl_s }),
                )
            }
            Some(HeldLease { lease, has_key: false, .. }) => {
                let number = self.number();
                let op = put(format!("l{}", lease.0), number, lease);
                let call = CollectionCall::Write { numbers: vec![number], lease: Some(lease) };
                (call, edit_of(collection, CollectionEdit::Txn(Txn::unconditional(op))))
            }
            Some(HeldLease { lease, .. }) => {
                (CollectionCall::Renew(lease), query_of(collection, Query::Renew(vec![lease])))
            }
        };
        (PendingCollectionCall { client, name: collection, invoked, call }, request)
    }

    /// The final requests for each collection: all retained changes, and a read of all keys.
    pub fn final_reads(
        &mut self,
        client: usize,
        invoked: (u64, Time),
    ) -> Vec<(PendingCollectionCall, Request)> {
        (0..COLLECTIONS)
            .flat_map(|collection| {
                [self.watch(client, collection, invoked), self.read(client, collection, invoked)]
            })
            .collect()
    }

    /// Records a reply. Returns whether the request got a result.
    pub fn on_reply(
        &mut self,
        open: &PendingCollectionCall,
        reply: Option<Reply>,
        completed: (u64, Time),
    ) -> bool {
        let seen = self.seen.entry(open.name).or_default();
        let (invoked, answered) = (open.invoked.0, completed.0);
        match (&open.call, reply) {
            (CollectionCall::Write { numbers, lease }, Some(Reply::Edited(edited))) => {
                let Ok(edited) = *edited else {
                    // The lease had expired.
                    seen.not_applied.extend(numbers);
                    self.held.remove(&open.client);
                    return true;
                };
                let was_done = edited.txn.as_ref().is_some_and(|t| t.succeeded);
                if was_done {
                    seen.writes.push(AckedWrite { revision: edited.revision, numbers: numbers.clone() });
                } else {
                    seen.not_applied.extend(numbers);
                }
                seen.note_revision(invoked, answered, edited.revision, completed.1);
                if let (Some(_), Some(held)) = (lease, self.held.get_mut(&open.client)) {
                    held.has_key = true;
                }
            }
            (CollectionCall::Write { numbers, .. }, Some(Reply::Failed(f)))
                if !matches!(f, Failure::Unknown { .. }) =>
            {
                seen.not_applied.extend(numbers);
                return false;
            }
            (CollectionCall::Delete, Some(Reply::Edited(edited))) => {
                if let Ok(edited) = *edited {
                    seen.note_revision(invoked, answered, edited.revision, completed.1);
                }
            }
            (CollectionCall::Grant(lease, ttl_s), Some(Reply::Edited(_))) => {
                let (lease, ttl_s) = (*lease, *ttl_s);
                self.held.insert(open.client, HeldLease { lease, ttl_s, has_key: false });
                seen.renewals.push(Renewal {
                    lease,
                    sent_at: open.invoked.1,
                    ttl: Duration::from_secs(ttl_s),
                });
            }
            (
                CollectionCall::Range | CollectionCall::Changes { .. } | CollectionCall::Renew(_),
                Some(Reply::Queried(result)),
            ) => match *result {
                Ok(result) => {
                    seen.note_revision(invoked, answered, result.revision, completed.1);
                    self.on_view(open, result.data);
                }
                Err(StoreError::Compacted(first)) => {
                    self.followed.insert((open.client, open.name), first.saturating_sub(1));
                    return false;
                }
                Err(_) => return false,
            },
            _ => return false,
        }
        true
    }

    fn on_view(&mut self, open: &PendingCollectionCall, view: QueryData) {
        let seen = self.seen.entry(open.name).or_default();
        match (&open.call, view) {
            (CollectionCall::Changes { after }, QueryData::Changes { revisions, up_to }) => {
                self.followed.insert((open.client, open.name), up_to);
                seen.watches.push(WatchObservation { after: *after, up_to, revisions });
            }
            (CollectionCall::Range, QueryData::Page(page)) => {
                seen.ranges.push(SeenRange { revision: page.revision, items: page.items });
            }
            (CollectionCall::Renew(lease), QueryData::Renewed(renewed)) => {
                let is_alive = renewed.first().is_some_and(|r| r.1.is_some());
                match self.held.get(&open.client).filter(|h| h.lease == *lease && is_alive) {
                    Some(held) => {
                        let ttl = Duration::from_secs(held.ttl_s);
                        seen.renewals.push(Renewal { lease: *lease, sent_at: open.invoked.1, ttl });
                    }
                    None => {
                        self.held.remove(&open.client);
                    }
                }
            }
            _ => {}
        }
    }

    /// Records a range that another client has read.
    pub fn saw_range(&mut self, collection: &Key, range: SeenRange) {
        if let Some(n) = (0..COLLECTIONS).find(|n| name(*n) == *collection) {
            self.seen.entry(n).or_default().ranges.push(range);
        }
    }

    /// How long to wait for every lease to expire: the longest TTL plus a margin.
    pub fn lease_expiry_wait(&self) -> Duration {
        Duration::from_secs(TTLS_S.1 + 2)
    }
}

fn edit_of(collection: u64, edit: CollectionEdit) -> Request {
    Request::Edit { collection: name(collection), edit }
}

fn query_of(collection: u64, query: Query) -> Request {
    Request::Query { collection: name(collection), query }
}
