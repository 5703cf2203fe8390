//! Traits that generated messages had in an earlier release, and that prost no longer derives for them.

use crate::v1::{CollectionPermissions, UndoRequest, WatchRequest};
use core::hash::{Hash, Hasher};

/// Equality is reflexive unless a parameter of the filter is NaN.
impl Eq for WatchRequest {}

impl Hash for WatchRequest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let WatchRequest { collection, span, from, shows_before, filter } = self;
        // Parameters may be doubles, which have no hash.
        (collection, span, from, shows_before, filter.as_ref().map(|filter| &filter.expression)).hash(state);
    }
}

impl Eq for CollectionPermissions {}

impl Hash for CollectionPermissions {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let CollectionPermissions { collection, read, write, ranges } = self;
        (collection, read, write, ranges).hash(state);
    }
}

impl Eq for UndoRequest {}

impl Hash for UndoRequest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let UndoRequest { collection, revision, dry_run, skip_changed, ranges, prefix, partial } = self;
        (collection, revision, dry_run, skip_changed, ranges, prefix, partial).hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn permissions_of_a_collection_can_be_hashed() {
        let of = |name: &str| CollectionPermissions { collection: name.to_owned(), ..Default::default() };
        assert_eq!(HashSet::from(["a", "b", "a"].map(of)).len(), 2);
    }

    #[test]
    fn a_request_to_undo_can_be_hashed() {
        let of = |revision| UndoRequest { revision, ..Default::default() };
        assert_eq!(HashSet::from([1, 2, 1].map(of)).len(), 2);
    }
}
