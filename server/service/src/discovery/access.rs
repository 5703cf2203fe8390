//! The permissions for service discovery. A user may read or register the service `NAME` if it may read or
//! write the prefix `NAME/`, in lower case, in the collection `services`. That also holds for a service that
//! is stored in the registry instead.

use super::view::View;
use auth::denial::may_not;
use auth::{Caller, Permission, Scope};
use errors::Diagnostic;
use formats::discovery::COLLECTION;
use store::Key;
use store::collection::KeyRange;

fn keys_of(name: Option<&str>) -> KeyRange {
    name.map_or_else(KeyRange::all, |name| {
        KeyRange::prefix(format!("{}/", name.to_ascii_lowercase()).as_bytes())
    })
}

/// Checks that the caller may read a service, or without a name, all.
pub fn authorize_read(caller: &Caller, name: Option<&str>) -> Result<(), Diagnostic> {
    caller.authorize(Permission::ReadIn(&Key::new(COLLECTION.as_bytes()), Scope::Range(&keys_of(name))))
}

/// Like [`authorize_read`], for leaving out what the caller may not see. It records no refusal in the audit
/// log.
pub fn may_read(caller: &Caller, name: Option<&str>) -> bool {
    caller.may(Permission::ReadIn(&Key::new(COLLECTION.as_bytes()), Scope::Range(&keys_of(name))))
}

/// The other checks use the lowercase name, but keys in `services` can have any case. If that collection has
/// keys under exactly this spelling, the caller must be allowed to read those too.
pub fn authorize_spelling(caller: &Caller, view: &View, name: &str) -> Result<(), Diagnostic> {
    if view.entries.service(name).is_none() {
        return Ok(());
    }
    let keys = KeyRange::prefix(format!("{name}/").as_bytes());
    caller.authorize(Permission::ReadIn(&Key::new(COLLECTION.as_bytes()), Scope::Range(&keys)))
}

/// Checks that the caller may register a service, or without a name, all.
pub fn authorize_write(caller: &Caller, name: Option<&str>) -> Result<(), Diagnostic> {
    caller.authorize(Permission::WriteIn(&Key::new(COLLECTION.as_bytes()), Scope::Range(&keys_of(name))))
}

/// Like [`authorize_write`], for the service to which an ID belongs. The error names it only if the caller
/// may read it.
pub fn authorize_change(caller: &Caller, name: Option<&str>) -> Result<(), Diagnostic> {
    if name.is_some() && !may_read(caller, name) {
        let cause = "the ID belongs to a service that the user may not read";
        let report = may_not(caller.name(), "change this instance or check", cause, "choose another ID");
        let (services, keys) = (Key::new(COLLECTION.as_bytes()), keys_of(name));
        return Err(caller.refuse(Permission::WriteIn(&services, Scope::Range(&keys)), report));
    }
    authorize_write(caller, name)
}

/// Checks that the caller may read some service.
pub fn authorize_any_read(caller: &Caller) -> Result<(), Diagnostic> {
    caller.authorize(Permission::ReadIn(&Key::new(COLLECTION.as_bytes()), Scope::Any))
}

/// Checks that the caller may register some service.
pub fn authorize_any_write(caller: &Caller) -> Result<(), Diagnostic> {
    caller.authorize(Permission::WriteIn(&Key::new(COLLECTION.as_bytes()), Scope::Any))
}
