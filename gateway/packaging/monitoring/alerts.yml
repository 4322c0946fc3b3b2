# Prometheus alert rules for Tidegate. They expect a scrape job named `tidegate`; see docs/metrics.md.
# `summary` says what is wrong, and `description` says what to do. Run the commands on the gateway's machine, as a user
# who may read its topics.
groups:
  - name: tidegate
    rules:
      - alert: TidegateDown
        expr: up{job="tidegate"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is not responding.
          description: >-
            Look at `systemctl status tidegate` and `journalctl -u tidegate -n 50` on the box. If it runs, Prometheus cannot reach it or its
            login is refused; its page of targets says which.

      - alert: TidegateNotReady
        expr: tidegate_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is not ready to accept requests.
          description: >-
            `tidegate status` says why. Usually the disk or the database is full: let consumers catch up or remove them, delete objects, or
            raise store.max_bytes.

      - alert: TidegateRestarts
        expr: changes(process_start_time_seconds{job="tidegate"}[1h]) > 2
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} has restarted {{ $value }} times in the last hour.
          description: >-
            `journalctl -u tidegate --since -1h` has its last words before each end. Without any, the kernel has ended it for want of memory:
            see `journalctl -k --grep oom`.

      - alert: TidegateRefusesMessages
        expr: sum by (job, instance, reason) (increase(tidegate_requests_refused_total{reason=~"quota|full|unwritable|locked|failed"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is refusing messages from devices ({{ $labels.reason }}).
          description: >-
            With the reason quota, `tidegate consumers` shows the consumer whose messages fill the topic: start it or remove it. With any
            other one, `tidegate status` says what is wrong with the disk or the database.

      - alert: TidegatePublicationsRefused
        expr: sum by (job, instance, reason) (increase(tidegate_publications_refused_total{reason!="row_warning"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is refusing MQTT publications ({{ $labels.reason }}). The clients may not notice.
          description: >-
            `tidegate status` shows the client, topic and payload of the latest one, and why it was refused. docs/mqtt.md explains the reasons.

      - alert: TidegateTopicNearlyFull
        expr: tidegate_topic_bytes / tidegate_topic_quota_bytes > 0.8 and tidegate_topic_refuses_when_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Topic {{ $labels.topic }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          description: >-
            When it is full, it refuses messages. `tidegate consumers --topic {{ $labels.topic }}` shows who is behind: start that consumer or
            remove it. `tidegate topics set {{ $labels.topic }}` raises the quota, or drops old messages with `--on-full evict-oldest`.

      - alert: TidegateMessagesExpireSoon
        expr: tidegate_consumer_lag_seconds > 3 * tidegate_consumer_expires_in_seconds
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            Messages for consumer {{ $labels.consumer }} of topic {{ $labels.topic }} on {{ $labels.instance }}
            will expire soon. The oldest has been waiting for {{ $value | humanizeDuration }}.
          description: >-
            Start the consumer. If that takes longer, keep messages for longer: `tidegate topics set {{ $labels.topic }} --ttl-seconds N`.

      - alert: TidegateMessagesLost
        expr: sum by (job, instance, reason) (increase(tidegate_messages_dropped_total{reason=~"expired|full|plugin_fault"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} has dropped undelivered messages ({{ $labels.reason }}).
          description: >-
            expired, full: `tidegate consumers` shows who is behind; start or remove that consumer. plugin_fault: `tidegate plugin list` shows which
            plugin fails; upload a corrected version.

      - alert: TidegateConsumerLags
        expr: tidegate_consumer_lag_seconds > 3600 unless tidegate_consumer_endpoint_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Consumer {{ $labels.consumer }} of topic {{ $labels.topic }} on {{ $labels.instance }} is lagging by
            {{ $value | humanizeDuration }}.
          description: >-
            `tidegate consumers --topic {{ $labels.topic }}` shows whether it is connected (CLIENTS). If not, start it, or remove it if nobody
            needs it any more. If it is, it does not acknowledge: look at its own log.

      - alert: TidegateConsumerParked
        expr: tidegate_consumer_parked == 1
        labels: {severity: warning}
        annotations:
          summary: >-
            Consumer {{ $labels.consumer }} of topic {{ $labels.topic }} on {{ $labels.instance }} is missing
            messages. It was parked because the topic was full.
          description: Start the consumer; it continues with new messages. Raise the quota of the topic if it may be away for so long.

      - alert: TidegateEndpointFails
        expr: tidegate_consumer_endpoint_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The endpoint or broker of consumer {{ $labels.consumer }} (topic {{ $labels.topic }}) on
            {{ $labels.instance }} is not accepting messages.
          description: >-
            `tidegate status` shows its address and the last error. Start or correct it; the gateway tries again by itself, and messages wait
            until they expire.

      - alert: TidegateMessagesHeld
        expr: tidegate_messages_held > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages for topic {{ $labels.topic }} on {{ $labels.instance }} are held because a plugin is failing."
          description: >-
            `tidegate plugin list` shows which plugin, `tidegate plugin show NAME --version N` the error. Give the subscription a version that
            works: `tidegate plugin roll ID NAME VERSION`.

      - alert: TidegatePluginQuarantined
        expr: tidegate_plugin_quarantined > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} plugins on {{ $labels.instance }} are quarantined because they failed too often."
          description: >-
            `tidegate plugin list` shows them. Upload a corrected version, or let one out with `tidegate plugin release NAME --version N`.

      - alert: TidegatePluginFails
        expr: sum by (job, instance, plugin, kind) (increase(tidegate_plugin_faults_total{kind!="stopped"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Plugin {{ $labels.plugin }} on {{ $labels.instance }} is failing ({{ $labels.kind }}).
          description: "`tidegate plugin show {{ $labels.plugin }} --version N` has the last error and the message at fault."

      - alert: TidegateCommitsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(tidegate_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Commits on {{ $labels.instance }} are slow (99th percentile {{ $value | humanizeDuration }}).
          description: >-
            See with `iostat -x 5` whether another program keeps the disk busy. If not, the disk may be about to fail: make a backup, and look
            at `dmesg` and `smartctl -a`.

      - alert: TidegateCommitsFail
        expr: sum by (job, instance, reason) (increase(tidegate_commit_failures_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} cannot write to its database ({{ $labels.reason }}).
          description: >-
            full: make room on the disk or raise store.max_bytes. unwritable: `dmesg` and `mount` show whether the disk is read-only.
            locked: close the program that has the database open. failed: the log has the error.

      # Above 80 %, or above 93 % if the store deletes its oldest data to free space.
      - alert: TidegateDatabaseNearlyFull
        expr: tidegate_store_used_bytes / tidegate_store_capacity_bytes > 0.8 + 0.13 * tidegate_store_deletes_oldest
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The Tidegate database on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its capacity.
          description: >-
            When it is full, nothing is stored any more. Keep data for fewer days (`retention` in the configuration), let consumers catch up,
            raise store.max_bytes, free space on the disk, or set retention.when_full = "delete-oldest".

      - alert: TidegateStoreFullSoon
        expr: tidegate_store_full_in_seconds < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: The Tidegate database on {{ $labels.instance }} will be full in about {{ $value | humanizeDuration }}.
          description: >-
            Lower retention.measurements_days, raise store.max_bytes, free space on the disk, or set retention.when_full = "delete-oldest".

      - alert: TidegateLatestValuesNearlyFull
        expr: tidegate_stream_latest_bytes / on (job, instance) group_left tidegate_stream_latest_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The latest values of stream {{ $labels.stream }} on {{ $labels.instance }} use {{ $value | humanizePercentage }} of their limit.
          description: When they are full, retained messages for new topics are refused. Clear some latest values, or raise dsh.latest_bytes.

      - alert: TidegateDiskNearlyFull
        expr: tidegate_disk_available_bytes < tidegate_database_limit_bytes - tidegate_database_bytes and tidegate_store_deletes_oldest == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk on {{ $labels.instance }} has {{ $value | humanize1024 }}B free, too little for the database to reach its size limit.
          description: Delete other files (`du -xh / | sort -h | tail` finds large ones), or lower store.max_bytes.

      - alert: TidegateMemoryNearlyFull
        expr: process_resident_memory_bytes{job="tidegate"} / tidegate_memory_limit_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory limit.
          description: >-
            The kernel ends it at the limit, and no message is lost then. Lower the limits that take memory, as docs/troubleshooting.md says, or
            give the service more (`MemoryMax=`).

      - alert: TidegateOutOfDescriptors
        expr: process_open_fds{job="tidegate"} / process_max_fds{job="tidegate"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is running out of file descriptors for new connections.
          description: Raise `LimitNOFILE=` of the service, or lower limits.connections below it.

      - alert: TidegateClockWrong
        expr: abs(timestamp(tidegate_time_seconds) - tidegate_time_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock on {{ $labels.instance }} is off by {{ $value | humanizeDuration }}.
          description: >-
            `timedatectl` shows whether the box synchronizes its time. Objects that arrive without a time get this clock's, and tokens may be
            refused as expired.

      - alert: TidegateLoginsRefused
        expr: sum by (job, instance, reason) (rate(tidegate_logins_refused_total{reason=~"credentials|token_expired"}[10m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is repeatedly refusing logins ({{ $labels.reason }}).
          description: >-
            A device or program has an old password or token: give it a new one. If all of them get in, somebody is guessing passwords.
