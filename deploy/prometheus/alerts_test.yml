# promtool test rules alerts_test.yml: every alert stays silent when all is well and fires when it is not.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: all is well
    interval: 1m
    input_series:
      - series: 'up{job="kvnode",instance="a"}'
        values: '1x40'
      - series: 'kvnode_findings{instance="a",job="kvnode",kind="login_missing",severity="warning"}'
        values: '0x27 1 1 1 0x10'
      - series: 'kvnode_ready{instance="a",job="kvnode"}'
        values: '1x40'
      - series: 'kvnode_tolerated_failures{instance="a",job="kvnode"}'
        values: '1x40'
      - series: 'kvnode_replication_factor{instance="a",job="kvnode"}'
        values: '3x40'
      - series: 'kvnode_partitions_under_replicated{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_partitions_without_quorum{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_replicas{instance="a",job="kvnode",state="incomplete"}'
        values: '0x40'
      - series: 'kvnode_operations_total{instance="a",job="kvnode",operation="get",outcome="done"}'
        values: '0+60x40'
      - series: 'kvnode_operations_total{instance="a",job="kvnode",operation="get",outcome="unknown"}'
        values: '0x40'
      - series: 'kvnode_operation_duration_seconds_bucket{instance="a",job="kvnode",operation="get",le="0.5"}'
        values: '0+60x40'
      - series: 'kvnode_operation_duration_seconds_bucket{instance="a",job="kvnode",operation="get",le="+Inf"}'
        values: '0+60x40'
      - series: 'kvnode_memory_data_free_bytes{instance="a",job="kvnode"}'
        values: '50x40'
      - series: 'kvnode_memory_data_limit_bytes{instance="a",job="kvnode"}'
        values: '100x40'
      - series: 'kvnode_foreign_ring{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_partitions_misplaced{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_member_events_total{instance="a",job="kvnode",event="suspected"}'
        values: '1x40'
      - series: 'kvnode_trace_spans_total{instance="a",job="kvnode",outcome="exported"}'
        values: '0+60x40'
      - series: 'kvnode_trace_spans_total{instance="a",job="kvnode",outcome="dropped"}'
        values: '7x40'
      - series: 'kvnode_disk_full{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_disk_free_bytes{instance="a",job="kvnode"}'
        values: '900x40'
      - series: 'kvnode_disk_used_bytes{instance="a",job="kvnode"}'
        values: '100x40'
      - series: 'kvnode_durable{instance="a",job="kvnode"}'
        values: '1x40'
      - series: 'kvnode_disk_sync_duration_seconds_bucket{instance="a",job="kvnode",le="0.1"}'
        values: '0+60x40'
      - series: 'kvnode_disk_sync_duration_seconds_bucket{instance="a",job="kvnode",le="0.25"}'
        values: '0+60x40'
      - series: 'kvnode_disk_sync_duration_seconds_bucket{instance="a",job="kvnode",le="+Inf"}'
        values: '0+60x40'
      - series: 'kvnode_members_absent{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_partitions_volatile{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_members_durable{instance="a",job="kvnode"}'
        values: '3x40'
      - series: 'kvnode_partitions_damaged{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_partitions_stuck{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_replicas_failed{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_members_impaired{instance="a",job="kvnode",reason="disk_gone"}'
        values: '0x40'
      - series: 'kvnode_links_relayed{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_replicas_refused{instance="a",job="kvnode"}'
        values: '0x40'
      - series: 'kvnode_certificate_expiry_timestamp_seconds{instance="a",job="kvnode",certificate="node"}'
        values: '1296000x40'
      - series: 'kvnode_certificate_expiry_timestamp_seconds{instance="without-tls",job="kvnode",certificate="node"}'
        values: '0x40'
      - series: 'kvnode_collection_data_bytes{instance="a",job="kvnode",collection="blue"}'
        values: '80x40'
      - series: 'kvnode_collection_quota_bytes{instance="a",job="kvnode",collection="blue"}'
        values: '100x40'
      - series: 'kvnode_collection_data_bytes{instance="a",job="kvnode",collection="without-quota"}'
        values: '900x40'
      - series: 'kvnode_collections_quota_used_ratio{instance="a",job="kvnode"}'
        values: '0.8x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: KvnodeCollectionNearQuota
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeCollectionAtQuota
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeCertificateExpiresSoon
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeCertificateExpiresNow
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodePartitionStuck
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeReplicaStopped
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeMemberImpaired
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeLinkRelayed
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeReplicasDoNotFit
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeReplicasDamaged
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeNotDurable
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeMemberAbsent
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeDiskSlow
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeDiskNearlyFull
        exp_alerts: []
      - eval_time: 30m
        alertname: KvnodeDiskFull
        exp_alerts: []
      - alertname: KvnodeSpansDropped
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeDown
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeAllNodesGone
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeNotReady
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeNoNodeMayFail
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeNoQuorum
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeUnderReplicated
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeReplacementStuck
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeOperationsFail
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeSlow
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeMemoryNearlyFull
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeForeignRing
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeViewsDisagree
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeMembersFlap
        eval_time: 30m
        exp_alerts: []
      - alertname: KvnodeFinding
        eval_time: 30m
        exp_alerts: []
  - name: KvnodeFinding fires, also while the node that reports it restarts
    interval: 1m
    input_series:
      - series: 'kvnode_findings{instance="a",job="kvnode",kind="login_missing",severity="warning"}'
        values: '1x9 stale _x3 0 1x5'
    alert_rule_test:
      - alertname: KvnodeFinding
        eval_time: 14m
        exp_alerts:
          - exp_labels:
              job: kvnode
              kind: login_missing
              severity: warning
            exp_annotations:
              summary: 'kvnode status has a finding: login_missing'
              description: 'Run kvnode status, which says what to do. The series kvnode_findings shows at which nodes.'
  - name: KvnodeDown fires
    interval: 1m
    input_series:
      - series: 'up{job="kvnode",instance="a"}'
        values: '1x4 0x10'
    alert_rule_test:
      - alertname: KvnodeDown
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              instance: a
              job: kvnode
              severity: critical
            exp_annotations:
              summary: 'a is not responding'
              description: 'Check that the process is running. The ring keeps serving as long as it can tolerate the failure.'
  - name: KvnodeAllNodesGone fires
    interval: 1m
    input_series:
      - series: 'up{job="kvnode",instance="a"}'
        values: '1x4 stale'
      - series: 'up{job="other",instance="b"}'
        values: '1x15'
    alert_rule_test:
      - alertname: KvnodeAllNodesGone
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: critical
            exp_annotations:
              summary: 'Prometheus knows no node of the job kvnode'
              description: 'Check that the nodes or their pods exist, and that Prometheus scrapes them under this job name.'
  - name: a healthy ring with the same job name in another namespace hides no alert
    interval: 1m
    input_series:
      - series: 'kvnode_partitions_without_quorum{instance="a",job="kvnode",namespace="broken"}'
        values: '3x15'
      - series: 'kvnode_partitions_without_quorum{instance="b",job="kvnode",namespace="healthy"}'
        values: '0x15'
      - series: 'kvnode_tolerated_failures{instance="a",job="kvnode",namespace="broken"}'
        values: '0x15'
      - series: 'kvnode_tolerated_failures{instance="b",job="kvnode",namespace="healthy"}'
        values: '1x15'
      - series: 'kvnode_replication_factor{instance="a",job="kvnode",namespace="broken"}'
        values: '3x15'
      - series: 'kvnode_replication_factor{instance="b",job="kvnode",namespace="healthy"}'
        values: '3x15'
    promql_expr_test:
      - expr: 'count by (alertname, namespace) (ALERTS{alertstate="firing",namespace!=""})'
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KvnodeNoQuorum",namespace="broken"}', value: 1}
          - {labels: '{alertname="KvnodeNoNodeMayFail",namespace="broken"}', value: 1}
  - name: KvnodeNotReady fires
    interval: 1m
    input_series:
      - series: 'kvnode_ready{instance="a",job="kvnode"}'
        values: '0x15'
    alert_rule_test:
      - alertname: KvnodeNotReady
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              instance: a
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'a is not ready'
              description: 'curl http://a/readyz?verbose shows the reason.'
  - name: KvnodeNoNodeMayFail fires
    interval: 1m
    input_series:
      - series: 'kvnode_tolerated_failures{instance="a",job="kvnode"}'
        values: '0x15'
      - series: 'kvnode_tolerated_failures{instance="b",job="kvnode"}'
        values: '1x15'
      - series: 'kvnode_replication_factor{instance="a",job="kvnode"}'
        values: '3x15'
    alert_rule_test:
      - alertname: KvnodeNoNodeMayFail
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'The ring cannot tolerate a node failure'
              description: 'Add nodes, or wait if kvnode status shows that lost replicas are being replaced.'
  - name: KvnodeUnderReplicated fires
    interval: 1m
    input_series:
      - series: 'kvnode_partitions_under_replicated{instance="a",job="kvnode"}'
        values: '2x15'
    alert_rule_test:
      - alertname: KvnodeUnderReplicated
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: critical
            exp_annotations:
              summary: 'Some partitions remain under-replicated'
              description: 'kvnode status gives the reason: members that do not respond, are impaired, or have no room.'
  - name: KvnodeReplacementStuck fires
    interval: 1m
    input_series:
      - series: 'kvnode_replicas{instance="a",job="kvnode",state="incomplete"}'
        values: '1x30'
    alert_rule_test:
      - alertname: KvnodeReplacementStuck
        eval_time: 20m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'A new replica has not received its snapshot'
              description: 'A quorum of the other replicas must respond; check kvnode members.'
  - name: KvnodeOperationsFail fires
    interval: 1m
    input_series:
      - series: 'kvnode_operations_total{instance="a",job="kvnode",operation="get",outcome="done"}'
        values: '0+60x30'
      - series: 'kvnode_operations_total{instance="a",job="kvnode",operation="get",outcome="unknown"}'
        values: '0+6x30'
    alert_rule_test:
      - alertname: KvnodeOperationsFail
        eval_time: 20m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: critical
            exp_annotations:
              summary: 'More than 1 % of operations fail'
              description: 'kvnode_failures_total shows the reasons.'
  - name: KvnodeSlow fires
    interval: 1m
    input_series:
      - series: 'kvnode_operation_duration_seconds_bucket{instance="a",job="kvnode",operation="get",le="0.5"}'
        values: '0+1x40'
      - series: 'kvnode_operation_duration_seconds_bucket{instance="a",job="kvnode",operation="get",le="1"}'
        values: '0+60x40'
      - series: 'kvnode_operation_duration_seconds_bucket{instance="a",job="kvnode",operation="get",le="+Inf"}'
        values: '0+60x40'
    alert_rule_test:
      - alertname: KvnodeSlow
        eval_time: 30m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'p99 latency is above 0.5 s'
              description: 'Compare kvnode_peer_round_trip_seconds and kvnode_operations_waiting across the nodes.'
  - name: KvnodeMemoryNearlyFull fires
    interval: 1m
    input_series:
      - series: 'kvnode_memory_data_free_bytes{instance="a",job="kvnode"}'
        values: '10x15'
      - series: 'kvnode_memory_data_limit_bytes{instance="a",job="kvnode"}'
        values: '100x15'
    alert_rule_test:
      - alertname: KvnodeMemoryNearlyFull
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              instance: a
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'a has used 85 % of its memory for data'
              description: 'Add nodes, raise --max-memory, or delete keys; at 100 % writes are refused.'
  - name: KvnodeForeignRing fires
    interval: 1m
    input_series:
      - series: 'kvnode_foreign_ring{instance="a",job="kvnode"}'
        values: '1x15'
    alert_rule_test:
      - alertname: KvnodeForeignRing
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: critical
            exp_annotations:
              summary: 'Split brain: another ring responds at an address of this ring'
              description: 'Decide which ring to keep; see kvnode dissolve --help.'
  - name: KvnodeViewsDisagree fires
    interval: 1m
    input_series:
      - series: 'kvnode_partitions_misplaced{instance="a",job="kvnode"}'
        values: '1x15'
    alert_rule_test:
      - alertname: KvnodeViewsDisagree
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'Some partitions do not reach their target placement'
              description: 'This suggests a partial network partition: compare the output of kvnode ring on several nodes.'
  - name: KvnodeMembersFlap fires
    interval: 1m
    input_series:
      - series: 'kvnode_member_events_total{instance="a",job="kvnode",event="suspected"}'
        values: '0+1x40'
    alert_rule_test:
      - alertname: KvnodeMembersFlap
        eval_time: 30m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'Members are flapping between alive and suspected'
              description: 'The network or the machines are too slow for --suspect-after; fix them or raise it.'
  - name: KvnodeSpansDropped fires
    interval: 1m
    input_series:
      - series: 'kvnode_trace_spans_total{instance="a",job="kvnode",outcome="dropped"}'
        values: '0+60x40'
    alert_rule_test:
      - alertname: KvnodeSpansDropped
        eval_time: 30m
        exp_alerts:
          - exp_labels:
              instance: a
              job: kvnode
              severity: warning
            exp_annotations:
              summary: 'a is dropping trace spans'
              description: 'The collector does not accept them: check the log of the node, --otlp-endpoint and --trace-ratio. Operations are not affected.'
  - name: KvnodeNoQuorum fires
    interval: 1m
    input_series:
      - series: 'kvnode_partitions_without_quorum{instance="joining",job="kvnode"}'
        values: '0x15'
      - series: 'kvnode_member{instance="joining",job="kvnode"}'
        values: '0x15'
      - series: 'kvnode_partitions_without_quorum{instance="a",job="kvnode"}'
        values: '3x15'
      - series: 'kvnode_partitions_without_quorum{instance="b",job="kvnode"}'
        values: '2x15'
    alert_rule_test:
      - alertname: KvnodeNoQuorum
        eval_time: 10m
        exp_alerts:
          - exp_labels:
              job: kvnode
              severity: critical
            exp_annotations:
              summary: 'Some keys can be neither read nor written'
              description: 'Partitions have lost their quorum: kvnode status names the missing nodes and says what to do.'
  - name: KvnodeDiskFull fires
    interval: 1m
    input_series:
      - series: 'kvnode_disk_full{instance="a",job="kvnode"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: KvnodeDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: kvnode, instance: a}
            exp_annotations:
              summary: 'a has a nearly full disk'
              description: 'Free space on the volume of its data directory, or enlarge it. Writes are refused unless the members with space are a quorum.'
  - name: KvnodeDiskNearlyFull fires
    interval: 1m
    input_series:
      - series: 'kvnode_disk_free_bytes{instance="a",job="kvnode"}'
        values: '50x40'
      - series: 'kvnode_disk_used_bytes{instance="a",job="kvnode"}'
        values: '100x40'
      - series: 'kvnode_durable{instance="a",job="kvnode"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: KvnodeDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode, instance: a}
            exp_annotations:
              summary: 'a has less free disk space than its log takes'
              description: 'Free space on the volume of its data directory, or enlarge it, before writes are refused.'
  - name: KvnodeDiskSlow fires
    interval: 1m
    input_series:
      - series: 'kvnode_disk_sync_duration_seconds_bucket{instance="a",job="kvnode",le="0.1"}'
        values: '0+30x40'
      - series: 'kvnode_disk_sync_duration_seconds_bucket{instance="a",job="kvnode",le="0.25"}'
        values: '0+60x40'
      - series: 'kvnode_disk_sync_duration_seconds_bucket{instance="a",job="kvnode",le="+Inf"}'
        values: '0+60x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: KvnodeDiskSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode, instance: a}
            exp_annotations:
              summary: 'The p99 sync latency of a is above 0.1 s'
              description: 'Writes wait for syncs. Move other load off the disk, or use a faster one.'
  - name: KvnodeMemberAbsent fires
    interval: 1m
    input_series:
      - series: 'kvnode_members_absent{instance="a",job="kvnode"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: KvnodeMemberAbsent
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'A durable member is down'
              description: 'kvnode status names it. Start it, or run kvnode remove if it is gone for good.'
  - name: KvnodeNotDurable fires
    interval: 1m
    input_series:
      - series: 'kvnode_partitions_volatile{instance="a",job="kvnode"}'
        values: '1024x40'
      - series: 'kvnode_members_durable{instance="a",job="kvnode"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: KvnodeNotDurable
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'A restart of all nodes can lose writes, although some nodes are durable'
              description: 'Memory-only members are a quorum of some partitions. Start more nodes with --data-dir.'
  - name: KvnodeHostDead fires once for a ring, also while a node restarts
    interval: 1m
    input_series:
      - series: 'kvnode_hosts_dead{instance="a",job="kvnode"}'
        values: '0 1 0 1 1 1 1'
      - series: 'kvnode_hosts_dead{instance="b",job="kvnode"}'
        values: '0 1 0 1 1 0 1'
    alert_rule_test:
      - eval_time: 4m
        alertname: KvnodeHostDead
        exp_alerts: []
      - eval_time: 6m
        alertname: KvnodeHostDead
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'The agent of a host sends no heartbeats'
              description: 'Its services have left DNS. Run kvnode hosts, and start the host or its agent. If it is gone for good, remove it with agent/force-leave.'
  - name: KvnodeReplicasDamaged fires
    interval: 1m
    input_series:
      - series: 'kvnode_partitions_damaged{instance="a",job="kvnode"}'
        values: '2x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: KvnodeReplicasDamaged
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode, instance: a}
            exp_annotations:
              summary: 'a has damaged snapshots on its disk'
              description: 'Other members refill the replicas if they have a quorum. Check the disk.'
  - name: KvnodeBackupOld fires, also after the node that took the backup has restarted
    interval: 1h
    input_series:
      - series: 'kvnode_backup_last_success_timestamp_seconds{instance="a",job="kvnode"}'
        values: '0 3600 3600 0x26'
      - series: 'kvnode_backup_last_success_timestamp_seconds{instance="b",job="without backups"}'
        values: '0x29'
    alert_rule_test:
      - eval_time: 26h
        alertname: KvnodeBackupOld
        exp_alerts: []
      - eval_time: 28h
        alertname: KvnodeBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'The last successful backup is more than 26 hours old'
              description: 'Read the log of the backup job, or run kvnode backup to see why it fails.'
  - name: KvnodeBackupBehind fires only for a continuous backup that is behind at every node that knows of it
    interval: 1m
    input_series:
      - series: 'kvnode_backup_unsaved_seconds{instance="a",job="kvnode"}'
        values: '8 8 8 8 8+60x6'
      - series: 'kvnode_backup_continuous{instance="a",job="kvnode"}'
        values: '1x10'
      - series: 'kvnode_backup_unsaved_seconds{instance="cut off",job="kvnode"}'
        values: '8+60x10'
      - series: 'kvnode_backup_continuous{instance="cut off",job="kvnode"}'
        values: '1x10'
      - series: 'kvnode_backup_unsaved_seconds{instance="starting",job="kvnode"}'
        values: '0x10'
      - series: 'kvnode_backup_continuous{instance="starting",job="kvnode"}'
        values: '1x10'
      - series: 'kvnode_backup_unsaved_seconds{instance="b",job="full backups only"}'
        values: '8+60x10'
      - series: 'kvnode_backup_continuous{instance="b",job="full backups only"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 6m
        alertname: KvnodeBackupBehind
        exp_alerts: []
      - eval_time: 8m
        alertname: KvnodeBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'A disaster would lose the writes of the last 4m 8s'
              description: 'Run kvnode status, which says why. A delta needs the destination, and a quorum in every partition.'
  - name: KvnodeStandbyBehind fires only for a standby that is behind at every node
    interval: 1m
    input_series:
      - series: 'kvnode_standby_lag_seconds{instance="a",job="kvnode"}'
        values: '60 60 60 60 60+60x10'
      - series: 'kvnode_standby{instance="a",job="kvnode"}'
        values: '1x14'
      - series: 'kvnode_standby_lag_seconds{instance="cut off",job="kvnode"}'
        values: '60+60x14'
      - series: 'kvnode_standby{instance="cut off",job="kvnode"}'
        values: '1x14'
      - series: 'kvnode_standby_lag_seconds{instance="starting",job="kvnode"}'
        values: '0x14'
      - series: 'kvnode_standby{instance="starting",job="kvnode"}'
        values: '0x14'
    alert_rule_test:
      - eval_time: 11m
        alertname: KvnodeStandbyBehind
        exp_alerts: []
      - eval_time: 12m
        alertname: KvnodeStandbyBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'A promotion of the standby would lose the writes of the last 9m 0s'
              description: 'Run kvnode status at the standby, which says why.'
  - name: KvnodePartitionStuck fires
    interval: 1m
    input_series:
      - series: 'kvnode_partitions_stuck{instance="a",job="kvnode"}'
        values: '1x15'
      - series: 'kvnode_partitions_stuck{instance="b",job="kvnode"}'
        values: '0x15'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvnodePartitionStuck
        exp_alerts:
          - exp_labels: {severity: critical, job: kvnode}
            exp_annotations:
              summary: 'A partition has pending entries and decides nothing'
              description: 'kvnode status names it and its leader. Check the links of the leader with kvnode members, and read its log.'
  - name: KvnodeReplicaStopped fires
    interval: 1m
    input_series:
      - series: 'kvnode_replicas_failed{instance="a",job="kvnode"}'
        values: '1x15'
      - series: 'kvnode_replicas_failed{instance="b",job="kvnode"}'
        values: '0x15'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvnodeReplicaStopped
        exp_alerts:
          - exp_labels: {severity: critical, job: kvnode}
            exp_annotations:
              summary: 'A replica has stopped because an invariant was violated'
              description: 'kvnode status names its node. Report this with the log of that node, and restart it.'
  - name: KvnodeMemberImpaired fires
    interval: 1m
    input_series:
      - series: 'kvnode_members_impaired{instance="a",job="kvnode",reason="disk_gone"}'
        values: '1x15'
      - series: 'kvnode_members_impaired{instance="b",job="kvnode",reason="disk_gone"}'
        values: '0x15'
      - series: 'kvnode_members_impaired{instance="a",job="kvnode",reason="disk_full"}'
        values: '1x15'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvnodeMemberImpaired
        exp_alerts:
          - exp_labels: {severity: critical, job: kvnode, reason: disk_gone}
            exp_annotations:
              summary: 'A member cannot store what it is sent: disk_gone'
              description: 'kvnode status names it and says what to do. It does not count towards the failures that the ring tolerates.'
  - name: KvnodeLinkRelayed fires
    interval: 1m
    input_series:
      - series: 'kvnode_links_relayed{instance="a",job="kvnode"}'
        values: '1x15'
      - series: 'kvnode_links_relayed{instance="b",job="kvnode"}'
        values: '0x15'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvnodeLinkRelayed
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'The link between two members is broken, and a third relays their messages'
              description: 'kvnode status names both ends. Check the network and the firewalls between them.'
  - name: KvnodeReplicasDoNotFit fires
    interval: 1m
    input_series:
      - series: 'kvnode_replicas_refused{instance="a",job="kvnode"}'
        values: '1x15'
      - series: 'kvnode_replicas_refused{instance="b",job="kvnode"}'
        values: '0x15'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvnodeReplicasDoNotFit
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode}
            exp_annotations:
              summary: 'Members have no room for replicas that they should hold'
              description: 'Add a node, raise --max-memory, free disk space or delete keys.'
  - name: KvnodeTransferOutrun fires, except after a burst of writes
    interval: 1m
    input_series:
      - series: 'kvnode_transfer_outrun{instance="a",job="kvnode",node="b"}'
        values: '1x2 0x3 1x10'
    alert_rule_test:
      - eval_time: 6m
        alertname: KvnodeTransferOutrun
        exp_alerts: []
      - eval_time: 15m
        alertname: KvnodeTransferOutrun
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode, instance: a, node: b}
            exp_annotations:
              summary: 'Writes are faster than the transfer from a to b'
              description: 'kvnode members --links at the sender shows the rate and the remainder. Write less until it has finished, or use a faster link.'
  - name: KvnodeCertificateExpiresSoon fires, except for a renewed certificate
    interval: 1m
    input_series:
      - series: 'kvnode_certificate_expiry_timestamp_seconds{instance="a",job="kvnode",certificate="node"}'
        values: '1123200x30'
      - series: 'kvnode_certificate_expiry_timestamp_seconds{instance="b",job="kvnode",certificate="node"}'
        values: '1123200x12 7776000x17'
    alert_rule_test:
      - eval_time: 25m
        alertname: KvnodeCertificateExpiresSoon
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode, instance: a, certificate: node}
            exp_annotations:
              summary: 'The node certificate of a expires within two weeks'
              description: 'Renew it, as with kvnode certs; nodes reload the files by themselves. No new connection succeeds with an expired certificate.'
  - name: KvnodeCertificateExpiresNow fires, except for a renewed certificate
    interval: 1m
    input_series:
      - series: 'kvnode_certificate_expiry_timestamp_seconds{instance="a",job="kvnode",certificate="node"}'
        values: '600x30'
      - series: 'kvnode_certificate_expiry_timestamp_seconds{instance="b",job="kvnode",certificate="node"}'
        values: '600x12 1123200x17'
    alert_rule_test:
      - eval_time: 25m
        alertname: KvnodeCertificateExpiresNow
        exp_alerts:
          - exp_labels: {severity: critical, job: kvnode, instance: a, certificate: node}
            exp_annotations:
              summary: 'The node certificate of a expires within a day, or has expired'
              description: 'Renew it, as with kvnode certs; nodes reload the files by themselves. No new connection succeeds with an expired certificate.'
  - name: KvnodeCollectionNearQuota fires once across a change of leader, and without a name if there is none
    interval: 1m
    input_series:
      - series: 'kvnode_collection_data_bytes{instance="a",job="kvnode",collection="blue"}'
        values: '90x8 stale'
      - series: 'kvnode_collection_quota_bytes{instance="a",job="kvnode",collection="blue"}'
        values: '100x8 stale'
      - series: 'kvnode_collection_data_bytes{instance="b",job="kvnode",collection="blue"}'
        values: '_x9 90x6'
      - series: 'kvnode_collection_quota_bytes{instance="b",job="kvnode",collection="blue"}'
        values: '_x9 100x6'
      - series: 'kvnode_collections_quota_used_ratio{instance="b",job="kvnode"}'
        values: '0.9x15'
      - series: 'kvnode_collections_quota_used_ratio{instance="c",job="no-login"}'
        values: '0.9x15'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvnodeCollectionNearQuota
        exp_alerts:
          - exp_labels: {severity: warning, job: kvnode, collection: blue}
            exp_annotations:
              summary: 'The collection "blue" has used 85 % of its quota'
              description: 'kvnode collection list shows the sizes. Delete keys, or raise the limit with kvnode collection quota.'
          - exp_labels: {severity: warning, job: no-login}
            exp_annotations:
              summary: 'A collection has used 85 % of its quota'
              description: 'kvnode collection list shows the sizes. Delete keys, or raise the limit with kvnode collection quota.'
  - name: KvnodeCollectionAtQuota fires once across a change of leader, and without a name if there is none
    interval: 1m
    input_series:
      - series: 'kvnode_collection_data_bytes{instance="a",job="kvnode",collection="blue"}'
        values: '100x8 stale'
      - series: 'kvnode_collection_quota_bytes{instance="a",job="kvnode",collection="blue"}'
        values: '100x8 stale'
      - series: 'kvnode_collection_data_bytes{instance="b",job="kvnode",collection="blue"}'
        values: '_x9 100x6'
      - series: 'kvnode_collection_quota_bytes{instance="b",job="kvnode",collection="blue"}'
        values: '_x9 100x6'
      - series: 'kvnode_collections_quota_used_ratio{instance="b",job="kvnode"}'
        values: '1.0x15'
      - series: 'kvnode_collections_quota_used_ratio{instance="c",job="no-login"}'
        values: '1.0x15'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvnodeCollectionAtQuota
        exp_alerts:
          - exp_labels: {severity: critical, job: kvnode, collection: blue}
            exp_annotations:
              summary: 'The collection "blue" has reached its quota, and refuses writes that add data'
              description: 'kvnode collection list shows the sizes. Delete keys, or raise the limit with kvnode collection quota. Other collections are not affected.'
          - exp_labels: {severity: critical, job: no-login}
            exp_annotations:
              summary: 'A collection has reached its quota, and refuses writes that add data'
              description: 'kvnode collection list shows the sizes. Delete keys, or raise the limit with kvnode collection quota. Other collections are not affected.'
