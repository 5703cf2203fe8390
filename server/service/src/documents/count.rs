//! Counts plain keys without listing them: each leader adds up the sizes of its subtrees.
//!
//! Invariant: the count includes each key that exists throughout, and none that is absent throughout.

use super::find::{Find, FindResult};
use crate::Api;
use crate::plain_keys::PAGE_BYTES_MAX;
use messages::sweep::{SweepPlan, SweepQuery, SweepTarget};
use proto::error::ApiError;
use ring::to_u64;
use runtime::budget::Class;
use store::Key;
use store::collection::{KeyRange, PageBudget};
use store::key::RESERVED;

impl Api {
    /// The number of plain keys in a part of the find's prefix that the caller may read. Returns `None` if they have to be listed,
    /// because a partition was not read or too many keys are locked.
    pub(super) async fn count_plain_keys(
        &self,
        find: &Find,
        span: &KeyRange,
    ) -> Result<Option<u64>, ApiError> {
        let prefixes = self.readable_prefixes(&find.prefix)?;
        let _slot = self.begin_listing(&find.prefix, false).await?;
        let (plan, memory) = (SweepPlan::default(), self.account().grant(Class::Responses));
        let mut locked = FindResult { found: Vec::new(), next: None, revision: 0, plan, memory };
        let mut count = 0;
        for prefix in prefixes {
            let mut part = KeyRange::prefix(prefix.as_bytes());
            part.from = part.from.max(span.from.clone());
            part.end_before(&Key::new(&[RESERVED]));
            span.end().iter().for_each(|end| part.end_before(end));
            if part.is_empty() {
                continue;
            }
            let budget = PageBudget { keys_max: u64::MAX, bytes_max: to_u64(PAGE_BYTES_MAX) };
            let query = SweepQuery { snapshot: None, target: SweepTarget::Count(part), budget };
            let swept = self.sweep(query, &find.prefix).await?;
            if !swept.missing.is_empty()
                || swept.page.next.is_some()
                || self.resolve_all(find, swept.page.found, &mut locked).await?.is_some()
            {
                return Ok(None);
            }
            count += swept.page.plan.keys_read;
        }
        Ok(Some(count + to_u64(locked.found.len())))
    }
}
