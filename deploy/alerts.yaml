# Prometheus alert rules. They assume one scrape job for each cluster, and the first assumes that its name is milena.
# Each runbook is a section of the manual, which the Debian package has in /usr/share/doc/milena.
groups:
  - name: milena
    rules:
      - alert: MilenaNodeDown
        expr: up{job="milena"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} does not respond to scrapes.'
          runbook: docs/troubleshoot/alerts.md#milenanodedown
      - alert: MilenaNodeNotReady
        expr: milena_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is not ready. Its /readyz gives the reason.'
          runbook: docs/troubleshoot/alerts.md#milenanodenotready
      - alert: MilenaNoActiveController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} has {{ $value }} active controllers. Check that a majority of the voters runs.'
          runbook: docs/troubleshoot/alerts.md#milenanoactivecontroller
      - alert: MilenaNoQuorumLeader
        expr: kafka_server_raft_metrics_current_leader < 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} knows no active controller, so its view of brokers and partitions may be stale.'
          runbook: docs/troubleshoot/alerts.md#milenanoquorumleader
      - alert: MilenaMetadataNotRepaired
        expr: milena_metadata_log_damaged + milena_metadata_log_incomplete > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The metadata log of {{ $labels.instance }} is still damaged or incomplete. Start all voters.'
          runbook: docs/troubleshoot/alerts.md#milenametadatanotrepaired
      - alert: MilenaFrequentControllerElections
        expr: max by (job) (changes(kafka_server_raft_metrics_current_epoch[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The quorum of {{ $labels.job }} keeps electing leaders. Check the voters'' disks and network.'
          runbook: docs/troubleshoot/alerts.md#milenafrequentcontrollerelections
      - alert: MilenaCertificateExpiring
        expr: max by (job, instance, kind) (milena_certificate_expiring) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A certificate ({{ $labels.kind }}) of {{ $labels.instance }} needs a renewal. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenacertificateexpiring
      - alert: MilenaCertificateNearlyExpired
        expr: max by (job, instance, kind) (milena_certificate_expiring * (milena_certificate_expiry_timestamp_seconds < bool time() + 3 * 86400)) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'A certificate ({{ $labels.kind }}) of {{ $labels.instance }} expires within three days, or has expired.'
          runbook: docs/troubleshoot/alerts.md#milenacertificatenearlyexpired
      - alert: MilenaOfflinePartitions
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} partitions have no leader. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenaofflinepartitions
      - alert: MilenaElectionWaiting
        expr: milena_elections_waiting > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} wait for another replica before an election. Run milena cluster recover.'
          runbook: docs/troubleshoot/alerts.md#milenaelectionwaiting
      - alert: MilenaRecordsLost
        expr: milena_replica_conditions{condition="lost"} > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} lack committed records that no replica had. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenarecordslost
      - alert: MilenaReplicasBlocked
        expr: milena_replica_conditions{condition=~"stalled|slow-disk|disk-full|unreachable"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} are {{ $labels.condition }}. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenareplicasblocked
      - alert: MilenaReplicasAwaitSpace
        expr: milena_replica_conditions{condition="awaits-space"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Background work on {{ $value }} replicas on {{ $labels.instance }} waits for disk space. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenareplicasawaitspace
      - alert: MilenaRetentionBlocked
        expr: milena_replica_conditions{condition=~"future-timestamp|remote-future-timestamp"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A timestamp in the future keeps old segments of {{ $value }} replicas on {{ $labels.instance }}. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenaretentionblocked
      - alert: MilenaReplicasNotRepaired
        expr: milena_replica_conditions{condition=~"incomplete|damaged"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} are still {{ $labels.condition }}. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenareplicasnotrepaired
      - alert: MilenaReplicasRepaired
        expr: delta(milena_replica_conditions{condition="repaired"}[1h]) > 0
        labels: {severity: info}
        annotations:
          summary: '{{ $labels.instance }} has restored records from another replica. Check its disk.'
          runbook: docs/troubleshoot/alerts.md#milenareplicasrepaired
      - alert: MilenaCutRecordsKept
        expr: milena_replica_conditions{condition="kept"} > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: '{{ $value }} replicas on {{ $labels.instance }} have quarantined records in *.cut files. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenacutrecordskept
      - alert: MilenaUnderMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} partitions on {{ $labels.instance }} reject writes with acks=all.'
          runbook: docs/troubleshoot/alerts.md#milenaunderminisr
      - alert: MilenaUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} partitions on {{ $labels.instance }} lack an in-sync replica.'
          runbook: docs/troubleshoot/alerts.md#milenaunderreplicated
      - alert: MilenaBrokerSick
        expr: (max by (job, follower, symptom) (milena_follower_sick) or on () vector(0)) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Broker {{ $labels.follower }} of {{ $labels.job }} is {{ $labels.symptom }}, so its partitions have one copy less. Check its machine.'
          runbook: docs/troubleshoot/alerts.md#milenabrokersick
      - alert: MilenaUncleanLeaderElection
        expr: increase(kafka_controller_controllerstats_uncleanleaderelections_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} has elected a leader that may lack acknowledged records.'
          runbook: docs/troubleshoot/alerts.md#milenauncleanleaderelection
      - alert: MilenaLogDirectoryOffline
        expr: kafka_log_logmanager_logdirectoryoffline > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.logDirectory }} on {{ $labels.instance }} has failed.'
          runbook: docs/troubleshoot/alerts.md#milenalogdirectoryoffline
      - alert: MilenaDiskAlmostFull
        expr: milena_log_directory_usable_bytes / milena_log_directory_size_bytes < 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.logDirectory }} on {{ $labels.instance }} has less than 10% free space.'
          runbook: docs/troubleshoot/alerts.md#milenadiskalmostfull
      - alert: MilenaSlowSyncs
        expr: rate(milena_log_sync_seconds_sum[5m]) / rate(milena_log_sync_seconds_count[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A sync takes {{ $value | humanizeDuration }} on {{ $labels.instance }}, and every write waits for one.'
          runbook: docs/troubleshoot/alerts.md#milenaslowsyncs
      - alert: MilenaDiskFillsUp
        expr: milena_log_directory_time_left_seconds / 3600 < 24
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.logDirectory }} on {{ $labels.instance }} has {{ printf "%.1f" $value }} hours left at the current rate.{{ range printf "sort_desc(milena_log_directory_growth_bytes{instance=%q,logDirectory=%q})" $labels.instance $labels.logDirectory | query }} {{ .Labels.topic }} grows by {{ .Value | humanize1024 }}B/h.{{ end }}'
          runbook: docs/troubleshoot/alerts.md#milenadiskfillsup
      - alert: MilenaDiskFull
        expr: milena_log_directory_full > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.logDirectory }} on {{ $labels.instance }} has reached its minimum free space, and rejects producers.{{ range printf "sort_desc(milena_log_directory_growth_bytes{instance=%q,logDirectory=%q})" $labels.instance $labels.logDirectory | query }} {{ .Labels.topic }} grows by {{ .Value | humanize1024 }}B/h.{{ end }}'
          runbook: docs/troubleshoot/alerts.md#milenadiskfull
      - alert: MilenaUncleanablePartitions
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot compact {{ $value }} partitions. Run milena log verify.'
          runbook: docs/troubleshoot/alerts.md#milenauncleanablepartitions
      - alert: MilenaRemoteStorageFailing
        expr: milena_remote_failing_seconds > 300
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot copy or delete remote segments, so its disks may fill. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenaremotestoragefailing
      - alert: MilenaRelayFailing
        expr: milena_relay_failing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The relay of {{ $labels.instance }} cannot {{ $labels.direction }}, so replication crosses zones. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenarelayfailing
      - alert: MilenaBackupFailing
        expr: milena_remote_backup_failing > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The backups of {{ $labels.instance }} fail or are incomplete. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenabackupfailing
      - alert: MilenaBackupOverdue
        expr: milena_remote_backup_age_seconds - 3 * milena_remote_backup_interval_seconds > 900
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has seen no backup for three intervals and 15 minutes. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenabackupoverdue
      - alert: MilenaRecoveryPointBehind
        expr: milena_remote_rpo_seconds{relay="true"} > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A restore would lack the last {{ $value | humanizeDuration }} of {{ $labels.topic }} on {{ $labels.instance }}. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenarecoverypointbehind
      - alert: MilenaRemoteCopyLag
        expr: kafka_server_brokertopicmetrics_remotecopylagsegments{topic!=""} > 10
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} segments of {{ $labels.topic }} on {{ $labels.instance }} are not copied to the object store.'
          runbook: docs/troubleshoot/alerts.md#milenaremotecopylag
      - alert: MilenaRemoteReadFailures
        expr: rate(kafka_server_brokertopicmetrics_remotefetcherrors_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Remote reads keep failing on {{ $labels.instance }}. Run milena doctor and milena log verify --topic.'
          runbook: docs/troubleshoot/alerts.md#milenaremotereadfailures
      - alert: MilenaProduceFailures
        expr: rate(kafka_server_brokertopicmetrics_failedproducerequests_total{topic=""}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} keeps rejecting records.'
          runbook: docs/troubleshoot/alerts.md#milenaproducefailures
      - alert: MilenaSlowProduce
        expr: histogram_quantile(0.99, rate(milena_request_duration_seconds_bucket{request="Produce"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'More than 1% of the Produce requests on {{ $labels.instance }} take over a second.'
          runbook: docs/troubleshoot/alerts.md#milenaslowproduce
      - alert: MilenaReactorsSaturated
        expr: avg without (reactor) (rate(milena_reactor_busy_seconds_total[5m])) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The network threads of {{ $labels.instance }} are more than 90% busy.'
          runbook: docs/troubleshoot/alerts.md#milenareactorssaturated
      - alert: MilenaReactorStalls
        expr: increase(milena_reactor_delay_seconds_count[10m]) - ignoring (le) increase(milena_reactor_delay_seconds_bucket{le="0.131072"}[10m]) > 5
        labels: {severity: warning}
        annotations:
          summary: 'The network threads of {{ $labels.instance }} keep holding up their clients for more than 130 ms.'
          runbook: docs/troubleshoot/alerts.md#milenareactorstalls
      - alert: MilenaReactorLongStall
        expr: increase(milena_reactor_delay_seconds_count[10m]) - ignoring (le) increase(milena_reactor_delay_seconds_bucket{le="2.097152"}[10m]) > 0.5
        labels: {severity: warning}
        annotations:
          summary: 'A network thread of {{ $labels.instance }} has held up its clients for more than 2 s.'
          runbook: docs/troubleshoot/alerts.md#milenareactorlongstall
      - alert: MilenaAuthenticationFailures
        expr: rate(kafka_server_socket_server_metrics_failed_authentication_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Clients fail to authenticate at {{ $labels.listener }} on {{ $labels.instance }}.'
          runbook: docs/troubleshoot/alerts.md#milenaauthenticationfailures
      - alert: MilenaConsumerLag
        expr: max by (job, consumergroup, topic) (kafka_consumergroup_lag_sum{consumergroup!~"milena-copy[.].*"}) > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.consumergroup }} is {{ $value }} records behind in {{ $labels.topic }}.'
          runbook: docs/troubleshoot/alerts.md#milenaconsumerlag
      - alert: MilenaConsumerStuck
        # The age, if a partition has lag and the offset of 15 minutes ago, and the group had members within a day.
        expr: max by (job, consumergroup, topic) (milena_consumergroup_lag_seconds) * max by (job, consumergroup, topic) ((max by (job, consumergroup, topic, partition) (kafka_consumergroup_lag) > bool 0) * (max by (job, consumergroup, topic, partition) (kafka_consumergroup_current_offset) == bool max by (job, consumergroup, topic, partition) (kafka_consumergroup_current_offset offset 15m))) * on (job, consumergroup) group_left () (max by (job, consumergroup) (max_over_time(kafka_consumergroup_members[1d])) > bool 0) > 900
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.consumergroup }} has stopped in {{ $labels.topic }}. Its oldest unread record is {{ $value | humanizeDuration }} old.'
          runbook: docs/troubleshoot/alerts.md#milenaconsumerstuck
      - alert: MilenaShareRecordsDiscarded
        expr: increase(milena_share_discarded_records_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Share groups on {{ $labels.instance }} have discarded records that no dead-letter queue has. Its log names them.'
          runbook: docs/troubleshoot/alerts.md#milenasharerecordsdiscarded
      - alert: MilenaMirrorHalted
        expr: sum by (job, mirror, topic) (milena_mirror_halted_partitions) > 0
        labels: {severity: critical}
        annotations:
          summary: 'Mirror {{ $labels.mirror }} has halted in {{ $value }} partitions of {{ $labels.topic }}. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenamirrorhalted
      - alert: MilenaMirrorSourceDown
        expr: max by (job, mirror) (milena_mirror_source_down) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Mirror {{ $labels.mirror }} cannot read its source. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenamirrorsourcedown
      - alert: MilenaMirrorBehind
        expr: (max by (job, mirror) (milena_mirror_complete_age_seconds) unless on (job, mirror) milena_mirror_paused == 1) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A failover of mirror {{ $labels.mirror }} may lose the last {{ $value | humanizeDuration }}. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenamirrorbehind
      - alert: MilenaMirrorPaused
        expr: max by (job, mirror) (milena_mirror_paused) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'Mirror {{ $labels.mirror }} has been paused for an hour. Its source may delete records before they are copied.'
          runbook: docs/troubleshoot/alerts.md#milenamirrorpaused
      - alert: MilenaMirrorSkippedOffsets
        expr: sum by (job, mirror, topic) ((milena_mirror_skipped_offsets_total unless milena_mirror_skipped_offsets_total offset 1h) or increase(milena_mirror_skipped_offsets_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Mirror {{ $labels.mirror }} has skipped offsets of {{ $labels.topic }} that its source no longer had.'
          runbook: docs/troubleshoot/alerts.md#milenamirrorskippedoffsets
      - alert: MilenaMirrorStrandedWrites
        expr: max by (job, mirror) (milena_mirror_stranded_offsets) > 0
        labels: {severity: critical}
        annotations:
          summary: 'The source of mirror {{ $labels.mirror }} has {{ $value }} offsets that its promoted topics lack. Run milena doctor.'
          runbook: docs/troubleshoot/alerts.md#milenamirrorstrandedwrites
