//! Tests of plugins that keep state.

use std::time::Instant;

use super::*;

#[tokio::test]
async fn what_keeps_state_belongs_to_one_subscription() {
    let plugins = start_with(&quick(), FILTER, "keeper");
    let [one, two] = [keeper(&plugins, 1).await, keeper(&plugins, 2).await];
    assert_ne!(one, two);
    let batch = || ["x", "y", "x"].map(|source| from_source(source, "")).to_vec();
    for instance in [&one, &two] {
        assert_eq!(verdicts(&plugins, instance, batch()).await, [Ok(true), Ok(true), Ok(false)]);
        assert_eq!(
            verdicts(&plugins, instance, batch()).await,
            vec![Ok(false); 3],
            "the verdicts come from the plugin's state, not from the cache"
        );
    }
    assert_eq!(plugins.live_instances(), 2);
    // A trial has an instance of its own.
    let trials = plugins.trial(&"t1".into(), plugins.built_in(FILTER), "", batch()).await.unwrap();
    let outcomes: Vec<_> = trials.into_iter().map(|trial| trial.outcome).collect();
    assert_eq!(outcomes, [Ok(Verdict::Pass), Ok(Verdict::Pass), Ok(Verdict::Drop)]);
}

#[tokio::test]
async fn after_a_trap_what_keeps_state_begins_anew_and_goes_on_in_order() {
    let plugins = start_with(&quick(), FILTER, "keeper");
    let filter = keeper(&plugins, 1).await;
    assert_eq!(judge(&plugins, &filter, vec![from_source("x", "")]).await, [Ok(true)]);
    let batch =
        [("x", ""), ("x", ""), ("y", "trap"), ("x", ""), ("x", "")].map(|(source, kind)| from_source(source, kind));
    let answers = judge(&plugins, &filter, batch.to_vec()).await;
    assert!(matches!(answers[2], Err(Fault::Trap(_))));
    let passes: Vec<_> = answers.iter().map(|answer| answer.as_ref().ok().copied()).collect();
    assert_eq!(
        passes,
        [Some(true), Some(false), None, Some(true), Some(false)],
        "the state is reset before the retries and after the trap"
    );
    assert_eq!(judge(&plugins, &filter, vec![from_source("x", "")]).await, [Ok(false)]);
}

#[tokio::test]
async fn what_keeps_state_goes_last() {
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
    let limits = PluginLimits { instances: 2 * workers, idle_seconds: 0, ..quick() };
    let dir = instead_of(FILTER, "keeper");
    let plugins = Plugins::start(&limits, &Compiler::Here, &shared_cache(), Some(dir.path())).unwrap();
    let filter = keeper(&plugins, 1).await;
    assert_eq!(judge(&plugins, &filter, vec![from_source("x", "")]).await, [Ok(true)]);
    for number in 0..10 {
        let other = instance(&plugins, TRANSFORM, &format!(r#"["f{number}"]"#)).await;
        assert!(shape(&plugins, &other, messages(1)).await[0].is_ok());
        assert_eq!(
            judge(&plugins, &filter, vec![from_source("x", "")]).await,
            [Ok(false)],
            "the instance is neither evicted nor dropped as idle"
        );
    }
    drop(filter);
    let patience = Instant::now() + Duration::from_secs(10);
    while plugins.live_instances() > 0 {
        assert!(Instant::now() < patience, "the instance outlives its subscription");
        tokio::task::yield_now().await;
    }
}

#[test]
fn a_guest_sees_the_running_batch_only() {
    use crate::plugin::tests::bindings::filter::tidegate::plugin::body_access::Host as _;
    use crate::plugin::tests::bindings::filter::tidegate::plugin::log;
    use crate::plugin::tests::bindings::filter::tidegate::plugin::log::Host as _;
    use crate::plugin::tests::bindings::filter::tidegate::plugin::types::ValueResult;
    use crate::plugin::tests::host::{Batch, Host};

    let plugin = start(&quick()).built_in(FILTER).clone();
    let key = Key::new(&RandomState::new(), &"t1".into(), &plugin, "", None);
    let mut host = Host::new(&plugin.0.lines, &Instance::new(key, None), &quick());
    assert!(host.get(0, "/n".into()).is_err(), "no call is running");
    let bodies = (0..3).map(|n| message("", &format!(r#"{{"n":{n},"s":"é","o":{{"x":[1]}},"b":true,"z":null}}"#)));
    host.batch = Some(Batch::new(&Arc::new(bodies.collect()), 1..3));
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
    assert!(plugin.0.lines.try_pass(Instant::now()).is_none(), "the guest has used up its log budget");
}
