//! The progress bar of `kvnode copy`, with the rate and the remaining time.

use indicatif::{ProgressBar, ProgressFinish, ProgressState, ProgressStyle};
use std::fmt::Write;

const TEMPLATE: &str = "[{bar:30}] {percent:>3} %  {pos} of {len} {msg}, {rate}/s, {eta} left";

/// The bar for one pass over `keys` keys. It is drawn only if stderr is a terminal, and is erased when
/// dropped.
pub(super) fn bar(keys: usize, is_first_pass: bool) -> ProgressBar {
    counter(u64::try_from(keys).unwrap_or(u64::MAX), if is_first_pass { "keys" } else { "changed keys" })
}

/// The same bar for `total` of anything.
pub(super) fn counter(total: u64, unit: &'static str) -> ProgressBar {
    let rate = |state: &ProgressState, out: &mut dyn Write| {
        // A failure to draw the bar is harmless.
        let _ = write!(out, "{:.0}", state.per_sec());
    };
    let style = ProgressStyle::with_template(TEMPLATE).expect("the template is valid");
    ProgressBar::new(total)
        .with_style(style.progress_chars("#.").with_key("rate", rate))
        .with_message(unit)
        .with_finish(ProgressFinish::AndClear)
}
