# Alerts for Prometheus. Scrape GET /metrics of every node's hekafsd (port 8080 unless --listen says otherwise):
#
#   scrape_configs:
#     - job_name: hekafs
#       static_configs:
#         - targets: [h1:8080, h2:8080, h3:8080]
#   rule_files: [hekafs.rules.yml]
#
# Each alert's text names the command that shows more; docs/OPERATING.md says what to do about each reason.
groups:
  - name: hekafs
    rules:
      - alert: HekafsNodeSilent
        expr: up{job="hekafs"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'hekafsd of {{ $labels.instance }} does not answer'
          description: 'On it: systemctl status hekafsd'
      - alert: HekafsWritesRefused
        expr: hekafs_gate_open == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has admitted no writes for a minute'
          description: 'On it: hfs_config status'
      - alert: HekafsServersDisagree
        expr: hekafs_verdict{verdict="disagreed"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }}: the servers that are mounted are not those of the markers'
          description: 'On it: hfs_config status; hfs_config plan'
      - alert: HekafsServerDown
        expr: min by (uuid, address) (hekafs_server_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'config server {{ $labels.address }} is down as seen by at least one node'
          description: 'On {{ $labels.address }}: systemctl status hekafsd'
      - alert: HekafsLastServers
        expr: hekafs_servers_up <= floor(hekafs_servers / 2) + 1 and hekafs_servers_up < hekafs_servers
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }}: with one server less nothing can be written'
          description: 'hfs_config status says which servers may not be lost now'
      - alert: HekafsBrickDown
        expr: hekafs_brick_running == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'the brick of {{ $labels.instance }} does not run'
          description: 'On it: hfs_config plan, and /var/log/hekafs/brick.log'
      - alert: HekafsHealsDontEnd
        expr: min_over_time(hekafs_heals_pending[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }}: heals have been pending for a quarter of an hour'
          description: 'hfs_config heal'
      - alert: HekafsSplitBrain
        expr: hekafs_split_brain > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }}: {{ $value }} files have versions that nobody can choose between'
          description: 'docs/OPERATING.md, "Split brain"'
      - alert: HekafsReadingCopy
        expr: hekafs_mirror_age_seconds > 300 and hekafs_mirror_serving == 1
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} reads from its own copy, which is {{ $value | humanizeDuration }} old'
          description: 'On it: hfs_config status'
      - alert: HekafsCopyNotKept
        expr: hekafs_reason{code="mirror-incomplete"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not keep its copy up to date'
          description: 'On it: hfs_config status'
      - alert: HekafsOperationsTooLate
        expr: increase(hekafs_deadline_answers_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} answered {{ printf "%.0f" $value }} operations with a time-out'
          description: 'Something below hangs; on it: hfs_config status'
      - alert: HekafsWritesRejected
        expr: sum by (instance, reason) (increase(hekafs_refusals_total{reason!="changing"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refused writes: {{ $labels.reason }}'
          description: 'On it: cat /etc/hekafs/.hekafs/reason'
      - alert: HekafsSlowWrites
        expr: histogram_quantile(0.95, sum by (instance, le) (rate(hekafs_operation_duration_seconds_bucket{kind="write"}[10m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }}: one write in twenty takes longer than a second'
          description: 'Look at the network and the disks of the config servers'
      - alert: HekafsJournalLost
        expr: increase(hekafs_journal_dropped_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} lost records of changes: hfs_config log has gaps'
          description: 'Nothing to mend; it happens while the filesystem takes no writes for long'
      - alert: HekafsNodeBehind
        expr: max by (node) (hekafs_journal_counter) - on (node) group_right () hekafs_journal_counter > 100
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not seen the last {{ $value }} changes of node {{ $labels.node }}'
          description: 'On it: hfs_config status'
