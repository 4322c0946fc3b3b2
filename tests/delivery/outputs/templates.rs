//! Body templates, and the recipes in `docs/guide/phone-alerts.md`.

use std::fs;

use serde_json::json;

use super::{PATH, create_output, describe, start_gateway};
use crate::devices::inputs::register_device;
use crate::harness::{Gateway, MockEndpoint, MockReply, ReceivedPush, alarm};

const GUIDE: &str = include_str!(concat!(repository_root!(), "/docs/guide/phone-alerts.md"));

/// Runs the guide's command for `host`, with a mock in place of that host.
async fn follow_recipe(gateway: &Gateway, host: &str, token: &str) -> MockEndpoint {
    let endpoint = MockEndpoint::start().await;
    let origin = format!("https://{host}");
    let mut blocks = GUIDE.split("```sh\ntidegate").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let line = blocks.find(|block| block.contains(&origin)).unwrap();
    let line = line.replace(&origin, &endpoint.url("")).replace("\\\n", "");
    let mut arguments = Vec::new();
    for (index, part) in line.split('\'').enumerate() {
        let is_quoted = index % 2 == 1;
        if is_quoted { arguments.push(part) } else { arguments.extend(part.split_whitespace()) }
    }
    fs::write(gateway.path("token"), format!("{token}\r\n")).unwrap();
    let (succeeded, _, stderr) = gateway.run(&arguments, "");
    assert!(succeeded, "{line}: {stderr}");
    endpoint
}

async fn next_request(endpoint: &mut MockEndpoint, path: &str, content_type: &str) -> ReceivedPush {
    let request = endpoint.next().await;
    assert_eq!((&*request.path, request.header("content-type")), (path, content_type));
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn recipes_send_raised_and_cleared_alarms_as_text() {
    let (gateway, _) = start_gateway("").await;
    let mut ntfy = follow_recipe(&gateway, "ntfy.sh", "s3cret-topic").await;
    let mut telegram = follow_recipe(&gateway, "api.telegram.org", "123:s3cret_A").await;
    let mut slack = follow_recipe(&gateway, "hooks.slack.com", "T0/B0/s3cret").await;
    let mut raised = alarm(&register_device(&gateway, "Hall", "hall").await, "heat", "MAJOR");
    raised["text"] = "31 °C\",\"chat_id\":\"7\\\n<!channel> & {token}".into();
    let id = gateway.post("/alarm/alarms", &raised).await.expect(201).json()["id"].take();
    gateway.put(&format!("/alarm/alarms/{}", id.as_str().unwrap()), &json!({"status": "CLEARED"})).await.expect(200);

    for status in ["ACTIVE", "CLEARED"] {
        let text = format!(r#"{status}: Hall: 31 °C","chat_id":"7\ <!channel> & {{token}}"#);
        assert_eq!(next_request(&mut ntfy, "/s3cret-topic", "text/plain; charset=utf-8").await.text(), text);
        let request = next_request(&mut telegram, "/bot123:s3cret_A/sendMessage", "application/json").await;
        assert_eq!(request.json(), json!({"chat_id": 12345, "text": text}));
        let request = next_request(&mut slack, "/services/T0/B0/s3cret", "application/json").await;
        let text = text.replace("<!channel> &", "&lt;!channel&gt; &amp;");
        assert_eq!(request.json(), json!({"text": text, "mrkdwn": false}));
    }

    raised["text"] = "🔥".repeat(2_000).into();
    gateway.post("/alarm/alarms", &raised).await.expect(201);
    assert_eq!(ntfy.next().await.text(), format!("ACTIVE: Hall: {}…", "🔥".repeat(500)));
    assert!(gateway.run(&["output", "test", "ntfy"], "").0);
    assert_eq!(ntfy.next().await.text(), "TEST: tidegate-test: This is a test message.");

    telegram.set_default(MockReply::Status(401));
    for (line, expected) in [("output test telegram", "401"), ("output show slack", "***"), ("export", "{token}")] {
        let (_, stdout, stderr) = gateway.run(&line.split(' ').collect::<Vec<_>>(), "");
        let printed = stdout + &stderr;
        assert!(printed.contains(expected) && !printed.contains("s3cret"), "{line}: {printed}");
    }
    assert!(!gateway.stderr().contains("s3cret"));
}

#[tokio::test]
async fn mistakes_are_refused_and_an_edit_keeps_the_token() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let valid = json!({"uri": endpoint.url("/{token}/{type}"), "token": "s3cret", "format": "template", "body": "a"});
    let mut request = json!({"subscription": "Sub1", "subscriber": "phone", "push": valid});
    request["push"]["body"] = "{token}".into();
    gateway.post(PATH, &request).await.expect_error(422, "body: has the unknown placeholder {token}");

    let path = create_output(&gateway, "phone", valid).await;
    let mut push = describe(&gateway, &path).await["push"].take();
    push["body"] = "[{api}] {type}{text}".into();
    gateway.put(&path, &json!({"push": push})).await.expect(200);
    gateway.measure(&device, "t", 1).await;
    assert_eq!(next_request(&mut endpoint, "/s3cret/t", "text/plain; charset=utf-8").await.text(), "[measurements] t");
    push["uri"] = endpoint.url("/other?title={token}").into();
    gateway.put(&path, &json!({"push": push})).await.expect_error(422, "cannot be kept when the uri changes");
}
