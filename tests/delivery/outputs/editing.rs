//! Editing, pausing and testing an output, and the handling of its secrets.

use super::*;
use crate::delivery::named_subscriptions::succeed;
use crate::harness::{MockBroker, basic_auth};

async fn send_test(gateway: &Gateway, path: &str) -> Value {
    gateway.call("POST", &format!("{path}/test")).await.expect(200).json()
}

#[tokio::test]
async fn an_edit_keeps_the_queue_settings_that_an_upgrade_has_left() {
    let (mut gateway, _) = start_gateway("").await;
    let endpoint = MockEndpoint::start().await;
    succeed(&gateway, &format!("output create db --uri {} --format values --quota-bytes 9000", endpoint.url("/")));
    gateway.stop().await;
    let sql = "UPDATE topic_setting SET on_full = 'evict-oldest', gap_messages = 1 WHERE name = 'output.db'";
    sqlx::query(sql).execute(&mut gateway.database().await).await.unwrap();
    gateway.start_process().await;
    succeed(&gateway, "output update db --quota-bytes 5000");
    let queue = gateway.get("/tidegate/v1/topics/persistent/output.db").await.expect(200).json();
    assert_eq!(queue["settings"], json!({"onFull": "evict-oldest", "gapMessages": true, "quotaBytes": 5000}));
}

#[tokio::test]
async fn counts_include_the_messages_that_come_from_history() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'\n").await;
    let device = gateway.device("pump").await;
    let endpoint = MockEndpoint::start().await;
    let uri = endpoint.url("/");
    succeed(&gateway, &format!("output create db --uri {uri} --format values --disabled --quota-bytes 2000"));
    succeed(&gateway, "subscription create unread");
    gateway.put("/tidegate/v1/topics/persistent/unread", &json!({"quotaBytes": 2_000})).await.expect(200);
    measure(&gateway, &device, 1..=30).await;
    assert!(gateway.wait_for_status("replays", "behind").await.contains("will come from history"));
    assert!(gateway.wait_for_status("topics", "behind").await.contains("unread: 30 messages pending"));
    assert_eq!(gateway.metric("tidegate_consumer_lag_messages").await, 30.0);

    std::fs::write(gateway.path("site.toml"), "[outputs]\n[subscriptions]\n").unwrap();
    let printed = succeed(&gateway, "apply site.toml --prune --dry-run");
    assert!(printed.contains("deletes 30 waiting messages") && printed.contains("deletes 30 messages"), "{printed}");
}

#[tokio::test]
async fn editing_pausing_and_testing_keep_the_position() {
    let (mut gateway, device) = start_gateway("").await;
    let (mut old, mut new) = (MockEndpoint::start().await, MockEndpoint::start().await);
    let path = create_push_consumer(&gateway, "subA", &old.url("/")).await;
    assert_eq!(describe(&gateway, &path).await["paused"], false);

    // An edit does not wait for the request in flight, and the new target gets that message again.
    old.script([MockReply::Status(204), MockReply::NoReply]);
    measure(&gateway, &device, 1..=3).await;
    let unanswered = old.take(2).await.remove(1);
    let edited = gateway.put(&path, &json!({"push": {"uri": new.url("/{device}")}})).await.expect(200).json();
    assert_eq!(edited["push"]["uri"], new.url("/{device}"));
    let pushed = new.take(2).await;
    assert_eq!((values(&pushed), pushed[0].message_id()), (vec![2, 3], unanswered.message_id()));
    gateway.wait_for_backlog("Sub1", "subA", 0).await;

    // Neither an edit nor a restart ends a pause.
    set_paused(&gateway, &path, true).await;
    measure(&gateway, &device, 4..=5).await;
    gateway.put(&path, &json!({"push": {"uri": new.url("/v2/{device}")}})).await.expect(200);
    gateway.kill9();
    gateway.start_process().await;
    let shown = describe(&gateway, &path).await;
    assert_eq!(shown["paused"], true);

    assert_eq!(send_test(&gateway, &path).await, json!({"delivered": true}));
    let test = new.next().await;
    assert_eq!((&*test.path, test.header("tidegate-notification")), ("/v2/tidegate-test", "/edge/test/0"));
    let body = test.json();
    assert_eq!(body, json!({"type": "tidegate_Test", "time": body["time"], "tidegate_Test": {"test": {"value": 1}}}));
    new.script([MockReply::Text(400, "no tests".to_owned())]);
    let outcome = send_test(&gateway, &path).await;
    assert!(outcome["delivered"] == false && outcome["error"].as_str().unwrap().contains("no tests"), "{outcome}");
    new.next().await;
    gateway.wait_for_backlog("Sub1", "subA", 2).await;

    // A refused edit changes nothing.
    for (edit, field) in [
        (json!({"subscription": "Other", "paused": false}), "subscription"),
        (json!({"subscriber": "other", "paused": false}), "subscriber"),
        (json!({"push": {"uri": new.url("/{unknown}")}, "paused": false}), "push.uri"),
        (json!({"paused": "no"}), "paused"),
    ] {
        gateway.put(&path, &edit).await.expect_error(422, field);
    }
    gateway.put(&format!("{PATH}/1"), &json!({"paused": false})).await.expect(404);
    assert_eq!(describe(&gateway, &path).await, shown);

    // The result of a GET is a valid edit.
    let mut resumed = shown;
    resumed["paused"] = false.into();
    gateway.put(&path, &resumed).await.expect(200);
    assert_eq!(values(&new.take(2).await), [4, 5]);
    gateway.wait_for_backlog("Sub1", "subA", 0).await;

    // An edit can change the protocol.
    let mut broker = MockBroker::start().await;
    let push = json!({"uri": format!("mqtt://{}/t", broker.addr), "format": "raw"});
    gateway.put(&path, &json!({"push": push})).await.expect(200);
    measure(&gateway, &device, 6..=6).await;
    assert_eq!(value_of(&broker.next().await.message), 6);
    assert!(old.drain().is_empty() && new.drain().is_empty());
}

#[tokio::test]
async fn secrets_are_kept_by_an_edit_and_never_shown() {
    const SECRET: &str = "s3cret";
    let (mut gateway, device) = start_gateway("[log]\nfilter = 'tidegate=trace'").await;
    let (mut endpoint, mut broker) = (MockEndpoint::start().await, MockBroker::start().await);
    let (password, token) = (format!("{SECRET}-password"), format!("{SECRET}-token"));
    let (_, authorization) = basic_auth("box", &password);
    let encoded = authorization.strip_prefix("Basic ").unwrap();
    // Endpoints repeat whole headers, or only the credentials in them.
    let echo = format!("got {authorization}, {encoded}, {password}, Token {token} and {token}");
    endpoint.script([MockReply::Text(400, echo.clone())]);
    endpoint.set_default(MockReply::Text(401, echo));
    let headers = json!({"X-Key": format!("Token {token}")});
    let push =
        json!({"uri": endpoint.url("/"), "format": "raw", "user": "box", "password": password, "headers": headers});
    let http = create_output(&gateway, "http", push).await;
    let uri = format!("mqtt://box:{password}@{}/t", broker.addr);
    let mqtt = create_paused_output(&gateway, "mqtt", json!({"uri": uri})).await;
    measure(&gateway, &device, 1..=2).await;
    eventually("the 401 is reported", async || wait_for_error(&gateway, &http).await.contains("401").then_some(()))
        .await;

    let mut shown = vec![send_test(&gateway, &http).await];
    for path in [&http, &format!("{http}/dead-letters"), PATH] {
        shown.push(describe(&gateway, path).await);
    }
    assert!(shown.iter().all(|response| response.to_string().contains("got ")), "{shown:?}");
    for path in [&http, &mqtt] {
        let mut output = describe(&gateway, path).await;
        output["push"]["maxPerSecond"] = 100.into();
        shown.push(gateway.put(path, &output).await.expect(200).json());
    }
    let push = describe(&gateway, &http).await["push"].take();
    assert_eq!([&push["user"], &push["password"], &push["headers"]["x-key"]], ["box", "***", "***"]);

    // Otherwise an edit could send the stored secrets to a server of the editor's choice.
    let mut elsewhere = push.clone();
    elsewhere["uri"] = format!("http://localhost:{}/", endpoint.addr.port()).into();
    let mut unknown_header = push;
    unknown_header["headers"]["X-New"] = "***".into();
    let other_broker = json!({"uri": format!("mqtt://box:***@localhost:{}/t", broker.addr.port())});
    for (path, push) in [(&http, elsewhere), (&http, unknown_header), (&mqtt, other_broker)] {
        shown.push(gateway.put(path, &json!({"push": push})).await.expect_error(422, "give the secret").into());
    }

    let mut texts: Vec<_> = shown.iter().map(Value::to_string).collect();
    for path in ["/metrics", "/tidegate/v1/status", "/tidegate/v1/topics/persistent/Sub1"] {
        texts.push(gateway.get(path).await.expect(200).text());
    }
    gateway.restart().await;
    endpoint.set_default(MockReply::Status(204));
    gateway.wait_for_backlog("Sub1", "http", 0).await;
    let pushed = endpoint.drain().pop().unwrap();
    assert_eq!([pushed.header("authorization"), pushed.header("x-key")], [&authorization, &format!("Token {token}")]);
    set_paused(&gateway, &mqtt, false).await;
    assert_eq!(broker.next().await.login.password, Some(password));

    texts.push(gateway.stderr());
    assert!(gateway.stderr().contains("delivery is failing"));
    for line in texts.iter().flat_map(|text| text.lines()) {
        assert!(!line.contains(SECRET) && !line.contains(encoded), "{line}");
    }
}
