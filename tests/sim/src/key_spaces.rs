//! A tenant whose collection gets quotas, and is restored and deleted while its clients use it.
//!
//! The other clients of the run use the collections workload. The first of those collections shares the
//! tenant's partition, so its checker shows that they notice nothing.

mod checker;

use crate::rng::{RngStream, SimRng};
use checker::{Call, Observed, RESTORED_KEYS, TenantHistory};
use dht::Config;
use messages::api::backup::BackupRequest;
use messages::collections::Query;
use messages::{Reply, Request};
use ring::{Partitions, Space, Time};
use std::collections::BTreeMap;
use store::admin::AdminStep;
use store::backup::BackupEntry;
use store::collection::{CollectionItem, KeyRange, Op, PageBudget, Put, RangeQuery, Txn};
use store::{CollectionEdit, Key, LeaseId, Value};

/// The restored keys and a few more.
const QUOTA_BYTES: u64 = 1800;
/// The restored keys are loaded in steps of this many.
const KEYS_PER_LOAD: u64 = 2;

/// The operator's restore in progress.
#[derive(Clone, Copy, Debug)]
struct Restore {
    id: u64,
    /// The value of all its keys.
    generation: u64,
    loaded: u64,
}

/// The tenant's clients, of which the first is the operator and the second a watcher.
#[derive(Debug)]
pub(crate) struct TenantClients {
    draw: SimRng,
    name: Key,
    last_number: u64,
    restore: Option<Restore>,
    /// The revision up to which the watcher is current, unless it has to list the keys.
    followed: Option<u64>,
    /// Each client's open call, with the sequence number of its invocation.
    open: BTreeMap<usize, (Call, u64)>,
    history: TenantHistory,
}

fn int(number: u64) -> Value {
    Value::int(i64::try_from(number).expect("there are few numbers"))
}

impl TenantClients {
    /// How many there are. They come before the run's other clients.
    pub(crate) const COUNT: usize = 4;
    /// Their keys are deleted so often that they stay below this.
    pub(crate) const DATA_BYTES_MAX: usize = 20_000;

    pub(crate) fn new(seed: u64, config: &Config) -> TenantClients {
        let space = Space::new(config.replication_factor).expect("the settings are valid");
        let partitions = Partitions::new(space, config.partitions).expect("the settings are valid");
        let partition = |name: &str| partitions.locate(name.as_bytes()).0;
        let name =
            (0..).map(|n| format!("tenant-{n}")).find(|name| partition(name) == partition("collection-0"));
        TenantClients {
            draw: SimRng::new(seed, RngStream::KeySpaces),
            name: Key::new(name.expect("the names are endless").as_bytes()),
            last_number: 0,
            restore: None,
            followed: None,
            open: BTreeMap::new(),
            history: TenantHistory::default(),
        }
    }

    /// The next request of a client that has none in flight.
    pub(crate) fn begin(&mut self, client: usize, invoked: u64) -> Request {
        let (call, request) = match (client, self.followed, self.draw.below(20)) {
            (0, ..) => self.administer(),
            (1, Some(after), _) => {
                (Call::Watch { after }, self.query(Query::Changes { after, include_previous: false }))
            }
            (1, None, _) | (_, _, 0..4) => self.read(),
            (_, _, 4..8) => (Call::Summary, self.query(Query::Summary)),
            (_, _, 8) => (
                Call::DeleteWritten,
                self.edit(Op::Delete { span: KeyRange::prefix(b"w"), include_previous: false }),
            ),
            _ => {
                self.last_number += 1;
                let (key, value) =
                    (Key::new(format!("w{}", self.last_number).as_bytes()), Some(int(self.last_number)));
                let put =
                    Put { key: key.clone(), value, lease: Some(LeaseId::NONE), include_previous: false };
                (Call::Put(key), self.edit(Op::Put(put)))
            }
        };
        self.open.insert(client, (call, invoked));
        request
    }

    fn read(&self) -> (Call, Request) {
        let whole = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        (Call::Read, self.query(Query::Page(RangeQuery::of(KeyRange::all()), whole)))
    }

    fn query(&self, query: Query) -> Request {
        Request::Query { collection: self.name.clone(), query }
    }

    fn edit(&self, op: Op) -> Request {
        Request::Edit { collection: self.name.clone(), edit: CollectionEdit::Txn(Txn::unconditional(op)) }
    }

    fn administer(&mut self) -> (Call, Request) {
        // The operator sometimes abandons a restore.
        self.restore.take_if(|_| self.draw.chance(30));
        let (call, step) = match (self.restore, self.draw.below(20)) {
            (Some(Restore { id, generation, loaded: RESTORED_KEYS }), _) => {
                (Call::Restore { generation }, AdminStep::FinishRestore { restore: id, may_overwrite: true })
            }
            (Some(restore), _) => {
                (Call::Load, AdminStep::Load { restore: restore.id, entries: self.entries(restore) })
            }
            (None, 0..3) => {
                (Call::BeginRestore, AdminStep::BeginRestore { first_version: self.draw.below(5000) })
            }
            (None, 3) => (Call::Delete, AdminStep::Delete),
            (None, 4) => (Call::RemoveQuota, AdminStep::SetQuota { quota_bytes: None }),
            (None, 5..9) => (Call::SetQuota, AdminStep::SetQuota { quota_bytes: Some(QUOTA_BYTES) }),
            (None, _) => return self.read(),
        };
        (call, Request::Backup(Box::new(BackupRequest::Administer { collection: self.name.clone(), step })))
    }

    fn entries(&self, restore: Restore) -> Vec<BackupEntry> {
        let item = |n| CollectionItem {
            key: Key::new(format!("r{n}").as_bytes()),
            value: Some(int(restore.generation)),
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: LeaseId::NONE,
        };
        let numbers = restore.loaded..restore.loaded + KEYS_PER_LOAD;
        numbers.map(|n| BackupEntry::Item { collection: Key::new(b"source"), item: item(n) }).collect()
    }

    /// Ends a client's call. There is no reply if its node has died.
    pub(crate) fn on_reply(&mut self, client: usize, reply: Option<Reply>, completed: (u64, Time)) {
        let (call, invoked) = self.open.remove(&client).expect("the client has made a call");
        let observed = Observed::of(reply);
        match (&call, &observed) {
            (Call::BeginRestore, Observed::Applied(id)) => {
                self.last_number += 1;
                self.restore = Some(Restore { id: *id, generation: self.last_number, loaded: 0 });
            }
            (Call::Load, Observed::Applied(_)) => {
                self.restore.iter_mut().for_each(|r| r.loaded += KEYS_PER_LOAD)
            }
            (Call::Restore { .. }, _) => self.restore = None,
            (_, Observed::Keys(revision, _) | Observed::Changes { up_to: revision }) if client == 1 => {
                self.followed = Some(*revision)
            }
            (_, Observed::Compacted) => self.followed = None,
            _ => {}
        }
        self.history.record(call, observed, invoked, completed);
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.history.check()
    }

    pub(crate) fn events(&self) -> BTreeMap<&'static str, u64> {
        self.history.events()
    }
}
