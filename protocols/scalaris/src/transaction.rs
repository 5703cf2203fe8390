//! Applies one step of a transaction to its log, as a pure function of the values read.
//!
//! Concurrency control is optimistic: nothing is locked before the commit. An operation sees earlier writes of its
//! transaction. A key that was only read is read again; if it has changed, the client gets the current value and
//! the transaction can no longer commit.
//!
//! Source: `docs/scalaris.md`; Scalaris, `src/transactions/rdht_tx*.erl`.

use crate::call::{Edit, Operation, Request};
use crate::log::{Entry, Log};
use crate::outcome::Outcome;
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, ChangeRefusal, Condition, Data, Record, Value};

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

/// The outcomes for a list with a misplaced commit. Marks every key as failed, without reading the store.
pub fn refuse(log: &mut Log, requests: &[Request]) -> Vec<Outcome> {
    let outcomes = requests.iter().map(|r| match r {
        Request::Operation(key, operation) => {
            log.entries.entry(key.clone()).or_default();
            match operation {
                Operation::Read => Outcome::NotFound,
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
) -> Result<Vec<Outcome>, EditLimitExceeded> {
    let values = record_reads(log, &mut reads);
    let mut state = State { log, values, value_bytes_max };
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
        let entry = log.entries.get_mut(&key);
        match read {
            Read::State { value, version } => {
                let seen = Entry { version, exists: value.is_some(), ..Entry::default() };
                match entry {
                    Some(e) => {
                        let is_same = e.exists == seen.exists && (e.version == version || !e.exists);
                        if !is_same {
                            *e = Entry { is_failed: true, ..seen };
                        }
                    }
                    None => {
                        log.entries.insert(key.clone(), seen);
                    }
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
    values: BTreeMap<String, Option<Value>>,
    value_bytes_max: usize,
}

impl State<'_> {
    /// The length of the list that an operation edits.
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
            Operation::Edit(edit) => edit,
        };
        let (outcome, write) = apply(edit, key, present, entry.version, self.value_bytes_max);
        entry.is_failed |= outcome != Outcome::Ok;
        if write.is_some() {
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
    version: u64,
    value_bytes_max: usize,
) -> (Outcome, Option<Value>) {
    let change = match change(edit) {
        Ok(change) => change,
        Err(outcome) => return (outcome, None),
    };
    let value = present.map(|v| if is_text_edited(edit, &v) { characters(&v) } else { v });
    let record = Record { version, value };
    match change.apply(&record, value_bytes_max) {
        store::ChangeOutcome::Write(write) => (Outcome::Ok, write),
        store::ChangeOutcome::Unchanged => (Outcome::Ok, None),
        store::ChangeOutcome::Refused(r) => (refused(edit, &r, record.value, key), None),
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

/// The number of bytes to convert for the strings in `reads` that `requests` edit as lists.
pub fn edited_text_bytes(requests: &[Request], reads: &BTreeMap<String, Read>) -> usize {
    let of = |r: &Request| {
        if let Request::Operation(key, Operation::Edit(edit)) = r
            && let Some(Read::State { value: Some(value), .. }) = reads.get(key)
            && is_text_edited(edit, value)
        {
            return text_bytes(value);
        }
        0
    };
    requests.iter().map(of).sum()
}

fn characters(text: &Value) -> Value {
    let characters = text.as_str().unwrap_or_default().chars();
    Value::encode(&Data::List(characters.map(|c| Data::Int(u32::from(c).into())).collect()))
}

/// Applies a list change to a stored string.
pub fn edit_text(
    change: &Change,
    text: &Value,
    version: u64,
    value_bytes_max: usize,
) -> store::ChangeOutcome {
    let record = Record { version, value: Some(characters(text)) };
    change.apply(&record, value_bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{Call, Page, call};
    use crate::json::parse;

    /// A store of one node, and the versions it gives.
    #[derive(Default)]
    struct Store {
        records: BTreeMap<String, (Value, u64)>,
        n: u64,
    }

    impl Store {
        fn put(&mut self, key: &str, value: Value) {
            self.n += 1;
            self.records.insert(key.to_owned(), (value, self.n));
        }

        fn reads(&self, log: &Log, list: &[Request]) -> BTreeMap<String, Read> {
            let read = |key: String| {
                let (value, version) =
                    self.records.get(&key).cloned().map_or((None, 0), |(v, n)| (Some(v), n));
                (key, Read::State { value, version })
            };
            keys_to_read(log, list).into_iter().map(read).collect()
        }
    }

    fn list(text: &str) -> Vec<Request> {
        let params = parse(&format!("[{text}]")).expect("JSON");
        let crate::json::Json::Array(params) = params else { panic!("an array") };
        match call(Page::Tx, "req_list", &params) {
            Ok(Call::ReqList(_, requests)) => requests,
            other => panic!("{other:?}"),
        }
    }

    fn run(store: &Store, log: &mut Log, text: &str) -> String {
        let requests = list(text);
        let reads = store.reads(log, &requests);
        let outcomes = execute(log, &requests, reads, 1 << 20).expect("within the edit limit");
        let texts: Vec<String> = outcomes.iter().map(|o| o.json().expect("is shown").write()).collect();
        texts.join(" ")
    }

    #[test]
    fn own_writes_are_seen_and_the_version_stays_that_of_the_first_read() {
        let (mut store, mut log) = (Store::default(), Log::default());
        store.put("a", Value::int(1));
        let out = run(
            &store,
            &mut log,
            r#"[{"read":"a"},{"write":{"a":{"type":"as_is","value":2}}},{"add_on_nr":{"a":3}},{"read":"a"}]"#,
        );
        assert_eq!(
            out,
            r#"{"status":"ok","value":{"type":"as_is","value":1}} {"status":"ok"} {"status":"ok"} {"status":"ok","value":{"type":"as_is","value":5}}"#
        );
        store.put("a", Value::int(7));
        assert_eq!(
            run(&store, &mut log, r#"[{"read":"a"}]"#),
            r#"{"status":"ok","value":{"type":"as_is","value":5}}"#
        );
        let entry = Entry { version: 1, exists: true, is_failed: false, write: Some(Value::int(5)) };
        assert_eq!(log.entries.get("a"), Some(&entry));
    }

    #[test]
    fn a_key_that_changed_since_it_was_read_shows_its_new_value_and_dooms_the_transaction() {
        let (mut store, mut log) = (Store::default(), Log::default());
        store.put("a", Value::int(1));
        run(&store, &mut log, r#"[{"read":"a"},{"read":"b"}]"#);
        store.put("a", Value::int(2));
        assert_eq!(
            run(&store, &mut log, r#"[{"read":"a"},{"read":"b"}]"#),
            r#"{"status":"ok","value":{"type":"as_is","value":2}} {"status":"fail","reason":"not_found"}"#
        );
        assert_eq!(log.failed_keys(), ["a"]);
    }

    #[test]
    fn a_failed_operation_dooms_its_key_and_a_missing_key_does_not() {
        let (mut store, mut log) = (Store::default(), Log::default());
        store.put("s", Value::bytes(b"x"));
        let out = run(
            &store,
            &mut log,
            r#"[{"read":"m"},{"add_on_nr":{"s":1}},{"add_del_on_list":{"key":"s","add":[],"del":[]}},
                {"test_and_set":{"key":"n","old":1,"new":2}},{"test_and_set":{"key":"s","old":1,"new":{"type":"as_is","value":3}}},
                {"add_on_nr":{"t":"1"}}]"#,
        );
        assert_eq!(
            out,
            r#"{"status":"fail","reason":"not_found"} {"status":"fail","reason":"not_a_number"} {"status":"fail","reason":"not_a_list"} {"status":"fail","reason":"not_found"} {"status":"fail","reason":"key_changed","value":{"type":"as_bin","value":"eA=="}} {"status":"fail","reason":"not_a_number"}"#
        );
        assert_eq!(log.failed_keys(), ["n", "s", "t"]);
    }

    #[test]
    fn lists_are_edited_as_scalaris_edits_them_and_texts_are_lists() {
        let (mut store, mut log) = (Store::default(), Log::default());
        store.put("s", Value::string("hello"));
        let out = run(
            &store,
            &mut log,
            r#"[{"add_del_on_list":{"key":"l","add":["b","b","c"],"del":["b","zz"]}},{"read":"l"},
                {"add_del_on_list":{"key":"s","add":["z"],"del":[]}},{"read":"s"},{"add_del_on_list":{"key":"e","add":[],"del":[]}},{"read":"e"}]"#,
        );
        assert_eq!(
            out,
            r#"{"status":"ok"} {"status":"ok","value":{"type":"as_is","value":["b","c"]}} {"status":"ok"} {"status":"ok","value":{"type":"as_is","value":["z",104,101,108,108,111]}} {"status":"ok"} {"status":"ok","value":{"type":"as_is","value":[]}}"#
        );
    }

    #[test]
    fn edited_bytes_per_call_are_limited() {
        let edit = r#"{"add_del_on_list":{"key":"l","add":[],"del":[]}}"#;
        let edits = |n: usize| list(&format!("[{}]", vec![edit; n].join(",")));
        let run = |value: &Value, n: usize| {
            let (mut store, mut log, requests) = (Store::default(), Log::default(), edits(n));
            store.put("l", value.clone());
            let reads = store.reads(&log, &requests);
            execute(&mut log, &requests, reads, usize::MAX).map(|outcomes| outcomes.len())
        };
        let long = Value::encode(&Data::List(vec![Data::Bytes(vec![0; 8 << 20])]));
        assert_eq!(run(&long, 7), Ok(7));
        assert_eq!(run(&long, 8), Err(EditLimitExceeded));
        // A text counts as the list that it becomes.
        assert_eq!(run(&Value::string(&"x".repeat(22 << 20)), 1), Err(EditLimitExceeded));
    }

    #[test]
    fn a_read_timeout_fails_the_key() {
        let mut log = Log::default();
        let requests = list(r#"[{"read":"a"},{"write":{"a":{"type":"as_is","value":2}}}]"#);
        let reads = BTreeMap::from([("a".to_owned(), Read::Timeout)]);
        let out = execute(&mut log, &requests, reads, 1 << 20).expect("within the edit limit");
        assert_eq!(out, [Outcome::Timeout, Outcome::Timeout]);
        assert_eq!(log.failed_keys(), ["a"]);
    }

    #[test]
    fn a_commit_before_the_end_refuses_the_list() {
        let mut log = Log::default();
        let requests = list(r#"[{"read":"a"},{"commit":1},{"write":{"b":{"type":"as_is","value":2}}}]"#);
        assert!(is_commit_misplaced(&requests) && !commits(&requests));
        assert_eq!(refuse(&mut log, &requests), [Outcome::NotFound, Outcome::Abort(Vec::new()), Outcome::Ok]);
        assert_eq!(log.failed_keys(), ["a", "b"]);
    }

    #[test]
    fn malformed_list_entries_are_ignored() {
        assert_eq!(list(r#"[1,"commit",{},{"read":"a","write":"b"},{"commit":null}]"#), [Request::Commit]);
    }
}
