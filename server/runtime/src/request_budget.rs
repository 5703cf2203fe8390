//! Counts what a call decodes towards the node's memory budget.
//!
//! Every call runs in a [`scope`] with the reservation that already counts its bytes on the wire. Code that
//! is about to build something much larger than those bytes reserves it first, and fails the call if the
//! budget is exhausted. Reservations last until the call is answered.

use crate::json_scan::{self, Array};
use crate::memory_budget::{ConnectionQuota, MemoryBudget, Reservation};
use crate::tenant::Tenant;
use errors::Diagnostic;
use messages::Reply;
use messages::collections::QueryData;
use proto::client_api::{CONFLICT_VALUE_BYTES_MAX, wire_tree_bytes};
use std::sync::Arc;
use store::collection::{CollectionItem, RevisionEvents, TxnOpResult, TxnResult};

/// A text request is copied this often after it was received: into one buffer, into parsed strings, and into a value.
const TEXT_COPIES: usize = 3;
/// The futures, buffers and subscriptions of a call that waits for changes.
const WAITING_CALL_BYTES: usize = 12 << 10;

struct CallBudget {
    reservation: Reservation,
    /// Whether values in the core's replies become trees of `kvnode.v1.Value`. Other protocols write them without a tree.
    builds_value_trees: bool,
}

tokio::task_local! {
    static CALL: CallBudget;
}

/// Runs a call whose allocations are added to `reservation`.
pub fn scope<F: Future>(
    reservation: Reservation,
    builds_value_trees: bool,
    call: F,
) -> impl Future<Output = F::Output> {
    CALL.scope(CallBudget { reservation, builds_value_trees }, call)
}

/// Runs a decoder with a budget of its own, outside of any node.
pub fn with_limit<T>(bytes: usize, decode: impl FnOnce() -> T) -> T {
    let budget = Arc::new(MemoryBudget::default());
    // A connection gets half.
    budget.set(2 * bytes, 0);
    let reservation = ConnectionQuota::new(&budget).force_reserve(1);
    CALL.sync_scope(CallBudget { reservation, builds_value_trees: false }, decode)
}

/// Counts what the current call's connection reserves from now on to a tenant.
pub fn charge_to(tenant: Option<Tenant>) {
    // The node's own requests run outside of any call.
    let _ = CALL.try_with(|call| call.reservation.charge_to(tenant));
}

/// Reserves memory for decoding the current call's request.
pub fn reserve(bytes: usize) -> Result<(), Diagnostic> {
    if bytes == 0 {
        return Ok(());
    }
    // The node's own requests run outside of any call.
    CALL.try_with(|call| call.reservation.grow(bytes)).unwrap_or(Ok(()))
}

/// Reserves memory for a call that waits without a deadline, such as one for a lock.
pub fn reserve_wait() -> Result<(), Diagnostic> {
    reserve(WAITING_CALL_BYTES)
}

/// The same for the task behind a stream, which outlives its call and must keep the reservation.
pub fn reserve_stream(budget: &Arc<MemoryBudget>) -> Result<Reservation, Diagnostic> {
    // On its connection's quota, one open stream would halve the largest request and response of that connection.
    let reservation = ConnectionQuota::new(budget).new_reservation();
    reservation.charge_to(CALL.try_with(|call| call.reservation.tenant()).ok().flatten());
    reservation.grow(WAITING_CALL_BYTES).map(|()| reservation)
}

/// Reserves memory for the copies of a request in a text encoding.
pub fn reserve_text(bytes: usize) -> Result<(), Diagnostic> {
    reserve(if bytes < json_scan::SCANNED_BYTES_MIN { 0 } else { bytes.saturating_mul(TEXT_COPIES) })
}

/// Scans a JSON text: the memory for its trees, and the length of the longest array for which `is_limited` holds.
pub fn scan_json(text: &[u8], is_limited: impl Fn(&Array<'_>) -> bool) -> (usize, usize) {
    if text.len() < json_scan::SCANNED_BYTES_MIN {
        return (0, 0);
    }
    let mut longest = 0;
    let tree_bytes = json_scan::tree_bytes(text, |array| {
        if is_limited(&array) {
            longest = longest.max(array.elements);
        }
    });
    (tree_bytes, longest)
}

/// Reserves memory for building the current call's response.
pub fn reserve_response(bytes: usize) -> Result<(), Diagnostic> {
    CALL.try_with(|call| call.reservation.grow_for_response(bytes)).unwrap_or(Ok(()))
}

/// Reserves memory for turning `reply` into the current call's response.
pub(crate) fn reserve_reply(reply: &Reply) -> Result<(), Diagnostic> {
    let reserve = |call: &CallBudget| match call.builds_value_trees {
        true => call.reservation.grow_for_response(reply_tree_bytes(reply)),
        false => Ok(()),
    };
    CALL.try_with(reserve).unwrap_or(Ok(()))
}

/// The memory for the lists and objects of a reply as `kvnode.v1.Value`.
pub fn reply_tree_bytes(reply: &Reply) -> usize {
    let reply = reply.without_age();
    if let Reply::Value { value, .. } = reply {
        value.as_ref().map_or(0, wire_tree_bytes)
    } else if let Reply::Refused { value, .. } = reply {
        value.iter().filter(|v| v.as_bytes().len() <= CONFLICT_VALUE_BYTES_MAX).map(wire_tree_bytes).sum()
    } else if let Reply::Keys(page) = reply {
        page.keys.iter().flat_map(|k| &k.value).map(wire_tree_bytes).sum()
    } else if let Reply::Transacted(done) = reply {
        done.results.iter().map(reply_tree_bytes).sum()
    } else if let Reply::Edited(edited) = reply {
        edited.iter().flat_map(|e| &e.txn).map(txn_tree_bytes).sum()
    } else if let Reply::Queried(queried) = reply
        && let Ok(queried) = queried.as_ref()
        && let QueryData::Page(page) = &queried.data
    {
        items_tree_bytes(&page.items)
    } else {
        0
    }
}

/// The same for the events of a watch.
pub fn revision_tree_bytes(revision: &RevisionEvents) -> usize {
    revision.events.iter().map(|e| items_tree_bytes([&e.current]) + items_tree_bytes(&e.previous)).sum()
}

fn txn_tree_bytes(txn: &TxnResult) -> usize {
    let result_bytes = |done: &TxnOpResult| match done {
        TxnOpResult::Range(ranged) => items_tree_bytes(&ranged.items),
        TxnOpResult::Put { previous: before } => items_tree_bytes(before),
        TxnOpResult::Deleted { previous: before, .. } => items_tree_bytes(before),
        TxnOpResult::Txn(nested) => txn_tree_bytes(nested),
    };
    txn.results.iter().map(result_bytes).sum()
}

fn items_tree_bytes<'a>(items: impl IntoIterator<Item = &'a CollectionItem>) -> usize {
    items.into_iter().flat_map(|item| &item.value).map(wire_tree_bytes).sum()
}
