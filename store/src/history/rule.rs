//! The rules that say which keys and collections have a history.
//!
//! The rules are stored in the ring's own collection, so the revisions here are those of that collection.
//! Each partition's leader copies the rules into its log when it sees newer ones.

use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// The most rules of a ring. Each has a queue in every partition.
pub const RULES_MAX: usize = 32;
/// The most bytes that a rule encodes to, without its prefix.
const FIELDS_BYTES: usize = 48;

/// What the prefix of a rule selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// Plain keys.
    Keys,
    /// Collections, by their names.
    Collections,
}

/// Keeps the changes under a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// What it selects.
    pub scope: Scope,
    /// The start of those keys or names.
    pub prefix: Key,
    /// The revision at which it was added. A rule that is removed and added again has another, and starts
    /// without events.
    pub created: Index,
    /// The revision at which it was last written. If limits go from A to B and back to A, this makes the rule
    /// differ from its first form, so it is logged again. A leader whose copy still says B then has an older
    /// revision, and cannot bring B back.
    pub changed: Index,
    /// How long an event is kept, unless it has to make room.
    pub retention_ms: u64,
    /// The limit on its events at one node, in all partitions together.
    pub bytes_max: u64,
}

impl Rule {
    /// Whether this key or name starts with the rule's prefix. If `name` is itself a prefix, the rule selects
    /// all under it.
    #[inline]
    pub fn covers(&self, scope: Scope, name: &Key) -> bool {
        self.scope == scope && name.as_bytes().starts_with(self.prefix.as_bytes())
    }

    /// Whether the other one is the same rule, perhaps with other limits.
    pub fn is_same(&self, other: &Rule) -> bool {
        self.name() == other.name() && self.created == other.created
    }

    /// What identifies it among the rules of one revision, and orders them.
    #[inline]
    pub fn name(&self) -> (Scope, &Key) {
        (self.scope, &self.prefix)
    }

    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        FIELDS_BYTES + self.prefix.as_bytes().len()
    }
}

/// All rules of a ring at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// A revision of the ring's own collection at which these were the rules.
    pub revision: Index,
    /// The rules, ordered by [`Rule::name`]. None covers another.
    pub all: Vec<Rule>,
}

impl Rules {
    /// The rule with exactly this prefix.
    pub fn get(&self, scope: Scope, prefix: &Key) -> Option<&Rule> {
        self.all.iter().find(|rule| rule.name() == (scope, prefix))
    }

    /// The rule that covers this key, name or prefix.
    pub fn covering(&self, scope: Scope, name: &Key) -> Option<&Rule> {
        self.all.iter().find(|rule| rule.covers(scope, name))
    }
}
