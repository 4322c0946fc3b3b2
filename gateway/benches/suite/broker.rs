//! Benchmarks of the MQTT broker: the memory of idle clients, and the cost of subscriptions that do not match.

use std::io::{BufReader, ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use flowsdk::mqtt_serde::control_packet::MqttControlPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::Plan;
use crate::gateway::{Gateway, PASSWORD, USER};
use crate::mqtt_consumer::{CONNACK, PUBACK, expect, read_packet, send_connect};
use crate::report::{Report, Row, Target, log_progress};
use crate::stats::median;
use crate::stream_client::PAYLOAD;

const MAX_KB_PER_IDLE_CLIENT: f64 = 15.0;
/// The target for a publication's CPU time, relative to a gateway without the other subscriptions.
const MAX_CPU_RATIO: f64 = 1.2;

const SETTINGS: [(&str, &str); 3] = [
    ("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"),
    ("TIDEGATE_LIMITS__CONNECTIONS", "20000"),
    ("TIDEGATE_MQTT__SESSIONS_PER_TENANT", "20000"),
];
/// Longer than the benchmark, so that the clients need not send pings.
const KEEP_ALIVE_SECONDS: u16 = 600;
/// Clients that connect at the same time, so that their persistent sessions share a commit.
const CONNECT_BATCH: usize = 100;
const SETTLE_TIME: Duration = Duration::from_secs(2);

const FILTERS_PER_CLIENT: usize = 1_000;
const SITES: usize = 10;
/// Publications in one write to the socket. It must not exceed the default of `mqtt.in_flight`.
const BATCH: u16 = 256;
/// Each publication of these batches has its own topic.
const BATCHES: usize = 4;
const MAX_ROUNDS: usize = 11;
const ROUND_DURATION: Duration = Duration::from_millis(500);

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
    measure_publications(plan, dir.path(), report)
}

/// Each client has one subscription, and has sent and received one message, so that its buffers have been used.
fn kb_per_idle_client(data: &Path, count: usize, is_clean: bool) -> Result<f64> {
    let (gateway, address) = start(data)?;
    let add_clients = |numbers: &[usize]| -> Result<Vec<TcpStream>> {
        let connect = |number| start_login(address, &format!("dev{number}"), is_clean);
        let mut clients = numbers.iter().map(connect).collect::<Result<Vec<_>>>()?;
        for (client, number) in clients.iter_mut().zip(numbers) {
            expect(client, CONNACK)?;
            send_subscribe(client, [format!("cmnd/dev{number}/#")])?;
        }
        for (client, number) in clients.iter_mut().zip(numbers) {
            expect_suback(client, 1)?;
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

fn measure_publications(plan: &Plan, dir: &Path, report: &mut Report) -> Result<()> {
    let count = plan.broker_subscriptions;
    log_progress(&format!("broker: {count} subscriptions that do not match"));
    let gateways = [start(&dir.join("subscriptions"))?, start(&dir.join("baseline"))?];
    let subscribe = |first: usize| {
        let filters = (first..count.min(first + FILTERS_PER_CLIENT)).map(other_filter).collect();
        subscriber(gateways[0].1, &format!("other{first}"), true, filters)
    };
    let others = (0..count).step_by(FILTERS_PER_CLIENT).map(subscribe).collect::<Result<Vec<_>>>()?;
    for (session, is_clean) in SESSIONS {
        let connect = |(gateway, address): &(Gateway, SocketAddr)| {
            let mut workload = Workload::connect(*address, session, is_clean)?;
            workload.cpu_per_publication(gateway).context("warm-up")?;
            Ok(workload)
        };
        let mut workloads = gateways.iter().map(connect).collect::<Result<Vec<_>>>()?;
        let mut cpu = [Vec::new(), Vec::new()];
        for round in 0..plan.target_rounds.min(MAX_ROUNDS) {
            // Alternate the order, so that neither gateway always runs first.
            for index in [round % 2, 1 - round % 2] {
                cpu[index].push(workloads[index].cpu_per_publication(&gateways[index].0)?);
            }
        }
        let ratios: Vec<f64> = cpu[0].iter().zip(&cpu[1]).map(|(cpu, baseline)| cpu / baseline).collect();
        let [measured, baseline] = cpu.map(median);
        report.add(Row {
            name: format!("publication to a {session} session, {count} other subscriptions"),
            measured: format!("{measured:.2} µs CPU"),
            baseline: format!("no others {baseline:.2} µs CPU"),
            target: Some(Target::at_most(median(ratios.iter().copied()), MAX_CPU_RATIO, " of the CPU")),
            ratios,
        });
    }
    others.iter().try_for_each(ensure_idle)
}

/// Distinct filters that match no topic of a [`Workload`]. Four in five start with levels or wildcards that such topics
/// match, or with siblings of those levels, so the gateway cannot rule them out at the first level.
fn other_filter(number: usize) -> String {
    let (kind, site, device) = (number % 5, number / 5 % SITES, number / 5 / SITES);
    match kind {
        0 => format!("site{site}/dev{device}/set"),
        1 => format!("site{site}/dev{device}/cmd/#"),
        2 => format!("site{site}/+/alarm{device}"),
        3 => format!("+/dev{device}/status{site}"),
        _ => format!("homeassistant/sensor/site{site}-dev{device}/config"),
    }
}

/// One client that publishes with QoS 1, and one that receives and acknowledges every message.
struct Workload {
    publisher: TcpStream,
    subscriber: BufReader<TcpStream>,
    batches: Vec<Vec<u8>>,
    /// The expected reply to each batch.
    pubacks: Vec<u8>,
}

impl Workload {
    /// `name` is the last level of the topics.
    fn connect(address: SocketAddr, name: &str, is_clean: bool) -> Result<Self> {
        let mut publisher = start_login(address, &format!("{name}-publisher"), true)?;
        expect(&mut publisher, CONNACK)?;
        let subscriber = subscriber(address, &format!("{name}-subscriber"), is_clean, vec![format!("+/+/{name}")])?;
        let batch = |batch: usize| {
            let packet = |id: u16| {
                let number = batch * usize::from(BATCH) + usize::from(id);
                let topic = format!("site{}/dev{}/{name}", number % SITES, number / SITES);
                encode(&MqttPublish::new(topic, 1, PAYLOAD.to_vec(), Some(id), false, false))
            };
            Ok((1..=BATCH).map(packet).collect::<Result<Vec<_>>>()?.concat())
        };
        Ok(Self {
            publisher,
            subscriber: BufReader::with_capacity(1 << 16, subscriber),
            batches: (0..BATCHES).map(batch).collect::<Result<_>>()?,
            pubacks: (1..=BATCH).flat_map(|id| [PUBACK, id.to_be_bytes()]).flatten().collect(),
        })
    }

    /// Runs one round, and returns the gateway's CPU time per publication in microseconds. Only one batch is in flight,
    /// so that the speed of this client does not change how the gateway batches its work.
    fn cpu_per_publication(&mut self, gateway: &Gateway) -> Result<f64> {
        let (started, cpu, mut published) = (Instant::now(), gateway.process.cpu(), 0u32);
        let (mut replies, mut acks) = (vec![0; self.pubacks.len()], Vec::new());
        for batch in self.batches.iter().cycle().take_while(|_| started.elapsed() < ROUND_DURATION) {
            self.publisher.write_all(batch)?;
            self.publisher.read_exact(&mut replies)?;
            ensure!(replies == self.pubacks, "the publisher did not receive its PUBACKs in order");
            acks.clear();
            for _ in 0..BATCH {
                let (first_byte, packet) = read_packet(&mut self.subscriber)?;
                let packet_id = packet.strip_suffix(&PAYLOAD).and_then(<[u8]>::last_chunk::<2>);
                let packet_id = packet_id.filter(|_| first_byte == 0x32).context("expected a PUBLISH with QoS 1")?;
                acks.extend_from_slice([PUBACK, *packet_id].as_flattened());
            }
            self.subscriber.get_mut().write_all(&acks)?;
            published += u32::from(BATCH);
        }
        Ok(gateway.process.cpu().saturating_sub(cpu).as_secs_f64() * 1e6 / f64::from(published))
    }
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

pub(crate) fn subscriber(address: SocketAddr, id: &str, is_clean: bool, filters: Vec<String>) -> Result<TcpStream> {
    let (mut client, count) = (start_login(address, id, is_clean)?, filters.len());
    expect(&mut client, CONNACK)?;
    send_subscribe(&mut client, filters)?;
    expect_suback(&mut client, count)?;
    Ok(client)
}

fn send_subscribe(client: &mut TcpStream, filters: impl IntoIterator<Item = String>) -> Result<()> {
    let entries = filters.into_iter().map(|topic_filter| SubscriptionTopic { topic_filter, qos: 1 }).collect();
    Ok(client.write_all(&encode(&MqttSubscribe::new(1, entries))?)?)
}

fn expect_suback(client: &mut TcpStream, filters: usize) -> Result<()> {
    let granted = [vec![0, 1], vec![1; filters]].concat();
    ensure!(read_packet(client)? == (0x90, granted), "a subscription was not granted");
    Ok(())
}

/// Fails if the client has received something or has been disconnected.
fn ensure_idle(client: &TcpStream) -> Result<()> {
    client.set_nonblocking(true)?;
    let is_idle = client.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    ensure!(is_idle, "an idle client received a packet or was disconnected");
    Ok(())
}

pub(crate) fn encode(packet: &impl MqttControlPacket) -> Result<Vec<u8>> {
    packet.to_bytes().map_err(|error| anyhow!("{error:?}"))
}
