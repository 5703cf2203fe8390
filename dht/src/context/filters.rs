//! Keeps the filters that were compiled last, because a scan may bring the same one to each partition.

use filter::{Filter, FilterSource};
use std::collections::VecDeque;
use std::sync::Arc;

const FILTERS_MAX: usize = 4;
/// The work of compiling one byte of an expression.
const COMPILE_WORK_BYTES: usize = 16;

/// Filters with their compiled forms, the newest first.
#[derive(Debug, Default)]
pub(crate) struct FilterCache(VecDeque<(Arc<FilterSource>, Arc<Filter>)>);

impl FilterCache {
    /// The compiled filter. If it was not cached, its work is subtracted from `work_left`. `None` means a
    /// malformed filter, which the gateway should have refused.
    pub(crate) fn compile(
        &mut self,
        source: &Arc<FilterSource>,
        work_left: &mut usize,
    ) -> Option<Arc<Filter>> {
        if let Some((_, filter)) = self.0.iter().find(|(cached, _)| cached == source) {
            return Some(Arc::clone(filter));
        }
        let filter = Arc::new(Filter::compile(source).ok()?);
        self.0.truncate(FILTERS_MAX - 1);
        self.0.push_front((Arc::clone(source), Arc::clone(&filter)));
        let work_bytes = COMPILE_WORK_BYTES * source.wire_bytes() + filter.pattern_work_bytes();
        *work_left = work_left.saturating_sub(work_bytes);
        Some(filter)
    }
}
