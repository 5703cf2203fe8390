//! Takes and releases the locks of transactions.
//!
//! `Records` calls these functions while it applies log entries. Only plain keys have locks. A *holder* is a
//! transaction that has locked such a key during its commit. An exclusive lock carries a write intent
//! (`crate::transaction`).
//!
//! The exclusive locks are in `Records::locks`. The shared locks, the holders' start times and the keys that
//! have expired under a lock are in `Records::tx_state`. That was added with `Action::Prepare` in feature
//! level 4. The older `Action::Lock` takes only exclusive locks.
//!
//! For example, T locks `a` with the intent to put 5, and then the TTL of `a` runs out. `expire` only notes
//! that. If T commits, `finish_tx` installs the 5. If T aborts, `finish_tx` deletes `a`.
//!
//! Invariants:
//! 1. A key has one exclusive lock, or any number of shared ones.
//! 2. `tx_state` is `None` until a command of feature level 4 is applied, so an older log still yields the
//!    same state.
//! 3. A key that expires under a lock gets no new holder, and is deleted when the last one releases it.

use super::Records;
use super::commit::PerKey;
use crate::command::{Action, CommandResult};
use crate::history::Cause;
use crate::key::Key;
use crate::record::Index;
use crate::transaction::access::LockMode;
use crate::transaction::places::Places;
use crate::transaction::{Intent, Lock, TxId};
use std::collections::BTreeSet;

/// Approximate memory overhead of a lock: its tree slot, two reference counts and allocator overhead.
const LOCK_BYTES: usize = 100;

impl Records {
    /// The exclusive locks. Only they can have write intents.
    pub fn locks(&self) -> impl Iterator<Item = (&Key, &Lock)> {
        self.locks.iter()
    }

    /// The shared locks, once for each holder.
    pub fn shared_locks(&self) -> impl Iterator<Item = (&Key, TxId)> {
        let locks = self.tx_state.iter().flat_map(|tx_state| &tx_state.shared);
        locks.flat_map(|(key, holders)| holders.iter().map(move |tx| (key, *tx)))
    }

    /// The transactions that hold locks.
    pub fn lock_holders(&self) -> BTreeSet<TxId> {
        // `holders` has the transactions of `Action::Prepare`. Those of `Action::Lock` appear only in their
        // locks.
        let prepared = self.tx_state.iter().flat_map(|tx_state| tx_state.holders.keys().copied());
        self.locks.values().map(|lock| lock.tx).chain(prepared).collect()
    }

    /// Whether no key is locked.
    pub fn has_no_locks(&self) -> bool {
        // Every lock, shared or exclusive, adds to this count.
        self.locks_bytes == 0
    }

    /// The start time of a lock's holder. The older of two transactions wins a conflict. It is `None` if the
    /// transaction holds no lock, or has used [`Action::Lock`].
    pub fn started_us(&self, tx: &TxId) -> Option<u64> {
        Some(self.tx_state.as_ref()?.holders.get(tx)?.started_us)
    }

    /// The latest time that this partition has seen of the Lamport clock from which transactions take their
    /// start times.
    pub fn clock_us(&self) -> u64 {
        self.tx_state.as_ref().map_or(0, |tx_state| tx_state.clock_us)
    }

    /// The locks that an action needs, and that its transaction does not hold yet.
    pub fn needed_locks<'a>(&self, action: &'a Action) -> impl Iterator<Item = (&'a Key, LockMode)> {
        let holds = |key: &Key, mode: LockMode, tx: TxId| {
            if self.locks.get(key).is_some_and(|lock| lock.tx == tx) {
                return true;
            }
            let sharers = self.tx_state.as_ref().and_then(|tx_state| tx_state.shared.get(key));
            mode == LockMode::Shared && sharers.is_some_and(|holders| holders.contains(&tx))
        };
        let own_tx = action.lock_holder();
        action.locks().filter(move |(key, mode)| !own_tx.is_some_and(|tx| holds(key, *mode, tx)))
    }

    /// The transactions that keep another one from locking this key.
    pub fn blockers(&self, key: &Key, mode: LockMode) -> impl Iterator<Item = TxId> + use<'_> {
        // Shared locks block a writer. They block a reader only after the key has expired, because a stream
        // of readers could otherwise delay its deletion forever (invariant 3).
        let sharers = match &self.tx_state {
            Some(tx_state) if mode == LockMode::Exclusive || tx_state.expired.contains(key) => {
                tx_state.shared.get(key)
            }
            Some(_) | None => None,
        };
        let exclusive_holder = self.locks.get(key).map(|lock| lock.tx);
        exclusive_holder.into_iter().chain(sharers.into_iter().flatten().copied())
    }

    /// `CommandResult::Locked` with the holder, if another transaction's lock prevents this action. `None` if
    /// it may run.
    #[inline]
    pub(super) fn find_lock(&self, action: &Action) -> Option<CommandResult> {
        if self.has_no_locks() {
            return None;
        }
        self.needed_locks(action)
            .find_map(|(key, mode)| self.blockers(key, mode).next())
            .map(CommandResult::Locked)
    }

    /// Whether any transaction holds a lock on this key, shared or exclusive.
    #[inline]
    pub(super) fn is_locked(&self, key: &Key) -> bool {
        !self.has_no_locks() && self.blockers(key, LockMode::Exclusive).next().is_some()
    }

    /// Takes or replaces an exclusive lock. The caller has checked that no other transaction holds the key.
    pub(super) fn lock_exclusively(&mut self, key: &Key, lock: Lock) {
        self.locks_bytes += exclusive_bytes(key, &lock);
        // A transaction locks a key again in order to replace its write intent.
        if let Some(before) = self.locks.insert(key.clone(), lock) {
            self.release_bytes(exclusive_bytes(key, &before));
        }
    }

    pub(super) fn lock_shared(&mut self, key: &Key, tx: TxId) {
        if self.tx_state.get_or_insert_default().share(key, tx) {
            self.locks_bytes += shared_bytes(key);
        }
    }

    /// Deletes a key whose TTL has expired. A locked key stays until its release, because the holder relies
    /// on its state.
    pub(super) fn expire(&mut self, version: Index, key: &Key) {
        if !self.is_locked(key) {
            self.delete_expired(version, key);
        } else if let Some(tx_state) = &mut self.tx_state {
            tx_state.expired.insert(key.clone());
        }
    }

    /// Deletes the key, and records an expiry in its history if it has one.
    fn delete_expired(&mut self, version: Index, key: &Key) {
        self.with_event(key, Cause::Expiry, |records| records.write(version, key, None));
    }

    /// Releases a transaction's locks, and installs its write intents if it `commits`. `version` is that of
    /// the current entry.
    pub(super) fn finish_tx(&mut self, version: Index, tx: &TxId, commits: bool) {
        let exclusive: PerKey<(Key, Lock)> = self.locks.extract_if(.., |_, lock| lock.tx == *tx).collect();
        for (key, lock) in exclusive {
            self.release_bytes(exclusive_bytes(&key, &lock));
            // `Intent::Keep` writes nothing, which is all that an abort leaves.
            let intent = if commits { self.unless_expired(&key, lock.intent) } else { Intent::Keep };
            let has_expired = self.take_deferred_expiry(&key);
            // If the key has expired under the lock and this transaction does not write it, it is deleted
            // now.
            if has_expired && intent == Intent::Keep {
                self.delete_expired(version, &key);
            }
            // Watchers see the deletion of an expired key as its expiry, and not as a write of the
            // transaction.
            let is_expiry = has_expired && intent == Intent::Delete;
            let cause = if is_expiry { Cause::Expiry } else { Cause::Transaction(Some(*tx)) };
            self.install(version, lock.version, &key, &intent, cause);
        }
        self.release_shared_locks(version, tx);
    }

    /// Like `finish_tx` for a committed transaction, whose events record its places.
    pub(super) fn finish_placed(&mut self, version: Index, tx: &TxId, places: &Places) {
        let written = self.locks.iter().filter(|(_, lock)| lock.tx == *tx && lock.intent != Intent::Keep);
        self.placed = self.placed_entry(*tx, places, written.map(|(key, _)| key));
        self.finish_tx(version, tx, true);
        self.placed = None;
    }

    /// The last index up to `head` whose exclusive locks are all released. `head` is the last entry of the
    /// log.
    pub fn watermark(&self, head: Index) -> Index {
        self.watermark_without(head, None)
    }

    /// Like [`Records::watermark`], once the locks of this transaction are released.
    pub(super) fn watermark_without(&self, head: Index, tx: Option<TxId>) -> Index {
        let others = self.locks.values().filter(|lock| Some(lock.tx) != tx);
        let Some(oldest) = others.map(|lock| lock.version).min() else { return head };
        // If the versions were raised since the lock was taken, the result is too low, which only delays a
        // watch.
        let entries_since = self.version_at(head).saturating_sub(oldest);
        head.saturating_sub(entries_since).saturating_sub(1)
    }

    /// Releases a transaction's shared locks. An expired key is deleted if this was its last holder
    /// (invariant 3).
    fn release_shared_locks(&mut self, version: Index, tx: &TxId) {
        let Some(tx_state) = &mut self.tx_state else { return };
        let Some(holder) = tx_state.holders.remove(tx) else { return };
        for key in holder.shared {
            self.release_bytes(shared_bytes(&key));
            let shared = &mut self.tx_state.get_or_insert_default().shared;
            let Some(holders) = shared.get_mut(&key) else { continue };
            let was_last_holder = holders.remove(tx) && holders.is_empty();
            if !was_last_holder {
                continue;
            }
            shared.remove(&key);
            if self.take_deferred_expiry(&key) {
                self.delete_expired(version, &key);
            }
        }
    }

    /// The intent to install for a key: `intent` itself, with one exception. A put that keeps the key's TTL
    /// becomes a deletion if that TTL has run out under the lock, because the new value would have expired
    /// with it.
    pub(super) fn unless_expired(&self, key: &Key, intent: Intent) -> Intent {
        if matches!(intent, Intent::PutKeepingTtl(_)) && self.has_expired(key) {
            Intent::Delete
        } else {
            intent
        }
    }

    /// Whether the key's TTL has run out under a lock that is still held.
    pub fn has_expired(&self, key: &Key) -> bool {
        self.tx_state.as_ref().is_some_and(|tx_state| tx_state.expired.contains(key))
    }

    /// Like `has_expired`, and also clears that mark. The caller has just released the key's last lock
    /// (invariant 3).
    fn take_deferred_expiry(&mut self, key: &Key) -> bool {
        self.tx_state.as_mut().is_some_and(|tx_state| tx_state.expired.remove(key))
    }

    /// Applies a write intent, and records the change in the key's history if it has one.
    ///
    /// For example, entry 40 locks a key, and entry 45 installs its intent. A new value gets `value_version`,
    /// 40, which the transaction has learnt when it took the lock. A deletion gets `entry_version`, 45.
    /// Without a lock, the two are equal.
    pub(super) fn install(
        &mut self,
        entry_version: Index,
        value_version: Index,
        key: &Key,
        intent: &Intent,
        cause: Cause,
    ) {
        if *intent != Intent::Keep {
            self.with_event(key, cause, |records| {
                records.write_intent(entry_version, value_version, key, intent)
            });
        }
    }

    fn write_intent(&mut self, entry_version: Index, value_version: Index, key: &Key, intent: &Intent) {
        match intent {
            Intent::Keep => {}
            // A deleted key leaves no tombstone. Readers notice it only by the version of the partition's
            // last removal, which the lock's older version might not raise.
            Intent::Delete => self.write(entry_version, key, None),
            Intent::Put(value) => self.write(value_version, key, Some(value.clone())),
            Intent::PutKeepingTtl(value) => self.write_keeping_ttl(value_version, key, Some(value.clone())),
            Intent::PutFor(value, ttl_ms) => {
                self.write(value_version, key, Some(value.clone()));
                self.expiring.insert(key.clone(), (value_version, *ttl_ms));
            }
        }
    }

    fn release_bytes(&mut self, bytes: usize) {
        match self.locks_bytes.checked_sub(bytes) {
            Some(left) => self.locks_bytes = left,
            None => self.violate("more bytes were freed than counted"),
        }
    }

    /// Recomputes the byte count after a snapshot was installed.
    pub(crate) fn recount_bytes(&mut self) {
        let exclusive = self.locks().map(|(key, lock)| exclusive_bytes(key, lock));
        let shared = self.shared_locks().map(|(key, _)| shared_bytes(key));
        self.locks_bytes = exclusive.chain(shared).sum();
    }
}

fn exclusive_bytes(key: &Key, lock: &Lock) -> usize {
    LOCK_BYTES + key.as_bytes().len() + lock.intent.value_bytes()
}

/// A shared lock is in two trees, whose nodes are mostly empty.
fn shared_bytes(key: &Key) -> usize {
    4 * LOCK_BYTES + key.as_bytes().len()
}
