//! Checks that no device topic parses as both JSON and SmartREST, and that a topic can be rebuilt from its parts.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "the fuzz target uses only part of the module")]
#[path = "../crates/cumulocity/src/mqtt/topic_names.rs"]
mod topic_names;

use topic_names::{JsonTopic, PERSISTENT, RowTopic, TopicAction};

/// Returns the topic prefix of a processing mode: its first letter, or `persistent_prefix` for the persistent mode.
fn mode_prefix(mode: &str, persistent_prefix: &str) -> String {
    if mode == PERSISTENT { persistent_prefix.to_owned() } else { format!("{}/", mode[..1].to_lowercase()) }
}

fuzz_target!(|topic: &str| {
    let (json, rows) = (JsonTopic::parse(topic), RowTopic::parse(topic));
    assert!(json.is_none() || rows.is_none());
    if let Some(JsonTopic { mode, endpoint, action, id, .. }) = json {
        let id = id.map(|id| format!("/{id}")).unwrap_or_default();
        let suffix = match action {
            TopicAction::Create => format!("/create{id}"),
            TopicAction::CreateBulk => format!("/createBulk{id}"),
            TopicAction::CreateChild => format!("{id}/childDevices/create"),
            TopicAction::Update => format!("/update{id}"),
            TopicAction::Delete => format!("/delete{id}"),
        };
        assert_eq!(topic.strip_prefix('/').unwrap_or(topic), format!("{}{endpoint}{suffix}", mode_prefix(mode, "")));
    }
    if let Some(rows) = rows {
        let rebuilt = format!("{}us/{}", mode_prefix(rows.mode, "s/"), rows.children.join("/"));
        assert_eq!(RowTopic::parse(&rebuilt), Some(rows));
    }
});
