#![allow(clippy::unwrap_used, reason = "tests")]

use tidegate_base::config::Config;
use tidegate_store::{Statement, Transaction as Rows};

use super::*;
use crate::plugin_state::FIRST_DERIVED_SCOPE;
use crate::writer::WriteError;

fn state(pool: &Arc<StatePool>, id: u64) -> Arc<SubscriptionState> {
    SubscriptionState::new(StateTable::new(id), id, true, pool.clone())
}

fn request() -> StateTransaction {
    StateTransaction::new(TransactionKind::Request { may_be_rejected: true })
}

fn source(name: &str) -> StateKey {
    (FIRST_DERIVED_SCOPE, name.into())
}

fn value(text: &str) -> SourceState {
    SourceState { bytes: text.to_owned().into(), wake_ms: None }
}

/// Appends to the state of a source, as a plugin would.
fn append(state: &Arc<SubscriptionState>, transaction: &StateTransaction, name: &str, text: &str) -> bool {
    let before = state.read(transaction.handle(), &source(name)).bytes;
    let after = value(&format!("{}{text}", str::from_utf8(&before).unwrap()));
    state.write(transaction.handle(), None, vec![(source(name), after)], None).unwrap()
}

fn current(state: &SubscriptionState, name: &str) -> SourceState {
    state.read(request().handle(), &source(name))
}

fn other_rows() -> Rows {
    Rows { statements: vec![Statement { sql: "", values: Vec::new() }], ..Rows::default() }
}

#[test]
fn a_refusal_takes_along_only_the_requests_that_built_on_it() {
    let pool = Arc::default();
    let state = state(&pool, 1);
    let [first, refused, dependent, indirect, unrelated] = [(); 5].map(|()| request());
    append(&state, &first, "a", "1");
    append(&state, &refused, "a", "2");
    append(&state, &dependent, "a", "3");
    append(&state, &dependent, "b", "3");
    assert_eq!(state.read(indirect.handle(), &source("b")), value("3"));
    append(&state, &unrelated, "c", "4");
    refused.fail(WriteError::StoreFull);
    assert_eq!([&first, &unrelated].map(StateTransaction::failure), [None, None]);
    assert_eq!([&dependent, &indirect].map(StateTransaction::failure), [const { Some(WriteError::StoreFull) }; 2]);
    assert_eq!(["a", "b", "c"].map(|name| current(&state, name)), ["1", "", "4"].map(value));
    drop((first, refused, dependent, indirect, unrelated));
    assert!(state.entries.lock().pending.is_empty());
    assert_eq!(pool.bytes.load(Relaxed), 0);
}

#[test]
fn state_without_other_rows_waits_for_a_later_commit_and_survives_its_failure() {
    let pool = Arc::<StatePool>::default();
    let state = state(&pool, 1);
    let accepted = request();
    append(&state, &accepted, "a", "1");
    let mut rows = Rows::default();
    pool.prepare(&[&accepted], &mut rows).finish();
    drop(accepted);
    assert!(rows.is_empty() && pool.save_due().is_some());

    let failing = request();
    append(&state, &failing, "a", "2");
    pool.prepare(&[&failing], &mut other_rows()).roll_back();
    drop(failing);
    assert_eq!(current(&state, "a"), value("1"));

    let mut rows = other_rows();
    pool.prepare(&[], &mut rows).finish();
    assert_eq!((rows.statements.len(), pool.save_due()), (2, None));
    assert_eq!(state.entries.lock().table.get(&source("a")), "1");
}

#[test]
fn the_least_recently_seen_source_is_evicted() {
    let state = state(&Arc::default(), 1);
    let transaction = request();
    assert!(!(0..MAX_SOURCES).any(|number| append(&state, &transaction, &number.to_string(), "x")));
    state.read(transaction.handle(), &source("0"));
    assert!(append(&state, &transaction, "new", "x"));
    assert_eq!(["0", "1", "2"].map(|name| current(&state, name)), ["x", "", "x"].map(value));
}

#[test]
fn the_limit_for_all_subscriptions_is_named_and_freed_with_a_subscription() {
    let mut config = Config::default();
    config.plugins.state_memory_bytes = 1_500;
    let pool = Arc::<StatePool>::default();
    let fill = |state: &Arc<SubscriptionState>| {
        let transaction = request();
        let changes = vec![(source("a"), value(&"x".repeat(1_000)))];
        state.write(transaction.handle(), None, changes, Some(StateLimits::from(&config)))?;
        pool.prepare(&[&transaction], &mut other_rows()).finish();
        Ok::<(), PluginFault>(())
    };
    let [first, second] = [1, 2].map(|id| state(&pool, id));
    fill(&first).unwrap();
    assert!(fill(&second).unwrap_err().to_string().ends_with("(plugins.state_memory_bytes)"));
    drop(first);
    fill(&second).unwrap();
}

#[test]
fn keys_expire_without_becoming_timers() {
    let pool = Arc::<StatePool>::default();
    let state = state(&pool, 1);
    let scope = StateScope::of_processor(0);
    let due_at =
        |is_key, wake_ms| ((scope.stored(is_key), "a".into()), SourceState { wake_ms: Some(wake_ms), ..value("=") });
    let transaction = request();
    state.write(transaction.handle(), None, vec![due_at(true, 10), due_at(false, 20)], None).unwrap();
    pool.prepare(&[&transaction], &mut other_rows()).finish();
    let key_count = |now_ms| state.list(scope, &StateSelection::All, 1, now_ms).key_count;
    assert_eq!((key_count(9), key_count(10)), (1, 0));
    assert_eq!(state.take_due(20, 5), [(0, "a".into())]);
    assert_eq!((key_count(0), state.next_due_ms()), (0, Some(20)));
}
