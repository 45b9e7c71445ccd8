# Alert rules for Prometheus. docs/reference/operations.md has a section on each: what it means, and what to do.
# docs/monitoring.md shows how to scrape the nodes.
#
# Targets belong to one cluster if they agree in the labels `cluster`, `namespace` and `job`, of which the first two may be absent.
# Every rule keeps these labels, and begins its summary with them.
groups:
  - name: repl
    rules:
      # A dead node has only the labels of its target. It is one of ours if its job or container has our name, or if its cluster has
      # reported metrics. The last operand keeps the alert firing when the whole cluster stays down for longer than a day.
      - alert: ReplNodeDown
        expr: |
          up == 0 and on (cluster, namespace, job) (
            up{job="repl"} or up{container="repl"} or last_over_time(repl_writable[1d]) or ALERTS{alertname="ReplNodeDown"}
          )
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            {{ $labels.instance }} is down or unreachable
          runbook: docs/reference/operations.md#a-node-is-down

      - alert: ReplMemberDown
        expr: max by (cluster, namespace, job, node) (repl_node_up) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            no other node can reach node {{ $labels.node }}: `repl check` says why
          runbook: docs/reference/operations.md#a-node-is-down

      # A node that has just started reports node_cut_off instead of an outage, as long as writes work at other nodes.
      - alert: ReplNoLeader
        expr: |
          (repl_writable == 0 or repl_raft_has_leader == 0)
            unless on (cluster, namespace, job, instance) repl_health_finding{code="node_cut_off"}
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            {{ $labels.instance }} has no leader that can commit: nothing can be written; bring back the other nodes, or the network
          runbook: docs/reference/operations.md#no-leader

      - alert: ReplNodeCutOff
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="node_cut_off"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} is running, but has no link with the leader: check its peer address and the network
          runbook: docs/reference/operations.md#no-leader

      - alert: ReplTwoClusters
        expr: max by (cluster, namespace, job, instance) (repl_health_finding{code="two_clusters"})
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            {{ $labels.instance }} is a cluster of its own, but is meant to be a member of another one: `repl check` says what to do
          runbook: docs/reference/operations.md#two-clusters-at-one-address

      - alert: ReplRolloutHeld
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="rollout_held"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            the new node {{ $labels.node }} stays unready while a voter is down: bring that one back, or remove it
          runbook: docs/reference/operations.md#a-new-node-fails-its-readiness-check

      - alert: ReplNodeBehind
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="node_lags"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} lags behind: check its disk, CPU and network
          runbook: docs/reference/operations.md#replication-lag

      - alert: ReplDiskFull
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="disk_full"})
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} has a full disk: free some space
          runbook: docs/reference/operations.md#the-disk-is-full-or-fails

      - alert: ReplSpaceLow
        expr: max by (cluster, namespace, job, code, node) (repl_health_finding{code=~"disk_low|total_limit"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            space for messages is running out ({{ $labels.code }}): delete topics, lower their retention, or add room
          runbook: docs/reference/operations.md#low-disk-space

      # `increase` needs two samples, and Prometheus by default scrapes once a minute.
      - alert: ReplPublishesRefused
        expr: |
          sum by (cluster, namespace, job) (increase(repl_http_problems_total{code="storage-full"}[2m])) > 0
            or max by (cluster, namespace, job) (repl_health_finding{code="publishes_refused"})
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            publishes are refused for lack of space: delete topics, lower their retention, or add room
          runbook: docs/reference/operations.md#low-disk-space

      - alert: ReplStoreDamaged
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="store_damaged"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} has damaged messages that no other node has given it: check its disk
          runbook: docs/reference/operations.md#stored-messages-are-damaged

      # The finding may last only seconds, if the node then replaces its store.
      - alert: ReplDataDiffers
        expr: max by (cluster, namespace, job, node) (max_over_time(repl_health_finding{code="data_differs"}[15m]))
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            the data of {{ with $labels.node }}node {{ . }}{{ else }}the nodes{{ end }} has differed: run `repl cluster status`
          runbook: docs/reference/operations.md#nodes-have-different-data

      - alert: ReplStoreSetAside
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="store_set_aside"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} keeps damaged or differing files that were set aside: check its disk
          runbook: docs/reference/operations.md#a-damaged-store-was-replaced

      # The finding lasts less than a minute, since the node then ends the backup.
      - alert: ReplBackupStalled
        expr: max by (cluster, namespace, job, node) (max_over_time(repl_health_finding{code="backup_stalled"}[15m]))
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            a backup of node {{ $labels.node }} was not read, and may have failed: check the job that saves it
          runbook: docs/reference/operations.md#a-backup-stalls

      - alert: ReplEraseOverdue
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="erase_overdue"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} may keep deleted messages for longer than --erase-within
          runbook: docs/reference/operations.md#data-erasure-is-overdue

      - alert: ReplMemoryLow
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="memory_low"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} is near its memory limit: raise it
          runbook: docs/reference/operations.md#running-out-of-memory

      - alert: ReplDiskStalled
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="disk_stalled"})
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            the disk of node {{ $labels.node }} has stopped completing writes: check its volume
          runbook: docs/reference/operations.md#the-disk-is-full-or-fails

      - alert: ReplConnectionLimit
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="connection_limit"})
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} refuses new streams: raise --max-connections, or add a node
          runbook: docs/reference/operations.md#connection-limit-reached

      - alert: ReplStreamHeadroomLow
        expr: max by (cluster, namespace, job) (repl_health_finding{code="stream_headroom_low"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            if a node fails, the others cannot take all of its streams: add a node, or raise --max-connections
          runbook: docs/reference/operations.md#connection-limit-reached

      - alert: ReplLimitReached
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="limit_reached"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            a limit of node {{ $labels.node }} keeps refusing: `repl check` names the setting and the client
          runbook: docs/reference/operations.md#a-limit-is-exceeded-repeatedly

      - alert: ReplRequestFlood
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="request_flood"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} keeps refusing requests, because callers without permission hold too much memory
          runbook: docs/reference/operations.md#a-flood-of-requests-without-permission

      - alert: ReplSignInFails
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code=~"issuer_unreachable|auth_unreachable|auth_response_invalid"})
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} gets no valid response from --token-jwks-url or --auth-url: check that service
          runbook: docs/reference/operations.md#the-token-issuer-or-the-auth-url-is-down

      - alert: ReplOutboxFails
        expr: |
          max by (cluster, namespace, job) (repl_health_finding{code="outbox_failing"})
            or max by (cluster, namespace, job) (repl_outbox_lag_seconds) > 60
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            rows of the outbox wait: `repl check` says why
          runbook: docs/reference/operations.md#the-outbox-fails

      - alert: ReplOutboxRowsRefused
        expr: max by (cluster, namespace, job) (repl_health_finding{code="outbox_rows_refused"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            the outbox has rows that could not be published: their column `refused` says why
          runbook: docs/reference/operations.md#outbox-rows-are-rejected

      - alert: ReplWebhookFails
        expr: max by (cluster, namespace, job) (repl_health_finding{code="webhook_failing"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            messages wait for the webhook: `repl check` says why
          runbook: docs/reference/operations.md#the-webhook-fails

      - alert: ReplWebhookLostMessages
        expr: max by (cluster, namespace, job) (repl_health_finding{code="webhook_messages_lost"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            messages were gone before the webhook had delivered them: `repl check` names their topics
          runbook: docs/reference/operations.md#the-webhook-has-lost-messages

      - alert: ReplPresenceLogMissing
        expr: max by (cluster, namespace, job) (repl_health_finding{code="presence_log_lost"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            joins and leaves are lost: create the topic that `presenceLog` names
          runbook: docs/reference/operations.md#a-presence-log-is-missing

      - alert: ReplTopicsRunOut
        expr: max by (cluster, namespace, job) (repl_health_finding{code="topic_limit"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            80 % of the topics are used: raise `--max-topics`, or let topics expire
          runbook: docs/reference/operations.md#topic-limit-reached

      - alert: ReplMembersRunOut
        expr: max by (cluster, namespace, job) (repl_health_finding{code="member_limit"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            80 % of the places for members are used: raise `--max-members`
          runbook: docs/reference/operations.md#member-ticket-or-subscription-limit-reached

      - alert: ReplRoomFull
        expr: max by (cluster, namespace, job) (repl_health_finding{code="room_full"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            a topic has 5,000 members, and further readers appear offline: `repl check` names it
          runbook: docs/reference/operations.md#a-topic-has-too-many-presence-members

      - alert: ReplTicketsRunOut
        expr: max by (cluster, namespace, job) (repl_health_finding{code="ticket_limit"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            80 % of the tickets are used: raise `--max-tickets`
          runbook: docs/reference/operations.md#member-ticket-or-subscription-limit-reached

      - alert: ReplSubscriptionsRunOut
        expr: max by (cluster, namespace, job) (repl_health_finding{code="subscription_limit"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            80 % of the places for subscriptions of the hub are used: raise `--mercure-max-subscriptions`
          runbook: docs/reference/operations.md#member-ticket-or-subscription-limit-reached

      - alert: ReplRevocationsRunOut
        expr: max by (cluster, namespace, job) (repl_health_finding{code="revocation_limit"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            half of the revocations are used: lower `--token-life-max`, or raise `--max-revocations`
          runbook: docs/reference/operations.md#revocation-limit-reached

      - alert: ReplSettingsDiffer
        expr: max by (cluster, namespace, job) (repl_health_finding{code="settings_differ"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            nodes differ in a setting that must be the same: `repl check` says which
          runbook: docs/reference/operations.md#nodes-have-different-settings

      - alert: ReplPoliciesNotSet
        expr: max by (cluster, namespace, job) (repl_health_finding{code="policies_not_set"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            declared policies are not set: `repl check` says why
          runbook: docs/reference/operations.md#configured-policies-are-not-applied

      - alert: ReplRemovedNode
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="removed_node"})
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} was removed, and has been started again: disable it, or empty its data directory
          runbook: docs/reference/operations.md#a-removed-node-was-restarted

      - alert: ReplPeerUnreachable
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="peer_unreachable"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} cannot reach the peer address of a running node: `repl check` names it
          runbook: docs/reference/operations.md#a-peer-address-is-unreachable

      - alert: ReplNameUnresolved
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="name_unresolved"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} cannot resolve the host name of a running node: repair DNS before you restart any node
          runbook: docs/reference/operations.md#a-host-name-is-unresolved

      - alert: ReplJoinAddressReused
        expr: max by (cluster, namespace, job, instance) (repl_health_finding{code="join_address_reused"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            the `--join` of {{ $labels.instance }} leads to another cluster: remove that address
          runbook: docs/reference/operations.md#two-clusters-at-one-address

      - alert: ReplTaskRestarted
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="task_restarted"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            a background task of node {{ $labels.node }} has crashed: report the bug with its log
          runbook: docs/reference/operations.md#a-background-task-was-restarted

      # A rolling restart of five voters can move the leadership five times.
      - alert: ReplLeaderChanges
        expr: changes(repl_raft_term[15m]) > 5
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            {{ $labels.instance }} has seen {{ $value }} elections in 15 minutes
          runbook: docs/reference/operations.md#frequent-leader-elections

      - alert: ReplSlowDisk
        expr: rate(repl_log_fsync_duration_seconds_sum[5m]) / rate(repl_log_fsync_duration_seconds_count[5m]) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            an fsync on {{ $labels.instance }} takes {{ $value | humanizeDuration }}
          runbook: docs/reference/operations.md#the-disk-is-slow

      - alert: ReplErrors
        expr: |
          sum by (cluster, namespace, job, instance) (rate(repl_http_requests_total{status="5xx"}[5m]))
            / sum by (cluster, namespace, job, instance) (rate(repl_http_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            {{ $value | humanizePercentage }} of requests to {{ $labels.instance }} fail with 5xx
          runbook: docs/reference/operations.md#requests-fail-with-5xx-errors

      - alert: ReplSubscribersBehind
        expr: rate(repl_subscriptions_behind_total[5m]) > 1
        for: 10m
        labels: {severity: info}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            subscribers on {{ $labels.instance }} are too slow for live messages
          runbook: docs/reference/operations.md#subscribers-are-too-slow

      - alert: ReplConnectionsRefused
        expr: rate(repl_http_connections_closed_total{reason=~"full|address|rate"}[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            {{ $labels.instance }} refuses connections ({{ $labels.reason }})
          runbook: docs/reference/operations.md#connection-limit-reached

      - alert: ReplClockWrong
        expr: abs(repl_clock_offset_seconds) > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            the clock of {{ $labels.instance }} and cluster time are {{ $value | humanizeDuration }} apart
          runbook: docs/reference/operations.md#clock-skew

      - alert: ReplCertificateExpires
        expr: |
          repl_http_certificate_expiry_timestamp_seconds - time() < 7 * 86400
            or repl_peer_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            a certificate on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          runbook: docs/reference/operations.md#a-certificate-expires

      - alert: ReplFileRejected
        expr: max by (cluster, namespace, job, node) (repl_health_finding{code="file_rejected"})
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.cluster }}{{ . }}/{{ end }}{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}:
            node {{ $labels.node }} has rejected a changed certificate, key or secret, and would fail to restart
          runbook: docs/reference/operations.md#a-changed-file-was-rejected
