//! Logins by password. Hashing one is slow and takes memory, and clients can ask for it before they have
//! logged in.
//!
//! Invariants:
//! 1. At most [`HASHES_MAX`] passwords are hashed at once, and never on the thread of the core or of a
//!    connection.
//! 2. After a burst, a user's password can be guessed once a second at each node.
//! 3. A user has one place in the queue for hashing, and its concurrent logins share one hash. So its clients
//!    cannot lock others out.
//! 4. Repeating a wrong password is no new guess, and costs no hash. So clients with an old password do not
//!    lock out the others.

use crate::Api;
use auth::password::Password;
use auth::ring_users::RingUser;
use auth::users_file::hash_of;
use core::hash::BuildHasher;
use core::time::Duration;
use errors::Diagnostic;
use parking_lot::Mutex;
use proto::error::ApiError;
use runtime::offload;
use std::collections::{BTreeMap, VecDeque};
use std::hash::RandomState;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

const HASHES_MAX: usize = 2;
/// How long a failed attempt counts against its user.
const FAILURE_COST: Duration = Duration::from_secs(1);
/// These times add up to a user's *debt*. Its logins are refused while that is higher than this.
const DEBT_MAX: Duration = Duration::from_secs(10);
/// How many wrong passwords of a user are remembered, and for how long at least.
const WRONG_PASSWORDS_MAX: usize = 32;
const WRONG_PASSWORDS_TTL: Duration = Duration::from_mins(10);

/// Why a login by password failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginError {
    /// The user does not exist, has no password, or has another.
    Wrong,
    /// Too many logins are in progress, or too many of this user have failed.
    TooMany,
}

/// A password that was found to be right: what the ring stored of it then, a fast hash of it, and the token
/// of its login.
struct Verified {
    stored: Password,
    digest: String,
    login: String,
}

/// The queue of one user's logins (invariant 3). It keeps the last success, so that the waiting logins with
/// the same password need no slow hash. It exists only while one runs or waits.
type UserQueue = tokio::sync::Mutex<Option<Verified>>;

/// The failed logins of one user.
#[derive(Debug)]
struct Failures {
    /// When they will no longer count against it.
    debt_until: Instant,
    /// The fingerprints of the latest wrong passwords, oldest first.
    wrong: VecDeque<u64>,
}

#[derive(Debug)]
pub(super) struct PasswordLogins {
    queues: Mutex<BTreeMap<String, Weak<UserQueue>>>,
    hashing: Arc<Semaphore>,
    /// Only users with a password have an entry.
    failures: Mutex<BTreeMap<String, Failures>>,
    fingerprints: RandomState,
}

impl Default for PasswordLogins {
    fn default() -> PasswordLogins {
        PasswordLogins {
            queues: Mutex::default(),
            hashing: Arc::new(Semaphore::new(HASHES_MAX)),
            failures: Mutex::default(),
            fingerprints: RandomState::new(),
        }
    }
}

impl PasswordLogins {
    fn queue_of(&self, name: &str) -> Arc<UserQueue> {
        let queues = &mut *self.queues.lock();
        queues.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::default();
            queues.retain(|_, other| other.strong_count() > 0);
            queues.insert(name.to_owned(), Arc::downgrade(&queue));
            queue
        })
    }

    /// Waits for a *turn*, the right to hash one password (invariant 1). The hashing thread has to own it,
    /// because that thread goes on even if its caller is dropped.
    async fn turn(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.hashing).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Whether a password is worth checking. The debt is checked first, because a client could otherwise find
    /// out the remembered wrong passwords by guessing without a limit.
    fn admit(&self, name: &str, fingerprint: u64) -> Result<(), LoginError> {
        match self.failures.lock().get(name) {
            Some(failures) if failures.debt_until > Instant::now() + DEBT_MAX => Err(LoginError::TooMany),
            Some(failures) if failures.wrong.contains(&fingerprint) => Err(LoginError::Wrong),
            Some(_) | None => Ok(()),
        }
    }

    fn record_failure(&self, name: String, fingerprint: u64) {
        let (all, now) = (&mut *self.failures.lock(), Instant::now());
        all.retain(|_, failures| failures.debt_until + WRONG_PASSWORDS_TTL > now);
        let failures = all.entry(name).or_insert(Failures { debt_until: now, wrong: VecDeque::new() });
        failures.debt_until = failures.debt_until.max(now) + FAILURE_COST;
        if failures.wrong.len() == WRONG_PASSWORDS_MAX {
            failures.wrong.pop_front();
        }
        failures.wrong.push_back(fingerprint);
    }
}

impl Api {
    /// Checks a user's password, and returns the token of its login.
    pub async fn log_in(&self, name: String, password: String) -> Result<String, LoginError> {
        let stored = self.info.access.password_of(&name).ok_or(LoginError::Wrong)?;
        let logins = &self.administration.users.logins;
        let bytes = name.len() + password.len();
        let _waiting = self.account().reserve_waiter(bytes).map_err(|_| LoginError::TooMany)?;
        let mut last = logins.queue_of(&name).lock_owned().await;
        // The fingerprint includes the stored password, because a wrong password can become the right one.
        let fingerprint = logins.fingerprints.hash_one((&stored, &password));
        logins.admit(&name, fingerprint)?;
        let digest = hash_of(&password);
        if let Some(same) = last.as_ref().filter(|last| last.stored == stored && last.digest == digest) {
            return Ok(same.login.clone());
        }
        // The thread keeps the turn and counts the failure, also if the client has gone.
        let (turn, administration) = (logins.turn().await, Arc::clone(&self.administration));
        let checked = tokio::task::spawn_blocking(move || {
            let login = stored.log_in(&password);
            match login.clone() {
                Some(login) => *last = Some(Verified { stored, digest, login }),
                None => administration.users.logins.record_failure(name, fingerprint),
            }
            drop((turn, last));
            login
        });
        offload::join(checked).await.ok_or(LoginError::Wrong)
    }

    /// What the ring stores of a user's password, if that is `password`. It checks no permissions, and counts
    /// no failure.
    pub async fn stored_password_if_same(
        &self,
        name: &str,
        password: String,
    ) -> Result<Option<Password>, ApiError> {
        let stored = self.user_records().await?.get::<RingUser>(name).and_then(|user| user.password);
        let turn = self.administration.users.logins.turn().await;
        let check = move || (stored.filter(|stored| stored.log_in(&password).is_some()), turn).0;
        Ok(offload::join(tokio::task::spawn_blocking(check)).await)
    }

    /// Hashes a new password.
    pub async fn hash_password(&self, password: String) -> Result<Password, Diagnostic> {
        let turn = self.administration.users.logins.turn().await;
        offload::join(tokio::task::spawn_blocking(move || (Password::new(&password), turn).0)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_burst_a_password_can_be_guessed_once_a_second() {
        let (logins, mut guesses) = (PasswordLogins::default(), 0);
        for guess in 0..6000 {
            if logins.admit("a", guess).is_ok() {
                guesses += 1;
                logins.record_failure("a".to_owned(), guess);
            }
            assert!(logins.admit("b", guess).is_ok());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(guesses, 70);
        assert_eq!(logins.failures.lock()["a"].wrong.len(), WRONG_PASSWORDS_MAX);
    }
}
