//! The writes and lock requests that wait at a leader for key locks.
//!
//! A client's write passes through [`Partition::execute`], which proposes it at once or queues it. When locks
//! are released, [`Partition::grant_locks`] proposes the queued requests that can now proceed, the oldest
//! first. A request comes from a gateway, which repeats it in further attempts until it has an answer.
//!
//! A transaction locks plain keys while it commits, and is then their *holder*. Its age counts from its start
//! on a logical clock, so a lower `started_us` is older. Three things make a request wait:
//!
//! - The lock of a holder, which the replica's state (`records`) shows.
//! - A *claim*: a lock that is not held yet, but that an undecided entry or an older waiting request asks
//!   for. This is unrelated to a leader's claim in gossip.
//! - A reservation (`reservations`). It delays a request for `lock_age_max` at most. The request is then
//!   *overdue*, and only a *long* turn, one that may last longer than that, still delays it.
//!
//! For example, transaction 20 holds `a`, and 30 and then 10 ask for it. The queue is 10, 30. When the
//! release of 20's locks is proposed, the request of 10 is proposed right behind it, and its claim keeps 30
//! waiting.
//!
//! A joint commit that has to wait stays in `replication::joint`, and leaves only a placeholder in this
//! queue, which claims its keys. `LockRequest::claim`, `wake_claims` and the methods at the end of the file
//! mean only these placeholders by "claim".
//!
//! The queue only provides fairness and saves log entries. Safety rests on the state machine (`records`),
//! which refuses an entry that needs a locked key.
//!
//! Invariants:
//! 1. A request waits only for holders, for requests that are in the log, and for older requests and
//!    reservations. Transaction recovery aborts a holder that keeps an older request waiting, so there is no
//!    deadlock.
//! 2. A request without an age of its own is younger than all that arrived before it.
//!
//! Source: Rosenkrantz et al. 1978, System level concurrency control for distributed database systems
//! (wound-wait).

use super::reservations::WaitingWrite;
use super::{AttemptCaller, AttemptEffect, Partition, ProposalKey};
use crate::context::Context;
use core::cmp::Ordering;
use core::time::Duration;
use messages::message::{AttemptResult, Rejection};
use paxos::EntryPayload;
use ring::Time;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::KeyRange;
use store::transaction::access::{Accesses, Conclusion, LockMode};
use store::{Action, Command, CommandResult, Key, SessionSeq, TxId};

/// Orders requests from the oldest to the youngest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Seniority {
    started_us: u64,
    /// The transaction's id, which breaks ties.
    tx: Option<TxId>,
}

/// An action that needs locks, or that may have to wait for reservations.
#[derive(Debug)]
struct LockRequest {
    caller: AttemptCaller,
    seq: SessionSeq,
    action: Action,
    /// The *items*, which are keys of a collection, that it writes. They have no locks, but can be reserved.
    /// The table of reservations gives each item a name of its own, and these are ranges of such names.
    written_items: Vec<KeyRange>,
    seniority: Seniority,
    /// When it first arrived.
    arrived_at: Time,
    /// When its gateway last asked for it.
    renewed_at: Time,
    /// Set if it only keeps the place of the waiting joint commit with this number. It is then never proposed
    /// or answered.
    claim: Option<u64>,
}

impl LockRequest {
    /// Whether the request has waited so long that only a long turn still delays it.
    fn is_overdue(&self, ctx: &Context) -> bool {
        ctx.now.since(self.arrived_at) >= ctx.config.lock_age_max
    }

    fn as_write(&self, ctx: &Context) -> WaitingWrite {
        let is_commit = self.action.accesses().is_some();
        WaitingWrite { started_us: self.seniority.started_us, is_overdue: self.is_overdue(ctx), is_commit }
    }
}

/// The locks that an undecided entry asks for.
type ProposedLocks = SmallVec<(Key, LockMode), 1>;

/// The requests that wait at one leader, and the locks that its undecided entries claim.
#[derive(Debug, Default)]
pub(super) struct LockQueue {
    /// Sorted by seniority.
    waiting: Vec<LockRequest>,
    /// The undecided entries that will take locks and keep them. The records do not show those locks yet.
    proposed: Vec<(ProposalKey, ProposedLocks)>,
    /// The latest time of the logical clock that this leader has seen.
    clock_us: u64,
    /// Whether nothing has happened that could let a waiting joint commit proceed, since those were last
    /// tried.
    are_claims_asleep: bool,
}

impl LockQueue {
    #[inline]
    pub(super) fn wake_claims(&mut self) {
        self.are_claims_asleep = false;
    }

    /// Whether a request that has started before `started_us` waits for a lock that excludes this one.
    #[inline]
    pub(super) fn has_older_claim(&self, key: &Key, mode: LockMode, started_us: u64) -> bool {
        let older = self.waiting.iter().take_while(|request| request.seniority.started_us < started_us);
        older
            .flat_map(|request| request.action.locks())
            .any(|(other, claimed)| claimed.excludes(mode) && other == key)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// The callers of the requests that are still waiting.
    pub(super) fn into_callers(self) -> impl Iterator<Item = AttemptCaller> {
        self.waiting.into_iter().map(|request| request.caller)
    }

    /// Notes that the gateway still wants an operation. Returns its position if it is waiting.
    pub(super) fn renew(&mut self, now: Time, caller: AttemptCaller) -> Option<usize> {
        let position = self.waiting.iter().position(|request| request.caller.is_same_operation(caller))?;
        self.waiting[position].renewed_at = now;
        Some(position)
    }

    /// Takes out the waiting request that this attempt repeats, if there is one. Attempts are numbered from 1
    /// and may arrive out of order. The one with the higher number becomes the request's `caller`, which gets
    /// the answer.
    fn take_repeated(&mut self, ctx: &mut Context, caller: AttemptCaller) -> Option<LockRequest> {
        if caller.attempt <= 1 {
            return None;
        }
        let position = self.renew(ctx.now, caller)?;
        let mut request = self.waiting.remove(position);
        // The gateway has to assume that an attempt without an answer may have been applied. So the earlier
        // attempt is rejected.
        let busy = AttemptResult::Rejected(Rejection::Busy);
        match caller.attempt.cmp(&request.caller.attempt) {
            Ordering::Greater => {
                request.caller.respond(ctx, busy);
                request.caller = caller;
            }
            Ordering::Equal => request.caller = caller,
            Ordering::Less => caller.respond(ctx, busy),
        }
        Some(request)
    }

    pub(super) fn raise_clock(&mut self, clock_us: u64) {
        self.clock_us = self.clock_us.max(clock_us);
    }

    /// Whether a request that has started before `started_us` waits to write the key.
    pub(super) fn has_older_write(&self, key: &Key, started_us: u64) -> bool {
        self.has_older_claim(key, LockMode::Shared, started_us)
    }

    /// The items that the requests which have started before `started_us` wait to write.
    pub(super) fn older_item_writes(&self, started_us: u64) -> impl Iterator<Item = &KeyRange> {
        let older = self.waiting.iter().take_while(move |request| request.seniority.started_us < started_us);
        older.flat_map(|request| &request.written_items)
    }

    pub(super) fn has_overdue_request(&self, ctx: &Context) -> bool {
        self.waiting.iter().any(|request| request.is_overdue(ctx))
    }

    /// The size of the waiting requests that change a collection.
    fn edit_bytes(&self) -> usize {
        let actions = self.waiting.iter().map(|request| &request.action);
        actions.filter(|action| action.edit().is_some()).map(Action::wire_bytes).sum()
    }

    fn proposed_locks(&self) -> impl Iterator<Item = (&Key, LockMode)> {
        self.proposed.iter().flat_map(|(_, locks)| locks).map(|(key, mode)| (key, *mode))
    }

    /// Whether an undecided entry, or a request before `position` in the queue, claims a lock that excludes
    /// this one.
    fn is_claimed_before(&self, position: usize, key: &Key, mode: LockMode) -> bool {
        let older = self.waiting[..position].iter().flat_map(|other| other.action.locks());
        let mut claims = self.proposed_locks().chain(older);
        claims.any(|(claimed_key, claimed_mode)| claimed_mode.excludes(mode) && claimed_key == key)
    }
}

impl Partition {
    /// Proposes an action as soon as the locks that it needs are free.
    pub(super) fn execute(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        seq: SessionSeq,
        action: Action,
    ) -> AttemptEffect {
        // Items have no locks, so they matter only while something waits or is reserved.
        let items_matter = !self.pending.locks.waiting.is_empty() || !self.pending.reservations.is_empty();
        let written_items = if items_matter { self.written_names(ctx, &action) } else { Vec::new() };
        if self.skips_lock_queue(ctx, &action, &written_items) {
            return self.propose(ctx, caller, Command::Execute { seq, action });
        }
        let seniority = self.assign_seniority(ctx, &action);
        let new_request = LockRequest {
            caller,
            seq,
            action,
            written_items,
            seniority,
            arrived_at: ctx.now,
            renewed_at: ctx.now,
            claim: None,
        };
        // A repeated attempt keeps the place of the request that is already waiting.
        let request = self.pending.locks.take_repeated(ctx, caller).unwrap_or(new_request);
        if self.answer_if_overwritten(ctx, &request) {
            return AttemptEffect::Nothing;
        }
        self.grant_or_enqueue(ctx, request)
    }

    /// Whether an action is proposed without a look at the queue. A step of a commit never is, because
    /// `grant` has to put the leader's clock into its entry. Only such a step has `accesses`: its keys, and
    /// its transaction's start and clock.
    fn skips_lock_queue(&self, ctx: &Context, action: &Action, written_items: &[KeyRange]) -> bool {
        let queue = &self.pending.locks;
        let is_idle = queue.waiting.is_empty()
            && queue.proposed.is_empty()
            && self.records.has_no_locks()
            && self.pending.reservations.is_empty()
            && ctx.reserved_ranges.is_empty();
        let writes_one_key = matches!(action, Action::Change { .. });
        let has_nothing_to_wait_for =
            action.locks().next().is_none() && action.accesses().is_none() && written_items.is_empty();
        (is_idle && writes_one_key) || has_nothing_to_wait_for
    }

    /// Returns an arriving action's rank in the queue. First it raises this leader's logical clock to the
    /// times of the applied entries and of the action, and passes the result to `ctx.tx_clock`, the clock of
    /// the whole node.
    fn assign_seniority(&mut self, ctx: &mut Context, action: &Action) -> Seniority {
        let queue = &mut self.pending.locks;
        let accesses = action.accesses();
        queue.raise_clock(self.records.clock_us().max(ctx.reserved_ranges.clock_us));
        queue.raise_clock(accesses.map_or(0, |accesses| accesses.clock_us));
        ctx.tx_clock.observe(ctx.now, queue.clock_us);
        // A request outside a transaction has no start, and counts as the youngest (invariant 2).
        let started_us = accesses.map_or(queue.clock_us.saturating_add(1), |accesses| accesses.started_us);
        Seniority { started_us, tx: action.lock_holder() }
    }

    /// Proposes an arriving request if nothing is in its way. Otherwise queues it, or rejects the attempt of
    /// `caller`.
    fn grant_or_enqueue(&mut self, ctx: &mut Context, request: LockRequest) -> AttemptEffect {
        let (queue, caller) = (&self.pending.locks, request.caller);
        let position = queue.waiting.partition_point(|other| other.seniority <= request.seniority);
        if !self.must_wait(ctx, &request, |key, mode| queue.is_claimed_before(position, key, mode)) {
            return self.grant(ctx, request);
        }
        if request.action.edit().is_some() && queue.edit_bytes() >= ctx.config.undecided_bytes_max {
            // The waiting writes to collections may all be proposed at once, so they share the limit on
            // undecided bytes.
            caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
        } else if caller.waits_for_locks {
            self.pending.locks.waiting.insert(position, request);
            // This has transaction recovery look at the partition, since it may have to abort a holder
            // (invariant 1).
            ctx.lock_waits.push(self.id);
        } else {
            caller.respond(ctx, AttemptResult::Rejected(Rejection::Locked));
        }
        AttemptEffect::Nothing
    }

    /// Whether this write is new to its *session*, in which a gateway numbers its writes. Otherwise the
    /// session would answer it from its cache of results, or refuse it.
    fn is_unapplied(&self, seq: SessionSeq) -> bool {
        self.records
            .sessions()
            .get(seq.session)
            .is_some_and(|session| seq.seq > session.acked_up_to && !session.has_result(seq.seq))
    }

    /// Whether the entry that opens this operation's session is still undecided. A gateway may send writes
    /// right behind that entry. They are new, although `is_unapplied` finds no session for them.
    fn is_opening(&self, seq: SessionSeq) -> bool {
        self.records.sessions().get(seq.session).is_none()
            && self.log.undecided().any(|(_, entry)| {
                matches!(entry.command, EntryPayload::Apply(Command::OpenNamedSession { name, .. })
                    if name.session == seq.session)
            })
    }

    /// Answers with a conflict, without a log entry, if keys that the request has read were overwritten
    /// since. Returns whether it has. A repetition of an applied request is exempt, because it must get its
    /// first result.
    fn answer_if_overwritten(&self, ctx: &mut Context, request: &LockRequest) -> bool {
        let keys = self.records.overwritten_keys(&request.action, self.log.chosen());
        let is_conflict = !keys.is_empty() && self.is_unapplied(request.seq);
        if is_conflict {
            request.caller.respond(ctx, AttemptResult::Applied(CommandResult::Conflict(keys)));
        }
        is_conflict
    }

    /// The holders that would still block a lock when a new entry is applied. One that `is_finishing` does
    /// not count, because its release precedes that entry in the log.
    fn lasting_blockers(&self, key: &Key, mode: LockMode) -> impl Iterator<Item = TxId> {
        self.records.blockers(key, mode).filter(|tx| !self.is_finishing(*tx))
    }

    /// Whether the entry that releases this transaction's locks is proposed, or is held back to be proposed
    /// later.
    pub(crate) fn is_finishing(&self, tx: TxId) -> bool {
        self.pending.proposals.contains(&ProposalKey::FinishTx(tx)) || self.has_deferred_finish(tx)
    }

    /// Whether a write waits in this queue, a read or a watch waits for a locked key (`pending.blocked`), or
    /// any key is reserved.
    pub(crate) fn has_lock_waits(&self) -> bool {
        !self.pending.locks.waiting.is_empty()
            || !self.pending.blocked.is_empty()
            || !self.pending.blocked_scans.is_empty()
            || self.has_reservations()
            || self.awaited_holders().next().is_some()
    }

    /// Whether a holder, a claim or an older reservation stands in a request's way. `is_claimed` tests for a
    /// claim.
    fn must_wait(
        &self,
        ctx: &Context,
        request: &LockRequest,
        is_claimed: impl Fn(&Key, LockMode) -> bool,
    ) -> bool {
        let is_blocked = self.awaits_plain_key(ctx, request, is_claimed) || self.awaits_item(ctx, request);
        // A request that its session will answer from the cache or refuse takes no locks, so it need not
        // wait.
        is_blocked && (self.is_unapplied(request.seq) || self.is_opening(request.seq))
    }

    /// Whether one of the plain keys that a request has to lock is held, claimed, or reserved by an older
    /// transaction.
    fn awaits_plain_key(
        &self,
        ctx: &Context,
        request: &LockRequest,
        is_claimed: impl Fn(&Key, LockMode) -> bool,
    ) -> bool {
        let is_reserved = |key, mode| {
            mode == LockMode::Exclusive && self.pending.reservations.delays(ctx, key, request.as_write(ctx))
        };
        let mut needed = self.records.needed_locks(&request.action);
        needed.any(|(key, mode)| {
            self.lasting_blockers(key, mode).next().is_some()
                || (is_claimed(key, mode) && !self.passes_claims(ctx, request, key, mode))
                || is_reserved(key, mode)
        })
    }

    /// Whether a request may overtake the claims on a key, because all of them come from requests that wait
    /// for the end of a long turn. A single write or a shared lock need not wait for that end, and could run
    /// out of time behind those requests.
    fn passes_claims(&self, ctx: &Context, request: &LockRequest, key: &Key, mode: LockMode) -> bool {
        let queue = &self.pending.locks;
        let Some(turn_us) = self.pending.reservations.long_turn(ctx, key, request.seniority.started_us)
        else {
            return false;
        };
        !queue.has_older_claim(key, mode, turn_us.saturating_add(1))
            && !queue.proposed_locks().any(|(other, claimed)| claimed.excludes(mode) && other == key)
    }

    /// Whether a request has to wait because an older transaction has reserved an item that it writes.
    fn awaits_item(&self, ctx: &Context, request: &LockRequest) -> bool {
        let is_item_reserved = |names| self.pending.reservations.delays_in(ctx, names, request.as_write(ctx));
        // A commit whose reads are outdated will be refused and writes nothing, so it cannot harm the
        // transaction that has reserved the key. It need not wait, which lets its retry queue up sooner.
        request.written_items.iter().any(is_item_reserved) && !self.has_outdated_reads(&request.action)
    }

    /// Proposes a request that need not wait any longer, and records the locks that its entry will take as
    /// claims.
    fn grant(&mut self, ctx: &mut Context, request: LockRequest) -> AttemptEffect {
        let LockRequest { caller, seq, mut action, .. } = request;
        // The entry carries the present time of the logical clock to the replicas and to the node that runs
        // the transaction, so that their clocks catch up. Otherwise requests from nodes with slower clocks
        // would keep looking older, and overtake one from a node with a faster clock.
        action.raise_clock(self.pending.locks.clock_us.max(ctx.tx_clock.next_us(ctx.now)));
        // Only the first phase of a commit keeps its locks. Any other action releases them within its own
        // entry, so no later request has to wait for them.
        let locks: ProposedLocks = if action.keeps_locks() {
            action.locks().map(|(key, mode)| (key.clone(), mode)).collect()
        } else {
            ProposedLocks::new()
        };
        let effect = self.propose(ctx, caller, Command::Execute { seq, action });
        if effect == AttemptEffect::Proposed && !locks.is_empty() {
            self.pending.locks.proposed.push((ProposalKey::Seq(seq.session, seq.seq), locks));
        }
        effect
    }

    /// Proposes the release of a transaction's locks, and right behind it the requests that have waited for
    /// them, so that one round of Paxos decides all of those entries.
    pub(super) fn finish_tx(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        finish: Command,
    ) -> AttemptEffect {
        let finished = finish.finished();
        let effect = self.propose(ctx, caller, finish);
        if effect == AttemptEffect::Proposed {
            // The transaction's new values are now final, so the reads that waited for its outcome can be
            // answered.
            if let Some((tx, true)) = finished {
                self.unblock_reads(ctx, tx);
            }
            self.grant_locks(ctx);
        }
        effect
    }

    /// Proposes the waiting requests whose keys have become free, the oldest first. `begin_turns` then
    /// answers the reads of retried transactions that have waited to reserve those keys.
    pub(crate) fn grant_locks(&mut self, ctx: &mut Context) {
        self.pending.locks.wake_claims();
        self.resume_scans(ctx);
        self.propose_unblocked(ctx);
        self.begin_turns(ctx);
    }

    /// Goes through the queue from the oldest request, and proposes or answers each one that need not wait
    /// any longer.
    fn propose_unblocked(&mut self, ctx: &mut Context) {
        let (queue, proposals) = (&mut self.pending.locks, &self.pending.proposals);
        // A claim ends when its entry is applied, because the records then show the locks.
        queue.proposed.retain(|(proposal, _)| proposals.contains(proposal));
        if queue.waiting.is_empty() {
            return;
        }
        let mut claims = Claims::default();
        claims.add(queue.proposed_locks());
        for request in core::mem::take(&mut queue.waiting) {
            let is_claim = request.claim.is_some();
            if !is_claim && self.answer_if_overwritten(ctx, &request) {
                continue;
            }
            let must_wait = is_claim || self.must_wait(ctx, &request, |key, mode| claims.excludes(key, mode));
            // Younger requests must neither overtake one that waits, nor ask for a lock that a granted one
            // will keep.
            if must_wait || request.action.keeps_locks() {
                claims.add(request.action.locks());
            }
            if must_wait {
                self.pending.locks.waiting.push(request);
            } else if let Some(rejection) = self.check_quota(&request.seq, &request.action) {
                // The collection's quota is checked again, because the check at the request's arrival did not
                // count the other waiting writes to that collection.
                request.caller.respond(ctx, AttemptResult::Rejected(rejection));
            } else {
                self.grant(ctx, request);
            }
        }
    }

    /// The transactions that keep a request waiting. The flag says whether that request is older than the
    /// transaction, which may then be aborted (invariant 1).
    pub(crate) fn blockers_of_writes(&self) -> BTreeMap<TxId, bool> {
        let mut blockers = BTreeMap::new();
        // The oldest request comes first, and decides the flag. Each lock therefore has to be looked up only
        // once.
        let mut visited = BTreeSet::new();
        for request in &self.pending.locks.waiting {
            let needed = self.records.needed_locks(&request.action).filter(|lock| visited.insert(*lock));
            for tx in needed.flat_map(|(key, mode)| self.records.blockers(key, mode)) {
                let is_request_older = |holder_started_us| {
                    request.seniority < Seniority { started_us: holder_started_us, tx: Some(tx) }
                };
                blockers
                    .entry(tx)
                    .or_insert_with(|| self.records.started_us(&tx).is_some_and(is_request_older));
            }
        }
        blockers
    }

    /// Rejects the requests that have waited for `wait_max`. Also turns away requests for locks that their
    /// gateway has not repeated for `silence_max`. Their gateway may be dead, and a lock that was granted to
    /// it would block its key until recovery aborts the transaction. They get `Busy`, which a gateway that is
    /// still alive retries.
    pub(crate) fn reject_late_writes(
        &mut self,
        ctx: &mut Context,
        wait_max: Duration,
        silence_max: Duration,
    ) {
        let now = ctx.now;
        let count_before = self.pending.locks.len();
        self.pending.locks.waiting.retain(|request| {
            let rejection = if now.since(request.arrived_at) > wait_max {
                Rejection::Locked
            } else if request.action.keeps_locks() && now.since(request.renewed_at) >= silence_max {
                Rejection::Busy
            } else {
                return true;
            };
            request.caller.respond(ctx, AttemptResult::Rejected(rejection));
            false
        });
        if self.pending.locks.len() < count_before {
            self.grant_locks(ctx);
        }
    }
}

impl Partition {
    /// Adds the placeholder of a joint commit that has to wait. Like a lock request, it delays younger
    /// requests for its keys, has younger holders aborted, and is dropped if it waits for too long.
    pub(crate) fn add_claim(&mut self, ctx: &mut Context, number: u64, accesses: Accesses) {
        // This action is never proposed. It only gives the placeholder its keys and its age.
        let action = Action::Conclude(Box::new(Conclusion {
            tx: None,
            participants: Vec::new().into(),
            ticket: None,
            accesses,
        }));
        let seniority = self.assign_seniority(ctx, &action);
        let request = LockRequest {
            caller: AttemptCaller::internal(ctx.me),
            seq: SessionSeq::default(),
            action,
            written_items: Vec::new(),
            seniority,
            arrived_at: ctx.now,
            renewed_at: ctx.now,
            claim: Some(number),
        };
        let waiting = &mut self.pending.locks.waiting;
        waiting.insert(waiting.partition_point(|other| other.seniority <= seniority), request);
        ctx.lock_waits.push(self.id);
    }

    pub(crate) fn has_claim(&self, number: u64) -> bool {
        self.pending.locks.waiting.iter().any(|request| request.claim == Some(number))
    }

    pub(crate) fn has_claims(&self) -> bool {
        self.pending.locks.waiting.iter().any(|request| request.claim.is_some())
    }

    /// Removes a placeholder. The requests that have waited behind it go on at the next `grant_locks`.
    pub(crate) fn remove_claim(&mut self, number: u64) {
        self.pending.locks.waiting.retain(|request| request.claim != Some(number));
    }

    /// Whether the joint commits that wait here should be tried again.
    pub(crate) fn are_claims_awake(&self) -> bool {
        !self.pending.locks.are_claims_asleep
    }

    pub(crate) fn put_claims_to_sleep(&mut self) {
        self.pending.locks.are_claims_asleep = true;
    }
}

/// The strongest lock that earlier requests want on each key.
#[derive(Default)]
struct Claims(BTreeMap<Key, LockMode>);

impl Claims {
    fn add<'a>(&mut self, locks: impl Iterator<Item = (&'a Key, LockMode)>) {
        for (key, mode) in locks {
            let claimed = self.0.entry(key.clone()).or_insert(mode);
            *claimed = mode.max(*claimed);
        }
    }

    fn excludes(&self, key: &Key, mode: LockMode) -> bool {
        self.0.get(key).is_some_and(|claimed| claimed.excludes(mode))
    }
}
