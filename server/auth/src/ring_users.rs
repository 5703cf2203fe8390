//! The users and roles that the ring stores, as records of its own collection and as messages of `kvnode.v1`.
//!
//! A record is JSON. Nodes of later releases read it, so its fields only ever grow, with a new feature level.
//! A `UserEntry` is one user's credentials and permissions, in the form that a users file has too.

use crate::password::Password;
use crate::range_permission::RangePermission;
use crate::users_file::{ANONYMOUS, KeyPrefixes, UserEntry, is_hash, is_user_name};
use errors::Diagnostic;
use messages::compat::{Capability, Level};
use proto::v1;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The prefix of the keys of all users and roles.
pub const PREFIX: &str = "auth/";
/// The user that the root token defines, and the role that allows everything whether or not it has a record.
pub const ROOT: &str = "root";
const NAME_BYTES_MAX: usize = 1024;
const ROLES_MAX: usize = 64;
const RECORD_BYTES_MAX: usize = 256 << 10;

/// A kind of record.
pub trait Record: Serialize + DeserializeOwned {
    /// The prefix of its keys, which the name follows.
    const PREFIX: &str;
    /// What messages call it.
    const NOUN: &str;

    /// Why it cannot be stored under this name, if so.
    fn check(&self, name: &str) -> Result<(), String>;

    /// The key of the record with this name.
    fn key(name: &str) -> String {
        format!("{}{name}", Self::PREFIX)
    }

    /// The name in a key of this kind.
    fn name_in(key: &[u8]) -> Option<&str> {
        core::str::from_utf8(key).ok()?.strip_prefix(Self::PREFIX)
    }

    /// Checks and encodes it.
    fn encode(&self, name: &str) -> Result<Vec<u8>, String> {
        if name.len() > NAME_BYTES_MAX {
            return Err(format!("a name has at most {NAME_BYTES_MAX} bytes"));
        }
        self.check(name)?;
        let bytes = serde_json::to_vec(self).map_err(|e| e.to_string())?;
        if bytes.len() > RECORD_BYTES_MAX {
            return Err(format!("its permissions and credentials exceed {} KiB", RECORD_BYTES_MAX >> 10));
        }
        Ok(bytes)
    }

    /// Decodes it. A record that is not valid grants nothing.
    fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// A user of the ring.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RingUser {
    /// What a users file also holds.
    pub entry: UserEntry,
    /// When tokens expire, in Unix seconds, by the token's hash. Other tokens never expire, which is 0 in a
    /// message.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub expiries: BTreeMap<String, u64>,
    /// The roles whose permissions it also has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    /// Its password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Password>,
}

/// A named set of permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Role {
    /// An entry without credentials.
    pub permissions: UserEntry,
}

impl Record for RingUser {
    const PREFIX: &str = "auth/user/";
    const NOUN: &str = "user";

    fn check(&self, name: &str) -> Result<(), String> {
        let UserEntry { tokens, certificates, .. } = &self.entry;
        let problem = if !is_user_name(name) {
            "a user name is not empty or \"nodes\", and has no control character".to_owned()
        } else if !tokens.iter().all(|token| is_hash(token)) {
            "one of its tokens is not a token hash".to_owned()
        } else if certificates.iter().any(|name| name.is_empty() || is_hash(name)) {
            "one of its certificate names is empty, or is a token hash".to_owned()
        } else if name == ANONYMOUS && self.credentials().next().is_some() {
            "it is the unauthenticated user, and must not have a token, certificate or password".to_owned()
        } else if self.roles.len() > ROLES_MAX {
            format!("a user has at most {ROLES_MAX} roles")
        } else {
            return check_ranges(&self.entry);
        };
        Err(problem)
    }
}

impl Record for Role {
    const PREFIX: &str = "auth/role/";
    const NOUN: &str = "role";

    fn check(&self, name: &str) -> Result<(), String> {
        if name.is_empty() || name.chars().any(char::is_control) {
            Err("a role name is not empty, and has no control character".to_owned())
        } else if name == ROOT && *self != Role::default() {
            Err("it allows everything, and cannot be changed".to_owned())
        } else {
            check_ranges(&self.permissions)
        }
    }
}

fn check_ranges(entry: &UserEntry) -> Result<(), String> {
    entry.range_problem().map_or(Ok(()), |problem| Err(format!("one of its ranges {problem}")))
}

/// Checks that a ring at this level can store a permission for a prefix of collections. An older node could
/// not decode the record, and would ignore that user or role.
pub fn check_collection_prefixes(level: Level) -> Result<(), Diagnostic> {
    if level.has(Capability::CollectionPrefixGrants) {
        return Ok(());
    }
    Err(Diagnostic::new(
        errors::UPGRADE_UNFINISHED,
        "the ring cannot grant a prefix of collections yet; nothing was changed",
        "its upgrade is not finished",
        "upgrade every node, then run 'kvnode upgrade finish --endpoint HOST:PORT'",
    ))
}

impl From<UserEntry> for RingUser {
    fn from(entry: UserEntry) -> RingUser {
        RingUser { entry, ..RingUser::default() }
    }
}

impl RingUser {
    /// Everything that identifies the user: the hashes of its tokens, its certificate names, and the hash of
    /// its *login*, the token that a client gets for the password.
    pub fn credentials(&self) -> impl Iterator<Item = &String> {
        let login = self.password.iter().map(|password| &password.login_hash);
        self.entry.tokens.iter().chain(&self.entry.certificates).chain(login)
    }

    /// Its message.
    pub fn to_wire(&self, name: &str, revision: u64) -> v1::User {
        let token = |hash: &String| v1::UserToken {
            hash: hash.clone(),
            expires_seconds: self.expiries.get(hash).copied().unwrap_or(0),
        };
        v1::User {
            name: name.to_owned(),
            revision,
            permissions: Some(permissions_to_wire(&self.entry)),
            roles: self.roles.clone(),
            tokens: self.entry.tokens.iter().map(token).collect(),
            certificates: self.entry.certificates.clone(),
            etcd_key_space: self.entry.etcd_key_space.clone().unwrap_or_default(),
            has_password: self.password.is_some(),
        }
    }

    /// The user of a message, which does not carry its password.
    pub fn from_wire(user: &v1::User) -> RingUser {
        let entry = UserEntry {
            tokens: user.tokens.iter().map(|token| token.hash.clone()).collect(),
            certificates: user.certificates.clone(),
            etcd_key_space: Some(user.etcd_key_space.clone()).filter(|name| !name.is_empty()),
            ..permissions_from_wire(user.permissions.as_ref())
        };
        let expiring = user.tokens.iter().filter(|token| token.expires_seconds > 0);
        let expiries = expiring.map(|token| (token.hash.clone(), token.expires_seconds)).collect();
        RingUser { entry, expiries, roles: user.roles.clone(), password: None }
    }
}

impl Role {
    /// Its message.
    pub fn to_wire(&self, name: &str, revision: u64) -> v1::Role {
        v1::Role {
            name: name.to_owned(),
            revision,
            permissions: Some(permissions_to_wire(&self.permissions)),
        }
    }

    /// The role of a message.
    pub fn from_wire(role: &v1::Role) -> Role {
        Role { permissions: permissions_from_wire(role.permissions.as_ref()) }
    }
}

fn permissions_to_wire(entry: &UserEntry) -> v1::Permissions {
    let UserEntry { read, write, collections, collection_prefixes, monitor, checks, administer, .. } =
        entry.clone();
    let range = |RangePermission { key, until, write }| v1::RangePermission { key, until, write };
    let inside = |(collection, KeyPrefixes { read, write, ranges })| v1::CollectionPermissions {
        collection,
        read,
        write,
        ranges: ranges.into_iter().map(range).collect(),
    };
    let collections = collections.into_iter().map(inside).collect();
    let collection_prefixes = collection_prefixes.into_iter().map(inside).collect();
    v1::Permissions { read, write, collections, monitor, checks, administer, collection_prefixes }
}

fn permissions_from_wire(permissions: Option<&v1::Permissions>) -> UserEntry {
    let v1::Permissions { read, write, collections, monitor, checks, administer, collection_prefixes } =
        permissions.cloned().unwrap_or_default();
    let [collections, collection_prefixes] = [collections, collection_prefixes].map(inside_from_wire);
    UserEntry {
        read,
        write,
        monitor,
        checks,
        administer,
        collections,
        collection_prefixes,
        ..UserEntry::default()
    }
}

/// The permissions inside collections, by collection. Those that name the same one are merged.
fn inside_from_wire(collections: Vec<v1::CollectionPermissions>) -> BTreeMap<String, KeyPrefixes> {
    let mut all = BTreeMap::<_, KeyPrefixes>::new();
    for inside in collections {
        let prefixes = all.entry(inside.collection).or_default();
        prefixes.read.extend(inside.read);
        prefixes.write.extend(inside.write);
        let range = |v1::RangePermission { key, until, write }| RangePermission { key, until, write };
        prefixes.ranges.extend(inside.ranges.into_iter().map(range));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rings and backups hold these bytes. Never regenerate the file.
    #[test]
    fn the_golden_records_keep_their_meaning_and_their_bytes() {
        let (user_text, role_text) =
            include_str!("golden/ring-records.jsonl").trim_end().split_once('\n').unwrap();
        let (user, role) =
            (RingUser::decode(user_text.as_bytes()).unwrap(), Role::decode(role_text.as_bytes()).unwrap());
        assert_eq!(user.encode("shop").unwrap(), user_text.as_bytes());
        assert_eq!(role.encode("tenant").unwrap(), role_text.as_bytes());
        assert!(user.password.as_ref().unwrap().log_in("secret").is_some());
        let flags =
            |entry: &UserEntry| entry.grants().iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        assert_eq!(flags(&user.entry), "--read prices/ --write carts/ --monitor --checks");
        assert_eq!(flags(&role.permissions), "--collection etcd --write /shop/");
        assert_eq!(RingUser::from_wire(&user.to_wire("shop", 1)), RingUser { password: None, ..user });
        assert_eq!(Role::from_wire(&role.to_wire("tenant", 1)), role);
    }

    /// Rings at feature level 8 hold these bytes.
    #[test]
    fn the_golden_prefix_of_collections_keeps_its_meaning_and_its_bytes() {
        let text = include_str!("golden/role-with-collection-prefixes.json").trim_end();
        let role = Role::decode(text.as_bytes()).unwrap();
        assert_eq!(role.encode("r").unwrap(), text.as_bytes());
        assert_eq!(Role::from_wire(&role.to_wire("r", 1)), role);
        assert_eq!(
            Vec::from_iter(role.permissions.grants().iter().map(ToString::to_string)),
            ["--collections tenant/ --read \"\"", "--collections tenant/ --write orders/"]
        );
    }

    /// Rings at feature level 4 hold these bytes.
    #[test]
    fn the_golden_ranges_keep_their_meaning_and_their_bytes() {
        let text = include_str!("golden/role-with-ranges.json").trim_end();
        let role = Role::decode(text.as_bytes()).unwrap();
        assert_eq!(role.encode("r").unwrap(), text.as_bytes());
        assert_eq!(Role::from_wire(&role.to_wire("r", 1)), role);
        assert_eq!(
            Vec::from_iter(role.permissions.grants().iter().map(ToString::to_string)),
            ["--write a --exact", "--read b --until d", "--read x --until \"\""]
                .map(|flags| format!("--collection etcd {flags}"))
        );
    }
}
