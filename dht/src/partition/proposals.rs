//! The callers that wait for a leader's undecided proposals.
//!
//! A *proposal* is a log entry that this leader has appended and not yet applied. A node that needs such an
//! entry sends an attempt, and repeats it if no reply comes. An `AttemptCaller` says where the reply to one
//! attempt goes. A `ProposalKey` identifies the operation, such as a write by its session and sequence
//! number, so that a repeated attempt finds the first one's entry.
//!
//! For example, attempt 1 of a write `begin`s a proposal at index 7. Attempt 2 `join`s it instead of
//! appending a second entry. When entry 7 is applied, `end` returns attempt 2, which gets the reply.
//!
//! A proposal has several callers if different operations need the same entry. For example, a transaction's
//! coordinator and the leader itself may both ask to finish that transaction. Each of them gets a reply.
//!
//! Most partitions have at most one proposal at a time, so one is stored without allocating a tree.

use super::{AttemptCaller, ProposalKey};
use paxos::Index;
use smallvec::SmallVec;
use std::collections::BTreeMap;

type AttemptCallers = SmallVec<AttemptCaller, 1>;

#[derive(Debug)]
struct Proposal {
    index: Index,
    callers: AttemptCallers,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The one proposal that needs no allocation. It need not be the oldest.
    inline: Option<(ProposalKey, Proposal)>,
    others: BTreeMap<ProposalKey, Proposal>,
}

impl Proposals {
    #[inline]
    pub(super) fn len(&self) -> usize {
        usize::from(self.inline.is_some()) + self.others.len()
    }

    pub(super) fn contains(&self, key: &ProposalKey) -> bool {
        self.inline.as_ref().is_some_and(|(own, _)| own == key) || self.others.contains_key(key)
    }

    /// One of the proposals, for debugging.
    #[cfg(feature = "test-hooks")]
    pub(super) fn any_key(&self) -> Option<&ProposalKey> {
        self.inline.iter().map(|(key, _)| key).chain(self.others.keys()).next()
    }

    /// Adds a proposal that [`Proposals::join`] has not found.
    #[inline]
    pub(super) fn begin(&mut self, key: ProposalKey, index: Index, caller: AttemptCaller) {
        let proposal = Proposal { index, callers: AttemptCallers::from([caller]) };
        if self.inline.is_none() {
            self.inline = Some((key, proposal));
        } else {
            self.others.insert(key, proposal);
        }
    }

    fn get_mut(&mut self, key: ProposalKey) -> Option<&mut Proposal> {
        let inline = self.inline.as_mut().filter(|(own, _)| *own == key).map(|(_, proposal)| proposal);
        inline.or_else(|| self.others.get_mut(&key))
    }

    /// Adds a caller to a pending proposal. Returns false if there is none.
    pub(super) fn join(&mut self, key: ProposalKey, caller: AttemptCaller) -> bool {
        let Some(Proposal { callers, .. }) = self.get_mut(key) else { return false };
        // Each operation has one caller in the list: its latest attempt. An older attempt that arrives late
        // is ignored.
        match callers.iter_mut().find(|other| other.is_same_operation(caller)) {
            Some(earlier) if earlier.attempt < caller.attempt => *earlier = caller,
            Some(_) => {}
            None => callers.push(caller),
        }
        true
    }

    /// Removes the proposal with this key, because an entry with that key was applied at `index`. Returns the
    /// callers to answer, or `None` if there is no such proposal or it has to go on waiting.
    ///
    /// The applied entry may be an earlier copy of the operation, which an election has recovered from a
    /// former leader. That copy answers the callers if its result `is_final`. If it had no effect instead,
    /// for example because it met a lock, the proposal's own entry can still be applied, so the callers wait
    /// for that.
    #[inline]
    pub(super) fn end(&mut self, key: ProposalKey, index: Index, is_final: bool) -> Option<AttemptCallers> {
        // An earlier copy had no effect, and this proposal's own entry, at a higher index, is still to come.
        if !is_final && self.get_mut(key)?.index > index {
            return None;
        } else if let Some((_, Proposal { callers, .. })) = self.inline.take_if(|(own, _)| *own == key) {
            return Some(callers);
        }
        let callers = self.others.remove(&key)?.callers;
        if self.others.is_empty() {
            // A `BTreeMap` that `remove` has emptied keeps its root node, a kilobyte in each partition.
            // `clear` frees it.
            self.others.clear();
        }
        Some(callers)
    }

    /// All callers, in the order of their proposals' keys.
    pub(super) fn into_callers(mut self) -> impl Iterator<Item = AttemptCaller> {
        self.others.extend(self.inline);
        self.others.into_values().flat_map(|proposal| proposal.callers)
    }
}
