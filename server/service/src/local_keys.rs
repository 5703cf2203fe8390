//! Lists the keys in this process's local replicas, without a quorum, in the order of their hashes.
//!
//! Invariants:
//! 1. Each call scans a bounded number of keys and returns a response of bounded size, with a cursor for the
//!    next call.
//! 2. A *position* here is the hash of a key, and could give the key away. So a cursor is never the position
//!    of a key that the caller may not read.

use super::Api;
use super::error::{closed, explain};
use auth::{Caller, Permission};
use errors::Diagnostic;
use messages::api::ScannedKey;
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1::{HeldKey, HeldRequest, HeldResponse};
use ring::Position;
use runtime::handle::NodeHandle;
use std::collections::BTreeMap;

/// The most keys scanned for one response. The core's last page may exceed it, and so may the first cell.
const SCANNED_MAX: usize = 20_000;
/// The most keys in one response, and their total length. The last key may exceed that.
const KEYS_MAX: usize = 1000;
const BYTES_MAX: usize = 256 << 10;
/// For a caller that may not read all keys, scans start and stop only at the edges of 4096 equal cells of
/// positions. These are the bits of a position within its cell.
const CELL_MASK: Position = Position::MAX >> 12;

/// The keys that a request asks for.
struct KeyFilter {
    prefix: String,
    first: Position,
    last: Position,
    keys_max: usize,
    /// [`CELL_MASK`], or 0 if a scan may stop at any key.
    cell_mask: Position,
}

/// The keys found on one node, and the position at which to resume if the scan is incomplete.
struct ScanResult {
    keys: Vec<(Position, HeldKey)>,
    next: Option<Position>,
}

fn position(text: &str) -> Result<Position, ApiError> {
    Position::from_str_radix(text, 16).map_err(|e| {
        let cause = format!("\"{text}\" is not a position: {e}");
        let fix = "send 32 hexadecimal digits, as kvnode.v1.Cluster/Locate returns them";
        ApiError::from(Diagnostic::new(errors::VALUE_MALFORMED, "the keys cannot be listed", cause, fix))
    })
}

/// Converts a scanned key, if it is valid UTF-8 and has the prefix.
fn matching_key(h: &ScannedKey, prefix: &str) -> Option<HeldKey> {
    let key = core::str::from_utf8(h.key.as_bytes()).ok().filter(|k| k.starts_with(prefix))?;
    let value_bytes = u64::try_from(h.value.as_bytes().len()).unwrap_or(u64::MAX);
    // Rounded up, so that a copy of the key does not expire early.
    let ttl_milliseconds = h.ttl.map(|ttl| u64::try_from(ttl.as_micros().div_ceil(1000)).unwrap_or(u64::MAX));
    Some(HeldKey { key: key.to_owned(), version: h.version, value_bytes, ttl_milliseconds })
}

/// Scans one node's replicas, page by page. `is_virtual` is set for all but the process's first node.
async fn scan(handle: &NodeHandle, filter: &KeyFilter, is_virtual: bool) -> Result<ScanResult, ApiError> {
    let mut found = ScanResult { keys: Vec::new(), next: None };
    let (mut scanned, mut bytes, mut after) = (0, 0, None);
    let next = |p: Position| p.checked_add(1).filter(|n| *n <= filter.last);
    loop {
        // The range is widened to whole cells, so that where the scan stops does not reveal a position within
        // one.
        let (from, to) = (filter.first & !filter.cell_mask, filter.last | filter.cell_mask);
        let request = Request::Scan { from, to, after: after.take() };
        let reply = match handle.request(request).await {
            Ok(reply) => reply,
            // The virtual node has just stopped, after handing over its data.
            Err(_) if is_virtual => return Ok(found),
            Err(e) => return Err(closed(e)),
        };
        let Reply::Scanned { keys: held, has_more } = reply else { return Err(explain("", &reply)) };
        scanned += held.len();
        for h in held.iter().filter(|h| (filter.first..=filter.last).contains(&h.position)) {
            let Some(key) = matching_key(h, &filter.prefix) else { continue };
            bytes += key.key.len();
            found.keys.push((h.position, key));
            if found.keys.len() >= filter.keys_max || bytes >= BYTES_MAX {
                found.next = next(h.position);
                return Ok(found);
            }
        }
        match held.last() {
            Some(h)
                if has_more && scanned >= SCANNED_MAX && h.position & !filter.cell_mask > filter.first =>
            {
                // Enough keys were scanned, so the next call resumes at the start of this key's cell. That
                // start must be after `first`, or the calls would make no progress.
                found.next = Some(h.position & !filter.cell_mask);
                return Ok(found);
            }
            Some(h) if has_more => after = Some((h.position, h.key.clone())),
            _ => return Ok(found),
        }
    }
}

impl Api {
    /// Lists the keys of all nodes of this process.
    pub async fn local_keys(&self, request: HeldRequest) -> Result<HeldResponse, ApiError> {
        let caller = self.handle.caller();
        let filter = KeyFilter {
            cell_mask: if caller.may(Permission::Read(&[])) { 0 } else { CELL_MASK },
            prefix: request.prefix,
            first: position(&request.first_position)?,
            last: position(&request.last_position)?,
            keys_max: usize::try_from(request.keys_max).unwrap_or(KEYS_MAX).clamp(1, KEYS_MAX),
        };
        caller.authorize_listing(filter.prefix.as_bytes())?;
        // The core's scan needs the permission for all keys, so it runs as the node itself, the default
        // caller. Only the keys with the authorized prefix are returned.
        let mut handles = vec![self.handle.on_behalf_of(Caller::default())];
        if let Some(nodes) = &self.info.virtual_nodes {
            handles.extend(nodes.handles());
        }
        let (mut keys, mut next) = (BTreeMap::new(), None::<Position>);
        for (i, handle) in handles.iter().enumerate() {
            let found = scan(handle, &filter, i > 0).await?;
            keys.extend(found.keys);
            next = next.into_iter().chain(found.next).min();
        }
        // Keys beyond the earliest resume position are dropped, since the next call returns them again.
        let keys = keys.into_iter().filter(|(p, _)| next.is_none_or(|n| *p < n)).map(|(_, k)| k).collect();
        let next_position = next.map_or_else(String::new, |p| format!("{p:032x}"));
        Ok(HeldResponse { keys, next_position, reports_ttls: true })
    }
}
