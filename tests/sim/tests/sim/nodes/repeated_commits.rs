//! A commit that is repeated takes effect at most once, and is reported as not applied only if that is certain.

use super::txn_support::*;
use messages::Reply;
use messages::api::TxRequest;
use sim::hosts::Hosts;
use store::Value;

fn repeat(h: &mut Hosts, request: &TxRequest) -> Reply {
    call(h, 2, TxRequest { is_retry: true, ..request.clone() })
}

#[test]
fn a_commit_that_changed_a_value_which_its_log_omits_is_not_denied() {
    let mut h = Hosts::ring(1, 3);
    commit(&mut h, 1, one_call(vec![put("a", Value::int(1)), put("b", Value::int(1))]));
    let mut log = open(&mut h, vec![get("a"), get("b")]);
    log.entries.values_mut().for_each(|entry| entry.value = None);
    let request = with_id(1, log, vec![delete("a"), add("b", 1)]);
    commit(&mut h, 1, request.clone());
    assert!(!is_conflict(&repeat(&mut h, &request)));
    assert_eq!(value(&mut h, "b"), Some(Value::int(2)));
}
