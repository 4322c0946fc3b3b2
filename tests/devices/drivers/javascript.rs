//! The API of drivers in JavaScript. See `docs/reference/drivers.md`.

use serde_json::{Value, json};

use super::guide::{example, wait_for_connections, wait_for_device};
use crate::devices::drivers::PseudoTerminal;
use crate::devices::inputs::{assert_notice, create_input, input_status, upload_script};
use crate::harness::{Gateway, TestRequest, eventually};
use crate::rules::wait_for_json;

const PAGE: &str = include_str!(concat!(repository_root!(), "/docs/reference/drivers.md"));

/// Runs the code in each query and command.
const PROBE: &str = r#"
export const commands = () => ({ run: { type: "text", confirmation: "sending" } });
export const silenceSeconds = (settings) => settings.silence;
export function onLine(line, { report }) { report("probe", { line }); }
export function onCommand({ id, value }, context) { eval(value); }
export function onQuery({ id, request }, context) {
  try { context.answer(id, { result: eval(request.code) }); } catch (error) { context.answer(id, error); }
}"#;

async fn connect(gateway: &Gateway, name: &str, plugin: &str, settings: Value) -> PseudoTerminal {
    let port = PseudoTerminal::open();
    let input = json!({"connect": port.url(), "driver": {"plugin": plugin, "settings": settings}});
    create_input(gateway, name, &input).await;
    wait_for_connections(gateway, name, 1).await;
    port
}

/// Returns the path of the command.
async fn set(gateway: &Gateway, device: &str, name: &str, value: Value) -> String {
    let device = format!("/tidegate/v1/devices/{device}");
    let command = gateway.put(&format!("{device}/values/{name}"), &json!({"value": value})).await.expect(202).json();
    format!("{device}/commands/{}", command["id"].as_str().unwrap())
}

async fn expect_failure(gateway: &Gateway, path: &str, reason: &str) {
    let command = wait_for_json(gateway, path, "", &json!({"state": "failed"})).await;
    assert!(command["reason"].as_str().unwrap().contains(reason), "{command}");
}

async fn expect_in_status(gateway: &Gateway, input: &str, part: &str) {
    eventually(part, async || input_status(gateway, input).await.to_string().contains(part).then_some(())).await;
}

fn evaluate(gateway: &Gateway, code: &str) -> TestRequest {
    gateway.post("/tidegate/v1/inputs/probe/query", &json!({"code": code}))
}

#[tokio::test]
async fn binary_example_skips_noise_and_runs_one_command_at_a_time() {
    let gateway = Gateway::start().await;
    upload_script(&gateway, "pump&world=driver", example(PAGE, "onData")).await.expect(201);
    let pump = connect(&gateway, "pump", "pump", json!({})).await;
    pump.write(&[0xaa, 1, 99, 0xaa, 1, 40, 41, 0xaa, 2]).await;
    let values = json!({"speed": {"value": 40, "unit": "%"}, "running": {"value": true}});
    wait_for_device(&gateway, "pump", json!({"values": values})).await;

    let refused = set(&gateway, "pump", "speed", json!(8)).await;
    assert_eq!(pump.read(4).await, [0xaa, 2, 8, 10]);
    pump.write(&[5, 7]).await;
    expect_failure(&gateway, &refused, "the pump reports error 5").await;

    set(&gateway, "pump", "speed", json!(16)).await;
    assert_eq!(pump.read(4).await, [0xaa, 2, 16, 18]);
    // This one is replaced while it waits.
    set(&gateway, "pump", "speed", json!(32)).await;
    let last = set(&gateway, "pump", "speed", json!(64)).await;
    pump.write(&[0xaa, 2, 0, 2]).await;
    assert_eq!(pump.read(4).await, [0xaa, 2, 64, 66]);
    pump.write(&[0xaa, 2, 0, 2]).await;
    wait_for_json(&gateway, &last, "", &json!({"state": "confirmed"})).await;
    gateway.post("/tidegate/v1/inputs/pump/query", &json!({})).await.expect_error(422, "answers no queries");
}

#[tokio::test]
async fn mistakes_are_explained_and_become_neither_values_nor_bytes() {
    let gateway = Gateway::start().await;
    upload_script(&gateway, "probe&world=driver", PROBE).await.expect(201);
    let port = connect(&gateway, "probe", "probe", json!({})).await;
    let _silent_port = connect(&gateway, "silent", "probe", json!({"silence": 1})).await;
    check_refused_scripts(&gateway).await;
    check_arguments(&gateway).await;

    let report = r#"context.report("probe", {"a b": 1, nan: NaN, none: null, gap: {value: undefined, unit: "W"}})"#;
    evaluate(&gateway, report).await.expect(200);
    let device = wait_for_device(&gateway, "probe", json!({"online": true, "values": {"a_b": {"value": 1}}})).await;
    assert!(["nan", "none", "gap"].iter().all(|name| device["values"][name].is_null()), "{device}");
    assert_notice(&gateway, "probe", "number:nan", "left out").await;
    evaluate(&gateway, r#"context.report("probe", {"a b": null})"#).await.expect(200);
    wait_for_device(&gateway, "probe", json!({"values": {"a_b": {"quality": "unavailable"}}})).await;

    for (code, reason) in [
        ("context.send('A'); context.acknowledge(id); throw new Error('too hot')", "too hot"),
        ("context.acknowledge(id, 'locked')", "locked"),
        ("context.acknowledge(id)", "onCommand sent nothing"),
    ] {
        let command = set(&gateway, "probe", "run", json!(code)).await;
        expect_failure(&gateway, &command, reason).await;
    }
    set(&gateway, "probe", "run", json!("context.send('é'); context.send(Buffer.from('21', 'hex'))")).await;
    assert_eq!(port.read(3).await, "é!".as_bytes());
    evaluate(&gateway, "context.setProblems(['low battery'])").await.expect(200);
    expect_in_status(&gateway, "probe", "low battery").await;

    let endless = connect(&gateway, "endless", "probe", json!({})).await;
    endless.write(&vec![b'x'; (128 << 10) + 1]).await;
    expect_in_status(&gateway, "endless", "without a complete line").await;
    expect_in_status(&gateway, "silent", "no values for 1 s").await;
}

async fn check_refused_scripts(gateway: &Gateway) {
    for (addition, error) in [
        ("export function onData() {}", "both onLine and onData"),
        ("export function onConnect() {}", "onConnect would never be called"),
        ("export const onTimer = 5;", "onTimer must be a function"),
        ("export const commands = {};", "export function onCommand"),
    ] {
        let script = format!("export function onLine() {{}}\n{addition}");
        upload_script(gateway, "wrong&world=driver", &script).await.expect_error(422, error);
    }
}

async fn check_arguments(gateway: &Gateway) {
    assert_eq!(evaluate(gateway, "context.baudRate").await.expect(200).json(), json!({"result": 9600}));
    for (code, error) in [
        ("context.send([256])", "send: the data must be"),
        ("context.setTimer(NaN)", "setTimer: the delay must be"),
        ("context.report({t: 1})", "report: the device must be"),
        ("context.report('probe', {t: {value: '1'}})", "report: t must be"),
        ("context.acknowledge(-1)", "acknowledge: id must be"),
        ("context.setProblems('one')", "must be an array"),
    ] {
        evaluate(gateway, code).await.expect_error(422, error);
    }
}
