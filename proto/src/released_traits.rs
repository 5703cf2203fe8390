//! Traits that generated messages had in an earlier release, and that prost no longer derives for them.

use crate::v1::WatchRequest;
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
