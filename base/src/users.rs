//! The users' file: who there is, how each is known, and what each may do.
//!
//! Tokens are 32 random bytes that this program draws, so that one round of SHA-256 hides them: there is nothing to guess, and
//! a slow hash, which passwords need, would let anybody keep a node busy.
//!
//! Keeps: a file with anything that is not understood is refused as a whole.

use crate::error::{self, Report};
use crate::text::decode;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use core::fmt::Write;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::Path;

/// Who says nothing of itself is this user, if there is one.
pub const ANONYMOUS: &str = "anonymous";
/// As whom the nodes of a ring ask each other.
pub const NODES: &str = "nodes";
const HASH: &str = "sha256:";
/// So that a token is known for one where it should not be.
const TOKEN: &str = "kvnode_";

/// The file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct UsersFile {
    /// The token by which nodes ask each other for what the dashboard shows of all of them.
    pub nodes: String,
    /// Everybody by name.
    pub users: BTreeMap<String, Entry>,
}

/// What the file says of a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Entry {
    /// The hashes of its tokens.
    pub tokens: Vec<String>,
    /// Names in its certificates.
    pub certificates: Vec<String>,
    /// It may read keys that begin so.
    pub read: Vec<String>,
    /// It may read and change keys that begin so.
    pub write: Vec<String>,
    /// It may see nodes, load and settings.
    pub watch: bool,
    /// It may end nodes and decide over the ring, and watch it.
    pub administer: bool,
}

/// A new token, which nobody can guess.
pub fn draw_token() -> Result<String, Report> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(|e| {
        Report::new(
            error::INTERNAL,
            "no token was made",
            e.to_string(),
            "look why there are no random numbers",
        )
    })?;
    Ok(format!("{TOKEN}{}", URL_SAFE_NO_PAD.encode(bytes)))
}

/// What stands in the file for a token.
pub fn hash_of(token: &str) -> String {
    Sha256::digest(token).iter().fold(HASH.to_owned(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn refused(shown: &str, cause: String, fix: impl Into<String>) -> Report {
    Report::new(error::FILE_UNREADABLE, format!("cannot use the users' file {shown}"), cause, fix)
}

impl UsersFile {
    /// Reads a file.
    pub fn read(path: &Path) -> Result<UsersFile, Report> {
        let shown = path.display().to_string();
        let bytes = std::fs::read(path).map_err(|e| {
            let fix = if e.kind() == std::io::ErrorKind::PermissionDenied {
                "give the user or a group of this process read access to the file"
            } else {
                "name a readable file with --users FILE (KVNODE_USERS); 'kvnode user add' makes one"
            };
            refused(&shown, e.to_string(), fix)
        })?;
        UsersFile::parse(&bytes, &shown)
    }

    /// What the bytes of a file say; `shown` names it.
    pub fn parse(bytes: &[u8], shown: &str) -> Result<UsersFile, Report> {
        let text = decode(bytes).map_err(|e| refused(shown, e.to_string(), e.fix()))?;
        let file: UsersFile = toml::from_str(&text).map_err(|e: toml::de::Error| {
            let before = e.span().and_then(|s| text.get(..s.start)).unwrap_or_default();
            let line = 1 + before.matches('\n').count();
            refused(
                shown,
                format!("line {line}: {}", e.message()),
                "see docs/security.md, or let 'kvnode user' write it",
            )
        })?;
        file.check().map_err(|cause| refused(shown, cause, "mend it with 'kvnode user'"))?;
        Ok(file)
    }

    fn check(&self) -> Result<(), String> {
        let mut known = BTreeMap::new();
        for (name, entry) in &self.users {
            if name.is_empty() || name == NODES || name.contains(':') || name.chars().any(char::is_control) {
                return Err(format!("\"{name}\" cannot be a user's name"));
            }
            if let Some(wrong) = entry.tokens.iter().find(|t| !is_hash(t)) {
                return Err(format!("\"{wrong}\" of user {name} is no hash of a token"));
            }
            if (name == ANONYMOUS) != (entry.tokens.is_empty() && entry.certificates.is_empty()) {
                return Err(match name == ANONYMOUS {
                    true => {
                        format!("{name} stands for whoever has neither token nor certificate, and has one")
                    }
                    false => format!("the user {name} has neither a token nor a certificate"),
                });
            }
            for sign in entry.tokens.iter().chain(&entry.certificates) {
                if let Some(other) = known.insert(sign, name) {
                    return Err(format!("{other} and {name} are known by the same: {sign}"));
                }
            }
        }
        Ok(())
    }

    /// The text of the file.
    pub fn text(&self) -> Result<String, Report> {
        let head = "# Who may do what, for each node's --users. Written by 'kvnode user'; docs/security.md explains it.\n";
        toml::to_string(self).map(|t| format!("{head}{t}")).map_err(|e| {
            Report::new(error::INTERNAL, "the users' file cannot be written", e.to_string(), "report it")
        })
    }
}

/// Whether it is the hash of a token.
pub fn is_hash(text: &str) -> bool {
    let is_digit = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
    text.strip_prefix(HASH).is_some_and(|h| h.len() == 64 && h.bytes().all(is_digit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_file_is_read_as_it_was_written_and_nonsense_is_named() {
        let token = draw_token().unwrap();
        let alice = Entry { tokens: vec![hash_of(&token)], write: vec!["a/".into()], ..Entry::default() };
        let file = UsersFile { nodes: "n".into(), users: BTreeMap::from([("alice".into(), alice)]) };
        let text = file.text().unwrap();
        assert_eq!(UsersFile::parse(text.as_bytes(), "f").unwrap(), file);
        assert!(!text.contains(&token));
        let hash = hash_of("x");
        for (text, cause) in [
            ("[users.a]\nraed = [\"x\"]\n".to_owned(), "line 2: unknown field"),
            ("[users.a]\ntokens = [\"secret\"]\n".to_owned(), "no hash"),
            ("[users.a]\nread = [\"\"]\n".to_owned(), "neither a token nor"),
            (format!("[users.anonymous]\ntokens = [\"{hash}\"]\n"), "has one"),
            (format!("[users.a]\ntokens = [\"{hash}\"]\n[users.b]\ntokens = [\"{hash}\"]\n"), "a and b"),
            (format!("[users.nodes]\ntokens = [\"{hash}\"]\n"), "cannot be"),
        ] {
            let report = UsersFile::parse(text.as_bytes(), "f").expect_err(&text);
            assert!(report.cause.contains(cause), "{report}");
        }
    }

    proptest! {
        #[test]
        fn whatever_a_file_has_it_is_read_or_refused(bytes: Vec<u8>, text in "(\\[users\\.[a-c]\\]\n|(nodes|tokens|read|watch) = (\\[?\"[a-c:]{0,3}\"\\]?|true)\n){0,8}") {
            let _ = UsersFile::parse(&bytes, "f");
            if let Ok(file) = UsersFile::parse(text.as_bytes(), "f") {
                let again = file.text().unwrap();
                prop_assert_eq!(UsersFile::parse(again.as_bytes(), "f").unwrap(), file);
            }
        }
    }
}
