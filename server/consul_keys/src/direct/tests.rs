//! Direct writes compared with drafts, on the real state machine.

use super::*;
use crate::commit;
use crate::draft::Draft;
use crate::layout::{Behavior, Records, Session, SessionRecord};
use proptest::prelude::*;
use store::collection::{CollectionItem, PageBudget, RangeQuery};
use store::{Action, Command, CommandResult, SessionSeq, Value};

const LEASE: LeaseId = LeaseId(1);

/// The name of the collection and of its only key.
fn name() -> Key {
    Key::new(b"k")
}

struct Replica(store::Records);

impl Replica {
    fn new() -> Replica {
        let mut records = store::Records::default();
        records.apply(1, &Command::OpenSession { gateway: ring::NodeId(1), nonce: 1 });
        Replica(records)
    }

    fn edit(&mut self, index: u64, edit: CollectionEdit) -> Option<TxnResult> {
        let seq = SessionSeq { session: 1, seq: index, acked_up_to: 0 };
        let result =
            self.0.apply(index, &Command::Execute { seq, action: Action::Edit { collection: name(), edit } });
        let CommandResult::Edited(edited) = result else { panic!("{result:?}") };
        edited.ok()?.txn
    }

    fn replace_session(&mut self, index: u64, behavior: Behavior) {
        self.edit(index, CollectionEdit::Revoke { lease: LEASE });
        self.edit(index + 1, CollectionEdit::Grant { lease: LEASE, ttl_s: 1 });
        let record = layout::encode(&SessionRecord { behavior, ..SessionRecord::default() });
        self.apply(index + 2, put(layout::session_key("s"), Some(record), LEASE));
    }

    fn apply(&mut self, index: u64, op: Op) {
        self.edit(index, CollectionEdit::Txn(Txn::unconditional(op)));
    }

    fn items(&self) -> Vec<CollectionItem> {
        let whole = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        self.0.collections().get(&name()).page(&RangeQuery::of(KeyRange::all()), whole).unwrap().items
    }

    fn records(&self) -> Records {
        Records::group(self.items()).remove(&name()).unwrap_or_default()
    }

    fn by_draft(&mut self, index: u64, operation: &Operation) -> bool {
        let sessions =
            self.items().iter().filter_map(Session::from_item).map(|s| (s.id.clone(), s)).collect();
        let mut draft = Draft { sessions, ..Draft::default() };
        draft.load(name(), self.records());
        let is_done = draft.apply_all(core::slice::from_ref(operation)).is_ok();
        if let Some(txn) = commit::transaction(&draft, index - 1) {
            assert!(self.edit(index, CollectionEdit::Txn(txn)).unwrap().succeeded);
        }
        is_done
    }

    fn directly(&mut self, index: u64, operation: &Operation) -> Option<bool> {
        let txn = transaction(operation).inspect(|txn| assert!(txn.has_disjoint_writes()))?;
        outcome(&operation.verb, &self.edit(index, CollectionEdit::Txn(txn)).unwrap())
    }
}

#[test]
fn writes_of_a_key_without_a_holder_need_no_draft() {
    let (mut replica, content) =
        (Replica::new(), |value, flags| Content { value: Value::string(value), flags });
    let verbs =
        [Verb::Cas(content("a", 0), 0), Verb::Set(content("b", 7)), Verb::Set(content("b", 7)), Verb::Delete];
    for (index, verb) in (2..).zip(verbs) {
        assert_eq!(replica.directly(index, &Operation { key: name(), verb }), Some(true), "{index}");
    }
}

#[test]
fn a_write_of_the_same_value_removes_the_lease_that_another_api_has_set() {
    let (mut replica, value) = (Replica::new(), Value::string("a"));
    replica.replace_session(2, Behavior::Release);
    replica.apply(5, put(name(), Some(value.clone()), LEASE));
    let operation = Operation { key: name(), verb: Verb::Set(Content { value, flags: 0 }) };
    assert_eq!(replica.directly(6, &operation), Some(true));
    replica.replace_session(7, Behavior::Release);
    assert!(replica.records().entry().is_some());
}

proptest! {
    #[test]
    fn a_direct_write_has_the_effect_of_a_draft(steps in prop::collection::vec((0..12, 0..3_usize, 0..3_u64), 60)) {
        let mut both = [Replica::new(), Replica::new()];
        both.iter_mut().for_each(|replica| replica.replace_session(2, Behavior::Release));
        for (index, (kind, value, flags)) in (10..).step_by(10).zip(steps) {
            let content = Content { value: Value::string(["", "a", "\0"][value]), flags };
            let current = both[0].records().entry().and_then(|entry| entry.modify_index).unwrap_or(0);
            let verb = match kind {
                0..=2 => Verb::Set(content),
                3 => Verb::Cas(content, current),
                4 => Verb::Cas(content, current.saturating_sub(1)),
                5 => Verb::Cas(content, 0),
                6 => Verb::Delete,
                7 => Verb::Lock(content, "s".into()),
                8 => Verb::Unlock(content, "s".into()),
                9 => {
                    // Another API writes or deletes the value.
                    let null = put(name(), Some(Value::encode(&store::Data::Null)), LeaseId::NONE);
                    let leased = put(name(), Some(content.value), LEASE);
                    let op = match flags {
                        0 => delete(KeyRange::one(name())),
                        1 => null,
                        _ => leased,
                    };
                    both.iter_mut().for_each(|replica| replica.apply(index, op.clone()));
                    continue;
                }
                _ => {
                    let behavior = if flags == 0 { Behavior::Delete } else { Behavior::Release };
                    both.iter_mut().for_each(|replica| replica.replace_session(index, behavior));
                    continue;
                }
            };
            let ([direct, drafted], operation) = (&mut both, Operation { key: name(), verb });
            match direct.directly(index, &operation) {
                Some(is_done) => prop_assert_eq!(is_done, drafted.by_draft(index, &operation)),
                None => prop_assert_eq!(direct.by_draft(index + 1, &operation), drafted.by_draft(index + 1, &operation)),
            }
            prop_assert_eq!(direct.items(), drafted.items());
        }
    }
}
