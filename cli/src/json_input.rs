//! Parses JSON from arguments and files, within the memory that this process may use.
//!
//! A tree of tiny objects takes hundreds of times the size of its text.

use client::Value;
use config::{Layers, Settings};
use errors::size_text;
use formats::json;
use runtime::json_scan::tree_bytes;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Input may take this much in any case.
const BYTES_MAX_MIN: u64 = 256 << 20;

/// The most memory that one input may take: half of what a node would use by default.
pub(crate) fn bytes_max() -> u64 {
    let defaults = Layers::resolve(&BTreeMap::new(), &BTreeMap::new(), None);
    let defaults = defaults.and_then(|layers| Settings::from_layers(&layers));
    defaults.map_or(0, |settings| settings.max_memory_bytes / 2).max(BYTES_MAX_MIN)
}

fn check_size(text: &str) -> Result<(), String> {
    let bytes = u64::try_from(tree_bytes(text.as_bytes(), |_| ())).unwrap_or(u64::MAX);
    if bytes <= BYTES_MAX_MIN || bytes <= bytes_max() {
        return Ok(());
    }
    let (bytes, bytes_max) = (size_text(bytes), size_text(bytes_max()));
    Err(format!("its lists and objects would take {bytes} of memory, and the limit here is {bytes_max}"))
}

/// Parses JSON text into a value.
pub(crate) fn parse(text: &str) -> Result<Value, String> {
    check_size(text).and_then(|()| json::parse(text))
}

/// Parses JSON text into a tree.
pub(crate) fn read(text: &str) -> Result<Json, String> {
    check_size(text).and_then(|()| json::read(text))
}
