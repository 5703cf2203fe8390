//! Bursts of requests that are each within the limits, and together exceed a frame, the memory or the CPU.

use crate::rng::SimRng;
use crate::workload::{key_per_partition, keys_in};
use core::time::Duration;
use dht::Config;
use messages::Request;
use num_bigint::BigInt;
use ring::PartitionId;
use store::collection::{KeyRange, Op, Put, Txn};
use store::patch::Patch;
use store::{Change, CollectionEdit, Condition, Data, Key, LeaseId, Value};

/// The length of the keys that expire together. Real keys are shorter in relation, and then it takes more of
/// them.
pub const LONG_KEY_BYTES: usize = 2000;
/// The TTL of those keys.
pub const TTL: Duration = Duration::from_secs(8);
/// The most operations of a patch. On half of the largest value, that is the most work that a patch may do.
const OPERATIONS_MAX: u64 = 8;

/// What a burst consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BurstKind {
    /// Puts of large values, to one partition or to all.
    LargeValues,
    /// Puts of large values into one collection.
    LargeItems,
    /// Small patches of a large document, of which every second one may fail its test.
    Patches,
    /// Small additions to a long list.
    ListEdits,
    /// Patches of a large document, each followed by a conditional put that is refused with the whole
    /// document.
    Refusals,
    /// Long keys with the same TTL.
    Expiries,
}

/// The requests of one burst.
#[derive(Debug)]
pub struct Burst {
    /// What it consists of.
    pub kind: BurstKind,
    /// A request that has to succeed first.
    pub setup: Option<Request>,
    /// The requests that are sent at once.
    pub requests: Vec<Request>,
    /// The plain keys that it writes.
    pub keys: Vec<Key>,
    /// The requests that remove its data.
    pub cleanup: Vec<Request>,
}

/// A value of this size that no other has.
pub fn large_value(d: &mut SimRng, bytes: usize) -> Value {
    let mut content = vec![0; bytes.max(8)];
    content[..8].copy_from_slice(&d.bits().to_be_bytes());
    Value::bytes(&content)
}

fn object<const N: usize>(members: [(&str, Data); N]) -> Data {
    Data::Object(members.into_iter().map(|(name, data)| (name.to_owned(), data)).collect())
}

/// A patch that sets a member `count` times. With `fails`, its last operation is a test that fails.
fn patch(number: u64, count: u64, fails: bool) -> Change {
    let operation = |i: u64| {
        let (op, value) =
            if fails && i == count { ("test", BigInt::from(-1)) } else { ("replace", number.into()) };
        object([
            ("op", Data::String(op.to_owned())),
            ("path", Data::String("/n".to_owned())),
            ("value", Data::Int(value)),
        ])
    };
    let operations = Value::encode(&Data::List((1..=count).map(operation).collect()));
    Change::Patch { patch: Patch::Operations(operations), condition: Condition::Always }
}

fn put(value: Value) -> Change {
    Change::Put { value, condition: Condition::Always }
}

impl Burst {
    /// Draws a burst for a partition. Its keys begin with `prefix`.
    pub fn draw(d: &mut SimRng, config: &Config, partition: PartitionId, prefix: &str) -> Burst {
        use BurstKind as K;
        let kinds = [
            K::LargeValues,
            K::LargeValues,
            K::LargeItems,
            K::ListEdits,
            K::Expiries,
            K::Patches,
            K::Patches,
            K::Refusals,
        ];
        let kind = d.pick(&kinds).unwrap_or(K::LargeValues);
        let padding = if kind == K::Expiries { LONG_KEY_BYTES } else { 0 };
        let mut keys = keys_in(config, partition, format!("{prefix:-<padding$}"));
        let bytes = d.pick(&[1, 4, 15]).unwrap_or(1) * config.value_bytes_max / 16;
        let count = (config.memory_bytes_max / 4 / bytes).min(d.index(80) + 20);
        let (setup, changes) = match kind {
            K::LargeValues if d.chance(400) => {
                let keys = (0..).flat_map(|n: u32| key_per_partition(config, &format!("{prefix}.{n}")));
                (None, keys.take(count).map(|(_, key)| (key, put(large_value(d, bytes)))).collect())
            }
            K::LargeValues => (None, keys.take(count).map(|key| (key, put(large_value(d, bytes)))).collect()),
            K::LargeItems => return Burst::of_items(d, keys.next().expect("keys are endless"), count, bytes),
            K::Expiries => {
                let ttl_ms = TTL.as_secs() * 1000;
                let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms };
                (None, keys.take(d.index(20) + 40).map(|key| (key, change.clone())).collect())
            }
            K::Patches | K::ListEdits | K::Refusals => {
                let key = keys.next().expect("keys are endless");
                let (value, changes) = small_changes(d, kind, config.value_bytes_max / 2);
                let changes: Vec<(Key, Change)> =
                    changes.into_iter().map(|change| (key.clone(), change)).collect();
                (Some(Request::Change { key, change: put(value) }), changes)
            }
        };
        let mut keys: Vec<Key> = changes.iter().map(|(key, _)| key.clone()).collect();
        keys.dedup();
        let delete = |key: &Key| Request::Change {
            key: key.clone(),
            change: Change::Delete { condition: Condition::Always },
        };
        let cleanup = keys.iter().filter(|_| kind != K::Expiries).map(delete).collect();
        let requests = changes.into_iter().map(|(key, change)| Request::Change { key, change }).collect();
        Burst { kind, setup, requests, keys, cleanup }
    }

    fn of_items(d: &mut SimRng, collection: Key, count: usize, bytes: usize) -> Burst {
        let edit = |op| Request::Edit {
            collection: collection.clone(),
            edit: CollectionEdit::Txn(Txn::unconditional(op)),
        };
        let put = |n: usize| {
            let (key, value) = (Key::new(&n.to_be_bytes()), Some(large_value(d, bytes)));
            edit(Op::Put(Put { key, value, lease: Some(LeaseId::NONE), include_previous: false }))
        };
        let requests = (0..count).map(put).collect();
        let cleanup = vec![edit(Op::Delete { span: KeyRange::all(), include_previous: false })];
        Burst { kind: BurstKind::LargeItems, setup: None, requests, keys: Vec::new(), cleanup }
    }
}

/// A value of about `bytes`, and many small changes that each process all of it.
fn small_changes(d: &mut SimRng, kind: BurstKind, bytes: usize) -> (Value, Vec<Change>) {
    let (count, bulk) = (d.between(100, 400), Data::Bytes(vec![0; bytes - 64]));
    if kind == BurstKind::ListEdits {
        let list = |n: u64| Value::encode(&Data::List(vec![Data::Int(n.into())]));
        let edit = |n: u64| Change::AddDelOnList { add: list(n + 1), remove: list(n) };
        return (Value::encode(&Data::List(vec![bulk])), (0..count).map(edit).collect());
    }
    let (operations, has_failures) = (d.pick(&[1, 2, OPERATIONS_MAX]).unwrap_or(1), d.chance(500));
    let change = |n: u64| match (kind == BurstKind::Refusals, n % 2 == 1) {
        (true, true) => Change::Put { value: Value::int(0), condition: Condition::Absent },
        (true, false) => patch(n, 1, false),
        (false, is_odd) => patch(n, operations, is_odd && has_failures),
    };
    (
        Value::encode(&object([("bulk", bulk), ("n", Data::Int(BigInt::ZERO))])),
        (0..count).map(change).collect(),
    )
}
