//! A simulated energy meter that answers Modbus TCP. It has only input registers, which hold 32-bit floats.

use std::io;
use std::net::SocketAddr;

use futures_util::{TryStreamExt as _, stream};
use serde_json::{Value, json};
use tidegate_base::clock::Clock;
use tidegate_base::time::timestamps::format_ms;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{SEND_INTERVAL, rounded, wave};
use crate::cli::client::GatewayClient;

const DEVICE: &str = "main-meter";
const UNIT_ID: u8 = 1;
/// Users may point further inputs, or a program such as mbpoll, at the meter.
const MAX_CONNECTIONS: usize = 16;
const FREQUENCY_HZ: f64 = 49.98;

const READ_INPUT_REGISTERS: u8 = 4;
const EXCEPTION_FLAG: u8 = 0x80;
const ILLEGAL_FUNCTION: u8 = 1;
const ILLEGAL_ADDRESS: u8 = 2;
const NO_SUCH_UNIT: u8 = 11;

/// The input that polls the meter. It omits the frequency, so that users can find it with a test read.
pub(super) fn input(address: SocketAddr) -> Value {
    let registers = json!([
        {"name": "voltage", "table": "input", "address": 0, "type": "f32", "unit": "V"},
        {"name": "current", "table": "input", "address": 2, "type": "f32", "unit": "A"},
        {"name": "power", "table": "input", "address": 4, "type": "f32", "unit": "W"},
    ]);
    let unit = json!({"id": UNIT_ID, "device": DEVICE, "registers": registers});
    let settings = json!({"seconds": SEND_INTERVAL.as_secs(), "units": [unit]});
    json!({"connect": format!("tcp://{address}"), "driver": {"plugin": "modbus", "settings": settings}})
}

/// Registers the device, and posts its power at each of `times`, because a driver can only read the present. Returns
/// the number of measurements.
pub(super) async fn send_history(client: &GatewayClient, times: &[i64]) -> anyhow::Result<usize> {
    let device = json!({
        "name": "Main meter",
        "c8y_IsDevice": {},
        "c8y_Hardware": {"model": "Modbus energy meter"},
        "externalIds": [{"type": "c8y_Serial", "externalId": DEVICE}],
    });
    let device = client.post("/inventory/managedObjects", &device).await?;
    let measurement = |&time_ms: &i64| {
        json!({
            "source": {"id": device["id"]},
            "type": "telemetry",
            "time": format_ms(time_ms),
            "power": {"power": {"value": power(time_ms), "unit": "W"}},
        })
    };
    let measurements: Vec<_> = times.iter().map(measurement).collect();
    client.post("/measurement/measurements", &json!({"measurements": measurements})).await?;
    Ok(times.len())
}

/// Returns only if the listener fails.
pub(super) async fn serve(listener: TcpListener, clock: Clock) -> io::Result<()> {
    let clock = &clock;
    let connections = stream::poll_fn(move |context| listener.poll_accept(context).map(Some));
    let serve_connection = |(mut socket, _): (TcpStream, SocketAddr)| async move {
        while answer_request(&mut socket, clock).await.is_ok() {}
        Ok(())
    };
    connections.try_for_each_concurrent(MAX_CONNECTIONS, serve_connection).await
}

async fn answer_request(socket: &mut TcpStream, clock: &Clock) -> io::Result<()> {
    let transaction_and_protocol = socket.read_u32().await?.to_be_bytes();
    let length = socket.read_u16().await?;
    let mut request = vec![0; length.into()];
    socket.read_exact(&mut request).await?;
    let &[unit, function, ..] = request.as_slice() else { return Err(io::ErrorKind::InvalidData.into()) };
    let answer = match read_registers(&request, clock.now_ms()) {
        Ok(data) => [vec![unit, function, data.len() as u8], data].concat(),
        Err(code) => vec![unit, function | EXCEPTION_FLAG, code],
    };
    let length = (answer.len() as u16).to_be_bytes();
    socket.write_all(&[&transaction_and_protocol[..], &length, &answer].concat()).await
}

/// Returns the bytes of the requested registers, or an exception code.
fn read_registers(request: &[u8], time_ms: i64) -> Result<Vec<u8>, u8> {
    let byte_offset = |register: [u8; 2]| 2 * usize::from(u16::from_be_bytes(register));
    match *request {
        [UNIT_ID, READ_INPUT_REGISTERS, address_high, address_low, count_high, count_low] => {
            let start = byte_offset([address_high, address_low]);
            let end = start + byte_offset([count_high, count_low]);
            register_bytes(time_ms).get(start..end).map(<[u8]>::to_vec).ok_or(ILLEGAL_ADDRESS)
        }
        [UNIT_ID, ..] => Err(ILLEGAL_FUNCTION),
        _ => Err(NO_SUCH_UNIT),
    }
}

fn register_bytes(time_ms: i64) -> Vec<u8> {
    let voltage = rounded(230.0 + 2.0 * wave(time_ms, 7.0));
    let power = power(time_ms);
    let current = rounded(power / voltage);
    [voltage, current, power, FREQUENCY_HZ].map(|value| (value as f32).to_be_bytes()).concat()
}

fn power(time_ms: i64) -> f64 {
    rounded(7400.0 + 900.0 * wave(time_ms, 25.0))
}
