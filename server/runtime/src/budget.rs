//! The one budget for the memory and the work that clients cause, in every protocol.
//!
//! Each call has an [`Account`], from which it takes a [`Grant`] of bytes or a [`Slot`] for work. A call
//! waits for a slot in a queue. It is refused bytes at once, unless history or watches can *give way* by
//! freeing theirs. `classes` has the table of both.
//!
//! Here a *holder* is a connection, a tenant or a user. A grant counts to at most one of each kind, and must
//! fit into the *share* of every one. For example, if data and the other holders leave 80 MiB, a connection
//! may hold 40 MiB, a tenant 60 MiB and a user 70 MiB. The *reserve* is the memory that data may not use, and
//! the *margin* is what concurrent calls leave free for the program itself (`docs/design/memory.md`).
//!
//! A holder that has very little may exceed its share through a small common *overdraft*. A *forced* grant is
//! taken whether it fits or not.
//!
//! Invariants:
//! 1. Grants and stored data together stay within `--max-memory`, apart from the overdraft for small holders
//!    and from what is forced.
//! 2. Reads are still served when data fills the memory, because data may not use the reserve.
//! 3. No connection, tenant or user can take all that the others leave, except with a single message.
//! 4. The node's own work is counted, but never refused or delayed.
//! 5. Backups leave most of the reserve to clients, so a full node can still be read and emptied.
//! 6. History and watches give way to a request that needs their memory (`room`, `stall`).

mod account;
mod classes;
mod room;
mod room_wait;
mod slots;
mod stall;
mod tenant;
#[cfg(test)]
mod tests;

pub use account::{Account, Connection, Grant, SharedGrant};
pub use classes::{Class, Work};
pub use room_wait::RoomWait;
pub use slots::Slot;
pub use stall::Stall;
pub use tenant::Tenant;

use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use dht::{ExternalMemory, MemoryUsage};
use errors::{Diagnostic, rounded_size_text};
use parking_lot::Mutex;
use ring::to_u64;
use room::{Prospect, Shortage};
use rustc_hash::FxHashMap;
use slots::SlotPools;
use std::sync::OnceLock;
use tokio::sync::Notify;

/// The buffers and the task of a connection. The first few are not counted, so that the reserve holds the
/// largest request.
const CONNECTION_BYTES: usize = 40 << 10;
const FREE_CONNECTIONS: usize = 64;
/// A holder of at most this much may overdraw the budget, so that a quiet user is served beside any number of
/// noisy ones.
const SMALL_HOLDER_BYTES: usize = 256 << 10;
/// The overdraft of all of them is this fraction of the limit, up to [`OVERDRAFT_BYTES_MAX`].
const OVERDRAFT_DIVISOR: usize = 64;
const OVERDRAFT_BYTES_MAX: usize = 4 << 20;
/// The buffers of backups take at most this fraction of the reserve.
const BACKUPS_DIVISOR: usize = 4;
/// The buffers of a full backup and of a delta beside it.
const BACKUPS_BYTES: usize = 16 << 20;
/// Data leaves those buffers at most this fraction of the limit.
const BACKUPS_ROOM_DIVISOR: usize = 6;
/// The program and the allocator's overhead. A small node counts only this fraction of its limit.
pub(crate) const PROGRAM_BYTES: usize = 40 << 20;
const PROGRAM_DIVISOR: usize = 6;
/// The margin is at most this multiple of the bytes of the other calls' messages. So concurrent calls get at
/// least a quarter of the capacity.
const PROGRAM_BYTES_PER_BYTE: usize = 3;

/// What the limits of all classes derive from.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The limit for stored data and grants together.
    pub memory_bytes: usize,
    /// Whether that limit is a share of memory that other processes may use too, so that it gives way to
    /// them.
    pub is_memory_shared: bool,
    /// Whether the node takes scheduled backups, so that data has to leave room for their buffers.
    pub saves_backups: bool,
    /// The largest request.
    pub message_bytes_max: usize,
    /// The time that an operation may take, including its wait for slots.
    pub operation_deadline: Duration,
}

impl Limits {
    const NONE: Limits = Limits {
        memory_bytes: usize::MAX,
        is_memory_shared: false,
        saves_backups: false,
        message_bytes_max: 0,
        operation_deadline: Duration::from_secs(5),
    };

    /// Bytes that data may not use: a quarter of the limit, but no more than three of the largest requests.
    /// On a small node up to a third, so that any value that it could accept can be read.
    pub fn reserve_bytes(&self) -> usize {
        let Limits { memory_bytes, message_bytes_max, .. } = *self;
        message_bytes_max.min(memory_bytes / 3).max((memory_bytes / 4).min(3 * message_bytes_max))
    }

    /// Further bytes that data may not use, because the share of backups in the reserve does not hold their
    /// buffers.
    fn backups_room_bytes(&self) -> usize {
        if !self.saves_backups {
            return 0;
        }
        let lacking_bytes = BACKUPS_BYTES.saturating_sub(self.reserve_bytes() / BACKUPS_DIVISOR);
        lacking_bytes.min(self.memory_bytes / BACKUPS_ROOM_DIVISOR)
    }

    /// Bytes that data may use.
    pub fn data_bytes_max(&self) -> usize {
        self.memory_bytes - self.reserve_bytes() - self.backups_room_bytes()
    }
}

/// How much of its deadline an operation may spend in this node's queues. With less left, a healthy ring
/// would seem to have no quorum.
pub(crate) fn wait_max(operation_deadline: Duration) -> Duration {
    operation_deadline / 2
}

/// Something that has a share of the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Holder {
    /// A connection, identified by an address. It has a share of its own in each class.
    Connection(usize, Class),
    /// Takes the place of the connection for events, which a tenant's watchers share across connections.
    Watchers(Tenant),
    /// Takes the place of the tenant for the events and the responses of its watches. They do not count as
    /// its calls, so that they leave it room to write.
    Watches(Tenant),
    Tenant(Tenant),
    User(u64),
}

/// The holders of one grant, from the narrowest to the widest.
type Holders = [Option<Holder>; 3];
/// The bytes of each holder.
type Holdings = FxHashMap<Holder, usize>;

impl Holder {
    /// The most that it may hold, if it has `own` bytes and the others leave `left`. The wider the holder,
    /// the larger its fraction. Two exceptions let one large message through: a connection that holds nothing
    /// may take all that is left, and any holder with at most an eighth may add as much as the reserve.
    fn share(self, own: usize, left: usize, reserve_bytes: usize) -> usize {
        let share = match self {
            Holder::Connection(..) if own == 0 => left,
            Holder::Connection(..) | Holder::Watchers(_) => left / 2,
            Holder::Watches(_) | Holder::Tenant(_) => left - left / 4,
            Holder::User(_) => left - left / 8,
        };
        if own <= left / 8 { share.max(left.min(own + reserve_bytes)) } else { share }
    }

    fn refusal_cause(self, own: usize, bytes: usize, share: usize) -> String {
        let holder = match self {
            Holder::Connection(..) => "the connection holds",
            Holder::Watchers(_) | Holder::Watches(_) => "the user's watchers of these keys hold",
            Holder::Tenant(_) => "the user's calls for these keys hold",
            Holder::User(_) => "the user's calls hold",
        };
        let [own, bytes, share] = [own, bytes, share].map(|n| rounded_size_text(to_u64(n)));
        format!(
            "{holder} {own}, and {bytes} more would exceed the {share} that data and other clients leave for that"
        )
    }
}

/// The terms on which bytes are taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    /// Within the shares of their holders.
    Shared,
    /// The same for a reply of the core, of which a batch has many at once.
    Reply,
    /// As a part of one response, for which the call has `held_bytes` already. That is one message, so it may
    /// exceed the shares.
    Response { held_bytes: usize, is_text: bool },
    /// Whether they fit or not.
    Forced,
    /// Like `Shared`, for a request that waits for room.
    Patient {
        /// Whether it has waited for the stalled watches to end.
        is_urgent: bool,
        /// Whether a part of it is only announced, and may never come.
        is_arriving: bool,
    },
}

/// Bytes that a call asks for.
#[derive(Clone, Copy, Debug)]
struct Demand {
    holders: Holders,
    class: Class,
    bytes: usize,
    /// What the call holds already.
    call_bytes: usize,
    claim: Claim,
    /// Whether the call only reads, or its caller has no permission to write.
    is_read_only: bool,
}

/// Memory that is assumed to have given way.
#[derive(Clone, Copy, Debug, Default)]
struct Freed {
    history_bytes: usize,
    watch_bytes: usize,
    /// The messages of other calls, which end by themselves.
    message_bytes: usize,
}

/// Why a demand was not met.
#[derive(Debug)]
struct Refusal {
    report: Diagnostic,
    prospect: Prospect,
}

fn is_of_watch(holders: Holders) -> bool {
    matches!(holders[1], Some(Holder::Watches(_)))
}

/// A node's limits, and what is in use.
#[derive(Debug, Default)]
pub struct Budget {
    limits: OnceLock<Limits>,
    /// What the core last reported.
    core: Mutex<MemoryUsage>,
    /// The bytes of each class. This and the next two fields change only under the lock of `holders`.
    classes: [AtomicUsize; Class::ALL.len()],
    overdrawn_bytes: AtomicUsize,
    /// The events and responses of all watches.
    watch_bytes: AtomicUsize,
    holders: Mutex<Holdings>,
    shortage: Mutex<Shortage>,
    /// Signals that the core has to discard history.
    trim_wanted: Notify,
    connections: AtomicUsize,
    /// This and the next field come from measurements; see their setters.
    excess_bytes: AtomicUsize,
    withheld_bytes: AtomicUsize,
    slots: SlotPools,
}

impl Budget {
    /// Sets the limits, before the first client is served. Without them nothing is refused.
    pub fn set_limits(&self, limits: Limits) {
        self.limits.get_or_init(|| limits);
    }

    /// The limits.
    #[inline]
    pub fn limits(&self) -> &Limits {
        self.limits.get().unwrap_or(&Limits::NONE)
    }

    /// Takes the core's usage. Returns what the core has to leave room for.
    pub(crate) fn exchange_usage(&self, core: MemoryUsage) -> ExternalMemory {
        *self.core.lock() = core;
        ExternalMemory {
            reserve_bytes: self.limits().reserve_bytes() + self.limits().backups_room_bytes(),
            withheld_bytes: self.withheld_bytes(),
            // A third of a request's grant is the value that it writes. Writes would otherwise wait for their
            // own memory.
            granted_bytes: self.held().saturating_sub(self.held_by(Class::Requests) / 3),
            margin_bytes: self.margin_beside(self.held_by(Class::Responses)),
            history_bytes_max: self.shortage.lock().history_bytes_max(),
        }
    }

    /// Sets by how much a process whose calls took all free memory would exceed its tolerated size, according
    /// to a measurement.
    pub(crate) fn set_excess_bytes(&self, bytes: usize) {
        self.excess_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Lowers the limit by what the machine cannot supply, according to a measurement.
    pub(crate) fn set_withheld_bytes(&self, bytes: usize) {
        self.withheld_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The part of the limit that the machine cannot supply at the moment.
    pub fn withheld_bytes(&self) -> usize {
        self.withheld_bytes.load(Ordering::Relaxed)
    }

    /// Bytes that data may use at the moment.
    pub fn data_bytes_max(&self) -> usize {
        self.limits().data_bytes_max().saturating_sub(self.withheld_bytes())
    }

    fn held_by(&self, class: Class) -> usize {
        self.classes[class.index()].load(Ordering::Relaxed)
    }

    /// The bytes of all grants. On a small node, the buffers of backups could fill the reserve. They count
    /// only up to their share, and the rest is treated as the program's own memory.
    pub fn held(&self) -> usize {
        let counted = |class| {
            let bytes = self.held_by(class);
            if class == Class::Backups && bytes > 0 {
                bytes
                    .min(self.limits().reserve_bytes() / BACKUPS_DIVISOR + self.limits().backups_room_bytes())
            } else {
                bytes
            }
        };
        Class::ALL.into_iter().map(counted).sum()
    }

    /// Bytes that further grants may use.
    pub fn available(&self) -> usize {
        self.capacity().saturating_sub(self.held())
    }

    /// Bytes of live data that may still be written.
    pub fn data_bytes_free(&self) -> usize {
        self.data_bytes_max().saturating_sub(self.core.lock().live_bytes)
    }

    /// Where the memory goes: the name and the bytes of each class, after those of the core.
    pub fn usage(&self) -> Vec<(&'static str, u64)> {
        let core = *self.core.lock();
        let core = [
            ("data", core.live_bytes),
            ("history", core.reclaimable_bytes),
            ("pending", core.in_flight_bytes + core.transaction_bytes),
            ("connections", self.connection_bytes()),
        ];
        let granted = Class::ALL.map(|class| (class.row().name, self.held_by(class)));
        core.into_iter().chain(granted).map(|(name, bytes)| (name, to_u64(bytes))).collect()
    }

    fn connection_bytes(&self) -> usize {
        self.connections.load(Ordering::Relaxed) * CONNECTION_BYTES
    }

    /// What is left for grants and transactions, if the core uses this much.
    fn free_bytes(&self, core_bytes: usize) -> usize {
        self.limits()
            .memory_bytes
            .saturating_sub(core_bytes + self.withheld_bytes())
            .max(self.limits().reserve_bytes())
    }

    /// What is left for grants. Connections are not refused for memory, so they take at most half.
    fn capacity(&self) -> usize {
        let core = *self.core.lock();
        let bytes = self.free_bytes(core.total_bytes()).saturating_sub(core.transaction_bytes);
        bytes - self.connection_bytes().saturating_sub(FREE_CONNECTIONS * CONNECTION_BYTES).min(bytes / 2)
    }

    /// The capacity for a call that holds `call_bytes`. Concurrent messages leave room for the program's own
    /// memory. So that memory reduces concurrency, but neither the memory for data nor the size of a binary
    /// message that is alone.
    fn capacity_for(&self, class: Class, call_bytes: usize) -> usize {
        let (capacity, messages) = (self.capacity(), [Class::Requests, Class::Responses]);
        if !messages.contains(&class) {
            return capacity;
        }
        let others_bytes =
            messages.iter().map(|class| self.held_by(*class)).sum::<usize>().saturating_sub(call_bytes);
        capacity.saturating_sub(self.margin_beside(others_bytes))
    }

    /// The free memory that a message or a large transaction leaves to the program, if other messages have
    /// `others_bytes`.
    fn margin_beside(&self, others_bytes: usize) -> usize {
        if others_bytes == 0 {
            return 0;
        }
        let free_bytes = self.free_bytes(self.core.lock().total_bytes());
        let margin_bytes = self.usual_margin_bytes(free_bytes).max(self.excess_bytes.load(Ordering::Relaxed));
        margin_bytes.min(others_bytes.saturating_mul(PROGRAM_BYTES_PER_BYTE))
    }

    /// The part of `free_bytes` that is left to the program's own memory, unless that was measured to be
    /// larger.
    fn usual_margin_bytes(&self, free_bytes: usize) -> usize {
        PROGRAM_BYTES.min(self.limits().memory_bytes / PROGRAM_DIVISOR).min(free_bytes / 2)
    }

    /// The part of `free_bytes` that a JSON response may use. It leaves the margin even if it is alone.
    ///
    /// However large the process is, the response gets half for its *main part*, which exceeds all before it
    /// and may be a single value. Further parts, such as the other values of a batch, get only a quarter,
    /// because a client can ask for those in another call.
    fn text_bytes_max(&self, free_bytes: usize, is_main_part: bool) -> usize {
        let guaranteed_bytes = if is_main_part { free_bytes / 2 } else { free_bytes / 4 };
        let excess_bytes = self.excess_bytes.load(Ordering::Relaxed).min(free_bytes - guaranteed_bytes);
        free_bytes - self.usual_margin_bytes(free_bytes).max(excess_bytes)
    }

    /// The largest JSON response once all other calls have ended, and history has been compacted.
    fn lone_text_bytes_max(&self) -> usize {
        self.text_bytes_max(self.free_bytes(self.core.lock().live_bytes), true)
    }

    /// The narrowest holder whose share a demand exceeds, with that share. `None` if the demand fits. Both
    /// are computed as if `freed` were gone already, which shows whether making room would help.
    fn exceeded_share(&self, holdings: &Holdings, demand: Demand, freed: Freed) -> Option<(Holder, usize)> {
        let Demand { holders, class, bytes, call_bytes, claim, .. } = demand;
        let held = self.held().saturating_sub(freed.watch_bytes + freed.message_bytes);
        // What a holder would keep. The freed messages are other calls', so this call's own bytes stay.
        let own = |holder| {
            let own = holdings.get(&holder).copied().unwrap_or(0);
            let own = own.saturating_sub(freed.message_bytes).max(own.min(call_bytes));
            match holder {
                Holder::Connection(..) | Holder::Tenant(_) => own,
                Holder::Watchers(_) | Holder::Watches(_) | Holder::User(_) => {
                    own.saturating_sub(freed.watch_bytes)
                }
            }
        };
        let capacity = self
            .capacity_for(class, call_bytes + freed.watch_bytes + freed.message_bytes)
            .saturating_add(freed.history_bytes);
        // `message_bytes` is what the call already holds of the same message. A holder that has little else
        // may exceed its usual share with it.
        let (message_bytes, is_text) = match claim {
            Claim::Response { held_bytes, is_text } => (held_bytes, is_text),
            // A request is one message, in however many steps it is decoded.
            Claim::Shared | Claim::Reply | Claim::Forced | Claim::Patient { .. } => {
                (if class == Class::Requests { call_bytes } else { 0 }, false)
            }
        };
        let share = |holder: Holder| {
            let left = capacity.saturating_sub(held.saturating_sub(own(holder)));
            let share =
                holder.share(own(holder).saturating_sub(message_bytes), left, self.limits().reserve_bytes());
            if is_text && matches!(holder, Holder::Connection(..)) {
                // Text must leave the margin even if it is alone. The transaction that has read the values,
                // which are half of the bytes, may still hold them, and is about to end.
                let left = left.saturating_add(self.core.lock().transaction_bytes.min(bytes / 2));
                share.min(self.text_bytes_max(left, bytes > message_bytes))
            } else {
                share
            }
        };
        let mut shares = holders.into_iter().flatten().map(|holder| (holder, share(holder)));
        shares.find(|(holder, share)| own(*holder).saturating_add(bytes) > *share)
    }

    /// Adds bytes if every holder's share or the overdraft allows it, or if they are forced. Returns those
    /// that are overdrawn.
    fn take(&self, demand: Demand) -> Result<usize, Refusal> {
        let Demand { holders, class, bytes, claim, .. } = demand;
        let all = &mut *self.holders.lock();
        let own = |holder| all.get(&holder).copied().unwrap_or(0);
        let mut overdrawn = 0;
        if let Some((holder, share)) = self.exceeded_share(all, demand, Freed::default()) {
            let overdraft = (self.limits().memory_bytes / OVERDRAFT_DIVISOR).min(OVERDRAFT_BYTES_MAX);
            let is_small = |holder| own(holder).saturating_add(bytes) <= SMALL_HOLDER_BYTES.min(overdraft);
            if holders.into_iter().flatten().all(is_small)
                && self.overdrawn_bytes.load(Ordering::Relaxed) + bytes <= overdraft
            {
                self.overdrawn_bytes.fetch_add(bytes, Ordering::Relaxed);
                overdrawn = bytes;
            } else if claim != Claim::Forced {
                return Err(Refusal {
                    report: class.refusal(holder.refusal_cause(own(holder), bytes, share)),
                    prospect: self.make_room(all, demand),
                });
            }
        }
        holders.into_iter().flatten().for_each(|holder| *all.entry(holder).or_default() += bytes);
        self.classes[class.index()].fetch_add(bytes, Ordering::Relaxed);
        if is_of_watch(holders) {
            self.watch_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(overdrawn)
    }

    /// Returns bytes of a grant. `overdrawn` is that grant's part of the overdraft, which is paid back first.
    fn release(&self, holders: Holders, class: Class, bytes: usize, overdrawn: &mut usize) {
        let all = &mut *self.holders.lock();
        if *overdrawn > 0 {
            self.overdrawn_bytes.fetch_sub(bytes.min(*overdrawn), Ordering::Relaxed);
            *overdrawn = overdrawn.saturating_sub(bytes);
        }
        for holder in holders.into_iter().flatten() {
            let own = all.get_mut(&holder).expect("a holder releases only what it has taken");
            *own -= bytes;
            if *own == 0 {
                all.remove(&holder);
            }
        }
        self.classes[class.index()].fetch_sub(bytes, Ordering::Relaxed);
        if is_of_watch(holders) {
            self.watch_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }
}
