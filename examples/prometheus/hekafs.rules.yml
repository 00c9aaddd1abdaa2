# Alerts for Prometheus. Scrape GET /metrics of every node's hekafsd (port 8080 unless --listen says otherwise):
#
#   scrape_configs:
#     - job_name: hekafs
#       static_configs:
#         - targets: [h1:8080, h2:8080, h3:8080]
#   rule_files: [hekafs.rules.yml]
#
# Each description names a command for further diagnosis. docs/guides/TROUBLESHOOTING.md has a remedy for each reason.
groups:
  - name: hekafs
    rules:
      - alert: HekafsNodeUnresponsive
        expr: up{job="hekafs"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'hekafsd on {{ $labels.instance }} is not responding'
          description: 'On that node, run: systemctl status hekafsd'
      - alert: HekafsWritesRefused
        expr: hekafs_gate_open == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has refused writes for a minute'
          description: 'On that node, run: hfs_config status'
      - alert: HekafsServersDisagree
        expr: hekafs_verdict{verdict="disagreed"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }}: the mounted server set does not match the markers'
          description: 'On that node, run: hfs_config status; hfs_config heal --dry-run'
      - alert: HekafsServerDown
        expr: min by (uuid, address) (hekafs_server_up) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'config server {{ $labels.address }} is down as seen by at least one node'
          description: 'On {{ $labels.address }}: systemctl status hekafsd'
      - alert: HekafsQuorumAtRisk
        expr: hekafs_servers_up <= floor(hekafs_servers / 2) + 1 and hekafs_servers_up < hekafs_servers
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }}: losing one more config server would lose quorum'
          description: 'To see which servers are down, run: hfs_config status'
      - alert: HekafsBrickDown
        expr: hekafs_brick_running == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'the brick of {{ $labels.instance }} is not running'
          description: 'On that node, run: hfs_config heal --dry-run. See also /var/log/hekafs/brick.log'
      - alert: HekafsHealsStuck
        expr: hekafs_heals_pending > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }}: heals have been pending for 15 minutes'
          description: 'Run: hfs_config heal'
      - alert: HekafsSplitBrain
        expr: hekafs_split_brain > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }}: {{ $value }} files are in split brain'
          description: 'See docs/guides/TROUBLESHOOTING.md, "Split brain"'
      - alert: HekafsDiskLow
        expr: hekafs_brick_space_low == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'the disk of the brick on {{ $labels.instance }} is low on space or inodes'
          description: 'See docs/guides/TROUBLESHOOTING.md, "A full disk"'
      - alert: HekafsTreeNearQuota
        expr: hekafs_quota_used_bytes / hekafs_quota_limit_bytes >= 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'the tree uses {{ $value | humanizePercentage }} of the quota on {{ $labels.instance }}'
          description: 'Run `hfs_config doctor`, which names the directory and the writer'
      - alert: HekafsTreeNearEntryLimit
        expr: hekafs_quota_used_entries / hekafs_quota_limit_entries >= 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'the tree has {{ $value | humanizePercentage }} of the allowed entries on {{ $labels.instance }}'
          description: 'Run `hfs_config doctor`, which names the directory and the writer'
      - alert: HekafsReadingMirror
        expr: hekafs_mirror_age_seconds > 300 and hekafs_mirror_serving == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} reads from its local mirror, which is {{ $value | humanizeDuration }} old'
          description: 'On that node, run: hfs_config status'
      - alert: HekafsMirrorIncomplete
        expr: hekafs_reason{code="mirror-incomplete"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'the mirror on {{ $labels.instance }} is out of date'
          description: 'On that node, run: hfs_config status'
      - alert: HekafsHookFailed
        expr: hekafs_reason{code=~"hook-failed|rollout-stopped"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} does not run the present release: {{ $labels.code }}'
          description: 'On that node, run: hfs_config status'
      - alert: HekafsOperationsTimingOut
        expr: increase(hekafs_deadline_answers_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ printf "%.0f" $value }} operations timed out on {{ $labels.instance }}'
          description: 'The backing filesystem hangs. On that node, run: hfs_config status'
      - alert: HekafsWritesRejected
        expr: sum by (instance, reason) (increase(hekafs_refusals_total{reason!="changing"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refused writes: {{ $labels.reason }}'
          description: 'On that node, run: cat /etc/hekafs/.hekafs/reason'
      - alert: HekafsSlowWrites
        expr: histogram_quantile(0.95, sum by (instance, le) (rate(hekafs_operation_duration_seconds_bucket{kind="write"}[10m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }}: 5 % of writes take longer than a second'
          description: 'Check the network and the disks of the config servers'
      - alert: HekafsJournalLost
        expr: increase(hekafs_journal_dropped_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} dropped journal records: hfs_config log has gaps'
          description: 'No action needed. This happens if the journal cannot be written for a long time.'
      - alert: HekafsNodeBehind
        expr: max by (node) (hekafs_journal_counter) - on (node) group_right () hekafs_journal_counter > 100
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not seen the last {{ $value }} changes of node {{ $labels.node }}'
          description: 'On that node, run: hfs_config status'
      - alert: HekafsGrantExpiring
        expr: max by (job) (hekafs_grants_expiring) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'a grant expires soon, and its holder will lose access'
          description: 'On any node, run: hfs_config doctor'
      - alert: HekafsGrantExpired
        expr: max by (job) (hekafs_grants_expired) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'a grant has expired and is not revoked, so its followers keep outdated files'
          description: 'On any node, run: hfs_config doctor'
      - alert: HekafsFollowerBehind
        expr: max by (job) (hekafs_followers{state="behind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'followers that do not run the present files: {{ $value }}'
          description: 'On any node, run: hfs_config status --fleet'
      - alert: HekafsFollowerGone
        expr: max by (job) (hekafs_followers{state="gone"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'followers that have lost contact: {{ $value }}'
          description: 'On any node, run: hfs_config status --fleet'
      # Also fires if no node has made a backup, or the node that makes them is down.
      - alert: HekafsBackupOld
        expr: count by (job) (hekafs_gate_open) unless min by (job) (hekafs_backup_age_seconds) < 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'no running node has made a backup in the last two days'
          description: 'On any node, run: hfs_config backup FILE'
