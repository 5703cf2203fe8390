//! Request bodies, and JSON as Go decodes it: the case of a name does not matter, and `null` is the same as a
//! missing member. A *member* is here a field of a JSON object.
//!
//! The memory for a body is held in the call's `Account`, which counts it towards the node's memory limit.

use crate::diagnostics::{malformed, not_supported};
use crate::response::Error;
use bytes::Bytes;
use errors::Diagnostic;
use http_server::body::{BodyError, ClientBody};
use runtime::budget::{Account, Class};
use runtime::json_scan;
use serde_json::Value as Json;

/// Reads a body. One that announces more than `bytes_max` is refused before it is read.
pub(crate) async fn read(body: &mut ClientBody, bytes_max: usize) -> Result<Bytes, Error> {
    let bytes = match body.read_to_end(bytes_max).await {
        Err(BodyError::TooLong(_)) => return Err(Error::body_too_large(bytes_max)),
        read => read.map_err(Diagnostic::from)?,
    };
    let account = body.account();
    // `with_room` waits briefly if memory can be freed. The 0 is the size of a parsed tree, which `read_json`
    // adds.
    account.with_room(|| account.hold_text(bytes.len(), 0)).await?;
    Ok(bytes)
}

/// Reads a body, and also holds the memory that it will take once it is parsed.
pub(crate) async fn read_json(body: &mut ClientBody, bytes_max: usize) -> Result<Bytes, Error> {
    let bytes = read(body, bytes_max).await?;
    let account = body.account();
    account.with_room(|| hold_tree(account, &bytes)).await?;
    Ok(bytes)
}

/// Holds the memory that `text` takes once it is parsed. `measure` can also find the longest of some arrays,
/// which is not needed here.
pub(crate) fn hold_tree(account: &Account, text: &[u8]) -> Result<(), Diagnostic> {
    account.hold(Class::Requests, json_scan::measure(text, |_| false).0)
}

/// Parses what [`read_json`] has returned.
pub(crate) fn parse(body: &[u8]) -> Result<Json, Diagnostic> {
    serde_json::from_slice(body).map_err(|e| malformed(format!("the body is not JSON: {e}")))
}

/// Whether `own`, a name in the request, means `name`. Consul also accepts names in snake case.
fn is_named(own: &str, name: &str) -> bool {
    own.bytes()
        .filter(|b| *b != b'_')
        .map(|b| b.to_ascii_lowercase())
        .eq(name.bytes().map(|b| b.to_ascii_lowercase()))
}

/// Whether a value is what Go writes for a member that was not set.
pub(crate) fn is_zero(json: &Json) -> bool {
    match json {
        Json::Null => true,
        Json::Bool(value) => !value,
        Json::Number(number) => number.as_u64() == Some(0),
        Json::String(text) => text.is_empty(),
        Json::Array(items) => items.is_empty(),
        Json::Object(members) => members.values().all(is_zero),
    }
}

/// The members of an object. `text`, `number` and `flag` give a missing member its zero value, as Go does.
#[derive(Clone, Copy)]
pub(crate) struct Members<'a>(&'a serde_json::Map<String, Json>);

impl<'a> Members<'a> {
    pub(crate) fn of(json: &'a Json, what: &str) -> Result<Members<'a>, Diagnostic> {
        json.as_object().map(Members).ok_or_else(|| malformed(format!("{what} is not a JSON object")))
    }

    pub(crate) fn get(self, name: &str) -> Option<&'a Json> {
        self.0.iter().find(|(own, value)| is_named(own, name) && !value.is_null()).map(|m| m.1)
    }

    pub(crate) fn text(self, name: &str) -> Result<&'a str, Diagnostic> {
        Ok(self.typed(name, "a string", Json::as_str)?.unwrap_or_default())
    }

    pub(crate) fn number(self, name: &str) -> Result<u64, Diagnostic> {
        Ok(self.typed(name, "a number from 0 to 2^64 - 1", Json::as_u64)?.unwrap_or_default())
    }

    pub(crate) fn list(self, name: &str) -> Result<Option<&'a Vec<Json>>, Diagnostic> {
        self.typed(name, "a list", Json::as_array)
    }

    pub(crate) fn flag(self, name: &str) -> Result<bool, Diagnostic> {
        Ok(self.typed(name, "true or false", Json::as_bool)?.unwrap_or_default())
    }

    pub(crate) fn object(self, name: &str) -> Result<Option<Members<'a>>, Diagnostic> {
        self.get(name).map(|json| Members::of(json, name)).transpose()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = (&'a String, &'a Json)> {
        self.0.iter()
    }

    /// A copy without the members that have these names.
    pub(crate) fn without(self, names: &[&str]) -> Json {
        let kept = self.iter().filter(|(own, _)| !names.iter().any(|name| is_named(own, name)));
        kept.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// The first member that has a value, and none of these names. Go's clients send every member that they
    /// know, with its zero value.
    pub(crate) fn other_than(self, names: &[&str]) -> Option<&'a str> {
        let mut used = self.iter().filter(|(_, value)| !is_zero(value)).map(|(own, _)| own.as_str());
        used.find(|own| !names.iter().any(|name| is_named(own, name)))
    }

    fn typed<T>(
        self,
        name: &str,
        kind: &str,
        read: fn(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, Diagnostic> {
        self.get(name)
            .map(|json| read(json).ok_or_else(|| malformed(format!("{name} is not {kind}"))))
            .transpose()
    }
}

/// Fails if a member with one of these names has a value other than its zero value.
pub(crate) fn refuse(members: Members<'_>, names: &[&str], fix: &str) -> Result<(), Diagnostic> {
    let used = names.iter().find(|name| members.get(name).is_some_and(|json| !is_zero(json)));
    used.map_or(Ok(()), |name| Err(not_supported(&format!("the member {name}"), fix)))
}

/// Fails if the object names a namespace, an admin partition or a peer other than the default.
pub(crate) fn refuse_other_catalog(members: Members<'_>) -> Result<(), Diagnostic> {
    for name in ["Namespace", "Partition", "PeerName"] {
        if members.text(name)? != "default" {
            refuse(members, &[name], "leave it out: a ring has one catalog")?;
        }
    }
    Ok(())
}
