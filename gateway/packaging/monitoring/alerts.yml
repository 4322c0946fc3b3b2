# Alert rules of Tidegate for Prometheus. docs/metrics.md shows how to use them; they expect that the scrape job is called `tidegate`.
# `summary` says what is wrong, `description` what to do. Commands run on the box, as a user who may see its topics.
groups:
  - name: tidegate
    rules:
      - alert: TidegateDown
        expr: up{job="tidegate"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} does not answer.
          description: >-
            Look at `systemctl status tidegate` and `journalctl -u tidegate -n 50` on the box. If it runs, Prometheus cannot reach it or its
            login is refused; its page of targets says which.

      - alert: TidegateNotReady
        expr: tidegate_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} takes no requests.
          description: >-
            `tidegate status` says why. Usually the disk or the database is full: let consumers catch up or remove them, delete objects, or
            raise store.max_bytes.

      - alert: TidegateRestarts
        expr: changes(process_start_time_seconds{job="tidegate"}[1h]) > 2
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} has started {{ $value }} times in an hour.
          description: >-
            `journalctl -u tidegate --since -1h` has its last words before each end. Without any, the kernel has ended it for want of memory:
            see `journalctl -k --grep oom`.

      - alert: TidegateRefusesMessages
        expr: sum by (job, instance, reason) (increase(tidegate_requests_refused_total{reason=~"quota|full|unwritable|locked|failed"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} refuses messages of devices ({{ $labels.reason }}).
          description: >-
            With the reason quota, `tidegate consumers` shows the consumer whose messages fill the topic: start it or remove it. With any
            other one, `tidegate status` says what is wrong with the disk or the database.

      - alert: TidegatePublicationsRefused
        expr: sum by (job, instance, reason) (increase(tidegate_publications_refused_total{reason!="row_warning"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} refuses MQTT publications ({{ $labels.reason }}), and their senders may not notice.
          description: >-
            `tidegate status` shows the client, topic and payload of the latest one, and why it was refused. docs/mqtt.md explains the reasons.

      - alert: TidegateTopicNearlyFull
        expr: tidegate_topic_bytes / tidegate_topic_quota_bytes > 0.8 and tidegate_topic_refuses_when_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The topic {{ $labels.topic }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          description: >-
            When it is full, it refuses messages. `tidegate consumers --topic {{ $labels.topic }}` shows who is behind: start that consumer or
            remove it. `tidegate topics set {{ $labels.topic }}` raises the quota, or drops old messages with `--on-full evict-oldest`.

      - alert: TidegateMessagesExpireSoon
        expr: tidegate_consumer_lag_seconds > 3 * tidegate_consumer_expires_in_seconds
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.consumer }} of {{ $labels.topic }} on {{ $labels.instance }} loses messages soon. The oldest waits for
            {{ $value | humanizeDuration }}.
          description: >-
            Start the consumer. If that takes longer, keep messages for longer: `tidegate topics set {{ $labels.topic }} --ttl-seconds N`.

      - alert: TidegateMessagesLost
        expr: sum by (job, instance, reason) (increase(tidegate_messages_dropped_total{reason=~"expired|full|plugin_fault"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Consumers of Tidegate on {{ $labels.instance }} will not get some messages ({{ $labels.reason }}).
          description: >-
            expired, full: `tidegate consumers` shows who is behind; start or remove that consumer. plugin_fault: `tidegate plugin list` shows which
            plugin fails; upload a corrected version.

      - alert: TidegateConsumerLags
        expr: tidegate_consumer_lag_seconds > 3600 unless tidegate_consumer_endpoint_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.consumer }} of {{ $labels.topic }} on {{ $labels.instance }} is behind by {{ $value | humanizeDuration }}.
          description: >-
            `tidegate consumers --topic {{ $labels.topic }}` shows whether it is connected (CLIENTS). If not, start it, or remove it if nobody
            needs it any more. If it is, it does not acknowledge: look at its own log.

      - alert: TidegateConsumerParked
        expr: tidegate_consumer_parked == 1
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.consumer }} of {{ $labels.topic }} on {{ $labels.instance }} skips messages, since the topic was full.
          description: Start the consumer; it continues with new messages. Raise the quota of the topic if it may be away for so long.

      - alert: TidegateEndpointFails
        expr: tidegate_consumer_endpoint_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The endpoint or broker of {{ $labels.consumer }} ({{ $labels.topic }}) on {{ $labels.instance }} takes no messages.
          description: >-
            `tidegate status` shows its address and the last error. Start or correct it; the gateway tries again by itself, and messages wait
            until they expire.

      - alert: TidegateMessagesHeld
        expr: tidegate_messages_held > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages for {{ $labels.topic }} on {{ $labels.instance }} wait for a plugin that fails."
          description: >-
            `tidegate plugin list` shows which plugin, `tidegate plugin show NAME --version N` the error. Give the subscription a version that
            works: `tidegate plugin roll ID NAME VERSION`.

      - alert: TidegatePluginQuarantined
        expr: tidegate_plugin_quarantined > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} plugins on {{ $labels.instance }} have failed too often and are no longer called."
          description: >-
            `tidegate plugin list` shows them. Upload a corrected version, or let one out with `tidegate plugin release NAME --version N`.

      - alert: TidegatePluginFails
        expr: sum by (job, instance, plugin, kind) (increase(tidegate_plugin_faults_total{kind!="stopped"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The plugin {{ $labels.plugin }} on {{ $labels.instance }} fails ({{ $labels.kind }}).
          description: "`tidegate plugin show {{ $labels.plugin }} --version N` has the last error and the message at fault."

      - alert: TidegateCommitsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(tidegate_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a commit.
          description: >-
            See with `iostat -x 5` whether another program keeps the disk busy. If not, the disk may be about to fail: make a backup, and look
            at `dmesg` and `smartctl -a`.

      - alert: TidegateCommitsFail
        expr: sum by (job, instance, reason) (increase(tidegate_commit_failures_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The database of Tidegate on {{ $labels.instance }} cannot be written ({{ $labels.reason }}).
          description: >-
            full: make room on the disk or raise store.max_bytes. unwritable: `dmesg` and `mount` show whether the disk is read-only.
            locked: close the program that has the database open. failed: the log has the error.

      # Above 80 %, or above 93 % if the store deletes its oldest data to make room.
      - alert: TidegateDatabaseNearlyFull
        expr: tidegate_store_used_bytes / tidegate_store_capacity_bytes > 0.8 + 0.13 * tidegate_store_deletes_oldest
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The database of Tidegate on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its capacity.
          description: >-
            When it is full, nothing is stored any more. Keep data for fewer days (`retention` in the configuration), let consumers catch up,
            raise store.max_bytes, free space on the disk, or set retention.when_full = "delete-oldest".

      - alert: TidegateStoreFullSoon
        expr: tidegate_store_full_in_seconds < 7 * 86400
        labels: {severity: warning}
        annotations:
          summary: The database of Tidegate on {{ $labels.instance }} will be full in about {{ $value | humanizeDuration }}.
          description: >-
            Lower retention.measurements_days, raise store.max_bytes, free space on the disk, or set retention.when_full = "delete-oldest".

      - alert: TidegateLatestValuesNearlyFull
        expr: tidegate_stream_latest_bytes / on (job, instance) group_left tidegate_stream_latest_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The latest values of the stream {{ $labels.stream }} on {{ $labels.instance }} are {{ $value | humanizePercentage }} full.
          description: When they are full, retained messages for new topics are refused. Clear some latest values, or raise dsh.latest_bytes.

      - alert: TidegateDiskNearlyFull
        expr: tidegate_disk_available_bytes < tidegate_database_limit_bytes - tidegate_database_bytes and tidegate_store_deletes_oldest == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left, less than the database may still grow.
          description: Delete other files (`du -xh / | sort -h | tail` finds large ones), or lower store.max_bytes.

      - alert: TidegateMemoryNearlyFull
        expr: process_resident_memory_bytes{job="tidegate"} / tidegate_memory_limit_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory that it may take.
          description: >-
            The kernel ends it at the limit, and no message is lost then. Lower the limits that take memory, as docs/troubleshooting.md says, or
            give the service more (`MemoryMax=`).

      - alert: TidegateOutOfDescriptors
        expr: process_open_fds{job="tidegate"} / process_max_fds{job="tidegate"} > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} can soon accept no more connections.
          description: Raise `LimitNOFILE=` of the service, or lower limits.connections below it.

      - alert: TidegateClockWrong
        expr: abs(timestamp(tidegate_time_seconds) - tidegate_time_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is wrong by {{ $value | humanizeDuration }}.
          description: >-
            `timedatectl` shows whether the box synchronizes its time. Objects that arrive without a time get this clock's, and tokens may be
            refused as expired.

      - alert: TidegateLoginsRefused
        expr: sum by (job, instance, reason) (rate(tidegate_logins_refused_total{reason=~"credentials|token_expired"}[10m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} refuses logins again and again ({{ $labels.reason }}).
          description: >-
            A device or program has an old password or token: give it a new one. If all of them get in, somebody is guessing passwords.
