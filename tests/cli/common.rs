//! Behaviour that all CLI commands share, and `tidegate subscription list` and `tidegate plugin list|usage`.

use std::process::{Output, Stdio};

use serde_json::{Value, json};

use super::shell::assert_fails;
use crate::harness::{
    Gateway, MockEndpoint, MockReply, PASSWORD, component, eventually, measurement_subscription, own_admin,
    tenant_subscription,
};
use crate::plugins::registry::upload;

/// Settings for a threshold filter on the measurement's value.
fn above(limit: u64) -> Value {
    json!({"value": "/c8y_Reading/R/value", "above": limit})
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[tokio::test]
async fn subscriptions_are_listed_with_their_plugins_and_canaries() {
    let gateway = Gateway::shared().await;
    assert_eq!(
        gateway.run(&["subscription", "list"], ""),
        (true, String::new(), "there are no subscriptions\n".to_owned())
    );
    let device = gateway.device("pump").await;
    for _ in 0..2 {
        upload(&gateway, "hot", &component("threshold")).await.expect(201);
    }
    let mut with_plugins = measurement_subscription("pumps", &device);
    with_plugins["tidegate"] = json!({
        "filters": [{"plugin": "hot", "version": 1, "settings": above(50)}, {"plugin": "sampling", "settings": {"every": 1}}]});
    let mut ids = Vec::new();
    let mut plain = tenant_subscription("all", &["events"]);
    plain["nonPersistent"] = json!(true);
    let mut transformed = measurement_subscription("shaped", &device);
    transformed["subscriptionFilter"]["typeFilter"] = json!("t");
    transformed["fragmentsToCopy"] = json!(["c8y_Reading"]);
    for request in [&with_plugins, &plain, &transformed] {
        ids.push(gateway.subscribe(request).await["id"].as_str().unwrap().to_owned());
    }
    let rows = |out: &str| -> Vec<Vec<String>> {
        out.lines().map(|line| words(line).into_iter().map(str::to_owned).collect()).collect()
    };
    let (succeeded, out, error) = gateway.run(&["subscription", "list"], "");
    assert!(succeeded, "{error}");
    let table = rows(&out);
    assert_eq!(table[0], ["ID", "QUEUE", "PERSISTENCE", "CONTEXT", "SOURCE", "APIS", "TYPES", "PLUGINS", "CANARY"]);
    assert_eq!(table[1][..5], [&*ids[0], "pumps", "persistent", "mo", &*device], "{out}");
    assert_eq!(table[1][5..], ["measurements", "-", "hot", "1,", "sampling", "-"], "{out}");
    assert_eq!(table[2], [&*ids[1], "all", "non-persistent", "tenant", "-", "events", "-", "-", "-"], "{out}");
    assert_eq!(table[3][5..], ["measurements", "t", "type-filter,", "fragments-to-copy", "-"], "{out}");
    assert!(gateway.run(&["plugin", "roll", &ids[0], "hot", "2", "--share", "0.25"], "").0);
    let (_, out, _) = gateway.run(&["subscription", "list"], "");
    assert!(out.lines().nth(1).unwrap().ends_with("  hot 2 on 0.25"), "{out}");
    let (_, out, _) = gateway.run(&["subscription", "list", "--json"], "");
    let all: Value = serde_json::from_str(&out).unwrap();
    assert_eq!(all["subscriptions"][0]["canary"]["version"], 2, "{all}");
    assert_eq!(all["subscriptions"][1].get("canary"), None, "{all}");
}

#[tokio::test]
async fn plugin_list_shows_held_messages_and_quarantine() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 1\n").await;
    let device = gateway.device("pump").await;
    upload(&gateway, "broken", &component("faulty/wrong-length")).await.expect(201);
    let mut request = measurement_subscription("Sub1", &device);
    request["tidegate"] = json!({"filters": [
        {"plugin": "threshold", "settings": above(50)}, {"plugin": "broken", "settings": {}}]});
    let id = gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned();
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.measure(&device, "t", 10).await;
    gateway.measure(&device, "t", 60).await;
    let row = |command: &[&str], start: &str| -> Option<String> {
        let (succeeded, out, error) = gateway.run(command, "");
        assert!(succeeded, "{error}");
        out.lines().find(|line| line.starts_with(start)).map(str::to_owned)
    };
    for command in [&["plugin", "list"][..], &["plugin", "show", "broken"]] {
        let line =
            eventually("the quarantine", async || row(command, "broken").filter(|line| !line.ends_with('-'))).await;
        assert_eq!(words(&line)[..3], ["broken", "filter", "1"], "{line}");
        assert_eq!(words(&line)[5..8], ["1", "0", "1"], "one subscription, no input and one held message: {line}");
    }
    let line = row(&["plugin", "list"], "threshold").unwrap();
    assert_eq!(words(&line)[2..], ["built-in", "-", "-", "1", "0", "1", "-", "-", "-"], "{line}");

    let (succeeded, out, error) = gateway.run(&["plugin", "usage", &id], "");
    assert!(succeeded, "{error}");
    let lines: Vec<_> = out.lines().collect();
    assert_eq!(words(lines[1])[..2], ["threshold", "filter"], "{out}");
    assert!(words(lines[1])[4] == "1", "the filter dropped one message: {out}");
    assert_eq!(words(lines[2])[..3], ["broken", "1", "filter"], "{out}");
    assert_eq!(lines.last(), Some(&"1 messages are held"));
    let (_, out, _) = gateway.run(&["plugin", "usage", &id, "--json"], "");
    assert_eq!(serde_json::from_str::<Value>(&out).unwrap()["heldMessages"], 1, "{out}");
}

#[tokio::test]
async fn name_instead_of_an_id_error_says_where_to_find_ids() {
    let gateway = Gateway::shared().await;
    for (arguments, text) in [
        (&["plugin", "roll", "jumps", "jump", "2"][..], "`tidegate subscription list` lists them"),
        (&["plugin", "canary", "jumps"], "`tidegate subscription list` lists them"),
        (&["plugin", "roll", "7", "jump", "new"], "expected a version number starting at 1, or 'latest'"),
    ] {
        let (succeeded, _, error) = gateway.run(arguments, "");
        assert!(!succeeded && error.contains(text), "{arguments:?}: {error}");
    }
}

// As in a pipe to `head -1`, which exits after one line.
#[tokio::test]
async fn command_exits_silently_on_a_closed_pipe() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    for arguments in [
        &["queue", "list"][..],
        &["consumer", "list", "--json"],
        &["subscription", "list"],
        &["plugin", "list"],
        &["plugin", "show", "threshold", "--json"],
        &["plugin", "try", "sampling", "--settings", "{\"every\":1}"],
        &["user", "list"],
        &["tenant", "list"],
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = gateway.cli_command(arguments, "{}\n{}\n");
        let Output { status, stderr, .. } = command.stdout(Stdio::from(writer)).output().unwrap();
        assert_eq!((status.code(), String::from_utf8(stderr).unwrap()), (Some(141), String::new()), "{arguments:?}");
    }
}

#[tokio::test]
async fn listing_ends_when_the_server_repeats_a_page() {
    let gateway = Gateway::shared().await;
    let cache = MockEndpoint::start().await;
    cache.set_default(MockReply::Json(json!({"inputs": [{"name": "a"}], "messages": [], "next": "a"})));
    let url = cache.url("");
    let env = [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", own_admin()), ("TIDEGATE_PASSWORD", PASSWORD)];
    for arguments in [["input", "list"], ["mqtt", "retained"]] {
        cache.script([MockReply::Challenge("Tidegate")]);
        let (succeeded, _, stderr) = gateway.command(&arguments, &env, arguments[0]).await;
        assert!(!succeeded && stderr.contains("the server repeats a page"), "{arguments:?}: {stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn password_is_not_sent_to_a_server_that_is_no_gateway() {
    let (gateway, mut endpoint) = tokio::join!(Gateway::shared(), MockEndpoint::start());
    let url = endpoint.url("/hook");
    let not_a_gateway = "the server is not Tidegate";
    for (command, reply, reason) in [
        ("output update hook", MockReply::Status(204), not_a_gateway),
        ("input create in --topic a/# --decoder json", MockReply::Json(json!({})), not_a_gateway),
        ("bridge list", MockReply::Challenge("Webhooks"), not_a_gateway),
        ("listen --subscription a --subscriber b", MockReply::Status(404), not_a_gateway),
        ("device send pump 200,c8y_T,T,1", MockReply::Status(200), not_a_gateway),
        ("status", MockReply::Text(503, "restarting".to_owned()), "restarting"),
    ] {
        endpoint.set_default(reply);
        assert_fails(&gateway, &format!("{command} --url {url}"), reason);
        let requests = endpoint.drain();
        assert!(!requests.is_empty(), "{command}");
        assert!(requests.iter().all(|request| !request.headers.contains_key("authorization")), "{requests:?}");
    }
}

#[tokio::test]
async fn check_of_the_server_is_no_refused_login() {
    let gateway = Gateway::start().await;
    assert!(gateway.run(&["input", "list"], "").0);
    gateway.get("/tidegate/v1/status").user("admin", "wrong").await.expect(401);
    let is_refusal = |line: &&str| line.contains("a login was refused");
    let first =
        eventually("a refusal is logged", async || gateway.stderr().lines().find(is_refusal).map(str::to_owned));
    assert!(first.await.contains("credentials"), "{}", gateway.stderr());
}
