//! Identifies the commit of a client's transaction log, which Java clients and proxies send again when a
//! connection breaks.
//!
//! Scalaris' API has no commit id, so one is derived from the request. The log's *stamp*, which its first
//! read has added, supplies a random number and the point.
//!
//! Invariant: a ticket depends only on the request, so all sendings get the same one at any node.
//!
//! Source: `docs/design/commits.md`.

use crate::api::log::Log;
use crate::api::operation::{Edit, Request};
use crate::api::transaction;
use messages::commit::CommitPoint;
use std::collections::BTreeSet;
use store::{CommitId, CommitSessionId};

/// The id and the point of a commit.
pub(super) struct Ticket {
    pub(super) id: CommitId,
    pub(super) point: CommitPoint,
    /// The keys of the log as the client has sent it. Their versions are the same for all sendings, whereas
    /// each sending reads any other key again.
    pub(super) logged_keys: BTreeSet<String>,
}

impl Ticket {
    /// `None` if the log has no stamp, or if no sending of this request can write: it does not commit, has no
    /// writes, or an earlier operation in the log has failed.
    pub(super) fn of(log: &Log, requests: &[Request]) -> Option<Ticket> {
        let may_write = log.entries.values().any(|entry| entry.write.is_some())
            || requests.iter().any(|request| request.edit().is_some());
        if !transaction::commits(requests) || !may_write || !log.failed_keys().is_empty() {
            return None;
        }
        let point = log.stamp()?.point;
        Some(Ticket {
            id: commit_id(log, requests),
            point,
            logged_keys: log.entries.keys().cloned().collect(),
        })
    }
}

/// A hash of the log and the requests. The stamp alone is no id, because a client can continue one log in
/// several ways, which are different commits.
fn commit_id(log: &Log, requests: &[Request]) -> CommitId {
    let mut hash = md5::Context::new();
    let mut add = |bytes: &[u8]| {
        hash.consume(ring::to_u64(bytes.len()).to_be_bytes());
        hash.consume(bytes);
    };
    add(&log.to_bytes());
    for request in requests {
        let Request::Operation(key, _) = request else { continue };
        let (name, values) = match request.edit() {
            None => ("read", Vec::new()),
            Some(Edit::Write(value)) => ("write", vec![value]),
            Some(Edit::AddOnNumber(by)) => ("add", Vec::from_iter(by)),
            Some(Edit::AddDelOnList(lists)) => {
                ("list", lists.iter().flat_map(|(add, remove)| [add, remove]).collect())
            }
            Some(Edit::TestAndSet { old, new }) => ("swap", vec![old, new]),
        };
        add(name.as_bytes());
        add(key.as_bytes());
        values.into_iter().for_each(|value| add(value.as_bytes()));
    }
    let id = u128::from_be_bytes(hash.finalize().0);
    let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or_default();
    CommitId { session: CommitSessionId(half(id >> 64)), seq: half(id) }
}
