//! The memory of idle MQTT clients.

use std::io::{ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use flowsdk::mqtt_serde::control_packet::MqttControlPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::Plan;
use crate::gateway::{Gateway, PASSWORD, USER};
use crate::mqtt_consumer::{CONNACK, SUBACK, expect, read_packet, send_connect};
use crate::report::{Report, Row, Target, log_progress};
use crate::stream_client::PAYLOAD;

const MAX_KB_PER_IDLE_CLIENT: f64 = 15.0;

const SETTINGS: [(&str, &str); 3] = [
    ("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"),
    ("TIDEGATE_LIMITS__CONNECTIONS", "20000"),
    ("TIDEGATE_MQTT__SESSIONS_PER_TENANT", "20000"),
];
/// Longer than the benchmark, so that the clients need not send pings.
const KEEP_ALIVE_SECONDS: u16 = 600;
/// Clients that connect at the same time, so that their persistent sessions share a commit.
const CONNECT_BATCH: usize = 100;
/// The gateway releases freed memory five seconds after a load has ended.
const SETTLE_TIME: Duration = Duration::from_secs(7);

/// The name of each kind of session, and its clean-session flag.
const SESSIONS: [(&str, bool); 2] = [("clean", true), ("persistent", false)];

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let needed_files = plan.idle_clients + 100;
    ensure!(max_files >= needed_files.try_into()?, "`ulimit -Hn` must be at least {needed_files}");
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
    for (session, is_clean) in SESSIONS {
        log_progress(&format!("broker: {} idle clients with {session} sessions", plan.idle_clients));
        let kb = kb_per_idle_client(&dir.path().join(session), plan.idle_clients, is_clean)?;
        report.add(Row {
            name: format!("each of {} idle clients, {session} session", plan.idle_clients),
            measured: format!("{kb:.1} KB"),
            target: Some(Target::at_most(kb, MAX_KB_PER_IDLE_CLIENT, " KB")),
            ..Row::default()
        });
    }
    Ok(())
}

/// Each client has one subscription, and has sent and received one message, so that its buffers have been used.
fn kb_per_idle_client(data: &Path, count: usize, is_clean: bool) -> Result<f64> {
    let (gateway, address) = start(data)?;
    let add_clients = |numbers: &[usize]| -> Result<Vec<TcpStream>> {
        let connect = |number| start_login(address, &format!("dev{number}"), is_clean);
        let mut clients = numbers.iter().map(connect).collect::<Result<Vec<_>>>()?;
        for (client, number) in clients.iter_mut().zip(numbers) {
            expect(client, CONNACK)?;
            send_subscribe(client, format!("cmnd/dev{number}/#"))?;
        }
        for (client, number) in clients.iter_mut().zip(numbers) {
            expect(client, SUBACK)?;
            let topic = format!("cmnd/dev{number}/power");
            client.write_all(&encode(&MqttPublish::new(topic, 0, PAYLOAD.to_vec(), None, false, false))?)?;
        }
        for client in &mut clients {
            ensure!(read_packet(client)?.1.ends_with(&PAYLOAD), "a client did not receive its message");
        }
        Ok(clients)
    };
    let settled_memory = || {
        std::thread::sleep(SETTLE_TIME);
        gateway.process.memory().map(|memory| memory.anonymous)
    };
    // The first login hashes the password, which takes memory of its own.
    let _first = add_clients(&[count])?;
    let before = settled_memory()?;
    let numbers: Vec<usize> = (0..count).collect();
    let clients = numbers.chunks(CONNECT_BATCH).map(add_clients).collect::<Result<Vec<_>>>()?;
    let after = settled_memory()?;
    clients.iter().flatten().try_for_each(ensure_idle)?;
    Ok((after - before) * 1e3 / count as f64)
}

fn start(data: &Path) -> Result<(Gateway, SocketAddr)> {
    let gateway = Gateway::start_with(data, &SETTINGS)?;
    let address = gateway.mqtt.context("the gateway has no MQTT listener")?;
    Ok((gateway, address))
}

/// Sends a CONNECT without waiting for the CONNACK.
fn start_login(address: SocketAddr, id: &str, is_clean: bool) -> Result<TcpStream> {
    send_connect(address, MqttConnect::new(id.to_owned(), KEEP_ALIVE_SECONDS, is_clean), USER, PASSWORD)
}

fn send_subscribe(client: &mut TcpStream, topic_filter: String) -> Result<()> {
    let subscribe = MqttSubscribe::new(1, vec![SubscriptionTopic { topic_filter, qos: 1 }]);
    Ok(client.write_all(&encode(&subscribe)?)?)
}

/// Fails if the client has received something or has been disconnected.
fn ensure_idle(client: &TcpStream) -> Result<()> {
    client.set_nonblocking(true)?;
    let is_idle = client.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    ensure!(is_idle, "an idle client received a packet or was disconnected");
    Ok(())
}

fn encode(packet: &impl MqttControlPacket) -> Result<Vec<u8>> {
    packet.to_bytes().map_err(|error| anyhow!("{error:?}"))
}
