//! Starts the gateway on an image, and checks it against the events before the cut.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::client::{Client, catch_panic};
use super::disk::Image;
use super::history::Event;
use super::machine::{DATA, Machine, find_password, write_image};
use super::promises::{PROMISES, SEALING, UPGRADE};
use super::scenarios::Scenario;
use crate::harness::{ChildProcess, binary};

const FALSE_ALARMS: [&str; 2] = ["write-ahead log is damaged", "write-ahead log is missing"];

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The number of confirmations that had to survive.
    pub(super) checked: usize,
    /// The number of lost confirmations, by promise.
    pub(super) lost: BTreeMap<&'static str, usize>,
    /// Losses and all other violations. The image has passed if there are none.
    pub(super) problems: Vec<String>,
    pub(super) log: String,
}

/// Something that a client had observed before the cut.
#[derive(Debug)]
pub(super) struct Confirmation<Fact> {
    pub(super) fact: Fact,
    /// False within the scenario's grace period.
    pub(super) must_survive: bool,
}

/// The context for a promise's check.
pub(super) struct Check<'a> {
    pub(super) client: &'a Client<'a>,
    /// What the promise's `prepare` returned.
    pub(super) setup: &'a Value,
    /// The data directory.
    pub(super) data: PathBuf,
    /// Whether the scenario allows the cut to lose the most recent confirmations.
    pub(super) has_grace_period: bool,
    /// Whether a workload has run into the degraded mode.
    pub(super) has_degraded_run: bool,
    confirmations: Vec<Confirmation<&'a Value>>,
    checked: usize,
    lost: Vec<String>,
}

impl Check<'_> {
    /// What the promise's workload had confirmed before the cut, oldest first.
    pub(super) fn confirmations<Fact: DeserializeOwned>(&self) -> Vec<Confirmation<Fact>> {
        let parse = |it: &Confirmation<&Value>| Confirmation {
            fact: Fact::deserialize(it.fact).unwrap(),
            must_survive: it.must_survive,
        };
        self.confirmations.iter().map(parse).collect()
    }

    /// Counts a confirmation as checked, and as lost unless it has `survived`.
    pub(super) fn expect(&mut self, confirmation: &Confirmation<impl Debug>, survived: bool) {
        self.checked += usize::from(confirmation.must_survive);
        if confirmation.must_survive && !survived {
            self.lost.push(format!("{:.200}", format!("{:?}", confirmation.fact)));
        }
    }
}

pub(super) async fn verify(machine: &Machine, scenario: &Scenario, image: &Image, events: &[Event]) -> Outcome {
    write_image(&machine.root(), image);
    machine.link_compiled_plugins();
    let mut outcome = Outcome::default();
    outcome.problems.extend(false_alarm_of_check(machine, image));
    let mut gateway = machine.serve(Command::new(binary()), scenario);
    let result = catch_panic(async {
        machine.wait_until_ready(&mut gateway).await?;
        let client = log_in(machine, &gateway, events, &mut outcome).await?;
        check_promises(&client, machine, scenario, events, &mut outcome).await;
        gateway.signal("TERM");
        let status = gateway.wait().await;
        ensure!(status.success(), "the gateway stopped with {status}");
        check_database(Command::new(binary()).args(["check", "--data"]).arg(machine.root().join(DATA)))
    });
    if let Err(error) = result.await {
        outcome.problems.push(format!("{error:#}"));
    }
    outcome.log = gateway.stderr();
    let alarms = outcome.log.lines().filter(|line| is_false_alarm(line));
    outcome.problems.extend(alarms.map(|line| format!("false alarm: {line}")));
    outcome
}

fn is_false_alarm(line: &str) -> bool {
    FALSE_ALARMS.iter().any(|alarm| line.contains(alarm))
}

/// Runs `tidegate check` before the first start after the cut. It gets a copy, because it rebuilds the log's index.
/// Other failures do not count: a cut during the first start can leave a directory without a database.
fn false_alarm_of_check(machine: &Machine, image: &Image) -> Option<String> {
    let copy = machine.path("checked");
    write_image(&copy, image);
    let error = check_database(Command::new(binary()).args(["check", "--data"]).arg(copy.join(DATA))).err()?;
    Some(format!("false alarm: {error}")).filter(|text| is_false_alarm(text))
}

/// Runs `tidegate check`.
pub(super) fn check_database(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let printed = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "tidegate check: {:.500}", String::from_utf8_lossy(&printed));
    Ok(())
}

/// The administrator must never be locked out. Until the gateway has accepted a password, it may repeat the first start
/// and show a new one. Otherwise the password that it showed before the cut must work.
async fn log_in<'a>(
    machine: &'a Machine,
    gateway: &ChildProcess,
    events: &[Event],
    outcome: &mut Outcome,
) -> Result<Client<'a>> {
    let (mut printed, mut accepted) = (String::new(), None);
    for event in events {
        match event {
            Event::Printed(text) => printed.push_str(text),
            Event::LoggedIn(password) => accepted = Some(password),
            _ => {}
        }
    }
    let shown = find_password(&(printed + &gateway.stdout())).or(machine.password_in_file());
    let password = shown.or(accepted.cloned()).context("the administrator's password was never shown")?;
    if let Some(accepted) = accepted {
        outcome.checked += 1;
        if *accepted != password {
            outcome.lost.insert("password", 1);
            outcome.problems.push("the first start was repeated, and the administrator has a new password".to_owned());
        }
    }
    let client = Client { gateway: &machine.gateway, password };
    client.get("/user/currentUser").await.context("the administrator cannot log in")?;
    Ok(client)
}

async fn check_promises(
    client: &Client<'_>,
    machine: &Machine,
    scenario: &Scenario,
    events: &[Event],
    outcome: &mut Outcome,
) {
    let (mut setups, mut confirmed) = (BTreeMap::new(), Vec::new());
    for event in events {
        match event {
            Event::Prepared { promise, setup } => drop(setups.insert(&**promise, setup)),
            Event::Confirmed { promise, fact, time_ms } => confirmed.push((&**promise, fact, *time_ms)),
            _ => {}
        }
    }
    // The cut came no earlier than the last confirmation.
    let cut_ms = confirmed.last().map_or(0, |(.., time_ms)| *time_ms);
    for promise in [UPGRADE, SEALING].iter().chain(PROMISES) {
        let Some(setup) = setups.get(promise.name) else { continue };
        let confirmations = confirmed
            .iter()
            .filter(|(name, ..)| *name == promise.name)
            .map(|(_, fact, time_ms)| Confirmation { fact: *fact, must_survive: time_ms + scenario.grace_ms <= cut_ms })
            .collect();
        let mut check = Check {
            client,
            setup,
            data: machine.root().join(DATA),
            has_grace_period: scenario.grace_ms > 0,
            has_degraded_run: scenario.has_degraded_run(),
            confirmations,
            checked: 0,
            lost: Vec::new(),
        };
        if let Err(error) = catch_panic((promise.check)(&mut check)).await {
            outcome.problems.push(format!("{}: {error:#}", promise.name));
        }
        outcome.checked += check.checked;
        if let Some(first) = check.lost.first() {
            outcome.lost.insert(promise.name, check.lost.len());
            outcome.problems.push(format!(
                "{}: {} of {} lost, first {first}",
                promise.name,
                check.lost.len(),
                check.checked
            ));
        }
    }
}
