//! A site file applies whole or not at all, whichever of its commits fails or is the last before a kill.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{SITE, get};
use crate::devices::inputs::wait_for_status;
use crate::harness::{Gateway, PASSWORD, eventually};
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::database::fill_store;

const PRUNE: &str = "/tidegate/v1/site?prune=true";
/// The sections that decide what rules read and do.
const CONTROL: [&str; 4] = ["devices", "inputs", "site", "rules"];
/// Those that decide what filters and transforms read.
const LOOKUPS: [&str; 2] = ["tables", "subscriptions"];
/// Each commit passes this fault point before it writes.
const BEFORE_COMMIT: &str = "before-commit";

/// Changing between the sites `1` and `2` creates, updates and deletes items of every kind.
fn site(number: u32) -> Value {
    let own = format!("only{number}");
    let script = |text: &str| json!({"file": "a.js", "world": "filter", "contentBase64": STANDARD.encode(text)});
    let filter = format!("export default function filter() {{ return {number} > 0; }}");
    let table = |text: String| json!({"file": "a.csv", "contentBase64": STANDARD.encode(text)});
    let input = |topic: &str| json!({"topic": topic, "decoder": {"plugin": "json", "settings": {"device": own}}});
    let rule = json!({"values": {"t": format!("{own}/t")}, "when": "t < 5", "then": [{"event": "cold"}]});
    json!({
        "plugins": {&own: script(&filter), "same": script("export default () => true")},
        "tables": {"limits": table(format!("id,max\nroom,{number}\n")), "same": table("id,a\n1,2\n".to_owned())},
        "streams": {&own: {}},
        "topics": {"All": {"ttlSeconds": 1000 * number}},
        "subscriptions": {"All": {"filters": [{"plugin": own}, {"plugin": "same"}]}},
        "outputs": {
            // With measurements in it, deleting the stream would free space in a full store at some later time.
            &own: {"uri": format!("stream:{own}/a"), "apis": ["alarms"]},
            "cloud": {"uri": format!("https://{own}.example"), "ttlSeconds": 1000 * number, "paused": true, "apis": ["alarms"]},
        },
        "devices": {"room": {"name": own, "values": {"t": {"max": number}}}, &own: {"area": "Hall"}},
        "inputs": {"room": input("room"), &own: input(&own)},
        "site": {"name": own},
        "rules": {"heat": rule, &own: rule},
        "bridges": {&own: {"uri": "mqtts://cloud.example", "out": ["a"], "enabled": false}},
        "mqtt": {"permissions": {"sensor": {"publish": [own]}}},
        "charts": {&own: {"values": ["room/t"]}},
    })
}

async fn add_room(gateway: &Gateway) -> String {
    let id = gateway.device("room").await;
    let external_id = json!({"type": "c8y_Serial", "externalId": "room"});
    gateway.post(&format!("/identity/globalIds/{id}/externalIds"), &external_id).await.expect(201);
    id
}

/// A gateway with the site `1`, and the exports of both sites.
struct Fixture {
    switches: FaultSwitches,
    gateway: Gateway,
    room: String,
    old: Value,
    new: Value,
}

impl Fixture {
    async fn start(config: &str) -> Self {
        let switches = FaultSwitches::new();
        let gateway = switches.gateway().config(config).start().await;
        let room = add_room(&gateway).await;
        gateway.put(PRUNE, &site(2)).await.expect(200);
        let new = get(&gateway, SITE).await;
        gateway.put(PRUNE, &site(1)).await.expect(200);
        let old = get(&gateway, SITE).await;
        Self { switches, gateway, room, old, new }
    }

    /// Applies the site `2`, and holds its commit after `passed` others. Returns the response, unless the apply has
    /// ended before that commit.
    async fn hold_commit(&self, passed: usize) -> Option<tokio::task::JoinHandle<Option<(u16, String)>>> {
        self.switches.hold_after(BEFORE_COMMIT, passed);
        let request = self.gateway.put(PRUNE, &site(2));
        let response = tokio::spawn(async { request.send().await.ok().map(|sent| (sent.status, sent.text())) });
        let has_stopped = async || (self.switches.is_reached(BEFORE_COMMIT) || response.is_finished()).then_some(());
        eventually("the commit or the response", has_stopped).await;
        self.switches.is_reached(BEFORE_COMMIT).then_some(response)
    }

    /// Returns whether the gateway has the new site, and goes back to the old one.
    async fn check_and_reset(&self, context: &str) -> bool {
        let export = get(&self.gateway, SITE).await;
        let is_new = export == self.new;
        assert!(is_new || export == self.old, "{context}: {export}");
        let room = get(&self.gateway, &format!("/inventory/managedObjects/{}", self.room)).await;
        assert_eq!(room["name"], export["devices"]["room"]["name"], "{context}");
        self.gateway.put(PRUNE, &site(1)).await.expect(200);
        is_new
    }
}

fn is_unfinished(status: &Value) -> bool {
    status.to_string().contains("is applied only in part")
}

#[tokio::test]
async fn a_kill_before_any_commit_leaves_the_old_site_or_the_new_one() {
    let mut fixture = Fixture::start("").await;
    let mut outcomes = Vec::new();
    while fixture.hold_commit(outcomes.len()).await.is_some() {
        fixture.gateway.kill9();
        fixture.switches.release(BEFORE_COMMIT);
        fixture.gateway.start_process().await;
        outcomes.push(fixture.check_and_reset(&format!("killed before commit {}", outcomes.len())).await);
    }
    fixture.switches.release(BEFORE_COMMIT);
    assert!(outcomes.len() > 15 && !outcomes[0] && outcomes[outcomes.len() - 1], "{outcomes:?}");
}

#[tokio::test]
async fn a_file_can_enable_what_an_interrupted_one_has_disabled() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    let site = |is_enabled: bool| json!({"rules": {"tick": {"enabled": is_enabled, "every": "1h", "then": [{"event": "tick"}]}}});
    gateway.put(SITE, &site(true)).await.expect(200);
    for passed in 0.. {
        switches.hold_after(BEFORE_COMMIT, passed);
        let request = gateway.put(SITE, &site(false));
        let response = tokio::spawn(async { request.send().await.is_ok() });
        let has_stopped = async || (switches.is_reached(BEFORE_COMMIT) || response.is_finished()).then_some(());
        eventually("the commit or the response", has_stopped).await;
        let has_finished = response.is_finished();
        gateway.kill9();
        switches.release(BEFORE_COMMIT);
        gateway.start_process().await;
        gateway.put(SITE, &site(true)).await.expect(200);
        assert_ne!(get(&gateway, "/tidegate/v1/rules/tick").await["enabled"], false, "killed before commit {passed}");
        if has_finished {
            break;
        }
    }
}

#[tokio::test]
async fn a_failure_of_any_commit_leaves_the_old_site_or_the_new_one_and_rules_see_no_mixture() {
    let fixture = Fixture::start("").await;
    let Fixture { switches, gateway, old, new, .. } = &fixture;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_RULE_ADMIN").await;
    let mut outcomes = Vec::new();
    while let Some(response) = fixture.hold_commit(outcomes.len()).await {
        let context = format!("commit {} has failed", outcomes.len());
        switches.fail_commits();
        switches.release(BEFORE_COMMIT);
        let (status, message) = response.await.unwrap().unwrap();
        let export = get(gateway, SITE).await;
        for sections in [&CONTROL[..], &LOOKUPS] {
            let has_sections_of = |site: &Value| sections.iter().all(|section| export[section] == site[section]);
            assert!(has_sections_of(old) || has_sections_of(new), "{context}: {export}");
        }
        let is_accepted = message.contains("applies the rest as soon as it can");
        assert!(is_accepted || status == 200 || message.contains("Nothing was changed"), "{context}: {message}");
        assert_eq!(is_unfinished(&get(gateway, "/tidegate/v1/status").await), is_accepted, "{context}");

        if is_accepted {
            let response = gateway.put(SITE, &json!({})).user("ann", PASSWORD).await;
            response.expect_error(403, "replacing an unfinished site file");
        }

        switches.allow_commits();
        eventually("the rest", async || (!is_unfinished(&get(gateway, "/tidegate/v1/status").await)).then_some(()))
            .await;
        outcomes.push(fixture.check_and_reset(&context).await);
        assert_eq!(outcomes.last(), Some(&(is_accepted || status == 200)), "{context}");
    }
    switches.release(BEFORE_COMMIT);
    assert!(outcomes.len() > 15 && !outcomes[0] && outcomes[outcomes.len() - 1], "{outcomes:?}");
}

#[tokio::test]
async fn a_full_store_refuses_a_site_whole_but_admits_the_rest_of_one_that_has_begun() {
    let fixture = Fixture::start("[store]\nmax_bytes = 16777216\n[retention]\nwhen_full = 'refuse'").await;
    let Fixture { switches, gateway, room, .. } = &fixture;
    // This table does not fit into the usual reserve.
    let rows: String = (0..2500).map(|row| format!("{row},{}\n", "x".repeat(1000))).collect();
    let table = json!({"file": "a.csv", "contentBase64": STANDARD.encode(format!("id,text\n{rows}"))});
    let mut large = site(2);
    large["tables"]["first"] = table.clone();
    large["tables"]["second"] = table;
    switches.hold("site-file-step");
    let fill = async {
        switches.reached("site-file-step").await;
        fill_store(gateway, room, 0).await;
        switches.release("site-file-step");
    };
    let (response, ()) = tokio::join!(gateway.put(PRUNE, &large).into_future(), fill);
    response.expect(200);
    assert_eq!(gateway.put(PRUNE, &large).await.expect(200).json()["changes"], json!([]));

    fill_store(gateway, room, 10_000).await;
    let before = get(gateway, SITE).await;
    let mut adds_items = site(1);
    adds_items["tables"] = large["tables"].take();
    adds_items["tables"]["third"] = adds_items["tables"]["first"].clone();
    gateway.put(SITE, &adds_items).await.expect_error(507, "Nothing was changed");
    // The input alone would be accepted, and its rule would then read a device that no longer reports.
    let mut renames =
        json!({"inputs": {"room": site(1)["inputs"]["room"]}, "rules": {"heat": site(1)["rules"]["heat"]}});
    for number in 0..100 {
        renames["rules"][format!("new{number}")] = json!({"description": "x".repeat(1000), "then": [{"event": "a"}]});
    }
    gateway.put(SITE, &renames).await.expect_error(507, "Nothing was changed");
    assert_eq!(get(gateway, SITE).await, before);

    gateway.put(PRUNE, &json!({"devices": {}, "tables": {}})).await.expect(200);
    assert_eq!(get(gateway, SITE).await["inputs"], Value::Null);
}

#[tokio::test]
async fn a_reading_that_arrives_during_the_commit_meets_the_new_input_and_the_new_rule() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    let site = |device: &str| {
        json!({
            "inputs": {"room": {"topic": "room", "decoder": {"plugin": "json", "settings": {"device": device}}}},
            "rules": {"heat": {"values": {"t": format!("{device}/t")}, "on": "t", "then": [{"event": device}]}},
        })
    };
    gateway.put(SITE, &site("old")).await.expect(200);
    switches.hold("rules-edited");
    let publish = async {
        switches.reached("rules-edited").await;
        let message = json!({"topic": "room", "payload": r#"{"t": 1}"#, "qos": 0});
        let published = tokio::spawn(gateway.post("/tidegate/v1/mqtt/messages", &message).into_future());
        wait_for_status(&gateway, "room", &json!({"waitingMessages": 1})).await;
        switches.release("rules-edited");
        published.await.unwrap();
    };
    let (response, ()) = tokio::join!(gateway.put(SITE, &site("new")).into_future(), publish);
    response.expect(200);
    let event = eventually("the event", async || get(&gateway, "/event/events").await["events"].get(0).cloned()).await;
    assert_eq!(event["text"], "new");
}

#[tokio::test]
async fn the_rest_of_a_site_is_not_judged_by_later_devices_and_spares_later_items() {
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    // The subscription creates the device, which then exists but offers no commands.
    let rules = json!({"off": {"every": "1h", "then": [{"set": "pump/POWER", "to": false}]}});
    let site = json!({"subscriptions": {"Pump": {"device": "pump"}}, "rules": rules});
    switches.hold("rules-edited");
    let fail = async {
        switches.reached("rules-edited").await;
        switches.fail_commits();
        switches.release("rules-edited");
    };
    let (response, ()) = tokio::join!(gateway.put(PRUNE, &site).into_future(), fail);
    response.expect_error(503, "applies the rest as soon as it can");

    // An input is created without the lock that a retry holds.
    switches.hold("site-file-step");
    switches.reached("site-file-step").await;
    switches.allow_commits();
    let later = json!({"topic": "later", "onFault": "set-aside", "decoder": {"plugin": "json"}});
    gateway.put("/tidegate/v1/inputs/later", &later).await.expect(201);
    gateway.kill9();
    switches.release("site-file-step");
    gateway.start_process().await;
    let export = get(&gateway, SITE).await;
    assert_eq!((&export["rules"], &export["inputs"]["later"]), (&rules, &later));
}

#[tokio::test]
async fn limits_on_the_sum_of_items_are_checked_before_the_first_change() {
    let gateway = Gateway::with_config("[limits]\nobjects_per_tenant = 3\n[rules]\nmax_rules = 4").await;
    let subscriptions: Value =
        (0..4).map(|number| (format!("q{number}"), json!({"device": format!("d{number}")}))).collect();
    let large_rule = json!({"then": [{"publish": "a", "payload": "x".repeat(8000)}]});
    for (site, limit) in [
        (json!({"subscriptions": subscriptions}), "limits.objects_per_tenant"),
        (json!({"streams": {"a": {}}, "rules": {"large": large_rule}}), "bytes of rules"),
    ] {
        gateway.put(SITE, &site).await.expect_error(422, limit);
        assert_eq!(get(&gateway, SITE).await, json!({}));
    }
}
