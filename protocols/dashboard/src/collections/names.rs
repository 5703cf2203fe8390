//! Keys and lease IDs as the pages send and receive them.
//!
//! A key in a collection may be any bytes. One that is not UTF-8 has an escaped text for display, and the
//! field `hex`, by which the page names it in requests.

use crate::response::{JsonResponse, bad_request, field};
use serde_json::{Value as Json, json};
use store::{Key, LeaseId};

/// The total length of the names in one response. Their JSON can be seven times as long.
const NAMES_BYTES_MAX: usize = 256 << 10;

/// Counts the names in a response, so that long ones end a page early.
#[derive(Debug, Default)]
pub(super) struct NameBudget {
    bytes: usize,
}

impl NameBudget {
    pub(super) fn is_spent(&self) -> bool {
        self.bytes >= NAMES_BYTES_MAX
    }

    /// Counts a name, and says whether there was room for it. The last one may exceed the limit.
    pub(super) fn admit(&mut self, name: &Key) -> bool {
        let has_room = !self.is_spent();
        self.bytes += name.as_bytes().len();
        has_room
    }
}

pub(super) fn text(key: &Key) -> String {
    let bytes = key.as_bytes();
    str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

pub(super) fn hex(key: &Key) -> String {
    key.as_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn key_json(key: &Key) -> Json {
    json!({ "key": text(key), "hex": str::from_utf8(key.as_bytes()).is_err().then(|| hex(key)) })
}

/// The key in a hexadecimal field, unless that is missing or empty.
pub(super) fn hex_field(body: &Json, name: &str) -> Result<Option<Key>, JsonResponse> {
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
    let bytes: Option<Vec<u8>> = field(body, name).as_bytes().chunks(2).map(byte).collect();
    let bytes = bytes.ok_or_else(|| bad_request(format!("\"{name}\" is not a hexadecimal string")))?;
    Ok((!bytes.is_empty()).then(|| Key::new(&bytes)))
}

/// The key that a request names.
pub(super) fn key_of(body: &Json) -> Result<Key, JsonResponse> {
    Ok(hex_field(body, "hex")?.unwrap_or_else(|| Key::new(field(body, "key").as_bytes())))
}

pub(super) fn lease_text(lease: LeaseId) -> Option<String> {
    (lease != LeaseId::NONE).then(|| format!("{:x}", lease.0))
}

pub(super) fn lease_field(body: &Json, name: &str) -> Result<LeaseId, JsonResponse> {
    let id = u64::from_str_radix(field(body, name), 16);
    let id =
        id.map_err(|_| bad_request(format!("\"{name}\" is not a lease ID of up to 16 hexadecimal digits")))?;
    Ok(LeaseId(id.cast_signed()))
}
