//! Templates, replays, uploads and versions of drivers. See `docs/reference/drivers.md#drivers-as-components`.

use std::fs;

use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use crate::devices::drivers::ModbusMock;
use crate::devices::inputs::{create_input, upload_script};
use crate::harness::{Gateway, PASSWORD, eventually, with_timeout};
use crate::plugins::decoder_rollout::shared_cache;

const RUST_TEMPLATE: &[u8] =
    include_bytes!(concat!(repository_root!(), "/gateway/components/faulty/driver-template.wasm"));
const OVEN: &str = r#"{"device": "oven"}"#;

/// Runs `plugin try`, and returns its lines or its error.
fn replay(gateway: &Gateway, arguments: &[&str], exchange: &str) -> Result<Vec<Value>, String> {
    let mut command = gateway.cli_command(&[&["plugin", "try"], arguments].concat(), exchange);
    // A replay makes up to 10,000 calls, and a stall of a virtual machine during any of them counts as its CPU time.
    command.env("TIDEGATE_PLUGINS__CALL_MS", "5000");
    let output = command.env("XDG_CACHE_HOME", shared_cache(gateway)).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    Ok(String::from_utf8(output.stdout).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

/// The simulated times and the values of a series.
fn readings(lines: &[Value], name: &str) -> Vec<(u64, f64)> {
    let reading = |line: &Value| {
        line["elapsedMilliseconds"].as_u64().zip(line["objects"][0]["body"][name][name]["value"].as_f64())
    };
    lines.iter().filter_map(reading).collect()
}

#[tokio::test]
async fn templates_replay_their_exchange() {
    let gateway = Gateway::start().await;
    gateway
        .call("POST", "/tidegate/v1/plugins?name=kiln")
        .body("application/wasm", RUST_TEMPLATE.to_vec())
        .await
        .expect(201);
    for (language, plugin) in [("rust", "kiln"), ("js", "js/js.js")] {
        assert!(gateway.run(&["plugin", "new", "--lang", language, "--world", "driver", language], "").0);
        let exchange = fs::read_to_string(gateway.path(language).join("exchange.txt")).unwrap();
        let lines = replay(&gateway, &[plugin, "--settings", OVEN], &(exchange + "wait 60")).unwrap();
        assert_eq!(readings(&lines, "temperature"), [(0, 21.5), (5000, 21.8)], "{lines:?}");
        assert!(lines.iter().any(|line| line["started"] == 1), "{lines:?}");
        assert!(lines.iter().any(|line| line["reopen"].is_string()), "{lines:?}");
    }

    let restless = "export const onOpen = (context) => context.setTimer(1);\nexport const onTimer = onOpen;\n\
                    export function onLine(line) { throw new Error(line); }";
    fs::write(gateway.path("restless.js"), restless).unwrap();
    for (file, exchange, reason) in [
        ("js/js.js", "\u{feff}# Saved on Windows\r\n> 01\r\n", r#"line 2: the driver sends "READ\n" instead of 01"#),
        ("js/js.js", "READ", "line 1: expected `> BYTES`"),
        ("js/js.js", "", "the exchange is empty"),
        ("restless.js", r#"< "on fire\n""#, "on fire"),
        ("restless.js", "wait 3600", "more than 10000 timers"),
    ] {
        let error = replay(&gateway, &[file, "--settings", OVEN], exchange).unwrap_err();
        assert!(error.contains(reason), "{exchange}: {error}");
    }
}

/// Begins in the middle of a poll, and has a write between the two requests of the next one.
const RECORDING: &str = "opened tcp
2026-12-30T08:00:00.000Z < 0100 0000 0005 01 03 02 0063
2026-12-30T08:00:00.001Z > 0101 0000 0006 01 03 0064 0001
2026-12-30T08:00:00.002Z < 0101 0000 0005 01 03 02 0063
2026-12-30T08:00:00.010Z > 0102 0000 0006 01 03 0000 0001
2026-12-30T08:00:00.013Z < 0102 0000 0005 01 03 02 0007
2026-12-30T08:00:00.014Z > 0103 0000 0006 01 03 0064 0001
2026-12-30T08:00:00.018Z < 0103 0000 0005 01 03 02 0008
2026-12-30T08:00:00.020Z > 0104 0000 0006 01 03 0000 0001
2026-12-30T08:00:00.021Z < 0104 0000 0005 01 03 02 0007
2026-12-30T08:00:00.021Z set meter limit 9
2026-12-30T08:00:00.022Z > 0105 0000 0006 01 06 0064 0009";

#[tokio::test(flavor = "multi_thread")]
async fn last_frames_of_a_running_input_are_replayed() {
    let gateway = Gateway::start().await;
    let meter = ModbusMock::start().await;
    meter.set(1, 0, &[230]);
    meter.set(1, 100, &[50]);
    let settings = json!({"seconds": 0.01, "timeoutMs": 60_000, "units": [{"id": 1, "device": "meter", "registers": [
        {"name": "power", "table": "holding", "address": 0, "type": "u16"},
        {"name": "limit", "table": "holding", "address": 100, "type": "u16", "writable": true},
    ]}]});
    let input = json!({"connect": meter.url(), "driver": {"plugin": "modbus", "settings": settings}});
    create_input(&gateway, "cellar", &input).await;
    eventually("the first frames are gone", async || {
        let frames = gateway.get("/tidegate/v1/inputs/cellar/frames").await.expect(200).json();
        (frames["frames"][0] == "opened tcp").then_some(())
    })
    .await;
    let power = readings(&replay(&gateway, &["modbus", "--input", "cellar"], "").unwrap(), "power");
    assert!(power.len() > 10 && power.iter().all(|(_, value)| *value == 230.0), "{power:?}");

    let lines = replay(&gateway, &["modbus", "--settings", &settings.to_string()], RECORDING).unwrap();
    assert_eq!(readings(&lines, "limit"), [(7, 8.0)], "{lines:?}");
}

#[tokio::test]
async fn only_an_operator_changes_the_code_on_a_connection() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_PLUGIN_ADMIN,ROLE_TIDEGATE_INPUT_ADMIN").await;
    let equipment = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let expect_version = async |version: u8| {
        let (mut connection, _) = with_timeout("a connection", equipment.accept()).await.unwrap();
        assert_eq!(with_timeout("a greeting", connection.read_u8()).await.unwrap(), version);
        connection
    };
    let script = |version: u8| {
        format!("export function onData() {{}}\nexport function onOpen(context) {{ context.send([{version}]); }}")
    };
    for version in [1, 2] {
        assert_eq!(upload_script(&gateway, "scale", &script(version)).await.expect(201).json()["world"], "driver");
    }
    let address = format!("tcp://{}", equipment.local_addr().unwrap());
    create_input(&gateway, "dock", &json!({"connect": address, "driver": {"plugin": "scale"}})).await;
    let _first = expect_version(2).await;

    for name in ["scale", "modbus"] {
        upload_script(&gateway, name, &script(3)).user("ann", PASSWORD).await.expect_error(403, "OPERATOR");
    }
    let canary = json!({"plugin": "scale", "version": 1, "share": 1});
    let canary = gateway.put("/tidegate/v1/inputs/dock/canary", &canary).user("ann", PASSWORD);
    canary.await.expect_error(422, "cannot have a canary");
    gateway.delete("/tidegate/v1/plugins/scale/versions/2").user("ann", PASSWORD).await.expect_error(409, "dock");
    let roll_back = ["plugin", "roll", "--input", "dock", "scale", "1"];
    let refused = gateway.cli_command(&roll_back, "").env("TIDEGATE_USER", "ann").output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("OPERATOR"), "{refused:?}");

    let (_, out, error) = gateway.run(&roll_back, "");
    assert_eq!(out, "input dock uses scale 1 (was scale 2)\n", "{error}");
    let undo = ["plugin", "rollback", "--input", "dock"];
    let refused = gateway.cli_command(&undo, "").env("TIDEGATE_USER", "ann").output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("OPERATOR"), "{refused:?}");
    let (_, out, error) = gateway.run(&undo, "");
    assert_eq!(out, "input dock uses scale 2 (was scale 1)\n", "{error}");
    assert!(gateway.run(&roll_back, "").0);
    expect_version(1).await;
}
