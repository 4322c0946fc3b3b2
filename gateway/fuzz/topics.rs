//! A topic of a device asks for one thing at most, and can be put together again from what it asks for.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "the target needs a part of it")]
#[path = "../src/cumulocity/mqtt/topic_names.rs"]
mod topic_names;

use topic_names::{JsonTopic, PERSISTENT, RowTopic, TopicAction};

/// The first letter of a processing mode stands for it in topics.
fn prefix(mode: &str, of_persistent: &str) -> String {
    if mode == PERSISTENT { of_persistent.to_owned() } else { format!("{}/", mode[..1].to_lowercase()) }
}

fuzz_target!(|topic: &str| {
    let (json, rows) = (JsonTopic::parse(topic), RowTopic::parse(topic));
    assert!(json.is_none() || rows.is_none());
    if let Some(JsonTopic { mode, endpoint, action, id, .. }) = json {
        let id = id.map(|id| format!("/{id}")).unwrap_or_default();
        let rest = match action {
            TopicAction::Create => format!("/create{id}"),
            TopicAction::CreateBulk => format!("/createBulk{id}"),
            TopicAction::CreateChild => format!("{id}/childDevices/create"),
            TopicAction::Update => format!("/update{id}"),
            TopicAction::Delete => format!("/delete{id}"),
        };
        assert_eq!(topic.strip_prefix('/').unwrap_or(topic), format!("{}{endpoint}{rest}", prefix(mode, "")));
    }
    if let Some(rows) = rows {
        let again = format!("{}us/{}", prefix(rows.mode, "s/"), rows.children.join("/"));
        assert_eq!(RowTopic::parse(&again), Some(rows));
    }
});
