//! Tests of the outbox and its limits.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use tidegate_plugin::{Confirmation, DeviceValue};
use tokio::time::Instant;

use super::limits::{CommandLimits, CommandPermit};
use super::model::{Command, CommandAction, CommandBody, CommandIssuer, CommandState, FIRST_UNSTORED_ID, SendPolicy};
use super::outbox::{Outbox, PendingCommand};

const ON: DeviceValue = DeviceValue::OnOff(true);

fn command(id: u64, tenant: &str, action: CommandAction, value: Option<DeviceValue>) -> Command {
    let policy = SendPolicy::new(Confirmation::Report, 0, 1);
    let origin = CommandIssuer::Rule { name: "heating".into(), tag: String::new() };
    let body = CommandBody {
        action,
        value,
        input: None,
        origin,
        policy,
        posted: None,
        step: None,
        requested_step: None,
        enabled_by: None,
        relay: None,
    };
    Command { id, tenant: tenant.into(), body }
}

fn set(id: u64, tenant: &str, device: u64) -> Command {
    command(id, tenant, CommandAction::Set { device, name: "POWER".into(), value: ON }, Some(ON))
}

fn publish(id: u64, bytes: usize) -> Command {
    command(
        id,
        "edge",
        CommandAction::Publish { topic: "mode".into(), payload: "x".repeat(bytes), retain: false },
        None,
    )
}

fn insert(outbox: &mut Outbox, command: Command) {
    let permit = CommandLimits::new(1, 1).readmit(&command);
    outbox.insert(PendingCommand::new(command, permit, Instant::now(), 0));
}

fn admit_until_refused(limits: &CommandLimits, command: &Command, now: Instant) -> Vec<CommandPermit> {
    std::iter::from_fn(|| limits.admit(command, false, now).ok()).take(1000).collect()
}

#[test]
fn capacity_is_limited_by_tenant_kind_and_size() {
    let limits = CommandLimits::new(16, 1000);
    let fill = |command| admit_until_refused(&limits, &command, Instant::now());
    assert_eq!(fill(publish(1, 1)).len(), 8);
    assert_eq!(fill(publish(1, 7000)).len(), 2);
    let of_plant = fill(set(1, "plant", 1));
    let of_edge = fill(set(1, "edge", 1));
    assert_eq!((of_plant.len(), of_edge.len()), (4, 12));
    assert!(limits.admit(&set(1, "edge", 1), true, Instant::now()).is_ok());
}

#[test]
fn each_tenant_has_its_own_rate() {
    let limits = CommandLimits::new(1000, 10);
    let start = Instant::now();
    for (tenant, elapsed_ms, admitted) in [("edge", 0, 10), ("plant", 0, 10), ("edge", 300, 3), ("edge", 60_000, 10)] {
        let now = start + Duration::from_millis(elapsed_ms);
        assert_eq!(admit_until_refused(&limits, &set(1, tenant, 1), now).len(), admitted, "{tenant} at {elapsed_ms}");
    }
}

#[test]
fn publication_is_not_retried_after_a_newer_one() {
    let mut outbox = Outbox::default();
    insert(&mut outbox, publish(1, 1));
    insert(&mut outbox, publish(2, 1));
    assert!(!outbox.is_overtaken(1));
    for id in [1, 2] {
        outbox.get_mut(id).unwrap().lifecycle.record_attempt(Instant::now(), Some("no client".into()));
    }
    assert!(!outbox.is_overtaken(2));
    outbox.finish(2, CommandState::Sent.into());
    assert!(outbox.is_overtaken(1));
}

#[test]
fn safe_publications_pass_the_limits_and_replace_each_other() {
    let safe = |id, bytes| {
        let mut command = publish(id, bytes);
        command.body.policy.is_safe = true;
        command
    };
    assert_eq!(admit_until_refused(&CommandLimits::new(1, 1), &safe(1, 1), Instant::now()).len(), 1000);
    let mut outbox = Outbox::default();
    for command in [safe(1, 1), safe(2, 2), safe(3, 2), publish(4, 1)] {
        insert(&mut outbox, command);
    }
    assert_eq!([1, 2, 3].map(|id| outbox.get_mut(id).is_some()), [true, false, true]);
    outbox.get_mut(1).unwrap().lifecycle.record_attempt(Instant::now(), None);
    insert(&mut outbox, safe(5, 2));
    assert_eq!([1, 3, 4, 5].map(|id| outbox.get_mut(id).is_some()), [false, false, true, true]);
}

#[test]
fn rules_get_each_result_once_and_without_waiting_for_a_failing_store() {
    let tenant = "edge".into();
    let mut outbox = Outbox::default();
    let take = |outbox: &mut Outbox| -> Vec<_> {
        outbox.rule_results.drain(..).map(|result| (result.id, result.is_stored)).collect()
    };
    for id in [FIRST_UNSTORED_ID, 1, 2] {
        insert(&mut outbox, set(id, "edge", 1));
    }
    assert_eq!(take(&mut outbox), [(FIRST_UNSTORED_ID, false)]);

    let mut batch = outbox.results.start_batches().remove(0).1;
    insert(&mut outbox, set(3, "edge", 1));
    outbox.fail_batch(&tenant, &mut batch);
    insert(&mut outbox, set(4, "edge", 1));
    outbox.fail_batch(&tenant, &mut batch);
    assert_eq!(take(&mut outbox), [(1, false), (2, false), (3, false)]);

    outbox.end_batch(&tenant, batch);
    outbox.finish(4, CommandState::Confirmed.into());
    assert_eq!(take(&mut outbox), []);
    let batch = outbox.results.start_batches().remove(0).1;
    outbox.end_batch(&tenant, batch);
    assert_eq!(take(&mut outbox), [(4, true)]);
}

#[test]
fn released_body_still_parses() {
    let body = r#"{"action":{"set":{"device":1,"name":"POWER","value":true}},"value":true,"input":"plugs",
        "origin":{"user":"ann"},"policy":{"confirmation":"report","createdMs":0,"deadlineMs":1,"hasTrustedTimes":true}}"#;
    assert!(!serde_json::from_str::<CommandBody>(body).unwrap().policy.is_safe);
}

proptest! {
    #[test]
    fn newest_command_remains_and_each_has_one_result(
        order in Just((0..12u64).collect::<Vec<_>>()).prop_shuffle(),
        devices in prop::collection::vec(0..4u64, 12),
    ) {
        let mut outbox = Outbox::default();
        for id in &order {
            insert(&mut outbox, set(*id, "edge", devices[*id as usize]));
        }
        for id in &order {
            outbox.finish(*id, CommandState::Cancelled.into());
        }
        prop_assert!(!outbox.awaits_reports() && outbox.next_step().is_none());
        let mut states = BTreeMap::new();
        for finished in outbox.results.start_batches().remove(0).1 {
            prop_assert!(states.insert(finished.command.id as usize, finished.outcome.state).is_none());
        }
        for (position, id) in order.iter().enumerate() {
            let id = *id as usize;
            let has_newer = order[position + 1..].iter().any(|later| devices[*later as usize] == devices[id]);
            prop_assert_eq!(states[&id], if has_newer { CommandState::Replaced } else { CommandState::Cancelled });
        }
    }
}

#[test]
fn deleting_runs_of_commands_keeps_those_in_between() {
    let store = rusqlite::Connection::open_in_memory().unwrap();
    store.execute_batch("CREATE TABLE command AS SELECT value AS id FROM json_each('[1,2,3,4,5,6]')").unwrap();
    let statements = super::delete_statements(vec![5, 3, 2]);
    assert_eq!(statements.len(), 2);
    for statement in statements {
        store.execute(statement.sql, rusqlite::params_from_iter(statement.values)).unwrap();
    }
    let left: String = store.query_row("SELECT group_concat(id) FROM command", [], |row| row.get(0)).unwrap();
    assert_eq!(left, "1,4,6");
}
