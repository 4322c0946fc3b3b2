//! `tidegate subscription create` and `update`, and the names of subscriptions in other commands.

use std::fs;

use serde_json::{Value, json};

use super::plain_consumers::{connect, named_device, reply};
use crate::devices::inputs::create_input;
use crate::harness::{Gateway, MockEndpoint, Mqtt5Login, measurement_subscription, tenant_subscription};

#[track_caller]
pub(crate) fn succeed(gateway: &Gateway, command: &str) -> String {
    let (succeeded, out, err) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
    assert!(succeeded, "{command}: {out}{err}");
    out + &err
}

#[track_caller]
pub(super) fn assert_fails(gateway: &Gateway, command: &str, reason: &str) {
    let (succeeded, _, err) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
    assert!(!succeeded && err.contains(reason), "{command}: {err}");
}

#[tokio::test]
async fn a_subscription_is_created_with_a_file_and_managed_by_its_name() {
    let mut gateway = Gateway::start().await;
    let script = "(message, settings) => message.values['c8y_Reading.R'] > settings.limit";
    fs::write(gateway.path("hot.js"), script).unwrap();
    let create = r#"subscription create hot-readings --filter hot.js={"limit":20.50} --device pump"#;
    let printed = succeed(&gateway, create);
    assert!(printed.contains("uploaded hot.js as hot 1") && printed.contains("no device pump yet"), "{printed}");
    assert_fails(&gateway, create, "already exists; change it with `tidegate subscription update hot-readings`");
    assert_fails(&gateway, "subscription create a.b", "must consist of");
    assert_fails(&gateway, "subscription create refused --filter missing", "missing");
    let queues = succeed(&gateway, "queue list");
    assert!(queues.contains("refill") && !queues.contains("refused"), "{queues}");
    succeed(&gateway, "subscription update hot-readings --on-fault drop");
    let stored = gateway.get("/tidegate/v1/subscriptions/hot-readings").await.expect(200).text();
    assert!(stored.contains(r#"{"limit":20.50}"#) && stored.contains(r#""onFault":"drop""#), "{stored}");

    fs::write(gateway.path("site.toml"), gateway.run(&["export"], "").1).unwrap();
    succeed(&gateway, "subscription delete hot-readings");
    assert_fails(&gateway, "subscription show hot-readings", "There is no subscription 'hot-readings'");
    succeed(&gateway, "apply site.toml");
    gateway.restart().await;

    let (pump, valve) = (named_device(&gateway, "pump").await, named_device(&gateway, "valve").await);
    let mut client = connect(&gateway, "hot-readings", "").await;
    for (device, value) in [(&valve, 30), (&pump, 10), (&pump, 31)] {
        gateway.measure(device, "t", value).await;
    }
    let message = client.next_json().await.unwrap();
    assert_eq!((&message["device"], &message["values"]), (&json!("pump"), &json!({"c8y_Reading.R": 31})));
    reply(&mut client, "ack", &message).await;

    succeed(&gateway, "subscription update hot-readings --reset device");
    gateway.measure(&valve, "t", 32).await;
    assert_eq!(client.next_json().await.unwrap()["device"], "valve");
    for (command, expected) in [
        ("plugin usage hot-readings", "hot 1"),
        ("plugin state hot-readings", "0 sources"),
        (r#"plugin roll hot-readings hot 1 --settings {"limit":1}"#, "subscription hot-readings uses hot 1"),
        ("plugin rollback hot-readings", "previous settings"),
        (r#"plugin try hot --subscription hot-readings --settings {"limit":31}"#, "pass"),
        ("subscription held hot-readings", "no held messages"),
        ("subscription show hot-readings", "20.5"),
    ] {
        let printed = succeed(&gateway, command);
        assert!(printed.contains(expected), "{command}: {printed}");
    }
}

#[tokio::test]
async fn commands_say_what_happens_to_state_and_versions() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'\n").await;
    let endpoint = MockEndpoint::start().await;
    let note = "starts again with empty state";
    let plugins = |every, limit, seconds| {
        let filters = format!(r#"--filter sampling={{"every":{every}}} --filter hot.js={{"limit":{limit}}}"#);
        format!(r#"{filters} --transform window={{"seconds":{seconds}}}"#)
    };
    fs::write(gateway.path("hot.js"), "export default function filter() { return true; }").unwrap();
    succeed(&gateway, &format!("subscription create hot {}", plugins(2, 1, 60)));
    succeed(&gateway, &format!("output create hook --uri {} {}", endpoint.url("/"), plugins(2, 1, 60)));
    let site_file = gateway.run(&["export"], "").1;
    for update in ["subscription update hot", "output update hook"] {
        // A processor keeps its state, and the script has none.
        let printed = succeed(&gateway, &format!("{update} {}", plugins(2, 5, 30)));
        assert!(!printed.contains(note), "{printed}");
        let printed = succeed(&gateway, &format!("{update} {}", plugins(3, 5, 30)));
        assert!(printed.contains(&format!("the settings of sampling have changed, so it {note}")), "{printed}");
    }
    fs::write(gateway.path("site.toml"), site_file).unwrap();
    let printed = succeed(&gateway, "apply site.toml --dry-run");
    assert_eq!(printed.matches("deletes the state of 'sampling'").count(), 2, "{printed}");

    assert!(succeed(&gateway, r#"plugin roll hot sampling latest --settings {"every":4}"#).contains(note));

    let printed = succeed(&gateway, "plugin upload hot.js");
    assert!(printed.contains("keep their version until you run `tidegate plugin roll NAME hot 7`"), "{printed}");
}

#[tokio::test]
async fn an_id_wins_and_an_ambiguous_name_is_refused_with_the_ids() {
    let gateway = Gateway::shared().await;
    let mut ids = Vec::new();
    for name in ["pump", "valve"] {
        let created = gateway.subscribe(&measurement_subscription("both", &gateway.device(name).await)).await;
        ids.push(created["id"].as_str().unwrap().to_owned());
    }
    for command in ["subscription show both", "subscription delete both", "plugin usage both"] {
        assert_fails(&gateway, command, &format!("use one of the ids {}, {}.", ids[0], ids[1]));
    }
    gateway.subscribe(&tenant_subscription(&ids[0], &["events"])).await;
    let found = gateway.get(&format!("/tidegate/v1/subscriptions/{}", ids[0])).await.expect(200).json();
    assert_eq!(found["subscription"], "both");
}

#[tokio::test]
async fn cumulocitys_api_accepts_a_hyphen_only_in_the_token_for_an_existing_queue() {
    let gateway = Gateway::shared().await;
    let subscription = tenant_subscription("a-b", &["events"]);
    let token_request = json!({"subscription": "a-b", "subscriber": "me"});
    gateway.post("/notification2/subscriptions", &subscription).await.expect_error(422, "must consist of");
    gateway.post("/notification2/token", &token_request).await.expect_error(422, "must consist of");
    gateway.post("/tidegate/v1/subscriptions", &subscription).await.expect(201);
    gateway.post("/notification2/token", &token_request).await.expect(200);
}

#[tokio::test]
async fn subscription_gets_states_unless_it_declines_them() {
    let gateway = Gateway::start().await;
    let decoder = json!({"plugin": "json", "settings": {"device": "door"}});
    create_input(&gateway, "door", &json!({"topic": "door", "decoder": decoder})).await;
    succeed(&gateway, "subscription create with");
    succeed(&gateway, "subscription create without --include-states false");
    let mut with = connect(&gateway, "with", "&pipeline=true").await;
    let mut without = connect(&gateway, "without", "").await;
    let mut sensor = Mqtt5Login::new("sensor").connect(gateway.listener_addr("mqtt")).await;
    sensor.publish("door", 1, r#"{"mode":"eco"}"#).await;
    sensor.publish("door", 1, r#"{"battery":80}"#).await;
    let summary = |message: Result<Value, String>| message.map(|message| json!([message["api"], message["values"]]));
    assert_eq!(summary(with.next_json().await), Ok(json!(["states", {"mode": "eco"}])));
    assert_eq!(summary(without.next_json().await), Ok(json!(["measurements", {"battery": 80}])));
}
