# Prometheus alert rules for Botmesh. docs/operate/alerts.md explains how to install them and how to respond to each alert.
#
# The rules assume one scrape job per cluster, with "botmesh" in its name, and a scrape interval of at most 15 seconds.

groups:
  - name: botmesh-platforms
    interval: 10s
    rules:
      # A rejected connection is retried at least every five minutes.
      - alert: BotmeshPlatformUnauthorized
        expr: sum by (job, provider) (increase(botmesh_platform_errors_total{kind="unauthorized"}[6m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "The platform rejects the credentials of {{ $labels.provider }}"
          description: >-
            The token was probably revoked or has expired. Problems in the console gives the details.
            Set a new token on every node. Unless it is in a token file, restart the nodes one by one.
          runbook: docs/operate/alerts.md#botmeshplatformunauthorized

      - alert: BotmeshProviderDisconnected
        expr: sum by (job, provider) (botmesh_provider_connected) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node is connected to {{ $labels.provider }}"
          description: >-
            The bot receives no messages from this platform. Problems in the console gives the reason.
          runbook: docs/operate/alerts.md#botmeshproviderdisconnected

      - alert: BotmeshProviderFailing
        expr: botmesh_provider_working == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use {{ $labels.provider }}"
          description: >-
            The node cannot reach the platform, or its credentials are rejected. `botmesh status` gives the reason.
          runbook: docs/operate/alerts.md#botmeshproviderfailing

      # Short rate limits are normal, so this alert also requires a late reply.
      - alert: BotmeshRateLimited
        expr: |
          max by (job, provider) (botmesh_oldest_unsent_reply_seconds) > 15
          and on (job, provider) (
            botmesh_rate_limit_wait_seconds > 0
            or increase(botmesh_platform_errors_total{kind="rate_limited"}[1m]) > 0
          )
        labels:
          severity: warning
        annotations:
          summary: "A rate limit of {{ $labels.provider }} delays replies"
          description: >-
            The oldest reply has waited for {{ $value | humanizeDuration }}. The console lists the chats with unsent
            replies. Replies are sent when the limit ends. If this recurs, lower the provider's per_second.
          runbook: docs/operate/alerts.md#botmeshratelimited

      - alert: BotmeshRepliesFailing
        expr: |
          sum by (job, provider) (botmesh_replies_failing) > 0
          and max by (job, provider) (botmesh_oldest_unsent_reply_seconds) > 15
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Replies cannot be sent through {{ $labels.provider }}"
          description: >-
            Sends fail and are being retried. The console shows the unsent replies with their last error. The log has
            the warning "replies cannot be sent".
          runbook: docs/operate/alerts.md#botmeshrepliesfailing

      - alert: BotmeshRepliesDelayed
        expr: max by (job, provider) (botmesh_oldest_unsent_reply_seconds) > 300
        labels:
          severity: warning
        annotations:
          summary: "Replies wait for more than five minutes at {{ $labels.provider }}"
          description: >-
            The oldest reply has waited for {{ $value | humanizeDuration }}. The console lists the chats with unsent
            replies. If none of them has an error, the bot produces messages faster than its rate limit allows.
          runbook: docs/operate/alerts.md#botmeshrepliesdelayed

      - alert: BotmeshRepliesUndelivered
        expr: sum by (job) (increase(botmesh_undelivered_total[1h])) > 0
        labels:
          severity: info
        annotations:
          summary: "Replies were not delivered"
          description: >-
            A platform rejected replies or never confirmed them. The console lists the undelivered replies with their
            reasons, and can retry or drop them.
          runbook: docs/operate/alerts.md#botmeshrepliesundelivered

  - name: botmesh-handlers
    interval: 10s
    rules:
      # A count instead of a ratio, so that one failing chat among thousands is not missed.
      - alert: BotmeshHandlerFailing
        expr: sum by (job, provider) (increase(botmesh_handler_runs_total{outcome=~"error|timeout"}[5m])) >= 3
        labels:
          severity: warning
        annotations:
          summary: "Handlers fail for messages from {{ $labels.provider }}"
          description: >-
            Handlers or steps returned errors or timed out. The console lists the recent failures with chat and error.
            Later messages of an affected chat wait during the retries.
          runbook: docs/operate/alerts.md#botmeshhandlerfailing

      - alert: BotmeshHandlerUnreachable
        expr: botmesh_handler_working == 0 or botmesh_handler_reachable == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The handler of {{ $labels.instance }} does not work"
          description: >-
            Messages move to a node whose handler works, or wait for one. `botmesh status` gives the reason.
          runbook: docs/operate/alerts.md#botmeshhandlerunreachable

      - alert: BotmeshServiceDown
        expr: botmesh_services_down > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The handler of {{ $labels.instance }} reports an outage of a service"
          description: >-
            Messages that need the service wait. `botmesh status` names the service and the error.
          runbook: docs/operate/alerts.md#botmeshservicedown

      # The window keeps the alert firing when the step timeout cancels the call and its retry starts from zero.
      - alert: BotmeshRecordedCallStuck
        expr: max_over_time(botmesh_oldest_running_call_seconds{kind="call"}[2m]) > 30
        labels:
          severity: warning
        annotations:
          summary: "A recorded call is stuck on {{ $labels.instance }}"
          description: >-
            A call has run for {{ $value | humanizeDuration }}. The console lists the running calls with name and chat.
            Check the service that the call uses.
          runbook: docs/operate/alerts.md#botmeshrecordedcallstuck

      # The window bridges a change of the Raft leader, which reports this gauge.
      - alert: BotmeshDeadLetters
        expr: max by (job) (max_over_time(botmesh_dead_letters_stored[1m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "Messages failed on every attempt"
          description: >-
            Dead letters: {{ $value }}. The console lists them with chat, time and error. Fix the cause, and then retry
            or drop them.
          runbook: docs/operate/alerts.md#botmeshdeadletters

      # A rolling deploy can hold a conversation briefly.
      - alert: BotmeshConversationsHeld
        expr: max by (job, conversation, difference) (max_over_time(botmesh_conversations_held[1m])) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Conversation {{ $labels.conversation }} is held: {{ $labels.difference }}"
          description: >-
            Chats that cannot continue: {{ $value }}. Run `botmesh conversation list --held`. Deploy matching code, or
            end or restart the conversations.
          runbook: docs/operate/alerts.md#botmeshconversationsheld

      - alert: BotmeshLeftovers
        expr: max by (job, kind) (max_over_time(botmesh_leftovers_stored{kind=~"call|signal"}[1m])) > 0
        labels:
          severity: warning
        annotations:
          summary: "A conversation left a {{ $labels.kind }} behind"
          description: >-
            Leftovers of this kind: {{ $value }}. A user may have paid and received nothing. Run
            `botmesh conversation leftovers`, resolve each case, and dismiss it.
          runbook: docs/operate/alerts.md#botmeshleftovers

      - alert: BotmeshMessagesWaiting
        expr: max by (job) (botmesh_tickets_waiting) > 100
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Messages wait for their turn"
          description: >-
            {{ $value }} messages are queued behind others. The console shows the busiest chats. One long queue
            indicates a stuck step, and many queues indicate overload.
          runbook: docs/operate/alerts.md#botmeshmessageswaiting

      - alert: BotmeshTimersLate
        expr: max by (job) (botmesh_timer_overdue_seconds) > 60
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Timers of conversations do not fire"
          description: >-
            A timer has been due for {{ $value | humanizeDuration }}. Check in the console that a replica runs each
            provider and that messages are being handled.
          runbook: docs/operate/alerts.md#botmeshtimerslate

      - alert: BotmeshJobsAbandoned
        expr: sum by (job) (increase(botmesh_jobs_given_up_total[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: "A scheduled job failed on every attempt"
          description: >-
            Search the log for "scheduled job run abandoned", which names the job. The errors before that line give the
            reason.
          runbook: docs/operate/alerts.md#botmeshjobsabandoned

      - alert: BotmeshWebhooksFailing
        expr: |
          sum by (job, instance) (rate(botmesh_public_http_responses_total{status=~"5.."}[2m]))
            / sum by (job, instance) (rate(botmesh_public_http_responses_total[2m])) > 0.05
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The public listener of {{ $labels.instance }} returns server errors"
          description: >-
            {{ $value | humanizePercentage }} of the responses have a 5xx status. Check the node's /readyz, and that the
            load balancer sends traffic only to nodes that are ready.
          runbook: docs/operate/alerts.md#botmeshwebhooksfailing

  - name: botmesh-nodes
    interval: 10s
    rules:
      - alert: BotmeshNodeDown
        expr: up{job=~".*botmesh.*"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: >-
            Prometheus cannot scrape this node. Run `botmesh status` on another node, and read this node's log. A node
            that starts on a full disk also does not respond.
          runbook: docs/operate/alerts.md#botmeshnodedown

      - alert: BotmeshMetricsMissing
        expr: absent(botmesh_ready)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has no metrics from any Botmesh node"
          description: >-
            Most other Botmesh alerts cannot fire. Check the targets page of Prometheus.
          runbook: docs/operate/alerts.md#botmeshmetricsmissing

      - alert: BotmeshNodeNotReady
        expr: botmesh_ready == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: >-
            The node serves no traffic. Its /readyz gives the reason.
          runbook: docs/operate/alerts.md#botmeshnodenotready

      - alert: BotmeshMemberUnreachable
        expr: (botmesh_members - botmesh_members_reachable > 0) and botmesh_raft_leader == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The leader of {{ $labels.job }} cannot reach every member"
          description: >-
            Unreachable members: {{ $value }}. The console and `botmesh status` name them.
          runbook: docs/operate/alerts.md#botmeshmemberunreachable

      - alert: BotmeshCannotCommit
        expr: max by (job) (botmesh_can_commit) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} cannot commit"
          description: >-
            The bot neither accepts nor handles messages. /readyz on any node gives the reason. Start or reconnect a
            majority of the voters, or free their disks.
          runbook: docs/operate/alerts.md#botmeshcannotcommit

      - alert: BotmeshNoFailureTolerance
        expr: max by (job) (botmesh_failure_tolerance) == 0 and max by (job) (botmesh_members) >= 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "One more failure will stop the cluster {{ $labels.job }}"
          description: >-
            Do not restart any node. /readyz on a healthy node lists the members that are unreachable or impaired.
          runbook: docs/operate/alerts.md#botmeshnofailuretolerance

      # A rolling restart can cause one election per node.
      - alert: BotmeshFrequentElections
        expr: max by (job) (changes(botmesh_raft_term[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "The cluster {{ $labels.job }} elects leaders too often"
          description: >-
            The Raft term changed {{ $value }} times in 15 minutes. Check the nodes' disks, network and CPU load, and
            run `botmesh doctor`.
          runbook: docs/operate/alerts.md#botmeshfrequentelections

      - alert: BotmeshLeasesExpiring
        expr: increase(botmesh_lease_lost_total{reason="expired"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} failed to renew a lease"
          description: >-
            The replica was overloaded, frozen or partitioned. Search its log for "lost a lease", and check its host.
          runbook: docs/operate/alerts.md#botmeshleasesexpiring

      - alert: BotmeshWrongSuspicions
        expr: increase(botmesh_wrong_suspicions_total[15m]) >= 2
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is taken over although it is only slow"
          description: >-
            Check the host's CPU load, and search the log for handlers that block their thread. `botmesh status` shows
            the takeover waits.
          runbook: docs/operate/alerts.md#botmeshwrongsuspicions

      # This happens at startup, before the first scrape, so increase() would miss it.
      - alert: BotmeshReplicaIdShared
        expr: max by (job) (botmesh_replica_id_shared_total) > 0
        labels:
          severity: warning
        annotations:
          summary: "Two processes have used the same replica id"
          description: >-
            The console and `botmesh status` list the sessions. Give each process a unique id, and restart both.
          runbook: docs/operate/alerts.md#botmeshreplicaidshared

      - alert: BotmeshConnectionsRefused
        expr: increase(botmesh_connections_refused_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.listener }} listener of {{ $labels.instance }} rejects connections"
          description: >-
            The listener has reached its connection limit. Compare botmesh_connections_open with
            botmesh_connections_max, and check the file descriptor limit.
          runbook: docs/operate/alerts.md#botmeshconnectionsrefused

      - alert: BotmeshDedupeWindowShrunk
        expr: max by (job) (botmesh_dedupe_window_shrunk) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Message ids are forgotten early"
          description: >-
            A late redelivery could be handled twice. botmesh_dedupe_window_ms shows the effective window. Raise
            dedupe_ids or lower dedupe_window.
          runbook: docs/operate/alerts.md#botmeshdedupewindowshrunk

  - name: botmesh-storage
    interval: 10s
    rules:
      - alert: BotmeshDiskFull
        expr: botmesh_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: >-
            The node rejects writes. The console shows each node's free space. Free some space on the disk of the data
            directory, and the node resumes by itself.
          runbook: docs/operate/alerts.md#botmeshdiskfull

      - alert: BotmeshDiskLow
        expr: botmesh_disk_free_bytes < 4 * botmesh_disk_low_water_bytes and botmesh_disk_full == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full"
          description: >-
            {{ $value | humanize1024 }}B are free. The console shows each node's free space. Free some space before the
            node rejects writes.
          runbook: docs/operate/alerts.md#botmeshdisklow

      - alert: BotmeshDataCorrupted
        expr: |
          increase(botmesh_scrub_faults_total[1d]) > 0 or increase(botmesh_files_damaged_total[1d]) > 0
            or botmesh_scrub_faults_total > 0 unless last_over_time(botmesh_scrub_faults_total[1d] offset 1d)
            or botmesh_files_damaged_total > 0 unless last_over_time(botmesh_files_damaged_total[1d] offset 1d)
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} found corrupt data on its disk"
          description: >-
            The node's log names the data. Check the kernel log and the disk's health.
          runbook: docs/operate/alerts.md#botmeshdatacorrupted

      - alert: BotmeshFilesLost
        expr: max by (job) (botmesh_files_lost) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Stored files are missing from every node"
          description: >-
            Replies that contain these files cannot be sent, and backups are incomplete. `botmesh doctor` lists the
            files.
          runbook: docs/operate/alerts.md#botmeshfileslost

      - alert: BotmeshFilesMissing
        expr: botmesh_files_missing > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot fetch stored files"
          description: >-
            The node's log gives the reason. Check that the other nodes are reachable and that the disk has free space.
          runbook: docs/operate/alerts.md#botmeshfilesmissing

  - name: botmesh-maintenance
    interval: 10s
    rules:
      # A node that has not read its backup directory reports no timestamp, which counts as no backup. So does a
      # timestamp in the future.
      - alert: BotmeshBackupOverdue
        expr: |
          time() - max by (job) (
            botmesh_backup_last_success_timestamp_seconds < time() + 300 or 0 * botmesh_backup_interval_seconds
          ) > 2 * min by (job) (botmesh_backup_interval_seconds)
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} has no recent backup"
          description: >-
            The newest scheduled backup is older than two intervals. Search the log of the nodes that take backups for
            the error.
          runbook: docs/operate/alerts.md#botmeshbackupoverdue

      # increase() alone would miss a failure before the first scrape.
      - alert: BotmeshBackupFailing
        expr: |
          increase(botmesh_backup_failures_total[1h]) > 0
            or botmesh_backup_failures_total > 0 unless last_over_time(botmesh_backup_failures_total[1h] offset 1h)
        labels:
          severity: warning
        annotations:
          summary: "A scheduled backup failed on {{ $labels.instance }}"
          description: >-
            The node's log gives the reason. Check the free space and the permissions of the backup directory.
          runbook: docs/operate/alerts.md#botmeshbackupfailing

      - alert: BotmeshUpgradePending
        expr: max by (job) (botmesh_upgrade_pending) == 1
        for: 1d
        labels:
          severity: info
        annotations:
          summary: "An upgrade of {{ $labels.job }} has not been finalized for a day"
          description: >-
            Features that need the new protocol version are unavailable. `botmesh status` shows the versions. Finalize
            the upgrade or roll it back.
          runbook: docs/operate/alerts.md#botmeshupgradepending
