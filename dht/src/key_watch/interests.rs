//! The prefixes of a feed's watchers: an index from a key to the requests that want it, and the few prefixes
//! that polls name.
//!
//! A feed polls the leaders with prefixes that cover those of all its watchers, and passes each event only to
//! the requests that want it. Requests are identified by their numbers in the feed.
//!
//! A poll has room for few prefixes, so they are shortened until enough of them coincide. For example, the
//! 100 prefixes `work/00/` to `work/99/` are polled as the ten prefixes `work/0` to `work/9`. The polls then
//! also return unwanted keys.

use core::time::Duration;
use messages::key_watch::has_prefix;
use ring::Time;
use std::collections::{BTreeMap, BTreeSet};
use store::Key;

/// The limits on the prefixes of a poll. Beyond them it asks for shorter ones.
const PREFIXES_MAX: usize = 32;
const PREFIX_BYTES_MAX: usize = 128;

/// The requests that watch one prefix.
#[derive(Debug, Default)]
struct Interest {
    requests: BTreeSet<u64>,
    /// When its last request ended. Its watcher is likely to return.
    left_at: Time,
}

/// The prefixes that the watchers of one feed have now, or had recently.
#[derive(Debug, Default)]
pub(super) struct Interests {
    all: BTreeMap<Vec<u8>, Interest>,
    /// The lengths of those prefixes. A key is looked up once for each length.
    lengths: BTreeSet<usize>,
    polled: Vec<Key>,
    /// The polled prefixes have at most `PREFIX_BYTES_MAX - cut_bytes` bytes. New ones are shortened to that
    /// length too, so that they also cover similar prefixes that are added later.
    cut_bytes: usize,
}

impl Interests {
    /// The prefixes for polls. They cover all others.
    pub(super) fn polled(&self) -> &[Key] {
        &self.polled
    }

    /// Adds a request. Returns whether the polls have to cover more keys now.
    pub(super) fn add(&mut self, request: u64, prefixes: &[Key]) -> bool {
        for prefix in prefixes {
            self.all.entry(prefix.as_bytes().to_vec()).or_default().requests.insert(request);
            self.lengths.insert(prefix.as_bytes().len());
        }
        let is_covered = prefixes.iter().all(|prefix| has_prefix(prefix, &self.polled));
        if !is_covered {
            let all = self.polled.iter().chain(prefixes).map(Key::as_bytes);
            (self.polled, self.cut_bytes) = common_prefixes(all, self.cut_bytes);
        }
        !is_covered
    }

    pub(super) fn remove(&mut self, request: u64, prefixes: &[Key], now: Time) {
        for prefix in prefixes {
            if let Some(interest) = self.all.get_mut(prefix.as_bytes()) {
                interest.requests.remove(&request);
                interest.left_at = now;
            }
        }
    }

    /// Forgets the prefixes that no request has had for some time. The polls never cover more keys
    /// afterwards.
    pub(super) fn forget_unused(&mut self, now: Time, unused: Duration) {
        let count = self.all.len();
        self.all.retain(|_, interest| !interest.requests.is_empty() || now.since(interest.left_at) < unused);
        if self.all.len() < count {
            self.lengths = self.all.keys().map(Vec::len).collect();
            let (narrower, cut_bytes) = common_prefixes(self.all.keys().map(Vec::as_slice), 0);
            if narrower.iter().all(|prefix| has_prefix(prefix, &self.polled)) {
                (self.polled, self.cut_bytes) = (narrower, cut_bytes);
            }
        }
    }

    /// The requests that watch a prefix of `name`.
    pub(super) fn requests_for<'a>(&'a self, name: &'a Key) -> impl Iterator<Item = u64> + 'a {
        let prefixes = self.lengths.iter().map_while(move |length| name.as_bytes().get(..*length));
        let interests = prefixes.filter_map(move |prefix| self.all.get(prefix));
        interests.flat_map(|interest| interest.requests.iter().copied())
    }
}

/// The same keys, as prefixes that are in order and do not overlap.
pub(super) fn disjoint(prefixes: &[Key]) -> Vec<Key> {
    let mut all = prefixes.to_vec();
    all.sort();
    all.dedup_by(|later, earlier| later.as_bytes().starts_with(earlier.as_bytes()));
    all
}

/// Shortens the prefixes until at most `PREFIXES_MAX` remain, which cover all the given ones. Also returns by
/// how many bytes their greatest allowed length is below `PREFIX_BYTES_MAX`.
fn common_prefixes<'a>(prefixes: impl Iterator<Item = &'a [u8]>, mut cut_bytes: usize) -> (Vec<Key>, usize) {
    let mut all: Vec<&[u8]> = prefixes.collect();
    all.sort_unstable();
    loop {
        let length = PREFIX_BYTES_MAX.saturating_sub(cut_bytes);
        all.iter_mut().for_each(|prefix| *prefix = &prefix[..prefix.len().min(length)]);
        all.dedup_by(|later, earlier| later.starts_with(earlier));
        if all.len() <= PREFIXES_MAX {
            return (all.into_iter().map(Key::new).collect(), cut_bytes);
        }
        cut_bytes += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_finds_its_requests_and_polls_narrow_after_they_have_left() {
        let (mut interests, key) = (Interests::default(), |text: &str| Key::new(text.as_bytes()));
        let prefix = |n: u64| [key(&format!("work/{n:04}/"))];
        let widenings = (0..1000).filter(|n| interests.add(*n, &prefix(*n))).count();
        assert!(widenings < 100 && interests.polled().len() <= PREFIXES_MAX, "{widenings}");
        interests.add(1000, &[key("work/00")]);
        assert_eq!(Vec::from_iter(interests.requests_for(&key("work/0007/a"))), [1000, 7]);
        assert_eq!(interests.requests_for(&key("work/")).count(), 0);
        (1..1000).for_each(|n| interests.remove(n, &prefix(n), Time::default()));
        interests.remove(1000, &[key("work/00")], Time::default());
        interests.forget_unused(Time::default() + Duration::from_secs(2), Duration::from_secs(1));
        assert_eq!(interests.polled(), prefix(0));
    }
}
