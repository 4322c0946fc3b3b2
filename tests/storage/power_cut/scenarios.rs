//! The scenarios that the gateway runs before the power fails.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use serde_json::json;

use super::history::Phase::{Checkpoint, ChunkDeletion, Load, Merge, Redelivery, Seal, Start, Stop, Sweep};
use super::history::{History, Phase};
use super::machine::{DATA, Machine, directories};
use super::promises::{DECODING, LIVE, MESSAGES, PROMISES, Promise, REFILL, RULES, SEALING, UPGRADE, live, messages};
use super::recorder::Recorder;
use super::strace::Flushes;
use super::{paths, sealing_commits};
use crate::harness::SeededRng;

pub(super) struct Scenario {
    pub(super) name: &'static str,
    script: Script,
    pub(super) promises: &'static [Promise],
    /// The phases that random cuts fall into, in rotation.
    pub(super) cut_in: &'static [Phase],
    /// The configuration for the recording and for the start after the cut.
    pub(super) config: &'static str,
    pub(super) login_file: bool,
    /// The cut garbles a page that is being written.
    pub(super) garble: bool,
    /// Data that was confirmed within this time before the cut may be lost.
    pub(super) grace_ms: u64,
}

#[derive(Clone, Copy)]
enum Script {
    /// This many rounds of load on an installed gateway.
    Steady(u64),
    /// Load that lasts several seconds.
    Paced,
    /// A first start on a disk that has only these directories.
    FirstStart(&'static [&'static str]),
    /// An upgrade from the database whose newest migration has this number.
    Upgrade(i64),
    /// A flush fails, and the gateway is killed in the degraded mode and restarted.
    FailedFlush,
    /// Like [`Script::FailedFlush`], but the gateway is stopped, and so writes the pages in its memory back.
    FailedFlushAndStop,
    /// The gateway is killed between writing a commit and flushing it, and is restarted.
    Killed,
    /// One workload at a time on a slow disk, so that no commit of another workload hides a missing one.
    FastPaths,
    /// Like [`Script::FailedFlush`], when a subscriber has received a message that is not yet stored.
    FailedAfterDelivery,
}

const STEADY: Scenario = Scenario {
    name: "steady",
    script: Script::Steady(40),
    promises: PROMISES,
    cut_in: &[Checkpoint, Load, Checkpoint, Stop, Load],
    config: "",
    login_file: false,
    garble: false,
    grace_ms: 0,
};
const STARTING: Scenario = Scenario { cut_in: &[Start, Start, Start, Load], ..STEADY };
const RESTARTING: Scenario = Scenario { cut_in: &[Start, Load], ..STEADY };

pub(super) static SCENARIOS: [Scenario; 16] = [
    STEADY,
    Scenario { name: "garbled-block", garble: true, cut_in: &[Load, Load, Checkpoint], ..STEADY },
    Scenario {
        name: "durability-second",
        script: Script::Paced,
        cut_in: &[Load],
        config: "[store]\ndurability = 'second'",
        // One second, plus a flush on a busy machine.
        grace_ms: 3000,
        ..STEADY
    },
    Scenario { name: "first-start-new-directory", script: Script::FirstStart(&[]), ..STARTING },
    Scenario { name: "first-start-empty-directory", script: Script::FirstStart(&[DATA]), ..STARTING },
    Scenario {
        name: "first-start-login-file",
        script: Script::FirstStart(&[DATA, "etc"]),
        login_file: true,
        ..STARTING
    },
    Scenario {
        name: "upgrade-0012",
        script: Script::Upgrade(12),
        config: "[store]\nbackup_before_upgrade = true",
        ..STARTING
    },
    Scenario { name: "upgrade-0020", script: Script::Upgrade(20), ..STARTING },
    Scenario { name: "failed-flush", script: Script::FailedFlush, ..RESTARTING },
    Scenario { name: "write-back", script: Script::FailedFlushAndStop, cut_in: &[Stop, Start, Load], ..RESTARTING },
    Scenario { name: "killed", script: Script::Killed, ..RESTARTING },
    Scenario { name: "fast-paths", script: Script::FastPaths, promises: &[LIVE, DECODING], cut_in: &[Load], ..STEADY },
    Scenario { name: "failed-after-delivery", script: Script::FailedAfterDelivery, promises: &[LIVE], ..RESTARTING },
    Scenario { name: "refill", script: Script::Steady(16), promises: &[REFILL], cut_in: &[Load], ..STEADY },
    Scenario { name: "rules", promises: &[RULES], cut_in: &[Load], ..STEADY },
    Scenario {
        name: "sealing",
        script: Script::Steady(2),
        promises: &[SEALING],
        cut_in: &[Seal, Sweep, Merge, ChunkDeletion, Checkpoint, Load],
        ..STEADY
    },
];

/// The model ignores the flushes of these scenarios, so every promise must find a loss.
pub(super) static CONTROLS: [Scenario; 2] = [
    Scenario { name: "control: flushes ignored", script: Script::Steady(10), ..STEADY },
    Scenario { name: "control: flushes of sealing ignored", script: Script::Steady(1), promises: &[SEALING], ..STEADY },
];

/// Enough rounds for each workload to perform all its operations, and too few for a checkpoint, which would hide a
/// missing flush.
const FEW_ROUNDS: u64 = 5;

impl Scenario {
    pub(super) fn has_degraded_run(&self) -> bool {
        matches!(self.script, Script::FailedFlush | Script::FailedFlushAndStop | Script::FailedAfterDelivery)
    }

    pub(super) async fn record(&self, machine: &Machine, rng: &mut SeededRng) -> History {
        let image = match self.script {
            Script::FirstStart(existing) => directories(existing),
            Script::Upgrade(format) => machine.installed_earlier(format).await,
            _ => machine.installed(),
        };
        let mut recorder = Recorder::new(machine, self, &image);
        if let Script::Upgrade(format) = self.script {
            recorder.assume(&UPGRADE, json!({"format": format, "copy": self.config.contains("backup_before_upgrade")}));
        }
        recorder.start(if matches!(self.script, Script::FastPaths) { Flushes::SdCard } else { Flushes::Slow }).await;
        let mut paths = BTreeMap::new();
        match self.script {
            Script::FirstStart(_) | Script::Upgrade(_) => {
                // If this start has created the data directory, it still lacks the plugins that the workloads use.
                machine.link_compiled_plugins();
                recorder.begin(Load);
                recorder.prepare().await;
                recorder.load(FEW_ROUNDS).await;
            }
            Script::Steady(rounds) => {
                recorder.prepare().await;
                recorder.end_setup();
                recorder.begin(Load);
                recorder.load(rounds).await;
            }
            Script::Paced => {
                // Stop cleanly, so that a cut cannot lose the setup.
                recorder.prepare().await;
                recorder.stop().await;
                recorder.start(Flushes::Slow).await;
                recorder.end_setup();
                // A phase of its own gets a cut at its end, when the first ids of this process are still unflushed.
                recorder.begin(Load);
                recorder.load(1).await;
                recorder.begin(Load);
                for _ in 0..12 {
                    tokio::time::sleep(Duration::from_millis(350)).await;
                    recorder.load(2).await;
                }
            }
            Script::FastPaths => {
                recorder.prepare().await;
                recorder.end_setup();
                paths = paths::take_all(&mut recorder).await;
            }
            Script::FailedFlush | Script::FailedFlushAndStop | Script::Killed | Script::FailedAfterDelivery => {
                recorder.prepare().await;
                recorder.stop().await;
                self.crash(&mut recorder, rng).await;
                recorder.start(Flushes::Slow).await;
                if self.promises.iter().any(|promise| promise.name == MESSAGES.name) {
                    recorder.begin(Redelivery);
                    messages::receive_backlog(&recorder.workload(&MESSAGES, 0..0)).await.unwrap();
                }
                recorder.begin(Load);
                recorder.load(FEW_ROUNDS).await;
            }
        }
        recorder.stop().await;
        let mut history = History { paths, ..recorder.finish() };
        if self.cut_in.contains(&Seal) {
            history.sealing_commits = sealing_commits::find(&history, &machine.path("inspected"));
        }
        history
    }

    /// Runs a gateway under load until a flush fails or kills it, and then ends it.
    async fn crash(&self, recorder: &mut Recorder<'_>, rng: &mut SeededRng) {
        // More flushes than any thread makes during a start, so the chosen flush belongs to a commit.
        let flush = 25 + rng.below(15);
        let is_killed = matches!(self.script, Script::Killed);
        recorder.start(if is_killed { Flushes::KillAt(flush) } else { Flushes::FailAt(flush) }).await;
        if matches!(self.script, Script::FailedAfterDelivery) {
            let until_failure = Promise { run: |load| Box::pin(live::run_until_a_commit_fails(load)), ..LIVE };
            recorder.try_load(&[until_failure], flush).await.unwrap();
        } else {
            // With only that workload, the unflushed commit has a message, which the next process then delivers.
            let loaded = recorder.try_load(if is_killed { &[MESSAGES] } else { PROMISES }, 1000).await;
            assert!(loaded.is_err(), "the gateway survived flush {flush}");
        }
        if matches!(self.script, Script::FailedFlushAndStop) {
            recorder.end_setup();
            return recorder.stop().await;
        }
        if !is_killed {
            recorder.kill();
        }
        let status = recorder.wait_for_exit().await;
        assert_eq!(status.signal(), Some(libc::SIGKILL), "the gateway ended with {status}");
        recorder.end_setup();
    }
}
