//! A seeded simulation of bad nights, which checks that equipment ends in a safe state.
//!
//! The [`RuleEngine`](super::RuleEngine), the lifecycle of commands, the translation of their results, the rule for the
//! time of a reading and the course of a store's outage are the real ones. The runtime around them, the store, the clock and the devices are models; keep
//! `gateway.rs`, `live_rules.rs` and `outbox.rs` in step with the code that they mirror. `scenario.rs` injects the
//! faults, and `oracle/` has the invariants with their exceptions.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `SIMULATION_SEED` | The first seed. The default is 0. |
//! | `SIMULATION_RUNS` | The number of seeds. Use 1 to repeat a failure. |
//! | `SIMULATION_SECONDS` | Runs for this long instead, and prints its progress if the test has `--nocapture`. |

#![allow(clippy::unwrap_used, clippy::print_stderr, reason = "tests")]

mod circuit;
mod clock;
mod device;
mod gateway;
mod journal;
mod live_rules;
mod oracle;
mod outbox;
mod random;
mod scenario;
mod sensor;
mod sensor_quality;
mod site;
mod store;
mod world;

use std::time::{Duration, Instant};

use self::journal::Coverage;

const DEFAULT_RUNS: u64 = 60;
/// Nights that once broke an invariant. A change to the models' use of random numbers makes them other nights.
const HARD_NIGHTS: [u64; 16] = [
    450_412, 490_664, 493_379, 498_052, 504_203, 521_509, 555_557, 556_304, 565_963, 598_115, 600_290, 606_269,
    615_108, 831_220, 847_656, 887_172,
];
/// The hard nights choose among this many faults, so that a further fault does not change them.
const HARD_NIGHTS_FAULTS: usize = 21;
/// Like the hard nights, but with edits of the kind.
const HARD_NIGHTS_WITH_EDITS_FAULTS: usize = 23;
const HARD_NIGHTS_WITH_EDITS: [u64; 14] = [
    92, 1_918, 3_508, 14_836, 19_484, 24_216, 29_371, 110_083, 125_799, 135_140, 166_409, 181_934, 1_004_013, 1_016_133,
];
/// Likewise, with sensors that go offline, die or change their unit.
const HARD_NIGHTS_WITH_SENSORS_FAULTS: usize = 26;
const HARD_NIGHTS_WITH_SENSORS: [u64; 5] = [7_000_250, 30_003_243, 40_003_555, 42_007_754, 50_020_015];
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
/// What a run must have exercised, besides each fault.
const REQUIRED: [&str; 20] = [
    "ordinary night",
    "night that skips an hour",
    "night that repeats an hour",
    "boot with a saved time",
    "live reading",
    "reading from a backlog",
    "reading with a corrected time",
    "failed step",
    "refused command",
    "rate_limit",
    "timer_limit",
    "missed_time",
    "check: the safe state is reached in time",
    "check: an unsafe device is announced",
    "check: a lost sensor is announced",
    "check: a stale value has a cause",
    "check: a press is the first, and in time",
    "check: a misdated reading is the first with its error",
    "check: a change by hand is watched",
    "check: a rule may undo a person's change",
];

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a whole number")))
}

#[test]
fn equipment_ends_in_a_safe_state() {
    let first_seed = setting("SIMULATION_SEED").unwrap_or(0);
    let duration = setting("SIMULATION_SECONDS").map(Duration::from_secs);
    let max_runs = setting("SIMULATION_RUNS").unwrap_or(if duration.is_some() { u64::MAX } else { DEFAULT_RUNS });
    let start = Instant::now();
    let mut next_progress = PROGRESS_INTERVAL;
    let mut coverage = Coverage::default();
    let mut runs = 0;
    while runs < max_runs && duration.is_none_or(|duration| start.elapsed() < duration) {
        if let Err(failure) = scenario::run(first_seed + runs, scenario::ALL_FAULTS, &mut coverage) {
            panic!("{failure}");
        }
        runs += 1;
        if start.elapsed() >= next_progress {
            eprintln!("{runs} nights in {} s", start.elapsed().as_secs());
            next_progress += PROGRESS_INTERVAL;
        }
    }
    eprintln!("{runs} nights from seed {first_seed} have kept all invariants: {:#?}", coverage.0);
    if runs >= DEFAULT_RUNS {
        let missing: Vec<_> =
            scenario::fault_names().chain(REQUIRED).filter(|name| !coverage.0.contains_key(name)).collect();
        assert!(missing.is_empty(), "the simulation has not exercised {missing:?}");
    }
}

#[test]
fn hard_nights_keep_the_invariants() {
    let nights = HARD_NIGHTS.map(|seed| (seed, HARD_NIGHTS_FAULTS)).into_iter();
    let nights = nights.chain(HARD_NIGHTS_WITH_EDITS.map(|seed| (seed, HARD_NIGHTS_WITH_EDITS_FAULTS)));
    let nights = nights.chain(HARD_NIGHTS_WITH_SENSORS.map(|seed| (seed, HARD_NIGHTS_WITH_SENSORS_FAULTS)));
    let failures: Vec<_> =
        nights.filter_map(|(seed, faults)| scenario::run(seed, faults, &mut Coverage::default()).err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
