# Input for `promtool test rules`, which alerts.rs runs. Each test lists all alerts that fire.
rule_files: [../../tools/packaging/monitoring/alerts.yml]
tests:
  - name: a restart is no reason for an alert, but a member that stays down
    interval: 1m
    input_series:
      - {series: 'ringd_version{job="kv", instance="a"}', values: '1x60'}
      - {series: 'up{job="kv", instance="a"}', values: '1x60'}
      - {series: 'up{job="kv", instance="b"}', values: '1 0 0 1 0x56'}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RingdMemberDown", instance="b"}', value: 1}

  - name: all members are down
    interval: 1m
    input_series:
      - {series: 'ringd_version{job="kv", instance="a"}', values: '1 1 stale'}
      - {series: 'up{job="kv", instance="a"}', values: '1 1 0x58'}
      - {series: 'up{job="kv", instance="b"}', values: '1 1 0x58'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="RingdClusterDown"}', value: 1}

  - name: other programs and etcd are ignored
    interval: 1m
    input_series:
      - {series: 'ringd_version{job="kv", instance="a"}', values: '1x60'}
      - {series: 'up{job="etcd", instance="x"}', values: '0x60'}
      - {series: 'etcd_server_has_leader{job="etcd", instance="x"}', values: '0x60'}
      - {series: 'etcd_network_active_peers{job="etcd", instance="x"}', values: '0x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []

  - name: an isolated member
    interval: 1m
    input_series:
      - {series: 'ringd_version{job="kv", instance="a"}', values: '1x60'}
      - {series: 'ringd_version{job="kv", instance="b"}', values: '1x60'}
      - {series: 'etcd_server_has_leader{job="kv", instance="a"}', values: '1 0 1 0x57'}
      - {series: 'etcd_server_has_leader{job="kv", instance="b"}', values: '1x60'}
      - {series: 'etcd_network_active_peers{job="kv", instance="a", Remote="2b"}', values: '1 0 1 0x57'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RingdNoLeader", instance="a"}', value: 1}
          - {labels: '{alertname="RingdPeerUnreachable", instance="a"}', value: 1}

  - name: a rolling restart has few elections
    interval: 1m
    input_series:
      - {series: 'ringd_version{job="kv", instance="a"}', values: '1x60'}
      - {series: 'ringd_version{job="kv", instance="b"}', values: '1x60'}
      - {series: 'etcd_server_leader_changes_seen_total{job="kv", instance="a"}', values: '1+1x60'}
      - {series: 'etcd_server_leader_changes_seen_total{job="kv", instance="b"}', values: '1 2 3 4x57'}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="RingdFrequentElections", instance="a"}', value: 1}

  - name: certificates expire after 2, 20 and 22 days
    interval: 1m
    input_series:
      - {series: 'ringd_certificate_expiry_timestamp_seconds{job="kv", instance="a"}', values: '172800x60'}
      - {series: 'ringd_certificate_expiry_timestamp_seconds{job="kv", instance="b"}', values: '1728000x60'}
      - {series: 'ringd_certificate_expiry_timestamp_seconds{job="kv", instance="c"}', values: '1900800x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RingdCertificateExpiresNow", instance="a"}', value: 1}
          - {labels: '{alertname="RingdCertificateExpiresSoon", instance="a"}', value: 1}
          - {labels: '{alertname="RingdCertificateExpiresSoon", instance="b"}', value: 1}

  - name: a quota that is almost full, one with space, and none
    interval: 1m
    input_series:
      - {series: 'ringd_version{job="kv", instance="a"}', values: '1x60'}
      - {series: 'ringd_version{job="kv", instance="b"}', values: '1x60'}
      - {series: 'ringd_version{job="kv", instance="c"}', values: '1x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kv", instance="a"}', values: '90x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="kv", instance="a"}', values: '100x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kv", instance="b"}', values: '90x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="kv", instance="b"}', values: '200x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kv", instance="c"}', values: '90x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="kv", instance="c"}', values: '-1x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RingdQuotaAlmostFull", instance="a"}', value: 1}

  - name: a prefix that is almost full
    interval: 1m
    input_series:
      - {series: 'ringd_prefix_used_bytes{job="kv", instance="a", prefix="/full/"}', values: '90x60'}
      - {series: 'ringd_prefix_quota_bytes{job="kv", instance="a", prefix="/full/"}', values: '100x60'}
      - {series: 'ringd_prefix_used_bytes{job="kv", instance="b", prefix="/large/"}', values: '90x60'}
      - {series: 'ringd_prefix_quota_bytes{job="kv", instance="b", prefix="/large/"}', values: '200x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RingdPrefixQuotaAlmostFull", instance="a"}', value: 1}

  - name: a full quota and a full disk
    interval: 1m
    input_series:
      - {series: 'ringd_alarm_nospace{job="kv", instance="a"}', values: '0 1 0'}
      - {series: 'ringd_disk_full{job="kv", instance="b"}', values: '0 1 0'}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RingdQuotaExceeded", instance="a"}', value: 1}
          - {labels: '{alertname="RingdDiskFull", instance="b"}', value: 1}
      - expr: *firing
        eval_time: 2m
        exp_samples: []

  - name: two members report the same slow member, and another one is slow for a moment
    interval: 1m
    input_series:
      - {series: 'ringd_member_slow{job="kv", instance="a", member="c3", name="rome", cause="disk"}', values: '1x10'}
      - {series: 'ringd_member_slow{job="kv", instance="b", member="c3", name="rome", cause="disk"}', values: '1x10'}
      - {series: 'ringd_member_slow{job="kv", instance="a", member="c3", name="rome", cause="link"}', values: '0x10'}
      - {series: 'ringd_member_slow{job="kv", instance="a", member="b2", name="oslo", cause="link"}', values: '0x4 1 0x4'}
    alert_rule_test:
      - alertname: RingdSlowMember
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: kv, member: c3, name: rome, cause: disk}
            exp_annotations:
              summary: The member rome is slow because of its disk.
              description: If another member fails, all requests wait for this one. See slow-members.md in the manual.

  - name: a slow and a fast disk
    interval: 1m
    input_series:
      - {series: 'ringd_version{job="kv", instance="a"}', values: '1x60'}
      - {series: 'ringd_version{job="kv", instance="b"}', values: '1x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv", instance="a", le="0.008"}', values: '0+900x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv", instance="a", le="1.024"}', values: '0+1000x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv", instance="a", le="+Inf"}', values: '0+1000x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv", instance="b", le="0.008"}', values: '0+999x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv", instance="b", le="1.024"}', values: '0+1000x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv", instance="b", le="+Inf"}', values: '0+1000x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RingdSlowDisk", instance="a"}', value: 1}

  - name: repeated stalls, and a single one
    interval: 1m
    input_series:
      - {series: 'ringd_loop_stall_recent_seconds{job="kv", instance="a"}', values: '0.5x60'}
      - {series: 'ringd_loop_stall_recent_seconds{job="kv", instance="b"}', values: '0x14 2 0x45'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RingdEventLoopStalls", instance="a"}', value: 1}

  - name: lasting overload, a short one, and a full quota
    interval: 1m
    input_series:
      - {series: 'ringd_writes_refused_total{job="kv", instance="a", reason="overload"}', values: '0+5x60'}
      - {series: 'ringd_connections_evicted_total{job="kv", instance="b"}', values: '0+1x60'}
      - {series: 'ringd_answers_refused_total{job="kv", instance="c"}', values: '0x12 100x48'}
      - {series: 'ringd_writes_refused_total{job="kv", instance="d", reason="quota"}', values: '0+5x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RingdOverloaded", instance="a"}', value: 1}
          - {labels: '{alertname="RingdOverloaded", instance="b"}', value: 1}

  - name: a member has repaired itself between two scrapes
    interval: 1m
    input_series:
      - {series: 'ringd_state_differs{job="kv", instance="a"}', values: '0x90'}
      - {series: 'ringd_state_differences_total{job="kv", instance="a"}', values: '0 0 1x88'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RingdStateDiffered", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 80m
        exp_samples: []

  - name: a member has rejoined before its first scrape
    interval: 1m
    input_series:
      - {series: 'ringd_last_rejoin_timestamp_seconds{job="kv", instance="a"}', values: '_ _ 100x88'}
      - {series: 'ringd_last_rejoin_timestamp_seconds{job="kv", instance="b"}', values: '0x90'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RingdMemberRejoined", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 80m
        exp_samples: []

  - name: a foreign peer and a displaced directory
    interval: 1m
    input_series:
      - {series: 'ringd_foreign_peers{job="kv", instance="a"}', values: '0 2x59'}
      - {series: 'ringd_directory_displaced{job="kv", instance="b"}', values: '0 1x59'}
      - {series: 'ringd_directory_displaced{job="kv", instance="c"}', values: '0x29 1 0x29'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RingdForeignPeer", instance="a"}', value: 1}
          - {labels: '{alertname="RingdDirectoryDisplaced", instance="b"}', value: 1}

  - name: no state has a majority
    interval: 1m
    input_series:
      - {series: 'ringd_state_comparisons_total{job="kv", instance="a", result="no_majority"}', values: '0 0 1x58'}
      - {series: 'ringd_state_comparisons_total{job="kv", instance="b", result="equal"}', values: '0+1x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RingdNoMajorityState", instance="a"}', value: 1}

  - name: a failed check, and members that don't run ringd yet
    interval: 1m
    input_series:
      - {series: 'ringd_replacement_failed_checks{job="kv", instance="a", check="quota"}', values: '1x60'}
      - {series: 'ringd_replacement_failed_checks{job="kv", instance="b", check="etcd"}', values: '1x60'}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RingdTakeoverCheckFails", instance="a"}', value: 1}

  - name: problems that last, and problems that end by themselves
    interval: 1m
    input_series:
      - {series: 'ringd_damaged_values{job="kv", instance="a"}', values: '1x60'}
      - {series: 'ringd_archive_pending{job="kv", instance="a"}', values: '1x60'}
      - {series: 'ringd_damaged_values{job="kv", instance="b"}', values: '0x39 1 0'}
      - {series: 'ringd_archive_age_seconds{job="kv", instance="a"}', values: '0+60x60'}
      - {series: 'ringd_archive_age_seconds{job="kv", instance="b"}', values: '1x39 30 1'}
      - {series: 'ringd_archive_pending{job="kv", instance="b"}', values: '0x39 1 0'}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RingdDamagedValues", instance="a"}', value: 1}
          - {labels: '{alertname="RingdArchiveStale", instance="a"}', value: 1}
          - {labels: '{alertname="RingdArchiveBehind", instance="a"}', value: 1}
