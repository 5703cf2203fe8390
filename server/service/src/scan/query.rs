//! What a client can ask of a scan, and which options exclude each other.

use crate::Api;
use crate::document_filter::DocumentFilter;
use errors::Diagnostic;
use filter::selector::Selector;
use messages::cut::ClientSnapshotId;
use messages::partition_set::PartitionSet;
use messages::scan::{At, Folders, Order, Scan, ScanSpace, Shows};
use messages::stale::Staleness;
use messages::tx::listed::ScanRole;
use proto::tokens::PageToken;
use store::Key;
use store::collection::{KeyRange, PageBudget};

/// When a page that is not the last may end. Any page ends at about 1 MiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fill {
    /// When it has its limit and another entry is known to follow, or after a second.
    #[default]
    Full,
    /// At its limit, or after a second. A page of plain keys that has an entry also ends rather than asking
    /// all partitions again, which would cost as much as the next page.
    Quick,
    /// Like `Quick`, but never without a key, because its client continues after the page's last key.
    NotEmpty,
}

/// Asks for one page. The default is the first plain keys.
#[derive(Clone, Debug, Default)]
pub struct ScanQuery {
    /// The collection, unless it reads the plain keys.
    pub collection: Option<Key>,
    /// Only the keys with this prefix.
    pub prefix: String,
    /// Only the keys that come after this key and its folder, in the order of the scan.
    pub after: Option<String>,
    /// Only the keys that come before this key and its folder, in the order of the scan.
    pub before: Option<String>,
    /// Without a filter, every key matches.
    pub filter: Option<DocumentFilter>,
    /// What ends the name of a folder. If it is empty, keys are not grouped into folders.
    pub delimiter: String,
    /// The field by which documents are ordered, instead of by their keys.
    pub order_by: Option<Selector>,
    /// Whether the order is descending.
    pub is_reversed: bool,
    /// What to return. With a delimiter, a count has each folder once.
    pub shows: Shows,
    /// The revision of the collection; 0 is the latest.
    pub revision: u64,
    /// The snapshot to read in, if any.
    pub snapshot: Option<ClientSnapshotId>,
    /// Makes it a stale read.
    pub staleness: Option<Staleness>,
    /// If set, the partitions that cannot be read are left out. Those in the set are not waited for.
    pub partial: Option<PartitionSet>,
    /// The most keys and folders in the page; 0 is the default. A count ignores it.
    pub limit: usize,
    /// How full the page has to be.
    pub fill: Fill,
    /// The `next` of the previous page.
    pub page: Option<PageToken>,
    /// Set if a transaction lists plain keys, or checks at its commit that they are unchanged.
    pub role: Option<ScanRole>,
}

impl ScanQuery {
    /// Refuses the combinations that have no meaning.
    pub(super) fn check(&self) -> Result<(), Diagnostic> {
        let (is_plain, has_snapshot) = (self.collection.is_none(), self.snapshot.is_some());
        let (message, cause, fix) = if is_plain && self.revision > 0 {
            (
                "plain keys cannot be read at a revision",
                "only a collection keeps a history",
                "name a collection, or omit the revision",
            )
        } else if has_snapshot && self.revision > 0 {
            (
                "a snapshot cannot be read at a revision",
                "the snapshot decides at which revision a collection is read",
                "omit one of the two",
            )
        } else if has_snapshot && self.staleness.is_some() {
            (
                "a snapshot cannot be read as a stale read",
                "only the nodes that have taken the snapshot can read it, and they need no quorum for that",
                "omit one of the two",
            )
        } else if has_snapshot && self.partial.is_some() {
            (
                "a snapshot cannot be read in part",
                "it shows all partitions at one instant, and ends if it loses one",
                "omit one of the two",
            )
        } else if !is_plain && self.partial.is_some() {
            (
                "a collection cannot be read in part",
                "it lies in one partition, so either all its keys can be read, or none",
                "use a stale read while that partition has no quorum",
            )
        } else if let Some(refusal) = self.refusal_of_order() {
            refusal
        } else {
            return Ok(());
        };
        Err(Diagnostic::new(errors::REQUEST_MALFORMED, message, cause, fix))
    }

    /// The message, cause and fix, if the order does not fit the other options.
    fn refusal_of_order(&self) -> Option<(&'static str, &'static str, &'static str)> {
        if self.shows == Shows::Usage && self.is_reversed {
            return Some((
                "usage cannot be read in reverse",
                "its pages have to be added up",
                "omit the reversal",
            ));
        }
        self.order_by.as_ref()?;
        if self.shows.has_sums() {
            Some(("a sum cannot be in the order of a field", "it is the same in any order", "omit the order"))
        } else if !self.delimiter.is_empty() {
            Some((
                "folders cannot be in the order of a field",
                "a folder has no fields",
                "omit one of the two",
            ))
        } else if self.after.is_some() || self.before.is_some() {
            Some((
                "the order of a field cannot start or end at a key",
                "that key's place changes with its value",
                "continue with the token of the last page, or compare the field in the filter",
            ))
        } else {
            None
        }
    }

    /// The scan of the first page. Its budget and its revision have yet to be set.
    pub(crate) fn first_scan(&self, api: &Api) -> Scan {
        let key = |text: &str| Key::new(text.as_bytes());
        let (space, at) = match (&self.collection, self.snapshot) {
            (Some(name), _) => {
                // Consul's API keeps internal records beside its keys. A snapshot is not named here, because
                // the caller converts it to the revision that the collection had then.
                let hides_records = api.is_consul_collection(name);
                (ScanSpace::Collection { name: name.clone(), revision: 0, hides_records }, At::Current)
            }
            (None, snapshot) => (ScanSpace::Plain, snapshot.map_or(At::Current, At::Snapshot)),
        };
        // A delimiter that no key can contain need not travel to every node.
        let has_folders = (1..=api.info().settings.core.key_bytes_max).contains(&self.delimiter.len());
        let mut scan = Scan {
            order: self.order_by.clone().map(Order::new),
            is_reversed: self.is_reversed,
            role: self.role.clone(),
            filter: self.filter.as_ref().map(DocumentFilter::source),
            folders: has_folders
                .then(|| Folders { prefix: key(&self.prefix), delimiter: key(&self.delimiter) }),
            // Many partitions have keys of the same folder, so only the gateway can count it once.
            shows: if has_folders && self.shows == Shows::Count { Shows::Keys } else { self.shows },
            at: self.staleness.map_or(at, |staleness| At::Stale(staleness.age_max)),
            ..Scan::new(
                space,
                KeyRange::prefix(self.prefix.as_bytes()),
                PageBudget { keys_max: 0, bytes_max: 0 },
            )
        };
        self.after.iter().for_each(|after| scan.pass(&key(after)));
        self.before.iter().for_each(|before| scan.stop_before(&key(before)));
        scan
    }
}
