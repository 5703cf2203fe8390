//! The calls that read many keys. Each only converts its request into a scan, and the page into its response.

use crate::GrpcApi;
use crate::documents::{count, document_to_wire, malformed, page_token};
use crate::plain_keys::staleness;
use crate::snapshots::id_from_wire;
use messages::cut::ClientSnapshotId;
use messages::find::Found;
use messages::partition_set::PartitionSet;
use messages::scan::{ScanPlan, Shows};
use proto::client_api::WireError;
use proto::error::ApiError;
use proto::tokens::{seal_page, unseal_page};
use proto::v1;
use ring::{PartitionId, Partitions};
use service::documents::parse_order;
use service::plain_keys::milliseconds;
use service::scan::{Fill, Page, ScanQuery};
use store::Key;
use store::usage::Usage;

/// The fields of a request to which its page tokens are tied. A token is refused if one of them changes.
fn listing_of(r: &v1::PageRequest) -> Vec<Key> {
    let order = if r.reverse { "descending" } else { "ascending" };
    let order_by = (!r.order_by.is_empty()).then_some(r.order_by.as_str());
    let fields =
        [r.collection.as_str(), &r.snapshot, &r.prefix, &r.delimiter, order].into_iter().chain(order_by);
    fields.map(|field| Key::new(field.as_bytes())).collect()
}

fn foreign_token() -> ApiError {
    let cause = "it is damaged, or belongs to another collection, snapshot, prefix, delimiter or order";
    malformed(
        "the page is not valid",
        cause,
        "pass the 'next_page' of the last response, with the same request",
    )
}

fn unless_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn text(key: &Key) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}

fn plan_to_wire(ScanPlan { keys_read, indexed_reads, scans, indexes }: ScanPlan) -> v1::FindPlan {
    v1::FindPlan { indexes, keys_read, indexed_reads, scans }
}

/// The usage of each folder. The keys that are in no folder are listed under the empty name.
fn usage_to_wire(page: &Page) -> Vec<v1::Usage> {
    let folders = page.usage.iter().map(|(folder, usage)| (text(folder), *usage));
    let all = folders.chain((page.loose.keys > 0).then(|| (String::new(), page.loose)));
    all.map(|(folder, Usage { keys, bytes })| v1::Usage { collection: String::new(), folder, keys, bytes })
        .collect()
}

impl GrpcApi {
    /// The query for the fields that a find and a page share.
    fn query_of(
        &self,
        r: v1::FindRequest,
        snapshot: Option<ClientSnapshotId>,
    ) -> Result<ScanQuery, ApiError> {
        let collection = unless_empty(r.collection).map(|name| Key::new(name.as_bytes()));
        Ok(ScanQuery {
            page: page_token(&r.page)?,
            filter: r.filter.map(|filter| self.compile_filter(collection.as_ref(), filter)).transpose()?,
            collection,
            snapshot,
            prefix: r.prefix,
            limit: count(r.limit),
            shows: if r.keys_only { Shows::Keys } else { Shows::Values },
            revision: r.revision,
            ..ScanQuery::default()
        })
    }

    /// Reserves the memory for a page's documents, and converts them.
    async fn documents_of(&self, page: &Page) -> Result<Vec<v1::Document>, ApiError> {
        self.hold_items(page.found.iter().map(|found| &found.item)).await?;
        Ok(page.found.iter().map(|found| document_to_wire(found, self.value_form())).collect())
    }

    /// `Documents.Page`.
    pub(crate) async fn fill_page(&self, r: v1::PageRequest) -> Result<v1::PageResponse, ApiError> {
        let shows = match v1::Shows::try_from(r.shows) {
            Ok(_) if r.usage => Shows::Usage,
            Ok(v1::Shows::All) => Shows::Values,
            Ok(v1::Shows::Keys) => Shows::Keys,
            Ok(v1::Shows::Count) => Shows::Count,
            Err(_) => return Err(crate::kv::malformed(WireError::NoKind("Shows"))),
        };
        let snapshot = if r.snapshot.is_empty() { None } else { Some(id_from_wire(&r.snapshot)?) };
        let listing = listing_of(&r);
        // A token is *sealed* with a checksum of `listing`. An empty one asks for the first page.
        let page = if r.page.is_empty() {
            &[][..]
        } else {
            unseal_page(&r.page, &listing).ok_or_else(foreign_token)?
        };
        let page = page.to_vec().into();
        let v1::PageRequest { collection, prefix, filter, limit, revision, .. } = r;
        let find = v1::FindRequest { collection, prefix, filter, limit, page, keys_only: false, revision };
        let query = self.query_of(find, snapshot)?;
        // A partial scan does not wait again for the partitions that earlier pages have given up on.
        let skipped =
            || query.page.as_ref().map_or_else(PartitionSet::default, |token| token.skipped.clone());
        let query = ScanQuery {
            after: unless_empty(r.after),
            before: unless_empty(r.before),
            delimiter: r.delimiter,
            order_by: unless_empty(r.order_by).as_deref().map(parse_order).transpose()?,
            is_reversed: r.reverse,
            shows,
            staleness: r.stale.map(staleness),
            partial: r.partial.then(skipped),
            ..query
        };
        let page = self.scan(&query).await?;
        Ok(v1::PageResponse {
            usage: usage_to_wire(&page),
            documents: self.documents_of(&page).await?,
            folders: page.folders.iter().map(text).collect(),
            next_page: page.next.map(|token| seal_page(token.encode(), &listing)).unwrap_or_default().into(),
            count: page.count,
            revision: page.revision,
            plan: Some(plan_to_wire(page.plan)),
            // Release 0.9 ignores some options and omits this field, by which a client can tell.
            confirms_options: true,
            stale: r.stale.map(|_| v1::Staleness::of(page.age)),
            missing_partitions: page.missing.iter().map(|id| id.0).collect(),
            undecided_keys: page.undecided.iter().map(text).collect(),
        })
    }

    /// `Documents.Find` and `Snapshots.Find`.
    pub(crate) async fn find_page(
        &self,
        r: v1::FindRequest,
        snapshot: Option<ClientSnapshotId>,
    ) -> Result<v1::FindResponse, ApiError> {
        let page = self.scan(&ScanQuery { fill: Fill::Quick, ..self.query_of(r, snapshot)? }).await?;
        Ok(v1::FindResponse {
            documents: self.documents_of(&page).await?,
            next_page: page.next.map(|token| token.encode()).unwrap_or_default().into(),
            revision: page.revision,
            plan: Some(plan_to_wire(page.plan)),
            warnings: Vec::new(),
        })
    }

    /// `Kv.ListKeys` and `Snapshots.ListKeys`.
    pub(crate) async fn list_page(
        &self,
        r: v1::ListKeysRequest,
        snapshot: Option<ClientSnapshotId>,
    ) -> Result<v1::ListKeysResponse, ApiError> {
        let skipped = r.skipped_partitions.iter().filter(|id| **id < Partitions::COUNT_MAX);
        // A stale listing is partial exactly if it has no limit on the age. Such a limit is a promise about
        // every key, which a missing partition would break.
        let is_partial = r.stale.map_or(r.partial, |stale| stale.age_max().is_none());
        let query = ScanQuery {
            partial: is_partial.then(|| skipped.copied().map(PartitionId).collect()),
            prefix: r.prefix,
            after: r.after,
            limit: count(r.limit),
            is_reversed: r.reverse,
            staleness: r.stale.map(staleness),
            snapshot,
            fill: Fill::NotEmpty,
            ..ScanQuery::default()
        };
        let page = self.scan(&query).await?;
        let listed = |Found { item, value_bytes, ttl, .. }: &Found| v1::ListedKey {
            key: text(&item.key),
            version: item.mod_revision,
            value_bytes: *value_bytes,
            ttl_milliseconds: ttl.map(milliseconds),
        };
        let missing_partitions: Vec<u32> = page.missing.iter().map(|id| id.0).collect();
        Ok(v1::ListKeysResponse {
            keys: page.found.iter().map(listed).collect(),
            is_more: page.next.is_some(),
            stale: r.stale.map(|_| v1::Staleness::of(page.age)),
            is_reversed: r.reverse.then_some(true),
            partitions_missing: u32::try_from(missing_partitions.len()).unwrap_or(u32::MAX),
            missing_partitions,
            undecided_keys: page.undecided.iter().map(text).collect(),
        })
    }
}
