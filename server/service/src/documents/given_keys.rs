//! The keys that a filtered watcher's client holds, so that it hears nothing of other keys that do not match.
//!
//! Invariant: a key that the client may hold is never taken for one that it lacks.

use runtime::budget::Grant;
use std::collections::BTreeSet;
use store::Key;

/// Beyond this, the watcher forgets its keys, and reports every key that changes.
const BYTES_MAX: usize = 8 << 20;
/// What the set takes for a key, besides its name.
const ENTRY_BYTES: usize = 48;

/// The keys that were last delivered with a value, if they are known.
#[derive(Debug)]
pub(super) struct GivenKeys(Option<(BTreeSet<Box<[u8]>>, Grant)>);

impl GivenKeys {
    /// For a client that starts without keys. `memory` is an empty grant.
    pub(super) fn none(memory: Grant) -> GivenKeys {
        GivenKeys(Some((BTreeSet::new(), memory)))
    }

    /// For a client that may have any key, from an earlier watch or a listing of its own.
    pub(super) fn unknown() -> GivenKeys {
        GivenKeys(None)
    }

    pub(super) fn add(&mut self, key: &Key) {
        let Some((keys, memory)) = &mut self.0 else { return };
        if keys.insert(key.as_bytes().into()) {
            let bytes = memory.bytes() + ENTRY_BYTES + key.as_bytes().len();
            if bytes > BYTES_MAX || memory.resize(bytes).is_err() {
                self.0 = None;
            }
        }
    }

    /// Returns whether the client may have held the key.
    pub(super) fn remove(&mut self, key: &Key) -> bool {
        let Some((keys, memory)) = &mut self.0 else { return true };
        let was_given = keys.remove(key.as_bytes());
        if was_given {
            memory.force(memory.bytes().saturating_sub(ENTRY_BYTES + key.as_bytes().len()));
        }
        was_given
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use runtime::budget::{Account, Class};

    #[test]
    fn every_key_counts_as_given_once_there_are_too_many() {
        let mut given = GivenKeys::none(Account::default().grant(Class::Events));
        let key = |n: usize| Key::new(format!("{n:01024}").as_bytes());
        given.add(&key(0));
        assert_eq!([0, 0, 1].map(|n| given.remove(&key(n))), [true, false, false]);
        (0..BYTES_MAX >> 10).for_each(|n| given.add(&key(n)));
        assert!(given.remove(&key(usize::MAX)));
    }
}
