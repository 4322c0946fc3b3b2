//! End-to-end tests. Each test runs a real gateway process with its own data directory, and talks to it over real
//! sockets.
//!
//! `harness` starts gateways and provides the clients. Every other module tests one subject.
#![allow(clippy::unwrap_used, reason = "tests")]

/// The root of the checkout, as a string literal.
macro_rules! repository_root {
    () => {
        concat!(env!("CARGO_MANIFEST_DIR"), "/..")
    };
}

mod api_clients;
mod api_discovery;
mod audit;
mod authentication;
mod availability;
mod backlog;
mod backup;
mod binaries;
mod bridges;
mod broker;
mod broker_admin;
mod built_in_plugins;
mod child_objects;
mod cli;
mod clock_jumps;
mod commands;
mod console_files;
mod consumers;
mod corruption;
mod crash;
mod dashboards;
mod decoder_rollout;
mod demo;
mod device_command;
mod device_registration;
mod device_tokens;
mod devices;
mod discovery;
mod documents;
mod drivers;
mod explain;
mod harness;
mod held_messages;
mod history;
#[cfg(target_os = "linux")]
mod home_assistant;
mod hostile_plugins;
mod http;
mod identity;
mod import;
mod influx;
mod inputs;
mod inventory;
mod javascript_decoders;
mod javascript_plugins;
mod json_trees;
mod kafka;
mod layout;
mod limits;
mod link;
mod listen_command;
mod live_stream;
mod local_plugin_commands;
mod login;
mod login_sessions;
mod measurement_series;
mod measurements;
mod messaging_copy;
mod messaging_http;
mod messaging_mqtt;
mod monitoring;
mod mqtt;
mod mqtt_devices;
mod mqtt_rejections;
mod ngsi;
mod non_persistent_topics;
mod notifications;
mod objects;
mod observability;
mod openapi;
mod output_commands;
mod overview;
mod peers;
mod permissions;
mod plugin_contract;
mod plugin_faults;
mod plugin_new;
mod plugin_registry;
mod plugin_trials;
mod power_cut;
mod precompiled_plugins;
mod problem_alarms;
mod processors;
mod push;
mod quarantine;
mod random_workload;
mod read_only;
mod recover;
mod refused_logins;
mod rollout;
mod rules;
mod script_trials;
mod shared_consumers;
mod site_file;
mod sites;
mod slow_clients;
mod small_machines;
mod smartrest;
mod startup;
mod storage;
mod store_capacity;
mod streams;
mod subscription_updates;
mod subscriptions;
mod systemd;
mod tenants;
mod terminal_output;
mod thin_edge;
mod tls;
mod tokens;
mod topic_quota;
mod topics;
mod upgrades;
mod uplink;
mod users;
