//! Runs gateways under strace, and merges their system calls with what the clients observe.
//!
//! No clock is involved. strace writes a call to the trace before the calling thread continues. So the length of the
//! trace when a client receives a confirmation covers every call that the confirmation waited for.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Instant;

use anyhow::{Context as _, Result};
use futures_util::future::join_all;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::{Client, catch_panic};
use super::disk::{Disk, Image, Operation};
use super::history::{Event, History, Phase};
use super::machine::{DATA, Machine, find_password, read_image, write_image};
use super::promises::Promise;
use super::scenarios::Scenario;
use super::strace::{self, Flushes, is_shared_memory};
use crate::harness::{ChildProcess, PASSWORD, binary};

/// A gateway under strace.
struct Process {
    strace: ChildProcess,
    trace: PathBuf,
    /// What the clients have observed, each with the length of the trace at that moment.
    observed: RefCell<Vec<(u64, Event)>>,
}

impl Process {
    fn trace_length(&self) -> u64 {
        fs::metadata(&self.trace).unwrap().len()
    }

    fn observe(&self, event: Event) {
        self.observed.borrow_mut().push((self.trace_length(), event));
    }

    /// Signals the gateway, whose process id begins the trace. strace ends when the gateway has ended.
    fn signal(&mut self, signal: Signal) -> Option<()> {
        let first_line = BufReader::new(File::open(&self.trace).ok()?).lines().next()?.ok()?;
        let id = Pid::from_raw(first_line.split(' ').next()?.parse().ok()?);
        self.strace.exit_status().is_none().then(|| kill(id, signal).ok())?
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Killing strace alone would leave the gateway running.
        self.signal(Signal::SIGKILL);
    }
}

/// The context for a promise's workload.
pub(super) struct Workload<'a> {
    pub(super) client: Client<'a>,
    /// What the promise's `prepare` returned.
    pub(super) setup: &'a Value,
    /// One number for each round. No number is used twice in a recording.
    pub(super) rounds: Range<u64>,
    promise: &'static str,
    recorder: &'a Recorder<'a>,
}

impl Workload<'_> {
    /// Records a confirmation. Call it as soon as the confirmation has arrived.
    pub(super) fn confirm(&self, fact: impl Serialize) {
        let (promise, fact) = (self.promise.to_owned(), serde_json::to_value(fact).unwrap());
        let time_ms = self.recorder.started.elapsed().as_millis() as u64;
        self.recorder.process().observe(Event::Confirmed { promise, fact, time_ms });
        self.recorder.sample_wal_index();
    }

    /// What this promise has recorded so far, oldest first.
    pub(super) fn facts<Fact: DeserializeOwned>(&self) -> Vec<Fact> {
        let observed = self.recorder.process().observed.borrow();
        let events = self.recorder.events.iter().chain(observed.iter().map(|(_, event)| event));
        let own_fact = |event: &Event| match event {
            Event::Confirmed { promise, fact, .. } if promise == self.promise => Some(Fact::deserialize(fact).unwrap()),
            _ => None,
        };
        events.filter_map(own_fact).collect()
    }
}

pub(super) struct Recorder<'a> {
    machine: &'a Machine,
    scenario: &'a Scenario,
    started: Instant,
    /// The events of processes that have exited.
    events: Vec<Event>,
    /// The disk model after `events`.
    disk: Disk,
    process: Option<Process>,
    password: String,
    setups: BTreeMap<&'static str, Value>,
    next_round: u64,
    /// How many phases have begun, and how many of those only set the scenario up.
    phases: usize,
    setup_phases: usize,
}

impl<'a> Recorder<'a> {
    /// Begins with a disk on which all of `image` is durable.
    pub(super) fn new(machine: &'a Machine, scenario: &'a Scenario, image: &Image) -> Self {
        write_image(&machine.root(), image);
        if image.contains_key(&PathBuf::from(DATA)) {
            machine.link_compiled_plugins();
        }
        let image = read_image(&machine.root());
        let mut events: Vec<_> = operations_that_create(&image).into_iter().map(Event::Disk).collect();
        if image.keys().any(|path| path.ends_with("tidegate.db")) {
            events.push(Event::LoggedIn(PASSWORD.to_owned()));
        }
        Self {
            machine,
            scenario,
            started: Instant::now(),
            events,
            disk: Disk::new(&image),
            process: None,
            password: PASSWORD.to_owned(),
            setups: BTreeMap::new(),
            next_round: 1,
            phases: 0,
            setup_phases: 0,
        }
    }

    fn process(&self) -> &Process {
        self.process.as_ref().expect("a gateway runs")
    }

    pub(super) fn client(&self) -> Client<'a> {
        Client { gateway: &self.machine.gateway, password: self.password.clone() }
    }

    /// The kernel may write SQLite's mapped index to the disk at any time, and a start compares the header of that
    /// index with the log. strace cannot see the mapping, so the header is sampled and recorded as a write.
    fn sample_wal_index(&self) {
        const HEADER_BYTES: usize = 136;
        let (path, mut bytes) = (PathBuf::from(DATA).join("tidegate.db-shm"), vec![0; HEADER_BYTES]);
        let position = self.process().trace_length();
        let read = File::open(self.machine.root().join(&path)).and_then(|mut index| index.read_exact(&mut bytes));
        // If the gateway made a call meanwhile, the position of the sample is unknown.
        if read.is_ok() && self.process().trace_length() == position {
            self.process()
                .observed
                .borrow_mut()
                .push((position, Event::Disk(Operation::Write { path, offset: 0, bytes })));
        }
    }

    /// Records that the initial image holds what this promise checks.
    pub(super) fn assume(&mut self, promise: &Promise, setup: Value) {
        self.events.push(Event::Prepared { promise: promise.name.to_owned(), setup });
    }

    pub(super) fn begin(&mut self, phase: Phase) {
        self.phases += 1;
        self.process().observe(Event::Began(phase));
    }

    /// Cuts are placed no earlier than in the next phase.
    pub(super) fn end_setup(&mut self) {
        self.setup_phases = self.phases;
    }

    /// Starts the gateway, and logs in.
    pub(super) async fn start(&mut self, flushes: Flushes) {
        let trace = self.machine.path("trace");
        let _ = fs::remove_file(&trace);
        self.phases += 1;
        self.events.push(Event::Began(Phase::Start));
        let strace = self.machine.serve(strace::command(binary(), &trace, flushes), self.scenario);
        let process = self.process.insert(Process { strace, trace, observed: RefCell::default() });
        self.machine.wait_until_ready(&mut process.strace).await.unwrap();
        if let Some(password) = find_password(&process.strace.stdout()).or(self.machine.password_in_file()) {
            self.password = password;
        }
        self.client().get("/user/currentUser").await.unwrap();
        self.process().observe(Event::LoggedIn(self.password.clone()));
    }

    /// Lets each promise create what its workload needs.
    pub(super) async fn prepare(&mut self) {
        for promise in self.scenario.promises {
            let setup = (promise.prepare)(&self.client()).await.context(promise.name).unwrap();
            self.process().observe(Event::Prepared { promise: promise.name.to_owned(), setup: setup.clone() });
            self.setups.insert(promise.name, setup);
        }
    }

    pub(super) fn workload(&self, promise: &Promise, rounds: Range<u64>) -> Workload<'_> {
        let setup = &self.setups[promise.name];
        Workload { client: self.client(), setup, rounds, promise: promise.name, recorder: self }
    }

    pub(super) fn next_round(&self) -> u64 {
        self.next_round
    }

    /// Runs the workloads of these promises concurrently, each until it is done or gets an error.
    pub(super) async fn try_load(&mut self, promises: &[Promise], rounds: u64) -> Result<()> {
        let rounds = self.next_round..self.next_round + rounds;
        self.next_round = rounds.end;
        let run = async |promise: &Promise| {
            catch_panic((promise.run)(&self.workload(promise, rounds.clone()))).await.context(promise.name)
        };
        join_all(promises.iter().map(run)).await.into_iter().collect()
    }

    pub(super) async fn load(&mut self, rounds: u64) {
        self.try_load(self.scenario.promises, rounds).await.unwrap();
    }

    /// Stops the gateway cleanly.
    pub(super) async fn stop(&mut self) {
        self.begin(Phase::Stop);
        self.process.as_mut().unwrap().signal(Signal::SIGTERM).expect("the gateway runs");
        assert!(self.wait_for_exit().await.success());
    }

    pub(super) fn kill(&mut self) {
        self.process.as_mut().unwrap().signal(Signal::SIGKILL).expect("the gateway runs");
    }

    /// Waits until the gateway has ended, and adds what it did to the history.
    pub(super) async fn wait_for_exit(&mut self) -> ExitStatus {
        let mut process = self.process.take().expect("a gateway runs");
        let status = process.strace.wait().await;
        let input = BufReader::with_capacity(1 << 20, File::open(&process.trace).unwrap());
        let trace = strace::parse(input, &self.machine.root(), &self.machine.path("gateway.out")).unwrap();
        trace.operations.iter().for_each(|(_, operation)| self.disk.apply(operation));
        let mut events: Vec<_> = trace.operations.into_iter().map(|(at, it)| (at, Event::Disk(it))).collect();
        events.extend(trace.printed.into_iter().map(|(at, text)| (at, Event::Printed(text))));
        events.extend(process.observed.take());
        // The sort is stable, so a call comes before what was observed at the same position.
        events.sort_by_key(|(position, _)| *position);
        self.events.extend(events.into_iter().map(|(_, event)| event));
        self.reconcile(&trace.interrupted);
        status
    }

    /// Proves that the trace missed nothing: the model must hold exactly the real files. This also decides which of the
    /// interrupted calls took effect.
    fn reconcile(&mut self, interrupted: &[Operation]) {
        let real = read_image(&self.machine.root());
        let differences = |model: &Image| -> Vec<PathBuf> {
            let differs = |path: &&PathBuf| !is_shared_memory(path) && model.get(*path) != real.get(*path);
            model.keys().chain(real.keys()).filter(differs).cloned().collect()
        };
        for subset in 0..1_u32 << interrupted.len() {
            let applied = interrupted.iter().enumerate().filter(|(index, _)| subset >> index & 1 == 1);
            let mut disk = self.disk.clone();
            applied.clone().for_each(|(_, operation)| disk.apply(operation));
            if differences(&disk.cached()).is_empty() {
                self.events.extend(applied.map(|(_, operation)| Event::Disk(operation.clone())));
                self.disk = disk;
                return;
            }
        }
        panic!("the trace does not explain these files: {:?}", differences(&self.disk.cached()));
    }

    pub(super) fn finish(self) -> History {
        let mut phases = self.events.iter().enumerate().filter(|(_, event)| matches!(event, Event::Began(_)));
        let (first_cut, _) = phases.nth(self.setup_phases).unwrap();
        History { events: self.events, first_cut, paths: BTreeMap::new(), sealing_commits: BTreeMap::new() }
    }
}

/// Operations that make the image durable on an empty disk.
fn operations_that_create(image: &Image) -> Vec<Operation> {
    let mut operations = Vec::new();
    for (path, content) in image {
        match content.clone() {
            None => operations.push(Operation::CreateDirectory(path.clone())),
            Some(bytes) => operations.extend([
                Operation::CreateFile(path.clone()),
                Operation::Write { path: path.clone(), offset: 0, bytes },
            ]),
        }
    }
    for path in image.keys().cloned().chain([PathBuf::new()]) {
        operations.push(Operation::FlushStarted { path: path.clone(), thread: 0 });
        operations.push(Operation::FlushEnded { path, thread: 0, succeeded: true });
    }
    operations
}
