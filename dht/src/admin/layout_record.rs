//! Reads and writes the record that holds the ring's layout.
//!
//! The record is one key in a hidden collection with the ring's settings. To change the layout,
//! `node::layout` runs the operation from `read`, decodes its result into a `LayoutRecord`, and runs the
//! operation from `LayoutRecord::replace`. That is a compare-and-swap, so concurrent changes cannot overwrite
//! each other.

use crate::context::Context;
use crate::gateway::GatewayOp;
use crate::replication::Replicas;
use messages::collections::Query;
use ring::PartitionId;
use ring::layout::Layout;
use store::collection::{
    Compare, CompareOperand, KeyRange, Op, Put, RangeQuery, Relation, Txn, TxnOpResult, TxnResult,
};
use store::key::{LAYOUT_KEY, RING_COLLECTION};
use store::{Action, CollectionEdit, Key, LeaseId, Value};

/// The record as an operation has read it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LayoutRecord {
    /// `None` if the layout was never changed since the ring was created.
    pub(crate) layout: Option<Layout>,
    /// The revision that wrote it, or 0.
    revision: u64,
}

impl LayoutRecord {
    /// The record in the result of [`read`], or in that of a [`LayoutRecord::replace`] that has not
    /// succeeded.
    pub(crate) fn in_result(result: &TxnResult) -> LayoutRecord {
        let item = match result.results.first() {
            Some(TxnOpResult::Range(range)) => range.items.first(),
            _ => None,
        };
        LayoutRecord {
            layout: item.and_then(|item| decode(item.value.as_ref()?)),
            revision: item.map_or(0, |item| item.mod_revision),
        }
    }

    /// Writes `layout` if the record is still this one, and otherwise reads it.
    pub(crate) fn replace(self, layout: Layout) -> GatewayOp {
        let target = CompareOperand::ModRevision(i64::try_from(self.revision).unwrap_or(i64::MAX));
        let (key, value) = (Key::new(LAYOUT_KEY), Some(Value::bytes(&layout.to_record())));
        let txn = Txn {
            compares: vec![Compare { span: KeyRange::one(key.clone()), relation: Relation::Equal, target }],
            success: vec![Op::Put(Put { key, value, lease: Some(LeaseId::NONE), include_previous: false })],
            failure: vec![get()],
        };
        GatewayOp::Execute(Action::Edit {
            collection: Key::new(RING_COLLECTION),
            edit: CollectionEdit::Txn(txn),
        })
    }
}

fn get() -> Op {
    Op::Range(RangeQuery::of(KeyRange::one(Key::new(LAYOUT_KEY))))
}

fn decode(value: &Value) -> Option<Layout> {
    Layout::from_record(value.as_binary()?)
}

/// The partition that holds the record.
pub(crate) fn partition(ctx: &Context) -> PartitionId {
    ctx.partition(&Key::new(RING_COLLECTION))
}

/// A linearizable read of the record.
pub(crate) fn read() -> GatewayOp {
    let txn = Txn { success: vec![get()], ..Txn::default() };
    GatewayOp::Query(Key::new(RING_COLLECTION), Query::Txn(Box::new(txn)))
}

/// Makes this node use the layout in its own replica of the record, if it has one. Nodes normally learn a new
/// layout from the node that has written it, but that node may have failed right after the write.
pub(crate) fn adopt_applied(ctx: &mut Context, replicas: &Replicas) {
    let value = replicas.get(partition(ctx)).and_then(|p| p.records.collections().layout_record());
    if let Some(layout) = value.as_ref().and_then(decode) {
        ctx.follow_layout(layout);
    }
}
