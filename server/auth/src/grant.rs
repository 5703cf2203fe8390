//! Single permissions of a user, as `kvnode user grant` adds them and errors suggest them.

use crate::access::Access;
use crate::range_permission::RangePermission;
use crate::scope::Scope;
use crate::users_file::UserEntry;
use core::fmt;
use errors::text::shell_word;
use std::collections::BTreeSet;
use store::collection::KeyRange;

/// One permission of a user or a role. It is displayed as the flags that grant it, quoted for a shell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grant {
    /// Access to the keys with a prefix.
    Keys {
        /// The collection that holds the keys. Without one, the prefix matches plain keys, and if it is
        /// empty, all collections too.
        collection: Option<String>,
        /// What the user may do.
        access: Access,
        /// The prefix.
        prefix: String,
    },
    /// Access to the keys with a prefix in many collections, including those that are created later.
    Collections {
        /// The prefix of the collections' names.
        names: String,
        /// What the user may do.
        access: Access,
        /// The prefix of the keys.
        prefix: String,
    },
    /// Access to a single key or a range.
    Range {
        /// The collection that holds the keys.
        collection: String,
        /// The keys, and what the user may do.
        range: RangePermission,
    },
    /// View nodes, load and settings.
    Monitor,
    /// Register checks that the nodes run.
    Checks,
    /// Administer the ring.
    Administer,
}

impl Grant {
    /// Its collection, its access and its keys, if it is about plain keys or one collection.
    pub fn keys(&self) -> Option<(Option<&str>, Access, KeyRange)> {
        match self {
            Grant::Keys { collection, access, prefix } => {
                Some((collection.as_deref(), *access, KeyRange::prefix(prefix.as_bytes())))
            }
            Grant::Range { collection, range } => Some((Some(collection), range.access(), range.span())),
            Grant::Collections { .. } | Grant::Monitor | Grant::Checks | Grant::Administer => None,
        }
    }

    /// Whether this allows everything that `other` does. `access >= needed` expresses that writing includes
    /// reading.
    pub fn includes(&self, other: &Grant) -> bool {
        // A grant for many collections is included only in a wider one, or in the grant for all keys.
        if let Grant::Collections { names: others, access: needed, prefix: keys } = other {
            return match self {
                Grant::Keys { collection: None, access, prefix } => access >= needed && prefix.is_empty(),
                Grant::Collections { names, access, prefix } => {
                    access >= needed && others.starts_with(names) && keys.starts_with(prefix)
                }
                Grant::Keys { .. }
                | Grant::Range { .. }
                | Grant::Monitor
                | Grant::Checks
                | Grant::Administer => false,
            };
        }
        match (self, other.keys()) {
            (Grant::Collections { names, access, prefix }, Some((Some(name), needed, span))) => {
                *access >= needed && name.starts_with(names) && span.has_prefix(prefix.as_bytes())
            }
            // A grant without a collection reaches into collections only if its prefix is empty.
            (Grant::Keys { collection: None, access, prefix }, Some((Some(_), needed, _))) => {
                *access >= needed && prefix.is_empty()
            }
            (Grant::Keys { collection, access, prefix }, Some((name, needed, span))) => {
                *access >= needed && collection.as_deref() == name && span.has_prefix(prefix.as_bytes())
            }
            (Grant::Range { collection, range }, Some((Some(name), needed, span))) => {
                collection == name && range.allows(needed, Scope::Range(&span))
            }
            _ => {
                self == other || matches!((self, other), (Grant::Administer, Grant::Monitor | Grant::Checks))
            }
        }
    }
}

/// A flag with its value. A value that starts with a hyphen is joined by `=`, or it would be taken for the
/// next flag.
fn flag(name: impl fmt::Display, value: &str) -> String {
    format!("--{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, shell_word(value))
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Grant::Keys { collection: None, access, prefix } => f.write_str(&flag(access, prefix)),
            Grant::Keys { collection: Some(name), access, prefix } => {
                write!(f, "{} {}", flag("collection", name), flag(access, prefix))
            }
            Grant::Collections { names, access, prefix } => {
                write!(f, "{} {}", flag("collections", names), flag(access, prefix))
            }
            Grant::Range { collection, range } => {
                let end = range.until.as_ref().map_or_else(|| "--exact".to_owned(), |end| flag("until", end));
                write!(f, "{} {} {end}", flag("collection", collection), flag(range.access(), &range.key))
            }
            Grant::Monitor => f.write_str("--monitor"),
            Grant::Checks => f.write_str("--checks"),
            Grant::Administer => f.write_str("--administer"),
        }
    }
}

/// The command that adds a permission to a user.
pub fn grant_command(user: &str, grant: &Grant) -> String {
    // After `--`, a name that starts with a hyphen is not taken for a flag.
    match user.starts_with('-') {
        true => format!("kvnode user grant {grant} -- {}", shell_word(user)),
        false => format!("kvnode user grant {} {grant}", shell_word(user)),
    }
}

impl UserEntry {
    /// All of the user's permissions.
    pub fn grants(&self) -> Vec<Grant> {
        let inside = self.collections.iter().map(|(name, keys)| (Some(name), &keys.read, &keys.write));
        let mut all = Vec::new();
        for (collection, read, write) in [(None, &self.read, &self.write)].into_iter().chain(inside) {
            for (access, prefixes) in [(Access::Read, read), (Access::Write, write)] {
                let grant =
                    |p: &String| Grant::Keys { collection: collection.cloned(), access, prefix: p.clone() };
                all.extend(prefixes.iter().map(grant));
            }
        }
        for (names, keys) in &self.collection_prefixes {
            for (access, prefixes) in [(Access::Read, &keys.read), (Access::Write, &keys.write)] {
                let grant =
                    |p: &String| Grant::Collections { names: names.clone(), access, prefix: p.clone() };
                all.extend(prefixes.iter().map(grant));
            }
        }
        for (name, keys) in &self.collections {
            all.extend(
                keys.ranges
                    .iter()
                    .map(|range| Grant::Range { collection: name.clone(), range: range.clone() }),
            );
        }
        all.extend(self.monitor.then_some(Grant::Monitor));
        all.extend(self.checks.then_some(Grant::Checks));
        all.extend(self.administer.then_some(Grant::Administer));
        all
    }

    /// Replaces the user's permissions, and keeps its credentials and its key space.
    pub fn set_grants(&mut self, grants: &[Grant]) {
        let (tokens, certificates) =
            (core::mem::take(&mut self.tokens), core::mem::take(&mut self.certificates));
        let etcd_key_space = self.etcd_key_space.take();
        *self = UserEntry { tokens, certificates, etcd_key_space, ..UserEntry::default() };
        let mut seen = BTreeSet::new();
        for grant in grants.iter().filter(|grant| seen.insert(*grant)) {
            match grant {
                Grant::Keys { collection, access, prefix } => {
                    let (read, write) = match collection {
                        Some(name) => {
                            let keys = self.collections.entry(name.clone()).or_default();
                            (&mut keys.read, &mut keys.write)
                        }
                        None => (&mut self.read, &mut self.write),
                    };
                    let prefixes = if *access == Access::Read { read } else { write };
                    prefixes.push(prefix.clone());
                }
                Grant::Collections { names, access, prefix } => {
                    let keys = self.collection_prefixes.entry(names.clone()).or_default();
                    let prefixes = if *access == Access::Read { &mut keys.read } else { &mut keys.write };
                    prefixes.push(prefix.clone());
                }
                Grant::Range { collection, range } => {
                    self.collections.entry(collection.clone()).or_default().ranges.push(range.clone());
                }
                Grant::Monitor => self.monitor = true,
                Grant::Checks => self.checks = true,
                Grant::Administer => self.administer = true,
            }
        }
    }
}
