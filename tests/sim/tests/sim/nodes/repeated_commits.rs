//! A commit that is repeated takes effect at most once, and is reported as not applied only if that is
//! certain.

use super::txn_support::*;
use messages::api::TxRequest;
use messages::tx::TxLog;
use messages::{Failure, Reply};
use sim::hosts::Hosts;
use sim::release::Release;
use store::Value;

const UNKNOWN: Reply = Reply::Failed(Failure::CommitUnknown);
/// After this time, every commit id is forgotten.
const FORGOTTEN_MS: u64 = 125_000;

fn repeat(h: &mut Hosts, request: &TxRequest) -> Reply {
    call(h, 2, TxRequest { is_retry: true, ..request.clone() })
}

#[test]
fn a_commit_that_changed_a_value_which_its_log_omits_is_not_denied() {
    for mut h in both_rings() {
        commit(&mut h, 1, one_call(vec![put("a", Value::int(1)), put("b", Value::int(1))]));
        let mut log = open(&mut h, vec![get("a"), get("b")]);
        log.entries.values_mut().for_each(|entry| entry.value = None);
        let request = with_id(1, log, vec![delete("a"), add("b", 1)]);
        commit(&mut h, 1, request.clone());
        assert!(is_committed(&repeat(&mut h, &request)));
        assert_eq!(value(&mut h, "b"), Some(Value::int(2)));
    }
}

/// A ring at the newest feature level, and one whose upgrade is not finished.
fn rings() -> [Hosts; 2] {
    let mut unfinished = Hosts::new(1);
    unfinished.install(&[1, 2, 3], Release::Previous);
    [Hosts::ring(1, 3), unfinished.formed(3)]
}

#[test]
fn a_late_repetition_is_unknown_and_applies_nothing_although_its_keys_are_absent_again() {
    for mut h in rings() {
        let request = with_id(1, open(&mut h, vec![add("a", 1), add("b", 1)]), Vec::new());
        commit(&mut h, 1, request.clone());
        commit(&mut h, 1, one_call(vec![delete("a"), delete("b")]));
        assert!(is_committed(&repeat(&mut h, &request)));
        h.advance_ms(FORGOTTEN_MS);
        assert_eq!([repeat(&mut h, &request), repeat(&mut h, &request)], [UNKNOWN, UNKNOWN]);
        assert_eq!(value(&mut h, "a"), None);
    }
}

#[test]
fn a_commit_that_never_arrived_gets_a_certain_answer() {
    for mut h in rings() {
        commit(&mut h, 1, one_call(vec![add("a", 1), add("b", 1)]));
        let log = open(&mut h, vec![add("a", 1), add("b", 1)]);
        let winner = with_id(1, open(&mut h, vec![add("b", 1)]), Vec::new());
        assert!(is_committed(&repeat(&mut h, &winner)));
        assert!(is_conflict(&repeat(&mut h, &with_id(2, log, Vec::new()))));
    }
}

#[test]
fn a_delayed_commit_stays_fenced_but_a_slow_transaction_commits() {
    for mut h in both_rings() {
        let delayed = with_id(1, open(&mut h, vec![get("a")]), vec![add("b", 1)]);
        assert!(is_conflict(&repeat(&mut h, &delayed)));
        let log = open(&mut h, vec![get("a")]);
        commit(&mut h, 1, with_id(2, log.clone(), vec![add("c", 1)]));
        h.advance_ms(FORGOTTEN_MS);
        assert!(is_conflict(&call(&mut h, 1, delayed)));
        commit(&mut h, 1, with_id(3, log, vec![add("c", 1)]));
    }
}

#[test]
fn the_repetition_of_one_call_applies_nothing() {
    for mut h in both_rings() {
        let request = |id| with_id(id, TxLog::default(), vec![add("a", 0), add("b", 1)]);
        commit(&mut h, 1, request(1));
        assert!(is_committed(&repeat(&mut h, &request(1))));
        assert_eq!(repeat(&mut h, &request(2)), UNKNOWN);
        assert!(is_conflict(&call(&mut h, 1, request(2))));
        assert_eq!(value(&mut h, "b"), Some(Value::int(1)));
    }
}

#[test]
fn another_ring_does_not_know_the_outcome() {
    let request = with_id(1, open(&mut Hosts::ring(1, 3), vec![add("a", 1)]), Vec::new());
    let mut other = Hosts::ring(2, 3);
    assert_eq!(repeat(&mut other, &request), UNKNOWN);
    assert!(is_conflict(&call(&mut other, 1, request)));
}

#[test]
fn a_commit_that_its_repetition_has_overtaken_is_not_applied_again() {
    for mut h in both_rings() {
        let request = with_id(1, open(&mut h, vec![add("a", 1)]), Vec::new());
        assert!(is_committed(&repeat(&mut h, &request)));
        commit(&mut h, 1, one_call(vec![delete("a")]));
        h.advance_ms(FORGOTTEN_MS);
        call(&mut h, 1, request);
        assert_eq!(value(&mut h, "a"), None);
    }
}

#[test]
fn a_log_that_was_read_under_locks_gets_a_certain_answer() {
    for mut h in both_rings() {
        let read = TxRequest {
            commit: false,
            is_read_only: true,
            conflicts: 1,
            ..one_call(vec![get("a"), get("b")])
        };
        let Reply::Transacted(opened) = call(&mut h, 1, read) else { panic!("the read has failed") };
        commit(&mut h, 1, one_call(vec![add("a", 1)]));
        assert!(is_conflict(&repeat(&mut h, &with_id(1, opened.log, vec![add("a", 1)]))));
    }
}

#[test]
fn a_full_ring_confirms_a_commit() {
    let mut h =
        Hosts::with(1, dht::Config { memory_bytes_max: 4 << 20, ..sim::hosts::durable_config() }).formed(3);
    let large = |key: &str| vec![put(key, Value::bytes(&[0; 100_000]))];
    let request = with_id(1, open(&mut h, large("a")), Vec::new());
    commit(&mut h, 1, request.clone());
    assert!(
        (0..100).any(|n| call(&mut h, 1, one_call(large(&n.to_string()))) == Reply::Failed(Failure::Full))
    );
    assert!(is_committed(&repeat(&mut h, &request)));
}
