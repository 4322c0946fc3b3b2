//! Generates the tables of `docs/reference/configuration.md` from the doc comments, defaults and allowed values.

use std::collections::BTreeSet;

use serde_json::Value;

use super::allowed_values::{KEYS, ValueRule};
use super::{Config, Profile};
use crate::generated_docs::check_section;
use crate::spec;

const PAGE: &str = "docs/reference/configuration.md";

/// Each key that the small profile lowers, with the memory that this saves and the trade-off.
const SMALL_PROFILE_EFFECTS: &[(&str, &str, &str)] = &[
    ("limits.bulk_bytes", "160 MB → 61 MB, with 8 concurrent requests of the maximum size", "Smaller bulk requests."),
    (
        "limits.json_nodes",
        "120 MB → 16 MB, by calculation, for the documents of all requests",
        "Smaller sites and NGSI-LD batches.",
    ),
    (
        "limits.connections",
        "70 MB → 9 MB (17 KB each, and up to 140 KB while a request body arrives)",
        "Fewer concurrent clients.",
    ),
    ("limits.objects_per_tenant", "64 MB → 6 MB (0.6 KB each)", "Fewer devices and other managed objects."),
    ("limits.links_per_tenant", "530 MB → 11 MB (0.5 KB each)", "Fewer links between managed objects."),
    ("limits.subscriptions_per_tenant", "13 MB → 3 MB (1.3 KB each)", "Fewer subscriptions."),
    ("limits.input_messages", "75 MB → 9 MB (0.15 KB each)", "Inputs evict or refuse messages sooner."),
    ("limits.announcement_bytes", "71 MB → 18 MB per tenant", "Fewer discovered values."),
    ("limits.unsent_bytes", "200 MB → 13 MB", "Fewer concurrent large responses and messages to slow clients."),
    ("mqtt.memory_bytes", "201 MB → 34 MB", "Fewer subscriptions, and fewer large messages at the same time."),
    ("mqtt.retained_bytes", "34 MB → 4 MB per tenant", "Fewer retained messages."),
    ("mqtt.sessions_per_tenant", "A tenth, depending on the subscriptions", "Fewer persistent sessions."),
    ("mqtt.queue_bytes", "17 MB → 1 MB per session", "Offline and slow clients lose messages sooner."),
    ("backlog.tail_bytes", "17 MB → 1 MB", "Lagging consumers read from disk sooner, which is slower."),
    ("plugins.total_memory_bytes", "268 MB → 101 MB, for all plugins and tables", "Fewer large plugins and tables."),
    (
        "plugins.instances",
        "100 MB → 10 MB (0.1 MB each, 0.5 MB for JavaScript)",
        "Fewer stateful plugins. Slower if subscriptions use many different plugin settings.",
    ),
    ("plugins.memory_bytes", "67 MB → 17 MB per component", "Too little for components from jco."),
    ("plugins.max_bytes", "34 MB → 4 MB per upload", "No components from Python or jco."),
    ("plugins.tenant_bytes", "179 MB → 89 MB for a site file with plugins", "Fewer versions of large plugins."),
    ("plugins.state_memory_bytes", "134 MB → 50 MB", "Less state and fewer keys."),
    ("plugins.script_memory_bytes", "34 MB → 8 MB per script", "JavaScript plugins can keep less data."),
    (
        "plugins.compile_bytes",
        "1 GB → 200 MB while a plugin is compiled",
        "Large plugins must be [compiled elsewhere](#compile-plugins-elsewhere).",
    ),
    ("rules.max_rules", "110 MB → 11 MB (5.5 KB each, with one instance)", "Fewer rules."),
    ("influx.series_per_tenant", "20 MB → 5 MB (up to 1 KB each)", "Fewer series."),
    ("influx.query_bytes", "A quarter for each running query", "Fewer buckets and series in one query."),
    ("rules.max_instances", "A tenth", "Rules with `*` cover fewer devices."),
    ("rules.max_timers", "A tenth", "Fewer delayed actions."),
    ("dsh.latest_bytes", "34 MB → 4 MB per stream", "Fewer latest values per stream."),
    (
        "kafka.spool_bytes",
        "67 MB → 17 MB of disk space per stream",
        "Publications are refused sooner while Kafka is unreachable.",
    ),
    ("store.cache_bytes", "31 MB → 2 MB over all database connections", "Slower list and chart queries."),
];

fn split_key(key: &str) -> (&str, &str) {
    key.split_once('.').expect("a key starts with its section")
}

fn doc_comment(schema: &Value) -> &str {
    schema["description"].as_str().expect("every section and key has a doc comment")
}

/// A size or duration in the largest unit that divides it, such as "16 MiB".
fn in_larger_unit(key: &str, number: u64) -> Option<String> {
    let units: &[(u64, &str)] = match key.rsplit('_').next()? {
        "bytes" => &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")],
        "seconds" => &[(86_400, "d"), (3_600, "h")],
        _ => return None,
    };
    let (size, unit) = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size))?;
    Some(format!("{} {unit}", number / size))
}

fn value_cell(key: &str, value: &Value) -> String {
    let readable = value.as_u64().and_then(|number| in_larger_unit(key, number));
    match (value, readable) {
        (Value::Null, _) => "unset".to_owned(),
        (Value::String(text), _) => format!("`{text}`"),
        (_, Some(readable)) => format!("`{value}` ({readable})"),
        (_, None) => format!("`{value}`"),
    }
}

fn allowed_cell(rule: &ValueRule) -> String {
    match rule {
        ValueRule::Number(range) => format!("{} to {}", range.start(), range.end()),
        ValueRule::Choice(words) => format!("`{}`", words.join("`, `")),
        ValueRule::Flag => "`true`, `false`".to_owned(),
        _ => rule.to_string(),
    }
}

#[test]
fn list_of_keys_is_up_to_date() {
    let schema = spec::schema::<Config>();
    let defaults = Config::default().values();
    let mut text = String::new();
    let mut previous_section = "";
    for (key, rule) in KEYS {
        let (section, name) = split_key(key);
        let section_schema = &schema["properties"][section];
        if section != previous_section {
            text += &format!("\n## {section}\n\n{}\n\n", doc_comment(section_schema));
            text += "| key | default | allowed | description |\n|---|---|---|---|\n";
            previous_section = section;
        }
        let default = value_cell(key, &defaults[*key]);
        let description = doc_comment(&section_schema["properties"][name]);
        text += &format!("| `{key}` | {default} | {} | {description} |\n", allowed_cell(rule));
    }
    check_section(PAGE, "keys", &text);
}

#[test]
fn small_profile_is_up_to_date() {
    let standard = Config::default().values();
    let mut small = Config::for_profile(Profile::Small).values();
    small.retain(|key, value| key != "limits.profile" && standard[key] != *value);
    let lowered: BTreeSet<_> = small.keys().map(String::as_str).collect();
    let described: BTreeSet<_> = SMALL_PROFILE_EFFECTS.iter().map(|(key, ..)| *key).collect();
    assert_eq!(lowered, described, "SMALL_PROFILE_EFFECTS must list the keys that the profile changes");

    let mut text = String::from("| key | standard | small | approximate memory at the limit | trade-off |\n");
    text += "|---|---|---|---|---|\n";
    for (key, memory, trade_off) in SMALL_PROFILE_EFFECTS {
        let (section, _) = split_key(key);
        let from = value_cell(key, &standard[*key]);
        let to = value_cell(key, &small[*key]);
        text += &format!("| [`{key}`](#{section}) | {from} | {to} | {memory} | {trade_off} |\n");
    }
    check_section(PAGE, "small profile", &text);
}
