//! The memory budget, with real instances.

use std::pin::pin;
use std::time::Instant;

use super::*;
use crate::memory::instance_charge::InstanceCharge;

const MIB: usize = 1 << 20;
/// Holds a table of 5 MiB from its start.
const LARGE: &str = "const table = new Uint8Array(5 << 20).fill(1);
    export default function (message, settings) { return table[settings.n] === 1; }";

fn small_budget() -> Plugins {
    let limits = PluginLimits { total_memory_bytes: 40 * MIB, script_memory_bytes: 8 * MIB, ..small_limits() };
    start(&PluginLimits { memory_bytes: 8 * MIB, ..limits })
}

fn used_bytes(plugins: &Plugins) -> usize {
    plugins.memory().used_and_total_bytes().0
}

#[tokio::test]
async fn large_uses_are_refused_when_new_and_served_within_the_budget_when_stored() {
    let plugins = small_budget();
    let plugin = script(&plugins, World::Filter, LARGE).await.unwrap();
    let tenant = Tenant::from("t1");
    let settings = |number: u64| format!(r#"{{"n":{number}}}"#);
    let mut filters = Vec::new();
    for number in 0..3 {
        filters.push(plugins.configure(&tenant, &plugin, &settings(number), number).await.unwrap());
    }
    let error = plugins.configure(&tenant, &plugin, &settings(3), 3).await.unwrap_err().to_string();
    assert!(error.contains("of 40 MiB for all plugins (plugins.total_memory_bytes)"), "{error}");

    for number in 3..12 {
        filters.push(plugins.configure_existing(&tenant, &plugin, &settings(number), number).await.unwrap());
    }
    for filter in filters.iter().chain(&filters) {
        assert_eq!(run_filter(&plugins, filter, messages(1)).await, [Ok(true)]);
        assert!(used_bytes(&plugins) <= 32 * MIB);
    }
    assert!(plugins.live_instances() <= 6);
    assert!(plugins.memory().shortages().iter().any(|shortage| shortage.effect == ShortageEffect::Restarted));
}

#[tokio::test]
async fn many_scripts_stay_within_the_budget_and_keep_their_stored_state() {
    let plugins = small_budget();
    let text = "export default function (message, settings, state) { return (state.n = (state.n ?? 0) + 1) === 1; }";
    let plugin = script(&plugins, World::Filter, text).await.unwrap();
    let mut filters = Vec::new();
    for subscription in 0..80 {
        filters.push(with_memory(plugins.configure(&"t1".into(), &plugin, "{}", subscription).await.unwrap()));
    }
    let bytes = filters[0].0.memory_need.instance_bytes;
    assert!((450 << 10..650 << 10).contains(&bytes), "a script is counted with {bytes} bytes");
    for round in 0..2 {
        for filter in &filters {
            assert_eq!(run_filter(&plugins, filter, messages(1)).await, [Ok(round == 0)]);
        }
    }
    assert!(used_bytes(&plugins) <= 32 * MIB);
    assert!((40..=64).contains(&plugins.live_instances()), "{}", plugins.live_instances());
    assert_eq!(plugins.memory().shortages(), []);
}

#[tokio::test]
async fn an_instance_that_holds_state_outlasts_those_that_do_not() {
    let limits = PluginLimits { total_memory_bytes: 8 * MIB, ..small_limits() };
    let plugins = start_with_replacement(&limits, FILTER, "keeper");
    let keeper = stateful_filter(&plugins, 1).await;
    assert!(keeper.0.memory_need.instance_bytes < 150 << 10, "{:?}", keeper.0.memory_need);
    assert_eq!(run_filter(&plugins, &keeper, messages(1)).await, [Ok(true)]);
    let plugin = script(&plugins, World::Filter, "export default function (message, { n }) { return n % 2 === 0; }");
    let plugin = plugin.await.unwrap();
    for number in (0..30).chain(0..30) {
        let filter = configure(&plugins, &plugin, &format!(r#"{{"n":{number}}}"#)).await;
        assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(number % 2 == 0)]);
    }
    assert!(used_bytes(&plugins) <= 4 * MIB);
    assert_eq!(run_filter(&plugins, &keeper, messages(1)).await, [Ok(false)], "it remembers the source");
}

/// Stands for running calls that hold the rest of the budget, and the overdraft.
fn exhaust_budget(plugins: &Plugins) -> [InstanceCharge; 2] {
    [plugins.memory().free_for_instances(), 8 * MIB].map(|bytes| {
        let mut charge = InstanceCharge::new(plugins.memory(), 0);
        charge.grow(bytes);
        charge
    })
}

#[tokio::test]
async fn only_the_use_that_lacks_memory_waits_for_it() {
    let plugins = small_budget();
    let text = "export default ({ type }, settings, state) => {
        state.n = (state.n ?? 0) + 1;
        return (type === 'a' || new Uint8Array(4 << 20).length > 0) && state.n === 2;
    };";
    let growing = configure(&plugins, &script(&plugins, World::Filter, text).await.unwrap(), "{}").await;
    let quick = instance(&plugins, FILTER, "'a'").await;
    let running_calls = exhaust_budget(&plugins);

    let mut results = pin!(run_filter(&plugins, &growing, messages_of_types(["a", "large", "a"])));
    let other_call = async {
        while !growing.is_slow() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        run_filter(&plugins, &quick, messages(1)).await
    };
    tokio::select! {
        results = &mut results => panic!("it has not waited on another thread: {results:?}"),
        other = other_call => assert_eq!(other, [Ok(true)]),
    }
    drop(running_calls);
    assert_eq!(results.await, [Ok(false), Ok(true), Ok(false)], "each message is counted once");
    assert_eq!(growing.0.usage.snapshot().faults, [0; PluginFault::KINDS.len()]);
    assert!(!growing.plugin_use().failures().has_crashed_recently(plugins.0.pool.limits(), Instant::now()));
}

#[tokio::test]
async fn an_instance_that_holds_state_displaces_idle_ones_instead_of_waiting() {
    let plugins = small_budget();
    let idle = configure(&plugins, &script(&plugins, World::Filter, LARGE).await.unwrap(), r#"{"n":0}"#).await;
    let text = "export default ({ type }, settings, state) => {
        state.count ??= ((n) => () => ++n)(0);
        return (type === 'a' || new Uint8Array(4 << 20).length > 0) && state.count() === 2;
    };";
    let keeper = configure(&plugins, &script(&plugins, World::Filter, text).await.unwrap(), "{}").await;
    assert_eq!(run_filter(&plugins, &idle, messages(1)).await, [Ok(true)]);
    assert_eq!(run_filter(&plugins, &keeper, messages(1)).await, [Ok(false)]);

    let _running_calls = exhaust_budget(&plugins);
    assert_eq!(run_filter(&plugins, &keeper, messages_of_types(["large"])).await, [Ok(true)], "it has its state");
    assert_eq!(plugins.live_instances(), 1);
    assert!(used_bytes(&plugins) <= 32 * MIB);
}

#[tokio::test]
async fn initial_memory_counts_once_a_script_touches_it() {
    let plugins = small_budget();
    // The engine puts the arguments of a call on its stack.
    let zeros = ", 0".repeat(2_000);
    let text = format!(
        "const descend = (depth) => depth === 0 || descend(depth - 1{zeros});
        export default ({{ type }}) => descend(type === 'deep' ? 40 : 1);"
    );
    let filter = configure(&plugins, &script(&plugins, World::Filter, &text).await.unwrap(), "{}").await;
    let used_after = async |kind: &str| {
        assert_eq!(run_filter(&plugins, &filter, messages_of_types([kind])).await, [Ok(true)]);
        (used_bytes(&plugins), filter.0.usage.memory_bytes())
    };
    let (counted_before, size_before) = used_after("shallow").await;
    let (counted, size) = used_after("deep").await;
    let touched = counted - counted_before - (size - size_before);
    assert!(touched > 256 << 10, "{counted_before} to {counted} bytes, of {size_before} and {size}");
}
