# Prometheus alert rules for Tidegate. They expect a scrape job named `tidegate`; see docs/reference/metrics.md.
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
            Check `systemctl status tidegate` and `journalctl -u tidegate -n 50`. If the gateway is running, Prometheus
            cannot reach it or its login is refused. Prometheus's Targets page shows the error.

      - alert: TidegateNotReady
        expr: tidegate_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is not ready to accept requests.
          description: >-
            `tidegate status` shows the reason. Usually the disk or the database is full: let consumers catch up or
            remove them, delete objects, or raise store.max_bytes.

      - alert: TidegateRestarts
        expr: changes(process_start_time_seconds{job="tidegate"}[1h]) > 2
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} has restarted {{ $value }} times in the last hour.
          description: >-
            `journalctl -u tidegate --since -1h` shows the errors before each exit. If there are none, the kernel killed
            the process because it ran out of memory: see `journalctl -k --grep oom`.

      - alert: TidegateRefusesMessages
        expr: sum by (job, instance, reason) (increase(tidegate_requests_refused_total{reason=~"quota|full|unwritable|locked|failed"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is refusing messages from devices ({{ $labels.reason }}).
          description: >-
            If the reason is quota, `tidegate consumer list` shows the consumer whose backlog fills the topic: start it
            or remove it. For any other reason, `tidegate status` shows what is wrong with the disk or the database.

      - alert: TidegatePublicationsRefused
        expr: sum by (job, instance, reason) (increase(tidegate_publications_refused_total{reason!="row_warning"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is refusing MQTT publications ({{ $labels.reason }}). The clients may not notice.
          description: >-
            `tidegate status` shows the client, topic and payload of the latest one, and why it was refused.
            docs/reference/broker.md#refused-publications explains the reasons.

      - alert: TidegateTopicNearlyFull
        expr: tidegate_topic_bytes / tidegate_topic_quota_bytes > 0.8 and tidegate_topic_refuses_when_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Topic {{ $labels.topic }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          description: >-
            A full topic refuses messages. `tidegate consumer list --queue {{ $labels.topic }}` shows which consumer is
            lagging: start it or remove it. Or use `tidegate queue update {{ $labels.topic }}` to raise the quota, or to
            drop old messages with `--on-full evict-oldest`.

      - alert: TidegateMessagesExpireSoon
        expr: tidegate_consumer_lag_seconds > 3 * tidegate_consumer_expires_in_seconds
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            Messages for consumer {{ $labels.consumer }} of topic {{ $labels.topic }} on {{ $labels.instance }}
            will expire soon. The oldest has been waiting for {{ $value | humanizeDuration }}.
          description: >-
            Start the consumer. If you need more time, raise the time to live: `tidegate queue update {{ $labels.topic
            }} --ttl-seconds N`.

      - alert: TidegateMqttMessagesDropped
        expr: sum by (job, instance, reason) (increase(tidegate_mqtt_messages_dropped_total{reason!~"message_expired|forbidden"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The MQTT broker on {{ $labels.instance }} is dropping messages ({{ $labels.reason }}).
          description: >-
            `tidegate status` names the client and the fix, and `tidegate mqtt sessions` shows the queues. Usually a
            client with a persistent session is offline or too slow.

      - alert: TidegateMessagesLost
        expr: sum by (job, instance, reason) (increase(tidegate_messages_dropped_total{reason=~"expired|full|plugin_fault"}[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} has dropped undelivered messages ({{ $labels.reason }}).
          description: >-
            If the reason is expired or full, `tidegate consumer list` shows which consumer is lagging: start it or
            remove it. If it is plugin_fault, `tidegate plugin list` shows which plugin is failing: upload a fixed
            version.

      - alert: TidegateConsumerLags
        expr: tidegate_consumer_lag_seconds > 3600 unless tidegate_consumer_endpoint_failing == 1 unless tidegate_output_paused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Consumer {{ $labels.consumer }} of topic {{ $labels.topic }} on {{ $labels.instance }} is lagging by
            {{ $value | humanizeDuration }}.
          description: >-
            `tidegate consumer list --queue {{ $labels.topic }}` shows whether the consumer is connected (CLIENTS). If
            not, start it, or remove it if it is no longer needed. If it is connected, it is not acknowledging messages:
            check its log.

      - alert: TidegateConsumerParked
        expr: tidegate_consumer_parked == 1
        labels: {severity: warning}
        annotations:
          summary: >-
            Consumer {{ $labels.consumer }} of topic {{ $labels.topic }} on {{ $labels.instance }} is missing
            messages. It was parked because the topic was full.
          description: >-
            Start the consumer, which resumes with new messages. If such outages are expected, raise the topic's quota.

      - alert: TidegateEndpointFails
        expr: tidegate_consumer_endpoint_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The endpoint or broker of consumer {{ $labels.consumer }} (topic {{ $labels.topic }}) on
            {{ $labels.instance }} is not accepting messages.
          description: >-
            `tidegate status` shows the endpoint's address and last error. Start or fix the endpoint. The gateway
            retries automatically, and keeps the messages until they expire.

      - alert: TidegateOutputHasDeadLetters
        expr: tidegate_output_dead_letters > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            The endpoint of output {{ $labels.consumer }} (topic {{ $labels.topic }}) on {{ $labels.instance }} has
            refused {{ $value }} messages.
          description: >-
            `tidegate output dead-letters {{ $labels.consumer }}` shows the messages and the endpoint's responses. Fix
            the cause and run `tidegate output retry`, or delete them with `tidegate output discard`.

      - alert: TidegateOutputDropsDeadLetters
        expr: increase(tidegate_output_dead_letters_dropped_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            Output {{ $labels.consumer }} (topic {{ $labels.topic }}) on {{ $labels.instance }} is dropping its oldest
            dead letters.
          description: >-
            The list is full. `tidegate output dead-letters {{ $labels.consumer }}` shows why messages are refused. If
            you need more time, pause the output, or raise push.dead_letters and push.dead_letter_bytes.

      - alert: TidegateOutputPaused
        expr: tidegate_output_paused == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            Output {{ $labels.consumer }} (topic {{ $labels.topic }}) on {{ $labels.instance }} has been paused for
            over an hour.
          description: >-
            Its messages wait until they expire or the topic is full. Run `tidegate output enable
            {{ $labels.consumer }}`, or delete the output if it is no longer needed.

      - alert: TidegateUplinkOperationsFail
        expr: tidegate_output_operations_failing == 1 unless tidegate_consumer_endpoint_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Uplink {{ $labels.consumer }} on {{ $labels.instance }} cannot exchange operations with the cloud.
          description: >-
            `tidegate output show {{ $labels.consumer }}` prints the error. Check the network, and whether the cloud
            user may read and update operations. The uplink retries automatically.

      - alert: TidegateMessagesHeld
        expr: tidegate_messages_held > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages for topic {{ $labels.topic }} on {{ $labels.instance }} are held because a plugin is failing."
          description: >-
            `tidegate plugin list` shows the failing plugin, and `tidegate plugin show NAME --version N` shows its
            error. Switch the subscription to a working version: `tidegate plugin roll ID NAME VERSION`.

      - alert: TidegateInputHoldsMessages
        expr: tidegate_input_held_messages - tidegate_input_set_aside_messages > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Input {{ $labels.input }} on {{ $labels.instance }} holds {{ $value }} messages because decoding failed.
          description: >-
            `tidegate input held {{ $labels.input }}` shows the payloads and errors. Fix the decoder with `tidegate input
            update`, or delete the messages that fail with `tidegate input discard-held {{ $labels.input }}`.

      - alert: TidegateInputDropsMessages
        expr: increase(tidegate_input_messages_dropped_total{reason=~"fault|quota"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: Input {{ $labels.input }} on {{ $labels.instance }} is dropping messages ({{ $labels.reason }}).
          description: >-
            `tidegate input show {{ $labels.input }}` prints the last fault with its payload. If the reason is quota,
            clear the held messages, or raise the quota with `tidegate input update {{ $labels.input }} --quota-bytes N`.

      - alert: TidegateInputRefusesMessages
        expr: increase(tidegate_input_messages_refused_total[15m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Input {{ $labels.input }} on {{ $labels.instance }} is full, and refuses messages.
          description: >-
            `tidegate input held {{ $labels.input }}` shows whether held messages fill it. Clear them, or raise the quota
            with `tidegate input update {{ $labels.input }} --quota-bytes N`.

      - alert: TidegateInputFails
        expr: tidegate_input_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Input {{ $labels.input }} on {{ $labels.instance }} cannot read its source or store its results.
          description: >-
            `tidegate input show {{ $labels.input }}` prints the error. Check the equipment, the other broker, its
            login, the stream or the disk. The input retries automatically.

      - alert: TidegatePluginQuarantined
        expr: tidegate_plugin_quarantined > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} uses of plugins on {{ $labels.instance }} are quarantined because they failed too often."
          description: >-
            Their messages are held. `tidegate status` names each item. Correct its settings or its plugin, or lift the
            quarantine with `tidegate plugin release NAME --version N`.

      - alert: TidegatePluginFails
        expr: sum by (job, instance, plugin, kind) (increase(tidegate_plugin_faults_total{kind!="stopped"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Plugin {{ $labels.plugin }} on {{ $labels.instance }} is failing ({{ $labels.kind }}).
          description: >-
            `tidegate plugin show {{ $labels.plugin }} --version N` shows the last error and the message that caused it.

      - alert: TidegateCommitsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(tidegate_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Commits on {{ $labels.instance }} are slow (99th percentile {{ $value | humanizeDuration }}).
          description: >-
            Check with `iostat -x 5` whether another program is keeping the disk busy. If not, the disk may be failing:
            make a backup, and check `dmesg` and `smartctl -a`.

      - alert: TidegateCommitsFail
        expr: sum by (job, instance, reason) (increase(tidegate_commit_failures_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Tidegate on {{ $labels.instance }} cannot write to its database ({{ $labels.reason }}).
          description: >-
            The fix depends on the reason. full: free disk space or raise store.max_bytes. unwritable: check with
            `dmesg` and `mount` whether the disk is read-only. locked: close the program that has the database open.
            failed: see the error in the log.

      # Above 80 %, or above 93 % if the store deletes its oldest data to free space.
      - alert: TidegateDatabaseNearlyFull
        expr: tidegate_store_used_bytes / tidegate_store_capacity_bytes > 0.8 + 0.13 * tidegate_store_deletes_oldest
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The Tidegate database on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its capacity.
          description: >-
            A full database accepts no new data. Shorten `retention` in the configuration, let consumers catch up, raise
            store.max_bytes, free disk space, or set retention.when_full = "delete-oldest".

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

      - alert: TidegateKafkaDisconnected
        expr: tidegate_kafka_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is not connected to Kafka.
          description: >-
            `tidegate status` shows the error. Check the cluster, the network and the settings under `[kafka]`. The
            gateway keeps publications in its spools, and sends them when the connection returns.

      - alert: TidegateKafkaSpoolNearlyFull
        expr: tidegate_kafka_spool_bytes / on (job, instance) group_left tidegate_kafka_spool_limit_bytes > 0.8
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The Kafka spool of stream {{ $labels.stream }} on {{ $labels.instance }} is {{ $value | humanizePercentage }} full.
          description: >-
            When it is full, publications to the stream are refused. `tidegate status` shows why the records do not
            reach Kafka. If you need more time, raise kafka.spool_bytes.

      - alert: TidegateKafkaLags
        expr: tidegate_kafka_lag_records > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Stream {{ $labels.stream }} on {{ $labels.instance }} is {{ $value }} records behind Kafka.
          description: >-
            Subscribers get these records late. A new gateway lags until it has caught up. Otherwise, check
            `tidegate status` for problems, and whether the disk or the network is too slow for the stream's traffic.

      - alert: TidegateKafkaTopicProblem
        expr: tidegate_kafka_problems > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A Kafka topic of stream {{ $labels.stream }} on {{ $labels.instance }} has a problem.
          description: >-
            `tidegate status` names the topic, the cause and the fix. Usually a permission is missing, or the topic has
            the wrong number of partitions.

      - alert: TidegateKafkaRecordsDropped
        expr: sum by (job, instance, reason) (increase(tidegate_kafka_records_dropped_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is dropping records from or to Kafka ({{ $labels.reason }}).
          description: >-
            `tidegate status` shows the stream and the cause.
            docs/compatibility/dsh/kafka.md says how Kafka clients must write records.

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
            At the limit, the kernel kills the process. No message is lost. Lower the limits that affect memory (see
            docs/reference/troubleshooting.md), or raise the service's `MemoryMax=`.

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
            Check with `timedatectl` whether the clock is synchronized. Objects that arrive without a timestamp get the
            wrong time, and tokens may be refused as expired.

      - alert: TidegateLoginsRefused
        expr: sum by (job, instance, reason) (rate(tidegate_logins_refused_total{reason=~"credentials|token_expired"}[10m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Tidegate on {{ $labels.instance }} is repeatedly refusing logins ({{ $labels.reason }}).
          description: >-
            A device or program is probably using an old password or token: give it a new one. If all your clients can
            log in, someone is guessing passwords.
