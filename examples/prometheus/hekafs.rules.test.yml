# Tests for the alert rules. Run them with: promtool test rules hekafs.rules.test.yml
# (promtool is in Debian's package prometheus). Each test lists all alerts that must fire.
rule_files: [hekafs.rules.yml]
evaluation_interval: 30s
tests:
  - name: healthy and single-server clusters raise no alert
    interval: 30s
    input_series:
      - {series: 'up{job="hekafs", instance="h1:8080"}', values: '1x60'}
      - {series: 'hekafs_gate_open{instance="h1:8080"}', values: '1x60'}
      - {series: 'hekafs_backup_age_seconds{instance="h1:8080"}', values: '86400x60'}
      - {series: 'hekafs_backup_age_seconds{instance="h2:8080"}', values: '900000x60'}
      - {series: 'hekafs_verdict{instance="h1:8080", verdict="agreed"}', values: '1x60'}
      - {series: 'hekafs_verdict{instance="h1:8080", verdict="disagreed"}', values: '0x60'}
      - {series: 'hekafs_server_up{instance="h1:8080", uuid="a", address="h1"}', values: '1x60'}
      - {series: 'hekafs_servers{instance="h1:8080"}', values: '3x60'}
      - {series: 'hekafs_servers_up{instance="h1:8080"}', values: '3x60'}
      - {series: 'hekafs_servers{instance="single:8080"}', values: '1x60'}
      - {series: 'hekafs_servers_up{instance="single:8080"}', values: '1x60'}
      - {series: 'hekafs_brick_running{instance="h1:8080"}', values: '1x60'}
      - {series: 'hekafs_quota_used_bytes{instance="h1:8080"}', values: '89x60'}
      - {series: 'hekafs_quota_limit_bytes{instance="h1:8080"}', values: '100x60'}
      # A server returns and is healed within ten minutes.
      - {series: 'hekafs_heals_pending{instance="h1:8080"}', values: '0x10 5x20 0x30'}
      - {series: 'hekafs_split_brain{instance="h1:8080"}', values: '-1x10 0x50'}
      - {series: 'hekafs_mirror_serving{instance="h1:8080"}', values: '0x60'}
      - {series: 'hekafs_mirror_age_seconds{instance="h1:8080"}', values: '4000x60'}
      - {series: 'hekafs_reason{instance="h1:8080", code="mirror-incomplete"}', values: '0x60'}
      - {series: 'hekafs_deadline_answers_total{instance="h1:8080"}', values: '7x60'}
      # A server joins: writes wait for a moment, and some are refused.
      - {series: 'hekafs_refusals_total{instance="h1:8080", reason="changing"}', values: '0+1x60'}
      - {series: 'hekafs_refusals_total{instance="h1:8080", reason="no-quorum"}', values: '3x60'}
      - {
          series: 'hekafs_operation_duration_seconds_bucket{instance="h1:8080", kind="write", le="0.1"}',
          values: '0+100x60',
        }
      - {
          series: 'hekafs_operation_duration_seconds_bucket{instance="h1:8080", kind="write", le="+Inf"}',
          values: '0+101x60',
        }
      - {series: 'hekafs_journal_dropped_total{instance="h1:8080"}', values: '2x60'}
      - {series: 'hekafs_journal_counter{instance="h1:8080", node="a"}', values: '0+1000x60'}
      - {series: 'hekafs_journal_counter{instance="h2:8080", node="a"}', values: '0+1000x60'}
    promql_expr_test:
      - {
          expr: 'count(ALERTS unless ALERTS{alertname="HekafsHealsStuck", alertstate="pending"})',
          eval_time: 10m,
        }
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 30m}

  - name: a grant expires, and is revoked later
    interval: 1m
    input_series:
      - {series: 'hekafs_grants_expiring{instance="h1:8080"}', values: '0x9 1x9 0x19'}
      - {series: 'hekafs_grants_expiring{instance="h2:8080"}', values: '0x9 1x9 0x19'}
      - {series: 'hekafs_grants_expired{instance="h1:8080"}', values: '0x19 1x9 0x9'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 9m}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="HekafsGrantExpiring"}', value: 1}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 28m
        exp_samples:
          - {labels: '{alertname="HekafsGrantExpired"}', value: 1}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 35m}

  - name: one follower is behind, and later another is gone
    interval: 1m
    input_series:
      - {series: 'hekafs_followers{instance="h1:8080",state="updating"}', values: '3x40'}
      - {series: 'hekafs_followers{instance="h1:8080",state="behind"}', values: '0x9 1x9 0x19'}
      - {series: 'hekafs_followers{instance="h1:8080",state="gone"}', values: '1 0x18 1x9 0x9'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 9m}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="HekafsFollowerBehind"}', value: 1}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 28m
        exp_samples:
          - {labels: '{alertname="HekafsFollowerGone"}', value: 1}
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 35m}

  - name: a backup is missing or old
    interval: 1m
    input_series:
      - {series: 'hekafs_gate_open{job="none"}', values: '1x70'}
      - {series: 'hekafs_gate_open{job="old"}', values: '1x70'}
      - {series: 'hekafs_backup_age_seconds{job="old"}', values: '180000x70'}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="HekafsBackupOld"}', value: 2}

  - name: a single sample raises no alert, even if it is the first
    interval: 30s
    input_series:
      - {series: 'hekafs_heals_pending{instance="h1:8080"}', values: '3 0x9'}
      - {series: 'hekafs_split_brain{instance="h1:8080"}', values: '1 0x9'}
      - {series: 'hekafs_mirror_serving{instance="h1:8080"}', values: '1 0x9'}
      - {series: 'hekafs_mirror_age_seconds{instance="h1:8080"}', values: '4000x10'}
      - {series: 'hekafs_quota_used_bytes{instance="h1:8080"}', values: '95 50x9'}
      - {series: 'hekafs_quota_limit_bytes{instance="h1:8080"}', values: '100x10'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 0m}
      - {expr: 'count(ALERTS)', eval_time: 1m}

  - name: delayed alerts fire once their condition has lasted long enough
    interval: 30s
    input_series:
      - {series: 'up{job="hekafs", instance="h1:8080"}', values: '0x60'}
      - {series: 'hekafs_gate_open{instance="h1:8080"}', values: '0x60'}
      - {series: 'hekafs_verdict{instance="h1:8080", verdict="disagreed"}', values: '1x60'}
      # Only one of two nodes cannot reach the server.
      - {series: 'hekafs_server_up{instance="h1:8080", uuid="c", address="h3"}', values: '0x60'}
      - {series: 'hekafs_server_up{instance="h2:8080", uuid="c", address="h3"}', values: '1x60'}
      - {series: 'hekafs_servers{instance="h1:8080"}', values: '3x60'}
      - {series: 'hekafs_servers_up{instance="h1:8080"}', values: '2x60'}
      - {series: 'hekafs_brick_running{instance="h1:8080"}', values: '0x60'}
      - {series: 'hekafs_quota_used_bytes{instance="h1:8080"}', values: '0x10 90x50'}
      - {series: 'hekafs_quota_used_entries{instance="h1:8080"}', values: '0x10 90x50'}
      - {series: 'hekafs_quota_limit_entries{instance="h1:8080"}', values: '100x60'}
      - {series: 'hekafs_quota_limit_bytes{instance="h1:8080"}', values: '100x60'}
      - {series: 'hekafs_reason{instance="h1:8080", code="mirror-incomplete"}', values: '1x60'}
      - {series: 'hekafs_reason{instance="h1:8080", code="hook-failed"}', values: '0x10 1x50'}
      - {
          series: 'hekafs_operation_duration_seconds_bucket{instance="h1:8080", kind="write", le="1"}',
          values: '0+9x60',
        }
      - {
          series: 'hekafs_operation_duration_seconds_bucket{instance="h1:8080", kind="write", le="5"}',
          values: '0+10x60',
        }
      - {
          series: 'hekafs_operation_duration_seconds_bucket{instance="h1:8080", kind="write", le="+Inf"}',
          values: '0+10x60',
        }
      - {series: 'hekafs_journal_counter{instance="h1:8080", node="a"}', values: '50x60'}
      - {series: 'hekafs_journal_counter{instance="h2:8080", node="a"}', values: '200x60'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertstate="firing"})', eval_time: 0m}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HekafsNodeUnresponsive"}', value: 1}
          - {labels: '{alertname="HekafsWritesRefused"}', value: 1}
          - {labels: '{alertname="HekafsServersDisagree"}', value: 1}
          - {labels: '{alertname="HekafsServerDown"}', value: 1}
          - {labels: '{alertname="HekafsBrickDown"}', value: 1}
          - {labels: '{alertname="HekafsNodeBehind"}', value: 1}
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HekafsNodeUnresponsive"}', value: 1}
          - {labels: '{alertname="HekafsWritesRefused"}', value: 1}
          - {labels: '{alertname="HekafsServersDisagree"}', value: 1}
          - {labels: '{alertname="HekafsServerDown"}', value: 1}
          - {labels: '{alertname="HekafsQuorumAtRisk"}', value: 1}
          - {labels: '{alertname="HekafsBrickDown"}', value: 1}
          - {labels: '{alertname="HekafsMirrorIncomplete"}', value: 1}
          - {labels: '{alertname="HekafsHookFailed"}', value: 1}
          - {labels: '{alertname="HekafsTreeNearQuota"}', value: 1}
          - {labels: '{alertname="HekafsTreeNearEntryLimit"}', value: 1}
          - {labels: '{alertname="HekafsSlowWrites"}', value: 1}
          - {labels: '{alertname="HekafsNodeBehind"}', value: 1}

  - name: immediate alerts fire with the labels of the affected node
    interval: 30s
    input_series:
      - {series: 'hekafs_heals_pending{instance="h1:8080"}', values: '3x60'}
      - {series: 'hekafs_split_brain{instance="h1:8080"}', values: '2x60'}
      - {series: 'hekafs_mirror_serving{instance="h1:8080"}', values: '1x60'}
      - {series: 'hekafs_mirror_age_seconds{instance="h1:8080"}', values: '0+30x60'}
      - {series: 'hekafs_deadline_answers_total{instance="h1:8080"}', values: '0x50 1x10'}
      - {series: 'hekafs_refusals_total{instance="h1:8080", reason="no-quorum"}', values: '0x50 4x10'}
      - {series: 'hekafs_journal_dropped_total{instance="h1:8080"}', values: '0x50 1x10'}
    promql_expr_test:
      - expr: 'ALERTS'
        eval_time: 27m
        exp_samples:
          - {
              labels: 'ALERTS{alertname="HekafsHealsStuck", alertstate="firing", instance="h1:8080", severity="warning"}',
              value: 1,
            }
          - {
              labels: 'ALERTS{alertname="HekafsSplitBrain", alertstate="firing", instance="h1:8080", severity="critical"}',
              value: 1,
            }
          - {
              labels: 'ALERTS{alertname="HekafsReadingMirror", alertstate="firing", instance="h1:8080", severity="warning"}',
              value: 1,
            }
          - {
              labels: 'ALERTS{alertname="HekafsOperationsTimingOut", alertstate="firing", instance="h1:8080", severity="warning"}',
              value: 1,
            }
          - {
              labels: 'ALERTS{alertname="HekafsWritesRejected", alertstate="firing", instance="h1:8080", reason="no-quorum", severity="warning"}',
              value: 1,
            }
          - {
              labels: 'ALERTS{alertname="HekafsJournalLost", alertstate="firing", instance="h1:8080", severity="warning"}',
              value: 1,
            }
    alert_rule_test:
      - eval_time: 27m
        alertname: HekafsReadingMirror
        exp_alerts:
          - exp_labels: {severity: warning, instance: 'h1:8080'}
            exp_annotations:
              summary: 'h1:8080 reads from its local mirror, which is 27m 0s old'
              description: 'On that node, run: hfs_config status'
