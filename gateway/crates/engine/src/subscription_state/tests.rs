#![allow(clippy::unwrap_used, reason = "tests")]

use tidegate_base::config::Config;
use tidegate_base::message::SourceId;
use tidegate_plugin::{KeyWrite, MemoryBudget, MemoryOwner, PluginLimits};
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
    bytes::Bytes::from(text.to_owned()).into()
}

/// Appends to the state of a source, as a plugin would.
fn append(state: &Arc<SubscriptionState>, transaction: &StateTransaction, name: &str, text: &str) {
    let before = state.read(transaction.handle(), &source(name)).bytes;
    let after = value(&format!("{}{text}", str::from_utf8(&before).unwrap()));
    state.write(transaction.handle(), None, vec![(source(name), after)], None).unwrap();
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
    assert_eq!(state.entries.lock().pending_growth.scopes().count(), 0);
}

#[test]
fn state_without_other_rows_waits_for_a_later_commit_and_survives_its_failure() {
    let pool = Arc::<StatePool>::default();
    let state = state(&pool, 1);
    let accepted = request();
    append(&state, &accepted, "a", "1");
    let mut rows = Rows::default();
    pool.prepare(&[&accepted], &[], &mut rows).finish();
    drop(accepted);
    assert!(rows.is_empty() && pool.save_due().is_some());

    let failing = request();
    append(&state, &failing, "a", "2");
    pool.prepare(&[&failing], &[], &mut other_rows()).roll_back();
    drop(failing);
    assert_eq!(current(&state, "a"), value("1"));

    let mut rows = other_rows();
    pool.prepare(&[], &[], &mut rows).finish();
    assert_eq!((rows.statements.len(), pool.save_due()), (2, None));
    assert_eq!(state.entries.lock().table.get(&source("a")), "1");
}

/// Subscriptions whose plugins share one budget.
struct LimitedStates {
    pool: Arc<StatePool>,
    budget: MemoryBudget,
    limits: StateLimits,
}

impl LimitedStates {
    fn new(configure: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::default();
        configure(&mut config);
        let budget = MemoryBudget::new(&PluginLimits::from(&config));
        Self { pool: Arc::default(), budget, limits: StateLimits::from(&config) }
    }

    /// Commits what one call of a plugin has written.
    fn commit(&self, state: &Arc<SubscriptionState>, changes: Vec<(StateKey, SourceState)>) -> Result<(), String> {
        let (scope, _) = StateScope::from_stored(changes[0].0.0);
        let open_account = || self.budget.state_account(owner(state.id));
        let limits = WriteLimits { scope, limits: self.limits, open_account: &open_account };
        let transaction = request();
        state.write(transaction.handle(), None, changes, Some(limits)).map_err(|fault| fault.to_string())?;
        self.pool.prepare(&[&transaction], &[], &mut other_rows()).finish();
        Ok(())
    }

    fn set(&self, state: &Arc<SubscriptionState>, name: &str, bytes: usize) -> Result<(), String> {
        self.commit(state, vec![(source(name), value(&"x".repeat(bytes)))])
    }

    /// Adds sources until one is refused. Returns their number, and the fault.
    fn fill(&self, state: &Arc<SubscriptionState>, bytes: usize) -> (usize, String) {
        (0..10_000).find_map(|number| Some((number, self.set(state, &number.to_string(), bytes).err()?))).unwrap()
    }
}

fn owner(item: u64) -> MemoryOwner {
    MemoryOwner { tenant: "t".into(), item: item.into(), plugin: "p".into() }
}

#[test]
fn the_defaults_keep_the_state_of_100_000_devices() {
    let limited = LimitedStates::new(|_| ());
    let state = state(&limited.pool, 1);
    let entry = |device: usize| (source(&(1_000_000 + device).to_string()), value(&format!(r#"[{device}.5,"kWh"]"#)));
    for batch in 0..100 {
        limited.commit(&state, (batch * 1_000..).take(1_000).map(entry).collect()).unwrap();
    }
    let entries = state.entries.lock();
    assert!((0..100_000).map(entry).all(|(key, value)| entries.table.latest(&key) == Some(&value)));
}

#[test]
fn at_either_limit_only_new_sources_fail() {
    let of_use = LimitedStates::new(|config| config.plugins.state_total_bytes = 100_000);
    let of_budget = LimitedStates::new(|config| config.plugins.state_memory_bytes = 100_000);
    for (limited, setting) in [(of_use, "plugins.state_total_bytes"), (of_budget, "plugins.state_memory_bytes")] {
        for (id, before, after) in [(1, 2, 60), (2, 500, 550)] {
            let state = state(&limited.pool, id);
            let (count, fault) = limited.fill(&state, before);
            assert!(count > 50 && fault.contains(setting), "{count}: {fault}");
            for name in (0..count).map(|number| number.to_string()) {
                assert_eq!(current(&state, &name).bytes.len(), before);
                limited.set(&state, &name, after).unwrap();
            }
            let refused = (0..10).find_map(|number| limited.set(&state, &format!("new{number}"), before).err());
            assert!(refused.unwrap().contains(setting));
            let leaked = (after..30_000).step_by(50).find_map(|bytes| limited.set(&state, "0", bytes).err());
            assert!(leaked.unwrap().contains(setting), "slow growth has a limit too");
        }
    }
}

#[test]
fn full_keys_affect_neither_a_neighbour_nor_another_subscription() {
    for setting in ["plugins.state_total_bytes", "plugins.state_memory_bytes"] {
        let limited = LimitedStates::new(|config| match setting {
            "plugins.state_total_bytes" => config.plugins.state_total_bytes = 200_000,
            _ => config.plugins.state_memory_bytes = 200_000,
        });
        let [full, other] = [1, 2].map(|id| state(&limited.pool, id));
        let add_key = |number: usize| {
            let write = KeyWrite { key: number.to_string().into(), value: Some(vec![0; 1_000].into()), ttl_ms: None };
            limited.commit(&full, vec![key_entry(StateScope::of_processor(0), write, 0)])
        };
        assert!((0..1_000).find_map(|number| add_key(number).err()).unwrap().contains(setting));
        for state in [&full, &other] {
            (0..100).for_each(|number| limited.set(state, &number.to_string(), 10).unwrap());
        }
    }
}

/// A subscription in which `a` and `b` have a filter's state and a processor's timer, beside a key that is called `a`.
fn state_of_two_sources(pool: &Arc<StatePool>, is_stored: bool) -> Arc<SubscriptionState> {
    let state = SubscriptionState::new(StateTable::new(1), 1, is_stored, pool.clone());
    let timer = |name: &str, wake_ms| ((0, name.into()), SourceState { wake_ms: Some(wake_ms), ..value("") });
    let key = ((StateScope::of_processor(0).stored(true), "a".into()), value("="));
    let changes = vec![(source("a"), value("1")), (source("b"), value("2")), timer("a", 10), timer("b", 20), key];
    let transaction = request();
    state.write(transaction.handle(), None, changes, None).unwrap();
    pool.prepare(&[&transaction], &[], &mut other_rows()).finish();
    state
}

#[test]
fn a_deletion_takes_effect_with_its_commit() {
    // Few sources are looked up, and many are found by a scan.
    for (is_stored, unknown_count) in [(true, 0), (true, 10), (false, 0)] {
        let pool = Arc::<StatePool>::default();
        let state = state_of_two_sources(&pool, is_stored);
        let unknown = (0..unknown_count).map(|number| SourceId::from(number.to_string().as_str()));
        let deletion = [Arc::new(SourceDeletion::new(vec![state.clone()], unknown.chain(["a".into()]).collect()))];
        pool.prepare(&[], &deletion, &mut other_rows()).roll_back();
        assert_eq!((current(&state, "a"), state.next_due_ms()), (value("1"), Some(10)));

        let notification = request();
        append(&state, &notification, "a", "last");
        let mut rows = other_rows();
        pool.prepare(&[&notification], &deletion, &mut rows).finish();
        assert_eq!(rows.statements.len(), 1 + usize::from(is_stored));
        assert_eq!(["a", "b"].map(|name| current(&state, name)), ["", "2"].map(value));
        assert_eq!(state.next_due_ms(), Some(20));
        assert_eq!(state.list(StateScope::of_processor(0), &StateSelection::All, 1, 0).key_count, 1);
    }
}

#[test]
fn new_state_of_a_deleted_source_lasts_only_while_its_messages_wait() {
    let pool = Arc::<StatePool>::default();
    let state = state_of_two_sources(&pool, true);
    let mut orphans = state.take_new_sources();
    assert_eq!((orphans.len(), state.take_new_sources().len()), (4, 0));
    orphans.retain(|(_, source)| source.as_str() == "a");
    let orphans = state.delete_orphans(orphans, |_| true);
    assert_eq!(current(&state, "a"), value("1"));
    let orphans = state.delete_orphans(orphans, |_| false);
    pool.prepare(&[], &[], &mut other_rows()).finish();
    assert_eq!((current(&state, "a"), state.next_due_ms()), (value(""), Some(20)));
    assert_eq!((orphans.len(), state.delete_orphans(orphans, |_| false).len()), (2, 0));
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
    pool.prepare(&[&transaction], &[], &mut other_rows()).finish();
    let key_count = |now_ms| state.list(scope, &StateSelection::All, 1, now_ms).key_count;
    assert_eq!((key_count(9), key_count(10)), (1, 0));
    assert_eq!(state.take_due(20, 5), [(0, "a".into())]);
    assert_eq!((key_count(0), state.next_due_ms()), (0, Some(20)));
}
