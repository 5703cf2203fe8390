//! The keys that a command's arguments select.

use crate::stale::StaleFlags;
use client::{Client, Filter, Listing, Pages, Snapshot};

/// The keys to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection<'a> {
    /// `None` stands for the plain keys.
    pub(crate) collection: Option<&'a str>,
    pub(crate) prefix: &'a str,
    /// The key after which the listing starts, unless it is empty.
    pub(crate) after: &'a str,
    /// The key before which it ends, unless it is empty.
    pub(crate) before: &'a str,
    /// What ends the name of a folder, unless it is empty.
    pub(crate) delimiter: &'a str,
    pub(crate) filter: Option<&'a Filter>,
    /// The field by which the documents are ordered, unless it is empty.
    pub(crate) order_by: &'a str,
    /// The token of the first page to read, unless it is empty.
    pub(crate) page: &'a [u8],
    pub(crate) has_values: bool,
    /// Whether to report how the matches of the filter were found.
    pub(crate) explains: bool,
    /// The revision of the collection; 0 is the latest.
    pub(crate) revision: u64,
    /// Whether the plain keys are read at one instant, as a collection always is.
    pub(crate) wants_snapshot: bool,
    pub(crate) limit: Option<u64>,
    pub(crate) is_reversed: bool,
    /// Whether to leave out the plain keys of partitions without a quorum.
    pub(crate) is_partial: bool,
    pub(crate) stale: StaleFlags,
}

impl<'a> Selection<'a> {
    /// All keys with a prefix, without their values, by linearizable reads.
    pub(crate) fn of(collection: Option<&'a str>, prefix: &'a str) -> Selection<'a> {
        Selection {
            collection,
            prefix,
            after: "",
            before: "",
            delimiter: "",
            filter: None,
            order_by: "",
            page: &[],
            has_values: false,
            explains: false,
            revision: 0,
            wants_snapshot: false,
            limit: None,
            is_reversed: false,
            is_partial: false,
            stale: StaleFlags::default(),
        }
    }

    /// Reads the keys in order. Plain keys are read in the snapshot if there is one.
    pub(crate) fn pages(self, kv: &Client, snapshot: Option<&'a Snapshot>) -> Pages<'a> {
        kv.keys(self.collection).pages(self.listing(snapshot)).starting_at(self.page)
    }

    pub(crate) fn listing(self, snapshot: Option<&'a Snapshot>) -> Listing<'a> {
        let mut listing = Listing::prefix(self.prefix);
        (listing.after, listing.before, listing.delimiter) = (self.after, self.before, self.delimiter);
        (listing.filter, listing.has_values, listing.limit) = (self.filter, self.has_values, self.limit);
        (listing.revision, listing.snapshot) = (self.revision, snapshot);
        (listing.is_stale, listing.age_max) = (self.stale.is_set(), self.stale.max_age);
        (listing.is_reversed, listing.is_partial) = (self.is_reversed, self.is_partial);
        listing.order_by = self.order_by;
        listing
    }
}
