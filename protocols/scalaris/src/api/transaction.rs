//! Applies one request list of a transaction to its log, as a pure function of the values read.
//!
//! Concurrency control is optimistic: nothing is locked before the commit. An operation sees earlier writes
//! of its transaction. A key that was only read is read again; if it has changed, the client gets the current
//! value and the key's entry in the log is marked as *failed*. So is the entry of an edit or a partial read
//! that does not succeed. A log with a failed entry can no longer commit.
//!
//! An *edit* here is any operation that writes. `AddDelOnList` and `AddOnNumber` hold `None` if the client's
//! parameter has the wrong type. A key's *present* value is the transaction's own write, or else the stored
//! one.
//!
//! Source: `docs/reference/scalaris.md`; Scalaris, `src/transactions/rdht_tx*.erl`.

use crate::api::lists::{self, Equality};
use crate::api::log::{Entry, Log};
use crate::api::operation::{Edit, Operation, Outcome, Request};
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, ChangeRefusal, Condition, Record, Value};

/// The maximum total size of the lists that one request list edits. A list counts once per edit.
pub const EDITED_BYTES_MAX: usize = 64 << 20;
/// The encoded size of one character of a string as a list element: type, length and number.
const CHARACTER_BYTES: usize = 3;

/// A request list edits more than [`EDITED_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lists of more than {EDITED_BYTES_MAX} bytes are edited, each counted as often as it is edited")]
pub struct EditLimitExceeded;

/// The result of reading a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Read {
    /// The key's value, if it exists, and its version.
    State {
        /// The value.
        value: Option<Value>,
        /// The version.
        version: u64,
    },
    /// The read timed out.
    Timeout,
}

/// The keys that must be read before `requests` can be executed on `log`.
pub fn keys_to_read(log: &Log, requests: &[Request]) -> BTreeSet<String> {
    let is_written = |key: &str| log.entries.get(key).is_some_and(|e| e.write.is_some());
    let keys = requests.iter().filter_map(|r| match r {
        Request::Operation(key, _) if !is_written(key) => Some(key.clone()),
        Request::Operation(..) | Request::Commit => None,
    });
    keys.collect()
}

/// The keys whose values `requests` need. For keys that are only written, existence is enough.
pub fn keys_needing_values(requests: &[Request]) -> BTreeSet<&str> {
    let keys = requests.iter().filter_map(|r| match r {
        Request::Operation(_, Operation::Edit(Edit::Write(_))) | Request::Commit => None,
        Request::Operation(key, _) => Some(key.as_str()),
    });
    keys.collect()
}

/// Whether a commit occurs before the last request.
pub fn is_commit_misplaced(requests: &[Request]) -> bool {
    requests.iter().rev().skip(1).any(|r| *r == Request::Commit)
}

/// Whether the last request is a commit.
pub fn commits(requests: &[Request]) -> bool {
    requests.last() == Some(&Request::Commit)
}

/// Returns the operation of a transaction that is just one operation and its commit, and so needs no log.
pub fn single<'a>(log: &Log, requests: &'a [Request]) -> Option<(&'a str, &'a Operation)> {
    match requests {
        [Request::Operation(key, operation), Request::Commit] if log.entries.is_empty() => {
            Some((key, operation))
        }
        _ => None,
    }
}

/// The outcomes for a list with a misplaced commit. Nothing is executed, so reads find nothing and edits
/// report success. But the commit aborts, and every key is marked as failed.
pub fn refuse(log: &mut Log, requests: &[Request]) -> Vec<Outcome> {
    let outcomes = requests.iter().map(|r| match r {
        Request::Operation(key, operation) => {
            log.entries.entry(key.clone()).or_default();
            match operation {
                Operation::Read | Operation::ReadPart(_) => Outcome::NotFound,
                Operation::Edit(_) => Outcome::Ok,
            }
        }
        Request::Commit => Outcome::Abort(Vec::new()),
    });
    let outcomes = outcomes.collect();
    log.entries.values_mut().for_each(|e| e.is_failed = true);
    outcomes
}

/// Executes the operations of `requests` on `log`; one outcome for each, none for the commit.
///
/// # Errors
///
/// [`EditLimitExceeded`], after which the log must be discarded.
pub fn execute(
    log: &mut Log,
    requests: &[Request],
    mut reads: BTreeMap<String, Read>,
    value_bytes_max: usize,
    equality: Equality,
) -> Result<Vec<Outcome>, EditLimitExceeded> {
    let values = record_reads(log, &mut reads);
    let mut state = State { log, values, value_bytes_max, equality };
    let mut edited_bytes = 0usize;
    let operations = requests.iter().filter_map(|r| match r {
        Request::Operation(key, operation) => Some((key, operation)),
        Request::Commit => None,
    });
    let outcomes = operations.map(|(key, operation)| {
        edited_bytes = edited_bytes.saturating_add(state.edited_bytes(key, operation));
        if edited_bytes > EDITED_BYTES_MAX {
            return Err(EditLimitExceeded);
        }
        Ok(state.step(key, operation))
    });
    outcomes.collect()
}

/// Records the reads in the log and returns their values. A key whose read timed out is omitted.
fn record_reads(log: &mut Log, reads: &mut BTreeMap<String, Read>) -> BTreeMap<String, Option<Value>> {
    let mut values = BTreeMap::new();
    for (key, read) in core::mem::take(reads) {
        match read {
            Read::State { value, version } => {
                let seen = Entry { version, exists: value.is_some(), ..Entry::default() };
                let e = log.entries.entry(key.clone()).or_insert_with(|| seen.clone());
                // The versions of a key that is missing both times are not compared.
                let is_same = e.exists == seen.exists && (e.version == version || !e.exists);
                if !is_same {
                    *e = Entry { is_failed: true, ..seen };
                }
                values.insert(key, value);
            }
            Read::Timeout => log.entries.entry(key).or_default().is_failed = true,
        }
    }
    values
}

struct State<'a> {
    log: &'a mut Log,
    /// The values that were read, with `None` for a missing key. A key whose read timed out has no entry.
    values: BTreeMap<String, Option<Value>>,
    value_bytes_max: usize,
    equality: Equality,
}

impl State<'_> {
    /// The size in bytes of the list that an operation edits, or 0.
    fn edited_bytes(&self, key: &str, operation: &Operation) -> usize {
        let Operation::Edit(edit @ Edit::AddDelOnList(Some((add, remove)))) = operation else { return 0 };
        let change = Change::AddDelOnList { add: add.clone(), remove: remove.clone() };
        let own = self.log.entries.get(key).and_then(|e| e.write.as_ref());
        match own.or_else(|| self.values.get(key)?.as_ref()) {
            Some(text) if is_text_edited(edit, text) => text_bytes(text) + change.edited_bytes(None),
            present => change.edited_bytes(present),
        }
    }

    fn step(&mut self, key: &str, operation: &Operation) -> Outcome {
        let entry = self.log.entries.entry(key.to_owned()).or_default();
        let present = match (&entry.write, self.values.get(key)) {
            (Some(own), _) => Some(own.clone()),
            (None, Some(read)) => read.clone(),
            (None, None) => return Outcome::Timeout,
        };
        let edit = match operation {
            Operation::Read => return present.map_or(Outcome::NotFound, Outcome::Value),
            Operation::ReadPart(part) => {
                let outcome = present.map_or(Outcome::NotFound, |list| lists::read_part(&list, *part));
                entry.is_failed |= !matches!(outcome, Outcome::Part { .. });
                return outcome;
            }
            Operation::Edit(edit) => edit,
        };
        let (outcome, write) = apply(edit, key, present, self.value_bytes_max, self.equality);
        entry.is_failed |= outcome != Outcome::Ok;
        if write.is_some() {
            // After a plain write in this transaction, the key has no TTL that a later edit could keep.
            entry.keeps_ttl = edit.keeps_ttl() && (entry.write.is_none() || entry.keeps_ttl);
            entry.write = write;
        }
        outcome
    }
}

/// Applies an edit to a key's value. Returns the outcome and the value to write.
fn apply(
    edit: &Edit,
    key: &str,
    present: Option<Value>,
    value_bytes_max: usize,
    equality: Equality,
) -> (Outcome, Option<Value>) {
    let change = match change(edit) {
        Ok(change) => change,
        Err(outcome) => return (outcome, None),
    };
    match evaluate(edit, change, present.as_ref(), value_bytes_max, equality) {
        store::ChangeOutcome::Write(write) => (Outcome::Ok, write),
        store::ChangeOutcome::Unchanged => (Outcome::Ok, None),
        store::ChangeOutcome::Refused(r) => (refused(edit, &r, present, key), None),
    }
}

/// Converts an edit to a store change, or to its outcome if its parameters have the wrong type.
pub fn change(edit: &Edit) -> Result<Change, Outcome> {
    match edit {
        Edit::Write(value) => Ok(Change::Put { value: value.clone(), condition: Condition::Always }),
        Edit::AddDelOnList(Some((add, remove))) => {
            Ok(Change::AddDelOnList { add: add.clone(), remove: remove.clone() })
        }
        Edit::AddDelOnList(None) => Err(Outcome::NotAList),
        Edit::AddOnNumber(Some(by)) => Ok(Change::AddOnNumber { by: by.clone() }),
        Edit::AddOnNumber(None) => Err(Outcome::NotANumber),
        Edit::TestAndSet { old, new } => Ok(Change::TestAndSet { old: old.clone(), new: new.clone() }),
    }
}

/// Maps a refusal of the store to the client's outcome.
pub fn refused(edit: &Edit, refusal: &ChangeRefusal, present: Option<Value>, key: &str) -> Outcome {
    match refusal {
        ChangeRefusal::NotFound => Outcome::NotFound,
        ChangeRefusal::ValueDiffers => present.map_or(Outcome::NotFound, Outcome::KeyChanged),
        ChangeRefusal::WrongType { .. } => match edit {
            Edit::AddDelOnList(_) => Outcome::NotAList,
            Edit::Write(_) | Edit::AddOnNumber(_) | Edit::TestAndSet { .. } => Outcome::NotANumber,
        },
        ChangeRefusal::Exists
        | ChangeRefusal::VersionDiffers
        | ChangeRefusal::Locked
        | ChangeRefusal::Patch(_)
        | ChangeRefusal::NotFinite
        | ChangeRefusal::TooLarge { .. } => Outcome::Abort(vec![key.to_owned()]),
    }
}

/// Whether an edit treats a stored string as a list of characters, which is what strings are in Scalaris.
pub fn is_text_edited(edit: &Edit, stored: &Value) -> bool {
    matches!(edit, Edit::AddDelOnList(Some(_))) && stored.type_name() == "string"
}

/// Estimates the size of a string as a list of characters.
pub fn text_bytes(text: &Value) -> usize {
    text.as_bytes().len().saturating_mul(CHARACTER_BYTES)
}

/// The number of bytes to convert for the strings in `reads` that `requests` treat as lists.
pub fn text_list_bytes(requests: &[Request], reads: &BTreeMap<String, Read>) -> usize {
    let of = |r: &Request| {
        if let Request::Operation(key, operation) = r
            && let Some(Read::State { value: Some(value), .. }) = reads.get(key)
            && value.type_name() == "string"
            && matches!(operation, Operation::ReadPart(_) | Operation::Edit(Edit::AddDelOnList(Some(_))))
        {
            return text_bytes(value);
        }
        0
    };
    requests.iter().map(of).sum()
}

/// Evaluates `change`, which is that of `edit`, with Scalaris' semantics: a string is a list of characters.
pub(super) fn evaluate(
    edit: &Edit,
    change: Change,
    present: Option<&Value>,
    value_bytes_max: usize,
    equality: Equality,
) -> store::ChangeOutcome {
    let value = present.map(|v| {
        if is_text_edited(edit, v) { lists::characters(v.as_str().unwrap_or_default()) } else { v.clone() }
    });
    equality
        // `resolve` rewrites the compared values into the forms in which they are stored. The change has no
        // condition on the version, so the record's 0 is unused.
        .resolve(change, value.as_ref())
        .into_safe_update()
        .apply(&Record { version: 0, value }, value_bytes_max)
}
