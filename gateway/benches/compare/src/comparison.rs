//! Compares the throughput of Tidegate and other brokers in interleaved rounds, and formats the results as Markdown.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::executables::data_dir;
use crate::gateway::DEFAULT_BINARY;
use crate::jetstream::{FlushPolicy, JetStream};
use crate::page::{NOT_MEASURED, table};
use crate::peer::{self, Peer};
use crate::process::MemoryUsage;
use crate::report::{NOT_MET, format_ratios, log_progress};
use crate::requests::{SendTimes, type_filter};
use crate::stats::median;
use crate::system::{RoundResult, Setup, System, run_round};
use crate::tidegate_http::TidegateHttp;
use crate::tidegate_mqtt::{self, PERSISTENT_TOPIC, TRANSIENT_TOPIC};
use crate::{Failures, mqtt_brokers};

/// Pairs of the number of consumers and the number of rounds. One consumer gets more rounds, because the systems are
/// closest there. `docs/benchmarks.md` states these numbers and [`ROUND_DURATION`].
const CASES: [(usize, usize); 3] = [(1, 7), (4, 3), (16, 3)];
const ROUND_DURATION: Duration = Duration::from_secs(2);
const QUICK_ROUND_DURATION: Duration = Duration::from_millis(300);

/// A server in one configuration.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum SystemKind {
    MqttTransient,
    MqttPersistent,
    Http,
    HttpBatched,
    HttpFiltered,
    OrdinaryTopic,
    Nats,
    NatsSyncAlways,
    Mosquitto,
    Rumqttd,
}

use SystemKind::{
    Http, HttpBatched, HttpFiltered, Mosquitto, MqttPersistent, MqttTransient, Nats, NatsSyncAlways, OrdinaryTopic,
    Rumqttd,
};

pub(crate) const PUBLISHED_SYSTEMS: [SystemKind; 8] =
    [MqttTransient, MqttPersistent, Http, HttpBatched, Nats, NatsSyncAlways, Mosquitto, Rumqttd];
pub(crate) const ALL_SYSTEMS: [SystemKind; 9] =
    [MqttTransient, MqttPersistent, Http, HttpBatched, HttpFiltered, Nats, NatsSyncAlways, Mosquitto, Rumqttd];
/// The systems that are compared on an ordinary topic.
pub(crate) const TOPIC_SYSTEMS: [SystemKind; 3] = [OrdinaryTopic, Mosquitto, Rumqttd];

/// The pairs whose rates are divided, with the minimum ratio for each of [`CASES`] if there is a target.
const RATIOS: [(SystemKind, SystemKind, Option<[f64; 3]>); 11] = [
    (MqttTransient, Nats, Some([1.0, 1.5, 3.0])),
    (MqttTransient, NatsSyncAlways, None),
    (MqttTransient, Mosquitto, Some([2.0, 3.0, 5.0])),
    (MqttTransient, Rumqttd, None),
    (MqttPersistent, Nats, None),
    (Http, Nats, Some([1.0, 1.5, 3.0])),
    (Http, Mosquitto, Some([1.0; 3])),
    (HttpBatched, Nats, Some([1.0, 1.5, 3.0])),
    (HttpBatched, Mosquitto, Some([1.0; 3])),
    (OrdinaryTopic, Mosquitto, Some([2.0, 4.5, 8.0])),
    (OrdinaryTopic, Rumqttd, Some([1.0; 3])),
];

impl SystemKind {
    fn name(self) -> &'static str {
        match self {
            MqttTransient => "Tidegate MQTT TRANSIENT",
            MqttPersistent => "Tidegate MQTT PERSISTENT",
            Http => "Tidegate HTTP",
            HttpBatched => "Tidegate HTTP, 16 per request",
            HttpFiltered => "Tidegate HTTP with a typeFilter",
            OrdinaryTopic => "Tidegate",
            Nats => "NATS JetStream",
            NatsSyncAlways => "NATS JetStream, sync always",
            Mosquitto => "Mosquitto",
            Rumqttd => "rumqttd",
        }
    }

    fn peer(self) -> Option<&'static Peer> {
        match self {
            MqttTransient | MqttPersistent | Http | HttpBatched | HttpFiltered | OrdinaryTopic => None,
            Nats | NatsSyncAlways => Some(&peer::NATS),
            Mosquitto => Some(&peer::MOSQUITTO),
            Rumqttd => Some(&peer::RUMQTTD),
        }
    }

    fn start(self, setup: &Setup<'_>) -> Result<Box<dyn System>> {
        Ok(match self {
            MqttTransient => Box::new(tidegate_mqtt::start(setup, TRANSIENT_TOPIC)?),
            MqttPersistent => Box::new(tidegate_mqtt::start(setup, PERSISTENT_TOPIC)?),
            Http => Box::new(TidegateHttp::start(setup, 1, None)?),
            HttpBatched => Box::new(TidegateHttp::start(setup, 16, None)?),
            HttpFiltered => Box::new(TidegateHttp::start(setup, 1, Some(&type_filter()))?),
            OrdinaryTopic => Box::new(mqtt_brokers::start_tidegate(&DEFAULT_BINARY, setup)?),
            Nats => Box::new(JetStream::start(setup, FlushPolicy::Default)?),
            NatsSyncAlways => Box::new(JetStream::start(setup, FlushPolicy::Always)?),
            Mosquitto => Box::new(mqtt_brokers::start_mosquitto(setup)?),
            Rumqttd => Box::new(mqtt_brokers::start_rumqttd(setup)?),
        })
    }
}

/// A system that can be started.
pub(crate) struct InstalledSystem {
    kind: SystemKind,
    /// The name, with the version for a peer.
    label: String,
}

/// Returns the systems that are installed, and records a failure for each of the others.
pub(crate) fn installed(kinds: &[SystemKind], failures: &mut Failures) -> Vec<InstalledSystem> {
    let check = |&kind: &SystemKind| {
        let label = match kind.peer() {
            Some(peer) => format!("{} ({})", kind.name(), failures.check(kind.name(), peer.version())?),
            None => kind.name().to_owned(),
        };
        Some(InstalledSystem { kind, label })
    };
    kinds.iter().filter_map(check).collect()
}

/// All rounds of one system with one number of consumers.
struct SystemResult {
    kind: SystemKind,
    consumers: usize,
    rounds: Vec<RoundResult>,
    /// The server's memory after the last round.
    memory: MemoryUsage,
}

impl SystemResult {
    fn median(&self, value: fn(&RoundResult) -> f64) -> f64 {
        median(self.rounds.iter().map(value))
    }

    /// The cells for [`COST_COLUMNS`].
    fn costs(&self) -> [String; 3] {
        [
            format!("{:.1} ms", self.median(|round| round.p99)),
            format!("{:.1} / {:.1} µs", self.median(|round| round.server_cpu), self.median(|round| round.client_cpu)),
            format!("{:.0} + {:.0} MB", self.memory.anonymous, self.memory.resident - self.memory.anonymous),
        ]
    }
}

const COST_COLUMNS: [&str; 3] = ["p99", "CPU, server / clients", "memory, anonymous + file-backed"];

/// The results of all systems. A system that failed has no result for that number of consumers.
pub(crate) struct Comparison<'a> {
    systems: &'a [InstalledSystem],
    results: Vec<SystemResult>,
}

impl<'a> Comparison<'a> {
    pub(crate) fn measure(systems: &'a [InstalledSystem], quick: bool, failures: &mut Failures) -> Self {
        let mut results = Vec::new();
        for (consumers, rounds) in CASES {
            let (rounds, duration) = if quick { (1, QUICK_ROUND_DURATION) } else { (rounds, ROUND_DURATION) };
            let outcome = measure_case(systems, consumers, rounds, duration, failures);
            results.extend(failures.check("brokers", outcome).into_iter().flatten());
        }
        Self { systems, results }
    }

    fn result(&self, kind: SystemKind, consumers: usize) -> Option<&SystemResult> {
        self.results.iter().find(|result| result.kind == kind && result.consumers == consumers)
    }

    /// Two tables: the rates with the costs for one consumer, and the ratios of the rates.
    pub(crate) fn summary(&self) -> String {
        let rates = self.systems.iter().map(|system| {
            let results = CASES.map(|(consumers, _)| self.result(system.kind, consumers));
            let rates = results.map(|result| {
                result.map_or(NOT_MEASURED.to_owned(), |result| format!("{:.0}/s", result.median(|round| round.rate)))
            });
            let costs = results[0].map(SystemResult::costs).unwrap_or_default();
            [&[system.label.clone()][..], &rates, &costs].concat()
        });
        let is_compared = |kind: SystemKind| self.systems.iter().any(|system| system.kind == kind);
        let ratios = RATIOS.into_iter().filter(|(ours, ..)| is_compared(*ours)).map(|(ours, peer, targets)| {
            let cells = CASES.iter().enumerate().map(|(index, (consumers, _))| {
                let target = targets.map(|targets| targets[index]);
                self.ratio(ours, peer, *consumers, target).unwrap_or(NOT_MEASURED.to_owned())
            });
            [ours.name().to_owned(), peer.name().to_owned()].into_iter().chain(cells).collect()
        });
        let cases = ["1 consumer", "4 consumers", "16 consumers"];
        let rates = table(&[&["system"][..], &cases, &COST_COLUMNS].concat(), rates);
        format!("{rates}\n{}", table(&[&["rate of", "divided by"][..], &cases].concat(), ratios))
    }

    /// A table of the costs for every number of consumers.
    pub(crate) fn details(&self) -> String {
        let rows = self.results.iter().map(|result| {
            [&[result.consumers.to_string(), result.kind.name().to_owned()][..], &result.costs()].concat()
        });
        table(&[&["consumers", "system"][..], &COST_COLUMNS].concat(), rows)
    }

    fn ratio(&self, ours: SystemKind, peer: SystemKind, consumers: usize, target: Option<f64>) -> Option<String> {
        let rounds = self.result(ours, consumers)?.rounds.iter().zip(&self.result(peer, consumers)?.rounds);
        let ratios: Vec<f64> = rounds.map(|(ours, peer)| ours.rate / peer.rate).collect();
        let text = format_ratios(&ratios);
        let Some(target) = target else { return Some(text) };
        Some(format!("{text}; >= {target}: {}", if median(ratios) >= target { "met" } else { NOT_MET }))
    }
}

/// Measures all systems with one number of consumers. A system that fails is stopped, and the others continue.
fn measure_case(
    systems: &[InstalledSystem],
    consumers: usize,
    rounds: usize,
    duration: Duration,
    failures: &mut Failures,
) -> Result<Vec<SystemResult>> {
    let dir = data_dir()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let sent = Arc::new(SendTimes::new());
    let label = |kind: SystemKind| format!("{}, consumers: {consumers}", kind.name());
    let mut running = Vec::new();
    for (number, &InstalledSystem { kind, .. }) in systems.iter().enumerate() {
        log_progress(&format!("brokers: starting {}", label(kind)));
        let dir = dir.path().join(number.to_string());
        let setup = Setup { dir: &dir, consumers, sent: &sent, runtime: runtime.handle() };
        let warm_up = |system: Box<dyn System>| run_round(&*system, &sent, duration / 2).map(|_| system);
        let system = failures.check(&label(kind), kind.start(&setup).and_then(warm_up));
        running.extend(system.map(|system| (kind, system, Vec::new())));
    }
    for round in 1..=rounds {
        log_progress(&format!("brokers: round {round} of {rounds}, consumers: {consumers}"));
        running.retain_mut(|(kind, system, results)| {
            let Some(result) = failures.check(&label(*kind), run_round(&**system, &sent, duration)) else {
                return false;
            };
            log_progress(&format!("  {}: {result}", kind.name()));
            results.push(result);
            true
        });
        // Rotate the order, so that no system always runs first.
        let shift = running.len().min(1);
        running.rotate_left(shift);
    }
    let results = running.into_iter().filter_map(|(kind, system, rounds)| {
        Some(SystemResult { kind, consumers, rounds, memory: failures.check(&label(kind), system.server().memory())? })
    });
    Ok(results.collect())
}
