//! The registry of all metrics, with their types, labels and help texts.

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Only increases during the life of the process.
    Counter,
    /// A current value that can go up and down.
    Gauge,
    /// Counts in buckets, with a sum.
    Histogram,
}

impl MetricKind {
    /// Its name in the text format.
    pub fn name(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        }
    }
}

/// The definition of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// The name, including the prefix `kvnode_` or `etcd_`.
    pub name: &'static str,
    /// The Prometheus type.
    pub kind: MetricKind,
    /// The label names, in order.
    pub labels: &'static [&'static str],
    /// The `# HELP` text.
    pub help: &'static str,
    /// For one of etcd's names: the metric whose samples it repeats.
    pub alias_of: Option<&'static str>,
}

const fn metric(
    kind: MetricKind,
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
) -> Metric {
    Metric { name, kind, labels, help, alias_of: None }
}

/// A gauge without labels, as most metrics are.
const fn gauge(name: &'static str, help: &'static str) -> Metric {
    metric(Gauge, name, &[], help)
}

/// etcd's name for a metric, which etcd's standard alerts use.
macro_rules! etcd_name {
    ($kind:expr, $name:literal, $of:literal) => {
        Metric { alias_of: Some($of), ..metric($kind, $name, &[], concat!("The same as ", $of)) }
    };
}

use MetricKind::{Counter, Gauge, Histogram};

/// The entry with this name.
pub fn find(name: &str) -> Option<&'static Metric> {
    METRICS.iter().find(|m| m.name == name)
}

/// Every metric, in the order in which they are written.
pub const METRICS: &[Metric] = &[
    metric(Gauge, "kvnode_build_info", &["version"], "Always 1; the label is the kvnode version"),
    gauge("kvnode_uptime_seconds", "Time since the process started"),
    gauge("kvnode_up", "1 if the node's event loop responds"),
    gauge(
        "kvnode_loop_iteration_max_seconds",
        "CPU time of the event loop's longest iteration since the node started, including its inputs",
    ),
    gauge(
        "kvnode_loop_iteration_recent_max_seconds",
        "CPU time of the event loop's longest iteration in the last one to two minutes",
    ),
    gauge("kvnode_ready", "1 if /readyz reports the node as ready"),
    metric(
        Gauge,
        "kvnode_findings",
        &["kind", "severity"],
        "Problems that kvnode status reports at this node",
    ),
    gauge("kvnode_member", "1 if the node is a member of a ring and serves requests"),
    gauge("kvnode_replication_factor", "Replicas of each key"),
    metric(Gauge, "kvnode_members", &["state"], "Members by state, as this node sees them: alive or lost"),
    gauge(
        "kvnode_tolerated_failures",
        "Nodes that may fail at once before any key loses its quorum, as this node sees it",
    ),
    gauge(
        "kvnode_fully_replicated",
        "1 if every partition has all its replicas on live nodes, as this node sees it",
    ),
    gauge("kvnode_partitions", "Partitions of the ring"),
    gauge(
        "kvnode_partitions_under_replicated",
        "Partitions of the ring with fewer members that can still vote than they should have",
    ),
    gauge(
        "kvnode_partitions_without_quorum",
        "Partitions that can be neither read nor written because too few members are alive or none leads",
    ),
    gauge(
        "kvnode_partitions_stuck",
        "Partitions that have pending entries and decide nothing; each leader reports only its first few",
    ),
    gauge("kvnode_partitions_disputed", "Partitions whose replicas differ while no majority agrees"),
    gauge("kvnode_partitions_unserved", "Partitions that other nodes serve, and that this node cannot"),
    metric(
        Gauge,
        "kvnode_members_impaired",
        &["reason"],
        "Running members that cannot store what they are sent: disk_stalled, disk_full or disk_gone",
    ),
    gauge("kvnode_links_relayed", "Broken links between members whose messages travel through a third"),
    gauge("kvnode_replicas_refused", "Replicas that members of the ring should hold and have no room for"),
    gauge(
        "kvnode_replicas_failed",
        "Replicas in the ring that have stopped because an invariant was violated; each node reports only its first few",
    ),
    gauge("kvnode_foreign_ring", "1 if another ring responds at an address of this ring (split brain)"),
    gauge(
        "kvnode_recovery_epoch",
        "Recovery epoch: forced recoveries (kvnode salvage) known to this node; each may have lost acknowledged writes",
    ),
    gauge("kvnode_partitions_misplaced", "Partitions whose members differ from the target placement"),
    metric(
        Gauge,
        "kvnode_replicas",
        &["state"],
        "Replicas on this node: active, incomplete (awaiting a snapshot) or stopped (no longer a member)",
    ),
    gauge("kvnode_partitions_joined", "Replicas on this node whose partitions use a shared log"),
    gauge("kvnode_partitions_led", "Partitions that this node leads"),
    gauge("kvnode_keys", "Keys on this node, in all its replicas and collections"),
    gauge("kvnode_leases", "Leases on this node, in all its replicas"),
    gauge("kvnode_memory_bytes", "Bytes of data in this node's memory"),
    gauge("kvnode_memory_limit_bytes", "The memory limit (--max-memory)"),
    gauge("kvnode_memory_data_limit_bytes", "The part of the memory limit that data may use"),
    gauge("kvnode_memory_data_free_bytes", "What is left of that; larger writes are refused"),
    metric(Gauge, "kvnode_memory_class_bytes", &["class"], "The memory in use, by class"),
    metric(
        Counter,
        "kvnode_audit_lines_lost_total",
        &[],
        "Lines of the audit log that did not fit into its buffer",
    ),
    gauge("kvnode_hosts_dead", "Hosts whose agents have stopped sending heartbeats"),
    gauge(
        "kvnode_process_resident_bytes",
        "Resident memory of the process; 0 if the operating system does not report it",
    ),
    gauge("kvnode_collections_led", "Collections that this node leads"),
    gauge(
        "kvnode_collections_quota_used_ratio",
        "The highest ratio of data to quota among the collections that this node leads; 0 if none has a quota",
    ),
    metric(
        Gauge,
        "kvnode_collections_omitted",
        &["series"],
        "Collections without a series of their own in this scrape, for their size or their rate",
    ),
    metric(
        Gauge,
        "kvnode_collection_memory_bytes",
        &["collection"],
        "Size of a collection that this node leads, including its history",
    ),
    metric(
        Gauge,
        "kvnode_collection_data_bytes",
        &["collection"],
        "Size of the keys and leases of a collection that this node leads, which its quota limits",
    ),
    metric(
        Gauge,
        "kvnode_collection_quota_bytes",
        &["collection"],
        "Quota of a collection that this node leads; absent if it has none",
    ),
    metric(
        Gauge,
        "kvnode_collection_quota_keys",
        &["collection"],
        "Quota in keys of a collection that this node leads; absent if it has none",
    ),
    metric(Gauge, "kvnode_collection_keys", &["collection"], "Keys of a collection that this node leads"),
    metric(Gauge, "kvnode_collection_leases", &["collection"], "Leases of a collection that this node leads"),
    metric(
        Gauge,
        "kvnode_collection_operations_per_second",
        &["collection"],
        "Reads and writes of a collection by this node's clients, over the last 5 s; absent if there were none",
    ),
    gauge("kvnode_durable", "1 if this node has a data directory"),
    gauge("kvnode_feature_level", "The ring's feature level, which kvnode upgrade finish raises"),
    gauge("kvnode_feature_level_max", "The newest feature level that this node supports"),
    gauge("kvnode_members_durable", "Live members with a data directory"),
    gauge("kvnode_members_absent", "Durable members that are down, and were neither replaced nor removed"),
    gauge("kvnode_partitions_volatile", "Partitions in which memory-only members are a quorum"),
    gauge("kvnode_partitions_recovering", "Replicas on this node that have not caught up since its restart"),
    gauge("kvnode_partitions_damaged", "Replicas on this node whose stored snapshot is damaged"),
    gauge("kvnode_disk_used_bytes", "Size of the write-ahead log; 0 without a data directory"),
    gauge("kvnode_disk_free_bytes", "Space left on the file system of the data directory; 0 without one"),
    gauge(
        "kvnode_disk_full",
        "1 if the disk is nearly full; writes that add data are refused unless the members with space are a quorum",
    ),
    gauge("kvnode_disk_stalled", "1 if the disk has stalled recently, so that the node leads no partitions"),
    gauge("kvnode_disk_load_seconds", "How long the node took to read its data directory at start"),
    metric(Counter, "kvnode_disk_written_bytes_total", &[], "Bytes appended to the write-ahead log"),
    metric(
        Counter,
        "kvnode_disk_scrub_passes_total",
        &[],
        "Complete background checks of the write-ahead log",
    ),
    metric(
        Counter,
        "kvnode_disk_scrub_read_bytes_total",
        &[],
        "Bytes of the write-ahead log that background checks have read",
    ),
    metric(
        Counter,
        "kvnode_disk_scrub_errors_total",
        &[],
        "Times that a background check found a file damaged",
    ),
    gauge("kvnode_disk_damaged", "1 while the data directory has damage that is not repaired yet"),
    metric(Histogram, "kvnode_disk_sync_duration_seconds", &[], "Time to write and sync one group commit"),
    gauge(
        "kvnode_backup_last_success_timestamp_seconds",
        "Unix time at which a backup of the whole ring was last stored, or found to be still current; 0 if none is known",
    ),
    gauge(
        "kvnode_backup_last_failure_timestamp_seconds",
        "Unix time at which a scheduled backup last failed; 0 if none has",
    ),
    gauge("kvnode_backup_last_size_bytes", "Size of the newest scheduled backup"),
    gauge("kvnode_backup_last_duration_seconds", "How long the last scheduled backup that succeeded took"),
    gauge(
        "kvnode_backup_unsaved_seconds",
        "If all nodes were lost now, the destination would lack at most the writes of this long. Before the first scheduled backup, it is the time since that was begun, or 0",
    ),
    gauge(
        "kvnode_backup_continuous",
        "1 if this node, or a member that it has heard from, has --backup-continuous",
    ),
    gauge("kvnode_standby", "1 if the ring is a standby that has not been promoted"),
    gauge(
        "kvnode_standby_lag_seconds",
        "If the standby were promoted now, it would lack at most the source's writes of this long. Before its first point, it is the node's uptime; 0 in any other ring",
    ),
    metric(
        Gauge,
        "kvnode_certificate_expiry_timestamp_seconds",
        &["certificate"],
        "Unix time at which a certificate in use expires: node, or the ca that issued it; 0 without TLS",
    ),
    gauge("kvnode_operations_in_flight", "Client operations in flight on this node"),
    gauge("kvnode_operations_waiting", "Operations queued at the partitions that this node leads"),
    gauge(
        "kvnode_transactions_in_flight",
        "Transactions that this node coordinates, including those that only have locks left to release",
    ),
    metric(
        Gauge,
        "kvnode_transaction_locks",
        &["mode"],
        "Locks of transactions in the partitions that this node leads, by mode: exclusive or shared",
    ),
    gauge(
        "kvnode_transaction_decisions",
        "Decisions of transactions in the partitions that this node leads. They are dropped within about ten seconds",
    ),
    gauge(
        "kvnode_transaction_commit_ids",
        "Commit ids in the partitions that this node leads. They are dropped within two minutes",
    ),
    metric(
        Counter,
        "kvnode_transaction_wounds_total",
        &["reason"],
        "Requests of this node to abort a holder of locks, by reason: an older transaction was waiting (older), the holder made no progress (stalled), or it had listed plain keys and a snapshot or backup began (cut)",
    ),
    metric(
        Counter,
        "kvnode_transaction_range_checks_total",
        &["result"],
        "Checks of the plain keys that transactions have listed or counted, at the node that got the commit, by result: unchanged or changed",
    ),
    metric(
        Counter,
        "kvnode_transaction_range_gaps_total",
        &[],
        "Partitions in which such a check has failed at this node because the names of the changed keys were no longer kept",
    ),
    metric(
        Counter,
        "kvnode_transaction_joint_commits_total",
        &["result"],
        "Commits over several partitions that this node was asked to log as one entry, by result: logged, or declined and left to two phases",
    ),
    metric(
        Gauge,
        "kvnode_watchers",
        &["kind"],
        "Open watches at this node, by kind of keys: plain or collection",
    ),
    metric(
        Counter,
        "kvnode_watch_events_total",
        &[],
        "Events that this node has delivered to watches of every change",
    ),
    metric(
        Counter,
        "kvnode_watch_gaps_total",
        &[],
        "Collections that such a watch has listed again, because their history lacked changes",
    ),
    metric(
        Counter,
        "kvnode_watches_lost_total",
        &[],
        "Watches of every change that have ended because they had missed changes",
    ),
    gauge("kvnode_watch_lag_seconds", "The highest lag of an open watch of every change at this node"),
    gauge(
        "kvnode_watches_inconsistent",
        "Open watches of whole transactions at this node whose last batch was not consistent",
    ),
    gauge(
        "kvnode_watch_buffer_bytes",
        "Memory in which watches of whole transactions keep the events that wait",
    ),
    metric(
        Gauge,
        "kvnode_history_rules",
        &["kind"],
        "Rules of kvnode keep-history at this node, by kind of keys: plain or collection",
    ),
    metric(
        Gauge,
        "kvnode_history_events",
        &["kind"],
        "Changes that those rules keep in this node's replicas",
    ),
    metric(Gauge, "kvnode_history_bytes", &["kind"], "Memory of those changes"),
    metric(
        Gauge,
        "kvnode_history_oldest_age_seconds",
        &["kind"],
        "A lower bound for the age of the oldest of those changes",
    ),
    metric(
        Gauge,
        "kvnode_histories_cut_short",
        &["reason"],
        "Histories, one for each rule and replica at this node, that last discarded changes before their time, by reason: bytes or memory",
    ),
    gauge("kvnode_log_entries", "Entries in the logs of this node's replicas"),
    gauge("kvnode_peer_messages_waiting", "Messages queued for sending to other nodes"),
    gauge("kvnode_snapshots_outgoing", "Outgoing snapshot transfers in progress"),
    gauge("kvnode_snapshots_incoming", "Incoming snapshot transfers in progress"),
    metric(
        Counter,
        "kvnode_operations_total",
        &["operation", "outcome"],
        "Completed operations by type (get, change, transaction) and outcome (done, refused, not_done, unknown)",
    ),
    metric(
        Counter,
        "kvnode_aborts_total",
        &["reason"],
        "Refused writes and transactions by reason: exists, not_found, version, value, type, size, locked, conflict, comparison or guard_lost",
    ),
    metric(
        Counter,
        "kvnode_failures_total",
        &["reason"],
        "Failed operations by reason: not_ready, unavailable, busy, full, quota, too_long, wrong_keys or unknown",
    ),
    metric(
        Histogram,
        "kvnode_operation_duration_seconds",
        &["operation"],
        "Operation latency, including the wait in the node's queues, by type: get, change or transaction",
    ),
    metric(
        Counter,
        "kvnode_probes_total",
        &["outcome"],
        "Quorum reads by the node's readiness probe: done or failed",
    ),
    metric(
        Counter,
        "kvnode_dns_lookups_total",
        &["outcome"],
        "DNS lookups of services by answer: current, stale (the last known instances, without a quorum) or failed (SERVFAIL)",
    ),
    metric(
        Counter,
        "kvnode_health_checks_total",
        &["outcome"],
        "Health checks of services that this node has run: done or failed",
    ),
    metric(Counter, "kvnode_rounds_total", &["kind"], "Consensus rounds started on this node, by kind"),
    metric(
        Counter,
        "kvnode_elections_won_total",
        &[],
        "Times that this node became the leader of a partition",
    ),
    metric(
        Counter,
        "kvnode_partitions_verified_total",
        &[],
        "Comparisons that this node led, and in which all replicas of a partition were equal",
    ),
    metric(
        Counter,
        "kvnode_replicas_diverged_total",
        &[],
        "Replicas that this node discarded because they differed from a majority",
    ),
    metric(Counter, "kvnode_snapshots_received_total", &[], "Snapshots received from other nodes"),
    metric(Counter, "kvnode_snapshots_sent_total", &[], "Snapshots sent to other nodes"),
    metric(Counter, "kvnode_snapshot_keys_sent_total", &[], "Keys in the snapshots sent to other nodes"),
    metric(
        Counter,
        "kvnode_stale_reads_total",
        &["source"],
        "Stale reads by the source of the answer: local or remote replica, leader (linearizable), or none (failed)",
    ),
    metric(
        Counter,
        "kvnode_member_events_total",
        &["event"],
        "Membership events seen by this node: up, suspected, dead or left",
    ),
    metric(Counter, "kvnode_peer_messages_sent_total", &["kind"], "Messages to other nodes"),
    metric(Counter, "kvnode_peer_messages_received_total", &["kind"], "Messages from other nodes"),
    metric(Counter, "kvnode_peer_sent_bytes_total", &["kind"], "Bytes of messages to other nodes, encoded"),
    metric(Counter, "kvnode_peer_received_bytes_total", &[], "Bytes of frames from other nodes"),
    metric(
        Counter,
        "kvnode_trace_spans_total",
        &["outcome"],
        "Trace spans: exported to the collector, or dropped because it did not accept them in time",
    ),
    metric(
        Gauge,
        "kvnode_peer_round_trip_seconds",
        &["node"],
        "Smoothed round-trip time of pings to a member, 0 to itself",
    ),
    metric(
        Gauge,
        "kvnode_link_rate_bytes_per_second",
        &["node"],
        "The rate at which the link to a member has recently carried data",
    ),
    metric(Gauge, "kvnode_link_backlog_bytes", &["node"], "Bytes that wait to be delivered to a member"),
    metric(Counter, "kvnode_link_sent_bytes_total", &["node"], "Bytes sent to a member"),
    metric(
        Gauge,
        "kvnode_transfer_partitions",
        &["node"],
        "Partitions whose snapshots a member has yet to receive from this node",
    ),
    metric(
        Gauge,
        "kvnode_transfer_sent_bytes",
        &["node"],
        "Bytes of the running transfer to a member that were sent",
    ),
    metric(
        Gauge,
        "kvnode_transfer_remaining_bytes",
        &["node"],
        "Bytes of the running transfer to a member that are left",
    ),
    metric(
        Gauge,
        "kvnode_transfer_remaining_seconds",
        &["node"],
        "Estimated time until the transfer to a member ends; absent while it is unknown",
    ),
    metric(
        Gauge,
        "kvnode_transfer_outrun",
        &["node"],
        "1 if writes are faster than the transfer to a member",
    ),
    gauge(
        "etcd_server_has_leader",
        "1 if the collection of etcd's API has a quorum, and this node serves it",
    ),
    metric(
        Counter,
        "etcd_server_proposals_failed_total",
        &[],
        "Writes and transactions of any API that ended as not_done or unknown",
    ),
    etcd_name!(Histogram, "etcd_disk_wal_fsync_duration_seconds", "kvnode_disk_sync_duration_seconds"),
    etcd_name!(Gauge, "etcd_mvcc_db_total_size_in_bytes", "kvnode_memory_bytes"),
    etcd_name!(Gauge, "etcd_server_quota_backend_bytes", "kvnode_memory_limit_bytes"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_carry_the_prefix_and_the_suffix_of_their_kind() {
        for (i, m) in METRICS.iter().enumerate() {
            assert!(m.name.starts_with("kvnode_") || m.name.starts_with("etcd_"), "{}", m.name);
            assert!(METRICS.iter().skip(i + 1).all(|o| o.name != m.name), "{} is there twice", m.name);
            assert_eq!(m.kind == Counter, m.name.ends_with("_total"), "{}", m.name);
        }
    }

    #[test]
    fn the_alert_rules_and_the_grafana_dashboard_use_no_alias() {
        let texts = [
            include_str!("../../../../deploy/prometheus/alerts.yml"),
            include_str!("../../../../deploy/grafana/kvnode.json"),
        ];
        for text in texts {
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let used: Vec<&Metric> = words.filter_map(find).collect();
            assert!(!used.is_empty());
            assert_eq!(used.into_iter().find(|m| m.alias_of.is_some()), None);
        }
    }

    #[test]
    fn the_documentation_lists_every_metric_and_no_other() {
        let text = include_str!("../../../../docs/reference/metrics.md");
        let rows: Vec<&str> =
            text.lines().filter(|l| l.starts_with("| `kvnode_") || l.starts_with("| `etcd_")).collect();
        let expected: Vec<String> = METRICS
            .iter()
            .map(|m| {
                let labels: Vec<String> = m.labels.iter().map(|l| format!("`{l}`")).collect();
                format!("| `{}` | {} | {} | {} |", m.name, m.kind.name(), labels.join(", "), m.help)
                    .replace("|  |", "| |")
            })
            .collect();
        assert_eq!(
            rows,
            expected,
            "docs/reference/metrics.md must have these rows:\n{}",
            expected.join("\n")
        );
    }
}
