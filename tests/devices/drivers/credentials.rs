//! The secrets and keys of drivers. The inputs are disabled, because the tests with OPC UA servers cover logins.

use std::fs;

use serde_json::{Value, json};

use super::definitions::run;
use crate::devices::inputs::{INPUTS, create_input, input_status, put_input, upload_script, with_fields};
use crate::harness::Gateway;

const SITE: &str = r#"
[inputs.line1]
enabled = false
connect = "opc.tcp://127.0.0.1"
driver.plugin = "opcua"
driver.settings = { device = "press", user = "gateway", password = { env = "PLC_PASSWORD" } }
"#;

/// Returns the number of changes.
async fn apply(gateway: &Gateway, site: &str, variable: &str, password: &str) -> usize {
    fs::write(gateway.path("site.toml"), site).unwrap();
    let report = run(gateway, "apply site.toml --json", &[(variable, password)]).await.unwrap();
    assert!(!report.contains(password), "{report}");
    serde_json::from_str::<Value>(&report).unwrap()["changes"].as_array().unwrap().len()
}

async fn certificate(gateway: &Gateway, name: &str) -> Vec<u8> {
    gateway.get(&format!("{INPUTS}/{name}/certificate")).await.expect(200).body.to_vec()
}

#[tokio::test]
async fn a_secret_and_a_key_stay_with_their_input() {
    let mut gateway = Gateway::start().await;
    assert_eq!(apply(&gateway, SITE, "PLC_PASSWORD", "an earlier one").await, 1);
    assert_eq!(apply(&gateway, SITE, "PLC_PASSWORD", "s3cret").await, 1);
    assert_eq!(apply(&gateway, SITE, "PLC_PASSWORD", "s3cret").await, 0);
    let error = run(&gateway, "apply site.toml", &[]).await.unwrap_err();
    assert!(error.contains("site.toml:6: inputs.line1.driver.settings.password: "), "{error}");
    assert!(error.contains("PLC_PASSWORD is not set"), "{error}");
    let first = certificate(&gateway, "line1").await;

    let mut input = gateway.get(&format!("{INPUTS}/line1")).await.expect(200).json();
    assert_eq!(input["driver"]["settings"]["password"], "***");
    put_input(&gateway, "copy", &input).await.expect_error(422, "no stored secret");
    let elsewhere = with_fields(input.clone(), &json!({"connect": "opc.tcp://127.0.0.1:4841"}));
    put_input(&gateway, "line1", &elsewhere).await.expect_error(422, "give the secret again");
    for (setting, value) in [("trust", "ab".repeat(32)), ("security", "none".to_owned())] {
        let mut changed = input.clone();
        changed["driver"]["settings"][setting] = value.into();
        put_input(&gateway, "line1", &changed).await.expect_error(422, "when `trust` or `security` changes");
    }
    // So many nodes are exported as JSON text.
    let node =
        |index| json!({"name": format!("v{index}"), "node": format!("nsu=urn:plant:press;s=Hydraulics.V{index}")});
    input["driver"]["settings"]["nodes"] = (0..2_000).map(node).collect();
    put_input(&gateway, "line1", &input).await.expect(200);
    gateway.restart().await;

    let exported = run(&gateway, "export", &[]).await.unwrap();
    assert!(!exported.contains("s3cret"));
    let variable = exported.lines().find_map(|line| line.strip_prefix("#   ")).unwrap();
    assert_eq!(apply(&gateway, &exported, variable, "s3cret").await, 0);
    assert_eq!(certificate(&gateway, "line1").await, first);
    let status = input_status(&gateway, "line1").await;
    assert!(status["driver"]["certificate"]["uri"].as_str().unwrap().ends_with(":tidegate:line1"));
    let approval = gateway.put(&format!("{INPUTS}/line1/trust"), &json!({"fingerprint": "ab".repeat(20)}));
    approval.await.expect_error(422, "SHA-1");

    input["driver"]["settings"]["password"] = "s".repeat(4_097).into();
    put_input(&gateway, "copy", &input).await.expect_error(422, "at most 4096 bytes");
    input["driver"]["settings"]["password"] = "s3cret".into();
    assert!(!create_input(&gateway, "copy", &input).await.to_string().contains("s3cret"));
    assert_ne!(certificate(&gateway, "copy").await, first);
    gateway.delete(&format!("{INPUTS}/line1")).await.expect(204);
    create_input(&gateway, "line1", &input).await;
    assert_ne!(certificate(&gateway, "line1").await, first);
}

#[tokio::test]
async fn a_mask_never_replaces_a_secret_that_the_driver_does_not_declare() {
    let gateway = Gateway::start().await;
    let script = "export function onData() {}";
    fs::write(gateway.path("own.js"), script).unwrap();
    upload_script(&gateway, "own&world=driver", script).await.expect(201);
    let driver = json!({"plugin": "own", "settings": {"token": "s3cret"}});
    create_input(&gateway, "line1", &json!({"enabled": false, "connect": "tcp://127.0.0.1:502", "driver": driver}))
        .await;
    let input = gateway.get(&format!("{INPUTS}/line1")).await.expect(200).json();
    let elsewhere = with_fields(input.clone(), &json!({"connect": "tcp://127.0.0.1:503"}));
    for name in ["line1", "copy"] {
        put_input(&gateway, name, &elsewhere).await.expect_error(422, "driver.settings.token: has ***");
    }
    put_input(&gateway, "line1", &input).await.expect(200);

    let exported = run(&gateway, "export", &[]).await.unwrap();
    let variable = exported.lines().find_map(|line| line.strip_prefix("#   ")).unwrap();
    assert_eq!(apply(&gateway, &exported, variable, "s3cret").await, 0);
    assert_eq!(apply(&gateway, &exported.replace(":502", ":503"), variable, "s3cret").await, 1);
}
