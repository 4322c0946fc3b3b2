//! Tests of plugins that keep state.

use std::hash::RandomState;
use std::time::Instant;

use super::*;
use crate::configured_plugin::InstanceKey;

#[tokio::test]
async fn stateful_instance_belongs_to_one_subscription() {
    let plugins = start_with_replacement(&small_limits(), FILTER, "keeper");
    let [one, two] = [stateful_filter(&plugins, 1).await, stateful_filter(&plugins, 2).await];
    assert_ne!(one, two);
    let batch = || ["x", "y", "x"].map(|source| from_source(source, "")).to_vec();
    for instance in [&one, &two] {
        assert_eq!(run_filter_cached(&plugins, instance, batch()).await, [Ok(true), Ok(true), Ok(false)]);
        assert_eq!(
            run_filter_cached(&plugins, instance, batch()).await,
            vec![Ok(false); 3],
            "the verdicts come from the plugin's state, not from the cache"
        );
    }
    assert_eq!(plugins.live_instances(), 2);
    // A trial has an instance of its own.
    let trials = plugins.run_trials(&"t1".into(), plugins.built_in(FILTER), "", batch()).await.unwrap();
    let outcomes: Vec<_> = trials.into_iter().map(|trial| trial.outcome).collect();
    assert_eq!(outcomes, [Ok(Verdict::Pass), Ok(Verdict::Pass), Ok(Verdict::Drop)]);
}

#[tokio::test]
async fn trap_resets_state_and_keeps_order() {
    let plugins = start_with_replacement(&small_limits(), FILTER, "keeper");
    let filter = stateful_filter(&plugins, 1).await;
    assert_eq!(run_filter(&plugins, &filter, vec![from_source("x", "")]).await, [Ok(true)]);
    let batch =
        [("x", ""), ("x", ""), ("y", "trap"), ("x", ""), ("x", "")].map(|(source, kind)| from_source(source, kind));
    let results = run_filter(&plugins, &filter, batch.to_vec()).await;
    assert!(matches!(results[2], Err(PluginFault::Trap(_))));
    let passes: Vec<_> = results.iter().map(|result| result.as_ref().ok().copied()).collect();
    assert_eq!(
        passes,
        [Some(false), Some(false), None, Some(true), Some(false)],
        "the state is only reset by the trap"
    );
    assert_eq!(run_filter(&plugins, &filter, vec![from_source("x", "")]).await, [Ok(false)]);
}

#[tokio::test]
async fn stateful_instance_is_not_evicted() {
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
    let limits = PluginLimits { instances: 2 * workers, idle_seconds: 0, ..small_limits() };
    let dir = replacement_dir(FILTER, "keeper");
    let plugins = Plugins::start(&limits, &Compiler::InProcess, &shared_cache(), Some(dir.path())).unwrap();
    let filter = stateful_filter(&plugins, 1).await;
    assert_eq!(run_filter(&plugins, &filter, vec![from_source("x", "")]).await, [Ok(true)]);
    for number in 0..10 {
        let other = instance(&plugins, TRANSFORM, &format!(r#"["f{number}"]"#)).await;
        assert!(run_transform(&plugins, &other, messages(1)).await[0].is_ok());
        assert_eq!(
            run_filter(&plugins, &filter, vec![from_source("x", "")]).await,
            [Ok(false)],
            "the instance is neither evicted nor dropped as idle"
        );
    }
    drop(filter);
    let deadline = Instant::now() + Duration::from_secs(10);
    while plugins.live_instances() > 0 {
        assert!(Instant::now() < deadline, "the instance outlives its subscription");
        tokio::task::yield_now().await;
    }
}

#[test]
fn guest_sees_only_the_current_batch() {
    use crate::host::functions::{CallBatch, HostState};
    use crate::sandbox::bindings::filter::tidegate::plugin::body_access::Host as _;
    use crate::sandbox::bindings::filter::tidegate::plugin::log;
    use crate::sandbox::bindings::filter::tidegate::plugin::log::Host as _;
    use crate::sandbox::bindings::filter::tidegate::plugin::types::ValueResult;

    let plugin = start(&small_limits()).built_in(FILTER).clone();
    let key = InstanceKey::new(&RandomState::new(), &MemoryBudget::default(), &"t1".into(), &plugin, "", None);
    let mut host = HostState::new(&PluginInstance::new(key, None), &small_limits(), &Arc::default());
    assert!(host.get(0, "/n".into()).is_err(), "no call is running");
    let bodies = (0..3).map(|n| message("", &format!(r#"{{"n":{n},"s":"é","o":{{"x":[1]}},"b":true,"z":null}}"#)));
    host.batch = Some(CallBatch::new(&Arc::new(bodies.collect()), 1..3));
    let mut get = |index, pointer: &str| host.get(index, pointer.into());
    assert!(matches!(get(0, "/n"), Ok(ValueResult::Number(n)) if n == 1.0));
    assert!(matches!(get(1, "/n"), Ok(ValueResult::Number(n)) if n == 2.0));
    assert!(get(2, "/n").is_err());
    assert!(matches!(get(0, "/s"), Ok(ValueResult::Text(text)) if text == "é"));
    assert!(matches!(get(0, "/o"), Ok(ValueResult::Json(text)) if text == r#"{"x":[1]}"#));
    assert!(matches!(get(0, "/b"), Ok(ValueResult::Boolean(true))));
    assert!(matches!(get(0, "/z"), Ok(ValueResult::Null)));
    assert!(matches!(get(0, "/q"), Ok(ValueResult::Missing)));
    for _ in 0..20 {
        host.write(log::Level::Info, "é".repeat(1000)).unwrap();
    }
    assert!(plugin.0.guest_log_throttle.try_pass(Instant::now()).is_none(), "the guest has used up its log budget");
}
