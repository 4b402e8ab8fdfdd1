# Alert rules for Prometheus. docs/reference/monitoring.md says what to do about each.
#
# It is enough to scrape load balancers. Targets with the same labels `job` and `cluster` are one
# cluster, and each alert has these labels.
groups:
  - name: store
    rules:
      # `up` of the targets in the job `store`, and of all others that were once seen to be a store node.
      - record: store:up
        expr: >-
          up{job="store"}
          or (up and on (job, instance) (store_ready or last_over_time(store:up[1h])))

      # Also for the findings "no-answer", "no-cluster" and "no-leader".
      - alert: StoreNotServing
        expr: >-
          (group by (job, cluster) (store:up) unless on (job, cluster) store_ready == 1)
          or absent(store:up)
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: No node in the cluster is serving clients.

      - alert: StoreWritesRefused
        expr: max by (job, cluster) (store_finding{id="writes-refused"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: The cluster refuses writes, because its servers cannot write their logs.

      - alert: StoreWritesStalled
        expr: max by (job, cluster) (store_finding{id="writes-stalled"}) > 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: The cluster has a leader, but commits no writes.

      - alert: StoreFull
        expr: max by (job, cluster) (store_finding{id="store-full"}) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The memory limit has been reached, and writes are being rejected.

      - alert: StoreDataDisagree
        expr: >-
          max by (job, cluster) (
            store_finding{id="data-disagree"} > 0
            or increase(store_integrity_disagreements_total[1h]) > 0
          )
        labels: { severity: critical }
        annotations:
          summary: The servers hold different data, and no majority agrees.

      - alert: StoreRivalStopped
        expr: max by (job, cluster) (store_finding{id="rival-stopped"}) > 0
        labels: { severity: critical }
        annotations:
          summary: A recovery split the cluster. The stopped side may hold writes that are missing from this one.

      - alert: StoreServerTrouble
        # The finding "server-trouble", with the name of the problem.
        expr: max by (job, cluster, server, trouble) (store_lb_server_trouble) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.server }} has a problem: {{ $labels.trouble }}."

      - alert: StoreCertificateExpired
        expr: max by (job, cluster, node) (store_node_finding{id="certificate-expired"})
        labels: { severity: critical }
        annotations:
          summary: "A certificate of {{ $labels.node }} has expired."

      # Also for the finding "backup-old".
      - alert: StoreBackupOld
        expr: >-
          time() - max by (job, cluster) (store_backup_last_success_timestamp_seconds)
          > 2 * max by (job, cluster) (store_backup_interval_seconds)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The newest backup is older than twice the backup interval.

      - alert: StoreNodeDown
        expr: store:up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."

      # Also for the finding "leader-unreachable".
      - alert: StoreNodeNotReady
        expr: store_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready. See its /ready endpoint for the reason."

      - alert: StoreReplicaRefused
        expr: max by (job, cluster, node) (store_node_finding{id="replica-refused"})
        labels: { severity: critical }
        annotations:
          summary: "A Redis replica cannot replicate from {{ $labels.node }}, so its data is going stale."

      - alert: StorePlainPortOpen
        expr: max by (job, cluster, node) (store_node_finding{id="plain-port-open"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} requires client certificates, but also has an unauthenticated port."

      - alert: StoreNodeClosed
        expr: max by (job, cluster, node) (store_node_finding{id="node-closed"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} is not serving clients."

      - alert: StoreShardInactive
        expr: max by (job, cluster) (store_finding{id="shard-inactive"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A shard serves nothing until its setup is completed or it is readmitted.

      - alert: StoreSlotsMissing
        expr: max by (job, cluster) (store_finding{id="slots-missing"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A restored shard does not serve the slots or databases that moved to it after its backup.

      - alert: StoreSlotMoveFailed
        expr: max by (job, cluster) (store_finding{id="slot-move-failed"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A shard has abandoned a move of slots or databases. No data were lost.

      - alert: StoreShardDown
        expr: max by (job, cluster) (store_finding{id="shard-down"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Another shard has no leader or cannot be reached, so its slots and databases are not served.

      - alert: StoreShardTrouble
        expr: max by (job, cluster) (store_finding{id="shard-trouble"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Another shard reports a problem.

      - alert: StoreShardsDiffer
        expr: max by (job, cluster) (store_finding{id="shards-differ"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The shards have different users or settings.

      - alert: StoreLbAway
        expr: max by (job, cluster, node) (store_node_finding{id="lb-away"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The load balancer {{ $labels.node }} is down or cannot reach a leader."

      # Also for the finding "server-away". If the server is removed, StoreTooFewVoters follows.
      - alert: StoreServerAway
        expr: >-
          max by (job, cluster, server) (store_lb_server_live) == 0
          and max by (job, cluster, server) (store_lb_server_voter) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} is not in contact with a load balancer."

      - alert: StoreStandbyAway
        expr: >-
          max by (job, cluster, server) (store_lb_server_live) == 0
          and max by (job, cluster, server) (store_lb_server_standby) == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The standby {{ $labels.server }} is not in contact with a load balancer."

      - alert: StoreStandbyBehind
        expr: max by (job, cluster, node) (store_node_finding{id="standby-behind"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The standby {{ $labels.node }} is at least ten seconds behind."

      - alert: StoreVotersUnlinked
        expr: max by (job, cluster) (store_finding{id="voters-unlinked"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Two voters are running but cannot reach each other.

      - alert: StoreSwitchoverUnfinished
        expr: max by (job, cluster) (store_finding{id="switchover-unfinished"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A switchover is waiting for one of its servers.

      - alert: StoreTooFewVoters
        expr: max by (job, cluster) (store_finding{id="fewer-voters"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The cluster has fewer voters than it should have.

      - alert: StoreNoSpareServer
        expr: >-
          sum by (job, cluster) (
            max by (job, cluster, server) (store_lb_server_live * store_lb_server_voter)
          )
          <= floor(sum by (job, cluster) (max by (job, cluster, server) (store_lb_server_voter)) / 2) + 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: If one more server is lost, the cluster stops serving.

      # Also for the finding "server-behind".
      - alert: StoreServerBehind
        expr: >-
          max by (job, cluster, server) (store_lb_server_lag_entries)
          > on (job, cluster) group_left ()
          100000 + sum by (job, cluster) (
            max by (job, cluster, server) (rate(store_lb_server_writes_total[1m]))
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} is not catching up with the leader."

      - alert: StoreLeaderChanges
        expr: >-
          max by (job, cluster) (store_lb_server_term)
          - max by (job, cluster) (store_lb_server_term offset 10m) > 3
        labels: { severity: warning }
        annotations:
          summary: The cluster has elected more than three leaders within ten minutes.

      - alert: StoreLeaderRelayed
        expr: max by (job, cluster, instance) (store_finding{id="leader-relayed"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches the leader only through another server."

      - alert: StorePopsInDoubt
        expr: max by (job, cluster) (store_finding{id="pops-in-doubt"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A node was lost while delivering jobs, so it is unknown whether they were delivered.

      - alert: StoreMoveUnfinished
        expr: max by (job, cluster) (store_finding{id="move-unfinished"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A migration from Redis stopped before the cutover, so its keys do not expire.

      - alert: StoreRedisFilesNotLoaded
        expr: max by (job, cluster) (store_finding{id="redis-files-not-loaded"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A server found Redis data files that it has not loaded.

      - alert: StoreNearlyFull
        expr: max by (job, cluster) (store_finding{id="store-nearly-full"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The data size is near the memory limit, at which writes are rejected.

      - alert: StoreMemoryNearLimit
        expr: max by (job, cluster, node) (store_node_finding{id="memory-near-limit"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.node }} is near the memory limit of its cgroup, at which it is killed."

      - alert: StoreDiskNearlyFull
        expr: max by (job, cluster, node) (store_node_finding{id="disk-nearly-full"})
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.node }} is running out of space for the log."

      - alert: StoreConnectionsNearLimit
        expr: >-
          store_connections > 0.9 * store_connections_max
          or (
            max by (job, cluster, node) (store_node_finding{id="connections-near-limit"})
            unless on (job, cluster, node) label_replace(store_info, "node", "$1", "name", "(.*)")
          )
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ or $labels.instance $labels.node }} is near its connection limit."

      - alert: StoreCertificateExpiring
        expr: max by (job, cluster, node) (store_node_finding{id="certificate-expiring"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.node }} expires soon."

      - alert: StoreCertificateLacksAddress
        expr: max by (job, cluster, node) (store_node_finding{id="certificate-lacks-address"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.node }} lacks the address that clients are sent to."

      - alert: StoreSettingsDiffer
        expr: max by (job, cluster) (store_finding{id="settings-differ"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The options of a node differ from the settings of the cluster.

      - alert: StoreClusterTimeOff
        expr: max by (job, cluster) (store_finding{id="cluster-time-off"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The cluster's time differs from the clocks of its servers.

      - alert: StoreClockOff
        expr: max by (job, cluster, node) (store_node_finding{id="clock-off"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.node }} differs from the cluster's time."

      - alert: StoreBackupFailing
        expr: max by (job, cluster) (store_finding{id="backup-failing"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The latest attempt to write a backup has failed.

      # Also for the finding "backup-log-old".
      - alert: StoreBackupLogOld
        expr: time() - max by (job, cluster) (store_backup_log_timestamp_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The log archived with the backups is more than five minutes behind.

      # Load balancer histograms omit clients that connect to the servers directly.
      - alert: StoreSlowRequests
        expr: >-
          histogram_quantile(
            0.99, sum by (job, cluster, le) (rate(store_request_duration_seconds_bucket[5m]))
          ) > 0.1
          or sum by (job, cluster) (rate(store_lb_server_slow_requests_total[5m]))
          / sum by (job, cluster) (rate(store_lb_server_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: More than 1% of requests take longer than 100 ms.

      # Load balancers export only the average. The histogram requires scraping the server itself.
      - alert: StoreSlowDisk
        expr: >-
          histogram_quantile(
            0.99, sum by (job, cluster, instance, le) (rate(store_log_sync_duration_seconds_bucket[5m]))
          ) > 0.05
          or (
            max by (job, cluster, server) (
              store_lb_server_log_sync_seconds > 0.05 and rate(store_lb_server_log_syncs_total[5m]) > 0
            )
            unless on (job, cluster, server) label_replace(store_info, "server", "$1", "name", "(.*)")
          )
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Log writes on {{ or $labels.instance $labels.server }} take longer than 50 ms."

      # For the keys of the setting public-queues. Job libraries keep finished jobs under the excepted
      # names. `min`, because a server that is cut off sees no pops.
      - alert: StoreQueueNotDrained
        expr: >-
          min by (job, cluster, db, key) (
            store_queue_undrained_seconds{key!~"(.*:)?(dead|completed|failed|finished|archived)(:.*)?"}
          ) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Jobs are waiting in {{ $labels.key }}, and none has been consumed for ten minutes."

      - alert: StoreWrongPasswords
        expr: rate(store_logins_failed_total[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Logins are failing repeatedly on {{ $labels.instance }}."

      - alert: StoreClustersMixed
        expr: count by (job, cluster) (group by (job, cluster, id) (store_cluster_info)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Targets of several clusters have the same labels, so one hides the other's alerts.
