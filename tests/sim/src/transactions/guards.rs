//! Compares the verdicts on guarded commits with the revisions at which their locks and leases have ended.
//!
//! Checks:
//! 1. No transaction commits after its lock or lease has ended.
//! 2. None is denied for a lock or lease that ends only later.

use super::values::lease_key;
use crate::collections::CollectionHistory;
use messages::api::{Denial, TxOutcome, TxRequest, TxResponse};
use store::collection::Op;
use store::transaction::once::{CollectionDenial, Guard};
use store::{CollectionEdit, CommitId, Key};

/// What a verdict says about a guard.
#[derive(Debug)]
struct Claim {
    commit: CommitId,
    /// The guard ends with the first deletion of this key after `since`.
    key: Key,
    since: u64,
    revision: u64,
    /// Whether the guard was still held after that revision.
    is_held: bool,
}

/// The verdicts on all guarded commits, including those that never reached the client.
#[derive(Debug, Default)]
pub struct GuardHistory {
    claims: Vec<Claim>,
}

impl GuardHistory {
    /// Records the response to a sending of a commit.
    pub fn record(&mut self, call: &TxRequest, response: &TxResponse) {
        let (Some(once), Some(part)) = (&call.once, call.collection()) else { return };
        for guard in &part.guards {
            let (key, since) = match guard {
                Guard::Lock { key, token } => (key.clone(), *token),
                Guard::Lease(lease) => (lease_key(*lease), 0),
                Guard::Range(_) => continue,
            };
            let lost = TxOutcome::Denied(Denial::Collection(CollectionDenial::GuardLost(guard.clone())));
            let (revision, is_held) = if let Some(edited) = &response.edited {
                // A commit may end its own guard.
                let mut ops = part.edit.iter().filter_map(CollectionEdit::txn).flat_map(|txn| &txn.success);
                let ends_it = ops.any(|op| matches!(op, Op::Delete { span, .. } if span.contains(&key)));
                (edited.revision - u64::from(ends_it), true)
            } else if let Some(point) = response.next_point.filter(|_| response.outcome == lost) {
                (point.position.version, false)
            } else {
                continue;
            };
            self.claims.push(Claim { commit: once.id, key, since, revision, is_held });
        }
    }

    /// Returns the first verdict that the watches of the collection contradict.
    pub fn check(&self, seen: &CollectionHistory) -> Result<(), String> {
        let (deletions, known_after) = (seen.deletions(), seen.known_after());
        for claim in &self.claims {
            let deleted = deletions.get(&claim.key).and_then(|all| all.range(claim.since + 1..).next());
            let Some(&deleted) = deleted else { continue };
            // A watch that was compacted may have missed an earlier deletion of a lock's key. A lease's has
            // only one.
            let is_first = claim.since == 0 || claim.since >= known_after;
            if claim.is_held && deleted <= claim.revision
                || !claim.is_held && is_first && deleted > claim.revision
            {
                let Claim { commit, key, revision, is_held, .. } = claim;
                let verdict = if *is_held { "committed" } else { "was denied" };
                return Err(format!(
                    "{commit:?} {verdict} at {revision}, but its guard {key:?} ended at {deleted}"
                ));
            }
        }
        Ok(())
    }
}
