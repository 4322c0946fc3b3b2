//! The default value of every setting. `profile.rs` overrides some of them.

use std::net::SocketAddr;

use super::settings::{
    BacklogConfig, ConsoleConfig, ConsumerConfig, DshConfig, Durability, FullStorePolicy, HttpConfig, LimitsConfig,
    ListenAddr, LogConfig, LogFormat, MetricsConfig, MqttConfig, NgsiAuth, NgsiConfig, OutgoingConfig, PluginEngine,
    PluginsConfig, RetentionConfig, StoreConfig,
};
use super::{
    BackupConfig, CommandsConfig, InfluxConfig, KafkaAcknowledgement, KafkaConfig, Profile, RulesConfig, SaslMechanism,
};

pub(super) const KIB: usize = 1_024;
pub(super) const MIB: usize = 1_024 * KIB;
const DAY_SECONDS: u32 = 86_400;

impl Default for HttpConfig {
    fn default() -> Self {
        Self {
            addr: ListenAddr::At(SocketAddr::from(([127, 0, 0, 1], 8080))),
            https_addr: ListenAddr::Off,
            tls_cert: None,
            tls_key: None,
            allow_plain: false,
            public_url: None,
            cors_origins: None,
        }
    }
}

impl Default for MqttConfig {
    fn default() -> Self {
        Self {
            addr: None,
            mqtts_addr: None,
            allow_plain: false,
            client_ca: None,
            client_tenant: "edge".to_owned(),
            anonymous_user: None,
            payload_bytes: MIB,
            memory_bytes: 192 * MIB,
            retained_bytes: 32 * MIB,
            sessions_per_tenant: 10_000,
            subscriptions_per_client: 10_000,
            queue_bytes: 16 * MIB,
            queue_seconds: 7 * DAY_SECONDS,
            session_seconds: 30 * DAY_SECONDS,
            in_flight: 256,
            keep_alive_seconds: 0,
        }
    }
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            profile: Profile::Standard,
            body_bytes: MIB,
            bulk_bytes: 16 * MIB,
            binary_bytes: 50 * MIB,
            frame_bytes: MIB,
            fan_out_messages: 100_000,
            fan_out_bytes: 64 * MIB,
            json_depth: 64,
            json_nodes: 1_500_000,
            bulk_count: 10_000,
            connections: 4_096,
            objects_per_tenant: 100_000,
            links_per_tenant: 1_000_000,
            children_per_object: 10_000,
            ancestors: 1_000,
            external_ids_per_object: 100,
            tenants: 100,
            users_per_tenant: 1_000,
            subscriptions_per_tenant: 10_000,
            inputs_per_tenant: 2_000,
            input_messages: 500_000,
            announcement_bytes: 64 * MIB,
            topics_per_tenant: 10_000,
            consumers_per_topic: 1_000,
            clients_per_consumer: 100,
            push_consumers: 1_000,
            admission: 4_096,
            request_seconds: 30,
            unsent_bytes: 64 * MIB,
            answer_bytes_per_second: 16 * KIB as u64,
        }
    }
}

impl Default for BacklogConfig {
    fn default() -> Self {
        Self {
            quota_bytes: 25 * MIB as u64,
            ttl_seconds: 36 * 60 * 60,
            tail_bytes: 16 * MIB,
            volatile_bytes: MIB as u64,
        }
    }
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        Self { window: 1_000, idle_seconds: 300, dead_seconds: 30 }
    }
}

impl Default for RulesConfig {
    fn default() -> Self {
        Self { max_rules: 20_000, max_instances: 50_000, max_timers: 100_000, firings_per_minute: 600 }
    }
}

impl Default for CommandsConfig {
    fn default() -> Self {
        Self { max_pending: 10_000, per_second: 1_000, timeout_seconds: 30 }
    }
}

impl Default for OutgoingConfig {
    fn default() -> Self {
        Self {
            allowed_networks: None,
            lock_destinations: false,
            allow_plain: false,
            ca: None,
            connections_per_endpoint: 4,
            timeout_seconds: 30,
            retry_seconds: 60,
            dead_letters: 1_000,
            dead_letter_bytes: 8 << 20,
        }
    }
}

impl Default for PluginsConfig {
    fn default() -> Self {
        Self {
            engine: PluginEngine::Auto,
            builtin_dir: None,
            compiled_dir: None,
            total_memory_bytes: 256 * MIB,
            memory_bytes: 64 * MIB,
            script_memory_bytes: 32 * MIB,
            stack_bytes: 256 * KIB,
            call_ms: 50,
            configure_ms: 1000,
            output_bytes: MIB,
            copy_bytes: 4 * MIB,
            instances: 1_000,
            idle_seconds: 60,
            max_bytes: 32 * MIB as u64,
            max_instances: 128,
            compile_seconds: 300,
            compile_bytes: 1_024 * MIB as u64,
            canary_messages: 20,
            canary_fault_percent: 5,
            versions_per_tenant: 200,
            tenant_bytes: 128 * MIB as u64,
            retry_seconds: 300,
            quarantine_faults: 20,
            quarantine_seconds: 60,
            results_per_message: 1_000,
            state_bytes: 64 * KIB,
            state_sources: 10_000_000,
            state_total_bytes: 48 * MIB,
            state_memory_bytes: 128 * MIB,
            wakeups_per_second: 2_000,
        }
    }
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self { directory: None, time: "03:30".to_owned(), keep: 7, history: true, recipient: None }
    }
}

impl Default for InfluxConfig {
    fn default() -> Self {
        Self {
            addr: ListenAddr::Off,
            https_addr: ListenAddr::Off,
            own_database: "tidegate".to_owned(),
            series_per_tenant: 20_000,
            values_per_tag: 2_000,
            query_seconds: 120,
            query_bytes: 32 * MIB,
        }
    }
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self {
            measurements_days: None,
            events_days: None,
            alarms_days: None,
            operations_days: 60,
            audit_days: 730,
            audit_bytes: 8 * MIB as u64,
            when_full: FullStorePolicy::Refuse,
        }
    }
}

impl Default for DshConfig {
    fn default() -> Self {
        Self {
            streams: 100,
            api_clients: 1_000,
            messages_per_second: 10,
            mqtts_port: 0,
            stalled_seconds: 30,
            record_bytes: MIB,
            latest_bytes: 32 * MIB,
        }
    }
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self {
            bootstrap_servers: None,
            tls: false,
            ca: None,
            client_cert: None,
            client_key: None,
            sasl_mechanism: SaslMechanism::None,
            username: None,
            password: None,
            properties_file: None,
            acknowledge: KafkaAcknowledgement::Disk,
            spool_bytes: 64 * MIB,
            timeout_seconds: 20,
            discovery_seconds: 5,
            replication_factor: 0,
        }
    }
}

impl Default for NgsiConfig {
    fn default() -> Self {
        Self {
            auth: NgsiAuth::Basic,
            allow_open: false,
            tenants: 100,
            contexts: None,
            fetch_contexts: false,
            mirror: false,
        }
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            max_bytes: 2_048 * MIB as u64,
            reserve_bytes: 16 * MIB as u64,
            wal_bytes: 64 * MIB as u64,
            read_seconds: 10,
            seal_interval_seconds: 600,
            cache_bytes: 8_000 * KIB as u64,
            durability: Durability::Commit,
            max_commit_delay_ms: 0,
            backup_before_upgrade: None,
            recover_at_start: true,
        }
    }
}

impl Default for ConsoleConfig {
    fn default() -> Self {
        Self { enabled: true }
    }
}

impl Default for MetricsConfig {
    fn default() -> Self {
        Self { public: false, topics: 1_000, consumers: 1_000 }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { filter: "info".into(), format: LogFormat::Text }
    }
}
