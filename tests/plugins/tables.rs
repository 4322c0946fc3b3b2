//! Lookup tables, and what a plugin can read about its device.

use std::fs;

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, TestRequest, measurement_subscription};
use crate::plugins::registry::PATH as PLUGINS;

const TABLES: &str = "/tidegate/v1/tables";
const SITE: &str = "/tidegate/v1/site";

fn upload_table(gateway: &Gateway, name: &str, text: &str) -> TestRequest {
    gateway.call("PUT", &format!("{TABLES}/{name}")).body("text/csv", text.to_owned())
}

async fn upload_script(gateway: &Gateway, name: &str, world: &str, text: &str) {
    let request = gateway.call("POST", &format!("{PLUGINS}?name={name}&world={world}"));
    request.body("text/javascript", text.to_owned()).await.expect(201);
}

async fn subscribe(gateway: &Gateway, device: &str, extension: Value) {
    let mut subscription = measurement_subscription("Sub1", device);
    subscription["tidegate"] = extension;
    gateway.subscribe(&subscription).await;
}

#[track_caller]
fn run(gateway: &Gateway, arguments: &[&str], input: &str) -> String {
    let (succeeded, stdout, stderr) = gateway.run(arguments, input);
    assert!(succeeded, "{stderr}");
    stdout
}

#[tokio::test]
async fn plugins_see_the_last_good_upload() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    upload_table(&gateway, "limits", "name;limit;line\r\npump;10;007\r\n").await.expect(200);
    let script = r#"import { lookup } from "tidegate";
        export default (message) => message.body.c8y_Reading.R.value > lookup("limits", "pump").limit;"#;
    upload_script(&gateway, "above", "filter", script).await;
    let extension = json!({
        "filters": [{"plugin": "above"}],
        "transforms": [{"plugin": "lookup", "settings": {"table": "limits", "key": "name"}}],
    });
    subscribe(&gateway, &device, extension).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;

    let broken = upload_table(&gateway, "limits", "name,limit\npump,1\npump,2\n").await;
    broken.expect_error(422, "line 3: the key 'pump' is already in line 2");
    gateway.measure(&device, "t", 9).await;
    gateway.measure(&device, "t", 11).await;
    let body = consumer.receive().await.json();
    assert_eq!(body["c8y_Reading"]["R"]["value"], 11);
    assert_eq!(body["limits"], json!({"name": "pump", "limit": 10, "line": "007"}));

    upload_table(&gateway, "limits", r#"{"pump": {"limit": 1}}"#).await.expect(200);
    gateway.measure(&device, "t", 2).await;
    assert_eq!(consumer.receive().await.json()["limits"], json!({"limit": 1}));
}

#[tokio::test]
async fn decoders_and_rule_plugins_cannot_import_lookup() {
    let gateway = Gateway::shared().await;
    for world in ["decoder", "driver", "rule"] {
        for start in ["import { lookup } from 'tidegate';", "import * as t from 'tidegate'; () => t.lookup('a', 1);"] {
            let request = gateway.call("POST", &format!("{PLUGINS}?name=reader&world={world}"));
            let script = format!("{start} export function onMessage() {{ return []; }}");
            request.body("text/javascript", script).await.expect_error(422, "can import `lookup`");
        }
    }
}

#[tokio::test]
async fn a_corrected_table_retries_the_messages_that_are_set_aside() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    upload_table(&gateway, "limits", "type,limit\nother,1\n").await.expect(200);
    let script = r#"import { lookup } from "tidegate";
        export default (message) => lookup("limits", message.body.type).limit > 0;"#;
    upload_script(&gateway, "known", "filter", script).await;
    run(&gateway, &["subscription", "create", "hot", "--filter", "known"], "");
    let mut consumer = gateway.consumer("hot", "me").await;

    gateway.measure(&device, "first", 1).await;
    let status = gateway.wait_for_status("topics", "held").await;
    assert!(status.contains("see `tidegate subscription held hot`"), "{status}");
    upload_table(&gateway, "limits", "type,limit\nfirst,1\n").await.expect(200);
    assert_eq!(consumer.receive().await.json()["type"], "first");

    gateway.measure(&device, "second", 2).await;
    fs::write(gateway.path("site.toml"), "[tables.limits]\nfile = \"limits.csv\"\n").unwrap();
    fs::write(gateway.path("limits.csv"), "type,limit\nsecond,1\n").unwrap();
    run(&gateway, &["apply", "site.toml"], "");
    assert_eq!(consumer.receive().await.json()["type"], "second");
    let usage = gateway.get("/tidegate/v1/subscriptions/hot/usage").await.expect(200).json();
    assert_eq!(usage["onFault"], "set-aside");
}

#[tokio::test]
async fn large_table_survives_a_crash_on_a_small_machine() {
    let mut gateway = Gateway::with_config("[limits]\nprofile = 'small'\n").await;
    let mut text = "site,serial number\n".to_owned();
    for number in 0..100_000 {
        text += &format!("Assembly hall {number},a/{number}\n");
    }
    let file = gateway.path("sites.csv");
    fs::write(&file, &text).unwrap();
    let summary = run(&gateway, &["table", "upload", "sites", file.to_str().unwrap(), "--key", "serial number"], "");
    assert!(summary.contains("100000"), "{summary}");

    gateway.kill9();
    gateway.start_process().await;
    let row = run(&gateway, &["table", "show", "sites", "a/7"], "");
    assert_eq!(row.trim(), r#"{"site":"Assembly hall 7","serial number":"a/7"}"#);
    assert!(run(&gateway, &["table", "list"], "").contains("serial number"));
    assert!(gateway.get(&format!("{TABLES}/sites/file")).await.expect(200).text() == text);
    gateway.get(&format!("{TABLES}/sites/rows/b")).await.expect_error(404, "no row with this key");

    let stranger = gateway.tenant("other").await;
    gateway.get(&format!("{TABLES}/sites")).user(&stranger, PASSWORD).await.expect_error(404, "no such table");
    upload_table(&gateway, "own", "id\na\n").user(&stranger, PASSWORD).await.expect(200);
    gateway.delete("/tidegate/v1/tenants/other").await.expect(204);
    run(&gateway, &["table", "delete", "sites"], "");
    gateway.stop().await;
    let mut database = gateway.database().await;
    let count: i64 = sqlx::query_scalar("SELECT count(*) FROM lookup_table").fetch_one(&mut database).await.unwrap();
    assert_eq!(count, 0);
}

#[tokio::test]
async fn site_file_applies_exports_and_prunes_tables() {
    let gateway = Gateway::start().await;
    let site_file = gateway.path("site.toml");
    let apply = ["apply", site_file.to_str().unwrap()];
    let text = "site,id\nHall,a\n";
    fs::write(&site_file, "[tables.sites]\nfile = \"list.csv\"\nkey = \"id\"\n").unwrap();
    fs::write(gateway.path("list.csv"), text).unwrap();
    run(&gateway, &apply, "");

    fs::write(gateway.path("list.csv"), "site,id\nYard\n").unwrap();
    let (succeeded, _, stderr) = gateway.run(&apply, "");
    assert!(!succeeded && stderr.contains("tables.sites.file: line 2: has only 1"), "{stderr}");
    assert_eq!(gateway.get(&format!("{TABLES}/sites/rows/a")).await.expect(200).json()["site"], "Hall");

    run(&gateway, &["export", "--output", gateway.path("export.toml").to_str().unwrap()], "");
    assert_eq!(fs::read_to_string(gateway.path("sites.csv")).unwrap(), text);
    let exported = gateway.get(SITE).await.expect(200).json();
    assert_eq!(gateway.put(SITE, &exported).await.expect(200).json()["changes"], json!([]));

    let prune = format!("{SITE}?prune=true");
    assert_eq!(gateway.put(&prune, &json!({})).await.expect(200).json()["changes"], json!([]));
    gateway.put(&prune, &json!({"tables": {}})).await.expect(200);
    assert_eq!(gateway.get(TABLES).await.expect(200).json()["tables"], json!([]));
}

#[tokio::test]
async fn options_reach_the_table_and_survive_a_restart_and_an_export() {
    let mut gateway = Gateway::start().await;
    fs::write(gateway.path("old.csv"), b"id;site;limit\r\na;S\xfcd;1.200\r\nb;Nord;tbd\r\n").unwrap();
    let (succeeded, _, stderr) = gateway.run(&["table", "upload", "a", "old.csv"], "");
    assert!(!succeeded && stderr.contains("line 2 is not UTF-8") && stderr.contains("--encoding"), "{stderr}");
    upload_table(&gateway, "a?encoding=ansi", "id\n").await.expect_error(422, "encoding: must be an encoding such as");
    let upload = ["table", "upload", "a", "old.csv", "--encoding", "cp1252", "--decimal-mark", "comma"];
    let summary = run(&gateway, &upload, "");
    assert!(summary.contains("warning: line 3: 'tbd' in 'limit' is read as text"), "{summary}");
    let site = "[tables.b]\nfile = 'old.csv'\nencoding = 'windows-1252'\ndecimalMark = 'comma'\n";
    fs::write(gateway.path("site.toml"), site).unwrap();
    run(&gateway, &["apply", "site.toml"], "");

    gateway.restart().await;
    let exported = gateway.get(SITE).await.expect(200).json();
    for name in ["a", "b"] {
        let row = gateway.get(&format!("{TABLES}/{name}/rows/a")).await.expect(200).json();
        assert_eq!(row, json!({"id": "a", "site": "Süd", "limit": 1200}));
        assert_eq!(exported["tables"][name]["encoding"], "windows-1252");
    }
    assert_eq!(gateway.put(SITE, &exported).await.expect(200).json()["changes"], json!([]));
}

#[tokio::test]
async fn table_of_the_previous_version_keeps_its_meaning_until_it_is_uploaded_again() {
    let mut gateway = Gateway::start().await;
    fs::write(gateway.path("old.csv"), b"id;site;enabled\r\na;S\xfcd;FALSE\r\n").unwrap();
    let upload = ["table", "upload", "sites", "old.csv", "--encoding", "windows-1252"];
    run(&gateway, &upload, "");
    gateway.stop().await;
    // The previous version wrote only these columns.
    let sql = "INSERT OR REPLACE INTO lookup_table(tenant, name, key_column, digest, author, uploaded, file)
               SELECT tenant, name, key_column, digest, author, uploaded, file FROM lookup_table";
    sqlx::query(sql).execute(&mut gateway.database().await).await.unwrap();
    gateway.start_process().await;
    let show = || run(&gateway, &["table", "show", "sites", "a"], "");
    let old_row = r#"{"id":"a","site":"Süd","enabled":"FALSE"}"#;
    assert_eq!(show().trim(), old_row);

    fs::write(gateway.path("site.toml"), "[tables.sites]\nfile = 'old.csv'\n").unwrap();
    run(&gateway, &["apply", "site.toml"], "");
    assert_eq!(show().trim(), old_row);
    let exported = gateway.get(SITE).await.expect(200).json();

    fs::write(gateway.path("old.csv"), b"id;site;enabled\r\na;S\xfcd;FALSE\r\nb;Nord;TRUE\r\n").unwrap();
    fs::write(gateway.path("site.toml"), "[tables.sites]\nfile = 'old.csv'\nkey = 'id'\n").unwrap();
    let (succeeded, stdout, stderr) = gateway.run(&["apply", "site.toml"], "");
    let printed = format!("{stdout}{stderr}");
    assert!(succeeded && printed.contains("is read as in version 0.5"), "{printed}");
    assert_eq!(show().trim(), old_row);
    assert_eq!(gateway.get(&format!("{TABLES}/sites/rows/b")).await.expect(200).json()["enabled"], "TRUE");

    run(&gateway, &upload, "");
    assert_eq!(show().trim(), r#"{"id":"a","site":"Süd","enabled":false}"#);
    // A site that goes back from a failed revision applies such an export.
    gateway.put(SITE, &exported).await.expect(200);
    assert_eq!(show().trim(), old_row);
}

#[tokio::test]
async fn filter_of_the_guide_uses_the_default_limit_for_an_empty_cell() {
    let page = include_str!(concat!(repository_root!(), "/docs/guide/plugins.md"));
    let section = page.split_once("## Look up a table").unwrap().1;
    let script = section.split_once("```js\n").unwrap().1.split_once("```").unwrap().0;
    let gateway = Gateway::start().await;
    fs::write(gateway.path("heat.js"), script).unwrap();
    fs::write(gateway.path("limits.csv"), "device,limit\ninside,\nfreezer,-15\n").unwrap();
    let tests = [("inside", 5, "drop"), ("inside", 26, "pass"), ("freezer", 5, "pass")]
        .map(|(id, value, expect)| json!({"device": id, "temperature": value, "expect": expect}).to_string());
    fs::write(gateway.path("tests.jsonl"), tests.join("\n")).unwrap();
    let test = ["plugin", "test", "heat.js", "--table", "limits=limits.csv", "--settings", r#"{"limit":25}"#];
    let cache = concat!(env!("CARGO_TARGET_TMPDIR"), "/workbench");
    let output = gateway.cli_command(&test, "").env("XDG_CACHE_HOME", cache).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "3 passed, 0 failed\n", "{output:?}");
}

#[tokio::test]
async fn script_sees_the_current_area_and_attributes_of_its_device() {
    let gateway = Gateway::shared().await;
    let object = json!({"name": "pump", "c8y_IsDevice": {}, "line": 4, "modem": {"apn": "iot", "password": "x"}});
    let created = gateway.post("/inventory/managedObjects", &object).await.expect(201).json();
    let device = created["id"].as_str().unwrap();
    let script = "export default (message) => ({ area: message.area, attributes: message.attributes });";
    upload_script(&gateway, "describe", "transform", script).await;
    subscribe(&gateway, device, json!({"transforms": [{"plugin": "describe"}]})).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;

    gateway.measure(device, "t", 1).await;
    let expected = json!({"area": null, "attributes": {"line": 4, "modem": {"apn": "iot"}}});
    assert_eq!(consumer.receive().await.json(), expected);

    gateway.put(&format!("/inventory/managedObjects/{device}"), &json!({"line": 5, "modem": null})).await.expect(200);
    gateway.put(&format!("/tidegate/v1/device-settings/id:{device}"), &json!({"area": "Cellar"})).await.expect(200);
    gateway.measure(device, "t", 2).await;
    assert_eq!(consumer.receive().await.json(), json!({"area": "Cellar", "attributes": {"line": 5}}));
}
