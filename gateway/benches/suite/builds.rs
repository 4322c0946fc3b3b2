//! Compares the throughput of several builds, to show what a change costs. `BENCH_BINARIES` lists the binaries,
//! starting with the baseline.

use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;

use crate::Plan;
use crate::gateway::{Gateway, GatewayBinary, PASSWORD, USER};
use crate::load::{Load, LoadResult};
use crate::mqtt_consumer::{CONNACK, expect, send_connect};
use crate::report::{Report, Row, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, body, now};
use crate::scenario::{OWN_SUBSCRIPTIONS, Scenario};
use crate::stats::median;
use crate::websocket_consumer::BackgroundConsumer;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const ROUND_DURATION: Duration = Duration::from_secs(1);
const PUBACK_BYTES: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Http,
    Mqtt,
}

/// Protocol, processing mode, and messages in flight.
const WORKLOADS: [(Protocol, &str, usize); 6] = [
    (Protocol::Http, "PERSISTENT", 1),
    (Protocol::Http, "PERSISTENT", 64),
    (Protocol::Http, "TRANSIENT", 64),
    (Protocol::Mqtt, "PERSISTENT", 1),
    (Protocol::Mqtt, "PERSISTENT", 256),
    (Protocol::Mqtt, "TRANSIENT", 256),
];

/// A running gateway with one consumer.
struct RunningBuild {
    consumer: BackgroundConsumer,
    gateway: Gateway,
    devices: Vec<String>,
    sent: Arc<SendTimes>,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let (dir, binaries) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?, GatewayBinary::all()?);
    ensure!(binaries.len() > 1, "BENCH_BINARIES must name at least two binaries, as in before=PATH,after=PATH");
    let start = |binary: &GatewayBinary| {
        let variables = [binary.compile_plugins()?, ("TIDEGATE_MQTT__ADDR", "127.0.0.1:0")];
        let gateway = Gateway::start_program(binary, &dir.path().join(&binary.name), &variables)?;
        let Scenario { devices, token } = Scenario::set_up_at(OWN_SUBSCRIPTIONS, gateway.http, plan.devices, None)?;
        let sent = Arc::new(SendTimes::new());
        Ok(RunningBuild {
            consumer: BackgroundConsumer::connect(gateway.http, &token, sent.clone())?,
            gateway,
            devices,
            sent,
        })
    };
    let builds = binaries.iter().map(start).collect::<Result<Vec<_>>>()?;
    for (protocol, mode, in_flight) in WORKLOADS {
        let name = format!("{} {mode}, {in_flight} in flight", format!("{protocol:?}").to_uppercase());
        log_progress(&format!("builds: {name}"));
        let mut rates = vec![Vec::new(); builds.len()];
        for round in 0..plan.build_rounds {
            // Rotate the order, so that no build always runs first.
            for index in (0..builds.len()).map(|index| (round + index) % builds.len()) {
                rates[index].push(builds[index].rate(protocol, mode, in_flight)?);
            }
        }
        let describe = |index: usize| format!("{} {:.0}/s", binaries[index].name, median(rates[index].iter().copied()));
        for index in 1..builds.len() {
            let ratios = rates[index].iter().zip(&rates[0]).map(|(rate, baseline)| rate / baseline).collect();
            report.add(Row {
                name: name.clone(),
                measured: describe(index),
                baseline: describe(0),
                ratios,
                target: None,
            });
        }
    }
    Ok(())
}

impl RunningBuild {
    /// Confirmed messages per second in one round. All of them must reach the consumer.
    fn rate(&self, protocol: Protocol, mode: &str, in_flight: usize) -> Result<f64> {
        self.sent.clear();
        let posted = match protocol {
            Protocol::Http => self.post(mode, in_flight)?,
            Protocol::Mqtt => self.publish(mode, in_flight)?,
        };
        self.consumer.take(posted.created, DRAIN_TIMEOUT)?;
        Ok(posted.per_second())
    }

    fn post(&self, mode: &str, in_flight: usize) -> Result<LoadResult> {
        let time = now();
        let requests =
            self.devices.iter().map(|device| RequestTemplate::single(device, TYPES[0], &time, mode)).collect();
        let to = self.gateway.http;
        Load {
            to,
            requests: &requests,
            sent: &self.sent,
            in_flight,
            max_messages: MAX_SEQUENCE_NUMBERS,
            per_second: None,
            duration: ROUND_DURATION,
        }
        .run()
    }

    /// Publishes at QoS 1 on one connection.
    fn publish(&self, mode: &str, in_flight: usize) -> Result<LoadResult> {
        let address = self.gateway.mqtt.context("the gateway has no MQTT listener")?;
        // Each round connects again, and starts with a clean session.
        let mut stream = send_connect(address, MqttConnect::new("producer".to_owned(), 0, true), USER, PASSWORD)?;
        expect(&mut stream, CONNACK)?;
        let topic = format!("{}measurement/measurements/create", if mode == "TRANSIENT" { "t/" } else { "" });
        let payload = body(&self.devices[0], TYPES[0], &now()).into_bytes();
        let packet = |id| {
            let publish = MqttPublish::new(topic.clone(), 1, payload.clone(), Some(id), false, false);
            publish.to_bytes().map(RequestTemplate::new).map_err(|error| anyhow!("{error:?}"))
        };
        let packets = (1..=u16::try_from(in_flight)?).map(packet).collect::<Result<Vec<_>>>()?;
        let mut packet = Vec::new();
        let mut batch = Vec::new();
        let mut replies = vec![0; in_flight * PUBACK_BYTES];
        let started = Instant::now();
        let mut published = 0;
        let mut reply_bytes = 0;
        loop {
            let (now, acknowledged) = (Instant::now(), reply_bytes / PUBACK_BYTES);
            batch.clear();
            while now - started < ROUND_DURATION && published < acknowledged + in_flight {
                packets[published % in_flight].write(published as u64, &mut packet);
                self.sent.stamp(published as u64, now);
                batch.extend_from_slice(&packet);
                published += 1;
            }
            if acknowledged == published {
                return Ok(LoadResult { created: published as u64, elapsed: started.elapsed() });
            }
            stream.write_all(&batch)?;
            let read = stream.read(&mut replies)?;
            ensure!(read > 0, "the gateway closed the connection");
            reply_bytes += read;
        }
    }
}
