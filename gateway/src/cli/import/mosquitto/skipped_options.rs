//! The options that an import does not carry over.

/// Options that decide who may do what. Skipping a misspelled one could widen a right.
const ACCESS_OPTIONS: &str = "acl_file allow_anonymous auth_plugin bind_address bind_interface clientid_prefixes \
    global_plugin include_dir listener listener_allow_anonymous mount_point password_file per_listener_settings plugin \
    plugin_load plugin_opt_password_file plugin_use psk_hint require_certificate use_username_as_clientid";
/// Skipping a misspelled one of these could send a bridge's data unencrypted, or to another bridge's broker.
const BRIDGE_OPTIONS: &str = "bridge_cafile bridge_capath bridge_psk bridge_tls_use_os_certs connection";
const MAX_TYPING_ERRORS: usize = 2;
const MAX_NAME_CHARS: usize = 40;

pub(super) fn resembles_access_option(text: &str) -> bool {
    resembles(text, ACCESS_OPTIONS) || option_name(text).to_lowercase().contains("acl")
}

pub(super) fn resembles_bridge_option(text: &str) -> bool {
    resembles(text, BRIDGE_OPTIONS)
}

fn resembles(text: &str, options: &str) -> bool {
    let name = option_name(text).to_lowercase();
    options.split(' ').any(|option| strsim::damerau_levenshtein(&name, option) <= MAX_TYPING_ERRORS)
}

/// The start of a line without the value, even if something other than a space separates them.
fn option_name(text: &str) -> String {
    let is_name = |char: &char| char.is_alphanumeric() || matches!(char, '_' | '-' | '.');
    text.chars().skip_while(|char| !char.is_alphabetic()).take_while(is_name).take(MAX_NAME_CHARS).collect()
}

/// Says that a line is skipped, and what the gateway has instead.
pub(super) fn explain_skipped(text: &str) -> String {
    let name = option_name(text);
    let reason = match name.as_str() {
        "pid_file" | "user" => "the service manager handles this",
        "autosave_interval" | "autosave_on_changes" => "the gateway saves continuously",
        "max_connections" | "global_max_connections" => "see the setting limits.connections",
        "max_inflight_messages" => "see the setting mqtt.in_flight",
        "max_keepalive" => "see the setting mqtt.keep_alive_seconds",
        "max_packet_size" | "message_size_limit" => "see the setting mqtt.payload_bytes",
        "max_queued_bytes" | "max_queued_messages" => "see the setting mqtt.queue_bytes",
        "memory_limit" => "see the setting mqtt.memory_bytes",
        "persistent_client_expiration" => "see the setting mqtt.session_seconds",
        "sys_interval" => "the $SYS topics are updated every 10 seconds",
        "cafile" | "capath" => "intermediate certificates belong in the file of http.tls_cert",
        "bridge_insecure" => "a bridge always checks the name in the certificate",
        "bridge_outgoing_retain" => "a bridge always keeps the retain flag",
        "local_clientid" | "local_password" | "local_username" => "only its topics limit a bridge, not the ACL file",
        "idle_timeout" | "restart_timeout" | "start_type" | "threshold" => "a bridge stays connected, and retries",
        _ if name.starts_with("log_") || name == "connection_messages" => "the gateway logs to standard error",
        _ => "it is unknown, or the gateway has no such option",
    };
    format!("skipped '{name}': {reason}")
}
