//! Writing rules: the API, the site file, `tidegate rule`, and what they refuse.

use std::fs;

use serde_json::{Value, json};

use crate::harness::{Gateway, MqttClient, PASSWORD, USER, eventually};

const RULES: &str = "/tidegate/v1/rules";
const RULE: &str = "/tidegate/v1/rules/hot";
const SETTINGS: &str = "/tidegate/v1/site/settings";

const INPUT: &str = r#"[inputs.plugs]
topic = "stat/+"
decoder.plugin = "json"
decoder.settings.device = "{1}"
"#;
const COMMANDS: &str = r#"decoder.settings.commands.POWER = { topic = "cmnd/{device}", on = "ON", off = "OFF" }
"#;
const VENTILATE: &str = r#"[rules.ventilate]
values = { t = "fan/temperature" }
when = "t > 30"
until = "t < 27"
then = [{ set = "fan/POWER", to = true }]
else = [{ set = "fan/POWER", to = false }]
"#;
const VENTILATE_EXPORTED: &str = r#"[rules.ventilate]
when = "t > 30"
until = "t < 27"

[rules.ventilate.values]
t = "fan/temperature"

[[rules.ventilate.then]]
set = "fan/POWER"
to = true

[[rules.ventilate.else]]
set = "fan/POWER"
to = false
"#;

fn hot() -> Value {
    json!({"values": {"t": "inside/temperature"}, "when": "t > 30", "then": [{"alarm": "Too hot"}]})
}

fn hot_with(field: &str, value: Value) -> Value {
    let mut rule = hot();
    rule[field] = value;
    rule
}

/// Returns standard output followed by standard error.
pub(super) fn run(gateway: &Gateway, arguments: &[&str]) -> Result<String, String> {
    let (succeeded, stdout, stderr) = gateway.run(arguments, "");
    if succeeded { Ok(stdout + &stderr) } else { Err(stderr) }
}

pub(super) fn apply(gateway: &Gateway, site: &str, options: &[&str]) -> Result<String, String> {
    fs::write(gateway.path("site.toml"), site).unwrap();
    run(gateway, &[&["apply", "site.toml"], options].concat())
}

#[track_caller]
pub(super) fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[tokio::test]
async fn api_stores_valid_rules_and_explains_the_others() {
    let gateway = Gateway::start().await;
    for (field, value, path, reason) in [
        ("wehn", json!("t"), json!(["wehn"]), "did you mean 'when'?"),
        ("when", json!("t >"), json!(["when"]), "column"),
        ("until", json!("tt < 3"), json!(["until"]), "tt"),
        ("for", json!(120), json!(["for"]), "must be a duration"),
        ("then", json!([{"alarn": "x"}]), json!(["then", "0", "alarn"]), "did you mean 'alarm'?"),
        ("at", json!("sunset"), json!(["at"]), "latitude and longitude"),
    ] {
        let response = gateway.put(RULE, &hot_with(field, value)).await;
        assert_eq!(response.json()["errors"][0]["path"], path, "{}", response.text());
        response.expect_error(422, reason);
    }
    let checked = gateway.put(&format!("{RULE}?dryRun=true"), &hot()).await.expect(200).json();
    let warning = json!({"path": ["values", "t"], "message": "the device 'inside' has not appeared yet"});
    assert_eq!(checked["warnings"], json!([warning]));
    gateway.get(RULE).await.expect_error(404, "no such rule");

    let created = gateway.put(RULE, &hot()).await.expect(201).json();
    assert_eq!(created["status"]["instances"][0]["missing"], json!(["inside/temperature"]));
    gateway.put(RULE, &created).await.expect(200);

    let copy = |from: &str, to: &str| json!({"values": {"v": from}, "then": [{"store": to, "compute": "v + 1"}]});
    gateway.put(&format!("{RULES}/there"), &copy("a/x", "b/x")).await.expect(201);
    gateway.put(&format!("{RULES}/back"), &copy("b/x", "a/x")).await.expect_error(422, "form a loop");
    let found = gateway.get(&format!("{RULES}?search=B/X&withTotalElements=true")).await.expect(200).json();
    assert_eq!(found["rules"][0]["name"], "there");
    assert_eq!(found["statistics"]["totalElements"], 1);

    gateway.put(SETTINGS, &json!({"timeZone": "Europe/Berln"})).await.expect_error(422, "Europe/Berlin");
    gateway.put(SETTINGS, &json!({"latitude": 52.5, "longitude": 13.4})).await.expect(200);
    let stored = gateway.put(RULE, &hot_with("at", json!("sunset"))).await.expect(200);
    assert_contains(&stored.text(), &["local times are in UTC"]);
    gateway.put(SETTINGS, &json!({})).await.expect_error(422, "'hot' follows the sun");
    gateway.delete(RULE).await.expect(204);
    gateway.put(SETTINGS, &json!({})).await.expect(200);
}

#[tokio::test]
async fn author_needs_the_rights_for_values_and_actions() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "author", "ROLE_TIDEGATE_RULE_ADMIN").await;
    let put = |path: &str, body: &Value| gateway.put(path, body).user("author", PASSWORD);
    let daily = |action: Value| json!({"at": "07:00", "then": [action]});
    for (rule, reason) in [
        (hot(), "ROLE_MEASUREMENT_READ"),
        (daily(json!({"set": "fan/POWER", "to": true})), "ROLE_TIDEGATE_VALUE_SET"),
        (daily(json!({"store": "fan/x", "to": 1})), "ROLE_MEASUREMENT_ADMIN"),
        (daily(json!({"alarm": "x", "device": "fan"})), "ROLE_ALARM_ADMIN"),
        (daily(json!({"event": "x", "device": "fan"})), "ROLE_EVENT_ADMIN"),
        (daily(json!({"publish": "house/mode"})), "may not publish to 'house/mode'"),
    ] {
        put(RULE, &rule).await.expect_error(403, reason);
        put("/tidegate/v1/site", &json!({"rules": {"hot": rule}})).await.expect_error(403, reason);
    }
    gateway.put("/tidegate/v1/mqtt/permissions/author", &json!({"publish": ["house/#"]})).await.expect(200);
    put(RULE, &daily(json!({"publish": "house/mode"}))).await.expect(201);
    gateway.add_user("edge", "meter", "ROLE_TIDEGATE_RULE_ADMIN,ROLE_MEASUREMENT_ADMIN").await;
    let request = gateway.put("/tidegate/v1/rules/other", &daily(json!({"store": "new/x", "to": 1})));
    request.user("meter", PASSWORD).await.expect_error(422, "ROLE_INVENTORY_CREATE");

    // Without its rights, a user can neither see the values of a rule, nor stop or start it.
    gateway.put(RULE, &hot()).await.expect(200);
    let shown = gateway.get(RULE).user("author", PASSWORD).await.expect(200).json();
    assert_eq!(shown["status"]["instances"], Value::Null);
    let trial = gateway.post("/tidegate/v1/rule-trials", &json!({"name": "hot"}));
    trial.user("author", PASSWORD).await.expect_error(403, "ROLE_MEASUREMENT_READ");
    put(RULE, &hot_with("enabled", json!(false))).await.expect_error(403, "ROLE_MEASUREMENT_READ");
    gateway.put(RULE, &hot_with("enabled", json!(false))).await.expect(200);
    put(RULE, &hot()).await.expect_error(403, "ROLE_MEASUREMENT_READ");

    let foreign = gateway.tenant("plant").await;
    gateway.get(RULE).user(&foreign, PASSWORD).await.expect(404);
}

#[tokio::test]
async fn site_file_brings_commands_and_their_rule_together() {
    let gateway = Gateway::start().await;
    let output = apply(&gateway, &format!("{INPUT}{VENTILATE}"), &["--dry-run"]).unwrap();
    assert_contains(&output, &["warning: site.toml:6: rules.ventilate.values.t: the device 'fan' has not appeared"]);
    apply(&gateway, INPUT, &[]).unwrap();
    let mut fan = MqttClient::connect(gateway.listener_addr("mqtt"), "fan", USER, PASSWORD).await.unwrap();
    fan.subscribe("cmnd/fan", 0).await;
    fan.publish("stat/fan", 0, r#"{"temperature":28,"POWER":"OFF"}"#).await;
    let has_value = async || gateway.get("/tidegate/v1/devices/fan").await.text().contains("temperature").then_some(());
    eventually("the fan's first value", has_value).await;

    assert!(gateway.run(&["device", "rename", "fan", "Extractor"], "").0);
    let by_name = gateway.put(RULE, &hot_with("values", json!({"t": "extractor/temperature"}))).await;
    assert_contains(&by_name.text(), &["a device with that name has the id 'fan'"]);
    gateway.delete(RULE).await.expect(204);

    let site = format!("{INPUT}{COMMANDS}{VENTILATE}[site]\ntimeZone = \"Europe/Berlin\"\n");
    for (right, wrong, expected) in [
        (COMMANDS, "\n", ["site.toml:10: rules.ventilate.then[0].set:", "commands"]),
        ("fan/POWER", "fan/POWR", ["site.toml:10:", "did you mean 'POWER'?"]),
        ("to = false", "to = 7", ["site.toml:11:", "'POWER'"]),
        ("Berlin", "Berln", ["site.toml:13: site.timeZone:", "Europe/Berlin"]),
    ] {
        assert_contains(&apply(&gateway, &site.replace(right, wrong), &[]).unwrap_err(), &expected);
    }
    let unreported = apply(&gateway, &site.replace("POWER", "RELAY"), &["--dry-run"]).unwrap();
    assert_contains(&unreported, &["then[0].set: the device 'fan' has not reported 'RELAY' yet"]);
    let doubtful = site.replace("t > 30", "t == 'ON' || hour>'07:00'").replace("else =", "#");
    let warnings = apply(&gateway, &doubtful, &["--dry-run"]).unwrap();
    assert_contains(&warnings, &["compares `t` with a text", "compares `hour` with a text", "add `else`"]);
    let misspelled = site.replace("/temperature", "/temprature").replace("fan/POWER", "Fan/POWER");
    assert_contains(&apply(&gateway, &misspelled, &["--dry-run"]).unwrap(), &["mean 'temperature'?", "mean 'fan'?"]);
    assert_eq!(
        apply(&gateway, &site, &[]).unwrap(),
        "update input plugs: decoder\nupdate site settings: timeZone\ncreate rule ventilate\n3 changes, 0 unchanged\n"
    );
    fan.publish("stat/fan", 0, r#"{"temperature":31}"#).await;
    assert_eq!(fan.message().await.payload, b"ON");
    assert_contains(
        &run(&gateway, &["rule", "show", "ventilate"]).unwrap(),
        &[VENTILATE_EXPORTED, "t=31", "set fan/POWER true ("],
    );

    let export = run(&gateway, &["export"]).unwrap();
    assert_contains(&export, &["[site]\ntimeZone = \"Europe/Berlin\"\n", VENTILATE_EXPORTED]);
    assert_eq!(apply(&gateway, &export, &["--prune"]).unwrap(), "no changes, 3 unchanged\n");

    // A file that was applied once can be applied again, although its rule has lost its target.
    let without_commands = format!("{INPUT}{VENTILATE}");
    let removed = apply(&gateway, &without_commands, &["--prune", "--ignore-unconfirmed"]).unwrap();
    assert_contains(&removed, &["in use or shared: site settings"]);
    assert_contains(&apply(&gateway, &without_commands, &[]).unwrap(), &["warning: site.toml:9:"]);
    assert_contains(&apply(&gateway, INPUT, &["--prune"]).unwrap(), &["delete rule ventilate\ndelete site settings\n"]);
    assert_eq!(gateway.get(RULES).await.json()["rules"], json!([]));
    assert_eq!(gateway.get(SETTINGS).await.json(), json!({}));
}

#[tokio::test]
async fn commands_manage_one_rule_among_many() {
    let gateway = Gateway::with_config("[rules]\nmax_rules = 1101").await;
    // More than a page of rules, in a file of more than 1 MiB.
    let rule = |number| format!("#{:1000}\n{}", "", VENTILATE.replace("ventilate", &format!("r{number:04}")));
    let site = |count| (0..count).map(rule).collect::<String>();
    assert_contains(&apply(&gateway, &site(1102), &[]).unwrap_err(), &["rules.r1101: would exceed the limit"]);
    assert_contains(&apply(&gateway, &site(1100), &[]).unwrap(), &["1100 changes"]);
    let page = gateway.get(&format!("{RULES}?pageSize=1000&currentPage=2")).await.expect(200).json();
    assert_eq!(page["rules"][99]["name"], "r1099");

    let command = |arguments: &[&str]| run(&gateway, &[&["rule"], arguments].concat());
    let created =
        command(&["create", "hot", "--value", "t=a/t", "--when", "t > 30", "--then", "alarm = 'Hot'"]).unwrap();
    assert_eq!(created, "created the rule hot\nwarning: values.t: the device 'a' has not appeared yet\n");
    command(&["update", "hot", "--for", "2m", "--set", "cooldown=1h"]).unwrap();
    command(&["disable", "hot"]).unwrap();
    assert_contains(&command(&["list"]).unwrap(), &["hot    disabled", "r1099  unknown"]);
    command(&["enable", "hot"]).unwrap();
    let expected = ["when = \"t > 30\"\nfor = \"2m\"\n", "cooldown = \"1h\"", "state: unknown"];
    assert_contains(&command(&["show", "hot"]).unwrap(), &expected);
    assert_eq!(command(&["list", "--problems"]).unwrap(), "no rule has a problem\n");
    command(&["delete", "hot"]).unwrap();
    assert_contains(&command(&["enable", "hot"]).unwrap_err(), &["no such rule"]);
}

#[tokio::test]
async fn rule_follows_the_plugin_of_its_site_file() {
    let gateway = Gateway::start().await;
    let rule = r#"[rules.count]
every = "1h"

[rules.count.plugin]
plugin = "count"

[rules.count.plugin.settings]
step = 2

[rules.count.actions.say]
publish = "count"
"#;
    let site = format!("[plugins.count]\nfile = \"count.js\"\n\n{rule}");
    for (start, change, expected) in [(0, "create rule count", "\"4\""), (10, "update rule count: plugin", "\"14\"")] {
        let script = format!(
            "export function decide(_, {{ state, settings }}) {{
               state.count = (state.count ?? {start}) + settings.step;
               return {{ say: state.count }};
             }}"
        );
        fs::write(gateway.path("count.js"), script).unwrap();
        assert_contains(&apply(&gateway, &site, &[]).unwrap(), &[change]);
        assert_contains(&run(&gateway, &["rule", "try", "count", "--from", "3h"]).unwrap(), &[expected]);
    }
    assert_eq!(gateway.get("/tidegate/v1/site").header("Accept", "application/toml").await.text(), site);
    assert_contains(&apply(&gateway, rule, &["--prune"]).unwrap(), &["in use or shared: plugin count", "no changes"]);
    assert_contains(&apply(&gateway, "[rules]", &["--prune"]).unwrap(), &["delete rule count\ndelete plugin count\n"]);
}

#[tokio::test]
async fn instances_cannot_store_into_one_value_unless_the_rule_is_already_stored() {
    let mut gateway = Gateway::start().await;
    let site = |target: &str| {
        format!("[rules.total]\nvalues.p = '*/power'\nevery = '1m'\nthen = [{{ store = '{target}', compute = 'p' }}]")
    };
    let refusal = apply(&gateway, &site("plant/total"), &[]).unwrap_err();
    assert_contains(&refusal, &["then[0].store: ", "would overwrite plant/total", "for a sum"]);

    // Earlier releases have accepted it.
    apply(&gateway, &site("*/total"), &[]).unwrap();
    gateway.stop().await;
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(gateway.data_dir().join("tidegate.db"));
    let database = sqlx::SqlitePool::connect_with(options).await.unwrap();
    sqlx::query("UPDATE rule SET spec = replace(spec, '*/total', 'plant/total')").execute(&database).await.unwrap();
    database.close().await;
    fs::write(gateway.path("site.toml"), site("plant/total")).unwrap();
    gateway.set_env("TIDEGATE_SITE", "site.toml");
    gateway.set_env("TIDEGATE_STARTUP__ON_SITE_ERROR", "stop");
    gateway.start_process().await;
    assert_ne!(super::rule_status(&gateway, "total").await["state"], "failed");
    assert_contains(&apply(&gateway, &site("plant/total"), &[]).unwrap(), &["warning: ", "would overwrite"]);
}
