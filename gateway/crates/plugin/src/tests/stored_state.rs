//! Tests that a message's result does not depend on its batch, and of the state that the gateway keeps for plugins.

use super::*;

async fn script_filter(plugins: &Plugins, text: &str) -> PluginInstance {
    configure(plugins, &script(plugins, World::Filter, text).await.unwrap(), "null").await
}

/// Each message takes a small part of the time limit, and all of them together several times the limit.
#[tokio::test]
async fn the_time_limit_is_for_one_message() {
    let plugins = start(&PluginLimits { call_ms: SHORT_CALL_MS, ..small_limits() });
    let text = "let calls = 0; export default () => { for (let i = 0; i < 90_000; i++); return ++calls % 2 === 0 }";
    let alternating = script_filter(&plugins, text).await;
    let expected: Vec<_> = (1..=200).map(|calls| Ok(calls % 2 == 0)).collect();
    assert_eq!(run_filter(&plugins, &alternating, messages(200)).await, expected);

    let slow = configure(&plugins, &load(&plugins, &component("faulty/slow")).await.unwrap(), "null").await;
    let cheap_then_costly = [vec!["1"; 300], vec!["1500000"; 200]].concat();
    assert_eq!(run_filter(&plugins, &slow, messages_of_types(cheap_then_costly)).await, vec![Ok(true); 500]);
    for instance in [alternating, slow] {
        let usage = plugins.usage(&"t1".into(), instance.plugin().id());
        assert!(usage.faults == [0; PluginFault::KINDS.len()], "{usage:?}");
    }
}

#[tokio::test]
async fn a_script_keeps_its_global_variables_when_its_use_becomes_slow() {
    let plugins = start(&small_limits());
    for text in [
        "let calls = 0; export default () => ++calls > 1",
        // `changes_module_variables` does not see this change.
        "const box = { calls: 0 }; export default () => { const alias = box; return ++alias.calls > 1 }",
    ] {
        let filter = script_filter(&plugins, text).await;
        assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(false)], "{text}");
        filter.plugin_use().pace.mark_slow(std::time::Instant::now());
        assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(true)], "{text}");
    }
}

#[tokio::test]
async fn messages_behind_a_failed_one_wait_and_a_fault_leaves_no_state() {
    let plugins = start(&small_limits());
    let text = "(m, _, state) => { state.n = (state.n ?? 0) + 1; if (m.type) throw 'bad'; return state.n === 2 }";
    let filter = script_filter(&plugins, text).await.stopping_failed_sources();
    let batch =
        [("a", ""), ("a", "bad"), ("b", ""), ("a", ""), ("b", "")].map(|(source, kind)| from_source(source, kind));
    let bad = Err(PluginFault::Refused("the script threw bad".into()));
    let expected = [Ok(false), bad, Ok(false), Err(PluginFault::Stopped), Ok(true)];
    assert_eq!(run_filter(&plugins, &filter, batch.to_vec()).await, expected);
    assert_eq!(run_filter(&plugins, &filter, vec![from_source("a", "")]).await, [Ok(true)]);
}

#[tokio::test]
async fn state_is_stored_again_once_the_instance_that_held_it_is_gone() {
    let plugins = start(&small_limits());
    let store = Arc::new(MemoryStore::default());
    let marker = crate::StateWrites { source_state: Some(crate::STATE_IN_INSTANCE.into()), keys: Vec::new() };
    crate::StateStore::write(&*store, 0, &"a".into(), marker).unwrap();
    let filter = script_filter(&plugins, "(m, _, state) => (state.n = 1)").await.with_store(store.clone());
    assert_eq!(run_filter(&plugins, &filter, vec![from_source("a", "")]).await, [Ok(true)]);
    assert_eq!(crate::StateStore::source_state(&*store, 0, &"a".into()), r#"{"n":1}"#);
}

#[tokio::test]
async fn state_that_json_cannot_hold_stays_in_the_instance() {
    let plugins = start(&PluginLimits { state_bytes: 1_000, ..small_limits() });
    for (initial, check, is_in_instance) in [
        ("{ list: [1, { a: null }], gone: undefined }", "kept.list[1].a === null", false),
        ("new Set([1])", "kept.has(1)", true),
        ("() => 5", "kept() === 5", true),
        ("[Infinity]", "kept[0] === Infinity", true),
        ("Array(2).fill({})", "kept[0] === kept[1]", true),
        ("'x'.repeat(2000)", "kept.length === 2000", true),
    ] {
        let text = format!(
            "(m, _, state) => {{ const {{ kept }} = state; state.kept ??= ({initial}); return !!kept && {check} }}"
        );
        let filter = script_filter(&plugins, &text).await;
        assert_eq!(run_filter(&plugins, &filter, messages(3)).await, [false, true, true].map(Ok), "{initial}");
        assert_eq!(filter.subscription_usage().has_instance_state, is_in_instance, "{initial}");
    }
}

#[tokio::test]
async fn state_in_the_instance_ends_with_a_fault_for_new_sources_and_is_never_discarded() {
    let plugins = start(&PluginLimits { script_memory_bytes: 12 << 20, ..default_limits() });
    let text =
        "(m, _, state) => { const isKnown = 'kept' in state; state.kept ??= new ArrayBuffer(+m.type); return isKnown }";
    let filter = script_filter(&plugins, text).await.with_store(Arc::new(MemoryStore::default()));
    let from = |sources: std::ops::Range<u32>, bytes| sources.map(|n| from_source(&n.to_string(), bytes)).collect();
    assert!(run_filter(&plugins, &filter, from(0..10_100, "1")).await.iter().all(|result| *result == Ok(false)));
    let large = run_filter(&plugins, &filter, from(10_100..10_200, "200000")).await;
    assert!(large.iter().all(|result| matches!(result, Ok(false) | Err(PluginFault::StateFull(_)))), "{large:?}");
    assert!(large[99].as_ref().unwrap_err().to_string().contains("plugins.script_memory_bytes"));
    assert_eq!(run_filter(&plugins, &filter, from(0..100, "1")).await, vec![Ok(true); 100]);
}

#[tokio::test]
async fn values_that_cannot_be_stored_or_sent_are_named() {
    let plugins = start(&PluginLimits { state_bytes: 100, ..small_limits() });
    let keys =
        |call: &str| format!("import {{ keys }} from 'tidegate'; export default () => {{ keys.{call}; return true }}");
    let processor = |value: &str| format!("export function onMessage(m, context) {{ context.state.seen = {value} }}");
    for (world, text, expected) in [
        (World::Processor, processor("new Set([1])"), "context.state.seen has the type Set"),
        (World::Processor, processor("[new Float32Array(2)]"), "context.state.seen.0 has the type Float32Array"),
        (World::Transform, "() => ({ rows: new Map([[1, 2]]) })".to_owned(), "result.rows has the type Map"),
        (World::Filter, keys("set(undefined)"), "the key must be a string or a number"),
        (World::Filter, keys("set('a', new Set())"), "the value has the type Set"),
        (World::Filter, keys("set('a', 1, 60)"), "such as {ttlSeconds: 60}"),
        (World::Filter, keys("set('a', 1, { ttlSeconds: 0 })"), "expires after 0 seconds"),
        (World::Filter, keys("set('x'.repeat(513))"), "513 bytes in a key, above the limit of 512"),
        (World::Filter, keys("set('a', 'x'.repeat(100))"), "(plugins.state_bytes)"),
        (World::Filter, keys("has(0); for (let i = 0; i < 1001; i++) keys.delete(i)"), "1001 changed keys"),
    ] {
        let plugin = script(&plugins, world, &text).await.unwrap();
        let trials = plugins.run_trials(&"t1".into(), &plugin, "null", messages(1)).await.unwrap();
        let fault = trials[0].outcome.as_ref().unwrap_err().to_string();
        assert!(fault.contains(expected), "{text}: {fault}");
    }
}

#[tokio::test]
async fn keys_are_shared_by_sources_and_expire() {
    let plugins = start(&small_limits());
    let dedup = plugins.load_built_in("dedup").await.unwrap().unwrap();
    let text = "import { keys } from 'tidegate';
        export default ({ body }) => !keys.has(body.id) && (keys.set(body.id, 1, { ttlSeconds: 60 }), true)";
    let own = script(&plugins, World::Filter, text).await.unwrap();
    let sample = |(source, minute_second, id): (&str, &str, u32)| {
        let time = format!("2026-11-30T00:{minute_second}Z").into();
        Arc::new(Message { source: source.into(), time, ..Message::clone(&message("", &format!(r#"{{"id":{id}}}"#))) })
    };
    let samples = [("a", "00:00", 1), ("b", "00:59", 1), ("b", "00:59", 2), ("a", "01:00", 1)].map(sample);
    for plugin in [dedup, own] {
        let trials = plugins.run_trials(&"t1".into(), &plugin, r#"{"key":"/id","seconds":60}"#, samples.to_vec()).await;
        let passes: Vec<_> = trials.unwrap().into_iter().map(|trial| trial.outcome == Ok(Verdict::Pass)).collect();
        assert_eq!(passes, [true, false, true, true], "{plugin:?}");
    }
}

#[tokio::test]
async fn recent_lines_have_their_subscription_source_and_stack() {
    let plugins = start(&small_limits());
    let text = "function inner(m) {\n  return m.a.b;\n}\nexport default function filter(m) {\n  console.log(NaN);\n  return !inner(m);\n}";
    run_filter(&plugins, &script_filter(&plugins, text).await, vec![from_source("pump", "")]).await;
    let RecentLog { entries, .. } = plugins.recent_log(&"t1".into(), "script", 0);
    let [line, fault] = &entries[..] else { panic!("{entries:?}") };
    assert_eq!((&*line.line.text, line.user, &line.source), ("NaN", 1, &Some("pump".into())));
    assert!(fault.line.text.contains("TypeError") && fault.source == line.source, "{fault:?}");
    let stack = fault.stack.as_deref().unwrap();
    assert!(stack.starts_with("at inner (line 2, ") && stack.contains("\nat filter (line 6, "), "{stack}");
}
