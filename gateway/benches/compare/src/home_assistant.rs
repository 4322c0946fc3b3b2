//! How long a reading takes to become a state in Home Assistant, when the output announces its maximum of values.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use rumqttc::{PublishOptions, QoS};
use serde_json::{Value, json};

use crate::gateway::GatewayBinary;
use crate::http_client::HttpClient;
use crate::inbox::Inbox;
use crate::inputs::readings::FILTER;
use crate::inputs::tidegate::{Decoder, create_input};
use crate::mqtt_brokers::Broker;
use crate::mqtt_clients::{connect_publisher, consume};
use crate::report::Target;
use crate::slow_disk::Disk;
use crate::stats::median;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const DEVICES: usize = 200;
const VALUES_PER_DEVICE: usize = 10;
const SAMPLES: usize = 12;
/// Each pause is longer by this, so that the readings do not keep step with a timer of the gateway.
const PAUSE_STEP: Duration = Duration::from_millis(70);
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_MS_BEYOND_FLUSH: f64 = 1000.0;

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let mut row = TableRow::default();
    row.add("load", "reading to state, 2,000 values");
    let mut longest = Vec::new();
    for binary in run.binaries() {
        let times = measure_times(run, binary)?;
        let longest_ms = times.iter().copied().fold(0.0, f64::max);
        row.add(&binary.name, format!("{:.0} ms, at most {longest_ms:.0} ms", median(times)));
        longest.push(longest_ms);
    }
    row.add_target(Target::at_most(longest[0] - run.slow_flush_ms, MAX_MS_BEYOND_FLUSH, " ms beyond a flush"));
    Ok(vec![row])
}

/// Returns the milliseconds of each sample, on the slow disk.
fn measure_times(run: &BenchmarkRun, binary: &GatewayBinary) -> Result<Vec<f64>> {
    let testbed = Testbed::new(run)?;
    let gateway = testbed.start_gateway(binary, &[])?;
    create_input(&gateway, Decoder::Json)?;
    let output = json!({"subscriber": "home", "push": {"format": "homeassistant"}});
    HttpClient::connect(gateway.http)?.create("/tidegate/v1/consumers", &output)?;
    let broker = Broker::from_gateway(gateway)?;
    let (sender, states) = mpsc::channel();
    let record = move |payload: &[u8]| Ok(sender.send(serde_json::from_slice::<f64>(payload).ok())?);
    testbed.runtime.block_on(consume(
        broker.address,
        broker.login("home"),
        "tidegate/+/+/+",
        Inbox::default(),
        record,
    ))?;
    let publisher = testbed.runtime.block_on(connect_publisher(broker.address, broker.login("plugs")))?;
    let publish = |device: usize, values: Value| {
        let topic = FILTER.replace('+', &format!("plug{device}"));
        testbed.runtime.block_on(publisher.publish(topic, values.to_string(), PublishOptions::new(QoS::AtLeastOnce)))
    };
    let wait_for = |number: f64| -> Result<()> {
        while states.recv_timeout(TIMEOUT).context("a state has not arrived")? != Some(number) {}
        Ok(())
    };
    for device in 0..DEVICES {
        publish(device, (0..VALUES_PER_DEVICE).map(|index| (format!("v{index}"), json!(0))).collect())?;
    }
    (0..DEVICES * VALUES_PER_DEVICE).try_for_each(|_| wait_for(0.0))?;
    let take_sample = |sample: usize| {
        std::thread::sleep(PAUSE_STEP * sample as u32);
        let sent = Instant::now();
        publish(sample * DEVICES / (SAMPLES + 1), json!({"v0": sample}))?;
        wait_for(sample as f64)?;
        Ok(sent.elapsed().as_secs_f64() * 1000.0)
    };
    Ok(run.slow_disk.run(Disk::Slow, &[], || (1..=SAMPLES).map(take_sample).collect())?.0)
}
