//! The table: what is measured, with which inputs and through which interfaces.

use Interface::{
    Collection, CommandLine, Consul, ConsulApi, Etcd, EtcdApi, Etcdctl, Go, Json, JsonRpc, LargeRing, Python,
    Reversed, Rust, SmallRing,
};
use client::Value;
use harness::Res;
use harness::poll::ensure;

/// The collection that a node serves through etcd's API.
pub(super) const COLLECTION: &str = "etcd";
/// The prefix of the keys that are loaded at the start, and their number. Consul's API and the memory-only
/// rings get fewer.
pub(super) const LOADED: &str = "k/";
pub(super) const KEYS: usize = 100_000;
pub(super) const CONSUL_KEYS: usize = 1000;
pub(super) const RING_KEYS: usize = 1000;
/// The prefix of the loaded keys that have an index.
pub(super) const INDEXED: &str = "k/000";
/// Each value and each record of a document has this text once, so that a response can be checked in any
/// format.
pub(super) const MARK: &str = "user";
/// The prefix of the key whose changes all watchers get.
pub(super) const WATCHED: &str = "watched/";
/// The prefix that has a history, and the number of keys that each of its transactions writes.
pub(super) const CHANGED: &str = "changed/";
pub(super) const CHANGED_TOGETHER: usize = 10;
/// The key that a transaction writes after it has listed or counted.
pub(super) const SUMMARY: &str = "summary";
/// A filter that all loaded keys match, and that no index serves.
pub(super) const HAS_NAME: &str = "name!=null";

/// A way to reach servers. The last four reach the peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Interface {
    Rust,
    /// The Rust client in a collection. The other clients of kvnode's own API use plain keys
    Collection,
    CommandLine,
    Python,
    Go,
    /// The native API as JSON, and its route for raw values
    Json,
    JsonRpc,
    EtcdApi,
    ConsulApi,
    /// The Rust client on 12 memory-only nodes
    LargeRing,
    /// The Rust client in descending order, compared with itself in ascending order
    Reversed,
    #[value(skip)]
    SmallRing,
    #[value(skip)]
    Etcd,
    #[value(skip)]
    Etcdctl,
    #[value(skip)]
    Consul,
}

impl Interface {
    pub(super) fn name(self) -> &'static str {
        match self {
            Rust => "Rust",
            Collection => "Rust, a collection",
            CommandLine => "command line",
            Python => "Python",
            Go => "Go",
            Json => "JSON",
            JsonRpc => "JSON-RPC",
            EtcdApi => "etcd's API",
            ConsulApi => "Consul's API",
            LargeRing => "Rust, 12 memory-only nodes",
            Reversed => "Rust, in reverse",
            SmallRing => "3 memory-only nodes",
            Etcd => "etcd",
            Etcdctl => "etcdctl",
            Consul => "Consul",
        }
    }

    /// What it is compared with. etcd has no finds, so that of plain keys is compared with a collection's.
    /// etcd has no import either, so it gets the keys in transactions. The watch of etcdctl does not end.
    pub(super) fn peer(self, operation: Operation) -> Interface {
        match (self, operation) {
            (_, Operation::Find) => Collection,
            (_, Operation::Import | Operation::ImportCollection | Operation::WatchWhole) => Etcd,
            (LargeRing, _) => SmallRing,
            (Reversed, _) => Rust,
            (CommandLine, _) => Etcdctl,
            (ConsulApi, _) => Consul,
            _ => Etcd,
        }
    }

    /// The interface that prepares its keys.
    pub(super) fn loader(self) -> Interface {
        match self {
            Rust | CommandLine | Python | Go | Json | JsonRpc | LargeRing | SmallRing | Reversed => Rust,
            Collection | EtcdApi => EtcdApi,
            Etcd | Etcdctl => Etcd,
            ConsulApi | Consul => self,
        }
    }
}

/// The drivers for Python and Go know these by their names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Get,
    Put,
    List,
    StaleList,
    Page,
    Count,
    Find,
    Export,
    Import,
    ImportCollection,
    ReadMany,
    /// A transaction that reads its keys one after another. etcd gets as many single reads.
    ReadEach,
    WriteMany,
    DeletePrefix,
    /// A put that all watchers get, and one that none of them gets.
    Event,
    UnwatchedPut,
    /// A read of Consul's catalog at this path. `{}` is the service with N instances.
    Catalog(&'static str),
    GrantAndRevoke,
    /// The holder of a lock unlocks and waits again, and the next waiter gets the lock.
    Handover,
    Grant,
    ListLeases,
    Renew,
    Backup,
    Restart,
    Restore,
    ListReversed,
    /// The keys between the first loaded key and the one after the next N.
    ListBetween,
    /// N folders of N keys. etcd sends all their keys.
    Folders,
    /// The same folders. etcd sends their values, because it reports no sizes.
    Usage,
    /// etcd sends the values.
    CountMatches,
    /// The first N of 1,000 documents by an indexed field. etcd sorts them by their values.
    OrderBy,
    /// etcd sends the key with its lease's ID.
    Ttl,
    GetBytes,
    PutBytes,
    /// One request that checks the versions of N new keys, and writes them.
    CheckedCommit,
    /// N collections with one key each. etcd sends as many keys.
    ExportCollections,
    /// etcd answers `Range` instead, because it has no `RangeStream` before 3.7.
    RangeStream,
    /// A transaction that reads a range, and writes [`SUMMARY`]. etcd's commit compares the range's
    /// revisions.
    ListAndWrite,
    CountAndWrite,
    /// A transaction that adds to N counters. etcd reads them, and commits with comparisons. etcdctl only
    /// writes them.
    Increment,
    /// A watch of whole transactions that resumes N changes ago. It gets its position instead of a key.
    WatchWhole,
}

/// The servers of a row. Those of each stage end before the next stage starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Three durable servers of each system.
    Shared,
    /// The same, for the features that this release has added.
    New,
    /// Three durable servers of each system, which are killed.
    Recovery,
    /// A large and a small memory-only ring.
    Rings,
}

pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) operation: Operation,
    /// Each N, with the number of calls in a round.
    pub(super) inputs: &'static [(usize, u32)],
    pub(super) interfaces: &'static [Interface],
    pub(super) stage: Stage,
    /// Whether it measures the command's own CPU time instead of the servers'.
    pub(super) is_of_client: bool,
}

const fn row(
    name: &'static str,
    operation: Operation,
    inputs: &'static [(usize, u32)],
    interfaces: &'static [Interface],
) -> Row {
    Row { name, operation, inputs, interfaces, stage: Stage::Shared, is_of_client: false }
}

const fn new_row(
    name: &'static str,
    operation: Operation,
    inputs: &'static [(usize, u32)],
    interfaces: &'static [Interface],
) -> Row {
    Row { stage: Stage::New, ..row(name, operation, inputs, interfaces) }
}

const fn client_row(name: &'static str, operation: Operation, inputs: &'static [(usize, u32)]) -> Row {
    Row { is_of_client: true, ..row(name, operation, inputs, &[CommandLine]) }
}

const fn recovery_row(name: &'static str, operation: Operation, inputs: &'static [(usize, u32)]) -> Row {
    Row { stage: Stage::Recovery, ..row(name, operation, inputs, &[CommandLine]) }
}

const ALL: &[Interface] = &[Rust, Collection, CommandLine, Python, Go, JsonRpc, EtcdApi];
const LISTING: &[Interface] = &[Rust, Collection, CommandLine, Python, Go, EtcdApi];
/// etcd's API takes only 128 operations in a transaction, and JSON-RPC only 999 beside the commit.
const LONG: &[Interface] = &[Rust, Collection, CommandLine, Python, Go];
const WATCHING: &[Interface] = &[Rust, Collection, EtcdApi];
/// Python and Go make the same calls for locks and leases as the Rust client.
const LEASING: &[Interface] = &[Collection, EtcdApi];
const NATIVE: &[Interface] = &[Rust, Collection, CommandLine, Python, Go, Json];
const LIBRARIES: &[Interface] = &[Rust, Collection, Python, Go];
const CONSUL: &[Interface] = &[ConsulApi];

/// Imported keys and listed leases stay, so they come late. The keys of [`Stage::Recovery`] stay too, so its
/// small inputs come first. A large value takes its partition out of the shared log for a minute, so such new
/// rows come last.
pub(super) const ROWS: &[Row] = &[
    row("get N records", Operation::Get, &[(2, 90), (20_000, 3)], ALL),
    row("get N records", Operation::Get, &[(2, 90), (10_000, 6)], CONSUL),
    row("put N records", Operation::Put, &[(2, 60), (20_000, 3)], ALL),
    row("put N records", Operation::Put, &[(2, 60), (10_000, 3)], CONSUL),
    row("list N values", Operation::List, &[(10, 60), (KEYS, 1)], LISTING),
    row("list N values", Operation::List, &[(10, 60), (CONSUL_KEYS, 6)], CONSUL),
    row(
        "stale list of N",
        Operation::StaleList,
        &[(10, 60), (1000, 9)],
        &[Rust, Collection, CommandLine, EtcdApi],
    ),
    row("page of N", Operation::Page, &[(10, 15), (1000, 6)], LISTING),
    row("reverse page of N", Operation::Page, &[(10, 300), (1000, 30)], &[Reversed]),
    row("count N keys", Operation::Count, &[(10, 60), (KEYS, 6)], LISTING),
    row("indexed find of N", Operation::Find, &[(0, 60), (100, 30)], &[Rust]),
    row("export N keys", Operation::Export, &[(10, 15), (20_000, 1)], &[CommandLine]),
    row("transaction of N reads", Operation::ReadMany, &[(2, 60), (100, 15)], ALL),
    row("transaction of N reads", Operation::ReadMany, &[(1000, 3)], LONG),
    row("transaction of N reads", Operation::ReadMany, &[(999, 3)], &[JsonRpc]),
    row("transaction of N reads", Operation::ReadMany, &[(2, 60), (64, 30)], CONSUL),
    row("transaction of N single reads", Operation::ReadEach, &[(2, 45), (4000, 1)], LIBRARIES),
    row("transaction of N writes", Operation::WriteMany, &[(2, 45), (100, 9)], ALL),
    row("transaction of N writes", Operation::WriteMany, &[(1000, 3)], LONG),
    row("transaction of N writes", Operation::WriteMany, &[(999, 3)], &[JsonRpc]),
    row("transaction of N writes", Operation::WriteMany, &[(2, 45), (64, 15)], CONSUL),
    row("delete a prefix of N", Operation::DeletePrefix, &[(10, 15), (20_000, 1)], LISTING),
    row("event for N watchers", Operation::Event, &[(1, 45), (1000, 12)], WATCHING),
    row("put beside N watchers", Operation::UnwatchedPut, &[(1000, 60)], WATCHING),
    row("catalog/service of N", Operation::Catalog("catalog/service/{}"), &[(2, 90), (200, 30)], CONSUL),
    row(
        "health/service of N",
        Operation::Catalog("health/service/{}?passing"),
        &[(2, 90), (200, 30)],
        CONSUL,
    ),
    row("health/checks of N", Operation::Catalog("health/checks/{}"), &[(2, 90), (200, 30)], CONSUL),
    row("catalog/services", Operation::Catalog("catalog/services"), &[(200, 90)], CONSUL),
    row("catalog/nodes", Operation::Catalog("catalog/nodes"), &[(200, 30)], CONSUL),
    row("catalog/node", Operation::Catalog("catalog/node/{}-0"), &[(200, 90)], CONSUL),
    client_row("client's time: get N records", Operation::Get, &[(2, 60)]),
    client_row("client's time: list N values", Operation::List, &[(10, 60), (KEYS, 1)]),
    row("import N keys", Operation::Import, &[(10, 15), (20_000, 1)], &[CommandLine]),
    row(
        "import N keys into a collection",
        Operation::ImportCollection,
        &[(10, 15), (20_000, 1)],
        &[CommandLine],
    ),
    row("lock handover with N waiters", Operation::Handover, &[(30, 45), (1000, 30)], LEASING),
    row("grant and revoke a lease", Operation::GrantAndRevoke, &[(1, 45)], &[EtcdApi]),
    row("grant N leases", Operation::Grant, &[(10, 15), (10_000, 1)], LEASING),
    row("list N leases", Operation::ListLeases, &[(10, 15), (10_000, 3)], &[CommandLine, EtcdApi]),
    row("renew N leases", Operation::Renew, &[(10, 15), (10_000, 3)], LEASING),
    new_row("list N values in reverse", Operation::ListReversed, &[(10, 30), (10_000, 2)], NATIVE),
    new_row("list N values between bounds", Operation::ListBetween, &[(10, 30), (10_000, 2)], NATIVE),
    new_row("list N folders of N keys", Operation::Folders, &[(10, 30), (100, 6)], NATIVE),
    new_row("usage of N folders of N keys", Operation::Usage, &[(10, 30), (100, 6)], NATIVE),
    new_row("count N matches", Operation::CountMatches, &[(10, 30), (KEYS, 1)], NATIVE),
    new_row("first N by a field", Operation::OrderBy, &[(10, 30), (1000, 6)], NATIVE),
    new_row("RangeStream of N values", Operation::RangeStream, &[(10, 60), (KEYS, 1)], &[EtcdApi]),
    new_row("one request of N checks and writes", Operation::CheckedCommit, &[(2, 45), (400, 6)], &[Json]),
    new_row("transaction that lists N keys", Operation::ListAndWrite, &[(10, 30), (1000, 6)], LIBRARIES),
    new_row("transaction that counts N keys", Operation::CountAndWrite, &[(10, 30), (1000, 6)], LIBRARIES),
    new_row("transaction of N additions", Operation::Increment, &[(2, 30), (100, 9)], NATIVE),
    new_row(
        "N changes in whole transactions",
        Operation::WatchWhole,
        &[(10, 6), (2000, 3)],
        &[Rust, CommandLine, Python, Go, Json],
    ),
    new_row("export N collections", Operation::ExportCollections, &[(10, 15), (1000, 2)], &[CommandLine]),
    new_row("TTL of N records", Operation::Ttl, &[(2, 60), (20_000, 60)], NATIVE),
    new_row("get N kB of bytes", Operation::GetBytes, &[(1, 60), (1000, 6)], NATIVE),
    new_row("put N kB of bytes", Operation::PutBytes, &[(1, 45), (1000, 3)], NATIVE),
    recovery_row("backup of N keys", Operation::Backup, &[(1000, 15)]),
    recovery_row("restart with N keys", Operation::Restart, &[(1000, 1)]),
    recovery_row("restore of N keys", Operation::Restore, &[(1000, 1)]),
    recovery_row("backup of N keys", Operation::Backup, &[(KEYS, 3)]),
    recovery_row("restart with N keys", Operation::Restart, &[(KEYS, 1)]),
    recovery_row("restore of N keys", Operation::Restore, &[(KEYS, 1)]),
    Row {
        stage: Stage::Rings,
        ..row("list N values", Operation::List, &[(10, 150), (RING_KEYS, 30)], &[LargeRing])
    },
];

pub(super) fn key(prefix: &str, number: usize) -> String {
    format!("{prefix}{number:06}")
}

/// The value of a loaded key.
pub(super) fn small_value(number: usize) -> String {
    format!(r#"{{"n":{number},"name":"{MARK}{number:090}"}}"#)
}

/// One input of a row.
pub(super) struct Call {
    /// What an interface does. For the rows with watchers, that is a put.
    pub(super) operation: Operation,
    /// The records, keys, leases or waiters that it handles.
    pub(super) items: usize,
    /// The prefix of each watcher, and how many events a call causes.
    pub(super) watched: Vec<String>,
    pub(super) events: usize,
    /// The document or the bytes of a get or a put, as text and as a value.
    pub(super) text: String,
    pub(super) value: Value,
    key: String,
}

impl Call {
    pub(super) fn new(operation: Operation, size: usize) -> Call {
        let (operation, items, watched, events) = if operation == Operation::Event {
            (Operation::Put, 2, vec![WATCHED.to_owned(); size], size)
        } else if operation == Operation::UnwatchedPut {
            (Operation::Put, 2, (0..size).map(|number| key("idle/", number)).collect(), 0)
        } else {
            (operation, size, Vec::new(), 0)
        };
        let records = if matches!(operation, Operation::Get | Operation::Put) { items } else { 0 };
        let record = |id| format!(r#"{{"id":{id},"name":"{MARK}{id}","tags":["a","b"]}}"#);
        let text = format!("[{}]", Vec::from_iter((0..records).map(record)).join(","));
        let (text, value) = if matches!(operation, Operation::GetBytes | Operation::PutBytes) {
            let text = format!("{MARK:.<1000}").repeat(items);
            let value = Value::bytes(text.as_bytes());
            (text, value)
        } else {
            let value = formats::json::parse(&text).expect("the document is JSON");
            (text, value)
        };
        let key = match operation {
            Operation::Get
            | Operation::Put
            | Operation::Event
            | Operation::UnwatchedPut
            | Operation::Ttl
            | Operation::GetBytes
            | Operation::PutBytes => {
                format!("{WATCHED}document")
            }
            // N is a power of ten, so leading zeros select that many keys.
            Operation::List
            | Operation::StaleList
            | Operation::Count
            | Operation::ListReversed
            | Operation::CountMatches
            | Operation::RangeStream
            | Operation::ListAndWrite
            | Operation::CountAndWrite => {
                format!("{LOADED}{}", "0".repeat(7 - items.to_string().len()))
            }
            Operation::Page | Operation::ReadMany | Operation::ReadEach | Operation::ListBetween => {
                LOADED.to_owned()
            }
            // An export has the keys of all collections too, so it needs a prefix that only plain keys have.
            Operation::Export => format!("exported/{items}/"),
            Operation::ExportCollections => format!("tenants/{items}/"),
            Operation::Folders | Operation::Usage => format!("folders/{items}/"),
            Operation::Increment => "counters/".to_owned(),
            Operation::WatchWhole => format!("{CHANGED}{items}/"),
            Operation::CheckedCommit => "checked/".to_owned(),
            Operation::Import | Operation::ImportCollection => "imported/".to_owned(),
            Operation::Find | Operation::OrderBy => INDEXED.to_owned(),
            Operation::WriteMany => "written/".to_owned(),
            Operation::DeletePrefix => "deleted/".to_owned(),
            Operation::Catalog(path) => path.replace("{}", &service(items)),
            Operation::GrantAndRevoke
            | Operation::ListLeases
            | Operation::Handover
            | Operation::Grant
            | Operation::Renew
            | Operation::Backup
            | Operation::Restart
            | Operation::Restore => String::new(),
        };
        Call { operation, items, watched, events, text, value, key }
    }

    /// The key, prefix or path of one call of a round.
    pub(super) fn key(&self, run: u32) -> String {
        if self.operation == Operation::DeletePrefix {
            format!("{}{run}/", self.key)
        } else if matches!(
            self.operation,
            Operation::Import | Operation::ImportCollection | Operation::CheckedCommit
        ) {
            // An import would skip the keys of an earlier round, and a check would fail.
            format!("{}{:08x}/", self.key, rand::random::<u32>())
        } else {
            self.key.clone()
        }
    }

    /// The keys that [`Operation::ListBetween`] starts after and ends before.
    pub(super) fn bounds(&self) -> [String; 2] {
        [0, self.items + 1].map(|number| key(LOADED, number))
    }

    /// Fails unless a response has shown all items.
    pub(super) fn check(&self, handled: usize) -> Res<()> {
        ensure(handled == self.items, || format!("it has handled {handled} items instead of {}", self.items))
    }
}

/// The name of the service with so many instances.
pub(super) fn service(instances: usize) -> String {
    format!("service-{instances}")
}
