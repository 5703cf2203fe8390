//! The content of a secret file, and the steps of a rotation.
//!
//! Invariants:
//! 1. A file has at least one secret. The first is used, and all are trusted.
//! 2. No step removes a backup key.

use crate::{Holder, Secret, backup_key};
use core::{fmt, mem};
use errors::text::trimmed;
use tls::line::{CREDENTIAL, SECRET};
use tls::{CertificateDer, SecretCertificates};

/// A rotation needs two secrets. Each makes credentials about 600 bytes longer, and etcd's login accepts 4
/// KiB.
const SECRETS_MAX: usize = 6;

/// A line, with the comments above it.
#[derive(Clone, PartialEq, Eq)]
struct Commented<T> {
    comments: String,
    value: T,
}

/// The secrets of a ring, and the backup keys of its retired secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretFile {
    secrets: Vec<Commented<Secret>>,
    retired: Vec<Commented<String>>,
    /// The comments after the last line.
    comments: String,
}

impl fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.secrets()).finish()
    }
}

impl SecretFile {
    /// Reads a file or a variable. Spaces and commas separate secrets too, because many tools allow no line
    /// break in a variable.
    pub fn parse(text: &str) -> Result<SecretFile, String> {
        let mut file = SecretFile { secrets: Vec::new(), retired: Vec::new(), comments: String::new() };
        for (index, line) in text.lines().enumerate() {
            let (words, comment) = line.split_at(line.find('#').unwrap_or(line.len()));
            if !comment.is_empty() {
                file.comments.extend([comment, "\n"]);
            }
            // A secret may have been appended to a file without a final line break.
            let words = trimmed(words).replace(SECRET, &format!(" {SECRET}"));
            let words = words.split(|c: char| c.is_whitespace() || matches!(c, ',' | '"' | '\''));
            for word in words.map(trimmed).filter(|word| !word.is_empty()) {
                file.read_word(word).map_err(|cause| format!("line {}: {cause}", index + 1))?;
            }
        }
        if file.secrets.is_empty() { Err("it contains no secret".to_owned()) } else { Ok(file) }
    }

    fn read_word(&mut self, word: &str) -> Result<(), String> {
        if word.starts_with(SECRET) {
            self.add(Secret::parse(word).map_err(|e| format!("the secret {e}"))?)
        } else if backup_key::is_valid(word) {
            self.retired.push(Commented { comments: mem::take(&mut self.comments), value: word.to_owned() });
            Ok(())
        } else if word.starts_with(backup_key::PREFIX) {
            Err("the backup key is incomplete or was changed".to_owned())
        } else if word.starts_with(CREDENTIAL) {
            Err("this is a user's credential, which belongs in --token-file or KVNODE_TOKEN".to_owned())
        } else {
            Err(format!("this is not a secret, which starts with \"{SECRET}\""))
        }
    }

    /// The text of the file.
    pub fn text(&self) -> String {
        let secrets = self.secrets.iter().map(|line| format!("{}{}\n", line.comments, line.value.line()));
        let retired = self.retired.iter().map(|line| format!("{}{}\n", line.comments, line.value));
        secrets.chain(retired).chain([self.comments.clone()]).collect()
    }

    /// The secret that issues certificates and encrypts backups.
    pub fn in_use(&self) -> &Secret {
        &self.secrets[0].value
    }

    /// The trusted secrets, starting with the one in use.
    pub fn secrets(&self) -> impl Iterator<Item = &Secret> {
        self.secrets.iter().map(|line| &line.value)
    }

    /// Whether this secret is trusted.
    pub fn contains(&self, secret: &Secret) -> bool {
        self.secrets().any(|own| own == secret)
    }

    /// The ids of [`SecretFile::secrets`].
    pub fn ids(&self) -> Vec<String> {
        self.secrets().map(|secret| secret.id().to_owned()).collect()
    }

    /// The CA certificates of [`SecretFile::secrets`].
    pub fn authorities(&self) -> Vec<CertificateDer<'static>> {
        self.secrets().map(|secret| secret.authority.certificate.clone()).collect()
    }

    /// The identities of `age` that decrypt backups, including retired ones. The first also encrypts.
    pub fn backup_keys(&self) -> Vec<String> {
        let retired = self.retired.iter().map(|line| &line.value);
        self.secrets().map(|secret| &secret.backup_key).chain(retired).cloned().collect()
    }

    /// Issues a certificate with a new key at a Unix time, and returns it with the trusted CAs.
    pub fn issue(&self, holder: Holder<'_>, now_s: i64) -> Result<SecretCertificates, tls::Error> {
        let own = self.in_use().authority.issue(holder, now_s)?;
        Ok(SecretCertificates { authorities: self.authorities(), own: Some(own) })
    }

    /// Trusts one more secret.
    pub fn add(&mut self, secret: Secret) -> Result<(), String> {
        if self.contains(&secret) {
            return Ok(());
        } else if self.secrets.len() >= SECRETS_MAX {
            return Err(format!("at most {SECRETS_MAX} secrets can be trusted at once, so retire one first"));
        }
        self.secrets.push(Commented { comments: mem::take(&mut self.comments), value: secret });
        Ok(())
    }

    /// Makes a trusted secret the one in use.
    pub fn promote(&mut self, id: &str) -> Result<(), String> {
        let index = self.position(id)?;
        self.secrets[..=index].rotate_right(1);
        Ok(())
    }

    /// Replaces a secret with its backup key.
    pub fn retire(&mut self, id: &str) -> Result<(), String> {
        let index = self.position(id)?;
        if index == 0 {
            return Err(format!("the secret {id} is in use, so promote another one first"));
        }
        let Commented { comments, value } = self.secrets.remove(index);
        let comments = format!("{comments}# The backup key of the retired secret {id}.\n");
        self.retired.insert(0, Commented { comments, value: value.backup_key });
        Ok(())
    }

    fn position(&self, id: &str) -> Result<usize, String> {
        // The argument is not repeated, because it may be the secret itself.
        let unknown = || format!("no secret has that id; the file has {}", self.ids().join(", "));
        self.secrets().position(|secret| secret.id() == id).ok_or_else(unknown)
    }
}
