//! The operations that list and count keys in a transaction.

use crate::GrpcApi;
use crate::documents::count;
use errors::Diagnostic;
use proto::client_api::wire_tree_bytes;
use proto::error::ApiError;
use proto::v1;
use runtime::budget::Class;
use runtime::offload;
use service::items::{ItemRange, RangeView};
use store::Key;
use store::collection::{KeyRange, Projection};

/// The most ranges in one call. Each returns up to a page.
pub(crate) const RANGES_MAX: usize = 16;

pub(crate) fn range_from_wire(wire: &v1::ItemRange) -> ItemRange {
    let mut span = KeyRange::prefix(wire.prefix.as_bytes());
    if !wire.after.is_empty() {
        span.from = span.from.max(Key::new(wire.after.as_bytes()).successor());
    }
    let projection = match (wire.count_only, wire.keys_only) {
        (true, _) => Projection::Count,
        (false, true) => Projection::Keys,
        (false, false) => Projection::All,
    };
    ItemRange { span, limit: count(wire.limit), projection }
}

impl GrpcApi {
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
        let tree_bytes = view.items.iter().flat_map(|(_, record)| &record.value).map(wire_tree_bytes).sum();
        self.account().hold(Class::Responses, tree_bytes)?;
        self.hold_response(view.size_bytes + size_of::<v1::RangeItem>() * view.items.len())?;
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
            confirms_options: false,
        })
    }
}
