//! One site file for several sites, and a gateway that runs on after an error in it.

use std::fs;

use serde_json::json;

use super::{ALLOW_LOOPBACK, SITE, WEBHOOK_SECRET, assert_start_with, get, run, send_reading, write};
use crate::harness::{Gateway, MockEndpoint, eventually};

const SHARED: &str = r#"[variables]
site = { type = "string" }
influx = { type = "string" }
limit = { default = 30, env = "LIMIT" }
mode = "auto"
hook = { type = "string", secret = true, env = "HOOK" }

[site]
name = "${site}"

[destinations."${influx}"]

[inputs.meters]
webhook.secret = "${hook}"
decoder = { plugin = "json", settings = { device = "pump" } }

[rules.hot]
values = { t = "pump/t", mode = "pump/mode" }
when = "t > ${limit} && mode == ${mode} && mode == '${mode}' && /^${mode}$/.test(mode)"
then = [{ alarm = "${site.name}: {t}" }]

[outputs.influx]
uri = "http://${influx}/write?db=${site.name}"
format = "influx"
apis = ["measurements"]
batch.maxDelayMs = 0
headers.Authorization = "Token ${hook}"
tags = { site = "${site.name}" }
"#;

fn write_site(gateway: &Gateway, endpoint: &MockEndpoint, values: &str) {
    write(gateway, "site.toml", SHARED);
    write(gateway, "values.toml", &format!("influx = '{}'\n{values}", endpoint.url("").trim_start_matches("http://")));
}

fn apply(gateway: &Gateway, options: &[&str], env: &[(&str, &str)]) -> Result<String, String> {
    run(gateway, &[&["apply", "site.toml", "--variables", "values.toml"], options].concat(), env)
}

async fn expect_alarm(gateway: &Gateway, text: &str) {
    eventually(text, async || (get(gateway, "/alarm/alarms").await["alarms"][0]["text"] == text).then_some(())).await;
}

#[tokio::test]
async fn values_reach_rules_and_outputs_and_mistakes_change_nothing() {
    let gateway = Gateway::start().await;
    let mut endpoint = MockEndpoint::start().await;
    for (values, limit, error) in [
        ("", "", "site.toml:2: variables.site: has no value"),
        ("site = 7", "", "values.toml:2: site: must be a string"),
        ("site = 'a'\nlimt = 5", "", "values.toml:3: limt: is not declared"),
        ("site = 'a'", "2,5", "site.toml:4: variables.limit: the environment variable LIMIT must be a number"),
        ("site = 'a '", "", "site.toml:9: site.name: must have no control characters"),
        ("site = 'a\\b'", "", "site.toml:28: outputs.influx.tags.site: must not be empty, or have a backslash"),
    ] {
        write_site(&gateway, &endpoint, values);
        let errors = apply(&gateway, &[], &[("LIMIT", limit)]).unwrap_err();
        assert!(errors.starts_with(error) && errors.contains("has 1 error; nothing was changed"), "{errors}");
    }
    let mode = r#"a'/" || (true"#;
    write_site(&gateway, &endpoint, &format!("site = 'North & 1'\nmode = {}", json!(mode)));
    let plan = apply(&gateway, &["--dry-run", "--json"], &[]).unwrap();
    assert_eq!(get(&gateway, SITE).await, json!({}));

    apply(&gateway, &[], &[("LIMIT", "-2.5")]).unwrap();
    send_reading(&gateway, &json!({"t": 1, "mode": "other"}).to_string()).await;
    send_reading(&gateway, &json!({"t": 2, "mode": mode}).to_string()).await;
    expect_alarm(&gateway, "North & 1: 2").await;
    let request = endpoint.next().await;
    assert!(request.text().contains(r",site=North\ &\ 1 t=1 "), "{}", request.text());
    assert_eq!(request.header("authorization"), format!("Token {WEBHOOK_SECRET}"));
    let export = run(&gateway, &["export"], &[]).unwrap();
    assert!(export.contains("name = \"North & 1\"") && export.contains("?db=North%20%26%201\""), "{export}");
    assert!(![export, plan, gateway.stderr()].concat().contains(WEBHOOK_SECRET));

    // The API substitutes nothing.
    gateway.put(SITE, &json!({"variables": {"a": 1}})).await.expect_error(422, "variables: is not a section");
    gateway.put(SITE, &json!({"site": {"name": "${site}"}})).await.expect(200);
    assert_eq!(get(&gateway, SITE).await["site"]["name"], "${site}");
}

#[tokio::test]
async fn drivers_get_typed_settings_and_secrets_only_where_they_hide_them() {
    let gateway = Gateway::with_config(ALLOW_LOOPBACK).await;
    let equipment = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let site = r#"variables = { port = 0, seconds = 5, password = { type = "string", secret = true } }
        [inputs.plc]
        connect = "opc.tcp://127.0.0.1:${port}"
        driver.plugin = "opcua"
        driver.settings = { device = "press", seconds = "${seconds}", user = "box", password = "${password}" }"#;
    write(&gateway, "values.toml", &format!("port = {}\npassword = 'hunter2'", equipment.local_addr().unwrap().port()));
    write(&gateway, "site.toml", &site.replace("box", "${password}"));
    let errors = apply(&gateway, &[], &[]).unwrap_err();
    assert!(errors.starts_with("site.toml:5: inputs.plc.driver.settings.user: cannot take a secret"), "{errors}");

    write(&gateway, "site.toml", site);
    apply(&gateway, &[], &[]).unwrap();
    let settings = json!({"device": "press", "seconds": 5, "user": "box", "password": "***"});
    assert_eq!(get(&gateway, SITE).await["inputs"]["plc"]["driver"]["settings"], settings);
    write(&gateway, "site.toml", &site.replace("${password}", "hunter2"));
    assert_eq!(apply(&gateway, &[], &[]).unwrap(), "no changes, 1 unchanged\n");
}

#[tokio::test]
async fn stored_rules_keep_running_after_an_error_in_the_startup_file() {
    let mut gateway = Gateway::start().await;
    let endpoint = MockEndpoint::start().await;
    let problems = |gateway: &Gateway| -> Vec<String> {
        let (is_healthy, status, _) = gateway.run(&["status"], "");
        assert_eq!(is_healthy, !status.contains("unapplied"), "{status}");
        status
            .lines()
            .filter_map(|line| Some(line.split_once("correct the file and apply it: ")?.1.to_owned()))
            .collect()
    };
    gateway.set_env("TIDEGATE_SITE", "site.toml");
    gateway.set_env("TIDEGATE_VARIABLES", "values.toml");
    gateway.set_env("HOOK", WEBHOOK_SECRET);
    write_site(&gateway, &endpoint, "site = 'north'");
    gateway.restart().await;
    assert_start_with(&problems(&gateway), &[]);
    let stored = get(&gateway, SITE).await;

    // The valid part of each file would rename the site. Only the running gateway can find the first error.
    write_site(&gateway, &endpoint, "site = 'south'");
    for (site, reason) in [
        (Some(SHARED.replace("t > ", "t >> > ")), "site.toml:19: rules.hot.when: "),
        (Some(SHARED.replace("HOOK", "UNSET")), "site.toml:6: variables.hook: has no value"),
        (None, "cannot read site.toml"),
    ] {
        match site {
            Some(site) => write(&gateway, "site.toml", &site),
            None => fs::remove_file(gateway.path("site.toml")).unwrap(),
        }
        gateway.restart().await;
        assert_start_with(&problems(&gateway), &[reason]);
        assert_eq!(get(&gateway, SITE).await, stored);
    }
    let status = get(&gateway, "/tidegate/v1/status").await.to_string();
    assert!(status.contains("The site file could not be applied"), "{status}");
    send_reading(&gateway, r#"{"t":31,"mode":"auto"}"#).await;
    expect_alarm(&gateway, "north: 31").await;

    write(&gateway, "site.toml", SHARED);
    let plan = apply(&gateway, &["--dry-run", "--json"], &[]).unwrap();
    assert!(plan.contains("renames this gateway from 'north' to 'south'"), "{plan}");
    assert_eq!(problems(&gateway).len(), 1);
    apply(&gateway, &[], &[]).unwrap();
    assert_start_with(&problems(&gateway), &[]);
}
