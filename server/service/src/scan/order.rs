//! The gateway's checks for a scan that is ordered by a field of the documents: that an index defines this
//! order, and that a document has the rank under which a replica has offered it.
//!
//! Invariant: a scan requires only that the index is defined. A node may therefore drop the index's contents
//! without making such scans fail.

use super::ScanQuery;
use crate::Api;
use crate::document_filter::DocumentFilter;
use crate::indexes::definitions_of;
use crate::ring_collection::RingRecords;
use errors::Diagnostic;
use errors::text::shell_word;
use filter::selector::{Fields, Selector};
use messages::find::Found;
use proto::error::ApiError;
use runtime::offload;
use store::Key;

/// Whether an index covers the scan's prefix, and ends with `field` after only fields that the filter fixes.
fn has_index(records: &RingRecords, query: &ScanQuery, field: &Selector) -> bool {
    let filter = query.filter.as_ref().map(DocumentFilter::compiled);
    definitions_of(records, query.collection.as_ref()).iter().any(|index| {
        query.prefix.as_bytes().starts_with(index.prefix.as_bytes())
            && index.fields.ordered_terms(field, filter).is_some()
    })
}

fn index_needed(query: &ScanQuery, field: &Selector) -> Diagnostic {
    let fields = match &query.filter {
        Some(filter) => filter.compiled().fields_to_order_by(field),
        None => Fields::from(field.clone()),
    };
    let mut command = "kvnode index add".to_owned();
    for field in fields.selectors() {
        command = format!("{command} {}", shell_word(field.to_string()));
    }
    let collection = query.collection.as_ref().map(|name| String::from_utf8_lossy(name.as_bytes()));
    for (flag, text) in
        [("prefix", query.prefix.as_str()), ("collection", collection.as_deref().unwrap_or_default())]
    {
        if !text.is_empty() {
            command = format!("{command} --{flag} {}", shell_word(text));
        }
    }
    Diagnostic::new(
        errors::INDEX_NEEDED,
        format!("no index gives the order of {}", errors::key_text(&field.to_string())),
        "an index of these keys must have it as its last field, and the filter must fix any earlier ones with ==",
        format!("add one with: {command}"),
    )
}

impl Api {
    /// Whether a key that was read with its value is a document of this rank. A replica may offer a locked
    /// key under two ranks: that of its value, and that of its write intent.
    pub(super) async fn has_rank(&self, field: &Selector, read: &Found, rank: &Key) -> bool {
        let Some(value) = read.item.value.clone() else { return false };
        let (field, key, rank, bytes) =
            (field.clone(), read.item.key.clone(), rank.clone(), value.as_bytes().len());
        let check = move || field.rank(&key, &value) == Some(rank) && filter::is_document(&value);
        offload::convert_if_large(self.account(), bytes, check).await
    }

    /// Refuses an order for which no index is defined.
    pub(super) async fn check_index(&self, query: &ScanQuery, field: &Selector) -> Result<(), ApiError> {
        // This node's copy needs no quorum, but may lack an index that was added a moment ago.
        let is_known = self.ring_collection().copy().is_some_and(|records| has_index(&records, query, field));
        if is_known || has_index(&*self.ring_collection().sync().await?, query, field) {
            return Ok(());
        }
        Err(index_needed(query, field).into())
    }
}
