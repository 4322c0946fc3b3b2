//! Tests that plugins that fail, loop or exceed their limits affect only themselves.

use std::time::Instant;

use super::*;

#[tokio::test]
async fn endless_loop_hits_the_deadline() {
    let plugins = start_with_replacement(&PluginLimits { call_ms: 50, ..small_limits() }, FILTER, "loop");
    let instance = instance(&plugins, FILTER, "").await;
    let started = Instant::now();
    assert_eq!(run_filter(&plugins, &instance, messages(4)).await, vec![Err(PluginFault::Deadline); 4]);
    assert!(
        started.elapsed() >= Duration::from_millis(200),
        "each message gets the full time limit: {:?}",
        started.elapsed()
    );
    assert!(started.elapsed() < Duration::from_secs(30), "{:?}", started.elapsed());
}

#[tokio::test]
async fn memory_has_a_limit() {
    let plugins = start_with_replacement(&small_limits(), FILTER, "memory");
    let instance = instance(&plugins, FILTER, "").await;
    assert_eq!(run_filter(&plugins, &instance, messages(2)).await, vec![Err(PluginFault::Memory); 2]);
}

#[tokio::test]
async fn wrong_number_of_results_is_a_fault() {
    let plugins = start_with_replacement(&small_limits(), FILTER, "wrong-length");
    let instance = instance(&plugins, FILTER, "").await;
    let expected = PluginFault::WrongLength { messages: 1, results: 0 };
    assert_eq!(run_filter(&plugins, &instance, messages(3)).await, vec![Err(expected); 3]);
}

#[tokio::test]
async fn retries_hide_an_occasional_trap() {
    let third = start_with_replacement(&small_limits(), FILTER, "trap-third");
    let filter = instance(&third, FILTER, "").await;
    for count in [1, 1, 1, 9, 2] {
        assert_eq!(run_filter(&third, &filter, messages(count)).await, vec![Ok(true); count]);
    }
    let third = start_with_replacement(&small_limits(), TRANSFORM, "shape-trap-third");
    let transform = instance(&third, TRANSFORM, "").await;
    assert!(run_transform(&third, &transform, messages(9)).await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn only_offending_messages_get_a_fault() {
    let plugins = start(&PluginLimits { copy_bytes: 8 << 10, ..small_limits() });
    let transform = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    let large = format!(r#"{{"id":"1","f":"{}"}}"#, "x".repeat(9 << 10));
    let batch = (0..30).map(|i| message("", if i % 3 == 2 { &large } else { r#"{"id":"1","f":7,"g":8}"# })).collect();
    for (i, result) in run_transform(&plugins, &transform, batch).await.into_iter().enumerate() {
        match result {
            Ok(body) if i % 3 != 2 => {
                assert!(body.windows(5).any(|part| part == b"\"f\":7"), "{body:?}");
            }
            Err(PluginFault::Output(_)) if i % 3 == 2 => {}
            other => panic!("{i}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn transform_may_return_non_json() {
    let plugins = start_with_replacement(&small_limits(), TRANSFORM, "garbage");
    let transform = instance(&plugins, TRANSFORM, "").await;
    let results = run_transform(&plugins, &transform, messages(3)).await;
    assert_eq!(results, vec![Ok(Bytes::from_static(b"\xff\xfe\n\n{\"not\": JSON\r\n\0")); 3]);
}

#[tokio::test]
async fn huge_bodies_are_faults() {
    let small = start_with_replacement(&small_limits(), TRANSFORM, "huge");
    let transform = instance(&small, TRANSFORM, "").await;
    assert_eq!(run_transform(&small, &transform, messages(2)).await, vec![Err(PluginFault::Memory); 2]);
    let generous = PluginLimits { memory_bytes: 128 << 20, ..small_limits() };
    let large = start_with_replacement(&generous, TRANSFORM, "huge");
    let transform = instance(&large, TRANSFORM, "").await;
    assert_eq!(
        run_transform(&large, &transform, messages(1)).await,
        [Err(PluginFault::Output("more data than plugins.copy_bytes allows".into()))]
    );
}

#[tokio::test]
async fn output_size_is_limited() {
    let plugins = start(&PluginLimits { output_bytes: 64, ..small_limits() });
    let transform = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    let batch = [10, 100].map(|length| message("", &format!(r#"{{"f":"{}"}}"#, "x".repeat(length))));
    let results = run_transform(&plugins, &transform, batch.to_vec()).await;
    assert!(results[0].is_ok());
    assert_eq!(
        results[1],
        Err(PluginFault::Output("a body of 108 bytes, above the limit of 64 (plugins.output_bytes)".into()))
    );
}

#[tokio::test]
async fn faulty_guest_does_not_affect_others() {
    let plugins = start_with_replacement(&PluginLimits { call_ms: SHORT_CALL_MS, ..small_limits() }, FILTER, "loop");
    let (faulty, healthy) = (instance(&plugins, FILTER, "").await, instance(&plugins, TRANSFORM, r#"["f"]"#).await);
    let (filtered, transformed) =
        tokio::join!(run_filter(&plugins, &faulty, messages(1)), run_transform(&plugins, &healthy, messages(1)));
    assert_eq!(filtered, [Err(PluginFault::Deadline)]);
    assert!(transformed[0].is_ok());
    assert!(run_transform(&plugins, &healthy, messages(1)).await[0].is_ok());
}

#[tokio::test]
async fn instance_that_hit_the_deadline_is_isolated() {
    let plugins = start_with_replacement(&PluginLimits { call_ms: 300, ..small_limits() }, FILTER, "loop");
    let (faulty, healthy) = (instance(&plugins, FILTER, "").await, instance(&plugins, TRANSFORM, r#"["f"]"#).await);
    assert_eq!(run_filter(&plugins, &faulty, messages(1)).await, [Err(PluginFault::Deadline)]);
    assert!(run_transform(&plugins, &healthy, messages(1)).await[0].is_ok());
    let filtered = async { (run_filter(&plugins, &faulty, messages(1)).await, Instant::now()) };
    let transformed = async { (run_transform(&plugins, &healthy, messages(1)).await, Instant::now()) };
    let ((filtered, slow_done), (transformed, fast_done)) = tokio::join!(filtered, transformed);
    assert!(filtered == [Err(PluginFault::Deadline)] && transformed[0].is_ok());
    assert!(fast_done < slow_done, "the later call finishes first");
}

#[tokio::test]
async fn call_of_the_wrong_world_is_refused() {
    let plugins = start(&small_limits());
    let filter = instance(&plugins, FILTER, "'a'").await;
    assert!(matches!(run_transform(&plugins, &filter, messages(1)).await[..], [Err(PluginFault::Refused(_))]));
    assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Ok(true)]);
}

#[tokio::test]
async fn callers_wait_while_the_queue_is_full() {
    let plugins = start(&PluginLimits { queue_length: 1, ..default_limits() });
    let filter = instance(&plugins, FILTER, "'a'").await;
    let callers = (0..50).map(|_| run_filter(&plugins, &filter, messages(16)));
    for results in futures_util::future::join_all(callers).await {
        assert_eq!(results, vec![Ok(true); 16]);
    }
}

#[tokio::test]
async fn instances_are_shared_bounded_and_dropped_when_idle() {
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
    let plugins = start(&PluginLimits { instances: 3 * workers, ..default_limits() });
    let first = instance(&plugins, FILTER, "'a'").await;
    assert_eq!(first, instance(&plugins, FILTER, "'a'").await);
    assert_ne!(first, plugins.configure(&"t2".into(), plugins.built_in(FILTER), "'a'", 1).await.unwrap());
    assert_eq!(plugins.live_instances(), 0, "instances are created on the first message");
    for i in 0..40 {
        let filter = instance(&plugins, FILTER, &format!("'{i}'")).await;
        run_filter(&plugins, &filter, messages(1)).await;
        assert!(plugins.live_instances() <= 3 * workers);
    }
    assert_eq!(run_filter(&plugins, &first, messages(1)).await, [Ok(true)], "an evicted instance is recreated");

    let short_timeout = start(&PluginLimits { idle_seconds: 0, ..default_limits() });
    let filter = instance(&short_timeout, FILTER, "'a'").await;
    run_filter(&short_timeout, &filter, messages(1)).await;
    let deadline = Instant::now() + Duration::from_secs(10);
    while short_timeout.live_instances() > 0 {
        assert!(Instant::now() < deadline, "never dropped");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn unavailable_plugin_reports_its_reason() {
    let plugins = start(&small_limits());
    let gone = Plugin::unavailable(id("mine"), World::Filter, "it is too old");
    let filter = plugins.configure(&"t1".into(), &gone, "{}", 1).await.unwrap();
    let fault = PluginFault::Unavailable("it is too old".into());
    assert_eq!(run_filter_cached(&plugins, &filter, messages(2)).await, vec![Err(fault.clone()); 2]);
    assert_eq!(run_filter(&plugins, &filter, messages(2)).await, vec![Err(fault.clone()); 2]);
    let healthy = load(&plugins, &component("type-filter")).await.unwrap();
    assert_ne!(filter, plugins.configure(&"t1".into(), &healthy, "{}", 1).await.unwrap());
}

#[tokio::test]
async fn large_tenant_does_not_evict_a_small_one() {
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
    let plugins = start(&PluginLimits { instances: 4 * workers, ..small_limits() });
    let modest = instance(&plugins, FILTER, "'a'").await;
    run_filter(&plugins, &modest, messages(1)).await;
    for number in 0..12 * workers {
        let settings = format!("'{number}'");
        let filter = plugins.configure(&"t2".into(), plugins.built_in(FILTER), &settings, 1).await.unwrap();
        run_filter(&plugins, &filter, messages(1)).await;
        assert!(plugins.live_instances() <= 4 * workers);
    }
    run_filter(&plugins, &modest, messages(1)).await;
    assert_eq!(plugins.usage(&"t1".into(), plugins.built_in(FILTER).id()).instances, 1, "the instance was not evicted");
}

#[tokio::test]
async fn stateful_instances_are_limited_and_keep_their_state() {
    let plugins = start_with_replacement(&PluginLimits { instances: 12, ..small_limits() }, FILTER, "keeper");
    let passes =
        async |filter: &PluginInstance| run_filter(&plugins, filter, vec![from_source("x", "")]).await == [Ok(true)];
    let mut instances = Vec::new();
    for subscription in 0..12 {
        instances.push(stateful_filter(&plugins, subscription).await);
    }
    for round in 0..3 {
        for filter in &instances {
            assert_eq!(passes(filter).await, round == 0, "{round}: only the first message is new to it");
        }
    }
    let configure = || async {
        let result = plugins.configure(&"t2".into(), plugins.built_in(FILTER), "", 12).await;
        result.map_err(|error| error.to_string())
    };
    assert!(configure().await.unwrap_err().contains("at most 12 such plugins are allowed (plugins.instances)"));
    // Dropping an instance frees its permit, and an existing subscription always gets one.
    instances.pop();
    instances.push(configure().await.unwrap());
    assert!(passes(&instances[11]).await && !passes(&instances[11]).await && !passes(&instances[0]).await);
    let old = plugins.configure_existing(&"t1".into(), plugins.built_in(FILTER), "", 13).await.unwrap();
    assert!(passes(&old).await);
    assert!(configure().await.is_err());
}

#[tokio::test]
async fn hanging_configure_does_not_block_others() {
    let plugins = start_with_replacement(&PluginLimits { call_ms: 300, ..small_limits() }, FILTER, "keeper");
    let healthy = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    assert!(run_transform(&plugins, &healthy, messages(1)).await[0].is_ok());
    let tenant = Tenant::from("t1");
    let configure = |settings| plugins.configure(&tenant, plugins.built_in(FILTER), settings, 1);
    let others = async {
        for _ in 0..10 {
            assert!(run_transform(&plugins, &healthy, messages(1)).await[0].is_ok());
        }
    };
    let mut hanging = std::pin::pin!(configure(r#""loop""#));
    tokio::select! {
        biased;
        _ = &mut hanging => panic!("the other calls waited for the configuration"),
        () = others => {}
    }
    let looping = hanging.await;
    assert!(matches!(looping, Err(PluginError::Fault { fault: PluginFault::Deadline, .. })));
    assert!(matches!(configure(r#""deep""#).await, Err(PluginError::Fault { fault: PluginFault::Trap(_), .. })));

    let start = load(&plugins, &component("faulty/loop-start")).await.unwrap();
    let looping = plugins.configure(&tenant, &start, "", 1).await;
    assert!(matches!(looping, Err(PluginError::Fault { fault: PluginFault::Deadline, .. })), "{looping:?}");
    assert!(plugins.quarantine().list(None).is_empty());
}

fn fault_count(plugins: &Plugins, plugin: BuiltInPlugin, kind: &str) -> u64 {
    let usage = plugins.usage(&"t1".into(), plugins.built_in(plugin).id());
    usage.faults[PluginFault::KINDS.iter().position(|listed| *listed == kind).unwrap()]
}

#[tokio::test]
async fn repeated_failures_cause_quarantine() {
    let limits = PluginLimits { quarantine_faults: 6, ..small_limits() };
    let plugins = start_with_replacement(&limits, FILTER, "wrong-length");
    let tenants = ["t1", "t2"].map(Tenant::from);
    let [filter, other] = [0, 1].map(|index| (plugins.built_in(FILTER).clone(), tenants[index].clone()));
    let filter = plugins.configure(&filter.1, &filter.0, "", 1).await.unwrap();
    let other = plugins.configure(&other.1, &other.0, "", 1).await.unwrap();
    let id = plugins.built_in(FILTER).id();
    // Five failures: the batch, and each message on retry.
    let fault = PluginFault::WrongLength { messages: 1, results: 0 };
    assert_eq!(run_filter(&plugins, &filter, messages(4)).await, vec![Err(fault.clone()); 4]);
    assert_eq!(plugins.quarantine().get(&tenants[0], id), None);
    let last = PluginFault::WrongLength { messages: 3, results: 2 }.to_string();
    let quarantined = PluginFault::Quarantined(last.as_str().into());
    let results = run_filter(&plugins, &filter, messages(3)).await;
    assert_eq!(results, vec![Err(quarantined.clone()); 3], "the failed batch reached the limit");
    let calls = plugins.usage(&tenants[0], id).calls;
    assert_eq!(run_filter_cached(&plugins, &filter, messages(2)).await, vec![Err(quarantined); 2]);
    assert_eq!(plugins.usage(&tenants[0], id).calls, calls);
    assert_eq!(fault_count(&plugins, FILTER, "quarantined"), 5);
    assert_eq!(run_filter(&plugins, &other, messages(1)).await, [Err(fault.clone())], "another tenant is not affected");

    let entry = plugins.quarantine().get(&tenants[0], id).unwrap();
    assert_eq!(*entry.reason, *last);
    let key = filter.plugin_use().key();
    assert!(matches!(&plugins.quarantine().list(None)[..], [listed] if listed.key() == key));
    assert!(plugins.quarantine().list(Some(&tenants[1])).is_empty());
    assert!(plugins.quarantine().lift(&tenants[0], id) && !plugins.quarantine().lift(&tenants[0], id));
    assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Err(fault)]);

    let mut changes = plugins.quarantine().take_changes().unwrap();
    assert_eq!(changes.recv().await, Some((key.clone(), Some(entry.clone()))));
    assert_eq!(changes.recv().await, Some((key.clone(), None)));
    let restarted = start_with_replacement(&limits, FILTER, "wrong-length");
    restarted.quarantine().restore(key.clone(), entry);
    let filter = restarted.configure(&tenants[0], restarted.built_in(FILTER), "", 1).await.unwrap();
    assert!(matches!(run_filter(&restarted, &filter, messages(1)).await[..], [Err(PluginFault::Quarantined(_))]));
}

#[tokio::test]
async fn consecutive_refusals_cause_quarantine() {
    let limits = PluginLimits { quarantine_faults: 3, output_bytes: 4, ..small_limits() };
    let plugins = start(&limits);
    let transform = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    assert!(matches!(
        run_transform(&plugins, &transform, messages(2)).await[..],
        [Err(PluginFault::Output(_)), Err(_)]
    ));
    assert!(plugins.quarantine().list(None).is_empty());
    run_transform(&plugins, &transform, messages(1)).await;
    assert_eq!(plugins.quarantine().list(None).len(), 1);
    assert_eq!(fault_count(&plugins, TRANSFORM, "output"), 3);
    let results = run_transform(&plugins, &transform, messages(1)).await;
    assert!(
        matches!(&results[..], [Err(PluginFault::Quarantined(reason))] if reason.contains("a body of ")),
        "{results:?}"
    );
}

#[tokio::test]
async fn occasional_refusals_do_not_cause_quarantine() {
    let plugins = start(&PluginLimits { quarantine_faults: 3, ..small_limits() });
    let text = "({ type }) => { if (type === 'bad') throw new Error('that is bad'); return true }";
    let filter = configure(&plugins, &script(&plugins, World::Filter, text).await.unwrap(), "{}").await;
    for _ in 0..3 {
        let results =
            run_filter(&plugins, &filter, messages_of_types(["bad", "bad", "good", "bad", "bad", "good"])).await;
        assert_eq!(results.iter().filter(|result| result.is_ok()).count(), 2, "{results:?}");
    }
    assert!(plugins.quarantine().list(None).is_empty());
    run_filter(&plugins, &filter, messages_of_types(["bad"; 3])).await;
    assert_eq!(plugins.quarantine().list(None).len(), 1);
}

#[tokio::test]
async fn usage_is_counted_by_tenant_and_version() {
    let plugins = start(&PluginLimits { idle_seconds: 0, ..small_limits() });
    let uploaded = load(&plugins, &component("type-filter")).await.unwrap();
    let first = plugins.configure(&"t1".into(), &uploaded, "'a'", 1).await.unwrap();
    let second = instance(&plugins, FILTER, "'a'").await;
    run_filter_cached(&plugins, &first, messages_of_types(["a", "b", "b"])).await;
    run_filter_cached(&plugins, &second, messages_of_types(["a"])).await;
    run_filter_cached(&plugins, &second, messages_of_types(["a"])).await;
    let usage = plugins.usage(&"t1".into(), uploaded.id());
    assert_eq!((usage.calls, usage.messages, usage.dropped), (1, 3, 2));
    assert!(usage.cpu_time > Duration::ZERO && usage.memory_bytes >= 1 << 16);
    let usage = plugins.usage(&"t1".into(), plugins.built_in(FILTER).id());
    assert_eq!((usage.calls, usage.messages, usage.dropped), (1, 2, 0), "one verdict came from the cache");
    assert_eq!(plugins.usage(&"t2".into(), uploaded.id()), PluginUsage::default());
    assert!(plugins.usages().iter().any(|(id, _)| id == uploaded.id()));
    let id = uploaded.id().clone();
    drop((first, uploaded));
    let deadline = Instant::now() + Duration::from_secs(10);
    while plugins.usages().iter().any(|(listed, _)| *listed == id) {
        assert!(Instant::now() < deadline, "the usage of a dropped plugin is still listed");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn stopped_pool_fails_immediately() {
    let plugins = start_with_replacement(&PluginLimits { call_ms: 50, ..small_limits() }, FILTER, "loop");
    let filter = instance(&plugins, FILTER, "").await;
    let (running, waiting, ()) =
        tokio::join!(run_filter(&plugins, &filter, messages(1)), run_filter(&plugins, &filter, messages(2)), async {
            tokio::task::yield_now().await;
            let plugins = plugins.clone();
            tokio::task::spawn_blocking(move || plugins.stop()).await.unwrap();
        });
    assert!(matches!(running[..], [Err(PluginFault::Deadline | PluginFault::Stopped)]), "{running:?}");
    assert_eq!(waiting, vec![Err(PluginFault::Stopped); 2]);
    assert_eq!(run_filter(&plugins, &filter, messages(1)).await, [Err(PluginFault::Stopped)]);
    let result = plugins.configure(&"t1".into(), plugins.built_in(FILTER), "", 1).await;
    assert!(matches!(result, Err(PluginError::Fault { fault: PluginFault::Stopped, .. })));
    assert_eq!(plugins.live_instances(), 0);
}

fn address_space_kib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmSize")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Leaking the 1800 instances of 300 rounds would take 7 TiB of address space. Concurrent tests hold a few hundred
/// instances.
#[tokio::test]
async fn repeated_faults_leak_no_address_space() {
    let plugins = start_with_replacement(&small_limits(), FILTER, "wrong-length");
    let filter = instance(&plugins, FILTER, "").await;
    let healthy = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    let before = address_space_kib();
    for _ in 0..300 {
        let results = run_filter(&plugins, &filter, messages(5)).await;
        assert!(results.iter().all(Result::is_err));
        assert!(plugins.live_instances() <= 1);
        assert!(run_transform(&plugins, &healthy, messages(1)).await[0].is_ok());
    }
    let grown = address_space_kib().saturating_sub(before);
    assert!(grown < 3 << 30, "address space grew by {grown} KiB");
}
