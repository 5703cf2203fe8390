//! The JSON members of one line of the audit log. Other programs read them, so `golden.jsonl` pins the
//! format.

use super::permissions;
use crate::permission::Permission;
use crate::scope::Scope;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use store::Key;
use store::collection::{KeyRange, RangeEnd};

/// A longer key is cut, so that few requests cannot fill the buffer.
const KEY_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It was applied, at this version or revision if it has one.
    Applied(Option<u64>),
    NotApplied,
    Unknown,
    /// It was permitted, and is recorded before it runs.
    Allowed,
    /// It was refused with this error code.
    Denied(&'static str),
}

/// What an action concerns.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    None,
    Key(&'a [u8]),
    /// The key and the new bytes of a record in the ring's own collection.
    Record(&'a [u8], &'a [u8]),
    Prefix(&'a [u8]),
    Range(&'a KeyRange),
    Lease(i64),
    Node(ring::NodeId),
}

/// What a line says was done or asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    pub(super) action: &'static str,
    pub(super) collection: Option<&'a Key>,
    pub(super) target: Target<'a>,
}

impl<'a> Entry<'a> {
    pub(crate) fn new(action: &'static str) -> Entry<'a> {
        Entry { action, collection: None, target: Target::None }
    }

    pub(crate) fn of_prefix(action: &'static str, prefix: &'a [u8]) -> Entry<'a> {
        Entry { action, collection: None, target: Target::Prefix(prefix) }
    }

    /// Describes a request by the permission that it needs.
    pub(crate) fn of_permission(permission: Permission<'a>) -> Entry<'a> {
        // The empty key stands for all plain keys, which are those with the empty prefix.
        let plain = |action, key: &'a [u8]| match key {
            [] => Entry::of_prefix(action, key),
            _ => Entry { action, collection: None, target: Target::Key(key) },
        };
        let inside = |action, name, scope| {
            let target = match scope {
                // The action concerns the whole collection, or no key at all, like the grant of a lease.
                Scope::All | Scope::Any => Target::None,
                Scope::Range(range) => Target::Range(range),
                Scope::Key(key) => Target::Key(Key::as_bytes(key)),
            };
            Entry { action, collection: Some(name), target }
        };
        match permission {
            Permission::Read(key) => plain("read", key),
            Permission::Write(key) => plain("write", key),
            Permission::ReadIn(name, scope) => inside("read", name, scope),
            Permission::WriteIn(name, scope) => inside("write", name, scope),
            Permission::ReadCollections(names) => Entry::of_prefix("read collections", names),
            Permission::Monitor => Entry::new("monitor"),
            Permission::Checks => Entry::new("register a check"),
            Permission::Administer(what) => Entry::new(what),
        }
    }

    /// Appends the members that follow the time.
    pub(super) fn write(&self, line: &mut Vec<u8>, user: Option<&str>, address: &str, outcome: Outcome) {
        member(line, "user", user);
        member(line, "address", address);
        member(line, "action", self.action);
        match self.collection {
            Some(name) if name.is_ring_collection() => member(line, "internal", true),
            Some(name) => key_member(line, "collection", name.as_bytes()),
            None => {}
        }
        match self.target {
            Target::None => {}
            Target::Key(key) | Target::Record(key, _) => key_member(line, "key", key),
            Target::Prefix(prefix) => key_member(line, "prefix", prefix),
            Target::Range(range) => range_members(line, range),
            // As text, because many readers round large numbers.
            Target::Lease(lease) => member(line, "lease", lease.to_string()),
            Target::Node(node) => member(line, "node", node.to_string()),
        }
        let text = match outcome {
            Outcome::Applied(_) => "applied",
            Outcome::NotApplied => "not_applied",
            Outcome::Unknown => "unknown",
            Outcome::Allowed => "allowed",
            Outcome::Denied(_) => "denied",
        };
        member(line, "outcome", text);
        if let Outcome::Applied(Some(number)) = outcome {
            member(line, if self.collection.is_some() { "revision" } else { "version" }, number);
        } else if let Outcome::Denied(code) = outcome {
            member(line, "code", code);
        }
        // Only the record of a user or a role has permissions.
        if let Target::Record(key, record) = self.target
            && let Some(permissions) = permissions::of_record(key, record)
        {
            member(line, "permissions", permissions);
        }
    }
}

/// Appends `,"name":value` to a JSON object that has a member already. `name` is not escaped.
pub(super) fn member(line: &mut Vec<u8>, name: &str, value: impl Serialize) {
    [",\"", name, "\":"].iter().for_each(|part| line.extend_from_slice(part.as_bytes()));
    serde_json::to_writer(line, &value).expect("JSON can be written to memory");
}

/// Appends a key as text, or in base64 if it is not UTF-8. A key that is cut also gets its full length.
fn key_member(line: &mut Vec<u8>, name: &str, key: &[u8]) {
    match str::from_utf8(key) {
        Ok(text) => member(line, name, &text[..text.floor_char_boundary(KEY_BYTES_MAX)]),
        Err(_) => {
            member(line, &format!("{name}_base64"), STANDARD.encode(&key[..key.len().min(KEY_BYTES_MAX)]))
        }
    }
    if key.len() > KEY_BYTES_MAX {
        member(line, &format!("{name}_bytes"), key.len());
    }
}

fn range_members(line: &mut Vec<u8>, range: &KeyRange) {
    let from = range.from.as_bytes();
    match &range.until {
        RangeEnd::SingleKey => key_member(line, "key", from),
        _ if *range == KeyRange::prefix(from) => key_member(line, "prefix", from),
        RangeEnd::Unbounded => key_member(line, "from", from),
        RangeEnd::Before(end) => {
            key_member(line, "from", from);
            key_member(line, "until", end.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(collection: Option<&Key>, target: Target<'_>, outcome: Outcome) -> String {
        let mut line = br#"{"time":"""#.to_vec();
        Entry { action: "delete", collection, target }.write(
            &mut line,
            Some("ann"),
            "10.2.1.9:4711",
            outcome,
        );
        String::from_utf8(line).unwrap() + "}\n"
    }

    #[test]
    fn lines_keep_their_format() {
        let (jobs, own) = (Key::new(b"jobs"), Key::new(store::key::RING_COLLECTION));
        let range = KeyRange { from: Key::new(b"a"), until: RangeEnd::Before(Key::new(b"\xff")) };
        let user = br#"{"entry":{"tokens":["sha256:00"],"read":["a/"]},"roles":["r"]}"#;
        let lines = [
            line(None, Target::Key(b"a\"}\n{"), Outcome::Applied(Some(7))),
            line(Some(&jobs), Target::Range(&KeyRange::prefix(b"a/")), Outcome::Applied(Some(8))),
            line(Some(&jobs), Target::Range(&range), Outcome::Denied("KV-ACC-003")),
            line(Some(&jobs), Target::Lease(i64::MAX), Outcome::Unknown),
            line(Some(&own), Target::Key(b"k"), Outcome::NotApplied),
            line(None, Target::None, Outcome::Allowed),
            line(Some(&own), Target::Record(b"auth/user/bo", user), Outcome::Applied(Some(9))),
        ];
        assert_eq!(lines.concat(), include_str!("golden.jsonl"));
    }

    #[test]
    fn a_long_key_is_cut_between_characters() {
        let line = line(None, Target::Key("€".repeat(1000).as_bytes()), Outcome::Unknown);
        let json: serde_json::Value = serde_json::from_str(&line).unwrap();
        assert_eq!((json["key"].as_str(), json["key_bytes"].as_u64()), (Some(&*"€".repeat(341)), Some(3000)));
    }
}
