# Alert rules for kvnode. Tested by alerts_test.yml: promtool test rules alerts_test.yml
# They need Prometheus 2.42. An alert that may rest on one node's report has keep_firing_for, so that it outlasts a restart of that node.
# The labels namespace and job identify a ring. Every rule keeps both, so that one ring hides no other and Alertmanager can route by them.
groups:
  - name: kvnode
    rules:
      - alert: KvnodeDown
        expr: 'up{job="kvnode"} == 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is not responding'
          description: 'Check that the process is running. The ring keeps serving as long as it can tolerate the failure.'
      # Service discovery has no target for a node without an address, such as a pending pod, so KvnodeDown does not fire for it.
      - alert: KvnodeAllNodesGone
        expr: 'absent(up{job="kvnode"})'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus knows no node of the job {{ $labels.job }}'
          description: 'Check that the nodes or their pods exist, and that Prometheus scrapes them under this job name.'
      - alert: KvnodeFinding
        expr: 'max by (namespace, job, kind, severity) (kvnode_findings) > 0'
        for: 5m
        keep_firing_for: 10m
        annotations:
          summary: 'kvnode status has a finding: {{ $labels.kind }}'
          description: 'Run kvnode status, which says what to do. The series kvnode_findings shows at which nodes.'
      - alert: KvnodeNotReady
        expr: 'kvnode_ready == 0'
        for: 2m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is not ready'
          description: 'curl http://{{ $labels.instance }}/readyz?verbose shows the reason.'
      - alert: KvnodeNoNodeMayFail
        expr: 'min by (namespace, job) (kvnode_tolerated_failures) == 0 and max by (namespace, job) (kvnode_replication_factor) > 2'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The ring cannot tolerate a node failure'
          description: 'Add nodes, or wait if kvnode status shows that lost replicas are being replaced.'
      # A node that waits to join reports 0, and must not hide what the members see.
      - alert: KvnodeNoQuorum
        expr: 'min by (namespace, job) (kvnode_partitions_without_quorum unless kvnode_member == 0) > 0'
        for: 30s
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'Some keys can be neither read nor written'
          description: 'Partitions have lost their quorum: kvnode status names the missing nodes and says what to do.'
      - alert: KvnodeUnderReplicated
        expr: 'max by (namespace, job) (kvnode_partitions_under_replicated) > 0'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Some partitions remain under-replicated'
          description: 'kvnode status gives the reason: members that do not respond, are impaired, or have no room.'
      - alert: KvnodePartitionStuck
        expr: 'max by (namespace, job) (kvnode_partitions_stuck) > 0'
        for: 30s
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'A partition has pending entries and decides nothing'
          description: 'kvnode status names it and its leader. Check the links of the leader with kvnode members, and read its log.'
      - alert: KvnodeReplicaStopped
        expr: 'max by (namespace, job) (kvnode_replicas_failed) > 0'
        for: 1m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'A replica has stopped because an invariant was violated'
          description: 'kvnode status names its node. Report this with the log of that node, and restart it.'
      - alert: KvnodeMemberImpaired
        expr: 'max by (namespace, job, reason) (kvnode_members_impaired{reason!="disk_full"}) > 0'
        for: 1m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'A member cannot store what it is sent: {{ $labels.reason }}'
          description: 'kvnode status names it and says what to do. It does not count towards the failures that the ring tolerates.'
      - alert: KvnodeLinkRelayed
        expr: 'max by (namespace, job) (kvnode_links_relayed) > 0'
        for: 2m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The link between two members is broken, and a third relays their messages'
          description: 'kvnode status names both ends. Check the network and the firewalls between them.'
      - alert: KvnodeReplicasDoNotFit
        expr: 'max by (namespace, job) (kvnode_replicas_refused) > 0'
        for: 2m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Members have no room for replicas that they should hold'
          description: 'Add a node, raise --max-memory, free disk space or delete keys.'
      - alert: KvnodeTransferOutrun
        expr: 'kvnode_transfer_outrun > 0'
        for: 5m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Writes are faster than the transfer from {{ $labels.instance }} to {{ $labels.node }}'
          description: 'kvnode members --links at the sender shows the rate and the remainder. Write less until it has finished, or use a faster link.'
      - alert: KvnodeReplacementStuck
        expr: 'max by (namespace, job) (kvnode_replicas{state="incomplete"}) > 0'
        for: 10m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A new replica has not received its snapshot'
          description: 'A quorum of the other replicas must respond; check kvnode members.'
      - alert: KvnodeOperationsFail
        expr: 'sum by (namespace, job) (rate(kvnode_operations_total{outcome=~"not_done|unknown"}[5m])) > 0.01 * sum by (namespace, job) (rate(kvnode_operations_total[5m]))'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'More than 1 % of operations fail'
          description: 'kvnode_failures_total shows the reasons.'
      - alert: KvnodeSlow
        expr: 'histogram_quantile(0.99, sum by (namespace, job, le) (rate(kvnode_operation_duration_seconds_bucket[5m]))) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'p99 latency is above 0.5 s'
          description: 'Compare kvnode_peer_round_trip_seconds and kvnode_operations_waiting across the nodes.'
      - alert: KvnodeMemoryNearlyFull
        expr: 'kvnode_memory_data_free_bytes < 0.15 * kvnode_memory_data_limit_bytes'
        for: 5m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has used 85 % of its memory for data'
          description: 'Add nodes, raise --max-memory, or delete keys; at 100 % writes are refused.'
      # The second half covers a scrape without a login, and collections that have no series of their own.
      - alert: KvnodeCollectionNearQuota
        expr: >-
          max by (namespace, job, collection) (kvnode_collection_data_bytes / kvnode_collection_quota_bytes) > 0.85
          or on (namespace, job) max by (namespace, job) (kvnode_collections_quota_used_ratio) > 0.85
        for: 5m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ with $labels.collection }}The collection {{ printf "%q" . }}{{ else }}A collection{{ end }} has used 85 % of its quota'
          description: 'kvnode collection list shows the sizes. Delete keys, or raise the limit with kvnode collection quota.'
      - alert: KvnodeCollectionAtQuota
        expr: >-
          max by (namespace, job, collection) (kvnode_collection_data_bytes / kvnode_collection_quota_bytes) >= 1
          or on (namespace, job) max by (namespace, job) (kvnode_collections_quota_used_ratio) >= 1
        for: 1m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ with $labels.collection }}The collection {{ printf "%q" . }}{{ else }}A collection{{ end }} has reached its quota, and refuses writes that add data'
          description: 'kvnode collection list shows the sizes. Delete keys, or raise the limit with kvnode collection quota. Other collections are not affected.'
      - alert: KvnodeForeignRing
        expr: 'max by (namespace, job) (kvnode_foreign_ring) > 0'
        for: 1m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'Split brain: another ring responds at an address of this ring'
          description: 'Decide which ring to keep; see kvnode dissolve --help.'
      - alert: KvnodeViewsDisagree
        expr: 'max by (namespace, job) (kvnode_partitions_misplaced) > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Some partitions do not reach their target placement'
          description: 'This suggests a partial network partition: compare the output of kvnode ring on several nodes.'
      - alert: KvnodeMembersFlap
        expr: 'sum by (namespace, job) (increase(kvnode_member_events_total{event="suspected"}[15m])) > 10'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Members are flapping between alive and suspected'
          description: 'The network or the machines are too slow for --suspect-after; fix them or raise it.'
      - alert: KvnodeSpansDropped
        expr: 'sum by (namespace, job, instance) (rate(kvnode_trace_spans_total{outcome="dropped"}[5m])) > 0'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is dropping trace spans'
          description: 'The collector does not accept them: check the log of the node, --otlp-endpoint and --trace-ratio. Operations are not affected.'
      - alert: KvnodeDiskFull
        expr: 'kvnode_disk_full == 1'
        for: 1m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has a nearly full disk'
          description: 'Free space on the volume of its data directory, or enlarge it. Writes are refused unless the members with space are a quorum.'
      - alert: KvnodeDiskNearlyFull
        expr: 'kvnode_disk_free_bytes < kvnode_disk_used_bytes and kvnode_durable == 1'
        for: 5m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has less free disk space than its log takes'
          description: 'Free space on the volume of its data directory, or enlarge it, before writes are refused.'
      - alert: KvnodeDiskSlow
        expr: 'histogram_quantile(0.99, rate(kvnode_disk_sync_duration_seconds_bucket[5m])) > 0.1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The p99 sync latency of {{ $labels.instance }} is above 0.1 s'
          description: 'Writes wait for syncs. Move other load off the disk, or use a faster one.'
      - alert: KvnodeMemberAbsent
        expr: 'max by (namespace, job) (kvnode_members_absent) > 0'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A durable member is down'
          description: 'kvnode status names it. Start it, or run kvnode remove if it is gone for good.'
      - alert: KvnodeNotDurable
        expr: 'max by (namespace, job) (kvnode_partitions_volatile) > 0 and max by (namespace, job) (kvnode_members_durable) > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'A restart of all nodes can lose writes, although some nodes are durable'
          description: 'Memory-only members are a quorum of some partitions. Start more nodes with --data-dir.'
      - alert: KvnodeHostDead
        expr: 'max by (namespace, job) (kvnode_hosts_dead) > 0'
        for: 2m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The agent of a host sends no heartbeats'
          description: 'Its services have left DNS. Run kvnode hosts, and start the host or its agent. If it is gone for good, remove it with agent/force-leave.'
      - alert: KvnodeReplicasDamaged
        expr: 'kvnode_partitions_damaged > 0'
        for: 1m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has damaged snapshots on its disk'
          description: 'Other members refill the replicas if they have a quorum. Check the disk.'
      # The time is stored in the ring. The range covers a node that is starting, and a new ring that replaces a lost one.
      - alert: KvnodeBackupOld
        expr: 'time() - (max by (namespace, job) (max_over_time(kvnode_backup_last_success_timestamp_seconds[7d])) > 0) > 26 * 3600'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The last successful backup is more than 26 hours old'
          description: 'Read the log of the backup job, or run kvnode backup to see why it fails.'
      # A node that is cut off does not hear of new deltas, so the lowest figure counts. It is 0 at a node that knows of no backup.
      - alert: KvnodeBackupBehind
        expr: 'min by (namespace, job) ((kvnode_backup_unsaved_seconds > 0) and kvnode_backup_continuous == 1) > 60'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'A disaster would lose the writes of the last {{ $value | humanizeDuration }}'
          description: 'Run kvnode status, which says why. A delta needs the destination, and a quorum in every partition.'
      # An idle source shows once a minute that it is alive. A node that is cut off does not hear of new points, so the lowest figure counts.
      - alert: KvnodeStandbyBehind
        expr: 'min by (namespace, job) (kvnode_standby_lag_seconds and kvnode_standby == 1) > 180'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A promotion of the standby would lose the writes of the last {{ $value | humanizeDuration }}'
          description: 'Run kvnode status at the standby, which says why.'
      # The time is 0 on a node without TLS.
      - alert: KvnodeCertificateExpiresSoon
        expr: '(kvnode_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400'
        for: 10m
        keep_firing_for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within two weeks'
          description: 'Renew it, as with kvnode certs; nodes reload the files by themselves. No new connection succeeds with an expired certificate.'
      - alert: KvnodeCertificateExpiresNow
        expr: '(kvnode_certificate_expiry_timestamp_seconds > 0) - time() < 86400'
        for: 10m
        keep_firing_for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within a day, or has expired'
          description: 'Renew it, as with kvnode certs; nodes reload the files by themselves. No new connection succeeds with an expired certificate.'
