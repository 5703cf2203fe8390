//! Bursts of concurrent single writes, which the Rust, Go and asyncio clients combine. Each write adds 1 to a
//! key of its own.

use super::driver::Reply;
use harness::Res;
use harness::poll::ensure;

/// The calls of a burst.
pub(super) const CALLS: usize = 24;
/// A driver answers with one of these letters for each call.
pub(super) const DONE: char = 'D';
pub(super) const NOT_APPLIED: char = 'N';
pub(super) const UNKNOWN: char = 'U';

/// Makes the reply that of the burst's worst call. It keeps the letters, and a cancelled burst gets them.
pub(super) fn summarize(reply: Reply) -> Reply {
    match reply {
        Reply::Done(letters) if letters.contains(NOT_APPLIED) => Reply::NotApplied(letters),
        Reply::Done(letters) if letters.contains(UNKNOWN) => Reply::Unknown(letters),
        Reply::Done(letters) => Reply::Done(letters),
        Reply::NotApplied(_) => Reply::NotApplied(NOT_APPLIED.to_string().repeat(CALLS)),
        Reply::Unknown(_) => Reply::Unknown(UNKNOWN.to_string().repeat(CALLS)),
    }
}

/// Compares the outcome of each call with its key, and describes the outcomes. A burst is its prefix and its
/// summarized reply.
pub(super) fn check<'a>(
    bursts: impl Iterator<Item = (String, &'a Reply)>,
    value: impl Fn(&str) -> Res<i64>,
) -> Res<String> {
    let mut all = String::new();
    for (prefix, Reply::Done(letters) | Reply::NotApplied(letters) | Reply::Unknown(letters)) in bursts {
        for (index, letter) in letters.chars().enumerate() {
            let applied = value(&format!("{prefix}/{index}"))?;
            let is_right = matches!((letter, applied), (DONE, 1) | (NOT_APPLIED, 0) | (UNKNOWN, 0 | 1));
            ensure(is_right, || format!("{prefix}/{index} is {applied} after the outcomes {letters}"))?;
        }
        all += letters;
    }
    let [done, unknown] = [DONE, UNKNOWN].map(|letter| all.matches(letter).count());
    Ok(format!("{} calls, {done} acknowledged, {unknown} unknown", all.len()))
}
