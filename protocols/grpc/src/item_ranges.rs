//! The operations that list and count keys in a transaction. A call has these *ranges* after all its other
//! operations.
//!
//! The same code serves a call with `forgets_writes`. It returns a transaction log with only the reads, which
//! the client can commit to learn whether they still hold.

use crate::GrpcApi;
use crate::documents::count;
use crate::items::{invalid, invalid_item, take_item};
use crate::limits::check_operations;
use crate::transaction_fields::is_range;
use crate::transactions::{response, value_bytes};
use errors::Diagnostic;
use messages::scan::Shows;
use proto::client_api::wire_tree_bytes;
use proto::error::ApiError;
use proto::methods::transactions::EXECUTE;
use proto::v1;
use runtime::budget::Class;
use runtime::offload;
use service::ranges::RangeView;
use service::scan::ScanQuery;
use store::Key;
use telemetry::traces::TraceParent;

/// The most ranges in one call. Each returns up to a page.
const RANGES_MAX: usize = 16;

impl GrpcApi {
    /// Removes the operations that read ranges from the end of a call's operations, and converts them.
    pub(crate) fn take_ranges(
        &self,
        collection: Option<&Key>,
        operations: &mut Vec<v1::Operation>,
    ) -> Result<Vec<ScanQuery>, ApiError> {
        let ranges = operations.iter().rev().take_while(|operation| is_range(operation)).count();
        check_operations(EXECUTE, ranges, RANGES_MAX)?;
        let mut queries = Vec::with_capacity(ranges);
        for mut operation in operations.split_off(operations.len() - ranges) {
            let mut item = take_item(&mut operation)?.unwrap_or_default();
            let range = item.range.take().unwrap_or_default();
            if item != v1::ItemOperation::default() {
                return Err(invalid_item("it has 'range' together with other fields"));
            }
            queries.push(self.range_from_wire(collection, range)?);
        }
        Ok(queries)
    }

    fn range_from_wire(&self, collection: Option<&Key>, wire: v1::ItemRange) -> Result<ScanQuery, ApiError> {
        let unless_empty = |bound: String| (!bound.is_empty()).then_some(bound);
        Ok(ScanQuery {
            collection: collection.cloned(),
            prefix: wire.prefix,
            after: unless_empty(wire.after),
            before: unless_empty(wire.before),
            filter: wire.filter.map(|filter| self.compile_filter(collection, filter)).transpose()?,
            is_reversed: wire.reverse,
            shows: match (wire.count_only, wire.keys_only) {
                (true, _) => Shows::Count,
                (false, true) => Shows::Keys,
                (false, false) => Shows::Values,
            },
            limit: count(wire.limit),
            ..ScanQuery::default()
        })
    }

    /// Serves a call of `Execute` on plain keys that has ranges or `forgets_writes`. Such a call cannot
    /// commit.
    pub(crate) async fn execute_with_ranges(
        &self,
        parent: Option<TraceParent>,
        mut r: v1::ExecuteRequest,
    ) -> Result<v1::ExecuteResponse, ApiError> {
        if r.commit {
            let cause = "it has 'commit' together with a 'range' or with 'forgets_writes'";
            let fix = "send that call without 'commit', and then commit the log that it returns";
            return Err(invalid("a call of Execute is malformed", cause, fix));
        }
        let (queries, forgets_writes) = (self.take_ranges(None, &mut r.operations)?, r.forgets_writes);
        // `finishes` has one function for each remaining operation, which builds that operation's result.
        let (request, finishes) = self.prepare_execute(self.account(), r)?;
        let (mut done, views) = self.transact_and_list(parent, request, queries).await?;
        if forgets_writes {
            done.log.forget_writes();
        }
        self.hold_response(value_bytes(&done))?;
        let mut response = response(done, finishes)?;
        for view in views {
            response.ranges.push(self.range_to_wire(view).await?);
        }
        Ok(response)
    }

    /// Converts one page of a range, and charges its memory to the call's account.
    pub(crate) async fn range_to_wire(&self, view: RangeView) -> Result<v1::ItemRangeResult, ApiError> {
        if view.has_more && view.items.last().is_some_and(|(key, _)| str::from_utf8(key.as_bytes()).is_err())
        {
            let cause =
                "etcd's clients have written keys that are not UTF-8, and a page cannot start after one";
            let fix = "list a prefix without such keys";
            return Err(
                Diagnostic::new(errors::VALUE_MALFORMED, "the listing cannot continue", cause, fix).into()
            );
        }
        // Lists and objects take extra memory and time when they become trees of protobuf messages.
        let tree_bytes = view.items.iter().flat_map(|(_, record)| &record.value).map(wire_tree_bytes).sum();
        self.account().hold(Class::Responses, tree_bytes)?;
        self.hold_response(view.data_bytes + size_of::<v1::RangeItem>() * view.items.len())?;
        offload::charge(tree_bytes).await;
        let items = view.items.iter().map(|(key, record)| v1::RangeItem {
            key: String::from_utf8_lossy(key.as_bytes()).into_owned(),
            value: record.value.as_ref().map(|value| self.value_form().convert(value)),
            version: record.version,
        });
        Ok(v1::ItemRangeResult {
            items: items.collect(),
            count: view.count,
            is_more: view.has_more,
            // This tells the client that the node is not of release 0.9, which ignores `before`, `reverse`
            // and `filter`.
            confirms_options: true,
        })
    }
}
