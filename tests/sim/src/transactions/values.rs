//! The keys and values of the transaction workload. A plain key begins with `t`, and a key of the collection
//! with `c`. The second letter says what it is:
//!
//! | letter | key |
//! |---|---|
//! | `l` | a list of write ids, newest first |
//! | `r`, `w` | a register; large transactions use all of those with `w` |
//! | `b` | an account |
//! | `m` | an account of a second bank, which has keys of both kinds |
//! | `d` | a register that is created and deleted |
//! | `e` | a register that always has a short TTL |
//! | `o` | a register that only one transaction uses |
//! | `k`, `h` | a lock, and the key of a lease |
//!
//! Every value begins with the id of its write.

use super::recorded::Read;
use num_bigint::BigInt;
use store::patch::Patch;
use store::transaction::access::EVALUATED_BYTES_MAX;
use store::{Change, Condition, Data, Key, LeaseId, Value};

pub(super) fn key(kind: char, n: u64) -> Key {
    Key::new(format!("t{kind}{n}").as_bytes())
}

/// The collection that transactions use.
pub(crate) fn collection() -> Key {
    Key::new(b"control")
}

/// The key of the collection that corresponds to a plain key.
pub(super) fn item(key: &Key) -> Key {
    Key::new(&[b"c", &key.as_bytes()[1..]].concat())
}

pub(crate) fn is_item(key: &Key) -> bool {
    key.as_bytes().starts_with(b"c")
}

/// The key that exists for as long as this lease.
pub(super) fn lease_key(lease: LeaseId) -> Key {
    item(&key('h', lease.0.unsigned_abs()))
}

/// Whether this is the key of a lock or a lease, which no program reads or writes.
pub(super) fn is_hold_key(key: &Key) -> bool {
    matches!(key.as_bytes().get(1), Some(b'k' | b'h'))
}

pub(super) fn int(n: u64) -> Data {
    Data::Int(BigInt::from(n))
}

/// The value of a register. A large one is more than a partition evaluates by itself.
pub(super) fn tagged(content: i64, write: u64, is_large: bool) -> Value {
    let mut items = vec![int(write), Data::Int(BigInt::from(content))];
    items.extend(is_large.then(|| Data::Bytes(vec![0; EVALUATED_BYTES_MAX])));
    Value::encode(&Data::List(items))
}

/// Decodes a value into its write ids, newest first, and the content of a register.
pub(super) fn decode_writes(key: &Key, value: &Value) -> (Vec<u64>, i64) {
    let number = |d: &Data| if let Data::Int(i) = d { i64::try_from(i).unwrap_or(-1) } else { -1 };
    let Data::List(items) = value.decode() else { return (Vec::new(), 0) };
    let ints: Vec<i64> = items.iter().map(number).collect();
    let write = |i: &i64| u64::try_from(*i).unwrap_or(u64::MAX);
    match (key.as_bytes().get(1), ints.as_slice()) {
        (Some(b'l'), all) => (all.iter().map(write).collect(), 0),
        (_, [last, content, ..]) => (vec![write(last)], *content),
        (_, _) => (Vec::new(), 0),
    }
}

/// Whether the workload deletes this key, in which case its absence identifies no write.
pub(crate) fn is_deletable(key: &Key) -> bool {
    key.as_bytes().get(1) == Some(&b'd') || is_expiring(key)
}

pub(crate) fn read_of(key: &Key, value: Option<&Value>, version: u64) -> Read {
    let is_list = key.as_bytes().get(1) == Some(&b'l');
    let writes = value.map(|v| decode_writes(key, v).0).unwrap_or_default();
    let list = is_list.then(|| writes.iter().rev().copied().collect());
    Read { key: key.clone(), write: writes.first().copied(), version, list }
}

/// Whether every write gives this key a short TTL.
pub(crate) fn is_expiring(key: &Key) -> bool {
    key.as_bytes().starts_with(b"te")
}

/// A JSON Patch that puts a write id at a place of a list.
pub(super) fn patch(op: &str, path: &str, write: u64) -> Change {
    let text = |text: &str| Data::String(text.to_owned());
    let members = [("op", text(op)), ("path", text(path)), ("value", int(write))];
    let operation = Data::Object(members.map(|(name, data)| (name.to_owned(), data)).into());
    Change::Patch {
        patch: Patch::Operations(Value::encode(&Data::List(vec![operation]))),
        condition: Condition::Always,
    }
}
