//! The limits and timeouts of the core, with their defaults.
//!
//! The core runs on one thread, so it does long work in bounded slices.

use core::time::Duration;
use messages::api::Closure;
use messages::compat::{Capability, Level, Protocol};
use paxos::MessageLimits;
use ring::members::ZonePreference;
use ring::{NodeId, NodeRef, Profile, RingId, Zone};

/// The number of replicas of each partition, unless the operator chooses another.
pub(crate) const REPLICATION_FACTOR_DEFAULT: u8 = 3;
/// In one loop iteration, finds may do `slice_work_bytes` divided by this.
const FIND_SLICE_DIVISOR: usize = 16;
/// Work is light if this many inputs like it fit into a slice.
const LIGHT_INPUTS_PER_SLICE: usize = 16;
/// The work of one step of the bookkeeping that large entries leave for later, see `Config::settle_steps`.
const SETTLE_STEP_WORK_BYTES: usize = 4 << 10;
/// A slice has at least this many such steps, however small it is.
const SETTLE_STEPS_MIN: usize = 16;
/// A write is *large* if it takes at least `undecided_bytes_max` divided by this, which is 256 KiB by
/// default.
const LARGE_WRITES_UNDECIDED_MAX: usize = 64;
/// Room in a peer message for its headers, and for those of an entry or a result.
const HEADER_BYTES: usize = 1 << 10;
/// The limit on all change logs of a node with much memory, which then hold between a quarter and half a
/// million changes.
pub(crate) const CHANGE_LOG_BYTES_MAX: usize = 32 << 20;
/// This much of the change logs stays even when data needs the memory, so that a full node still serves the
/// watchers that keep up.
pub(crate) const CHANGE_LOG_BYTES_MIN: usize = 1 << 20;
/// A replica retains applied log entries for lagging members. Such a log is *surplus* if it is so long that a
/// snapshot would be no more expensive to send. This limits the total size of the surplus logs.
pub(crate) const SURPLUS_LOG_BYTES_MAX: usize = 64 << 20;

/// The most messages for which the replicas are prefetched at once. That many replicas fit into the CPU's
/// cache together.
pub const PREFETCHED_MESSAGES_MAX: usize = 32;

/// The settings of one node's core.
#[derive(Clone, Debug)]
pub struct Config {
    // The shape of the ring, and how leaders are found.
    /// The replication factor of a ring that this node bootstraps.
    pub replication_factor: u8,
    /// The number of partitions of a ring that this node bootstraps.
    pub partitions: u32,
    /// The length of the successor list in Chord, through which a node can find a partition without the
    /// member table. At least twice the replication factor.
    pub successors: usize,
    /// Whether the gateway caches partition leaders. If not, every operation has to find the leader itself.
    #[cfg(feature = "test-hooks")]
    pub caches_leaders: bool,

    // Limits on data.
    /// Keys longer than this are refused.
    pub key_bytes_max: usize,
    /// Values longer than this are refused.
    pub value_bytes_max: usize,
    /// The memory limit for data. Above it, only writes that shrink the data are accepted.
    pub memory_bytes_max: usize,

    // Where this node runs, and how replicas and leaders are placed.
    /// This node's failure domain, if the operator has named it.
    pub zone: Option<Zone>,
    /// The failure domain of this node's machine, which applies if the operator has named none.
    pub machine_zone: Option<Zone>,
    /// Whether `machine_zone` names only this node's container. All such nodes share one zone instead,
    /// because any of them may share a machine.
    pub is_machine_hidden: bool,
    /// The wall clock at the core's time 0, in milliseconds since the Unix epoch. The versions of keys are
    /// derived from it, and start at 1 without it.
    pub clock_origin_ms: Option<u64>,
    /// The zone whose members should lead, while they are fit to.
    pub leader_zone: Option<Zone>,
    /// If this is a virtual node, the main node of its process.
    pub process: Option<NodeId>,
    /// A node gives replicas to emptier nodes above this share of its memory for data. It is well below the
    /// limit, because the data keeps growing during a move.
    pub shed_above_per_mille: u64,
    /// A partition whose collections have this much data is moved to even out the nodes' data, however much
    /// memory is free.
    pub spread_bytes_min: usize,
    /// A partition is *busy* if its collections get this many operations. The leaders of those are spread
    /// over the nodes.
    pub busy_operations_per_second: u64,
    /// How long a partition keeps an override that it no longer needs.
    pub override_hold: Duration,
    /// The approximate total of log retained for lagging members. Beyond it, they get a snapshot instead.
    pub log_bytes_max: usize,
    /// Whether partitions with the same members share one log. If not, this node has all its partitions
    /// released.
    pub shares_logs: bool,
    /// How long the placement must be unchanged before partitions join a shared log.
    pub sharing_delay: Duration,

    // Clients' operations.
    /// The time within which a client's operation gets a reply.
    pub operation_deadline: Duration,
    /// The gateway retries an attempt that has had no response for this long.
    pub attempt_timeout: Duration,
    /// The most client operations in flight at this gateway.
    pub operations_max: usize,
    /// The most operations pending at the leader of one partition.
    pub waiting_per_partition_max: usize,

    // Failure detection, joining, and the timers of leaders.
    /// The interval between the failure detector's pings to a node.
    pub ping_interval: Duration,
    /// A node is suspected after this long without contact, plus three round trips to it.
    pub suspect_after: Duration,
    /// A node is declared dead after this long without contact. The replicas of a memory-only node are then
    /// replaced.
    pub dead_after: Duration,
    /// How long a node that has created a ring waits before it serves, in case the members of an existing
    /// ring are probing for it. The actual wait is at least `suspect_after` plus two
    /// `rejoin_probe_interval`s.
    pub probation: Duration,
    /// The interval between the probes that invite lost members to rejoin, and between join requests.
    pub rejoin_probe_interval: Duration,
    /// How often a leader checks for lagging members.
    pub leader_tick_interval: Duration,
    /// How often replicas check that they are up to date. On a healthy ring, a local read is at most this
    /// stale.
    pub freshness_interval: Duration,
    /// The upper bound of the random delay before an election, without backoff.
    pub election_wait_max: Duration,
    /// How often a leader rechecks partitions that have not reached their target placement.
    pub rebalance_interval: Duration,
    /// How long the member table must be unchanged before partitions move.
    pub rebalance_delay: Duration,

    // Snapshots, which copy a replica to another node.
    /// The size limit of a snapshot chunk.
    pub snapshot_chunk_bytes_max: usize,
    /// The approximate limit on the unacknowledged chunks to one node. A long round trip multiplies it.
    pub snapshot_in_flight_bytes_max: usize,
    /// Another sender may replace a snapshot transfer that has been silent for this long.
    pub snapshot_timeout: Duration,

    // Watches, and the history of collections.
    /// How long the leader keeps a watch query waiting while the collection does not change.
    pub watch_poll_timeout: Duration,
    /// How long collections keep their history, unless a size limit forces an earlier compaction.
    pub history_retention: Duration,
    /// The most revisions in the history of one collection.
    pub history_revisions_max: usize,
    /// The approximate size limit of one collection's history, excluding its live data.
    pub history_bytes_max: usize,

    // Transactions.
    /// How long a client's operation waits for transaction locks.
    pub lock_wait_timeout: Duration,
    /// An undecided transaction is aborted once it has blocked another operation for this long.
    pub lock_age_max: Duration,
    /// How long a transaction is retried after conflicts.
    pub transaction_retry_timeout: Duration,
    /// The most concurrent transactions at this gateway.
    pub transactions_max: usize,
    /// The most keys in one transaction.
    pub transaction_keys_max: usize,
    /// The minimum time for which the id of a commit is kept to deduplicate retries.
    pub commit_id_retention: Duration,
    /// Whether a report is produced for each finished transaction.
    pub reports_transactions: bool,

    // Starting, stopping and replacing nodes.
    /// How long a durable member may be down before another durable node takes over its replicas.
    pub replace_after: Duration,
    /// How long a stopping node may hand over. A memory-only node stays longer if its exit would lose data.
    pub stop_timeout: Duration,
    /// Whether a node refrains from creating a ring while a node at one of its join addresses (seeds) may be
    /// in one.
    pub waits_for_seeds: bool,
    /// The members that the previous process at this address knew. With `waits_for_seeds`, a starting node
    /// asks them first, and creates no ring while one of them may be running.
    pub former_members: Vec<NodeRef>,
    /// How long the node waits for the former members that are silent. `None` sets no limit.
    pub former_members_timeout: Option<Duration>,
    /// Whether a ring that this node creates is closed to clients until a backup has been restored into it.
    pub awaits_restore: bool,
    /// Whether such a closed ring is a standby. Its error messages then ask for the promotion instead of a
    /// restore.
    pub is_standby: bool,
    /// Why the node is closed to clients from its start, until `Request::SetClosure` changes that.
    pub closure: Option<Closure>,
    /// The ring to which this durable node had yielded before it restarted, and a member of that ring.
    pub yielded_to: Option<(RingId, NodeRef)>,

    // The disk, and the limits on messages and on work.
    /// Checkpoints start when the WAL exceeds 1.5 times the live data plus this.
    pub wal_slack_bytes: usize,
    /// A disk has stalled when one sync takes this long.
    pub disk_stall_after: Duration,
    /// The size limit of a peer message, which is that of the transport's frames less a margin.
    pub message_bytes_max: usize,
    /// A message carries log entries until their size and work reach this, and at least one.
    pub batch_bytes_max: usize,
    /// A leader proposes nothing large or expensive while the size and work of a partition's undecided
    /// entries exceed this. It is also what a leader sends to a follower ahead of its votes.
    pub undecided_bytes_max: usize,
    /// A durable node takes no further entries or chunks while this many bytes wait for the next sync.
    pub wal_batch_bytes_max: usize,
    /// The work that expensive commands may do before other inputs get their turn.
    pub slice_work_bytes: usize,
    /// Checkpoints are written so that replaying the WAL takes about this much work, beyond loading the data.
    pub replay_work_bytes_max: usize,

    // The delay after a crash, and periodic work.
    /// How long a node that has crashed does not lead after its return. It doubles while the node keeps
    /// crashing.
    pub restart_delay: Duration,
    /// How often a leader logs the remaining times of TTLs that are longer than this.
    pub ttl_checkpoint_interval: Duration,
    /// How often a leader compares hashes of the replicas of its partitions to detect divergence, unless one
    /// comparison takes longer.
    pub comparison_interval: Duration,
    /// The state that a comparison hashes in one step.
    pub comparison_slice_bytes: usize,
    /// The pause between those steps in the background.
    pub comparison_pause: Duration,

    // Compatibility.
    /// The release, as reported to peers.
    pub version: String,
    /// The newest peer protocol that this node speaks. The simulator lowers it to imitate the previous
    /// release.
    pub peer_protocol_max: Protocol,
}

impl Config {
    /// The newest feature level that this node supports.
    pub fn feature_level_max(&self) -> Level {
        self.peer_protocol_max.level_max()
    }

    /// Whether a write of this size is large. Under load, large writes are held back first, so that small
    /// ones still pass.
    pub(crate) fn is_large(&self, bytes: usize) -> bool {
        bytes >= self.large_bytes_min()
    }

    /// The longest turn of a retried transaction, and its longest wait for one within a call.
    pub(crate) fn turn_max(&self) -> Duration {
        self.operation_deadline * 3
    }

    /// Whether an input with this much work is heavy. Light ones get separate slices, so that they do not
    /// wait for heavy ones.
    pub(crate) fn is_heavy(&self, work_bytes: usize) -> bool {
        work_bytes >= self.slice_work_bytes / LIGHT_INPUTS_PER_SLICE
    }

    /// The size of the smallest large write.
    pub(crate) fn large_bytes_min(&self) -> usize {
        self.undecided_bytes_max / LARGE_WRITES_UNDECIDED_MAX
    }

    /// The most work that finds do in one loop iteration.
    pub(crate) fn find_slice_bytes(&self) -> usize {
        (self.slice_work_bytes / FIND_SLICE_DIVISOR).max(1)
    }

    /// The steps of one slice in which replicas settle, that is, do the bookkeeping that large entries have
    /// left for later. Each step takes about as long as writing a key.
    pub(crate) fn settle_steps(&self) -> usize {
        (self.slice_work_bytes / SETTLE_STEP_WORK_BYTES).max(SETTLE_STEPS_MIN)
    }

    /// The size limit of a write or a result. An entry of this size fits into a message after a batch of
    /// others.
    pub fn payload_bytes_max(&self) -> usize {
        self.message_bytes_max.saturating_sub(self.batch_bytes_max).saturating_sub(HEADER_BYTES)
    }

    /// The size limit of a collection's history. With a quota on the collection's data, it is at most that
    /// quota plus its unused part. A deletion moves data into the history and raises this limit by as much,
    /// so it fits even in a full collection.
    ///
    /// For example, with a quota of 10 MB and 10 MB of data, the limit is 10 MB. After 4 MB are deleted, it
    /// is 14 MB.
    pub fn collection_history_bytes_max(&self, quota_bytes: Option<u64>, data_bytes: u64) -> usize {
        let Some(quota_bytes) = quota_bytes else { return self.history_bytes_max };
        let unused_bytes = quota_bytes.saturating_sub(data_bytes);
        let bytes = quota_bytes.saturating_add(unused_bytes);
        self.history_bytes_max.min(usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// The size limit of the metadata in a snapshot chunk. The other half of a message is for the chunk's
    /// keys.
    pub(crate) fn metadata_bytes_max(&self) -> usize {
        self.message_bytes_max / 2
    }

    pub(crate) fn message_limits(&self) -> MessageLimits {
        MessageLimits { batch_bytes: self.batch_bytes_max, window_bytes: self.undecided_bytes_max }
    }

    /// Whether this node is in the zone whose members should lead, if one is set.
    pub(crate) fn zone_preference(&self) -> ZonePreference {
        match &self.leader_zone {
            None => ZonePreference::Unset,
            zone if *zone == self.zone => ZonePreference::Inside,
            Some(_) => ZonePreference::Outside,
        }
    }

    /// What the node `id` publishes for the placement of replicas: its zone, process and memory limit.
    pub(crate) fn profile(&self, id: NodeId, level: Level) -> Profile {
        // The feature level makes all nodes with hidden machines change to their shared zone together. If
        // they changed one by one, the last node with a zone of its own would get a replica of every
        // partition.
        let machine = if self.is_machine_hidden && level.has(Capability::HiddenMachines) {
            Zone::try_from(format!("{}unknown", Zone::MACHINE_PREFIX)).ok()
        } else {
            self.machine_zone.clone()
        };
        let zone = self.zone.clone().or(machine);
        let memory_bytes_max = u64::try_from(self.memory_bytes_max).unwrap_or(u64::MAX);
        Profile { zone, process: self.process.unwrap_or(id), memory_bytes_max }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            replication_factor: REPLICATION_FACTOR_DEFAULT,
            partitions: 1024,
            successors: 14,
            #[cfg(feature = "test-hooks")]
            caches_leaders: true,
            key_bytes_max: 64 << 10,
            value_bytes_max: 16 << 20,
            memory_bytes_max: usize::MAX,
            zone: None,
            machine_zone: None,
            is_machine_hidden: false,
            clock_origin_ms: None,
            leader_zone: None,
            process: None,
            shed_above_per_mille: 600,
            spread_bytes_min: 256 << 10,
            busy_operations_per_second: 100,
            override_hold: Duration::from_mins(1),
            log_bytes_max: usize::MAX,
            shares_logs: true,
            sharing_delay: Duration::from_secs(1),
            operation_deadline: Duration::from_secs(5),
            attempt_timeout: Duration::from_millis(700),
            operations_max: 65_536,
            waiting_per_partition_max: 16_384,
            ping_interval: Duration::from_millis(250),
            suspect_after: Duration::from_millis(500),
            dead_after: Duration::from_millis(900),
            probation: Duration::from_millis(600),
            rejoin_probe_interval: Duration::from_millis(150),
            leader_tick_interval: Duration::from_millis(150),
            freshness_interval: Duration::from_secs(1),
            election_wait_max: Duration::from_millis(150),
            rebalance_interval: Duration::from_millis(100),
            rebalance_delay: Duration::from_millis(50),
            snapshot_chunk_bytes_max: 256 << 10,
            snapshot_in_flight_bytes_max: 4 << 20,
            snapshot_timeout: Duration::from_secs(2),
            watch_poll_timeout: Duration::from_secs(3),
            history_retention: Duration::from_hours(1),
            history_revisions_max: 1_000_000,
            history_bytes_max: 128 << 20,
            lock_wait_timeout: Duration::from_secs(3),
            lock_age_max: Duration::from_secs(1),
            transaction_retry_timeout: Duration::from_secs(5),
            transactions_max: 4096,
            transaction_keys_max: 10_000,
            commit_id_retention: Duration::from_mins(1),
            reports_transactions: false,
            replace_after: Duration::from_mins(1),
            stop_timeout: Duration::from_secs(110),
            waits_for_seeds: true,
            former_members: Vec::new(),
            former_members_timeout: None,
            awaits_restore: false,
            is_standby: false,
            closure: None,
            yielded_to: None,
            wal_slack_bytes: 32 << 20,
            disk_stall_after: Duration::from_secs(1),
            message_bytes_max: 63 << 20,
            batch_bytes_max: 4 << 20,
            undecided_bytes_max: 16 << 20,
            wal_batch_bytes_max: 32 << 20,
            slice_work_bytes: 4 << 20,
            replay_work_bytes_max: 256 << 20,
            restart_delay: Duration::from_secs(2),
            ttl_checkpoint_interval: Duration::from_mins(5),
            comparison_interval: Duration::from_secs(90),
            comparison_slice_bytes: 1 << 20,
            comparison_pause: Duration::from_millis(500),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            peer_protocol_max: Protocol::NEWEST,
        }
    }
}
