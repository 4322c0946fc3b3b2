//! The `tidegate device` command.

use std::io::Write as _;
use std::process::Stdio;

use flowsdk::mqtt_serde::control_packet::MqttPacket;
use serde_json::{Value, json};

use crate::harness::{Gateway, Mqtt, PASSWORD, Program, USER, eventually, operation};

/// Runs `tidegate device` to completion. Returns whether it succeeded, its stdout and its stderr.
fn device(gateway: &Gateway, arguments: &[&str], input: &str) -> (bool, String, String) {
    gateway.run(&[&["device"], arguments].concat(), input)
}

/// The stored temperatures of a device, oldest first.
async fn temperatures(gateway: &Gateway, serial: &str) -> Vec<Value> {
    let known = gateway.get(&format!("/identity/externalIds/c8y_Serial/{serial}")).await.expect(200).json();
    let source = known["managedObject"]["id"].as_str().unwrap();
    let path = format!("/measurement/measurements?source={source}&type=c8y_TemperatureMeasurement&pageSize=2000");
    let list = gateway.get(&path).await.expect(200).json();
    let value = |one: &Value| one["c8y_TemperatureMeasurement"]["T"]["value"].clone();
    // The newest comes first.
    list["measurements"].as_array().unwrap().iter().rev().map(value).collect()
}

#[tokio::test]
async fn rows_are_sent_and_answered() {
    let gateway = Gateway::start().await;
    let sent = device(&gateway, &["send", "d:pump1", "211,21.5"], "");
    assert_eq!(sent, (true, String::new(), "pump1 is a new device\n".to_owned()));
    let (done, answers, said) = device(&gateway, &["send", "pump1", "123", "211,22", "602"], "");
    assert!(done && said.is_empty(), "{said}");
    let answers: Vec<_> = answers.lines().map(|line| line.split(',').next().unwrap()).collect();
    assert_eq!(answers, ["124", "603"]);
    assert_eq!(temperatures(&gateway, "pump1").await, [json!(21.5), json!(22)]);

    let (done, answers, said) = device(&gateway, &["send", "pump1", "999", "211,23", "211,warm"], "");
    assert_eq!((done, &*answers), (false, ""), "{said}");
    assert!(said.starts_with("row 1: 41,999,") && said.contains("\nrow 3: 41,211,"), "{said}");
    assert!(said.ends_with("\ntidegate: the gateway responded with 2 errors\n"), "{said}");
    assert_eq!(temperatures(&gateway, "pump1").await.len(), 3, "an invalid row does not affect the others");
    for serial in ["", "a:b:c"] {
        assert!(device(&gateway, &["send", serial, "125"], "").2.contains("expected a non-empty serial"));
    }
}

#[tokio::test]
async fn each_line_of_standard_input_is_a_row() {
    let gateway = Gateway::start().await;
    let lines: String = (0..250).map(|value| format!("211,{value}\n")).collect();
    assert!(device(&gateway, &["send", "pump1"], &lines).0);
    assert_eq!(temperatures(&gateway, "pump1").await, (0..250).map(|value| json!(value)).collect::<Vec<_>>());
    // A byte order mark and CRLF, as Windows editors write them. An unclosed quote only affects its own row.
    let (done, _, said) = device(&gateway, &["send", "pump2"], "\u{feff}211,1\r\n\r\n400,a,\"b\r\n211,2\r\n211,3");
    assert!(!done && said.contains(": 41,400,\"a quote is not closed"), "{said}");
    assert_eq!(temperatures(&gateway, "pump2").await, [json!(1), json!(2), json!(3)]);
    let long = "x".repeat(140_000);
    assert!(device(&gateway, &["send", "pump2"], &long).2.contains("is longer than"));
}

#[tokio::test]
async fn lines_wait_for_a_gateway_that_comes_back() {
    let mut gateway = Gateway::start().await;
    let mut command = gateway.terminal(&["device", "send", "pump1"], "");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    for value in 1..=3 {
        input.write_all(format!("211,{value}\n").as_bytes()).unwrap();
        let arrived = async || {
            let known = gateway.get("/identity/externalIds/c8y_Serial/pump1").await.status == 200;
            (known && temperatures(&gateway, "pump1").await.last() == Some(&json!(value))).then_some(())
        };
        eventually("the row is stored", arrived).await;
        if value == 1 {
            gateway.restart().await;
        } else {
            gateway.kill9();
            gateway.restart_process().await;
        }
    }
    drop(input);
    let output = child.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && said.contains("; trying again\n"), "{said}");
}

// The device's own connection stays open and receives its operations.
#[tokio::test]
async fn an_administrator_sends_as_a_device_without_disconnecting_it() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "device_pump1", "ROLE_INVENTORY_CREATE,ROLE_INVENTORY_READ").await;
    let addr = gateway.listener("mqtt");
    let mut pump = Mqtt::connect(addr, "d:pump1", "edge/device_pump1", PASSWORD).await.unwrap();
    pump.publish("s/us", 1, "114,c8y_Restart").await;
    assert!(matches!(pump.next().await, Some(MqttPacket::PubAck3(_))));
    assert_eq!(pump.subscribe("s/ds", 0).await, 0);
    assert!(device(&gateway, &["send", "d:pump1", "211,1"], "").0);
    let known = gateway.get("/identity/externalIds/c8y_Serial/pump1").await.expect(200).json();
    let id = known["managedObject"]["id"].as_str().unwrap();
    let mut restart = operation(id);
    restart["c8y_Restart"] = json!({});
    gateway.post("/devicecontrol/operations", &restart).await.expect(201);
    assert_eq!(pump.message().await.payload, b"510,pump1");
    assert_eq!(device(&gateway, &["send", "d:pump1", "500"], "").1, "510,pump1\n");
}

#[tokio::test]
async fn a_device_gets_its_credentials_in_one_go_and_owns_what_it_has_sent() {
    let gateway = Gateway::start().await;
    assert!(device(&gateway, &["send", "pump1", "211,1"], "").0);
    let (done, told, said) = device(&gateway, &["register", "pump1", "--credentials", "--json"], "");
    assert!(done && said.contains("belonged to \"admin\" and now belongs to device_pump1"), "{said}");
    let credentials: Value = serde_json::from_str(&told).unwrap();
    let password = credentials["password"].as_str().unwrap();
    let mut command = gateway.terminal(&["device", "send", "pump1", "211,2"], "");
    let output = command.envs([("TIDEGATE_USER", "edge/device_pump1"), ("TIDEGATE_PASSWORD", password)]).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(temperatures(&gateway, "pump1").await, [json!(1), json!(2)]);

    let (done, told, _) = device(&gateway, &["register", "pump2", "--credentials"], "");
    assert!(done && told.starts_with("pump2 logs in as edge/device_pump2 with the password "), "{told}");

    // Without the bootstrap role, the command fails and leaves no request behind.
    gateway.add_user("edge", "installer", "ROLE_DEVICE_CONTROL_ADMIN,ROLE_DEVICE_CONTROL_READ").await;
    let mut command = gateway.terminal(&["device", "register", "pump3", "--credentials"], "");
    let output = command.envs([("TIDEGATE_USER", "installer"), ("TIDEGATE_PASSWORD", PASSWORD)]).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && said.contains("ROLE_DEVICE_BOOTSTRAP"), "{said}");
    gateway.get("/devicecontrol/newDeviceRequests/pump3").await.expect(404);
}

#[tokio::test]
async fn a_device_is_accepted_once_it_asks() {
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
        let mut program = Program::spawn(&arguments, &env, &gateway.path("."), serial);
        eventually("the command waits for the device", async || {
            program.stderr().contains("waiting until the device asks").then_some(())
        })
        .await;
        let mut question = json!({"id": serial});
        if !token.is_null() {
            question["securityToken"] = token;
        }
        let ask = || gateway.post("/devicecontrol/deviceCredentials", &question).user("devicebootstrap", PASSWORD);
        ask().await.expect(404);
        assert_eq!(program.wait().await.success(), accepted, "{}", program.stderr());
        if accepted {
            assert_eq!(program.stdout(), format!("{serial} is accepted and gets the user device_{serial}\n"));
            ask().await.expect(201);
        } else {
            assert!(program.stderr().contains("--security-token must match the token that the device sent"));
        }
    }
}

#[tokio::test]
async fn devices_are_listed_with_a_bound_and_a_filter() {
    let gateway = Gateway::start().await;
    assert_eq!(device(&gateway, &["list"], ""), (true, String::new(), "no devices found\n".to_owned()));
    for serial in ["pump1", "pump2", "valve1"] {
        assert!(
            device(&gateway, &["send", serial, &format!("100,{serial} of hall 2,c8y_Test"), "117,60", "125"], "").0
        );
    }
    gateway.device("odd\u{1b}[2J").await;
    gateway.post("/inventory/managedObjects", &json!({"name": "no device"})).await.expect(201);
    let (done, table, said) = device(&gateway, &["list"], "");
    assert!(done && said.is_empty(), "{said}");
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
        let (done, table, said) = device(&gateway, &[&["list"], flags].concat(), "");
        let shown: Vec<_> = table.lines().skip(1).map(|line| line.split_whitespace().nth(1).unwrap()).collect();
        assert_eq!(
            (done, &*shown, said.contains("there are more than 2 devices")),
            (true, serials, has_more),
            "{flags:?}: {said}"
        );
    }
    let (_, json, _) = device(&gateway, &["list", "--json", "pump1"], "");
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["managedObjects"][0]["externalIds"][0]["externalId"], "pump1", "{json}");
    assert!(device(&gateway, &["list", "--query", "name eq"], "").2.contains("422"));
}

#[tokio::test]
async fn who_cannot_log_in_learns_why_at_once() {
    let mut gateway = Gateway::start().await;
    let with = |password: &str| {
        let mut command = gateway.terminal(&["device", "send", "pump1", "125"], "");
        let output = command.env("TIDEGATE_PASSWORD", password).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    assert_eq!(with("wrong"), (Some(1), "tidegate: the user or the password is wrong\n".to_owned()));
    let command = ["device", "send", "pump1", "125"];
    gateway.stop().await;
    let (done, _, said) = gateway.run(&command, "");
    assert!(!done && said.contains("the gateway cannot be reached: Connection refused"), "{said}");
    assert!(said.contains(&format!("port {}", gateway.addr.port())), "{said}");
}
