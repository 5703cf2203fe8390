//! A ring's secret: one line with a CA, the root token and the key of the backups. A secret file has several
//! during a rotation.
//!
//! Invariants:
//! 1. Every part is random. Nothing is derived from a passphrase or from another part.
//! 2. Errors and `Debug` output show only a secret's id, which is public.
//!
//! Source: `docs/design/secret-format.md`.

mod authority;
mod backup_key;
mod file;
mod line;
mod source;
#[cfg(test)]
mod tests;

pub use authority::Holder;
pub use file::SecretFile;
pub use line::Secret;
pub use source::{LoadedSecrets, SecretSource};
