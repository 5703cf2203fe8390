//! The callers that wait for a leader's undecided proposals.
//!
//! Most partitions have at most one proposal at a time, so one is stored without allocating a tree.

use super::{AttemptCaller, ProposalKey};
use paxos::Index;
use smallvec::SmallVec;
use std::collections::BTreeMap;

type AttemptCallers = SmallVec<[AttemptCaller; 1]>;

#[derive(Debug)]
struct Proposal {
    index: Index,
    callers: AttemptCallers,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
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
        let proposal = Proposal { index, callers: AttemptCallers::from_buf([caller]) };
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
        // A later attempt of the same operation replaces the earlier one.
        match callers.iter_mut().find(|other| other.is_same_operation(caller)) {
            Some(earlier) if earlier.attempt < caller.attempt => *earlier = caller,
            Some(_) => {}
            None => callers.push(caller),
        }
        true
    }

    /// Removes the proposal that the entry at `index` has answered, and returns its callers.
    ///
    /// An election may have recovered an earlier entry of the same operation. Unless its result `is_final`, that entry says
    /// nothing about the proposal, which can still be applied.
    #[inline]
    pub(super) fn end(&mut self, key: ProposalKey, index: Index, is_final: bool) -> Option<AttemptCallers> {
        if !is_final && self.get_mut(key)?.index > index {
            return None;
        } else if let Some((_, Proposal { callers, .. })) = self.inline.take_if(|(own, _)| *own == key) {
            return Some(callers);
        }
        let callers = self.others.remove(&key)?.callers;
        if self.others.is_empty() {
            // An emptied tree keeps its root, which would be a kilobyte of cold memory in each partition.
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
