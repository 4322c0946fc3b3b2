//! The driver `modbus` against pymodbus and libmodbus, with mbpoll as a second client.
//!
//! mbpoll itself decodes 32-bit integers and floats in two word orders. For the other types and orders, the test
//! rearranges the registers that mbpoll has read.

use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::devices::commands::expect_result;
use crate::devices::drivers::{set_value, wait_for_device};
use crate::devices::inputs::{create_input, input_status, measurements_of};
use crate::harness::{ChildProcess, Gateway, eventually};

const SOURCES: &str = concat!(repository_root!(), "/tests/peers");
const TYPES: [&str; 8] = ["u16", "i16", "u32", "i32", "f32", "u64", "i64", "f64"];
const ORDERS: [&str; 4] = ["abcd", "cdab", "badc", "dcba"];
const TABLE_SIZE: &str = "160";
/// The map also gets each type in each order. `absent` is just beyond the table.
const MAP: &str = "name,table,address,type,order,scale,bit,byte,length,writable
high,input,130,i8,,,,high
low,input,130,u8,,,,low
sign,input,130,bool,,,15
last,input,159,u16
absent,input,160,u16
contact,discrete,9
lamp,coil,0
relay,coil,1,,,,,,,yes
limit,holding,0,u16,,0.1,,,,yes
flag,holding,1,bool,,,8,,,yes
text,holding,2,string,,,,,2,yes
target,holding,4,f32,cdab,,,,,yes
count,holding,6,i32,,,,,,yes
nowhere,holding,500,u16,,,,,,yes
";

/// A running server. Its name is also that of its input and its device.
struct Server {
    name: String,
    connect: String,
    framing: &'static str,
    mbpoll_options: String,
    _processes: Vec<ChildProcess>,
}

impl Server {
    async fn start(directory: &Path, library: &str, mode: &str) -> Self {
        let name = format!("{library}-{mode}");
        let client_end = directory.join(format!("{name}.client")).display().to_string();
        let mut processes = Vec::new();
        let mut port = "0".to_owned();
        if mode == "rtu" {
            port = directory.join(format!("{name}.server")).display().to_string();
            processes.push(link_terminal(directory, &format!("pty,rawer,link={port}"), &client_end).await);
        }
        let mut command = server_command(directory, library);
        command.args([mode, &port, TABLE_SIZE]);
        let server = ChildProcess::spawn_command(command, &[], directory, &name);
        let printed_port = async || Some(server.stdout().strip_prefix("ready ")?.strip_suffix('\n')?.to_owned());
        let port = eventually(&format!("{name} is ready"), printed_port).await;
        processes.push(server);
        if mode == "rtu-over-tcp" {
            // mbpoll speaks RTU only on a serial port.
            processes.push(link_terminal(directory, &format!("tcp:127.0.0.1:{port}"), &client_end).await);
        }
        let connect = match mode {
            "rtu" => format!("serial://{client_end}?baud=115200"),
            _ => format!("tcp://127.0.0.1:{port}"),
        };
        let (framing, mbpoll_options) = match mode {
            "tcp" => ("tcp", format!("-p {port} 127.0.0.1")),
            _ => ("rtu", format!("-b 115200 -P none {client_end}")),
        };
        Self { name, connect, framing, mbpoll_options, _processes: processes }
    }

    /// Returns the values that mbpoll prints. The gateway must not have the serial port open.
    fn mbpoll(&self, format: &str, address: usize, count: usize) -> Vec<String> {
        let options = format!("-1 -0 -o 10 -t {format} -r {address} -c {count} -m {}", self.framing);
        let printed = run(Command::new("mbpoll").args(options.split(' ')).args(self.mbpoll_options.split(' ')));
        let values = printed.lines().filter_map(|line| line.split_once("]:"));
        values.map(|(_, value)| value.trim().to_owned()).collect()
    }
}

fn server_command(directory: &Path, library: &str) -> Command {
    if library == "libmodbus" {
        return Command::new(directory.join("modbus_server"));
    }
    let mut command = Command::new(std::env::var_os("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON is not set"));
    command.arg(format!("{SOURCES}/modbus_server.py"));
    command
}

/// Creates a pseudo-terminal at `path` that leads to a socat address.
async fn link_terminal(directory: &Path, address: &str, path: &str) -> ChildProcess {
    let mut command = Command::new("socat");
    command.args([address, &format!("pty,rawer,link={path}")]);
    let socat = ChildProcess::spawn_command(command, &[], directory, "socat");
    eventually("socat creates the terminal", async || Path::new(path).exists().then_some(())).await;
    socat
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Each type and order, with its address among the input registers.
fn formats() -> impl Iterator<Item = ((&'static str, &'static str), usize)> {
    TYPES.into_iter().flat_map(|kind| ORDERS.map(|order| (kind, order))).zip((0..).step_by(4))
}

fn decode(registers: &[u16], kind: &str, order: &str) -> Value {
    let count = kind[1..].parse::<usize>().unwrap() / 16;
    let words = registers[..count].iter().copied();
    let bytes: Vec<u8> = match order {
        "abcd" => words.flat_map(u16::to_be_bytes).collect(),
        "cdab" => words.rev().flat_map(u16::to_be_bytes).collect(),
        "badc" => words.flat_map(u16::to_le_bytes).collect(),
        _ => words.rev().flat_map(u16::to_le_bytes).collect(),
    };
    let bits = bytes.into_iter().fold(0, |bits, byte| bits << 8 | u64::from(byte));
    match kind {
        "i16" => json!(bits as i16),
        "i32" => json!(bits as i32),
        "i64" => json!(bits as i64),
        "f32" => json!(f32::from_bits(bits as u32)),
        "f64" => json!(f64::from_bits(bits)),
        _ => json!(bits),
    }
}

/// Integers must be equal, and floats must agree within the relative `tolerance`.
fn assert_agree(actual: &Value, expected: &Value, tolerance: f64, name: &str) {
    let is_close = expected.is_f64() && (actual.as_f64().unwrap() / expected.as_f64().unwrap() - 1.0).abs() < tolerance;
    assert!(actual == expected || is_close, "{name} is {actual}, but should be {expected}");
}

fn compare_with_mbpoll(server: &Server, measurement: &Value) {
    let value = |name: &str| &measurement[name][name]["value"];
    let printed = [0, 80].map(|address| server.mbpoll("3:hex", address, 80)).concat();
    let registers: Vec<_> = printed.iter().map(|text| u16::from_str_radix(&text[2..], 16).unwrap()).collect();
    for ((kind, order), address) in formats() {
        let name = format!("{kind}_{order}");
        let tolerance = if kind == "f32" { 1e-7 } else { 1e-14 };
        assert_agree(value(&name), &decode(&registers[address..], kind, order), tolerance, &name);
        let format = match name.as_str() {
            "i32_abcd" => "3:int -B",
            "i32_cdab" => "3:int",
            "f32_abcd" => "3:float -B",
            "f32_cdab" => "3:float",
            _ => continue,
        };
        assert_agree(value(&name), &server.mbpoll(format, address, 1)[0].parse().unwrap(), 1e-5, &name);
    }
    let [high, low] = registers[130].to_be_bytes();
    let expected = json!([high as i8, low, high >> 7, registers[159], null]);
    assert_eq!(json!(["high", "low", "sign", "last", "absent"].map(value)), expected);
    assert_eq!(server.mbpoll("1", 9, 1), [value("contact").to_string()]);
    assert_eq!(server.mbpoll("0", 0, 1), [value("lamp").to_string()]);
}

/// Creates the input, and returns its first complete measurement.
async fn poll(gateway: &Gateway, server: &Server) -> Value {
    let Server { name, connect, framing, .. } = server;
    let rows = formats().map(|((kind, order), address)| format!("{kind}_{order},input,{address},{kind},{order}\n"));
    let map = MAP.to_owned() + &rows.collect::<String>();
    let dead = format!("{name}-dead");
    let units = json!([
        {"id": 2, "device": dead, "seconds": 600, "registers": [{"name": "x", "table": "coil", "address": 0}]},
        {"id": 1, "device": name, "map": "all", "maxGap": 3, "writeMultiple": *framing == "rtu"},
    ]);
    let settings = json!({"framing": framing, "seconds": 1, "maps": {"all": map}, "units": units});
    create_input(gateway, name, &json!({"connect": connect, "driver": {"plugin": "modbus", "settings": settings}}))
        .await;
    // Over TCP, libmodbus answers for every unit.
    wait_for_device(gateway, &dead, &json!({"online": name == "libmodbus-tcp"})).await;
    eventually(&format!("{name} explains the exception"), async || {
        let problems = input_status(gateway, name).await["problems"].to_string();
        problems.contains("`absent` at input 160: exception 2, illegal data address").then_some(())
    })
    .await;
    let one_of_each_request = ["lamp", "contact", "u16_abcd", "low", "last"];
    let is_complete = |measurement: &Value| one_of_each_request.iter().all(|name| measurement[name].is_object());
    eventually("a complete poll", async || measurements_of(gateway, name).await.into_iter().find(is_complete)).await
}

async fn write(gateway: &Gateway, device: &str) {
    let values = json!({"relay": true, "limit": 25.5, "flag": true, "text": "ABC", "target": -21.5, "count": -70_000});
    let mut expected = json!({"online": true});
    for (name, value) in values.as_object().unwrap() {
        let command = set_value(gateway, &format!("{device}/{name}"), value.clone(), "10m").await;
        expect_result(gateway, &command, "confirmed").await;
        expected["values"][name]["value"] = value.clone();
    }
    wait_for_device(gateway, device, &expected).await;
    let refused = set_value(gateway, &format!("{device}/nowhere"), json!(1), "10m").await;
    let refused = expect_result(gateway, &refused, "failed").await;
    assert!(refused["reason"].as_str().unwrap().contains("illegal data address"), "{refused}");
}

/// Stops polling and makes a test read before it deletes the input, so that no answer is left on the bus for mbpoll.
async fn release(gateway: &Gateway, server: &Server) {
    let path = format!("/tidegate/v1/inputs/{}", server.name);
    let driver = json!({"plugin": "modbus", "settings": {"framing": server.framing}});
    gateway.put(&path, &json!({"connect": server.connect, "driver": driver})).await.expect(200);
    let request = json!({"unit": 1, "table": "holding", "address": 158});
    eventually("the test read shows the last two registers", async || {
        let answer = gateway.post(&format!("{path}/query"), &request).await.json();
        (answer["registers"] == json!([158, 159])).then_some(())
    })
    .await;
    gateway.delete(&path).await.expect(204);
}

async fn exercise(gateway: &Gateway, library: &str, mode: &str) -> (Server, Value) {
    let server = Server::start(&gateway.path(""), library, mode).await;
    let measurement = poll(gateway, &server).await;
    write(gateway, &server.name).await;
    release(gateway, &server).await;
    (server, measurement)
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn reads_and_writes_agree_with_mbpoll() {
    let gateway = Gateway::builder().long_plugin_calls().start().await;
    let source = format!("{SOURCES}/modbus_server.c");
    run(Command::new("cc").args([&source, "-lmodbus", "-o"]).arg(gateway.path("modbus_server")));
    let peers = [
        ("libmodbus", "tcp"),
        ("libmodbus", "rtu"),
        ("pymodbus", "tcp"),
        ("pymodbus", "rtu"),
        ("pymodbus", "rtu-over-tcp"),
    ];
    for (server, measurement) in join_all(peers.map(|(library, mode)| exercise(&gateway, library, mode))).await {
        compare_with_mbpoll(&server, &measurement);
        assert_eq!(server.mbpoll("0", 1, 2), ["1", "0"]);
        assert_eq!(server.mbpoll("4:hex", 0, 4), ["0x00FF", "0x0101", "0x4142", "0x4300"]);
        assert_eq!(server.mbpoll("4:float", 4, 1), ["-21.5"]);
        assert_eq!(server.mbpoll("4:int -B", 6, 1), ["-70000"]);
    }
}
