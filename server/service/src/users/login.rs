//! Logins by password. Hashing one is slow and takes memory, and clients can ask for it before they have logged in.
//!
//! Invariants:
//! 1. At most [`HASHES_MAX`] passwords are hashed at once, and never on the thread of the core or of a connection.
//! 2. After a burst, a user's password can be guessed once a second at each node.
//! 3. A user has one place in the queue for hashing, and its concurrent logins share one hash. So its clients cannot lock others out.

use crate::Api;
use auth::password::Password;
use auth::users_file::hash_of;
use core::time::Duration;
use errors::Diagnostic;
use parking_lot::Mutex;
use runtime::offload;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

const HASHES_MAX: usize = 2;
/// How long a failed attempt counts against its user.
const FAILURE_COST: Duration = Duration::from_secs(1);
/// A user is refused while it has this much against it.
const DEBT_MAX: Duration = Duration::from_secs(10);

/// Why a login by password failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginError {
    /// The user does not exist, has no password, or has another.
    Wrong,
    /// Too many logins are in progress, or too many of this user have failed.
    TooMany,
}

/// A password that was found to be right.
struct Verified {
    stored: Password,
    digest: String,
    login: String,
}

/// The logins of one user, with the last that succeeded. It exists only while one runs or waits.
type UserQueue = tokio::sync::Mutex<Option<Verified>>;

#[derive(Debug)]
pub(super) struct PasswordLogins {
    queues: Mutex<BTreeMap<String, Weak<UserQueue>>>,
    hashing: Arc<Semaphore>,
    /// When the failures of a user with a password will be forgotten.
    debts: Mutex<BTreeMap<String, Instant>>,
}

impl Default for PasswordLogins {
    fn default() -> PasswordLogins {
        PasswordLogins {
            queues: Mutex::default(),
            hashing: Arc::new(Semaphore::new(HASHES_MAX)),
            debts: Mutex::default(),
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

    async fn turn(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.hashing).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn is_throttled(&self, name: &str) -> bool {
        self.debts.lock().get(name).is_some_and(|until| *until > Instant::now() + DEBT_MAX)
    }

    fn record_failure(&self, name: String) {
        let (debts, now) = (&mut *self.debts.lock(), Instant::now());
        debts.retain(|_, until| *until > now);
        *debts.entry(name).or_insert(now) += FAILURE_COST;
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
        if logins.is_throttled(&name) {
            return Err(LoginError::TooMany);
        }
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
                None => administration.users.logins.record_failure(name),
            }
            drop((turn, last));
            login
        });
        offload::join(checked).await.ok_or(LoginError::Wrong)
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
        for _ in 0..6000 {
            if !logins.is_throttled("a") {
                guesses += 1;
                logins.record_failure("a".to_owned());
            }
            assert!(!logins.is_throttled("b"));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(guesses, 70);
    }
}
