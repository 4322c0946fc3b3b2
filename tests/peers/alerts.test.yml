# Cases for `promtool test rules`: every alert fires for the instance `bad`, and none for the instance `good`.
rule_files:
  - ../../gateway/packaging/monitoring/alerts.yml
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="tidegate", instance="bad"}', values: 0x90}
      - {series: 'up{job="tidegate", instance="good"}', values: 1x90}
      - {series: 'tidegate_ready{job="tidegate", instance="bad"}', values: 0x90}
      - {series: 'tidegate_ready{job="tidegate", instance="good"}', values: 1x90}
      - {series: 'process_start_time_seconds{job="tidegate", instance="bad"}', values: 0+60x90}
      - {series: 'process_start_time_seconds{job="tidegate", instance="good"}', values: 5x90}
      - {series: 'tidegate_time_seconds{job="tidegate", instance="bad"}', values: 0x90}
      - {series: 'tidegate_time_seconds{job="tidegate", instance="good"}', values: 0+60x90}
      - {series: 'tidegate_requests_refused_total{job="tidegate", instance="bad", reason="quota"}', values: 0+1x90}
      - {series: 'tidegate_requests_refused_total{job="tidegate", instance="good", reason="quota"}', values: 7x90}
      - {series: 'tidegate_messages_dropped_total{job="tidegate", instance="bad", reason="expired"}', values: 0+1x90}
      - {series: 'tidegate_messages_dropped_total{job="tidegate", instance="good", reason="evicted"}', values: 0+1x90}
      - {series: 'tidegate_logins_refused_total{job="tidegate", instance="bad", reason="credentials"}', values: 0+30x90}
      - {series: 'tidegate_logins_refused_total{job="tidegate", instance="good", reason="credentials"}', values: 0+1x90}
      - {series: 'tidegate_plugin_faults_total{job="tidegate", instance="bad", plugin="hot", kind="trap"}', values: 0+1x90}
      - {series: 'tidegate_plugin_faults_total{job="tidegate", instance="good", plugin="hot", kind="stopped"}', values: 0+1x90}
      - {series: 'tidegate_plugin_quarantined{job="tidegate", instance="bad"}', values: 1x90}
      - {series: 'tidegate_plugin_quarantined{job="tidegate", instance="good"}', values: 0x90}
      - {series: 'tidegate_commit_failures_total{job="tidegate", instance="bad", reason="full"}', values: 0+1x90}
      - {series: 'tidegate_commit_failures_total{job="tidegate", instance="good", reason="full"}', values: 0x90}
      - {series: 'tidegate_commit_seconds_bucket{job="tidegate", instance="bad", le="0.5"}', values: 0+90x90}
      - {series: 'tidegate_commit_seconds_bucket{job="tidegate", instance="bad", le="1"}', values: 0+100x90}
      - {series: 'tidegate_commit_seconds_bucket{job="tidegate", instance="bad", le="+Inf"}', values: 0+100x90}
      - {series: 'tidegate_commit_seconds_bucket{job="tidegate", instance="good", le="0.5"}', values: 0+100x90}
      - {series: 'tidegate_commit_seconds_bucket{job="tidegate", instance="good", le="+Inf"}', values: 0+100x90}
      # bad: 90 of 100 bytes are used, and the disk has less than 10 free. good: 50 are free pages, and the disk has enough.
      - {series: 'tidegate_database_limit_bytes{job="tidegate", instance="bad"}', values: 100x90}
      - {series: 'tidegate_database_limit_bytes{job="tidegate", instance="good"}', values: 100x90}
      - {series: 'tidegate_database_bytes{job="tidegate", instance="bad"}', values: 90x90}
      - {series: 'tidegate_database_bytes{job="tidegate", instance="good"}', values: 90x90}
      - {series: 'tidegate_database_free_bytes{job="tidegate", instance="bad"}', values: 0x90}
      - {series: 'tidegate_database_free_bytes{job="tidegate", instance="good"}', values: 50x90}
      - {series: 'tidegate_disk_available_bytes{job="tidegate", instance="bad"}', values: 9x90}
      - {series: 'tidegate_disk_available_bytes{job="tidegate", instance="good"}', values: 10x90}
      # A nearly full store fires an alert, unless it deletes its oldest data.
      - {series: 'tidegate_store_used_bytes{job="tidegate", instance="bad"}', values: 90x90}
      - {series: 'tidegate_store_used_bytes{job="tidegate", instance="good"}', values: 90x90}
      - {series: 'tidegate_store_capacity_bytes{job="tidegate", instance="bad"}', values: 99x90}
      - {series: 'tidegate_store_capacity_bytes{job="tidegate", instance="good"}', values: 100x90}
      - {series: 'tidegate_store_deletes_oldest{job="tidegate", instance="bad"}', values: 0x90}
      - {series: 'tidegate_store_deletes_oldest{job="tidegate", instance="good"}', values: 1x90}
      - {series: 'tidegate_store_full_in_seconds{job="tidegate", instance="bad"}', values: 86400x90}
      - {series: 'tidegate_store_full_in_seconds{job="tidegate", instance="good"}', values: 2000000x90}
      - {series: 'tidegate_stream_latest_bytes{job="tidegate", instance="bad", stream="weather"}', values: 90x90}
      - {series: 'tidegate_stream_latest_bytes{job="tidegate", instance="good", stream="weather"}', values: 50x90}
      - {series: 'tidegate_stream_latest_limit_bytes{job="tidegate", instance="bad"}', values: 100x90}
      - {series: 'tidegate_stream_latest_limit_bytes{job="tidegate", instance="good"}', values: 100x90}
      - {series: 'tidegate_publications_refused_total{job="tidegate", instance="bad", reason="invalid_row"}', values: 0+1x90}
      - {series: 'tidegate_publications_refused_total{job="tidegate", instance="good", reason="row_warning"}', values: 0+1x90}
      - {series: 'process_resident_memory_bytes{job="tidegate", instance="bad"}', values: 95x90}
      - {series: 'process_resident_memory_bytes{job="tidegate", instance="good"}', values: 50x90}
      - {series: 'tidegate_memory_limit_bytes{job="tidegate", instance="bad"}', values: 100x90}
      - {series: 'tidegate_memory_limit_bytes{job="tidegate", instance="good"}', values: 100x90}
      - {series: 'process_open_fds{job="tidegate", instance="bad"}', values: 95x90}
      - {series: 'process_open_fds{job="tidegate", instance="good"}', values: 50x90}
      - {series: 'process_max_fds{job="tidegate", instance="bad"}', values: 100x90}
      - {series: 'process_max_fds{job="tidegate", instance="good"}', values: 100x90}
      # A nearly full topic fires an alert only if it refuses messages when full.
      - {series: 'tidegate_topic_bytes{job="tidegate", instance="bad", topic="pumps"}', values: 90x90}
      - {series: 'tidegate_topic_bytes{job="tidegate", instance="good", topic="pumps"}', values: 90x90}
      - {series: 'tidegate_topic_quota_bytes{job="tidegate", instance="bad", topic="pumps"}', values: 100x90}
      - {series: 'tidegate_topic_quota_bytes{job="tidegate", instance="good", topic="pumps"}', values: 100x90}
      - {series: 'tidegate_topic_refuses_when_full{job="tidegate", instance="bad", topic="pumps"}', values: 1x90}
      - {series: 'tidegate_topic_refuses_when_full{job="tidegate", instance="good", topic="pumps"}', values: 0x90}
      - {series: 'tidegate_messages_held{job="tidegate", instance="bad", topic="pumps"}', values: 3x90}
      - {series: 'tidegate_messages_held{job="tidegate", instance="good", topic="pumps"}', values: 0x90}
      # bad: one consumer lags, one has messages about to expire, and one has a failing endpoint. good: all are healthy.
      - {series: 'tidegate_consumer_lag_seconds{job="tidegate", instance="bad", topic="pumps", consumer="slow"}', values: 4000x90}
      - {series: 'tidegate_consumer_lag_seconds{job="tidegate", instance="bad", topic="pumps", consumer="gone"}', values: 100000x90}
      - {series: 'tidegate_consumer_lag_seconds{job="tidegate", instance="good", topic="pumps", consumer="slow"}', values: 60x90}
      - {series: 'tidegate_consumer_expires_in_seconds{job="tidegate", instance="bad", topic="pumps", consumer="slow"}', values: 125600x90}
      - {series: 'tidegate_consumer_expires_in_seconds{job="tidegate", instance="bad", topic="pumps", consumer="gone"}', values: 29600x90}
      - {series: 'tidegate_consumer_expires_in_seconds{job="tidegate", instance="good", topic="pumps", consumer="slow"}', values: 129540x90}
      - {series: 'tidegate_consumer_endpoint_failing{job="tidegate", instance="bad", topic="pumps", consumer="gone"}', values: 1x90}
      - {series: 'tidegate_consumer_endpoint_failing{job="tidegate", instance="good", topic="pumps", consumer="slow"}', values: 0x90}
      - {series: 'tidegate_consumer_parked{job="tidegate", instance="bad", topic="pumps", consumer="left"}', values: 1x90}
      - {series: 'tidegate_consumer_parked{job="tidegate", instance="good", topic="pumps", consumer="slow"}', values: 0x90}
      - {series: 'tidegate_kafka_connected{job="tidegate", instance="bad"}', values: 0x90}
      - {series: 'tidegate_kafka_connected{job="tidegate", instance="good"}', values: 0x1 1x88}
      - {series: 'tidegate_kafka_spool_limit_bytes{job="tidegate", instance="bad"}', values: 100x90}
      - {series: 'tidegate_kafka_spool_limit_bytes{job="tidegate", instance="good"}', values: 100x90}
      - {series: 'tidegate_kafka_spool_bytes{job="tidegate", instance="bad", stream="weather"}', values: 81x90}
      - {series: 'tidegate_kafka_spool_bytes{job="tidegate", instance="good", stream="weather"}', values: 80x90}
      - {series: 'tidegate_kafka_lag_records{job="tidegate", instance="bad", stream="weather"}', values: 10001x90}
      - {series: 'tidegate_kafka_lag_records{job="tidegate", instance="good", stream="weather"}', values: 10000x90}
      - {series: 'tidegate_kafka_problems{job="tidegate", instance="bad", stream="weather"}', values: 1x90}
      - {series: 'tidegate_kafka_problems{job="tidegate", instance="good", stream="weather"}', values: 0x90}
      - {series: 'tidegate_kafka_records_dropped_total{job="tidegate", instance="bad", reason="expired"}', values: 0+1x90}
      - {series: 'tidegate_kafka_records_dropped_total{job="tidegate", instance="good", reason="expired"}', values: 7x90}
      - {series: 'tidegate_mqtt_messages_dropped_total{job="tidegate", instance="bad", reason="queue_full"}', values: 0+1x90}
      - {series: 'tidegate_mqtt_messages_dropped_total{job="tidegate", instance="good", reason="queue_full"}', values: 7x90}
      - {series: 'tidegate_mqtt_messages_dropped_total{job="tidegate", instance="good", reason="message_expired"}', values: 0+1x90}
      - {series: 'tidegate_mqtt_messages_dropped_total{job="tidegate", instance="good", reason="forbidden"}', values: 0+1x90}
      - {series: 'tidegate_input_held_messages{job="tidegate", instance="bad", input="plugs"}', values: 3x90}
      - {series: 'tidegate_input_held_messages{job="tidegate", instance="good", input="plugs"}', values: 2x90}
      - {series: 'tidegate_input_set_aside_messages{job="tidegate", instance="bad", input="plugs"}', values: 0x90}
      - {series: 'tidegate_input_set_aside_messages{job="tidegate", instance="good", input="plugs"}', values: 2x90}
      - {series: 'tidegate_input_messages_dropped_total{job="tidegate", instance="bad", input="plugs", reason="fault"}', values: 0+1x90}
      - {series: 'tidegate_input_messages_dropped_total{job="tidegate", instance="good", input="plugs", reason="quota"}', values: 7x90}
      - {series: 'tidegate_input_messages_dropped_total{job="tidegate", instance="good", input="plugs", reason="discarded"}', values: 0+1x90}
      - {series: 'tidegate_input_messages_refused_total{job="tidegate", instance="bad", input="plugs"}', values: 0+1x90}
      - {series: 'tidegate_input_messages_refused_total{job="tidegate", instance="good", input="plugs"}', values: 7x90}
      - {series: 'tidegate_input_failing{job="tidegate", instance="bad", input="plugs"}', values: 1x90}
      - {series: 'tidegate_input_failing{job="tidegate", instance="good", input="plugs"}', values: 0x90}
      - {series: 'tidegate_output_dead_letters{job="tidegate", instance="bad", topic="pumps", consumer="cloud"}', values: 2x90}
      - {series: 'tidegate_output_dead_letters{job="tidegate", instance="good", topic="pumps", consumer="cloud"}', values: 0x90}
      - {series: 'tidegate_output_dead_letters_dropped_total{job="tidegate", instance="bad", topic="pumps", consumer="cloud"}', values: 0+1x90}
      - {series: 'tidegate_output_dead_letters_dropped_total{job="tidegate", instance="good", topic="pumps", consumer="cloud"}', values: 7x90}
      - {series: 'tidegate_output_operations_failing{job="tidegate", instance="bad", topic="pumps", consumer="cloud"}', values: 1x90}
      - {series: 'tidegate_output_operations_failing{job="tidegate", instance="good", topic="pumps", consumer="cloud"}', values: 1x5 0x84}
      # A paused output lags, but only the pause is reported, and only after an hour.
      - {series: 'tidegate_output_paused{job="tidegate", instance="bad", topic="pumps", consumer="cloud"}', values: 1x90}
      - {series: 'tidegate_output_paused{job="tidegate", instance="good", topic="pumps", consumer="cloud"}', values: 1x30 0x59}
      - {series: 'tidegate_consumer_lag_seconds{job="tidegate", instance="bad", topic="pumps", consumer="cloud"}', values: 4000x90}
    promql_expr_test:
      - eval_time: 80m
        expr: ALERTS{instance="good"}
        exp_samples: []
      - eval_time: 80m
        expr: count by (alertname) (ALERTS{instance="bad", alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidegateDown"}', value: 1}
          - {labels: '{alertname="TidegateNotReady"}', value: 1}
          - {labels: '{alertname="TidegateRestarts"}', value: 1}
          - {labels: '{alertname="TidegateRefusesMessages"}', value: 1}
          - {labels: '{alertname="TidegateTopicNearlyFull"}', value: 1}
          - {labels: '{alertname="TidegateMessagesExpireSoon"}', value: 1}
          - {labels: '{alertname="TidegateMessagesLost"}', value: 1}
          - {labels: '{alertname="TidegateMqttMessagesDropped"}', value: 1}
          - {labels: '{alertname="TidegateConsumerLags"}', value: 1}
          - {labels: '{alertname="TidegateConsumerParked"}', value: 1}
          - {labels: '{alertname="TidegateEndpointFails"}', value: 1}
          - {labels: '{alertname="TidegateOutputHasDeadLetters"}', value: 1}
          - {labels: '{alertname="TidegateOutputDropsDeadLetters"}', value: 1}
          - {labels: '{alertname="TidegateOutputPaused"}', value: 1}
          - {labels: '{alertname="TidegateUplinkOperationsFail"}', value: 1}
          - {labels: '{alertname="TidegateMessagesHeld"}', value: 1}
          - {labels: '{alertname="TidegateInputHoldsMessages"}', value: 1}
          - {labels: '{alertname="TidegateInputDropsMessages"}', value: 1}
          - {labels: '{alertname="TidegateInputRefusesMessages"}', value: 1}
          - {labels: '{alertname="TidegateInputFails"}', value: 1}
          - {labels: '{alertname="TidegatePluginQuarantined"}', value: 1}
          - {labels: '{alertname="TidegatePluginFails"}', value: 1}
          - {labels: '{alertname="TidegateCommitsSlow"}', value: 1}
          - {labels: '{alertname="TidegateCommitsFail"}', value: 1}
          - {labels: '{alertname="TidegateDatabaseNearlyFull"}', value: 1}
          - {labels: '{alertname="TidegateDiskNearlyFull"}', value: 1}
          - {labels: '{alertname="TidegateStoreFullSoon"}', value: 1}
          - {labels: '{alertname="TidegateLatestValuesNearlyFull"}', value: 1}
          - {labels: '{alertname="TidegatePublicationsRefused"}', value: 1}
          - {labels: '{alertname="TidegateMemoryNearlyFull"}', value: 1}
          - {labels: '{alertname="TidegateOutOfDescriptors"}', value: 1}
          - {labels: '{alertname="TidegateClockWrong"}', value: 1}
          - {labels: '{alertname="TidegateLoginsRefused"}', value: 1}
          - {labels: '{alertname="TidegateKafkaDisconnected"}', value: 1}
          - {labels: '{alertname="TidegateKafkaSpoolNearlyFull"}', value: 1}
          - {labels: '{alertname="TidegateKafkaLags"}', value: 1}
          - {labels: '{alertname="TidegateKafkaTopicProblem"}', value: 1}
          - {labels: '{alertname="TidegateKafkaRecordsDropped"}', value: 1}
    alert_rule_test:
      - eval_time: 80m
        alertname: TidegateConsumerLags
        exp_alerts:
          - exp_labels: {job: tidegate, instance: bad, topic: pumps, consumer: slow, severity: warning}
            exp_annotations:
              summary: Consumer slow of topic pumps on bad is lagging by 1h 6m 40s.
              description: >-
                `tidegate consumer list --queue pumps` shows whether the consumer is connected (CLIENTS). If not, start
                it, or remove it if it is no longer needed. If it is connected, it is not acknowledging messages: check
                its log.
