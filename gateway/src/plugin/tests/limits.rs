//! Tests that plugins that fail, loop or exceed their limits affect only themselves.

use std::time::Instant;

use super::*;

#[tokio::test]
async fn an_endless_loop_ends() {
    let plugins = start_with(&quick(), FILTER, "loop");
    let instance = instance(&plugins, FILTER, "").await;
    let started = Instant::now();
    assert_eq!(judge(&plugins, &instance, messages(4)).await, vec![Err(Fault::Deadline); 4]);
    assert!(
        started.elapsed() >= Duration::from_millis(200),
        "each message gets the full time limit: {:?}",
        started.elapsed()
    );
    assert!(started.elapsed() < Duration::from_secs(30), "{:?}", started.elapsed());
}

#[tokio::test]
async fn memory_has_a_limit() {
    let plugins = start_with(&PluginLimits { call_ms: 2000, ..quick() }, FILTER, "memory");
    let instance = instance(&plugins, FILTER, "").await;
    assert_eq!(judge(&plugins, &instance, messages(2)).await, vec![Err(Fault::Memory); 2]);
}

#[tokio::test]
async fn a_wrong_number_of_answers_is_a_fault() {
    let plugins = start_with(&quick(), FILTER, "wrong-length");
    let instance = instance(&plugins, FILTER, "").await;
    let expected = Fault::WrongLength { messages: 1, answers: 0 };
    assert_eq!(judge(&plugins, &instance, messages(3)).await, vec![Err(expected); 3]);
}

#[tokio::test]
async fn a_guest_that_wears_out_loses_nothing() {
    let third = start_with(&quick(), FILTER, "trap-third");
    let filter = instance(&third, FILTER, "").await;
    for count in [1, 1, 1, 9, 2] {
        assert_eq!(judge(&third, &filter, messages(count)).await, vec![Ok(true); count]);
    }
    let third = start_with(&quick(), TRANSFORM, "shape-trap-third");
    let transform = instance(&third, TRANSFORM, "").await;
    assert!(shape(&third, &transform, messages(9)).await.iter().all(Result::is_ok));
}

#[tokio::test]
async fn only_the_culprits_fault() {
    let plugins = start(&PluginLimits { copy_bytes: 8 << 10, ..quick() });
    let transform = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    let large = format!(r#"{{"id":"1","f":"{}"}}"#, "x".repeat(9 << 10));
    let batch = (0..30).map(|i| message("", if i % 3 == 2 { &large } else { r#"{"id":"1","f":7,"g":8}"# })).collect();
    for (i, answer) in shape(&plugins, &transform, batch).await.into_iter().enumerate() {
        match answer {
            Ok(body) if i % 3 != 2 => {
                assert!(body.windows(5).any(|part| part == b"\"f\":7"), "{body:?}");
            }
            Err(Fault::Output(_)) if i % 3 == 2 => {}
            other => panic!("{i}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_transform_may_make_something_else_than_json() {
    let plugins = start_with(&quick(), TRANSFORM, "garbage");
    let transform = instance(&plugins, TRANSFORM, "").await;
    let answers = shape(&plugins, &transform, messages(3)).await;
    assert_eq!(answers, vec![Ok(Bytes::from_static(b"\xff\xfe\n\n{\"not\": JSON\r\n\0")); 3]);
}

#[tokio::test]
async fn huge_bodies_are_faults() {
    let small = start_with(&PluginLimits { call_ms: 2000, ..quick() }, TRANSFORM, "huge");
    let transform = instance(&small, TRANSFORM, "").await;
    assert_eq!(shape(&small, &transform, messages(2)).await, vec![Err(Fault::Memory); 2]);
    let roomy = PluginLimits { memory_bytes: 128 << 20, call_ms: 5000, ..quick() };
    let large = start_with(&roomy, TRANSFORM, "huge");
    let transform = instance(&large, TRANSFORM, "").await;
    assert_eq!(
        shape(&large, &transform, messages(1)).await,
        [Err(Fault::Output("more than the gateway copies".into()))]
    );
}

#[tokio::test]
async fn a_body_has_a_limit() {
    let plugins = start(&PluginLimits { output_bytes: 64, ..quick() });
    let transform = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    let batch = [10, 100].map(|length| message("", &format!(r#"{{"f":"{}"}}"#, "x".repeat(length))));
    let answers = shape(&plugins, &transform, batch.to_vec()).await;
    assert!(answers[0].is_ok());
    assert_eq!(
        answers[1],
        Err(Fault::Output("a body of 108 bytes, above the limit of 64 (plugins.output_bytes)".into()))
    );
}

#[tokio::test]
async fn others_go_on_beside_a_faulty_guest() {
    let plugins = start_with(&quick(), FILTER, "loop");
    let (faulty, sound) = (instance(&plugins, FILTER, "").await, instance(&plugins, TRANSFORM, r#"["f"]"#).await);
    let (judged, shaped) = tokio::join!(judge(&plugins, &faulty, messages(1)), shape(&plugins, &sound, messages(1)));
    assert_eq!(judged, [Err(Fault::Deadline)]);
    assert!(shaped[0].is_ok());
    assert!(shape(&plugins, &sound, messages(1)).await[0].is_ok());
}

#[tokio::test]
async fn who_takes_all_the_time_holds_up_nobody_twice() {
    let plugins = start_with(&PluginLimits { call_ms: 300, ..quick() }, FILTER, "loop");
    let (faulty, sound) = (instance(&plugins, FILTER, "").await, instance(&plugins, TRANSFORM, r#"["f"]"#).await);
    assert_eq!(judge(&plugins, &faulty, messages(1)).await, [Err(Fault::Deadline)]);
    assert!(shape(&plugins, &sound, messages(1)).await[0].is_ok());
    let judged = async { (judge(&plugins, &faulty, messages(1)).await, Instant::now()) };
    let shaped = async { (shape(&plugins, &sound, messages(1)).await, Instant::now()) };
    let ((judged, late), (shaped, soon)) = tokio::join!(judged, shaped);
    assert!(judged == [Err(Fault::Deadline)] && shaped[0].is_ok());
    assert!(soon < late, "the later call finishes first");
}

#[tokio::test]
async fn a_plugin_is_not_asked_what_it_is_not_made_for() {
    let plugins = start(&quick());
    let filter = instance(&plugins, FILTER, "'a'").await;
    assert!(matches!(shape(&plugins, &filter, messages(1)).await[..], [Err(Fault::Refused(_))]));
    assert_eq!(judge(&plugins, &filter, messages(1)).await, [Ok(true)]);
}

#[tokio::test]
async fn callers_wait_for_a_place_in_the_queue() {
    let plugins = start(&PluginLimits { queue: 1, ..PluginLimits::default() });
    let filter = instance(&plugins, FILTER, "'a'").await;
    let callers = (0..50).map(|_| judge(&plugins, &filter, messages(16)));
    for answers in futures_util::future::join_all(callers).await {
        assert_eq!(answers, vec![Ok(true); 16]);
    }
}

#[tokio::test]
async fn instances_are_shared_bounded_and_dropped_when_idle() {
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
    let plugins = start(&PluginLimits { instances: 3 * workers, ..PluginLimits::default() });
    let first = instance(&plugins, FILTER, "'a'").await;
    assert_eq!(first, instance(&plugins, FILTER, "'a'").await);
    assert_ne!(first, plugins.configure(&"t2".into(), plugins.built_in(FILTER), "'a'", 1).await.unwrap());
    assert_eq!(plugins.live_instances(), 0, "instances are created on the first message");
    for i in 0..40 {
        let filter = instance(&plugins, FILTER, &format!("'{i}'")).await;
        judge(&plugins, &filter, messages(1)).await;
        assert!(plugins.live_instances() <= 3 * workers);
    }
    assert_eq!(judge(&plugins, &first, messages(1)).await, [Ok(true)], "an evicted instance is recreated");

    let hasty = start(&PluginLimits { idle_seconds: 0, ..PluginLimits::default() });
    let filter = instance(&hasty, FILTER, "'a'").await;
    judge(&hasty, &filter, messages(1)).await;
    let patience = Instant::now() + Duration::from_secs(10);
    while hasty.live_instances() > 0 {
        assert!(Instant::now() < patience, "never dropped");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn an_unavailable_plugin_says_why() {
    let plugins = start(&quick());
    let gone = Plugin::unavailable(id("mine"), World::Filter, "it is too old");
    let filter = plugins.configure(&"t1".into(), &gone, "{}", 1).await.unwrap();
    let fault = Fault::Unavailable("it is too old".into());
    assert_eq!(verdicts(&plugins, &filter, messages(2)).await, vec![Err(fault.clone()); 2]);
    assert_eq!(judge(&plugins, &filter, messages(2)).await, vec![Err(fault.clone()); 2]);
    let sound = load(&plugins, &component("type-filter")).await.unwrap();
    assert_ne!(filter, plugins.configure(&"t1".into(), &sound, "{}", 1).await.unwrap());
}

#[tokio::test]
async fn a_tenant_with_many_instances_takes_none_from_one_with_few() {
    let workers = std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1));
    let plugins = start(&PluginLimits { instances: 4 * workers, ..quick() });
    let modest = instance(&plugins, FILTER, "'a'").await;
    judge(&plugins, &modest, messages(1)).await;
    for number in 0..12 * workers {
        let settings = format!("'{number}'");
        let filter = plugins.configure(&"t2".into(), plugins.built_in(FILTER), &settings, 1).await.unwrap();
        judge(&plugins, &filter, messages(1)).await;
        assert!(plugins.live_instances() <= 4 * workers);
    }
    judge(&plugins, &modest, messages(1)).await;
    assert_eq!(plugins.usage(&"t1".into(), plugins.built_in(FILTER).id()).instances, 1, "the instance was not evicted");
}

#[tokio::test]
async fn there_are_so_many_places_for_state_and_each_keeps_it() {
    let plugins = start_with(&PluginLimits { instances: 12, ..quick() }, FILTER, "keeper");
    let passes = async |filter: &Instance| judge(&plugins, filter, vec![from_source("x", "")]).await == [Ok(true)];
    let mut kept = Vec::new();
    for subscription in 0..12 {
        kept.push(keeper(&plugins, subscription).await);
    }
    for round in 0..3 {
        for filter in &kept {
            assert_eq!(passes(filter).await, round == 0, "{round}: only the first message is new to it");
        }
    }
    let configure = || async {
        let refused = plugins.configure(&"t2".into(), plugins.built_in(FILTER), "", 12).await;
        refused.map_err(|error| error.to_string())
    };
    assert!(configure().await.unwrap_err().contains("at most 12 such plugins are allowed (plugins.instances)"));
    // Dropping an instance frees its permit, and an existing subscription always gets one.
    kept.pop();
    kept.push(configure().await.unwrap());
    assert!(passes(&kept[11]).await && !passes(&kept[11]).await && !passes(&kept[0]).await);
    let old = plugins.configure_again(&"t1".into(), plugins.built_in(FILTER), "", 13).await.unwrap();
    assert!(passes(&old).await);
    assert!(configure().await.is_err());
}

#[tokio::test]
async fn who_never_ends_when_configured_holds_nobody_up() {
    let plugins = start_with(&PluginLimits { call_ms: 300, ..quick() }, FILTER, "keeper");
    let sound = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    let tenant = Tenant::from("t1");
    let configure = |settings| plugins.configure(&tenant, plugins.built_in(FILTER), settings, 1);
    let others = async {
        let started = Instant::now();
        for _ in 0..10 {
            assert!(shape(&plugins, &sound, messages(1)).await[0].is_ok());
        }
        started.elapsed()
    };
    let (looping, took) = tokio::join!(configure(r#""loop""#), others);
    assert!(matches!(looping, Err(PluginError::Fault { fault: Fault::Deadline, .. })));
    assert!(took < Duration::from_millis(300), "{took:?}");
    assert!(matches!(configure(r#""deep""#).await, Err(PluginError::Fault { fault: Fault::Trap(_), .. })));

    let start = load(&plugins, &component("faulty/loop-start")).await.unwrap();
    let looping = plugins.configure(&tenant, &start, "", 1).await;
    assert!(matches!(looping, Err(PluginError::Fault { fault: Fault::Deadline, .. })), "{looping:?}");
    assert!(plugins.quarantine().list(None).is_empty());
}

fn kinds(plugins: &Plugins, plugin: BuiltIn, kind: &str) -> u64 {
    let usage = plugins.usage(&"t1".into(), plugins.built_in(plugin).id());
    usage.faults[Fault::KINDS.iter().position(|known| *known == kind).unwrap()]
}

#[tokio::test]
async fn who_fails_too_often_is_asked_no_more() {
    let limits = PluginLimits { quarantine_faults: 6, ..quick() };
    let plugins = start_with(&limits, FILTER, "wrong-length");
    let tenants = ["t1", "t2"].map(Tenant::from);
    let [filter, other] = [0, 1].map(|at| (plugins.built_in(FILTER).clone(), tenants[at].clone()));
    let filter = plugins.configure(&filter.1, &filter.0, "", 1).await.unwrap();
    let other = plugins.configure(&other.1, &other.0, "", 1).await.unwrap();
    let id = plugins.built_in(FILTER).id();
    // Five failures: the batch, and each message on retry.
    let fault = Fault::WrongLength { messages: 1, answers: 0 };
    assert_eq!(judge(&plugins, &filter, messages(4)).await, vec![Err(fault.clone()); 4]);
    assert_eq!(plugins.quarantine().is(&tenants[0], id), None);
    let last = Fault::WrongLength { messages: 3, answers: 2 }.to_string();
    let quarantined = Fault::Quarantined(last.as_str().into());
    let answers = judge(&plugins, &filter, messages(3)).await;
    assert_eq!(answers, vec![Err(quarantined.clone()); 3], "the failed batch reached the limit");
    let calls = plugins.usage(&tenants[0], id).calls;
    assert_eq!(verdicts(&plugins, &filter, messages(2)).await, vec![Err(quarantined); 2]);
    assert_eq!(plugins.usage(&tenants[0], id).calls, calls);
    assert_eq!(kinds(&plugins, FILTER, "quarantined"), 5);
    assert_eq!(judge(&plugins, &other, messages(1)).await, [Err(fault.clone())], "another tenant is not affected");

    let why = plugins.quarantine().is(&tenants[0], id).unwrap();
    assert_eq!(*why.reason, *last);
    assert_eq!(plugins.quarantine().list(None), [(tenants[0].clone(), id.clone(), why.clone())]);
    assert!(plugins.quarantine().list(Some(&tenants[1])).is_empty());
    assert!(plugins.quarantine().lift(&tenants[0], id) && !plugins.quarantine().lift(&tenants[0], id));
    assert_eq!(judge(&plugins, &filter, messages(1)).await, [Err(fault)]);

    let mut changes = plugins.quarantine().follow().unwrap();
    assert_eq!(changes.recv().await, Some((tenants[0].clone(), id.clone(), Some(why.clone()))));
    assert_eq!(changes.recv().await, Some((tenants[0].clone(), id.clone(), None)));
    let restarted = start_with(&limits, FILTER, "wrong-length");
    restarted.quarantine().restore(tenants[0].clone(), id.clone(), why);
    let filter = restarted.configure(&tenants[0], restarted.built_in(FILTER), "", 1).await.unwrap();
    assert!(matches!(judge(&restarted, &filter, messages(1)).await[..], [Err(Fault::Quarantined(_))]));
}

#[tokio::test]
async fn words_on_each_message_are_a_reason_for_quarantine() {
    let limits = PluginLimits { quarantine_faults: 3, output_bytes: 4, ..quick() };
    let plugins = start(&limits);
    let transform = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    assert!(matches!(shape(&plugins, &transform, messages(2)).await[..], [Err(Fault::Output(_)), Err(_)]));
    assert!(plugins.quarantine().list(None).is_empty());
    shape(&plugins, &transform, messages(1)).await;
    assert_eq!(plugins.quarantine().list(None).len(), 1);
    assert_eq!(kinds(&plugins, TRANSFORM, "output"), 3);
    let answers = shape(&plugins, &transform, messages(1)).await;
    assert!(matches!(&answers[..], [Err(Fault::Quarantined(reason))] if reason.contains("a body of ")), "{answers:?}");
}

#[tokio::test]
async fn words_on_some_messages_are_none() {
    let plugins = start(&PluginLimits { quarantine_faults: 3, ..quick() });
    let text = "({ type }) => { if (type === 'bad') throw new Error('that is bad'); return true }";
    let filter = configure(&plugins, &script(&plugins, World::Filter, text).await.unwrap(), "{}").await;
    for _ in 0..3 {
        let answers = judge(&plugins, &filter, of_types(["bad", "bad", "good", "bad", "bad", "good"])).await;
        assert_eq!(answers.iter().filter(|answer| answer.is_ok()).count(), 2, "{answers:?}");
    }
    assert!(plugins.quarantine().list(None).is_empty());
    judge(&plugins, &filter, of_types(["bad"; 3])).await;
    assert_eq!(plugins.quarantine().list(None).len(), 1);
}

#[tokio::test]
async fn what_is_used_is_counted_by_tenant_and_version() {
    let plugins = start(&PluginLimits { idle_seconds: 0, ..quick() });
    let uploaded = load(&plugins, &component("type-filter")).await.unwrap();
    let first = plugins.configure(&"t1".into(), &uploaded, "'a'", 1).await.unwrap();
    let second = instance(&plugins, FILTER, "'a'").await;
    verdicts(&plugins, &first, of_types(["a", "b", "b"])).await;
    verdicts(&plugins, &second, of_types(["a"])).await;
    verdicts(&plugins, &second, of_types(["a"])).await;
    let usage = plugins.usage(&"t1".into(), uploaded.id());
    assert_eq!((usage.calls, usage.messages, usage.dropped), (1, 3, 2));
    assert!(usage.processor_time > Duration::ZERO && usage.memory_bytes >= 1 << 16);
    let usage = plugins.usage(&"t1".into(), plugins.built_in(FILTER).id());
    assert_eq!((usage.calls, usage.messages, usage.dropped), (1, 2, 0), "one verdict came from the cache");
    assert_eq!(plugins.usage(&"t2".into(), uploaded.id()), Usage::default());
    assert!(plugins.usages().iter().any(|(id, _)| id == uploaded.id()));
    let id = uploaded.id().clone();
    drop((first, uploaded));
    let patience = Instant::now() + Duration::from_secs(10);
    while plugins.usages().iter().any(|(known, _)| *known == id) {
        assert!(Instant::now() < patience, "the usage of a dropped plugin is still listed");
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_stopped_pool_answers_at_once() {
    let plugins = start_with(&quick(), FILTER, "loop");
    let filter = instance(&plugins, FILTER, "").await;
    let (running, waiting, ()) =
        tokio::join!(judge(&plugins, &filter, messages(1)), judge(&plugins, &filter, messages(2)), async {
            tokio::task::yield_now().await;
            let plugins = plugins.clone();
            tokio::task::spawn_blocking(move || plugins.stop()).await.unwrap();
        });
    assert!(matches!(running[..], [Err(Fault::Deadline | Fault::Stopped)]), "{running:?}");
    assert_eq!(waiting, vec![Err(Fault::Stopped); 2]);
    assert_eq!(judge(&plugins, &filter, messages(1)).await, [Err(Fault::Stopped)]);
    let refused = plugins.configure(&"t1".into(), plugins.built_in(FILTER), "", 1).await;
    assert!(matches!(refused, Err(PluginError::Fault { fault: Fault::Stopped, .. })));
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
async fn endless_faults_leave_nothing_behind() {
    let plugins = start_with(&quick(), FILTER, "wrong-length");
    let filter = instance(&plugins, FILTER, "").await;
    let sound = instance(&plugins, TRANSFORM, r#"["f"]"#).await;
    let before = address_space_kib();
    for _ in 0..300 {
        let answers = judge(&plugins, &filter, messages(5)).await;
        assert!(answers.iter().all(Result::is_err));
        assert!(plugins.live_instances() <= 1);
        assert!(shape(&plugins, &sound, messages(1)).await[0].is_ok());
    }
    let grown = address_space_kib().saturating_sub(before);
    assert!(grown < 3 << 30, "address space grew by {grown} KiB");
}
