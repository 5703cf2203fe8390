//! Keeps a temporary access key for the whole process, so that backups outlast an outage of its *issuer*,
//! which is STS or a container's credentials endpoint.
//!
//! Invariants:
//! 1. A key is renewed after half of its lifetime. Until that succeeds, it is used until it expires or S3
//!    rejects it.
//! 2. While there is a valid key, the issuer is asked at most once in each `RENEWAL_PAUSE`, and delays a
//!    request only briefly.

use super::failure::S3Failure;
use core::time::Duration;
use rusty_s3::Credentials;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

const RENEWAL_PAUSE: Duration = Duration::from_secs(30);
/// How long the issuer may be silent while there is a valid key, and while there is none.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_TIMEOUT: Duration = Duration::from_secs(20);

/// The variables of a process name one issuer, so this has one entry outside of tests.
static CACHES: Mutex<BTreeMap<String, Arc<KeyCache>>> = Mutex::new(BTreeMap::new());

struct Kept {
    key: Credentials,
    asked_at: Instant,
    renew_at: Instant,
    expires_at: Instant,
}

/// The last key of one issuer.
#[derive(Default)]
pub(super) struct KeyCache(Mutex<Option<Kept>>);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl KeyCache {
    /// The cache that all clients of this issuer share.
    pub(super) fn of(issuer: String) -> Arc<KeyCache> {
        Arc::clone(lock(&CACHES).entry(issuer).or_default())
    }

    /// The key for a request. `ask` gets a timeout, and returns a new key with its lifetime.
    pub(super) fn key(
        &self,
        now: Instant,
        ask: impl FnOnce(Duration) -> Result<(Credentials, Duration), S3Failure>,
    ) -> Result<Credentials, S3Failure> {
        let valid = match lock(&self.0).as_mut().filter(|kept| now < kept.expires_at) {
            Some(kept) if now < kept.renew_at => return Ok(kept.key.clone()),
            Some(kept) => {
                // The other threads keep using the key meanwhile.
                (kept.asked_at, kept.renew_at) = (now, now + RENEWAL_PAUSE);
                Some(kept.key.clone())
            }
            None => None,
        };
        match ask(if valid.is_some() { RENEWAL_TIMEOUT } else { FIRST_TIMEOUT }) {
            Ok((key, lifetime)) => {
                let (renew_at, expires_at) = (now + (lifetime / 2).max(RENEWAL_PAUSE), now + lifetime);
                *lock(&self.0) = Some(Kept { key: key.clone(), asked_at: now, renew_at, expires_at });
                Ok(key)
            }
            Err(failure) => valid.ok_or(failure),
        }
    }

    /// Notes that S3 has refused a request with this key. Returns whether another key may do better.
    pub(super) fn note_refusal(&self, key: &Credentials, failure: &S3Failure) -> bool {
        let mut cached = lock(&self.0);
        if failure.is_invalid_key() {
            cached.take_if(|kept| kept.key == *key);
            return true;
        }
        // A revoked key gets the same error as a request that the bucket's policy denies. So the key is kept,
        // but renewed soon.
        if let Some(kept) = cached.as_mut()
            && failure.code == "AccessDenied"
        {
            kept.renew_at = kept.renew_at.min(kept.asked_at + RENEWAL_PAUSE);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::cell::Cell;
    use std::io;

    /// A cache, and an issuer whose keys last an hour and are named after the second of their issue.
    struct Scene {
        cache: KeyCache,
        start: Instant,
        is_down: Cell<bool>,
        requests: Cell<u32>,
    }

    impl Scene {
        fn new() -> Scene {
            let (is_down, requests) = Default::default();
            Scene { cache: KeyCache::default(), start: Instant::now(), is_down, requests }
        }

        fn key_at(&self, second: u64) -> Option<u64> {
            let ask = |_| {
                self.requests.update(|count| count + 1);
                if self.is_down.get() {
                    return Err(io::Error::other("down").into());
                }
                Ok((Credentials::new(second.to_string(), "s"), Duration::from_hours(1)))
            };
            self.cache.key(self.start + Duration::from_secs(second), ask).ok()?.key().parse().ok()
        }

        fn refuse(&self, key: u64, code: &str) {
            let failure = S3Failure { code: code.to_owned(), ..io::Error::other("refused").into() };
            self.cache.note_refusal(&Credentials::new(key.to_string(), "s"), &failure);
        }
    }

    #[test]
    fn a_key_that_cannot_be_renewed_is_used_until_it_expires() {
        let scene = Scene::new();
        assert_eq!([0, 1799, 1800].map(|second| scene.key_at(second)), [Some(0), Some(0), Some(1800)]);
        scene.is_down.set(true);
        assert!((1801..5400).all(|second| scene.key_at(second) == Some(1800)));
        assert_eq!(scene.requests.get(), 2 + 1800 / 30);
        assert_eq!(scene.key_at(5400), None);
        scene.is_down.set(false);
        assert_eq!(scene.key_at(5401), Some(5401));
    }

    #[test]
    fn a_rejected_key_is_replaced_at_once_and_a_denied_one_after_a_pause() {
        let scene = Scene::new();
        scene.key_at(0);
        scene.refuse(0, "InvalidToken");
        assert_eq!(scene.key_at(1), Some(1));
        scene.refuse(0, "ExpiredToken");
        scene.refuse(1, "AccessDenied");
        assert_eq!([30, 31].map(|second| scene.key_at(second)), [Some(1), Some(31)]);
    }
}
