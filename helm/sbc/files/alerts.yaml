# Prometheus rules; the chart installs them as a PrometheusRule. Each has its entry in docs/operation/runbook.md.
groups:
  - name: sbc
    rules:
      - alert: SbcNoQuorum
        expr: sbc_cluster_quorum == 0
        for: 5s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: this node cannot reach a majority of the cluster"
          runbook_url: docs/operation/runbook.md#sbcnoquorum
      - alert: SbcNodeGone
        # A job may have any name: a target that had the SBC's metrics within a day is a node.
        expr: |
          up{job=~".*sbc.*"} == 0
            or up == 0 and on (job, instance) last_over_time(sbc_shard_busy_microseconds_total{shard="0"}[1d])
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: not answering"
          runbook_url: docs/operation/runbook.md#sbcnodegone
      - alert: SbcNodeDown
        expr: max by (name) (sbc_named_alarms{kind="node"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "node {{ $labels.name }} is down, or another member cannot reach it"
          runbook_url: docs/operation/runbook.md#sbcnodedown
      - alert: SbcCallsUnprotected
        expr: sum by (instance) (rate(sbc_calls_unprotected_total[1m])) > 0 and on (instance) sbc_cluster_quorum
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: calls are answered before they are replicated, and may not survive a node failure"
          runbook_url: docs/operation/runbook.md#sbccallsunprotected
      - alert: SbcRecordsUnreadable
        expr: increase(sbc_cluster_records_unreadable_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a call could not be taken over because its replicated state is unreadable"
          runbook_url: docs/operation/runbook.md#sbcrecordsunreadable
      - alert: SbcFloatingAddressFailing
        expr: increase(sbc_cluster_address_errors_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a virtual IP could not be added, refreshed or removed"
          runbook_url: docs/operation/runbook.md#sbcfloatingaddressfailing
      - alert: SbcTrunkDown
        expr: max by (trunk) (sbc_trunk_up) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "trunk {{ $labels.trunk }} is unavailable on all nodes"
          runbook_url: docs/operation/runbook.md#sbctrunkdown
      - alert: SbcCallsFailing
        expr: max by (name) (sbc_named_alarms{kind="calls"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "trunk {{ $labels.name }}: most calls to or from it fail"
          runbook_url: docs/operation/runbook.md#sbccallsfailing
      - alert: SbcAsrFallen
        expr: max by (name) (sbc_named_alarms{kind="asr"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "trunk {{ $labels.name }}: the ASR is below half of its usual value"
          runbook_url: docs/operation/runbook.md#sbcasrfallen
      - alert: SbcBadAudio
        expr: max by (name) (sbc_named_alarms{kind="mos"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "trunk {{ $labels.name }}: most calls have bad audio from it"
          runbook_url: docs/operation/runbook.md#sbcbadaudio
      - alert: SbcNoAudio
        expr: max by (name) (sbc_named_alarms{kind="no-audio"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "trunk {{ $labels.name }}: most calls have no audio from it"
          runbook_url: docs/operation/runbook.md#sbcnoaudio
      - alert: SbcRegistrationLost
        expr: max by (instance, trunk) (sbc_trunk_registrations_lost) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: trunk {{ $labels.trunk }} is not registered, so its inbound calls will not arrive"
          runbook_url: docs/operation/runbook.md#sbcregistrationlost
      - alert: SbcCertificateExpires
        # Fires in the last quarter of the certificate's lifetime, but no earlier than 30 days before it expires.
        expr: >-
          sbc_certificate_expiry_seconds - time() < 30 * 86400
          unless sbc_certificate_expiry_seconds - time() > sbc_certificate_lifetime_seconds / 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.file }} expires soon, or has expired"
          runbook_url: docs/operation/runbook.md#sbccertificateexpires
      - alert: SbcManyFailedCalls
        expr: |
          sum(rate(sbc_calls_failed_total[5m])) / sum(rate(sbc_call_attempts_total[5m])) > 0.5
            and sum(rate(sbc_call_attempts_total[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "more than half of the call attempts fail"
          runbook_url: docs/operation/runbook.md#sbcmanyfailedcalls
      - alert: SbcMediaPortsScarce
        expr: |
          sum by (instance, interface) (sbc_media_port_pairs{state="free"})
            / sum by (instance, interface) (sbc_media_port_pairs) < 0.1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: less than a tenth of the media ports of {{ $labels.interface }} are free"
          runbook_url: docs/operation/runbook.md#sbcmediaportsscarce
      - alert: SbcMediaTimeouts
        expr: sum by (instance) (rate(sbc_call_media_timeouts_total[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: calls are ending with a media timeout"
          runbook_url: docs/operation/runbook.md#sbcmediatimeouts
      - alert: SbcDatagramsDropped
        expr: |
          sum by (instance) (rate(sbc_udp_kernel_dropped_datagrams_total[1m])
            + rate(sbc_shard_handover_full_messages_total[1m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: SIP messages are lost because the node is too slow"
          runbook_url: docs/operation/runbook.md#sbcdatagramsdropped
      - alert: SbcBusy
        expr: max by (instance) (rate(sbc_shard_busy_microseconds_total[1m])) / 1e6 > 0.85
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a signalling shard is busy more than 85 % of the time"
          runbook_url: docs/operation/runbook.md#sbcbusy
      - alert: SbcCdrsFailing
        expr: increase(sbc_cdr_errors_total[5m]) > 0 or sbc_cdr_queued > 1000
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: CDRs cannot be written"
          runbook_url: docs/operation/runbook.md#sbccdrsfailing
      - alert: SbcCdrsLost
        expr: increase(sbc_cdr_lost_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: CDRs were lost"
          runbook_url: docs/operation/runbook.md#sbccdrslost
      - alert: SbcDescriptorsScarce
        expr: process_open_fds / process_max_fds > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: more than 80 % of the file descriptors are in use"
          runbook_url: docs/operation/runbook.md#sbcdescriptorsscarce
      - alert: SbcRecordingDiskFilling
        expr: sbc_alarms{kind="recording-disk"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk of the recordings will soon be full"
          runbook_url: docs/operation/runbook.md#sbcrecordingdiskfilling
      - alert: SbcConfigurationRefused
        expr: sbc_alarms{kind="configuration"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a new configuration was rejected, and the old one is still active"
          runbook_url: docs/operation/runbook.md#sbcconfigurationrefused
      # Nodes differ for a while during a rolling update.
      - alert: SbcConfigurationsDiffer
        expr: sbc_alarms{kind="drift"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: another node runs a different configuration"
          runbook_url: docs/operation/runbook.md#sbcconfigurationsdiffer
      - alert: SbcCloudFailing
        expr: sbc_alarms{kind="cloud"} > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the cloud does not route a virtual IP to this node, or could not after a failover"
          runbook_url: docs/operation/runbook.md#sbccloudfailing
      # All alarms of `sbcctl status` that no other rule covers.
      - alert: SbcAlarm
        expr: sbc_alarms{kind!~"cloud|records|quorum|registration|trunk|calls|asr|mos|no-audio|node|certificate|recording-disk|configuration|drift"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: sbcctl status shows an alarm ({{ $labels.kind }})"
          runbook_url: docs/operation/runbook.md#sbcalarm
