//! Simulated power cuts: everything that the gateway has confirmed must survive one. See
//! `tests/storage/power_cut/README.md`.
//!
//! A scenario runs the real process under strace while the workloads of all promises use it. The result is a history of
//! disk operations and confirmations. For each cut in that history, the disk model builds an image, the real gateway
//! starts on it, and each promise checks what had been confirmed before the cut.
#![cfg(target_os = "linux")]

mod client;
mod cuts;
mod disk;
mod history;
mod machine;
mod paths;
mod promises;
mod recorder;
mod scenarios;
mod sealing_commits;
mod strace;
mod verify;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Instant;
use std::{env, fs, thread};

use self::cuts::Cut;
use self::disk::{Disk, Image};
use self::history::{Event, History, PathCounts, Phase};
use self::machine::{Machine, write_image};
use self::scenarios::{CONTROLS, SCENARIOS, Scenario};
use self::verify::{Outcome, verify};
use crate::harness::{SeededRng, binary};

const SEED: &str = "POWER_CUT_SEED";
const DEFAULT_CUTS: usize = 100;
/// A longer run records each scenario several times, since threads interleave differently each time.
const MAX_CUTS_PER_RECORDING: usize = 25;
const DEFAULT_WORKERS: usize = 2;

fn number_from_env(name: &str, default: usize) -> usize {
    env::var(name).map_or(default, |number| number.parse().expect(name))
}

/// One recording of a scenario, and the cuts in it.
struct Job {
    scenario: &'static Scenario,
    cuts: usize,
    rng: SeededRng,
}

/// Spreads the cuts evenly over the selected scenarios.
fn plan(mut rng: SeededRng) -> Vec<Job> {
    let total = number_from_env("POWER_CUT_COUNT", DEFAULT_CUTS);
    let prefix = env::var("POWER_CUT_SCENARIO").unwrap_or_default();
    let selected: Vec<_> = SCENARIOS.iter().filter(|scenario| scenario.name.starts_with(&prefix)).collect();
    assert!(!selected.is_empty(), "POWER_CUT_SCENARIO matches none of {:?}", SCENARIOS.each_ref().map(|it| it.name));
    let share = |total: usize, parts: usize, index: usize| (total + index) / parts;
    let mut jobs: Vec<_> = CONTROLS.iter().map(|scenario| Job { scenario, cuts: 1, rng: rng.split() }).collect();
    for (index, scenario) in selected.iter().enumerate() {
        let cuts = share(total, selected.len(), index);
        let recordings = cuts.div_ceil(MAX_CUTS_PER_RECORDING);
        let job = |index| Job { scenario, cuts: share(cuts, recordings, index), rng: rng.split() };
        jobs.extend((0..recordings).map(job));
    }
    jobs
}

#[derive(Default)]
struct Totals {
    images: usize,
    in_start: usize,
    in_checkpoint: usize,
    checked: usize,
    lost: usize,
    failed_images: usize,
}

impl Totals {
    fn add(&mut self, cut: &Cut, outcome: &Outcome) {
        self.images += 1;
        self.in_start += usize::from(cut.phase == Phase::Start);
        self.in_checkpoint += usize::from(cut.phase == Phase::Checkpoint);
        self.checked += outcome.checked;
        self.lost += outcome.lost.values().sum::<usize>();
        self.failed_images += usize::from(!outcome.problems.is_empty());
    }
}

#[derive(Default)]
struct Summary {
    scenarios: BTreeMap<&'static str, Totals>,
    /// Excludes the control scenarios.
    total: Totals,
    paths: BTreeMap<String, PathCounts>,
    /// The cuts inside each kind of commit that changes sealed history.
    sealing_cuts: BTreeMap<Phase, usize>,
}

impl Summary {
    fn print(&self) {
        report("| scenario | images | in a start | in a checkpoint | confirmations checked | lost | failed images |");
        report("|---|---|---|---|---|---|---|");
        let row = |name: &'static str| Some((name, self.scenarios.get(name)?));
        let rows = SCENARIOS.iter().filter_map(|scenario| row(scenario.name));
        let controls = CONTROLS.iter().filter_map(|scenario| row(scenario.name));
        for (name, totals) in rows.chain([("total", &self.total)]).chain(controls) {
            let Totals { images, in_start, in_checkpoint, checked, lost, failed_images } = totals;
            report(&format!(
                "| {name} | {images} | {in_start} | {in_checkpoint} | {checked} | {lost} | {failed_images} |"
            ));
        }
        for (kind, PathCounts { fast, queued }) in &self.paths {
            report(&format!("fast-paths, {kind}: {fast} bypassed the queue on disk, {queued} fell back to it"));
        }
        for (phase, cuts) in &self.sealing_cuts {
            report(&format!("sealing, cuts in a commit of the kind {phase:?}: {cuts}"));
        }
    }
}

/// Writes past the output capture of the test runner, so that a long run shows its progress.
fn report(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// Applies operations to the disk. For the control, flushes have no effect.
fn advance(disk: &mut Disk, events: &[Event], ignore_flushes: bool) {
    for event in events {
        match event {
            Event::Disk(disk::Operation::FlushEnded { .. }) if ignore_flushes => {}
            Event::Disk(operation) => disk.apply(operation),
            _ => {}
        }
    }
}

async fn run_job(machine: &Machine, job: Job, summary: &Mutex<Summary>) {
    let Job { scenario, cuts, mut rng } = job;
    let started = Instant::now();
    let is_control = CONTROLS.iter().any(|control| control.name == scenario.name);
    let history = scenario.record(machine, &mut rng).await;
    let recording_seconds = started.elapsed().as_secs_f32();
    for (kind, counts) in &history.paths {
        summary.lock().unwrap().paths.entry(kind.clone()).or_default().add(*counts);
    }
    let (mut disk, mut position) = (Disk::new(&Image::new()), history.first_cut);
    advance(&mut disk, &history.events[..position], false);
    let mut failed = 0;
    for cut in cuts::choose(&history, scenario, cuts, &mut rng) {
        advance(&mut disk, &history.events[position..cut.position], is_control);
        position = cut.position;
        let image_rng = rng.split();
        let image = disk.after_cut(cut.damage, &mut image_rng.clone());
        let outcome = verify(machine, scenario, &image, &history.events[..position]).await;
        if is_control {
            // This proves that the check of each promise can fail.
            for name in scenario.promises.iter().map(|promise| promise.name) {
                assert!(outcome.lost.contains_key(name), "without flushes, {name} lost nothing: {outcome:#?}");
            }
        } else if !outcome.problems.is_empty() {
            report(&format!("FAILED: {}, {cut:?}\n  {}", scenario.name, outcome.problems.join("\n  ")));
            failed += 1;
            // A history has tens of megabytes, so only the first failure of a recording is kept.
            if failed == 1 {
                save_failed_cut(scenario, &history, &cut, &image, &outcome, image_rng.seed());
            }
        }
        let mut summary = summary.lock().unwrap();
        summary.scenarios.entry(scenario.name).or_default().add(&cut, &outcome);
        if !is_control {
            summary.total.add(&cut, &outcome);
        }
        if let Some(phase) = history.sealing_commits.get(&cut.position) {
            *summary.sealing_cuts.entry(*phase).or_default() += 1;
        }
    }
    let (done, seconds) = (summary.lock().unwrap().total.images, started.elapsed().as_secs_f32() - recording_seconds);
    report(&format!(
        "{done:5} images so far; {}: recorded in {recording_seconds:.1} s, {cuts} images in {seconds:.1} s",
        scenario.name
    ));
}

/// Saves a failed cut for [`replay`]. The seed alone cannot repeat it, because each recording is different.
fn save_failed_cut(scenario: &Scenario, history: &History, cut: &Cut, image: &Image, outcome: &Outcome, seed: u64) {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("power-cuts/{}-{seed}", scenario.name));
    write_image(&directory.join("image"), image);
    let saved = (scenario.name, cut, &history.events[..cut.position]);
    fs::write(directory.join("cut.json"), serde_json::to_vec(&saved).unwrap()).unwrap();
    fs::write(directory.join("gateway.log"), &outcome.log).unwrap();
    report(&format!(
        "  The image and the gateway's log are in {0}. To repeat this cut:\n  \
         TEST_BINARY={1} POWER_CUT_REPLAY={0} {SEED}={seed} cargo test --test e2e power_cut:: -- --ignored",
        directory.display(),
        binary(),
    ));
}

async fn replay(directory: PathBuf, mut rng: SeededRng) {
    let saved = fs::read(directory.join("cut.json")).expect("POWER_CUT_REPLAY");
    let (name, cut, events): (String, Cut, Vec<Event>) = serde_json::from_slice(&saved).unwrap();
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).unwrap();
    let mut disk = Disk::new(&Image::new());
    advance(&mut disk, &events, false);
    let image = disk.after_cut(cut.damage, &mut rng);
    assert!(image == machine::read_image(&directory.join("image")), "{SEED} is wrong, or the kept image was changed");
    let outcome = verify(&Machine::new().await, scenario, &image, &events).await;
    assert!(outcome.problems.is_empty(), "{name}, {cut:?}\n  {}\n{}", outcome.problems.join("\n  "), outcome.log);
}

#[test]
#[ignore = "needs programs that .ci/run installs"]
fn nothing_confirmed_is_lost() {
    let rng = SeededRng::new(SEED);
    if let Some(directory) = env::var_os("POWER_CUT_REPLAY") {
        return block_on(replay(directory.into(), rng));
    }
    report(&format!("{SEED}={}", rng.seed()));
    let (jobs, summary) = (Mutex::new(plan(rng).into_iter()), Mutex::default());
    let next_job = || jobs.lock().unwrap().next();
    let work = async || {
        let machine = Machine::new().await;
        while let Some(job) = next_job() {
            run_job(&machine, job, &summary).await;
        }
    };
    thread::scope(|scope| {
        for _ in 0..number_from_env("POWER_CUT_WORKERS", DEFAULT_WORKERS) {
            scope.spawn(|| block_on(work()));
        }
    });
    let summary = summary.into_inner().unwrap();
    summary.print();
    assert_eq!(summary.total.failed_images, 0, "some images failed; see FAILED above");
    if summary.scenarios.contains_key("sealing") && summary.total.images >= DEFAULT_CUTS {
        let kinds: Vec<_> = summary.sealing_cuts.into_keys().collect();
        assert_eq!(
            kinds,
            [Phase::Seal, Phase::Sweep, Phase::Merge, Phase::ChunkDeletion],
            "a kind of commit got no cut"
        );
    }
}
