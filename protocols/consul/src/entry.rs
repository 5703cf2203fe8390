//! Keys in requests, and their entries in responses. An *entry* is here a key with its value, flags and lock.

use crate::diagnostics::malformed;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use consul_keys::layout::{self, Entry};
use errors::{Diagnostic, key_text};
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use store::{Key, Value};

/// A client's key or prefix.
pub(crate) fn parse_key(name: &str) -> Result<Key, Diagnostic> {
    match name.contains('\0') {
        true => Err(malformed(format!("the key \"{}\" contains a NUL character", key_text(name)))),
        false => Ok(Key::new(name.as_bytes())),
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct EntryJson<'a> {
    lock_index: u64,
    key: Cow<'a, str>,
    flags: u64,
    #[serde(serialize_with = "base64_or_null")]
    value: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<&'a str>,
    create_index: u64,
    modify_index: u64,
}

impl<'a> EntryJson<'a> {
    pub(crate) fn new(key: &'a Key, entry: &'a Entry, shows_value: bool) -> EntryJson<'a> {
        EntryJson {
            lock_index: entry.lock_index,
            key: String::from_utf8_lossy(key.as_bytes()),
            flags: entry.flags,
            value: shows_value.then_some(&entry.value),
            session: entry.session(),
            create_index: entry.create_index.unwrap_or_default(),
            modify_index: entry.modify_index.unwrap_or_default(),
        }
    }
}

fn base64_or_null<S: Serializer>(value: &Option<&Value>, to: S) -> Result<S::Ok, S::Error> {
    match value.map(layout::bytes_of).filter(|bytes| !bytes.is_empty()) {
        Some(bytes) => to.collect_str(&Base64Display::new(&bytes, &STANDARD)),
        None => to.serialize_none(),
    }
}
