//! Passwords, which only etcd's API has.
//!
//! A *login* is the token that a client gets for its password: the Argon2id output of the password and a
//! random salt. The ring stores the salt and the hash of that login, as it does for a token. So a login is
//! valid at every node, needs no state, ends when the password changes, and cannot be taken from a backup.
//!
//! Source: RFC 9106; the parameters are the least memory-intensive of OWASP's Password Storage Cheat Sheet.

use crate::users_file::{generate_token, hash_of, token_of};
use argon2::{Algorithm, Argon2, Params, Version};
use errors::Diagnostic;
use serde::{Deserialize, Serialize};

/// Stored passwords depend on these. Other parameters need a new field of [`Password`].
const MEMORY_KIB: u32 = 7 << 10;
const PASSES: u32 = 5;

/// What is stored of a password.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Password {
    salt: String,
    pub(crate) login_hash: String,
}

fn derive_login(password: &str, salt: &str) -> Result<String, argon2::Error> {
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::new(MEMORY_KIB, PASSES, 1, None)?);
    let mut output = [0; 32];
    argon2.hash_password_into(password.as_bytes(), salt.as_bytes(), &mut output)?;
    Ok(token_of(&output))
}

impl Password {
    /// Hashes a new password, which takes tens of milliseconds.
    pub fn new(password: &str) -> Result<Password, Diagnostic> {
        let salt = generate_token()?;
        let login = derive_login(password, &salt).map_err(|e| {
            Diagnostic::new(errors::INTERNAL, "cannot hash the password", e.to_string(), "report it")
        })?;
        Ok(Password { salt, login_hash: hash_of(&login) })
    }

    /// The token with which the holder of the right password is logged in. It takes as long as
    /// [`Password::new`].
    pub fn log_in(&self, password: &str) -> Option<String> {
        derive_login(password, &self.salt).ok().filter(|login| hash_of(login) == self.login_hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_password_yields_the_login_and_a_new_salt_changes_it() {
        let (first, second) = (Password::new("pw").unwrap(), Password::new("pw").unwrap());
        let login = first.log_in("pw").unwrap();
        assert_eq!((first.log_in("pW"), first.log_in(&login)), (None, None));
        assert_ne!(second.log_in("pw").unwrap(), login);
    }
}
