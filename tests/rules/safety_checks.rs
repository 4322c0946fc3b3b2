//! What users see of safe states and desired values: refusals, warnings, `show` and `status`.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::administration::{apply, assert_contains, run};
use super::{
    RULES, connect_devices, create_plug_input, expect_message, obey, post_number, put_rule, wait_for_json,
    wait_for_rule, wait_until_settable,
};
use crate::devices::inputs::{connect, create_input, find_device, publish, register_device};
use crate::harness::{Gateway, PASSWORD};
use crate::storage::crash::switches::FaultSwitches;

const HEATER: &str = "/tidegate/v1/devices/heater";

const PLUGS: &str = r#"[inputs.plugs]
topic = "up/+"
decoder.plugin = "json"
decoder.settings.device = "{1}"
decoder.settings.commands.beep = { topic = "down/{device}/beep", payload = "1" }
decoder.settings.commands.gate = { topic = "down/{device}/gate", on = "1", off = "0", atMostOnce = true }
decoder.settings.commands.power = { topic = "down/{device}", on = "ON", off = "OFF" }
"#;
const LEASED: &str = r#"[rules.heat]
values = { t = "heater/t" }
when = "t < 18"
then = [{ set = "heater/power", to = true, lease = "10m" }]
else = [{ set = "heater/power", to = false }]
"#;

fn when_cold(then: Value, otherwise: Value) -> Value {
    let rule = json!({"values": {"t": "heater/t"}, "when": "t < 18"});
    with(with(rule, "then", Value::Array(vec![then])), "else", Value::Array(vec![otherwise]))
}

fn daily(action: Value) -> Value {
    with(json!({"every": "1d"}), "then", Value::Array(vec![action]))
}

fn with(mut object: Value, field: &str, value: Value) -> Value {
    object[field] = value;
    object
}

fn set(target: &str, to: bool) -> Value {
    json!({"set": target, "to": to})
}

fn enforce(target: &str, to: bool) -> Value {
    with(set(target, to), "enforce", json!(true))
}

async fn warnings_of(gateway: &Gateway, rule: &Value) -> String {
    gateway.put(&format!("{RULES}/new?dryRun=true"), rule).await.expect(200).json()["warnings"].to_string()
}

#[tokio::test]
async fn what_cannot_be_repeated_or_would_fight_is_refused_and_doubtful_rules_get_a_warning() {
    let gateway = Gateway::shared().await;
    // The site's own inputs count, although no device has appeared.
    let refused = apply(&gateway, &format!("{PLUGS}{LEASED}"), &[]).unwrap_err();
    assert_contains(&refused, &["site.toml:11: rules.heat.then[0].lease: the value 'power' has no timer"]);
    apply(&gateway, PLUGS, &[]).unwrap();
    let mut client = connect(&gateway, "devices").await;
    publish(&mut client, "up/heater", r#"{"t":20,"power":false,"gate":false}"#).await;
    wait_until_settable(&gateway, "heater", "power").await;
    // A device can be set before its first reading is stored, and a rule for an unknown value gets a warning.
    wait_for_json(&gateway, HEATER, "/values/t", &json!({})).await;

    // The input's new settings count, and a rule that was accepted once is only warned about.
    let timer = r#""OFF", timer.start.payload = "{value} {seconds}" }"#;
    let with_timer = PLUGS.replace(r#""OFF" }"#, timer);
    let printed = apply(&gateway, &format!("{with_timer}{LEASED}"), &[]).unwrap();
    assert!(!printed.contains("warning"), "{printed}");
    let changed = LEASED.replace("10m", "5m");
    assert_contains(&apply(&gateway, &format!("{PLUGS}{changed}"), &[]).unwrap_err(), &["has no timer"]);
    assert_contains(&apply(&gateway, &format!("{PLUGS}{LEASED}"), &[]).unwrap(), &["warning: ", "has no timer"]);
    assert_contains(
        &run(&gateway, &["rule", "show", "heat"]).unwrap(),
        &["else[0] (guessed; the safe branch is else)"],
    );
    run(&gateway, &["rule", "disable", "heat"]).unwrap();
    assert_contains(&run(&gateway, &["rule", "enable", "heat"]).unwrap_err(), &["has no timer"]);

    let beep = set("heater/beep", true);
    let safe_beep = with(when_cold(set("heater/power", true), beep.clone()), "safe", json!("else"));
    for (rule, path, reason) in [
        (daily(enforce("heater/beep", true)), "then/0/enforce", "the button 'beep' is pressed at most once"),
        (with(daily(enforce("*/beep", true)), "values", json!({"t": "*/t"})), "then/0/enforce", "remove `enforce`"),
        (daily(with(set("heater/gate", false), "refresh", json!("1m"))), "then/0/refresh", "sent at most once"),
        (daily(with(set("heater/gate", false), "safe", json!(true))), "then/0/safe", "must be repeatable"),
        (safe_beep.clone(), "else/0/safe", "write `safe = false`"),
    ] {
        for query in ["", "?dryRun=true"] {
            let response = gateway.put(&format!("{RULES}/new{query}"), &rule).await;
            assert_eq!(response.json()["errors"][0]["path"], json!(Vec::from_iter(path.split('/'))), "{rule}");
            response.expect_error(422, reason);
        }
    }
    let otherwise = json!([set("heater/power", false), with(beep.clone(), "safe", json!(false))]);
    assert_eq!(warnings_of(&gateway, &with(safe_beep, "else", otherwise)).await, "[]");

    let message = |payload: &str| json!({"publish": "valve", "payload": payload});
    for (rule, is_doubtful) in [
        (daily(set("heater/power", true)), true),
        (daily(message(r#"{"state":"ON"}"#)), true),
        (when_cold(message("open"), message("close")), true),
        (with(when_cold(message("open"), message("close")), "safe", json!("then")), false),
        (with(daily(set("heater/power", true)), "enabled", json!(false)), false),
        (daily(set("heater/power", false)), false),
        (daily(message("good morning")), false),
        (daily(beep), false),
    ] {
        assert_eq!(warnings_of(&gateway, &rule).await.contains("has no safe state"), is_doubtful, "{rule}");
    }

    let by_id = format!("id:{}/power", find_device(&gateway, "heater").await.unwrap());
    let first = with(daily(with(enforce(&by_id, true), "safe", json!(true))), "description", json!("Keeps it on"));
    put_rule(&gateway, "first", &first).await.expect(201);
    assert_contains(&run(&gateway, &["rule", "show", "first"]).unwrap(), &["safe: then[0] (declared)"]);
    let second = daily(enforce("heater/power", false));
    put_rule(&gateway, "second", &second).await.expect_error(422, "the rule 'first' enforces another value");
    let site = json!({"rules": {"second": second, "first": first}});
    let response = gateway.put("/tidegate/v1/site", &site).await.expect(422).json();
    assert_eq!(response["errors"][0]["path"], json!(["rules", "second", "then", "0", "enforce"]));
    put_rule(&gateway, "second", &with(second, "enabled", json!(false))).await.expect(201);
    let shared = warnings_of(&gateway, &daily(set("heater/power", false))).await;
    assert_contains(&shared, &["the rule 'first' can also set heater/power"]);
    put_rule(&gateway, "greet", &daily(message("hello"))).await.expect(201);
    assert_contains(&warnings_of(&gateway, &daily(message("bye"))).await, &["'greet' can also publish on valve"]);

    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    let switch =
        json!({"stat_t": "tank/pump", "cmd_t": "tank/pump/set", "opt": true, "dev": {"ids": "tank", "name": "tank"}});
    client.retain("homeassistant/switch/tank/pump/config", switch.to_string()).await;
    wait_until_settable(&gateway, "tank", "pump").await;
    put_rule(&gateway, "pump", &daily(enforce("tank/pump", true))).await.expect_error(422, "optimistic switch");
    put_rule(&gateway, "pump", &daily(enforce("tank/pump", false))).await.expect(201);
}

#[tokio::test]
async fn a_device_shows_its_desired_values_and_status_the_last_command_of_a_deleted_rule() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().start().await;
    create_plug_input(&gateway).await;
    let room = register_device(&gateway, "room", "room").await;
    let mut heater = connect_devices(&gateway).await;
    publish(&mut heater, "up/heater", r#"{"power":false}"#).await;
    wait_until_settable(&gateway, "heater", "power").await;
    let off = with(set("heater/power", false), "timeout", json!("200ms"));
    let rule = with(when_cold(set("heater/power", true), off), "values", json!({"t": "room/t"}));
    put_rule(&gateway, "heat", &rule).await.expect(201);
    let desired = async |expected: Value| wait_for_json(&gateway, HEATER, "/desired/power", &expected).await;
    let shown = || run(&gateway, &["device", "show", "heater"]).unwrap();

    post_number(&gateway, &room, "t", 15, Timestamp::now()).await.expect(201);
    obey(&mut heater, "heater", true).await;
    let reached = desired(json!({"value": true, "by": {"rule": "heat"}, "safe": false, "pending": false})).await;
    assert_eq!(reached["differsSince"], Value::Null);
    assert!(!gateway.get("/tidegate/v1/devices").await.text().contains("desired"));
    publish(&mut heater, "up/heater", r#"{"power":false}"#).await;
    wait_for_json(&gateway, HEATER, "/values/power", &json!({"value": false})).await;
    assert_contains(&shown(), &["DESIRED", "rule heat", "differs since", "a manual change"]);

    // An edit holds the rules until it is committed.
    switches.hold("before-commit");
    let edit = async { put_rule(&gateway, "other", &daily(json!({"event": "x"}))).await.expect(201) };
    tokio::join!(edit, async {
        wait_for_json(&gateway, HEATER, "", &json!({"desiredIncomplete": true})).await;
        switches.release("before-commit");
    });

    gateway.put(&format!("{HEATER}/values/power"), &json!({"value": true})).await.expect(202);
    desired(json!({"value": true, "by": {"user": "admin"}, "pending": true})).await;
    obey(&mut heater, "heater", true).await;
    post_number(&gateway, &room, "t", 22, Timestamp::now()).await.expect(201);
    expect_message(&mut heater, "down/heater", "OFF").await;
    wait_for_rule(&gateway, "heat", "", &json!({"problem": "could not set heater/power"})).await;
    let failing = desired(json!({"value": false, "by": {"rule": "heat"}, "safe": true, "pending": true})).await;
    assert_contains(&shown(), &["(safe)", "still trying", failing["reason"].as_str().unwrap()]);

    gateway.add_user("edge", "viewer", "ROLE_INVENTORY_READ,ROLE_MEASUREMENT_READ,ROLE_TENANT_STATISTICS_READ").await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ,ROLE_DEVICE_CONTROL_READ").await;
    let seen_by =
        async |user: &str| gateway.get(HEATER).user(user, PASSWORD).await.expect(200).json()["desired"].take();
    assert_eq!(seen_by("viewer").await, Value::Null);
    assert_eq!(seen_by("reader").await["power"]["reason"], "only administrators can see the reason");

    let problem = "could not set heater/power, its last safe command; the gateway keeps trying";
    run(&gateway, &["rule", "disable", "heat"]).unwrap();
    assert_contains(&run(&gateway, &["rule", "show", "heat"]).unwrap(), &["state: disabled", problem]);
    run(&gateway, &["rule", "delete", "heat"]).unwrap();
    assert_contains(&gateway.run(&["status"], "").1, &[&format!("the deleted rule heat: {problem}")]);
    let status = gateway.get("/tidegate/v1/status").user("viewer", PASSWORD).await.text();
    assert_contains(&status, &["the deleted rule heat: its last safe command has not arrived"]);
}
