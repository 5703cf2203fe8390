//! The actions that need authorization.

use crate::access::Access;
use crate::scope::Scope;
use core::fmt;
use errors::key_text;
use store::Key;

/// An action that needs authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission<'a> {
    /// Read this plain key, or those with this prefix. The empty key stands for all keys.
    Read(&'a [u8]),
    /// Write or delete this plain key.
    Write(&'a [u8]),
    /// Read keys of this collection.
    ReadIn(&'a Key, Scope<'a>),
    /// Write or delete keys of this collection.
    WriteIn(&'a Key, Scope<'a>),
    /// Read all keys of every collection whose name has this prefix, including those that are created later.
    ReadCollections(&'a [u8]),
    /// View nodes, load and settings.
    Monitor,
    /// Register health checks that make the nodes call an address.
    Checks,
    /// Run the named administrative action on nodes or the ring.
    Administer(&'static str),
}

impl Permission<'_> {
    pub(crate) fn is_in_ring_collection(self) -> bool {
        matches!(self, Permission::ReadIn(name, _) | Permission::WriteIn(name, _) if name.is_ring_collection())
    }
}

impl fmt::Display for Permission<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |key: &[u8]| format!("\"{}\"", key_text(&String::from_utf8_lossy(key)));
        let is_write = matches!(self, Permission::Write(_) | Permission::WriteIn(..));
        let verb = if is_write { Access::Write } else { Access::Read };
        match *self {
            Permission::Read([]) | Permission::Write([]) => write!(f, "{verb} all keys"),
            Permission::Read(key) | Permission::Write(key) => write!(f, "{verb} {}", quoted(key)),
            Permission::ReadIn(name, scope) | Permission::WriteIn(name, scope) => {
                let name = quoted(name.as_bytes());
                match scope.common_prefix() {
                    [] => write!(f, "{verb} {name}"),
                    prefix => write!(f, "{verb} {} in the collection {name}", quoted(prefix)),
                }
            }
            Permission::ReadCollections([]) => write!(f, "read all collections"),
            Permission::ReadCollections(names) => {
                write!(f, "read the collections that start with {}", quoted(names))
            }
            // Clients get this text in the detail `right`, so it stays as released.
            Permission::Monitor => write!(f, "watch the ring"),
            Permission::Checks => write!(f, "register checks that the nodes run"),
            Permission::Administer(what) => write!(f, "administer the ring ({what})"),
        }
    }
}
