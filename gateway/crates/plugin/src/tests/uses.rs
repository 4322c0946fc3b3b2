//! Faults and quarantine belong to one use, also where uses share an instance or a call.

use std::time::Instant;

use super::*;
use crate::UseItem;

const PICKY: &str = "({ type }, { broken }) => { if (broken || type === 'bad') throw new Error('no'); \
                     while (type === 'loop'); return true }";

fn strict_limits() -> PluginLimits {
    PluginLimits { quarantine_faults: 3, quarantine_seconds: 3600, ..small_limits() }
}

async fn use_of(plugins: &Plugins, plugin: &Plugin, settings: &str, item: UseItem) -> PluginInstance {
    plugins.configure(&"t1".into(), plugin, settings, item).await.unwrap()
}

#[tokio::test]
async fn a_quarantine_stops_only_its_use_and_ends_with_it() {
    let plugins = start(&strict_limits());
    let mut changes = plugins.quarantine().take_changes().unwrap();
    let picky = script(&plugins, World::Filter, PICKY).await.unwrap();
    let broken = use_of(&plugins, &picky, r#"{"broken":true}"#, 1.into()).await;
    let good = use_of(&plugins, &picky, "{}", 2.into()).await;
    run_filter(&plugins, &broken, messages(3)).await;
    assert!(matches!(run_filter(&plugins, &broken, messages(1)).await[..], [Err(PluginFault::Quarantined(_))]));
    assert_eq!(run_filter(&plugins, &good, messages(1)).await, [Ok(true)]);

    let again = use_of(&plugins, &picky, r#"{"broken":true}"#, 1.into()).await;
    assert!(again.plugin_use().quarantine().is_some(), "another edit of the item does not release it");
    let key = broken.plugin_use().key().clone();
    assert!(matches!(changes.try_recv(), Ok((changed, Some(_))) if changed == key));
    drop((broken, again));
    assert_eq!(changes.recv().await, Some((key, None)));
    assert_eq!(plugins.uses(None).len(), 1);
}

#[tokio::test]
async fn a_shared_call_counts_a_fault_only_for_the_uses_of_its_message() {
    let plugins = start(&PluginLimits { call_ms: SHORT_CALL_MS, ..strict_limits() });
    let picky = script(&plugins, World::Filter, PICKY).await.unwrap();
    let good = use_of(&plugins, &picky, "{}", 1.into()).await;
    let unlucky = use_of(&plugins, &picky, "{}", 2.into()).await;
    assert_eq!(good, unlucky);
    let call = async |through: &PluginInstance, selected: &[(&str, &PluginInstance)]| {
        let messages: Vec<_> = selected.iter().map(|(kind, _)| message(kind, "{}")).collect();
        let uses = selected.iter().map(|(_, instance)| std::iter::once(instance.plugin_use()));
        let shared = through.clone().shared_by(messages.iter().zip(uses));
        let results = run_filter(&plugins, &shared, messages).await;
        results.into_iter().map(|result| result.err().map_or("ok", |fault| fault.kind())).collect::<Vec<_>>()
    };
    let failing = [("bad", &unlucky), ("a", &good), ("bad", &unlucky), ("bad", &unlucky), ("a", &good)];
    assert_eq!(call(&good, &failing).await, ["refused", "ok", "refused", "refused", "ok"]);
    assert!(unlucky.plugin_use().quarantine().is_some() && good.plugin_use().quarantine().is_none());
    assert_eq!(call(&unlucky, &[("a", &unlucky), ("a", &good)]).await, ["quarantined", "ok"]);

    plugins.quarantine().lift(good.tenant(), picky.id());
    assert_eq!(call(&good, &[("loop", &unlucky), ("a", &good)]).await, ["deadline", "ok"]);
    assert!(unlucky.plugin_use().is_slow() && !good.plugin_use().is_slow());
}

#[tokio::test]
async fn a_shared_call_makes_only_the_use_of_a_costly_message_slow() {
    const COSTLY: &str = "({ type }) => { if (type === 'costly') for (let i = 0; i < 2e6; i++); \
                          while (type === 'loop'); return true }";
    let plugins = start(&PluginLimits { call_ms: 1_000, ..default_limits() });
    let costly = script(&plugins, World::Filter, COSTLY).await.unwrap();
    for (id, kind) in [(2, "costly"), (3, "loop")] {
        let good = use_of(&plugins, &costly, "{}", 1.into()).await;
        let unlucky = use_of(&plugins, &costly, "{}", id.into()).await;
        // Another use pays for the start of the instance.
        run_filter(&plugins, &use_of(&plugins, &costly, "{}", 9.into()).await, messages(1)).await;
        let messages = vec![message("a", "{}"), message(kind, "{}")];
        let uses = [&good, &unlucky].map(|instance| std::iter::once(instance.plugin_use()));
        let shared = good.clone().shared_by(messages.iter().zip(uses));
        run_filter(&plugins, &shared, messages).await;
        assert!(unlucky.plugin_use().is_slow() && !good.plugin_use().is_slow(), "{kind}");
    }
}

#[tokio::test]
async fn a_memory_fault_counts_once_for_its_use_whether_or_not_its_retry_succeeds() {
    const GREEDY: &str = "let calls = 0; export default ({ type }) => { calls++; const held = []; \
                          while (type === 'always' || calls > 1) held.push(new Uint8Array(1 << 20)); return true }";
    let plugins = start(&PluginLimits { script_memory_bytes: 4 << 20, ..default_limits() });
    let filter = use_of(&plugins, &script(&plugins, World::Filter, GREEDY).await.unwrap(), "{}", 1.into()).await;
    for (kind, expected, faults) in [("a", Ok(true), 0), ("a", Ok(true), 1), ("always", Err(PluginFault::Memory), 2)] {
        let result = run_filter(&plugins, &filter, messages_of_types([kind])).await.remove(0);
        filter.record_result(&result, Duration::ZERO);
        assert_eq!((result, filter.plugin_use().usage().own_faults()), (expected, faults));
    }
}

#[tokio::test]
async fn no_instance_carries_data_to_another_audience() {
    let plugins = start(&default_limits());
    // The alias hides the change from `changes_module_variables`.
    let text =
        "const box = {}; export default ({ type }) => { const b = box, seen = b.last; b.last = type; return !seen }";
    let hidden = script(&plugins, World::Filter, text).await.unwrap();
    let items = [UseItem::AuditOutput(1), UseItem::AuditOutput(2), UseItem::NgsiSubscription(3), 4.into()];
    let counter = script(&plugins, World::Filter, "let n = 0; export default () => ++n === 1").await.unwrap();
    let counting = [5, 6].map(|id| (&counter, UseItem::Subscription(id)));
    for (plugin, item) in items.map(|item| (&hidden, item)).into_iter().chain(counting) {
        let filter = use_of(&plugins, plugin, "{}", item.clone()).await;
        assert_eq!(run_filter(&plugins, &filter, messages(2)).await, [Ok(true), Ok(false)], "{item:?}");
    }
    let with_secret = async |id: u64| use_of(&plugins, &hidden, r#"{"password":"swordfish"}"#, id.into()).await;
    assert_ne!(with_secret(7).await, with_secret(8).await);
}

/// Leaves a use slow, but so that its next quick call ends that.
fn make_slow_long_ago(instance: &PluginInstance) {
    let pace = &instance.plugin_use().pace;
    pace.record(Duration::ZERO, 1_000, Instant::now());
    pace.mark_slow(Instant::now().checked_sub(Duration::from_mins(2)).unwrap());
}

#[tokio::test]
async fn cached_verdicts_end_the_slowness_of_a_filter() {
    let plugins = start(&default_limits());
    let filter = instance(&plugins, FILTER, "'a'").await;
    assert_eq!(run_filter_cached(&plugins, &filter, messages(1)).await, [Ok(true)]);
    make_slow_long_ago(&filter);
    assert_eq!(run_filter_cached(&plugins, &filter, messages(1)).await, [Ok(true)]);
    assert!(!filter.is_slow());
}

#[tokio::test]
async fn quick_calls_do_not_end_the_slowness_of_a_use_that_is_slow_to_start() {
    let plugins = start(&PluginLimits { call_ms: 50, configure_ms: 30_000, ..small_limits() });
    let text = "let n = 0; for (let i = 0; i < 5_000_000; i++) n += i; export default () => true";
    let filter = configure(&plugins, &script(&plugins, World::Filter, text).await.unwrap(), "null").await;
    assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(true)]);
    make_slow_long_ago(&filter);
    assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(true)]);
    assert!(filter.is_slow());
}

#[tokio::test]
async fn recent_faults_end_after_a_quiet_time_or_a_release() {
    let plugins = start(&strict_limits());
    let filter = use_of(&plugins, &script(&plugins, World::Filter, PICKY).await.unwrap(), "{}", 1.into()).await;
    for fault in [PluginFault::Deadline, PluginFault::Refused("no".into()), PluginFault::Quarantined("no".into())] {
        filter.record_result::<bool>(&Err(fault), Duration::ZERO);
    }
    let recent = |minutes| {
        let faults = filter.plugin_use().recent_faults(Instant::now() + Duration::from_mins(minutes));
        faults.map(|faults| (faults.count, faults.timeouts))
    };
    assert_eq!([recent(0), recent(15)], [Some((2, 1)), None]);
    plugins.quarantine().lift(filter.tenant(), filter.plugin().id());
    assert_eq!(recent(0), None);
}
