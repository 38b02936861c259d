# Alert rules for Prometheus. Each cluster needs a job of its own, which can have any name.
#
# Rules for `up` and for metrics with etcd's names select ringd by its metric `ringd_version`.
groups:
  - name: ringd-availability
    rules:
      - alert: RingdClusterDown
        expr: max by (job) (up) == 0 and on (job) last_over_time(ringd_version[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No member of {{ $labels.job }} responds to Prometheus.
          description: Check the network, and the logs of the members.

      - alert: RingdMemberDown
        expr: up == 0 and on (job) ringd_version
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} doesn't respond to Prometheus."
          description: Start the member, or replace it as described in operating.md in the manual.

      - alert: RingdNoLeader
        expr: etcd_server_has_leader == 0 and on (job, instance) ringd_version
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader, and accepts no writes."
          description: The member is isolated, or the cluster has no quorum. See quorum.md in the manual.

      - alert: RingdPeerUnreachable
        expr: etcd_network_active_peers == 0 and on (job, instance) ringd_version
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to the member {{ $labels.Remote }}."
          description: The log of the member has the reason. Check the network and the certificates.

      - alert: RingdFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 4 and on (job, instance) ringd_version
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen more than four leader changes in 15 minutes."
          description: Look for slow disks, overloaded machines and a slow network.

      - alert: RingdCertificateExpiresSoon
        expr: ringd_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires in less than 21 days.
          description: Replace the file. The member loads it without a restart.

      - alert: RingdCertificateExpiresNow
        expr: ringd_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires in less than 3 days, or has expired.
          description: Replace the file. The member loads it without a restart.

  - name: ringd-resources
    rules:
      - alert: RingdQuotaAlmostFull
        # Without a quota, the divisor is -1.
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8 and on (job, instance) ringd_version
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          description: Compact, delete keys, or raise the quota. The member's log names the largest prefix, which --ringd-quota-prefix can limit. See compaction.md in the manual.

      - alert: RingdPrefixQuotaAlmostFull
        expr: ringd_prefix_used_bytes / ringd_prefix_quota_bytes > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.prefix }} uses {{ $value | humanizePercentage }} of its quota on {{ $labels.instance }}."
          description: Delete keys with this prefix, or raise --ringd-quota-prefix. See compaction.md in the manual.

      - alert: RingdQuotaExceeded
        expr: ringd_alarm_nospace == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes because its quota is full."
          description: Compact, delete keys, or raise the quota. If ringd_memory_full is 1, add memory instead. See compaction.md in the manual.

      - alert: RingdDiskFull
        expr: ringd_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes because its disk is full."
          description: Enlarge the disk, or move other files away. Leave the files of the data directory in place.

      - alert: RingdSlowMember
        # All members report a slow one, which may not respond to Prometheus itself.
        expr: max by (job, member, name, cause) (ringd_member_slow) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The member {{ $labels.name }} is slow because of its {{ $labels.cause }}.
          description: If another member fails, all requests wait for this one. See slow-members.md in the manual.

      - alert: RingdSlowDisk
        expr: >-
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.25
          and on (job, instance) ringd_version
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Syncs of {{ $labels.instance }} take up to {{ $value | humanizeDuration }}.
          description: Writes wait for these syncs. Move other programs off the disk, or use a faster one.

      - alert: RingdEventLoopStalls
        expr: ringd_loop_stall_recent_seconds > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repeatedly serves no requests for {{ $value | humanizeDuration }}."
          description: Check whether the machine swaps, or the member gets too little processor time.

      - alert: RingdOverloaded
        expr: >-
          rate(ringd_writes_refused_total{reason="overload"}[5m]) > 0
          or rate(ringd_bodies_refused_total[5m]) > 0
          or rate(ringd_answers_refused_total[5m]) > 0
          or rate(ringd_connections_refused_total[5m]) > 0
          or rate(ringd_connections_evicted_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests or connections because it has reached a limit."
          description: Check the memory of all members. limits.md in the manual lists the limits.

  - name: ringd-data
    rules:
      - alert: RingdMemberRejoined
        expr: time() - (ringd_last_rejoin_timestamp_seconds > 0) < 3600
        labels: {severity: warning}
        annotations:
          summary: The member {{ $labels.instance }} has lost its data, and has rejoined.
          description: Its log names the cause. Check its disk, and that its volume is mounted. See operating.md in the manual.

      - alert: RingdForeignPeer
        expr: ringd_foreign_peers > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A peer of {{ $labels.instance }} belongs to another cluster, or has another history.
          description: >-
            The members exchange nothing. Decide which data is right, stop the members with the other data, and move their directories
            aside. See quorum.md in the manual.

      - alert: RingdDirectoryDisplaced
        expr: ringd_directory_displaced == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The next start of {{ $labels.instance }} won't find the files that it writes.
          description: Its directory was covered by a mount, moved or removed. Undo that, or save a snapshot. See operating.md in the manual.

      - alert: RingdStateDiffered
        expr: ringd_state_differs == 1 or increase(ringd_state_differences_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: The data of {{ $labels.instance }} has differed from that of the majority.
          description: The member repairs itself, but clients may have read wrong data. See operating.md in the manual.

      - alert: RingdNoMajorityState
        # Longer than the default of --corrupt-check-time, so that the alert lasts until the next comparison.
        expr: increase(ringd_state_comparisons_total{result="no_majority"}[90m]) > 0
        labels: {severity: critical}
        annotations:
          summary: The members of {{ $labels.job }} have different data, and no state has a majority.
          description: The alarm CORRUPT stops writes. See operating.md in the manual.

      - alert: RingdDamagedValues
        expr: ringd_damaged_values > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged values that no other member has supplied."
          description: The log names the keys. Write them again, or restore a backup. See operating.md in the manual.

      - alert: RingdTakeoverCheckFails
        # The other two checks fail until all members run ringd.
        expr: ringd_replacement_failed_checks{check!~"etcd|voters"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails the check {{ $labels.check }}, so ringd can't take over from etcd."
          description: Run `ringctl takeover --dry-run` for the remedy. See etcd.md in the manual.

      - alert: RingdArchiveStale
        expr: ringd_archive_age_seconds > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind."
          description: Check the member's log, and the speed of the archive's disk. See archive.md in the manual.

      - alert: RingdArchiveBehind
        expr: ringd_archive_pending > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} files of {{ $labels.instance }} wait for the archive."
          description: Check that --ringd-archive-dir is writable and has free space.
