//! The settings of devices, through the API, the command line and the site file.

use std::fs;

use super::*;
use crate::delivery::live_stream::LiveStream;
use crate::devices::inputs::has_fields;
use crate::harness::USER;

const SETTINGS: &str = "/tidegate/v1/device-settings";
const SITE: &str = "/tidegate/v1/site";
const GAS: &str = r#"[devices.gas]
name = "Gas meter"
area = "Cellar"
values.total = { class = "counter", unit = "m³", maxAge = "2h" }
values.temperature = { min = -40, max = 80, label = "Pipe", hidden = false }
"#;

/// Returns what the command prints on both streams, as an error if it fails.
fn run(gateway: &Gateway, command: &str) -> Result<String, String> {
    let (succeeded, stdout, stderr) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
    if succeeded { Ok(stdout + &stderr) } else { Err(stderr) }
}

fn apply(gateway: &Gateway, site: &str, options: &str) -> Result<String, String> {
    fs::write(gateway.path("site.toml"), site).unwrap();
    run(gateway, format!("apply site.toml {options}").trim())
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in: {text}");
    }
}

async fn wait_for_device(gateway: &Gateway, address: &str, fields: Value) -> Value {
    eventually(&format!("{address} has {fields}"), async || {
        Some(gateway.get(&path(address)).await.json()).filter(|device| has_fields(device, &fields))
    })
    .await
}

async fn addresses(gateway: &Gateway) -> Value {
    let page = gateway.get(&format!("{SETTINGS}?pageSize=100")).await.expect(200).json();
    page["settings"].as_array().unwrap().iter().map(|settings| settings["device"].clone()).collect()
}

fn announcement(name: &str) -> String {
    let device = json!({"ids": ["gas-01"], "name": name, "mdl": format!("by {name}")});
    json!({"name": "Total", "stat_t": "gas/total", "unit_of_meas": "l", "dev": device}).to_string()
}

#[tokio::test]
async fn settings_precede_their_device_win_over_it_and_outlast_it() {
    let mut gateway = Gateway::start().await;
    assert_has(&apply(&gateway, GAS, "--dry-run").unwrap(), &["create settings of gas (the device has not appeared"]);
    assert_eq!(addresses(&gateway).await, json!([]));
    apply(&gateway, GAS, "").unwrap();
    gateway.kill9();
    gateway.start_process().await;

    create_input(&gateway, "home", &json!({"discovery": "homeassistant"})).await;
    let mut client = connect(&gateway, "gas").await;
    client.retain("homeassistant/sensor/gas/total/config", announcement("gas")).await;
    let device = wait_for_device(&gateway, "gas", json!({"model": "by gas"})).await;
    assert_eq!((&device["name"], &device["area"]), (&json!("Gas meter"), &json!("Cellar")));
    client.publish("gas/total", 1, "4500").await;
    let device = wait_for_device(&gateway, "gas", json!({"values": {"total": {"value": 4.5, "unit": "m³"}}})).await;
    let total = json!({"label": "Total", "unit": "m³", "class": "counter", "maxAgeSeconds": 7200, "diagnostic": false});
    let temperature = json!({"label": "Pipe", "min": -40.0, "max": 80.0, "diagnostic": false, "unannounced": true});
    assert_eq!(device["descriptions"], json!({"total": total, "temperature": temperature}));
    assert_has(&run(&gateway, "device show gas").unwrap(), &["area: Cellar", "total 4.5 m³", "LABEL"]);

    // Neither the device nor a client of the inventory replaces the name.
    client.retain("homeassistant/sensor/gas/total/config", announcement("factory")).await;
    assert_eq!(wait_for_device(&gateway, "gas", json!({"model": "by factory"})).await["name"], "Gas meter");
    let object = format!("/inventory/managedObjects/{}", device["objectId"].as_str().unwrap());
    gateway.put(&object, &json!({"name": "one"})).await.expect(200);
    assert_eq!(gateway.get(&object).await.json()["name"], "Gas meter");
    let bulk = json!({"managedObjects": [{"id": device["objectId"], "name": "bulk"}]});
    gateway.put("/inventory/managedObjects", &bulk).await.expect(200);
    assert_eq!(gateway.get(&object).await.json()["name"], "Gas meter");

    run(&gateway, "device rename gas Main").unwrap();
    assert_eq!(gateway.get(&format!("{SETTINGS}/gas")).await.json()["name"], "Main");
    assert_eq!(get_device(&gateway, "gas").await["name"], "Main");
    gateway.put(&path("gas"), &json!({"name": "a\nb"})).await.expect_error(422, "name: must be one line");
    assert_has(&apply(&gateway, GAS, "").unwrap(), &["update settings of gas: name"]);
    assert_eq!(get_device(&gateway, "gas").await["name"], "Gas meter");

    create_device(&gateway, "Elsewhere", SERIAL, "other").await;
    assert_eq!(listed_ids(&gateway, "search=cell").await, json!(["gas"]));
    let listed = run(&gateway, "device list cellar").unwrap();
    assert!(listed.contains("AREA") && listed.contains("Cellar") && !listed.contains("Elsewhere"), "{listed}");
    assert_has(&run(&gateway, "device list --values").unwrap(), &["other Elsewhere -", "gas Gas meter Cellar"]);

    // A client of the inventory creates the object first, and binds its id afterwards.
    gateway.delete("/tidegate/v1/inputs/home").await.expect(204);
    gateway.delete(&path("gas")).await.expect(204);
    let id = create_object(&gateway, &json!({"name": "new", "c8y_IsDevice": {}})).await;
    let identity = json!({"type": "mac", "externalId": "gas"});
    gateway.post(&format!("/identity/globalIds/{id}/externalIds"), &identity).await.expect(201);
    assert_eq!(get_device(&gateway, "gas").await["name"], "Gas meter");
}

#[tokio::test]
async fn site_file_exports_prunes_and_explains_settings() {
    let gateway = Gateway::start().await;
    apply(&gateway, GAS, "").unwrap();
    let exported = run(&gateway, "export").unwrap();
    assert_has(
        &exported,
        &[
            "[devices.gas] name = \"Gas meter\" area =",
            "[devices.gas.values.temperature] label = \"Pipe\" min = -40 max = 80",
        ],
    );
    assert_has(&apply(&gateway, &exported, "--prune").unwrap(), &["no changes"]);
    assert_has(&apply(&gateway, "[inputs]", "--prune").unwrap(), &["no changes"]);
    assert_has(&apply(&gateway, "[devices]", "").unwrap(), &["kept without --prune: settings of gas"]);

    let invalid = r#"devices.a.values.t = { min = 80, max = -40 }
        devices.b.values.ENERGY.Power.min = 0
        devices.c.values.t.max = "80"
        devices.d.values = ["t"]
        rules.e = { at = "07:00", days = "mon-fri", then = [{ event = "e" }] }
        rules.f = { at = "07:00", then = { event = "e" } }
        inputs.g = { topic = "g", decoder = { plugin = "json", settings = ["a"] } }
        inputs.h = { topic = "h", decoder = { plugin = "json", settings = { include = 5 } } }
        subscriptions.i.filters = [{ plugin = "threshold", settings = "T > 5" }]
        subscriptions.j.apis = "events""#;
    let errors = apply(&gateway, invalid, "").unwrap_err();
    assert_has(
        &errors,
        &[
            "site.toml:1: devices.a.values.t.min: is 80, which is above `max` (-40)",
            "write values.\"ENERGY.Power\"",
            "devices.c.values.t.max: must be a number; remove the quotes",
            "devices.d.values: must be a JSON object; write a table",
            "site.toml:5: rules.e.days: must be a JSON array; put the value in square brackets",
            "rules.f.then: must be a JSON array; put the table in square brackets",
            "has 10 errors",
        ],
    );
    // Only a plugin's own message has a position in the JSON text of its settings.
    assert!(errors.lines().all(|line| !line.contains("column") || line.contains("filters[0].settings")), "{errors}");

    // A rule and a range are compared in whichever order they are written, and by any address of the device.
    let id = create_device(&gateway, "Gas", SERIAL, "gas").await;
    let rule = |name: &str, value: &str| {
        format!("[rules.{name}]\nvalues.t = \"{value}\"\nwhen = \"t > 90\"\nthen = [{{ alarm = \"Hot\" }}]\n")
    };
    let conflict = "compares `t` with 90, but the settings of 'gas' leave out 'temperature' above 80";
    let printed = apply(&gateway, &rule("hot", &format!("id:{id}/temperature")), "").unwrap();
    assert_has(&printed, &[&format!("site.toml:3: rules.hot.when: {conflict}")]);
    let printed = apply(&gateway, GAS, "").unwrap();
    assert_has(&printed, &[&format!("site.toml:5: devices.gas.values.temperature: the rule 'hot' {conflict}")]);
    assert_has(&run(&gateway, "device update gas temperature --min -20").unwrap(), &["the rule 'hot'", conflict]);
    let all = json!({"values": {"t": "*/temperature"}, "when": "t > 90", "then": [{"alarm": "Hot"}]});
    let checked = gateway.put("/tidegate/v1/rules/all?dryRun=true", &all).await.expect(200).json();
    assert_has(&checked["warnings"].to_string(), &[conflict]);
    let widened = GAS.replace("80", "120") + &rule("all", "*/temperature");
    let printed = apply(&gateway, &widened, "--dry-run").unwrap();
    assert!(!printed.contains("compares"), "{printed}");

    let twice = format!("[devices.gas]\n[devices.\"id:{id}\"]\n[devices.\"id:999999\"]");
    let printed = apply(&gateway, &twice, "--dry-run").unwrap();
    assert_has(&printed, &["is not applied: 'gas' is the same device", "is not applied: There is no such device"]);
    apply(&gateway, &format!("devices.\"id:{id}\".area = \"Hall\""), "").unwrap();
    assert_eq!(addresses(&gateway).await, json!([format!("id:{id}")]));
    assert_has(&apply(&gateway, "[devices]", "--prune").unwrap(), &["delete settings of id:"]);
    assert_eq!(get_device(&gateway, "gas").await.get("area"), None);
}

#[tokio::test]
async fn settings_are_edited_by_any_address_and_belong_to_their_tenant() {
    let gateway = Gateway::start().await;
    let id = create_device(&gateway, "Tank", SERIAL, "tank").await;
    send(&gateway, &id, "level", 5, 1).await;
    let error = run(&gateway, &format!("device update id:{id} --hidden false")).unwrap_err();
    assert!(error.contains("--unset hidden"), "{error}");
    let printed = run(&gateway, &format!("device update id:{id} levle --max 9.5 --hidden")).unwrap();
    assert_has(&printed, &["device: tank", "levle - - - - 9.5 - true", "did you mean 'level'?"]);
    run(&gateway, "device update tank level --unit cm --ignored-unit u --max-age 90m --class gauge").unwrap();
    run(&gateway, "device update tank levle --unset all").unwrap();
    run(&gateway, "device update tank level --unset maxAge,class").unwrap();
    run(&gateway, "device update tank --name Cistern").unwrap();
    let mut stream = LiveStream::open(&gateway, USER, "values=true").await;
    send(&gateway, &id, "level", 6, 2).await;
    assert_eq!(stream.next().await["values"]["level"]["unit"], "cm");
    let stored = gateway.get(&format!("{SETTINGS}/id:{id}")).await.expect(200).json();
    assert_eq!(
        stored,
        json!({"device": "tank", "objectId": id, "name": "Cistern", "values": {"level": {"unit": "cm", "ignoredUnit": "u"}}})
    );
    assert_eq!(gateway.put(&format!("{SETTINGS}/tank"), &stored).await.expect(200).json(), stored);
    assert_has(&run(&gateway, "device settings").unwrap(), &["tank yes Cistern - level"]);
    assert_has(&run(&gateway, "device update tank level --max-age 2").unwrap_err(), &["maxAge", "not a duration"]);
    assert_has(&run(&gateway, "device update tank --unset max").unwrap_err(), &["after the name of a value"]);

    // A device's own user may rename it, but not against its settings.
    gateway.add_user("edge", "owner", "").await;
    gateway.put(&format!("/inventory/managedObjects/{id}"), &json!({"owner": "owner"})).await.expect(200);
    let rename = || gateway.put(&path("tank"), &json!({"name": "Mine"})).user("owner", PASSWORD);
    rename().await.expect(403);
    run(&gateway, "device update tank --unset all").unwrap();
    assert_eq!(get_device(&gateway, "tank").await["name"], "Cistern");
    rename().await.expect(200);
    gateway.get(&format!("{SETTINGS}/tank")).await.expect_error(404, "has no settings");

    let nameless = create_object(&gateway, &json!({"c8y_IsDevice": {}})).await;
    let by_number = format!("{SETTINGS}/id:{nameless}");
    gateway.put(&by_number, &json!({"name": "Named"})).await.expect(200);
    assert_eq!(get_device(&gateway, &format!("id:{nameless}")).await["name"], "Named");
    gateway.delete(&path(&format!("id:{nameless}"))).await.expect(204);
    assert_eq!(addresses(&gateway).await, json!([]));
    gateway.put(&by_number, &json!({})).await.expect_error(404, "no such device");

    let stranger = gateway.tenant("other").await;
    let values: serde_json::Map<_, _> =
        (0..1000).map(|number| (format!("{number:0200}"), json!({"label": "x".repeat(100)}))).collect();
    let large = json!({"area": "Theirs", "values": values});
    let put = |address: &str| gateway.put(&format!("{SETTINGS}/{address}"), &large).user(&stranger, PASSWORD);
    for address in ["tank", "b", "c", "d", "e", "f", "f"] {
        put(address).await.expect(200);
    }
    put("g").await.expect_error(422, "limit of 2 MiB");
    let site = gateway.put(&format!("{SITE}?dryRun=true"), &json!({"devices": {"g": large}}));
    site.user(&stranger, PASSWORD).await.expect_error(422, "devices.g: would exceed the limit of 2 MiB");
    assert_eq!(get_device(&gateway, "tank").await.get("area"), None);
    gateway.delete("/tidegate/v1/tenants/other").await.expect(204);
    let rows = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM device_settings");
    assert_eq!(rows.fetch_one(&mut gateway.database().await).await.unwrap(), 0);
}
