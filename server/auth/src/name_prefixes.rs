//! Converts permissions from below feature level 7. There, a prefix such as `app` covers both the plain keys
//! and the collections whose names start with it. From that level on, it covers only the plain keys.
//!
//! Invariant: before a ring reaches that level, or a backup of a lower one is restored, each such prefix gets
//! a grant for every collection that it covers. Those grants mean the same in every release.

use crate::grant::Grant;
use crate::users_file::UserEntry;
use formats::discovery::COLLECTION as SERVICES;
use formats::discovery::records::REGISTRY;
use std::collections::BTreeSet;

/// The key of the record by which a backup says that its users' prefixes cover only plain keys. It has no
/// value.
pub const BACKUP_MARK: &[u8] = b"rule/plain-prefixes";
/// A prefix that is exactly one of these was meant for that collection, even if nothing was written to it
/// yet.
const WELL_KNOWN: [&str; 4] = [SERVICES, "locks", "etcd", "consul"];

/// What a prefix covers that was granted without a collection. The empty prefix covers everything under every
/// rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PrefixRule {
    /// The node does not know its ring's feature level yet. It tells a caller for whom that matters to retry.
    #[default]
    Unknown,
    /// Plain keys, and the collections whose names have the prefix.
    KeysAndCollections,
    /// Only plain keys.
    OnlyKeys,
}

/// Adds a grant for each of the `existing` collections that the entry has only through a prefix of its name,
/// and returns the new grants.
pub fn convert(entry: &mut UserEntry, existing: &BTreeSet<String>) -> Vec<Grant> {
    let mut grants = entry.grants();
    let former_count = grants.len();
    // In reverse order, write permissions come first, and spare a second grant for reading.
    for grant in entry.grants().into_iter().rev() {
        let Grant::Keys { collection: None, access, prefix } = grant else { continue };
        let covered = existing.range(prefix.clone()..).take_while(|name| name.starts_with(&prefix));
        // The permissions for `services` also decide who sees the instances in the registry.
        let services = Some(SERVICES).filter(|name| existing.contains(REGISTRY) && name.starts_with(&prefix));
        let meant =
            WELL_KNOWN.into_iter().chain(entry.etcd_key_space.as_deref()).filter(|name| *name == prefix);
        for name in covered.map(String::as_str).chain(services).chain(meant) {
            let whole = Grant::Keys { collection: Some(name.to_owned()), access, prefix: String::new() };
            if !grants.iter().any(|held| held.includes(&whole)) {
                grants.push(whole);
            }
        }
    }
    if grants.len() > former_count {
        entry.set_grants(&grants);
    }
    grants.split_off(former_count)
}

/// Whether [`convert`] could change the entry.
pub fn has_any(entry: &UserEntry) -> bool {
    entry.read.iter().chain(&entry.write).any(|prefix| !prefix.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(read: &[&str], write: &[&str], existing: &[&str]) -> Vec<String> {
        let owned = |texts: &[&str]| Vec::from_iter(texts.iter().map(|text| (*text).to_owned()));
        let mut entry = UserEntry { read: owned(read), write: owned(write), ..UserEntry::default() };
        let existing = owned(existing).into_iter().collect();
        let added = convert(&mut entry, &existing);
        assert_eq!((&entry.read, &entry.write), (&owned(read), &owned(write)));
        assert_eq!(convert(&mut entry, &existing), [], "it is safe to repeat");
        added
            .iter()
            .map(|grant| grant.to_string().replace("--collection ", "").replace(" \"\"", ""))
            .collect()
    }

    #[test]
    fn a_prefix_keeps_exactly_the_collections_that_it_covered() {
        let existing = ["job", "jobs", "jobs-old", "k"];
        assert_eq!(
            converted(&["job"], &["jobs"], &existing),
            ["jobs --write", "jobs-old --write", "job --read"]
        );
        assert_eq!(converted(&[""], &["k"], &existing), ["k --write"]);
        assert!(converted(&["job"], &[""], &existing).is_empty());
        assert!(converted(&["jobs/"], &["service"], &existing).is_empty());
    }

    #[test]
    fn a_well_known_collection_is_kept_before_its_first_write() {
        assert_eq!(converted(&["e"], &["locks"], &[]), ["locks --write"]);
        assert_eq!(converted(&["serv"], &[], &[REGISTRY]), ["services --read"]);
    }

    /// Backups hold these bytes.
    #[test]
    fn the_mark_of_a_backup_never_changes() {
        assert_eq!(BACKUP_MARK, b"rule/plain-prefixes");
    }
}
