//! The effect of Consul's operations on keys, computed on a copy of their records. There is no IO here.
//!
//! Each operation sees the effects of those before it, and one that fails has none. The texts of refusals are
//! Consul's, which clients match. As in Consul, a *tree* is all keys with a prefix, an *entry* is a key as
//! clients see it, and a key's *holder* is the session that has locked it.

use crate::layout::{self, Entry, Holder, LockRecord, Records, Session};
use std::collections::{BTreeMap, BTreeSet};
use store::{Key, Value};

/// What an operation does to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Sets the key, even if a session holds it.
    Set(Content),
    /// Sets the key if it has this `ModifyIndex`, or with 0 if it does not exist.
    Cas(Content, u64),
    /// Sets the key and makes this session its holder, unless it has another.
    Lock(Content, String),
    /// Sets and releases the key, if this session holds it.
    Unlock(Content, String),
    /// Deletes the key, even if a session holds it.
    Delete,
    /// Deletes the key, unless it has another `ModifyIndex`.
    DeleteCas(u64),
    /// Deletes all keys with the prefix.
    DeleteTree,
    /// Reads the key, which must exist.
    Get,
    /// Reads the key, which may be missing.
    GetOrEmpty,
    /// Reads all keys with the prefix.
    GetTree,
    /// Requires this `ModifyIndex`.
    CheckIndex(u64),
    /// Requires this holder.
    CheckSession(String),
    /// Requires that the key is missing.
    CheckNotExists,
}

/// What a client writes to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    /// The new value.
    pub value: Value,
    /// The new flags.
    pub flags: u64,
}

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// A key, or the prefix of a tree.
    pub key: Key,
    /// What is done to it.
    pub verb: Verb,
}

impl Verb {
    /// Whether it can change a key.
    pub fn is_write(&self) -> bool {
        !matches!(
            self,
            Verb::Get
                | Verb::GetOrEmpty
                | Verb::GetTree
                | Verb::CheckIndex(_)
                | Verb::CheckSession(_)
                | Verb::CheckNotExists
        )
    }

    /// Whether its key is a prefix.
    pub fn is_on_tree(&self) -> bool {
        matches!(self, Verb::GetTree | Verb::DeleteTree)
    }
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The key is not in the state that the operation needs.
    Condition(String),
    /// The session with this ID does not exist.
    InvalidSession(String),
}

impl Refusal {
    /// Consul's words for it.
    pub fn text(&self) -> String {
        match self {
            Refusal::Condition(text) => text.clone(),
            Refusal::InvalidSession(id) if id.is_empty() => "missing session".to_owned(),
            Refusal::InvalidSession(id) => format!("invalid session \"{}\"", errors::abbreviate(id)),
        }
    }
}

/// An entry that an operation returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// The entry's key.
    pub key: Key,
    /// Its state after the operation.
    pub entry: Entry,
    /// Whether the client gets the value too.
    pub shows_value: bool,
}

/// The entries that a transaction returns, or the position and refusal of each operation that failed.
pub type Outcome = Result<Vec<Output>, Vec<(usize, Refusal)>>;

/// One key during a transaction.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    /// The records as they were read.
    pub(crate) stored: Records,
    /// The key after the operations so far. `None` if it does not exist.
    pub(crate) entry: Option<Entry>,
    /// Whether an operation has changed or deleted the key.
    pub(crate) is_written: bool,
    /// Whether the outcome depends on the stored value. Otherwise concurrent writes of the key do not
    /// conflict.
    pub(crate) is_read: bool,
    /// The session that has become the holder in this transaction.
    pub(crate) new_holder: Option<Session>,
}

/// The keys of a transaction. Everything that its operations name must be loaded before they are applied.
#[derive(Debug, Default)]
pub struct Draft {
    pub(crate) slots: BTreeMap<Key, Slot>,
    /// The sessions that are to lock a key, by ID, if they exist.
    pub sessions: BTreeMap<String, Session>,
    /// The prefixes of `GetTree`. The commit requires that no key under them has been written since the read.
    pub(crate) read_trees: Vec<Key>,
    /// The prefixes of `DeleteTree`.
    pub(crate) deleted_trees: Vec<Key>,
    /// Keys of the deleted trees whose *lock delay* must outlive them. That is the time after a holder's
    /// session has ended in which no other session may lock the key.
    pub delayed_keys: BTreeSet<Key>,
}

impl Draft {
    /// Adds a key with its records, which are empty if it does not exist.
    pub fn load(&mut self, key: Key, stored: Records) {
        self.slots.insert(key, Slot { entry: stored.entry(), stored, ..Slot::default() });
    }

    /// Applies the operations in order. It continues after a refusal, so that all refusals are reported.
    pub(crate) fn apply_all(&mut self, operations: &[Operation]) -> Outcome {
        let (mut outputs, mut refusals) = (Vec::new(), Vec::new());
        for (position, operation) in operations.iter().enumerate() {
            match self.apply(operation) {
                Ok(entries) => outputs.extend(entries),
                Err(refusal) => refusals.push((position, refusal)),
            }
        }
        if refusals.is_empty() { Ok(outputs) } else { Err(refusals) }
    }

    fn apply(&mut self, Operation { key, verb }: &Operation) -> Result<Vec<Output>, Refusal> {
        let shows_value = matches!(verb, Verb::Get | Verb::GetOrEmpty | Verb::GetTree);
        let output = |key: &Key, entry| Output { key: key.clone(), entry, shows_value };
        if !verb.is_on_tree() {
            let entry = self.slots.entry(key.clone()).or_default().apply(key, verb, &self.sessions)?;
            return Ok(entry.into_iter().map(|entry| output(key, entry)).collect());
        }
        let tree =
            self.slots.range_mut(key..).take_while(|(own, _)| own.as_bytes().starts_with(key.as_bytes()));
        if *verb == Verb::GetTree {
            self.read_trees.push(key.clone());
            return Ok(tree.filter_map(|(key, slot)| Some(output(key, slot.read()?))).collect());
        }
        self.deleted_trees.push(key.clone());
        tree.for_each(|(_, slot)| slot.delete());
        Ok(Vec::new())
    }
}

impl Slot {
    /// Applies an operation on one key, and returns the entry that it reports.
    fn apply(
        &mut self,
        key: &Key,
        verb: &Verb,
        sessions: &BTreeMap<String, Session>,
    ) -> Result<Option<Entry>, Refusal> {
        let name = String::from_utf8_lossy(key.as_bytes());
        let refuse = |text| Err(Refusal::Condition(text));
        // `Set` and `Delete` succeed whatever the key's state is, so they do not count as reads.
        let before =
            if matches!(verb, Verb::Set(_) | Verb::Delete) { self.entry.clone() } else { self.read() };
        let holder = before.as_ref().and_then(|entry| entry.holder.clone());
        let lock_index = before.as_ref().map_or(0, |entry| entry.lock_index);
        let is_held_by = |id: &str| before.as_ref().and_then(Entry::session) == Some(id);
        let has_index = |index: u64| before.as_ref().is_some_and(|entry| entry.modify_index == Some(index));
        match verb {
            Verb::Cas(_, index) if !(has_index(*index) || *index == 0 && before.is_none()) => {
                refuse(format!("failed to set key {name:?}, index is stale"))
            }
            // Locks are advisory, so anyone may write a held key, and the holder stays. The write resets
            // `lock_index`, which counts the holders since the last plain write.
            Verb::Set(content) | Verb::Cas(content, _) => Ok(self.write(content, 0, holder)),
            Verb::Lock(content, id) if is_held_by(id) => Ok(self.write(content, lock_index, holder)),
            Verb::Lock(content, id) => {
                let session = sessions.get(id).ok_or_else(|| Refusal::InvalidSession(id.clone()))?;
                if holder.is_some() {
                    return refuse(format!("failed to lock key {name:?}, lock is already held"));
                }
                self.new_holder = Some(session.clone());
                let lock = LockRecord { session: id.clone(), behavior: session.record.behavior };
                Ok(self.write(
                    content,
                    lock_index.saturating_add(1),
                    Some(Holder { lock, lease: session.lease }),
                ))
            }
            Verb::Unlock(_, id) if id.is_empty() => Err(Refusal::InvalidSession(String::new())),
            Verb::Unlock(content, id) if is_held_by(id) => Ok(self.write(content, lock_index, None)),
            Verb::Unlock(..) => refuse(format!(
                "failed to unlock key {name:?}, lock isn't held, or is held by another session"
            )),
            Verb::DeleteCas(index) if before.is_some() && !has_index(*index) => {
                refuse(format!("failed to delete key {name:?}, index is stale"))
            }
            Verb::Delete | Verb::DeleteCas(_) | Verb::DeleteTree => {
                self.delete();
                Ok(None)
            }
            Verb::Get if before.is_none() => refuse(format!("key {name:?} doesn't exist")),
            Verb::Get | Verb::GetTree => Ok(before),
            Verb::GetOrEmpty => Ok(before.or_else(|| Some(empty_entry()))),
            Verb::CheckIndex(_) if before.is_none() => {
                refuse(format!("failed to check index, key {name:?} doesn't exist"))
            }
            Verb::CheckIndex(index) if has_index(*index) => Ok(before),
            Verb::CheckIndex(index) => {
                refuse(format!("failed index check for key {name:?}, current modify index is not {index}"))
            }
            Verb::CheckSession(id) => {
                match before.as_ref().map(|entry| entry.session().unwrap_or_default()) {
                    None => refuse(format!("failed to check session, key {name:?} doesn't exist")),
                    Some(current) if current == id => Ok(before),
                    Some(current) => refuse(format!(
                        "failed session check for key {name:?}, current session {current:?} != {id:?}"
                    )),
                }
            }
            Verb::CheckNotExists if before.is_some() => refuse(format!("key {name:?} exists")),
            Verb::CheckNotExists => Ok(None),
        }
    }

    /// Returns the current entry, and notes that the outcome depends on it.
    fn read(&mut self) -> Option<Entry> {
        // After this transaction's own write, a read no longer depends on the stored value.
        self.is_read |= !self.is_written;
        self.entry.clone()
    }

    /// Sets the key, and returns its entry. A write that changes nothing keeps the `ModifyIndex`. Removing a
    /// TTL that another API has set is a change.
    fn write(&mut self, content: &Content, lock_index: u64, holder: Option<Holder>) -> Option<Entry> {
        let stored = self.stored.get(layout::Kind::Value);
        let is_same = |entry: &Entry| {
            (entry.flags, entry.lock_index, &entry.holder) == (content.flags, lock_index, &holder)
                && layout::bytes_of(&entry.value) == layout::bytes_of(&content.value)
                && (self.is_written || stored.is_some_and(|item| item.lease == entry.lease()))
        };
        if self.entry.as_ref().is_some_and(is_same) {
            return self.read();
        }
        // A record changes once in a revision, so a key that is deleted and set again keeps its
        // `CreateIndex`. An index of `None` stands for the revision at which this transaction will commit.
        let create_index = stored.map(|item| item.create_revision);
        let Content { value, flags } = content.clone();
        self.entry = Some(Entry { value, flags, lock_index, holder, create_index, modify_index: None });
        self.is_written = true;
        self.entry.clone()
    }

    fn delete(&mut self) {
        (self.entry, self.is_written) = (None, true);
    }
}

fn empty_entry() -> Entry {
    let value = Value::string("");
    Entry { value, flags: 0, lock_index: 0, holder: None, create_index: Some(0), modify_index: Some(0) }
}
