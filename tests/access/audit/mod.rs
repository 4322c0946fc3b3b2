//! The audit log. See `docs/reference/audit.md`. `access/read_only.rs` plants further secrets for it.

mod limits;
mod outputs;
mod routes;

use std::fs;

use serde_json::{Value, json};

use crate::cumulocity::uplink::text;
use crate::harness::{Gateway, Mqtt5Login, PASSWORD, event, eventually};
use crate::storage::crash::switches::FaultSwitches;

const AUDIT: &str = "/tidegate/v1/audit";

/// The newest entries that match a query, newest first.
pub(crate) async fn entries(gateway: &Gateway, query: &str) -> Vec<Value> {
    gateway.get(&format!("{AUDIT}?limit=200&{query}")).await.expect(200).json()["entries"].as_array().unwrap().clone()
}

/// Each entry as `USER VIA ACTION KIND NAME`.
pub(crate) async fn summaries(gateway: &Gateway, query: &str) -> Vec<String> {
    let summary = |entry: &Value| ["user", "via", "action", "kind", "name"].map(|field| text(&entry[field])).join(" ");
    entries(gateway, query).await.iter().map(summary).collect()
}

#[tokio::test]
async fn an_entry_says_who_changed_what_and_only_its_tenant_sees_it() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_INPUT_ADMIN,ROLE_ALARM_READ").await;
    let input = "/tidegate/v1/inputs/hall";
    for (topic, unit, status) in [("hall/+", "first", 201), ("shed/+", "second", 200), ("#/#", "third", 422)] {
        let body = json!({"topic": topic, "decoder": {"plugin": "json", "settings": {"units": {"t": unit}}}});
        gateway.put(input, &body).user("ann", PASSWORD).await.expect(status);
    }
    gateway.delete(input).await.expect(204);
    let expected = ["admin http delete input hall", "ann http update input hall", "ann http create input hall"];
    assert_eq!(summaries(&gateway, "kind=input&name=hall&from=-1h").await, expected);
    assert_eq!(summaries(&gateway, "search=SHED/").await, expected[..2]);
    assert_eq!(summaries(&gateway, "to=-1h").await, [""; 0]);
    let update = entries(&gateway, "user=edge/ann&action=update").await.remove(0);
    assert_eq!([&update["from"], &update["request"]], ["127.0.0.1", "PUT /tidegate/v1/inputs/hall"]);
    let settings = json!({"field": "decoder.settings", "old": "***", "new": "***"});
    assert_eq!(update["changes"], json!([settings, {"field": "topic", "old": "hall/+", "new": "shed/+"}]));
    assert_eq!(summaries(&gateway, &format!("user=ann&before={}", text(&update["id"]))).await, expected[2..]);
    for (query, reason) in [("limit=201", "1 to 200"), ("from=soon", "from"), ("before=x", "id"), ("who=ann", "who")] {
        gateway.get(&format!("{AUDIT}?{query}")).await.expect_error(422, reason);
    }

    assert!(gateway.run(&["audit", "--kind", "users"], "").2.contains("The log has: configuration, input, user."));
    let roles = json!({"roles": ["ROLE_ALARM_READ", "ROLE_EVENT_READ"], "lastName": "\u{1b}[2J\nforged"});
    gateway.put("/user/edge/users/ann", &roles).await.expect(200);
    let (_, stdout, stderr) = gateway.run(&["audit", "--by", "admin", "--kind", "user", "--limit", "1"], "");
    assert!(stdout.contains("admin (http 127.0.0.1)  update user ann"), "{stdout}{stderr}");
    assert!(stdout.contains(r#"roles: ["ROLE_TIDEGATE_INPUT_ADMIN"] -> ["ROLE_EVENT_READ"]"#), "{stdout}");
    assert!(stdout.lines().count() == 4 && !stdout.contains('\u{1b}') && stderr.contains("--limit"), "{stdout}");

    gateway.add_user("plant", "bob", "").await;
    let theirs = gateway.get(AUDIT).user("plant/keeper", PASSWORD).await.expect(200).json();
    assert_eq!([&theirs["entries"][0]["name"], &theirs["entries"][1]], [&json!("bob"), &Value::Null]);
    assert_eq!(summaries(&gateway, "name=bob").await, [""; 0]);
}

#[tokio::test]
async fn mqtt_offline_commands_and_the_startup_are_recorded() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let created = gateway.post("/event/events", &event(&device, "door", "open")).await.expect(201).json();
    let mut client = Mqtt5Login::new("d:panel").connect(gateway.listener_addr("mqtt")).await;
    client.publish(&format!("event/events/delete/{}", text(&created["id"])), 1, "{}").await;
    let deletion = eventually("the event is deleted", async || entries(&gateway, "kind=history").await.pop()).await;
    assert_eq!(deletion["from"], "127.0.0.1");
    assert_eq!(deletion["request"], format!("DELETE /event/events/{}", text(&created["id"])));
    gateway.stop().await;

    let data = gateway.data_dir();
    let reset = ["user", "--data", data.to_str().unwrap(), "password", "admin"];
    let (succeeded, _, stderr) =
        gateway.command(&reset, &[("TIDEGATE_NEW_PASSWORD", PASSWORD), ("SUDO_USER", "pat")], "reset").await;
    assert!(succeeded, "{stderr}");
    let site = gateway.path("site.toml");
    fs::write(&site, "[devices.boiler]\narea = \"Cellar\"\n").unwrap();
    gateway.set_env("TIDEGATE_SITE", site.to_str().unwrap());
    gateway.set_env("TIDEGATE_RETENTION__AUDIT_DAYS", "30");
    gateway.start_process().await;
    let expected = [
        "tidegate startup create deviceSettings boiler",
        "tidegate startup update configuration settings",
        "pat offline update user admin",
        "admin mqtt delete history events",
        "tidegate startup create user admin",
        "tidegate startup create configuration settings",
    ];
    assert_eq!(summaries(&gateway, "").await, expected);
    let password = json!([{"field": "password", "old": "***", "new": "***"}]);
    assert_eq!(entries(&gateway, "user=pat").await[0]["changes"], password);
    gateway.restart().await;
    assert_eq!(summaries(&gateway, "").await, expected, "an unchanged start adds nothing");
}

#[tokio::test]
async fn a_change_and_its_entry_share_one_commit() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let device = gateway.device("pump").await;
    let path = format!("/inventory/managedObjects/{device}");
    switches.fail_commits();
    gateway.delete(&path).await.expect(503);
    switches.allow_commits();
    assert_eq!(summaries(&gateway, "kind=device").await, [""; 0]);

    // The process dies after the first commit, before the handler can continue.
    switches.hold("after-commit");
    let request = tokio::spawn(gateway.delete(&path).send());
    switches.reached("after-commit").await;
    gateway.kill9();
    assert!(request.await.unwrap().is_err());
    switches.release("after-commit");
    gateway.start_process().await;
    gateway.get(&path).await.expect(404);
    assert_eq!(summaries(&gateway, "search=pump").await, [format!("admin http delete device id:{device}")]);
}
