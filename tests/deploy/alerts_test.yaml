# Tests of the alerts for `promtool test rules`: everything wrong fires every one of them, a
# node that works fires none, and a single node fires no alert about unprotected calls.
rule_files: [../../helm/sbc/files/alerts.yaml]
evaluation_interval: 5s
tests:
  - name: everything is wrong
    interval: 5s
    input_series:
      - {series: 'up{job="voice-sbc", instance="n1"}', values: '0x180'}
      # It was there for a minute, and its job has another name.
      - {series: 'up{job="edge", instance="n2"}', values: '1x12 0x167'}
      - {series: 'sbc_shard_busy_microseconds_total{job="edge", instance="n2", shard="0"}', values: '0x12 stale'}
      - {series: 'up{job="database", instance="n3"}', values: '0x180'}
      - {series: 'sbc_cluster_quorum{instance="n1"}', values: '0x180'}
      - {series: 'sbc_calls_unprotected_total{instance="n1", shard="0"}', values: '0+1x180'}
      - {series: 'sbc_cluster_records_unreadable_total{instance="n1"}', values: '0+1x180'}
      - {series: 'sbc_cluster_address_errors_total{instance="n1"}', values: '0+1x180'}
      - {series: 'sbc_trunk_up{instance="n1", trunk="carrier"}', values: '0x180'}
      - {series: 'sbc_calls_failed_total{instance="n1", shard="0"}', values: '0+20x180'}
      - {series: 'sbc_call_attempts_total{instance="n1", shard="0"}', values: '0+30x180'}
      - {series: 'sbc_media_port_pairs{instance="n1", interface="inside", state="free"}', values: '9x180'}
      - {series: 'sbc_media_port_pairs{instance="n1", interface="inside", state="used"}', values: '91x180'}
      - {series: 'sbc_call_media_timeouts_total{instance="n1", shard="0"}', values: '0+1x180'}
      - {series: 'sbc_udp_kernel_dropped_datagrams_total{instance="n1", shard="0"}', values: '0+1x180'}
      - {series: 'sbc_shard_handover_full_messages_total{instance="n1", shard="0"}', values: '0x180'}
      - {series: 'sbc_shard_busy_microseconds_total{instance="n1", shard="0"}', values: '0+4500000x180'}
      - {series: 'sbc_cdr_errors_total{instance="n1"}', values: '0+1x180'}
      - {series: 'sbc_cdr_queued{instance="n1"}', values: '0x180'}
      - {series: 'sbc_cdr_lost_total{instance="n1"}', values: '0+1x180'}
      - {series: 'sbc_trunk_registrations_lost{instance="n1", trunk="carrier"}', values: '1x180'}
      # The test begins at 1970-01-01: 29 days from then.
      - {series: 'sbc_certificate_expiry_seconds{instance="n1", file="sip.pem"}', values: '2505600x180'}
      - {series: 'sbc_alarms{instance="n1", kind="billing"}', values: '1x180'}
      # It has an alert of its own.
      - {series: 'sbc_alarms{instance="n1", kind="trunk"}', values: '1x180'}
      - {series: 'sbc_alarms{instance="n1", kind="recording-disk"}', values: '1x180'}
      - {series: 'sbc_alarms{instance="n1", kind="configuration"}', values: '1x180'}
      - {series: 'sbc_alarms{instance="n1", kind="drift"}', values: '1x180'}
      - {series: 'sbc_alarms{instance="n1", kind="cloud"}', values: '1x180'}
      - {series: 'sbc_named_alarms{instance="n1", kind="calls", name="carrier"}', values: '1x180'}
      - {series: 'sbc_named_alarms{instance="n1", kind="asr", name="carrier"}', values: '1x180'}
      - {series: 'sbc_named_alarms{instance="n1", kind="mos", name="carrier"}', values: '1x180'}
      - {series: 'sbc_named_alarms{instance="n1", kind="no-audio", name="carrier"}', values: '1x180'}
      - {series: 'sbc_named_alarms{instance="n1", kind="node", name="n2"}', values: '1x180'}
      - {series: 'process_open_fds{instance="n1"}', values: '81x180'}
      - {series: 'process_max_fds{instance="n1"}', values: '100x180'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="SbcNoQuorum"}', value: 1}
          - {labels: '{alertname="SbcNodeGone"}', value: 2}
          - {labels: '{alertname="SbcCallsUnprotected"}', value: 1}
          - {labels: '{alertname="SbcRecordsUnreadable"}', value: 1}
          - {labels: '{alertname="SbcFloatingAddressFailing"}', value: 1}
          - {labels: '{alertname="SbcTrunkDown"}', value: 1}
          - {labels: '{alertname="SbcNodeDown"}', value: 1}
          - {labels: '{alertname="SbcCallsFailing"}', value: 1}
          - {labels: '{alertname="SbcAsrFallen"}', value: 1}
          - {labels: '{alertname="SbcBadAudio"}', value: 1}
          - {labels: '{alertname="SbcNoAudio"}', value: 1}
          - {labels: '{alertname="SbcRegistrationLost"}', value: 1}
          - {labels: '{alertname="SbcCertificateExpires"}', value: 1}
          - {labels: '{alertname="SbcRecordingDiskFilling"}', value: 1}
          - {labels: '{alertname="SbcConfigurationRefused"}', value: 1}
          - {labels: '{alertname="SbcConfigurationsDiffer"}', value: 1}
          - {labels: '{alertname="SbcCloudFailing"}', value: 1}
          - {labels: '{alertname="SbcAlarm"}', value: 1}
          - {labels: '{alertname="SbcManyFailedCalls"}', value: 1}
          - {labels: '{alertname="SbcMediaPortsScarce"}', value: 1}
          - {labels: '{alertname="SbcMediaTimeouts"}', value: 1}
          - {labels: '{alertname="SbcDatagramsDropped"}', value: 1}
          - {labels: '{alertname="SbcBusy"}', value: 1}
          - {labels: '{alertname="SbcCdrsFailing"}', value: 1}
          - {labels: '{alertname="SbcCdrsLost"}', value: 1}
          - {labels: '{alertname="SbcDescriptorsScarce"}', value: 1}
  - name: two nodes that work
    interval: 5s
    input_series:
      - {series: 'up{job="voice-sbc", instance="n1"}', values: '1x180'}
      - {series: 'sbc_cluster_quorum{instance="n1"}', values: '1x180'}
      - {series: 'sbc_calls_unprotected_total{instance="n1", shard="0"}', values: '7x180'}
      # This one is by itself: there is nobody to hold its calls.
      - {series: 'sbc_calls_unprotected_total{instance="alone", shard="0"}', values: '0+1x180'}
      - {series: 'sbc_trunk_up{instance="n1", trunk="carrier"}', values: '1x180'}
      # It is down for one of two nodes.
      - {series: 'sbc_trunk_up{instance="n2", trunk="carrier"}', values: '0x180'}
      - {series: 'sbc_calls_failed_total{instance="n1", shard="0"}', values: '0+5x180'}
      - {series: 'sbc_call_attempts_total{instance="n1", shard="0"}', values: '0+30x180'}
      - {series: 'sbc_media_port_pairs{instance="n1", interface="inside", state="free"}', values: '11x180'}
      - {series: 'sbc_media_port_pairs{instance="n1", interface="inside", state="used"}', values: '89x180'}
      - {series: 'sbc_shard_busy_microseconds_total{instance="n1", shard="0"}', values: '0+4000000x180'}
      - {series: 'sbc_cdr_queued{instance="n1"}', values: '1000x180'}
      - {series: 'sbc_trunk_registrations_lost{instance="n1", trunk="carrier"}', values: '0x180'}
      - {series: 'sbc_certificate_expiry_seconds{instance="n1", file="sip.pem"}', values: '2678400x180'}
      # 20 of 64 days are left.
      - {series: 'sbc_certificate_expiry_seconds{instance="n1", file="short.pem"}', values: '1728000x180'}
      - {series: 'sbc_certificate_lifetime_seconds{instance="n1", file="short.pem"}', values: '5529600x180'}
      - {series: 'sbc_alarms{instance="n1", kind="billing"}', values: '0x180'}
      - {series: 'process_open_fds{instance="n1"}', values: '79x180'}
      - {series: 'process_max_fds{instance="n1"}', values: '100x180'}
    promql_expr_test:
      - {expr: 'count(ALERTS)', eval_time: 15m, exp_samples: []}
