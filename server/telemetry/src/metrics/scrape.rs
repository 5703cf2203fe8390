//! Collects the samples for one scrape of `/metrics`.

use super::exposition::Exposition;
use super::traffic::{
    ABORT_REASONS, FAILURE_REASONS, LOOKUP_OUTCOMES, MEMBER_EVENTS, OperationKind, OutcomeKind, Traffic,
};
use crate::disk::DiskStats;
use messages::api::{
    AvailabilityStatus, Impairment, LinkStatus, MemberView, NodeStats, NodeStatus, Phase, TransferStatus,
};
use messages::compat::Level;
use messages::history::RuleUsage;
use ring::members::MemberState;
use ring::to_u64;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use store::history::Scope;

/// The state that the event loop reported for a scrape.
#[derive(Debug)]
pub struct CoreState {
    /// The node's status.
    pub status: NodeStatus,
    /// The core's internal statistics.
    pub stats: NodeStats,
    /// The members as this node sees them.
    pub members: Vec<MemberView>,
    /// Whether the node serves the collection of etcd's API.
    pub has_etcd_leader: bool,
}

/// What a scrape reports without the event loop.
#[derive(Debug)]
pub struct ProcessState {
    /// The program's version.
    pub version: &'static str,
    /// The time since the process started.
    pub uptime: Duration,
    /// Whether the node is ready.
    pub is_ready: bool,
    /// Messages that are queued for peers.
    pub messages_waiting: usize,
    /// When the node's certificate expires, in Unix seconds.
    pub certificate_expiry_s: Option<i64>,
    /// When the CA that issued it expires, in Unix seconds.
    pub authority_expiry_s: Option<i64>,
}

/// Collects all samples. `core_state` is `None` if the event loop does not respond.
pub fn scrape(
    process: &ProcessState,
    core_state: Option<&CoreState>,
    traffic: &Traffic,
    disk_stats: Option<&DiskStats>,
) -> Exposition {
    let mut e = Exposition::default();
    e.count("kvnode_build_info", &[process.version], 1);
    e.sample("kvnode_uptime_seconds", &[], process.uptime.as_secs_f64());
    e.count("kvnode_up", &[], u64::from(core_state.is_some()));
    e.count("kvnode_ready", &[], u64::from(process.is_ready));
    e.count("kvnode_peer_messages_waiting", &[], to_u64(process.messages_waiting));
    e.count("kvnode_process_resident_bytes", &[], platform::resident_bytes().unwrap_or(0));
    for (certificate, expiry_s) in
        [("node", process.certificate_expiry_s), ("ca", process.authority_expiry_s)]
    {
        let expiry_s = expiry_s.and_then(|s| u64::try_from(s).ok()).unwrap_or(0);
        e.count("kvnode_certificate_expiry_timestamp_seconds", &[certificate], expiry_s);
    }
    e.count("etcd_server_has_leader", &[], u64::from(core_state.is_some_and(|s| s.has_etcd_leader)));
    if let Some(core_state) = core_state {
        status(&mut e, &core_state.status);
        durability(&mut e, &core_state.status);
        availability(&mut e, &core_state.status.availability);
        links(&mut e, &core_state.status);
        transfers(&mut e, &core_state.status);
        node_stats(&mut e, &core_state.stats);
        histories(&mut e, &core_state.stats.histories);
        for m in core_state.members.iter().filter(|m| m.info.state == MemberState::Alive) {
            let trip = m.round_trip.unwrap_or_default().as_secs_f64();
            e.sample("kvnode_peer_round_trip_seconds", &[&m.info.node.addr.to_string()], trip);
        }
    }
    disk(&mut e, disk_stats.unwrap_or(&DiskStats::default()));
    operations(&mut e, traffic);
    let longest = *traffic.longest_iterations.lock();
    e.sample("kvnode_loop_iteration_max_seconds", &[], longest.since_start.as_secs_f64());
    e.sample("kvnode_loop_iteration_recent_max_seconds", &[], longest.recent.as_secs_f64());
    for (outcome, count) in ["done", "failed"].into_iter().zip(&traffic.health_checks) {
        e.count("kvnode_health_checks_total", &[outcome], count.load(Ordering::Relaxed));
    }
    for (outcome, count) in LOOKUP_OUTCOMES.into_iter().zip(&traffic.dns_lookups) {
        e.count("kvnode_dns_lookups_total", &[outcome], count.load(Ordering::Relaxed));
    }
    member_events(&mut e, traffic);
    peers(&mut e, traffic);
    e
}

/// The rules' prefixes are not used as labels, because a scrape needs no login.
fn histories(e: &mut Exposition, all: &[RuleUsage]) {
    for (kind, scope) in [("plain", Scope::Keys), ("collection", Scope::Collections)] {
        let usages = || all.iter().filter(|usage| usage.rule.scope == scope);
        e.count("kvnode_history_rules", &[kind], to_u64(usages().count()));
        e.count("kvnode_history_events", &[kind], usages().map(|usage| usage.events).sum());
        e.count("kvnode_history_bytes", &[kind], usages().map(|usage| usage.bytes).sum());
        let oldest = Duration::from_millis(usages().map(|usage| usage.oldest_age_ms).max().unwrap_or(0));
        e.sample("kvnode_history_oldest_age_seconds", &[kind], oldest.as_secs_f64());
    }
    e.count("kvnode_histories_cut_short", &["bytes"], all.iter().map(|u| u64::from(u.cut_by_bytes)).sum());
    e.count("kvnode_histories_cut_short", &["memory"], all.iter().map(|u| u64::from(u.cut_by_memory)).sum());
}

fn status(e: &mut Exposition, s: &NodeStatus) {
    e.count("kvnode_member", &[], u64::from(s.phase == Phase::Member));
    e.count("kvnode_replication_factor", &[], u64::from(s.replication_factor));
    e.count("kvnode_members", &["alive"], to_u64(s.members_alive));
    e.count("kvnode_members", &["lost"], to_u64(s.members_lost));
    e.count("kvnode_tolerated_failures", &[], to_u64(s.tolerated_failures));
    e.count("kvnode_fully_replicated", &[], u64::from(s.is_fully_replicated));
    e.count("kvnode_partitions_without_quorum", &[], to_u64(s.partitions_without_quorum));
    e.count("kvnode_recovery_epoch", &[], s.recovery_epoch);
    e.count("kvnode_foreign_ring", &[], u64::from(s.foreign_ring.is_some()));
    e.count("kvnode_keys", &[], s.keys);
    e.count("kvnode_leases", &[], s.leases);
    e.count("kvnode_memory_bytes", &[], s.bytes);
    e.count("kvnode_memory_limit_bytes", &[], s.bytes_max);
}

fn durability(e: &mut Exposition, s: &NodeStatus) {
    let d = &s.durability;
    e.count("kvnode_durable", &[], u64::from(s.node.id.is_durable()));
    e.count("kvnode_feature_level", &[], u64::from(d.feature_level.number()));
    e.count("kvnode_feature_level_max", &[], u64::from(Level::NEWEST.number()));
    e.count("kvnode_members_durable", &[], to_u64(d.members_durable));
    e.count("kvnode_members_absent", &[], to_u64(d.absent.len()));
    e.count("kvnode_partitions_volatile", &[], to_u64(d.partitions_volatile));
    e.count("kvnode_partitions_recovering", &[], to_u64(d.partitions_recovering));
    e.count("kvnode_partitions_damaged", &[], to_u64(d.partitions_damaged));
    e.count("kvnode_disk_full", &[], u64::from(d.is_disk_full));
    e.count("kvnode_disk_stalled", &[], u64::from(d.is_disk_stalled));
}

fn availability(e: &mut Exposition, a: &AvailabilityStatus) {
    e.count("kvnode_partitions_under_replicated", &[], to_u64(a.partitions_under_replicated));
    e.count("kvnode_partitions_stuck", &[], to_u64(a.stuck.len()));
    e.count("kvnode_partitions_disputed", &[], to_u64(a.disputed.len()));
    e.count("kvnode_partitions_unserved", &[], to_u64(a.partitions_unserved));
    for (reason, impairment) in [
        ("disk_stalled", Impairment::DiskStalled),
        ("disk_full", Impairment::DiskFull),
        ("disk_gone", Impairment::DiskGone),
    ] {
        let members = a.impaired.iter().filter(|(_, why)| *why == impairment).count();
        e.count("kvnode_members_impaired", &[reason], to_u64(members));
    }
    e.count("kvnode_links_relayed", &[], to_u64(a.relayed_links.len()));
    e.count("kvnode_replicas_refused", &[], to_u64(a.replicas_refused.iter().map(|(_, count)| count).sum()));
    e.count("kvnode_replicas_failed", &[], to_u64(a.stopped.len()));
}

/// Each address has one series, even if the old and the new node of a restart both have a link. This node's
/// own address gets a series of zeros, so that the metrics exist even without peers.
fn links(e: &mut Exposition, s: &NodeStatus) {
    let own =
        LinkStatus { peer: s.node, round_trip: None, bytes_per_second: 0, backlog_bytes: 0, sent_bytes: 0 };
    let by_address: BTreeMap<_, _> =
        s.links.iter().chain([&own]).map(|l| (l.peer.addr.to_string(), l)).collect();
    for (node, link) in &by_address {
        e.count("kvnode_link_rate_bytes_per_second", &[node], link.bytes_per_second);
        e.count("kvnode_link_backlog_bytes", &[node], link.backlog_bytes);
        e.count("kvnode_link_sent_bytes_total", &[node], link.sent_bytes);
    }
}

/// The series are chosen as in [`links`].
fn transfers(e: &mut Exposition, s: &NodeStatus) {
    let own = TransferStatus {
        to: s.node,
        partitions: 0,
        sent_bytes: 0,
        remaining_bytes: 0,
        remaining: Some(Duration::ZERO),
        is_outrun: false,
    };
    let by_address: BTreeMap<_, _> =
        s.transfers.iter().chain([&own]).map(|t| (t.to.addr.to_string(), t)).collect();
    for (node, transfer) in &by_address {
        e.count("kvnode_transfer_partitions", &[node], transfer.partitions.into());
        e.count("kvnode_transfer_sent_bytes", &[node], transfer.sent_bytes);
        e.count("kvnode_transfer_remaining_bytes", &[node], transfer.remaining_bytes);
        if let Some(remaining) = transfer.remaining {
            e.sample("kvnode_transfer_remaining_seconds", &[node], remaining.as_secs_f64());
        }
        e.count("kvnode_transfer_outrun", &[node], transfer.is_outrun.into());
    }
}

fn disk(e: &mut Exposition, disk: &DiskStats) {
    e.count("kvnode_disk_used_bytes", &[], disk.used_bytes());
    e.count("kvnode_disk_free_bytes", &[], disk.free_bytes());
    e.sample("kvnode_disk_load_seconds", &[], disk.load_time().as_secs_f64());
    e.count("kvnode_disk_written_bytes_total", &[], disk.written_bytes());
    let scrub = disk.scrub();
    e.count("kvnode_disk_scrub_passes_total", &[], scrub.passes);
    e.count("kvnode_disk_scrub_read_bytes_total", &[], scrub.read_bytes);
    e.count("kvnode_disk_scrub_errors_total", &[], scrub.errors);
    e.count("kvnode_disk_damaged", &[], scrub.is_damaged.into());
    e.histogram("kvnode_disk_sync_duration_seconds", &[], disk.sync_latency());
}

fn node_stats(e: &mut Exposition, i: &NodeStats) {
    e.count("kvnode_partitions", &[], to_u64(i.partitions));
    e.count("kvnode_partitions_misplaced", &[], to_u64(i.partitions_misplaced));
    e.count("kvnode_replicas", &["active"], to_u64(i.replicas.members));
    e.count("kvnode_replicas", &["incomplete"], to_u64(i.replicas.receiving_snapshot));
    e.count("kvnode_replicas", &["stopped"], to_u64(i.replicas.former));
    e.count("kvnode_partitions_joined", &[], to_u64(i.partitions_joined));
    e.count("kvnode_partitions_led", &[], to_u64(i.partitions_led));
    e.count("kvnode_operations_in_flight", &[], to_u64(i.operations_open));
    e.count("kvnode_operations_waiting", &[], to_u64(i.operations_waiting));
    e.count("kvnode_transactions_in_flight", &[], to_u64(i.transactions.coordinated));
    e.count("kvnode_transaction_locks", &["exclusive"], to_u64(i.transactions.exclusive_locks));
    e.count("kvnode_transaction_locks", &["shared"], to_u64(i.transactions.shared_locks));
    e.count("kvnode_transaction_decisions", &[], to_u64(i.transactions.decisions));
    e.count("kvnode_transaction_commit_ids", &[], to_u64(i.transactions.commit_ids));
    e.count("kvnode_transaction_wounds_total", &["older"], i.totals.wounds);
    e.count("kvnode_transaction_wounds_total", &["stalled"], i.totals.stalled_aborts);
    e.count("kvnode_transaction_wounds_total", &["cut"], i.totals.cut_aborts);
    e.count("kvnode_transaction_range_checks_total", &["unchanged"], i.totals.ranges_unchanged);
    e.count("kvnode_transaction_range_checks_total", &["changed"], i.totals.ranges_changed);
    e.count("kvnode_transaction_range_gaps_total", &[], i.totals.range_gaps);
    e.count("kvnode_transaction_joint_commits_total", &["logged"], i.totals.joint_entries);
    e.count("kvnode_transaction_joint_commits_total", &["declined"], i.totals.joint_declines);
    e.count("kvnode_log_entries", &[], to_u64(i.log_entries));
    e.count("kvnode_snapshots_outgoing", &[], to_u64(i.snapshots_outgoing));
    e.count("kvnode_snapshots_incoming", &[], to_u64(i.snapshots_incoming));
    e.count("kvnode_elections_won_total", &[], i.totals.elections_won);
    e.count("kvnode_partitions_verified_total", &[], i.totals.partitions_verified);
    e.count("kvnode_replicas_diverged_total", &[], i.totals.replicas_diverged);
    e.count("kvnode_snapshots_received_total", &[], i.totals.snapshots_installed);
    e.count("kvnode_snapshots_sent_total", &[], i.totals.snapshots_sent);
    e.count("kvnode_snapshot_keys_sent_total", &[], i.totals.snapshot_keys_sent);
    let stale = i.totals.stale_reads;
    for (source, n) in
        [("local", stale.local), ("remote", stale.remote), ("leader", stale.leader), ("none", stale.failed)]
    {
        e.count("kvnode_stale_reads_total", &[source], n);
    }
    for (kind, n) in i.rounds.iter() {
        e.count("kvnode_rounds_total", &[kind.name()], n);
    }
}

fn operations(e: &mut Exposition, traffic: &Traffic) {
    let all = traffic.operations.lock();
    let count = |kind, outcome| all.by_outcome.get(&(kind, outcome)).copied().unwrap_or(0);
    for kind in [OperationKind::Get, OperationKind::Change, OperationKind::Transaction] {
        for outcome in OutcomeKind::ALL {
            e.count("kvnode_operations_total", &[kind.name(), outcome.name()], count(kind, outcome));
        }
        let latency = all.latency.get(&kind).cloned().unwrap_or_default();
        e.histogram("kvnode_operation_duration_seconds", &[kind.name()], latency);
    }
    for reason in ABORT_REASONS {
        e.count("kvnode_aborts_total", &[reason], all.aborts.get(reason).copied().unwrap_or(0));
    }
    for reason in FAILURE_REASONS {
        e.count("kvnode_failures_total", &[reason], all.failures.get(reason).copied().unwrap_or(0));
    }
    let failed_writes = |kind| count(kind, OutcomeKind::NotDone) + count(kind, OutcomeKind::Unknown);
    e.count(
        "etcd_server_proposals_failed_total",
        &[],
        failed_writes(OperationKind::Change) + failed_writes(OperationKind::Transaction),
    );
    let failed = OutcomeKind::ALL.into_iter().filter(|o| *o != OutcomeKind::Done);
    let failed = failed.map(|o| count(OperationKind::Probe, o)).sum();
    e.count("kvnode_probes_total", &["done"], count(OperationKind::Probe, OutcomeKind::Done));
    e.count("kvnode_probes_total", &["failed"], failed);
}

fn member_events(e: &mut Exposition, traffic: &Traffic) {
    let all = traffic.events.lock().clone();
    for event in MEMBER_EVENTS {
        e.count("kvnode_member_events_total", &[event], all.get(event).copied().unwrap_or(0));
    }
}

fn peers(e: &mut Exposition, traffic: &Traffic) {
    for (kind, n) in traffic.sent.iter() {
        e.count("kvnode_peer_messages_sent_total", &[kind.name()], n);
    }
    for (kind, n) in traffic.received.iter() {
        e.count("kvnode_peer_messages_received_total", &[kind.name()], n);
    }
    for (kind, n) in traffic.sent_bytes.iter() {
        e.count("kvnode_peer_sent_bytes_total", &[kind.name()], n);
    }
    let received = traffic.received_bytes.load(Ordering::Relaxed);
    e.count("kvnode_peer_received_bytes_total", &[], received);
    for (outcome, count) in [("exported", &traffic.spans_exported), ("dropped", &traffic.spans_dropped)] {
        e.count("kvnode_trace_spans_total", &[outcome], count.load(Ordering::Relaxed));
    }
}
