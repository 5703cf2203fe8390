//! The commit with a point, as the client libraries make it.
//!
//! Invariants:
//! 1. The id, the point and the call of a commit never change after its first sending.
//! 2. A transaction runs again only after a response. An error is no verdict.
//!
//! Source: `docs/design/commits.md`.

use super::{Next, PendingTx, Stage, TxClients};
use crate::mutation::Rule;
use crate::transactions::recorded::ObservedOutcome;
use crate::transactions::values::{collection, key};
use core::time::Duration;
use messages::api::{TxRequest, TxResponse};
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use messages::{Failure, Reply, Request};
use ring::Time;
use store::Key;

const SENDINGS_MAX: u32 = 8;

/// A point that a client has been given.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownPoint {
    /// `None` if the transaction's log stands for it.
    point: Option<CommitPoint>,
    /// When the request was sent whose response has brought it.
    asked_at: Time,
    lifetime: Duration,
}

impl KnownPoint {
    fn is_fresh(&self, now: Time) -> bool {
        now < self.asked_at + self.lifetime
    }
}

/// What an attempt knows of its point.
#[derive(Clone, Debug, Default)]
pub(super) struct PointState {
    /// When the attempt has sent its first `Execute`, and the shortest lifetime in the responses.
    log_began_at: Option<Time>,
    log_lifetime: Option<Duration>,
    /// The point with which it has reserved keys of the collection.
    reserved: Option<KnownPoint>,
    /// When it has sent its last request for a point, or first sent its commit.
    asked_at: Option<Time>,
    /// The commit's point and request, once it is sent.
    sent: Option<(KnownPoint, TxRequest)>,
}

impl PointState {
    pub(super) fn on_execute(&mut self, now: Time) {
        self.log_began_at.get_or_insert(now);
    }

    pub(super) fn on_log(&mut self, lifetime: Duration) {
        self.log_lifetime = Some(self.log_lifetime.map_or(lifetime, |shortest| shortest.min(lifetime)));
    }

    fn of_log(&self) -> Option<KnownPoint> {
        Some(KnownPoint { point: None, asked_at: self.log_began_at?, lifetime: self.log_lifetime? })
    }
}

impl PendingTx {
    /// The collection or the plain key whose partition should decide.
    fn decider(&self) -> Key {
        if self.uses_collection() {
            return collection();
        }
        let changed = self.steps.iter().filter(|step| step.change.is_some()).map(|step| &step.key);
        changed.chain(self.log.written_keys()).min().unwrap_or(&self.keys[0]).clone()
    }

    fn known_point(&self, point: CommitPoint, lifetime: Duration) -> KnownPoint {
        KnownPoint { point: Some(point), asked_at: self.point.asked_at.expect("it has asked"), lifetime }
    }
}

impl TxClients {
    /// The commit, or the request for its point.
    pub(super) fn commit_with_point(&mut self, open: &mut PendingTx) -> Request {
        let of_log = open.point.of_log().filter(|_| !open.uses_collection());
        let candidates = [
            ("commit with a reserved point", open.point.reserved),
            ("commit whose log stands for its point", of_log),
            ("commit with a cached point", self.points.get(&open.decider()).copied()),
        ];
        for (name, known) in candidates {
            if let Some(known) = known.filter(|known| known.is_fresh(self.now)) {
                self.coverage.count(name);
                return self.first_sending(open, known);
            }
        }
        if of_log.is_some_and(|known| !known.lifetime.is_zero()) {
            self.coverage.count("point refreshed for an old log");
        }
        self.ask_for_point(open)
    }

    fn ask_for_point(&mut self, open: &mut PendingTx) -> Request {
        (open.stage, open.is_committing, open.point.asked_at) = (Stage::AwaitingPoint, false, Some(self.now));
        // Any plain key is safe, even if its partition has none of the transaction's keys.
        let is_unrelated = !open.uses_collection() && self.draw.chance(100);
        let decider = if is_unrelated { key('o', self.draw.below(100)) } else { open.decider() };
        Request::Point(Box::new(PointRequest::new(decider, open.uses_collection())))
    }

    pub(super) fn on_point(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        let request = match reply {
            Some(Reply::Point { point, lifetime }) => {
                let known = open.known_point(*point, lifetime);
                self.points.insert(open.decider(), known);
                self.first_sending(&mut open, known)
            }
            _ => return self.abandon(open, at),
        };
        Some((open, request))
    }

    fn first_sending(&mut self, open: &mut PendingTx, known: KnownPoint) -> Request {
        let collection = open.uses_collection().then(|| self.collection_part(open));
        let request = TxRequest {
            log: open.log.clone(),
            steps: open.steps.clone(),
            commit: true,
            conflicts: open.conflicts,
            once: Some(Box::new(OnceCommit { id: open.op, point: known.point, collection })),
            ..TxRequest::default()
        };
        (open.stage, open.is_committing, open.is_retryable) = (Stage::Committing, true, true);
        (open.point.asked_at, open.point.sent) = (Some(self.now), Some((known, request.clone())));
        Request::Transact(Box::new(request))
    }

    pub(super) fn on_commit_reply(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        let (known, request) = open.point.sent.clone().expect("it has sent its commit");
        match reply {
            Some(Reply::Transacted(response)) => return self.on_verdict(open, known, *response, at),
            Some(Reply::Failed(Failure::CommitUnknown)) => return self.on_forgotten(open, known, at),
            Some(Reply::Failed(Failure::PointUnfit)) => {
                self.complain("points", format!("the point that the ring has given is unfit: {request:?}"));
                return self.abandon(open, at);
            }
            None | Some(Reply::Failed(Failure::Unknown { .. })) => open.is_in_doubt = true,
            Some(Reply::Failed(failure)) if !open.is_in_doubt && !is_retryable(&failure) => {
                self.coverage
                    .count(&format!("commit with a point refused: {}", crate::coverage::variant(&failure)));
                return self.abandon(open, at);
            }
            Some(_) => {}
        }
        open.commit_retries += 1;
        if open.commit_retries >= SENDINGS_MAX || self.draw.chance(30) {
            self.abandon(open, at)
        } else if self.broken == Some(Rule::IdKept) {
            let next = self.rerun(&open, at);
            self.abandon(open, at);
            next
        } else if self.broken == Some(Rule::PointKept) {
            let request = self.ask_for_point(&mut open);
            Some((open, request))
        } else {
            Some((open, Request::Transact(Box::new(request))))
        }
    }

    fn on_verdict(&mut self, open: PendingTx, known: KnownPoint, response: TxResponse, at: u64) -> Next {
        if let (Some(_), Some(next)) = (known.point, response.next_point) {
            self.points.insert(open.decider(), open.known_point(next, response.point_lifetime));
        }
        self.count_verdict(&open, &response.outcome);
        self.on_outcome(open, response, at)
    }

    /// Ends a commit whose outcome stays unknown. That is wrong if no id after its point can have been
    /// forgotten.
    fn on_forgotten(&mut self, open: PendingTx, known: KnownPoint, at: u64) -> Next {
        self.points.clear();
        self.late_commits += 1;
        let age = self.now.since(known.asked_at);
        if self.is_varied && age < self.retention && self.recovered_at.is_none_or(|at| at < known.asked_at) {
            self.complain(
                "points",
                format!("a point of {age:?} ago is forgotten: {known:?} of {}", open.txn),
            );
        }
        self.end(open, ObservedOutcome::Unknown, at)
    }

    /// Records that a restore or a forced recovery has just ended.
    pub fn on_recovered(&mut self, now: Time) {
        self.recovered_at = Some(now);
    }

    /// Asks for the point that reserves these keys of the collection.
    pub(super) fn reserve(&mut self, open: &mut PendingTx, reserved_keys: Vec<Key>) -> Request {
        (open.stage, open.point.asked_at) = (Stage::Reserving, Some(self.now));
        let request = PointRequest::new(collection(), true);
        Request::Point(Box::new(PointRequest { conflicts: open.conflicts, reserved_keys, ..request }))
    }

    /// Reads the keys, even if they could not be reserved.
    pub(super) fn on_reserved(&mut self, mut open: PendingTx, reply: Option<Reply>) -> Next {
        if let Some(Reply::Point { point, lifetime }) = reply {
            open.point.reserved = Some(open.known_point(*point, lifetime));
        }
        let request = self.read_items(&mut open);
        Some((open, request))
    }

    /// Ends an attempt that has only read the collection, and so commits nothing.
    pub(super) fn end_reads(&mut self, mut open: PendingTx, at: u64) -> Next {
        let Some(KnownPoint { point, .. }) = open.point.reserved else {
            return self.end(open, ObservedOutcome::Committed, at);
        };
        self.coverage.count("reservation released without a commit");
        open.stage = Stage::Releasing;
        let once = Some(Box::new(OnceCommit { id: open.op, point, collection: None }));
        Some((open, Request::Transact(Box::new(TxRequest { commit: true, once, ..TxRequest::default() }))))
    }
}

/// Whether a client fails over to another node after this refusal.
fn is_retryable(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Busy | Failure::Stalled | Failure::NotReady { .. } | Failure::Unavailable { .. }
    )
}
