//! `Page` of `kvnode.v1.Documents`.

use crate::GrpcApi;
use crate::documents::{document_to_wire, malformed, plan_to_wire};
use crate::snapshots::id_from_wire;
use proto::client_api::WireError;
use proto::error::ApiError;
use proto::tokens::{PageToken, seal_page, unseal_page};
use proto::v1;
use service::documents::PageQuery;
use store::Key;

/// Refuses the options that exclude each other.
fn check_options(r: &v1::PageRequest, shows: v1::Shows) -> Result<(), ApiError> {
    let (message, cause, fix) = if r.reverse && (r.filter.is_some() || !r.snapshot.is_empty()) {
        ("the listing cannot be reversed", "it has a filter or a snapshot", "list in ascending order")
    } else if shows == v1::Shows::Count && !r.delimiter.is_empty() {
        (
            "folders cannot be counted",
            "a count has a delimiter",
            "count the keys of each folder by its prefix",
        )
    } else if !r.snapshot.is_empty() && !r.collection.is_empty() {
        let fix = "read the collection at the revision that Snapshots.ListCollections returns";
        ("a collection cannot be read in a snapshot", "both 'collection' and 'snapshot' are set", fix)
    } else {
        return Ok(());
    };
    Err(malformed(message, cause, fix))
}

/// The fields that give a token its meaning.
fn listing_of(r: &v1::PageRequest) -> [Key; 5] {
    let order = if r.reverse { "descending" } else { "ascending" };
    [r.collection.as_str(), &r.snapshot, &r.prefix, &r.delimiter, order]
        .map(|field| Key::new(field.as_bytes()))
}

fn foreign_token() -> ApiError {
    let cause = "it is damaged, or belongs to another collection, snapshot, prefix, delimiter or order";
    malformed(
        "the page is not valid",
        cause,
        "pass the 'next_page' of the last response, with the same request",
    )
}

impl GrpcApi {
    pub(crate) async fn fill_page(&self, r: v1::PageRequest) -> Result<v1::PageResponse, ApiError> {
        let shows =
            v1::Shows::try_from(r.shows).map_err(|_| crate::kv::malformed(WireError::NoKind("Shows")))?;
        check_options(&r, shows)?;
        let snapshot = if r.snapshot.is_empty() { None } else { Some(id_from_wire(&r.snapshot)?) };
        let listing = listing_of(&r);
        let page = if r.page.is_empty() {
            &[][..]
        } else {
            unseal_page(&r.page, &listing).ok_or_else(foreign_token)?
        };
        let page = page.to_vec().into();
        let v1::PageRequest { collection, prefix, filter, limit, after, delimiter, revision, .. } = r;
        let keys_only = shows != v1::Shows::All;
        let find = v1::FindRequest { collection, prefix, filter, limit, page, keys_only, revision };
        let query = PageQuery {
            find: self.find_from_wire(find, snapshot)?,
            after,
            delimiter,
            is_reversed: r.reverse,
        };
        let page = if shows == v1::Shows::Count {
            self.0.count_keys(&query).await?
        } else {
            self.0.page(&query).await?
        };
        self.hold_items(page.found.iter().map(|found| &found.item)).await?;
        let folders = page.folders.iter().map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
        let revision = page.revision;
        let next_page = page.next.map(|from| seal_page(PageToken { revision, from }.encode(), &listing));
        Ok(v1::PageResponse {
            documents: page.found.iter().map(|found| document_to_wire(found, self.value_form())).collect(),
            folders: folders.collect(),
            next_page: next_page.unwrap_or_default().into(),
            count: page.count,
            revision,
            plan: Some(plan_to_wire(page.plan)),
        })
    }
}
