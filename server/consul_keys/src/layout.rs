//! The records in which keys and sessions are stored. This is a stored format: `docs/design/consul-layout.md`
//! describes it, and `golden/layout.txt` pins it.
//!
//! A key's value is stored under the key itself, where every other API finds it. What only Consul has is in
//! records named `KEY\0KIND`. They sort directly after the key, so one range holds a key or a prefix with all
//! its records.
//!
//! The terms are Consul's. A *session* lasts as long as its lease, is listed under a *node* of Consul's
//! catalog, and is the *holder* of the keys that it has locked. After its end, no session can lock those keys
//! during its *lock delay*. A second lease, the *delay lease*, outlasts the first by that time.
//!
//! Invariant: any client of the collection can write these records. One that is not valid counts as absent.

use core::time::Duration;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use store::collection::{CollectionItem, KeyRange, RangeEnd};
use store::{Key, LeaseId, Value};

/// No valid record other than a value is larger.
const RECORD_BYTES_MAX: usize = 128 << 10;
const SESSION_PREFIX: &str = "\0session/";
/// Starts the session IDs that are grouped by node (`session_id`).
const GROUPED_ID_PREFIX: &str = "ffffffff-";

/// The records of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The value, under the key itself.
    Value,
    /// A [`DelayRecord`].
    Delay,
    /// A [`LockRecord`].
    Lock,
    /// A [`MetaRecord`].
    Meta,
}

impl Kind {
    /// In the order of their keys.
    pub const ALL: [Kind; 4] = [Kind::Value, Kind::Delay, Kind::Lock, Kind::Meta];

    fn suffix(self) -> &'static [u8] {
        match self {
            Kind::Value => b"",
            Kind::Delay => b"\0delay",
            Kind::Lock => b"\0lock",
            Kind::Meta => b"\0meta",
        }
    }

    /// The key of this record of `key`.
    pub fn of(self, key: &Key) -> Key {
        joined(key, self.suffix())
    }

    /// The key to which a record belongs, and the record's kind.
    pub fn split(record: &Key) -> Option<(Key, Kind)> {
        let bytes = record.as_bytes();
        let (key, suffix) = bytes.split_at(bytes.iter().position(|b| *b == 0).unwrap_or(bytes.len()));
        let kind = Kind::ALL.into_iter().find(|kind| kind.suffix() == suffix)?;
        (!key.is_empty()).then(|| (Key::new(key), kind))
    }
}

/// The key with a suffix.
pub fn joined(key: &Key, suffix: &[u8]) -> Key {
    Key::new(&[key.as_bytes(), suffix].concat())
}

/// The first key after all records of `key`.
pub fn key_end(key: &Key) -> Key {
    joined(key, b"\x01")
}

/// All records of one key.
pub fn key_span(key: &Key) -> KeyRange {
    KeyRange { from: key.clone(), until: RangeEnd::Before(key_end(key)) }
}

/// All records of the keys with a prefix. The empty prefix leaves out the sessions' records, whose names
/// start with a zero byte.
pub fn tree_span(prefix: &Key) -> KeyRange {
    match prefix.as_bytes() {
        [] => KeyRange { from: key_end(prefix), until: RangeEnd::Unbounded },
        prefix => KeyRange::prefix(prefix),
    }
}

/// The key of a session's record.
pub fn session_key(id: &str) -> Key {
    Key::new(format!("{SESSION_PREFIX}{id}").as_bytes())
}

/// The key of the record that keeps a session's delay lease from being empty. Any writer of the collection
/// may revoke an empty lease.
pub(crate) fn guard_key(id: &str) -> Key {
    Key::new(format!("\0guard/{id}").as_bytes())
}

/// The records of all sessions.
pub fn sessions_span() -> KeyRange {
    KeyRange::prefix(SESSION_PREFIX.as_bytes())
}

/// A UUID for a new session. Those of one node sort together, and after the wholly random IDs of release 0.4.
pub fn session_id(node: &str, random: u128) -> String {
    let hex = format!("{random:032x}");
    format!("{}-{}-{}-{}", id_prefix(node), &hex[..4], &hex[4..8], &hex[8..20])
}

/// The start of the IDs of a node's sessions. It ends with 16 bits of the FNV-1a hash of the node's name.
fn id_prefix(node: &str) -> String {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193);
    format!("{GROUPED_ID_PREFIX}{:04x}", node.bytes().fold(0x811c_9dc5, step) & 0xffff)
}

/// The ranges that hold all sessions of a node, and perhaps others: the ungrouped IDs, and the node's group.
pub fn node_sessions_spans(node: &str) -> Vec<KeyRange> {
    let ungrouped = KeyRange { until: RangeEnd::Before(session_key(GROUPED_ID_PREFIX)), ..sessions_span() };
    vec![ungrouped, KeyRange::prefix(session_key(&id_prefix(node)).as_bytes())]
}

/// Bytes as a value: a string if they are UTF-8, as with etcd's API.
pub fn value_of(bytes: &[u8]) -> Value {
    core::str::from_utf8(bytes).map_or_else(|_| Value::bytes(bytes), Value::string)
}

/// A value as bytes. One of another type, which another API has written, is JSON.
pub fn bytes_of(value: &Value) -> Cow<'_, [u8]> {
    match value.as_str().map(str::as_bytes).or_else(|| value.as_binary()) {
        Some(bytes) => Cow::Borrowed(bytes),
        None => Cow::Owned(formats::json::to_text(value).into()),
    }
}

/// A record as a string of JSON.
pub fn encode(record: &impl Serialize) -> Value {
    Value::string(&serde_json::to_string(record).expect("a record is a struct of strings and numbers"))
}

/// The record in an item, if it is valid.
pub fn decode<T: DeserializeOwned>(item: &CollectionItem) -> Option<T> {
    let text = item.value.as_ref()?.as_str().filter(|text| text.len() <= RECORD_BYTES_MAX)?;
    serde_json::from_str(text).ok()
}

/// A record that ends with a lease. A copy that has lost its lease would last for ever, so it counts as
/// absent.
fn decode_leased<T: DeserializeOwned>(item: &CollectionItem) -> Option<T> {
    decode(item).filter(|_| item.lease != LeaseId::NONE)
}

/// What the end of a session does to the keys that it has locked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Behavior {
    /// They lose their holder.
    #[default]
    Release,
    /// They are deleted.
    Delete,
}

/// [`Kind::Meta`]. It is absent if it has the default values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MetaRecord {
    /// As in [`Entry`].
    pub flags: u64,
    /// As in [`Entry`].
    pub lock_index: u64,
    /// Whether the key had a holder when this was written.
    pub locked: bool,
}

/// [`Kind::Lock`], on the lease of the session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRecord {
    /// The holder's ID.
    pub session: String,
    /// The holder's behaviour.
    pub behavior: Behavior,
}

/// [`Kind::Delay`], on a lease that outlives the session by this delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayRecord {
    /// The holder's lock delay.
    pub delay_ms: u64,
}

/// The record of a session, on its lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    /// A description for people.
    pub name: String,
    /// The node under which it is listed.
    pub node: String,
    /// The checks that the client has named.
    pub node_checks: Vec<String>,
    /// As the client has written it.
    pub ttl: String,
    /// What its end does to its keys.
    pub behavior: Behavior,
    /// How long no session can lock its keys after its end.
    pub lock_delay_ns: u64,
    /// The lease of its delay records; 0 without a lock delay.
    pub delay_lease: i64,
    /// The user that has created it, in a ring with users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The checks that the client has named as those of services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub service_checks: Vec<String>,
    /// The checks with which it ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ties: Option<Ties>,
}

/// Checks of a session's node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ties {
    /// Their IDs.
    pub checks: Vec<String>,
    /// A revision of the registry at which none of them was critical.
    pub healthy_at: u64,
}

impl SessionRecord {
    /// As in Consul, a longer lock delay is accepted but has no further effect.
    const LOCK_DELAY_MAX: Duration = Duration::from_mins(1);

    /// The delay record for each of its locks, if it has a lock delay.
    pub fn delay(&self) -> Option<DelayRecord> {
        let delay = Duration::from_nanos(self.lock_delay_ns).min(SessionRecord::LOCK_DELAY_MAX);
        let delay_ms = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).ok()?;
        (delay_ms > 0).then_some(DelayRecord { delay_ms })
    }
}

impl DelayRecord {
    /// The delay as the TTL of a lease.
    pub fn ttl_s(self) -> u64 {
        self.delay_ms.div_ceil(1000).min(SessionRecord::LOCK_DELAY_MAX.as_secs())
    }
}

/// A live session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// A UUID.
    pub id: String,
    /// Its settings.
    pub record: SessionRecord,
    /// The lease with which it ends.
    pub lease: LeaseId,
    /// The revision of its record.
    pub index: u64,
}

impl Session {
    /// The session whose record this is, if it is valid.
    pub fn from_item(item: &CollectionItem) -> Option<Session> {
        let id = core::str::from_utf8(item.key.as_bytes()).ok()?.strip_prefix(SESSION_PREFIX)?.to_owned();
        Some(Session { id, record: decode_leased(item)?, lease: item.lease, index: item.mod_revision })
    }
}

/// The session that holds a key's lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The key's lock record.
    pub lock: LockRecord,
    /// The session's lease.
    pub lease: LeaseId,
}

/// A key as Consul's clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its value.
    pub value: Value,
    /// A number that has a meaning only for clients.
    pub flags: u64,
    /// How many holders it has had since its last plain write.
    pub lock_index: u64,
    /// `None` if it is not locked.
    pub holder: Option<Holder>,
    /// `None` stands for the revision of a transaction that is not committed yet.
    pub create_index: Option<u64>,
    /// The index of its last change, with `None` in the same sense.
    pub modify_index: Option<u64>,
}

impl Entry {
    /// The holder's ID.
    pub fn session(&self) -> Option<&str> {
        self.holder.as_ref().map(|holder| holder.lock.session.as_str())
    }

    /// The lease that a write through Consul's API gives the value: the holder's if the holder's end is to
    /// delete the key, and otherwise none.
    pub(crate) fn lease(&self) -> LeaseId {
        let holder = self.holder.as_ref().filter(|holder| holder.lock.behavior == Behavior::Delete);
        holder.map_or(LeaseId::NONE, |holder| holder.lease)
    }
}

/// The stored records of one key.
#[derive(Clone, Debug, Default)]
pub struct Records(Vec<(Kind, CollectionItem)>);

impl Records {
    /// Groups the items of a range by key.
    pub fn group(items: Vec<CollectionItem>) -> BTreeMap<Key, Records> {
        let mut all: BTreeMap<Key, Records> = BTreeMap::new();
        for item in items {
            if let Some((key, kind)) = Kind::split(&item.key) {
                // Most keys have only their value.
                all.entry(key).or_insert_with(|| Records(Vec::with_capacity(1))).0.push((kind, item));
            }
        }
        all
    }

    /// One of the records.
    pub fn get(&self, kind: Kind) -> Option<&CollectionItem> {
        self.0.iter().find(|(own, _)| *own == kind).map(|(_, item)| item)
    }

    /// `None` if the key does not exist.
    pub fn entry(&self) -> Option<Entry> {
        let item = self.get(Kind::Value)?;
        let meta: MetaRecord = self.get(Kind::Meta).and_then(decode).unwrap_or_default();
        let holder =
            self.get(Kind::Lock).and_then(|i| Some(Holder { lock: decode_leased(i)?, lease: i.lease }));
        // The end of a session deletes only the lock record, yet clients expect a new `ModifyIndex`. The meta
        // record's revision plus one stands for it. That is not later than the session's end, and so is
        // earlier than the next write.
        let released_at = self.get(Kind::Meta).filter(|_| meta.locked && holder.is_none());
        Some(Entry {
            value: item.value.clone()?,
            flags: meta.flags,
            lock_index: meta.lock_index,
            holder,
            create_index: Some(item.create_revision),
            modify_index: Some(item.mod_revision.max(released_at.map_or(0, |i| i.mod_revision + 1))),
        })
    }

    /// Whether the holder has ended, and another API has written the value since it was locked. The records
    /// do not show which came first, so the `ModifyIndex` may be the same as before the holder's end.
    pub fn has_undated_release(&self) -> bool {
        let (Some(value), Some(meta)) = (self.get(Kind::Value), self.get(Kind::Meta)) else { return false };
        value.mod_revision > meta.mod_revision
            && self.get(Kind::Lock).is_none()
            && decode(meta).is_some_and(|meta: MetaRecord| meta.locked)
    }

    /// The delay record and its lease, if the session that wrote it has ended.
    pub fn ended_holder_delay(&self) -> Option<(DelayRecord, LeaseId)> {
        let item = self.get(Kind::Delay).filter(|_| self.get(Kind::Lock).is_none())?;
        Some((decode_leased(item)?, item.lease))
    }
}

/// Reads any bytes as the name and as the content of each record.
pub fn fuzz(bytes: &[u8]) {
    let (lease, value) = (LeaseId(1), Some(value_of(bytes)));
    let item = |key| CollectionItem {
        key,
        value: value.clone(),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        lease,
    };
    let _ = Session::from_item(&item(session_key("id")));
    let keys = Kind::ALL.map(|kind| kind.of(&Key::new(b"key"))).into_iter().chain([Key::new(bytes)]);
    for records in Records::group(keys.map(item).collect()).values() {
        let _ = (records.entry(), records.ended_holder_delay().map(|(delay, _)| delay.ttl_s()));
    }
}
