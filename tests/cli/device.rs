//! The `tidegate device` command.

use std::io::Write as _;
use std::process::Stdio;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use serde_json::{Value, json};

use crate::harness::{ChildProcess, Gateway, MqttClient, PASSWORD, USER, eventually, operation};

/// Runs `tidegate device` to completion. Returns whether it succeeded, its stdout and its stderr.
fn run_device(gateway: &Gateway, arguments: &[&str], input: &str) -> (bool, String, String) {
    gateway.run(&[&["device"], arguments].concat(), input)
}

/// The stored temperatures of a device, oldest first.
async fn temperatures(gateway: &Gateway, serial: &str) -> Vec<Value> {
    let external_id = gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200).json();
    let source = external_id["managedObject"]["id"].as_str().unwrap();
    let path = format!("/measurement/measurements?source={source}&type=c8y_TemperatureMeasurement&pageSize=2000");
    let list = gateway.get(&path).await.expect(200).json();
    let value = |measurement: &Value| measurement["c8y_TemperatureMeasurement"]["T"]["value"].clone();
    // The newest comes first.
    list["measurements"].as_array().unwrap().iter().rev().map(value).collect()
}

#[tokio::test]
async fn send_publishes_rows_and_prints_replies() {
    let gateway = Gateway::shared().await;
    let sent = run_device(&gateway, &["send", "d:pump1", "211,21.5"], "");
    assert_eq!(sent, (true, String::new(), "pump1 is a new device\n".to_owned()));
    let (succeeded, replies, stderr) = run_device(&gateway, &["send", "pump1", "123", "211,22", "602"], "");
    assert!(succeeded && stderr.is_empty(), "{stderr}");
    let replies: Vec<_> = replies.lines().map(|line| line.split(',').next().unwrap()).collect();
    assert_eq!(replies, ["124", "603"]);
    assert_eq!(temperatures(&gateway, "pump1").await, [json!(21.5), json!(22)]);

    let (succeeded, replies, stderr) = run_device(&gateway, &["send", "pump1", "999", "211,23", "211,warm"], "");
    assert_eq!((succeeded, &*replies), (false, ""), "{stderr}");
    assert!(stderr.starts_with("row 1: 41,999,") && stderr.contains("\nrow 3: 41,211,"), "{stderr}");
    assert!(stderr.ends_with("\ntidegate: the gateway responded with 2 errors\n"), "{stderr}");
    assert_eq!(temperatures(&gateway, "pump1").await.len(), 3, "an invalid row does not affect the others");
    for serial in ["", "a:b:c"] {
        assert!(run_device(&gateway, &["send", serial, "125"], "").2.contains("expected a non-empty serial"));
    }
}

#[tokio::test]
async fn send_reads_rows_from_stdin() {
    let gateway = Gateway::shared().await;
    let lines: String = (0..250).map(|value| format!("211,{value}\n")).collect();
    assert!(run_device(&gateway, &["send", "pump1"], &lines).0);
    assert_eq!(temperatures(&gateway, "pump1").await, (0..250).map(|value| json!(value)).collect::<Vec<_>>());
    // A byte order mark and CRLF, as Windows editors write them. An unclosed quote only affects its own row.
    let (succeeded, _, stderr) =
        run_device(&gateway, &["send", "pump2"], "\u{feff}211,1\r\n\r\n400,a,\"b\r\n211,2\r\n211,3");
    assert!(!succeeded && stderr.contains(": 41,400,\"a quote is not closed"), "{stderr}");
    assert_eq!(temperatures(&gateway, "pump2").await, [json!(1), json!(2), json!(3)]);
    let long = "x".repeat(140_000);
    assert!(run_device(&gateway, &["send", "pump2"], &long).2.contains("is longer than"));
}

#[tokio::test]
async fn send_retries_across_gateway_restarts() {
    let mut gateway = Gateway::start().await;
    let mut command = gateway.cli_command(&["device", "send", "pump1"], "");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    for value in 1..=3 {
        input.write_all(format!("211,{value}\n").as_bytes()).unwrap();
        let arrived = async || {
            let external_id = gateway.get("/identity/externalIds/c8y_Serial/pump1").await.status == 200;
            (external_id && temperatures(&gateway, "pump1").await.last() == Some(&json!(value))).then_some(())
        };
        eventually("the row is stored", arrived).await;
        if value == 1 {
            gateway.restart().await;
        } else {
            gateway.kill9();
            gateway.start_process().await;
        }
    }
    drop(input);
    let output = child.wait_with_output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && stderr.contains("; trying again\n"), "{stderr}");
}

// The device's own connection stays open and receives its operations.
#[tokio::test]
async fn an_administrator_sends_as_a_device_without_disconnecting_it() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "device_pump1", "ROLE_INVENTORY_CREATE,ROLE_INVENTORY_READ").await;
    let addr = gateway.listener_addr("mqtt");
    let mut pump = MqttClient::connect(addr, "d:pump1", "edge/device_pump1", PASSWORD).await.unwrap();
    pump.publish("s/us", 1, "114,c8y_Restart").await;
    assert!(matches!(pump.next().await, Some(MqttPacket::PubAck3(_))));
    assert_eq!(pump.subscribe("s/ds", 0).await, 0);
    assert!(run_device(&gateway, &["send", "d:pump1", "211,1"], "").0);
    let external_id = gateway.get("/identity/externalIds/c8y_Serial/pump1").await.expect(200).json();
    let id = external_id["managedObject"]["id"].as_str().unwrap();
    let mut restart = operation(id);
    restart["c8y_Restart"] = json!({});
    gateway.post("/devicecontrol/operations", &restart).await.expect(201);
    assert_eq!(pump.message().await.payload, b"510,pump1");
    assert_eq!(run_device(&gateway, &["send", "d:pump1", "500"], "").1, "510,pump1\n");
}

#[tokio::test]
async fn register_issues_credentials_and_transfers_ownership() {
    let gateway = Gateway::start().await;
    assert!(run_device(&gateway, &["send", "pump1", "211,1"], "").0);
    let (succeeded, stdout, stderr) = run_device(&gateway, &["register", "pump1", "--credentials", "--json"], "");
    assert!(succeeded && stderr.contains("belonged to \"admin\" and now belongs to device_pump1"), "{stderr}");
    let credentials: Value = serde_json::from_str(&stdout).unwrap();
    let password = credentials["password"].as_str().unwrap();
    let mut command = gateway.cli_command(&["device", "send", "pump1", "211,2"], "");
    let output = command.envs([("TIDEGATE_USER", "edge/device_pump1"), ("TIDEGATE_PASSWORD", password)]).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(temperatures(&gateway, "pump1").await, [json!(1), json!(2)]);

    let (succeeded, stdout, _) = run_device(&gateway, &["register", "pump2", "--credentials"], "");
    assert!(succeeded && stdout.starts_with("pump2 logs in as edge/device_pump2 with the password "), "{stdout}");

    // Without the bootstrap role, the command fails and leaves no request behind.
    gateway.add_user("edge", "installer", "ROLE_DEVICE_CONTROL_ADMIN,ROLE_DEVICE_CONTROL_READ").await;
    let mut command = gateway.cli_command(&["device", "register", "pump3", "--credentials"], "");
    let output = command.envs([("TIDEGATE_USER", "installer"), ("TIDEGATE_PASSWORD", PASSWORD)]).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && stderr.contains("ROLE_DEVICE_BOOTSTRAP"), "{stderr}");
    gateway.get("/devicecontrol/newDeviceRequests/pump3").await.expect(404);
}

#[tokio::test]
async fn register_accepts_a_device_when_it_requests_credentials() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "devicebootstrap", "ROLE_DEVICE_BOOTSTRAP").await;
    let env = [("TIDEGATE_URL", &*format!("http://{}", gateway.addr)), ("TIDEGATE_USER", USER)];
    let env = [&env[..], &[("TIDEGATE_PASSWORD", PASSWORD)]].concat();
    let env: Vec<_> = env.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    for (serial, token, flags, accepted) in [
        ("pump1", Value::Null, &[][..], true),
        ("pump2", json!("1234"), &["--security-token", "1234"], true),
        ("pump3", json!("1234"), &[], false),
    ] {
        let arguments = [&["device", "register", serial], flags].concat();
        let mut process = ChildProcess::spawn(&arguments, &env, &gateway.path("."), serial);
        eventually("the command waits for the device", async || {
            process.stderr().contains("waiting until the device asks").then_some(())
        })
        .await;
        let mut request = json!({"id": serial});
        if !token.is_null() {
            request["securityToken"] = token;
        }
        let request_credentials =
            || gateway.post("/devicecontrol/deviceCredentials", &request).user("devicebootstrap", PASSWORD);
        request_credentials().await.expect(404);
        assert_eq!(process.wait().await.success(), accepted, "{}", process.stderr());
        if accepted {
            assert_eq!(process.stdout(), format!("accepted {serial}; its user is device_{serial}\n"));
            request_credentials().await.expect(201);
        } else {
            assert!(process.stderr().contains("--security-token must match the token that the device sent"));
        }
    }
}

#[tokio::test]
async fn list_supports_limits_and_filters() {
    let gateway = Gateway::shared().await;
    assert_eq!(run_device(&gateway, &["list"], ""), (true, String::new(), "no devices found\n".to_owned()));
    for serial in ["pump1", "pump2", "valve1"] {
        assert!(
            run_device(&gateway, &["send", serial, &format!("100,{serial} of hall 2,c8y_Test"), "117,60", "125"], "").0
        );
    }
    gateway.device("odd\u{1b}[2J").await;
    gateway.post("/inventory/managedObjects", &json!({"name": "no device"})).await.expect(201);
    let (succeeded, table, stderr) = run_device(&gateway, &["list", "--no-values"], "");
    assert!(succeeded && stderr.is_empty(), "{stderr}");
    let lines: Vec<Vec<_>> =
        table.lines().map(|line| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect()).collect();
    assert_eq!(lines[0], ["ID", "SERIAL", "NAME", "TYPE", "AVAILABILITY", "LAST MESSAGE"]);
    assert_eq!(lines[1][1..5], ["pump1", "pump1 of hall 2", "c8y_Test", "AVAILABLE"], "{table}");
    assert!(lines[1][5].ends_with('Z'), "{table}");
    assert_eq!(lines[4][1..], ["-", "odd\u{fffd}[2J", "-", "-", "-"], "{table}");
    assert_eq!(lines.len(), 5, "{table}");

    for (flags, serials, has_more) in [
        (&["--limit", "2"][..], &["pump1", "pump2"][..], true),
        (&["--limit", "4"], &["pump1", "pump2", "valve1", "-"], false),
        (&["valve1", "pump2"], &["pump2", "valve1"], false),
        (&["--query", "name eq 'pump*'"], &["pump1", "pump2"], false),
        (&["--query", "name eq 'pump*'", "pump2"], &["pump2"], false),
    ] {
        let (succeeded, table, stderr) = run_device(&gateway, &[&["list", "--no-values"], flags].concat(), "");
        let shown: Vec<_> = table.lines().skip(1).map(|line| line.split_whitespace().nth(1).unwrap()).collect();
        assert_eq!(
            (succeeded, &*shown, stderr.contains("there are more than 2 devices")),
            (true, serials, has_more),
            "{flags:?}: {stderr}"
        );
    }
    let (_, json, _) = run_device(&gateway, &["list", "--json", "pump1"], "");
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["managedObjects"][0]["externalIds"][0]["externalId"], "pump1", "{json}");
    assert!(run_device(&gateway, &["list", "--query", "name eq"], "").2.contains("422"));
}

#[tokio::test]
async fn login_and_connection_errors_are_reported_immediately() {
    let mut gateway = Gateway::start().await;
    let send_with_password = |password: &str| {
        let mut command = gateway.cli_command(&["device", "send", "pump1", "125"], "");
        let output = command.env("TIDEGATE_PASSWORD", password).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(send_with_password("wrong"), (Some(1), "tidegate: the user or the password is wrong\n".to_owned()));
    let command = ["device", "send", "pump1", "125"];
    gateway.stop().await;
    let (succeeded, _, stderr) = gateway.run(&command, "");
    assert!(!succeeded && stderr.contains("the gateway cannot be reached: Connection refused"), "{stderr}");
    assert!(stderr.contains(&format!("port {}", gateway.addr.port())), "{stderr}");
}
