//! The stored layout, and the transactions that drafts become.

use crate::commit::transaction;
use crate::draft::{Content, Draft, Operation, Verb};
use crate::layout::{self, Behavior, Records, Session, SessionRecord};
use store::collection::{CollectionItem, CompareOperand, Op, Txn};
use store::{Key, LeaseId, Value};

/// One record in each line: key, lease and value. Stored data has these records, so never change a line.
const GOLDEN: &str = include_str!("golden/layout.txt");
const REVISION: u64 = 5;
const A: &str = "00000000-0000-0000-0000-00000000000a";
const B: &str = "00000000-0000-0000-0000-00000000000b";

fn key(name: &str) -> Key {
    Key::new(name.as_bytes())
}

fn content(value: &str, flags: u64) -> Content {
    Content { value: Value::string(value), flags }
}

fn golden_items() -> Vec<CollectionItem> {
    let item = |line: &str| {
        let [name, lease, value] = line.splitn(3, ' ').collect::<Vec<_>>().try_into().unwrap();
        let (key, lease) = (key(&name.replace("\\0", "\0")), LeaseId(lease.parse().unwrap()));
        let value = Some(Value::string(value));
        CollectionItem { key, value, create_revision: REVISION, mod_revision: REVISION, version: 1, lease }
    };
    GOLDEN.lines().map(item).collect()
}

fn sessions() -> [Session; 2] {
    let named =
        |name: &str| SessionRecord { name: name.into(), node: "n".into(), ..SessionRecord::default() };
    let (node_checks, ttl) = (vec!["serfHealth".into()], "15s".into());
    let a = SessionRecord { node_checks, ttl, lock_delay_ns: 1_500_000_000, delay_lease: 11, ..named("a") };
    let b = SessionRecord { behavior: Behavior::Delete, ..named("b") };
    [(A, a, 10), (B, b, 20)].map(|(id, record, lease)| Session {
        id: id.into(),
        record,
        lease: LeaseId(lease),
        index: REVISION,
    })
}

fn commit(items: Vec<CollectionItem>, operations: Vec<(&str, Verb)>) -> Option<Txn> {
    let mut draft = Draft { sessions: sessions().map(|s| (s.id.clone(), s)).into(), ..Draft::default() };
    Records::group(items).into_iter().for_each(|(key, records)| draft.load(key, records));
    let operations: Vec<_> =
        operations.into_iter().map(|(name, verb)| Operation { key: key(name), verb }).collect();
    draft.apply_all(&operations).unwrap();
    transaction(&draft, REVISION).inspect(|txn| assert!(txn.has_disjoint_writes(), "{txn:?}"))
}

#[test]
fn keys_and_sessions_are_written_in_the_golden_layout() {
    let operations = vec![
        ("plain", Verb::Set(content("p", 0))),
        ("flagged", Verb::Set(content("f", u64::MAX))),
        ("held", Verb::Lock(content("a", 7), A.into())),
        ("ephemeral", Verb::Lock(content("b", 0), B.into())),
        ("released", Verb::Lock(content("", 0), A.into())),
        ("released", Verb::Unlock(content("r", 0), A.into())),
    ];
    let puts = commit(Vec::new(), operations).unwrap().success.into_iter().map(|op| {
        let Op::Put(put) = op else { panic!("{op:?}") };
        (put.key, put.lease.unwrap(), put.value)
    });
    let sessions = sessions().map(|s| (layout::session_key(&s.id), s.lease, Some(layout::encode(&s.record))));
    let mut written: Vec<_> = puts.chain(sessions).collect();
    written.sort();
    assert_eq!(written, golden_items().into_iter().map(|i| (i.key, i.lease, i.value)).collect::<Vec<_>>());
}

#[test]
fn the_golden_layout_is_read_before_and_after_its_sessions_end() {
    assert_eq!(golden_items().iter().filter_map(Session::from_item).collect::<Vec<_>>(), sessions());
    let describe = |items| {
        let entries = Records::group(items).into_values().filter_map(|records| {
            let (entry, delay) =
                (records.entry()?, records.ended_holder_delay().map(|(delay, _)| delay.delay_ms));
            let (value, session) = (entry.value.as_str()?, entry.session().map_or("-", |id| &id[35..]));
            Some(format!(
                "{value} {} {} {session} {} {delay:?}",
                entry.flags, entry.lock_index, entry.modify_index?
            ))
        });
        entries.collect::<Vec<_>>()
    };
    let (flagged, plain, released) =
        ("f 18446744073709551615 0 - 5 None", "p 0 0 - 5 None", "r 0 1 - 5 None");
    assert_eq!(describe(golden_items()), ["b 0 1 b 5 None", flagged, "a 7 1 a 5 None", plain, released]);
    let ended = golden_items().into_iter().filter(|item| ![10, 20].contains(&item.lease.0)).collect();
    assert_eq!(describe(ended), [flagged, "a 7 1 - 6 Some(1500)", plain, released]);
}

#[test]
fn a_lock_or_session_that_was_copied_without_its_lease_does_not_exist() {
    let items: Vec<_> =
        golden_items().into_iter().map(|i| CollectionItem { lease: LeaseId::NONE, ..i }).collect();
    assert_eq!(items.iter().filter_map(Session::from_item).count(), 0);
    let held = Records::group(items)[&key("held")].entry().unwrap();
    assert_eq!((held.flags, held.holder), (7, None));
}

#[test]
fn only_a_write_that_depends_on_the_value_conflicts_with_another_write() {
    let compares_value = |verb| {
        let items = golden_items().into_iter().filter(|item| item.key == key("plain")).collect();
        let txn = commit(items, vec![("plain", verb)])?;
        Some(
            txn.compares
                .iter()
                .any(|c| c.span.from == key("plain") && c.target == CompareOperand::ModRevision(5)),
        )
    };
    assert_eq!(compares_value(Verb::Set(content("new", 0))), Some(false));
    assert_eq!(compares_value(Verb::Cas(content("new", 0), REVISION)), Some(true));
    assert_eq!(compares_value(Verb::Set(content("p", 0))), None, "it changes nothing");
}

#[test]
fn deleting_all_keys_spares_the_sessions_and_what_is_set_afterwards() {
    let txn =
        commit(golden_items(), vec![("", Verb::DeleteTree), ("plain", Verb::Set(content("p", 0)))]).unwrap();
    let is_deleted =
        |key: &Key| txn.success.iter().any(|op| matches!(op, Op::Delete { span, .. } if span.contains(key)));
    let keys = golden_items().into_iter().map(|item| item.key).chain([key("not loaded")]);
    let left: Vec<Key> = keys.filter(|key| !is_deleted(key)).collect();
    assert_eq!(left, [layout::session_key(A), layout::session_key(B), key("plain")]);
}

#[test]
fn a_tree_that_is_deleted_repeatedly_has_one_range_between_two_lock_delays() {
    let delayed_keys = ["a/1", "a/2", "b"].map(key).into();
    let mut draft = Draft { delayed_keys, ..Draft::default() };
    let operations =
        ["a/", "a/1", "a", "a/"].map(|name| Operation { key: key(name), verb: Verb::DeleteTree });
    draft.apply_all(&operations).unwrap();
    assert_eq!(transaction(&draft, REVISION).unwrap().success.len(), 3);
}

#[test]
fn a_session_record_keeps_its_owner() {
    let text = r#"{"name":"","node":"","node_checks":[],"ttl":"","behavior":"release","lock_delay_ns":0,"delay_lease":0,"owner":"vault"}"#;
    let record = SessionRecord { owner: Some("vault".into()), ..SessionRecord::default() };
    assert_eq!(layout::encode(&record), Value::string(text));
    assert_eq!(serde_json::from_str::<SessionRecord>(text).unwrap(), record);
}

#[test]
fn a_session_record_keeps_its_checks() {
    let text = include_str!("golden/tied-session.json").trim_end();
    assert_eq!(layout::encode(&serde_json::from_str::<SessionRecord>(text).unwrap()), Value::string(text));
}

#[test]
fn the_sessions_of_a_node_are_found_without_reading_those_of_others() {
    let spans = layout::node_sessions_spans("A");
    let is_read = |id: &str| spans.iter().any(|span| span.contains(&layout::session_key(id)));
    let own = layout::session_id("a", u128::MAX / 15);
    assert_eq!(own, "ffffffff-292c-1111-1111-111111111111", "stored sessions have this prefix");
    assert!(is_read(&own) && is_read(A));
    assert_eq!((0..1000).filter(|i| is_read(&layout::session_id(&format!("host{i}"), 0))).count(), 0);
}
