//! `kvnode.v1.Cluster/Held`: lists the keys in this process's local replicas, without a quorum.
//!
//! Invariant: each call scans a bounded number of keys and returns a response of bounded size, with a cursor
//! for the next call.

use super::errors::{closed, unexpected};
use super::{Api, Problem};
use crate::access::Right;
use crate::error::{self, Report};
use crate::handle::NodeHandle;
use dht::api::Held;
use dht::{Reply, Request as Ask};
use proto::v1::{HeldKey, HeldRequest, HeldResponse};
use ring::Position;
use std::collections::BTreeMap;

/// The most keys scanned for one response. The core's last page may exceed it.
const LOOKED_MAX: usize = 20_000;
/// The most keys in one response, and their total length. The last key may exceed that.
const KEYS_MAX: usize = 1000;
const BYTES_MAX: usize = 256 << 10;

/// The keys that a request asks for.
struct Wanted {
    prefix: String,
    first: Position,
    last: Position,
    keys_max: usize,
}

/// The keys found on one node, and the position at which to resume if the scan is incomplete.
struct Found {
    keys: Vec<(Position, HeldKey)>,
    next: Option<Position>,
}

fn position(text: &str) -> Result<Position, Problem> {
    Position::from_str_radix(text, 16).map_err(|e| {
        let cause = format!("\"{text}\" is not a position: {e}");
        let fix = "send 32 hexadecimal digits, as kvnode.v1.Cluster/Locate returns them";
        Problem::from(Report::new(error::VALUE_MALFORMED, "the keys cannot be listed", cause, fix))
    })
}

/// Converts a scanned key, if it is valid UTF-8 and has the prefix.
fn named(h: &Held, prefix: &str) -> Option<HeldKey> {
    let key = core::str::from_utf8(h.key.as_bytes()).ok().filter(|k| k.starts_with(prefix))?;
    let value_bytes = u64::try_from(h.value.as_bytes().len()).unwrap_or(u64::MAX);
    // Rounded up, so that a copy of the key does not expire early.
    let ttl_milliseconds = h.ttl.map(|ttl| u64::try_from(ttl.as_micros().div_ceil(1000)).unwrap_or(u64::MAX));
    Some(HeldKey { key: key.to_owned(), version: h.version, value_bytes, ttl_milliseconds })
}

/// Scans one node's replicas, page by page. `is_virtual` is set for all but the process's first node.
async fn look(handle: &NodeHandle, wanted: &Wanted, is_added: bool) -> Result<Found, Problem> {
    let mut found = Found { keys: Vec::new(), next: None };
    let (mut looked, mut bytes, mut after) = (0, 0, None);
    let next = |p: Position| p.checked_add(1).filter(|n| *n <= wanted.last);
    loop {
        let ask = Ask::Scan { from: wanted.first, to: wanted.last, after: after.take() };
        let reply = match handle.request(ask).await {
            Ok(reply) => reply,
            // The virtual node has just stopped, after handing over its data.
            Err(_) if is_added => return Ok(found),
            Err(e) => return Err(closed(e)),
        };
        let Reply::Scanned { held, is_more } = reply else { return Err(unexpected(&reply)) };
        looked += held.len();
        for h in &held {
            let Some(key) = named(h, &wanted.prefix) else { continue };
            bytes += key.key.len();
            found.keys.push((h.position, key));
            if found.keys.len() >= wanted.keys_max || bytes >= BYTES_MAX {
                found.next = next(h.position);
                return Ok(found);
            }
        }
        match held.last() {
            Some(h) if is_more && looked >= LOOKED_MAX => {
                found.next = next(h.position);
                return Ok(found);
            }
            Some(h) if is_more => after = Some((h.position, h.key.clone())),
            _ => return Ok(found),
        }
    }
}

impl Api {
    /// Lists the keys of all nodes of this process.
    pub(super) async fn keys_held(&self, request: HeldRequest) -> Result<HeldResponse, Problem> {
        let wanted = Wanted {
            prefix: request.prefix,
            first: position(&request.first_position)?,
            last: position(&request.last_position)?,
            keys_max: usize::try_from(request.keys_max).unwrap_or(KEYS_MAX).clamp(1, KEYS_MAX),
        };
        self.handle.caller().may(Right::Read(&[]))?;
        let mut handles = vec![self.handle.clone()];
        if let Some(nodes) = &self.info.virtual_nodes {
            handles.extend(nodes.handles());
        }
        let (mut keys, mut next) = (BTreeMap::new(), None::<Position>);
        for (i, handle) in handles.iter().enumerate() {
            let found = look(handle, &wanted, i > 0).await?;
            keys.extend(found.keys);
            next = next.into_iter().chain(found.next).min();
        }
        // Keys beyond the earliest resume position are dropped, since the next call returns them again.
        let keys = keys.into_iter().filter(|(p, _)| next.is_none_or(|n| *p < n)).map(|(_, k)| k).collect();
        let next_position = next.map_or_else(String::new, |p| format!("{p:032x}"));
        Ok(HeldResponse { keys, next_position, reports_ttls: true })
    }
}
