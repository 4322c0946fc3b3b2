//! What the gateway does for any driver: connecting, restarting, limits and serial ports.

use std::os::unix::fs::symlink;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{PseudoTerminal, set_value, wait_for_device};
use crate::devices::commands::expect_result;
use crate::devices::inputs::{
    INPUTS, assert_notice, create_input, input_status, put_input, upload_script, wait_for_status,
};
use crate::harness::{Gateway, eventually, with_timeout};

/// Like S7: frames start with their length, and two steps set up a session before the first read.
const PLC_DRIVER: &str = r#"
let session;
const send = (context, ...body) => context.send([3, 0, 0, body.length + 4, ...body]);
export function onOpen(context) { send(context, 0xe0, context.settings.slot); }
export function onData(buffer, context) {
  if (buffer.length < 4 || buffer.length < buffer[3]) return 0;
  const [kind, data] = buffer.slice(4);
  if (kind === 0xd0) { session = data; send(context, 0xf0, session); }
  else if (kind === 0xf0) context.setTimer(1);
  else if (kind === 0x04) context.report("plc", { level: data });
  else throw new Error("unknown frame");
  return buffer[3];
}
export function onTimer(context) { send(context, 0x04, session); }
"#;

const SCALE_DRIVER: &str = r#"
export const commands = { tare: { type: "button" }, weight: { type: "number" } };
export function onOpen(context) { context.send("HELLO\n"); }
export function onLine(text, context) { context.report("scale", { weight: Number(text) }); }
export function onCommand({ name }, context) { context.send(name); }
"#;

const FLOODING_DRIVER: &str = r#"
export function onData() {}
export function onOpen(context) { context.setTimer(0); }
export function onTimer(context) { context.send(new Uint8Array(65536)); context.setTimer(0); }
"#;

/// Times out at once unless the rest of an answer of 12 KiB, which takes three reads, is delivered first.
const IMPATIENT_DRIVER: &str = r#"
let answers = 0, timeouts = 0;
export function onData(buffer, context) {
  answers += buffer.length;
  context.setTimer(answers % 12288 ? 0 : null);
  if (answers % 12288 === 0) context.send([timeouts]);
}
export function onTimer() { timeouts += 1; }
"#;

async fn upload_driver(gateway: &Gateway, name: &str, script: &str) {
    upload_script(gateway, &format!("{name}&world=driver"), script).await.expect(201);
}

fn driver_input(address: &str, plugin: &str) -> Value {
    json!({"connect": address, "driver": {"plugin": plugin}})
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("tcp://{}", listener.local_addr().unwrap());
    (listener, address)
}

async fn accept(listener: &TcpListener) -> TcpStream {
    let (stream, _) = with_timeout("the gateway connects", listener.accept()).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

async fn wait_for_error(gateway: &Gateway, input: &str, part: &str) {
    let has_error = async || input_status(gateway, input).await["connectionError"].as_str()?.find(part);
    eventually(&format!("{input} shows the error {part:?}"), has_error).await;
}

/// Plays the PLC up to its first value, which is also its session number.
async fn serve_plc(gateway: &Gateway, listener: &TcpListener, slot: u8, level: u8) -> TcpStream {
    let mut stream = accept(listener).await;
    for (kind, argument, answer) in [(0xe0, slot, 0xd0), (0xf0, level, 0xf0), (0x04, level, 0x04)] {
        let mut request = [0; 6];
        with_timeout("a request", stream.read_exact(&mut request)).await.unwrap();
        assert_eq!(request, [3, 0, 0, 6, kind, argument]);
        // The driver gets each frame in two pieces.
        let received = input_status(gateway, "plc").await["driver"]["receivedBytes"].as_u64().unwrap();
        stream.write_all(&[3, 0, 0]).await.unwrap();
        wait_for_status(gateway, "plc", &json!({"driver": {"receivedBytes": received + 3}})).await;
        stream.write_all(&[6, answer, level]).await.unwrap();
    }
    wait_for_device(gateway, "plc", &json!({"online": true, "values": {"level": {"value": level}}})).await;
    stream
}

#[tokio::test]
async fn script_with_a_handshake_survives_hang_ups_crashes_and_changes() {
    let mut gateway = Gateway::start().await;
    let (listener, address) = listen().await;
    let input = |version: u8, slot: u8| {
        let driver = json!({"plugin": "plc", "version": version, "settings": {"slot": slot}});
        json!({"connect": address, "driver": driver})
    };
    upload_driver(&gateway, "plc", PLC_DRIVER).await;
    create_input(&gateway, "plc", &input(1, 2)).await;
    let first = serve_plc(&gateway, &listener, 2, 10).await;

    drop(first);
    let unanswered = accept(&listener).await;
    assert_eq!(gateway.get("/tidegate/v1/devices/plc").await.json()["online"], true, "one hang-up is no outage");
    drop(unanswered);
    wait_for_error(&gateway, "plc", "the equipment closed the connection").await;
    wait_for_device(&gateway, "plc", &json!({"online": false})).await;

    serve_plc(&gateway, &listener, 2, 11).await.write_all(&[3, 0, 0, 6, 0x99, 0]).await.unwrap();
    wait_for_error(&gateway, "plc", "unknown frame").await;
    wait_for_device(&gateway, "plc", &json!({"online": false})).await;
    let _restarted = serve_plc(&gateway, &listener, 2, 12).await;
    wait_for_status(&gateway, "plc", &json!({"connectionError": null, "driver": {"restarts": 1}})).await;

    put_input(&gateway, "plc", &input(1, 3)).await.expect(200);
    let _reconfigured = serve_plc(&gateway, &listener, 3, 13).await;
    let frames = gateway.get(&format!("{INPUTS}/plc/frames")).await.expect(200).json();
    assert!(frames["frames"][1].as_str().unwrap().ends_with("> 03 00 00 06 e0 03"), "{frames}");
    upload_driver(&gateway, "plc", &PLC_DRIVER.replace("context.settings.slot", "7")).await;
    put_input(&gateway, "plc", &input(2, 3)).await.expect(200);
    let _upgraded = serve_plc(&gateway, &listener, 7, 14).await;
    gateway.restart().await;
    let mut last = serve_plc(&gateway, &listener, 7, 15).await;
    gateway.delete(&format!("{INPUTS}/plc")).await.expect(204);
    assert_eq!(with_timeout("the gateway disconnects", last.read(&mut [0])).await.unwrap(), 0);
}

#[tokio::test]
async fn bytes_go_before_timers_and_a_flood_is_slowed_down() {
    let gateway = Gateway::start().await;
    let (listener, address) = listen().await;
    upload_driver(&gateway, "flood", FLOODING_DRIVER).await;
    upload_driver(&gateway, "impatient", IMPATIENT_DRIVER).await;
    let started = std::time::Instant::now();
    create_input(&gateway, "flood", &driver_input(&address, "flood")).await;
    let mut flooded = accept(&listener).await;
    tokio::spawn(async move { tokio::io::copy(&mut flooded, &mut tokio::io::sink()).await });
    assert_notice(&gateway, "flood", "driver:limit", "bytes a second for one driver").await;

    create_input(&gateway, "impatient", &driver_input(&address, "impatient")).await;
    let mut stream = accept(&listener).await;
    for _ in 0..20 {
        stream.write_all(&[0; 12_288]).await.unwrap();
        assert_eq!(with_timeout("the number of timeouts", stream.read_u8()).await.unwrap(), 0);
    }
    let sent_mib = input_status(&gateway, "flood").await["driver"]["sentBytes"].as_f64().unwrap() / 1_048_576.0;
    assert!(sent_mib < 2.0 * started.elapsed().as_secs_f64() + 2.1, "{sent_mib} MiB");
}

#[tokio::test]
async fn serial_port_is_checked_locked_and_reopened() {
    let gateway = Gateway::start().await;
    upload_driver(&gateway, "scale", SCALE_DRIVER).await;
    let path = gateway.path("adapter");
    let plug_in = |target: &std::path::Path| {
        symlink(target, gateway.path("new")).unwrap();
        std::fs::rename(gateway.path("new"), &path).unwrap();
    };
    // A query ends the backoff, and fails with the result of that attempt.
    let query = || gateway.post(&format!("{INPUTS}/scale/query"), &json!({}));
    let address = format!("serial://{}?baud=19200&parity=even", path.display());
    create_input(&gateway, "scale", &driver_input(&address, "scale")).await;
    wait_for_error(&gateway, "scale", "it does not exist; plug it in").await;
    std::fs::write(&path, "a file").unwrap();
    wait_for_error(&gateway, "scale", "it is not a serial port").await;

    let terminal = PseudoTerminal::open();
    terminal.port.lock().unwrap();
    plug_in(&terminal.path);
    query().await.expect_error(409, "another program or input is using it");
    terminal.port.unlock().unwrap();
    put_input(&gateway, "scale", &driver_input(&format!("{address}&rs485=true"), "scale")).await.expect(200);
    wait_for_error(&gateway, "scale", "it has no RS-485 mode").await;

    terminal.write(b"9").await;
    put_input(&gateway, "scale", &driver_input(&address, "scale")).await.expect(200);
    assert_eq!(terminal.read(6).await, b"HELLO\n");
    assert!(terminal.port.try_lock().is_err());
    terminal.write(b"5\n").await;
    wait_for_device(&gateway, "scale", &json!({"online": true, "values": {"weight": {"value": 5}}})).await;
    expect_result(&gateway, &set_value(&gateway, "scale/tare", json!(true), "10m").await, "sent").await;
    let preset = set_value(&gateway, "scale/weight", json!(6), "10m").await;
    assert_eq!(terminal.read(10).await, b"tareweight");
    terminal.write(b"6\n").await;
    expect_result(&gateway, &preset, "confirmed").await;

    std::fs::remove_file(&path).unwrap();
    drop(terminal);
    wait_for_device(&gateway, "scale", &json!({"online": false})).await;
    let terminal = PseudoTerminal::open();
    plug_in(&terminal.path);
    assert_eq!(terminal.read(6).await, b"HELLO\n");
    terminal.write(b"7\n").await;
    wait_for_device(&gateway, "scale", &json!({"online": true, "values": {"weight": {"value": 7}}})).await;
    // Another test may get the same pseudo-terminal next.
    drop(gateway);
}

/// Takes long to send a request, and then sends by how many milliseconds its timeout was extended.
const LATE_DRIVER: &str = r"
let calledAt;
export function onLine(line, context) {
  calledAt = context.elapsedMs;
  for (let round = 0; round < 3e6; round++);
  context.send([0]);
  context.setTimer(1000);
}
export function onTimer(context) { context.send([Math.min(255, context.elapsedMs - calledAt - 1000)]); }
";

#[tokio::test]
async fn a_request_that_leaves_late_keeps_its_whole_timeout() {
    let gateway = Gateway::with_config("[plugins]\ncall_ms = 10000\n").await;
    let (listener, address) = listen().await;
    upload_driver(&gateway, "late", LATE_DRIVER).await;
    create_input(&gateway, "late", &driver_input(&address, "late")).await;
    let mut stream = accept(&listener).await;
    stream.write_all(b"ask\n").await.unwrap();
    let extension_ms = with_timeout("the timer fires", stream.read_u16()).await.unwrap();
    assert!(extension_ms >= 15, "{extension_ms}");
}
