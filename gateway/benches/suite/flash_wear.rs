//! Flash wear: the bytes that the gateway writes for each stored and delivered measurement, under typical loads.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use crate::Plan;
use crate::gateway::{Gateway, GatewayBinary};
use crate::load::Load;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{RequestTemplate, SendTimes, TYPES, now};
use crate::scenario::Scenario;
use crate::websocket_consumer::BackgroundConsumer;

const DEVICES: usize = 10;
/// Time for the gateway to grow its write-ahead log, which it does once after a start.
const WARM_UP: Duration = Duration::from_secs(3);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const SECONDS_PER_YEAR: f64 = 365.0 * 86_400.0;

struct Workload {
    per_second: f64,
    has_consumer: bool,
    /// Whether each request has one measurement from every device.
    is_bulk: bool,
    commit_delay_ms: u32,
    max_kb_per_message: Option<f64>,
}

const DEFAULT: Workload =
    Workload { per_second: 10.0, has_consumer: true, is_bulk: false, commit_delay_ms: 0, max_kb_per_message: None };

const WORKLOADS: [Workload; 7] = [
    Workload { per_second: 1.0, ..DEFAULT },
    Workload { max_kb_per_message: Some(18.0), ..DEFAULT },
    Workload { has_consumer: false, ..DEFAULT },
    Workload { commit_delay_ms: 1000, ..DEFAULT },
    Workload { per_second: 100.0, ..DEFAULT },
    Workload { per_second: 100.0, is_bulk: true, ..DEFAULT },
    Workload { per_second: 100.0, commit_delay_ms: 1000, ..DEFAULT },
];

/// If there are several binaries, each is compared with the first.
pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let (dir, programs) = (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?, GatewayBinary::all()?);
    let mut bytes = Vec::new();
    for (column, program) in programs.iter().enumerate() {
        log_progress(&format!("wear: {} for {} s", program.file().display(), plan.wear_duration.as_secs()));
        program.compile_plugins()?;
        // The loads are light, and each process has its own counter, so they can run at the same time.
        let results = std::thread::scope(|scope| {
            let runs = WORKLOADS.iter().enumerate().map(|(row, workload)| {
                let data = dir.path().join(format!("{column}-{row}"));
                scope.spawn(move || workload.bytes_per_message(program, &data, plan.wear_duration))
            });
            let runs: Vec<_> = runs.collect();
            runs.into_iter().map(|run| run.join().map_err(|_| anyhow!("a load panicked"))?).collect::<Result<Vec<_>>>()
        });
        bytes.push(results?);
    }
    for (row, workload) in WORKLOADS.iter().enumerate() {
        for (column, program) in programs.iter().enumerate() {
            let (kb, first_kb) = (bytes[column][row] / 1e3, bytes[0][row] / 1e3);
            let terabytes = kb * workload.per_second * SECONDS_PER_YEAR / 1e9;
            report.add(Row {
                name: format!("disk writes, {} {}", workload.name(), program.name).trim_end().to_owned(),
                measured: format!("{kb:.1} KB per message, {terabytes:.2} TB per year"),
                baseline: if column > 0 { format!("{} {first_kb:.1} KB", programs[0].name) } else { String::new() },
                ratios: (column > 0).then_some(kb / first_kb).into_iter().collect(),
                target: workload.max_kb_per_message.map(|max| Target::at_most(kb, max, " KB")),
            });
        }
    }
    Ok(())
}

impl Workload {
    fn name(&self) -> String {
        let consumer = if self.has_consumer { "" } else { ", no consumer" };
        let delay =
            if self.commit_delay_ms > 0 { format!(", delay {} ms", self.commit_delay_ms) } else { String::new() };
        let bulk = if self.is_bulk { format!(", {DEVICES} per request") } else { String::new() };
        format!("{}/s{bulk}{consumer}{delay}", self.per_second)
    }

    /// Counts until the gateway has stopped, when all messages are acknowledged and in the database file.
    fn bytes_per_message(&self, program: &GatewayBinary, data: &Path, time: Duration) -> Result<f64> {
        let delay = self.commit_delay_ms.to_string();
        // Precompile the plugins, or the code that the gateway compiles during the run would count too.
        let variables = [
            program.compile_plugins()?,
            ("TIDEGATE_MQTT__ADDR", "off"),
            ("TIDEGATE_STORE__MAX_COMMIT_DELAY_MS", &delay),
        ];
        let gateway = Gateway::start_program(program, data, &variables)?;
        let scenario = Scenario::set_up(gateway.http, DEVICES, None)?;
        let sent = Arc::new(SendTimes::new());
        let connect = || BackgroundConsumer::connect(gateway.http, &scenario.token, sent.clone());
        let consumer = self.has_consumer.then(connect).transpose()?;
        std::thread::sleep(WARM_UP);
        let timestamp = now();
        let request = |source: &String| RequestTemplate::single(source, TYPES[0], &timestamp, "PERSISTENT");
        let requests = if self.is_bulk {
            [RequestTemplate::numbered(&scenario.devices, "PERSISTENT")].into()
        } else {
            scenario.devices.iter().map(request).collect()
        };
        let messages = (self.per_second * time.as_secs_f64()) as u64;
        let load = Load {
            to: gateway.http,
            requests: &requests,
            sent: &sent,
            // Enough for the requests that wait for a delayed commit.
            in_flight: 2 * self.per_second as usize,
            max_messages: messages,
            per_second: Some(self.per_second),
            duration: time + DRAIN_TIMEOUT,
        };
        let before = gateway.process.written_bytes()?;
        let created = load.run()?.created;
        ensure!(created == messages, "{created} of {messages} measurements were posted in time");
        if let Some(consumer) = consumer {
            consumer.take(messages, DRAIN_TIMEOUT)?;
        }
        Ok((gateway.stop_and_count_written_bytes()? - before) as f64 / messages as f64)
    }
}
