//! A terminal progress bar with the rate and the remaining time.

use std::io::{IsTerminal, Write};
use std::time::Duration;
use tokio::time::Instant;

const CELLS: usize = 30;
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// The progress bar. It is drawn only if stderr is a terminal.
#[derive(Debug)]
pub(super) struct ProgressBar {
    is_shown: bool,
    is_first: bool,
    total: usize,
    done: usize,
    began: Instant,
    drawn: Option<Instant>,
}

impl ProgressBar {
    pub(super) fn new(is_wanted: bool) -> ProgressBar {
        let is_shown = is_wanted && std::io::stderr().is_terminal();
        ProgressBar { is_shown, is_first: true, total: 0, done: 0, began: Instant::now(), drawn: None }
    }

    /// Starts a pass over `total` keys.
    pub(super) fn begin(&mut self, total: usize, is_first: bool) {
        *self = ProgressBar { is_first, total, done: 0, began: Instant::now(), drawn: None, ..*self };
        self.draw();
    }

    /// Advances the bar.
    pub(super) fn add(&mut self, keys: usize) {
        self.done += keys;
        if self.done >= self.total || self.drawn.is_none_or(|t| t.elapsed() >= REDRAW_INTERVAL) {
            self.draw();
        }
    }

    fn draw(&mut self) {
        self.drawn = Some(Instant::now());
        if self.is_shown {
            let line = line(self.done, self.total, self.began.elapsed(), self.is_first);
            // A failure to draw the bar is harmless.
            let _ = write!(std::io::stderr(), "\r\x1b[K{line}");
        }
    }

    /// Erases the bar.
    pub(super) fn end(&self) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

fn line(done: usize, total: usize, took: Duration, is_first: bool) -> String {
    let share = |of: usize| done.saturating_mul(of).checked_div(total).unwrap_or(of);
    let (full, percent) = (share(CELLS), share(100));
    let bar: String = (0..CELLS).map(|i| if i < full { '#' } else { '.' }).collect();
    let milliseconds = took.as_millis().max(1);
    let count = |n: usize| u128::try_from(n).unwrap_or(u128::MAX);
    let rate = count(done) * 1000 / milliseconds;
    let left = (count(total.saturating_sub(done)) * milliseconds).checked_div(count(done) * 1000);
    let left = left.filter(|_| done < total).map_or_else(String::new, |s| format!(", {s} s left"));
    let what = if is_first { "keys" } else { "changed keys" };
    format!("[{bar}] {percent:3} %  {done} of {total} {what}, {rate} keys/s{left}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_shows_percentage_rate_and_remaining_time() {
        let half = line(50, 100, Duration::from_secs(10), true);
        let bar = format!("[{}{}]", "#".repeat(15), ".".repeat(15));
        assert_eq!(half, format!("{bar}  50 %  50 of 100 keys, 5 keys/s, 10 s left"));
        assert!(line(0, 0, Duration::ZERO, false).ends_with("100 %  0 of 0 changed keys, 0 keys/s"));
    }
}
