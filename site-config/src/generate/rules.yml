# forebay-rules.yml: alert rules, by `forebay-site gen prometheus`.
groups:
  - name: forebay
    rules:
      - alert: ForebayHostDown
        expr: forebay_cluster_host_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Host {{ $labels.host }} is down.'
          remedy: 'Check the machine and restart forebayd.'
      - alert: ForebayHostPanicked
        expr: max_over_time(forebay_host_panicked[5m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'forebayd on {{ $labels.instance }} has panicked.'
          remedy: 'Report the bug with the file last-panic in its directory, and then delete that file.'
      - alert: ForebayDriveDown
        expr: forebay_cluster_drive_up == 0 unless on (cluster, host) forebay_cluster_host_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Drive {{ $labels.drive }} of {{ $labels.host }} has failed.'
          remedy: 'See the cause in forebay status -v, and replace the drive.'
      - alert: ForebayNoLeader
        expr: count by (cluster) (up{job="forebay-host"}) unless on (cluster) forebay_cluster_capacity_bytes
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'No scraped host leads the cluster.'
          remedy: 'Start a majority of the hosts, and scrape every host.'
      - alert: ForebayDegraded
        expr: forebay_cluster_degraded_stripes > 0 or forebay_cluster_rebuild_remaining_bytes > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Data has been degraded or moving for 30 minutes.'
          remedy: 'See the rebuild in forebay status.'
      - alert: ForebayNearlyFull
        expr: 1 - forebay_cluster_available_bytes{class="hot"} / forebay_cluster_usable_bytes > FULL_PERCENT / 100
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The hot tier is more than FULL_PERCENT % full.'
          remedy: 'Evict or delete data, or add drives.'
      - alert: ForebayFilesystemNearlyFull
        expr: forebay_filesystem_used_bytes / forebay_filesystem_capacity_bytes > FULL_PERCENT / 100
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.filesystem }} uses more than FULL_PERCENT % of its capacity.'
          remedy: 'Evict or delete data, or run forebay fs update --capacity.'
      - alert: ForebayFullSoon
        expr: predict_linear(forebay_cluster_available_bytes{class="hot"}[1h], 4 * 3600) < 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'At this rate the drives are full within 4 hours.'
          remedy: 'Find the writer with forebay top.'
      - alert: ForebayClockSkew
        expr: abs(forebay_host_time_seconds - timestamp(forebay_host_time_seconds)) > 5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The clocks of {{ $labels.instance }} and Prometheus differ.'
          remedy: 'Check time synchronization on both.'
      - alert: ForebayOutputsParked
        expr: forebay_stager_jobs{phase="parked"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Outputs of {{ $value }} jobs could not be delivered.'
          remedy: 'See forebay job status, then run forebay job retry.'
      - alert: ForebayCertificateExpiring
        expr: forebay_s3_certificate_end_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The certificate of the S3 gateway {{ $labels.instance }} expires within 14 days, or has expired.'
          remedy: 'Replace its files. The gateway reads them again by itself.'
      - alert: ForebayStagerDown
        expr: up{job="forebay-stager"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: 'The stager does not answer.'
          remedy: 'Restart forebay-stagerd.'
