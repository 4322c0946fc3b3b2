//! What a component gets through WASI.

use wasmtime_wasi::p2::bindings::clocks::monotonic_clock::Host as _;

use super::*;
use crate::sandbox::guest::fault_from_error;

#[tokio::test]
async fn wasi_gives_a_log_a_time_and_random_bytes_and_nothing_else() {
    let plugins = start(&small_limits());
    let probe = configure(&plugins, &load(&plugins, &component("faulty/wasi-probe")).await.unwrap(), "null").await;
    let call = async |interface: &str| {
        let result = run_transform(&plugins, &probe, vec![message("", interface)]).await.remove(0);
        result.map_or_else(|fault| fault.to_string(), |body| String::from_utf8(body.to_vec()).unwrap())
    };
    for (interface, expected) in [
        ("environment", "([], [], None)"),
        ("stdin", "None"),
        ("terminal", "false"),
        ("filesystem", "0"),
        ("tcp", "access-denied"),
        ("udp", "access-denied"),
        ("names", "permanent-resolver-failure"),
        ("wall-clock", "1795996800"),
        ("sleep", "1"),
        ("output", "true"),
        ("http", "the plugin failed: plugins have no access to the network"),
        ("exit", "the plugin failed: KeyError: 'x'"),
    ] {
        assert_eq!(call(interface).await, expected, "{interface}");
    }
    assert_ne!(call("random").await, call("random").await);
    let entries = plugins.recent_log(&"t1".into(), "mine", 0).entries;
    let lines: Vec<_> = entries.iter().take(3).map(|entry| (&*entry.line.level, &*entry.line.text)).collect();
    assert_eq!(lines, [("info", "one"), ("info", "two"), ("warn", "three")]);
    assert_eq!(entries.last().unwrap().stack.as_deref(), Some("Traceback:\n  line 3\nKeyError: 'x'"));
    let refusal = call("huge-random").await;
    assert!(refusal.starts_with("the plugin failed: ") && refusal.contains("1099511627776"), "{refusal}");
}

#[tokio::test]
async fn a_guest_cannot_have_more_than_a_thousand_resources() {
    let plugins = start(&small_limits());
    let probe = configure(&plugins, &load(&plugins, &component("faulty/wasi-probe")).await.unwrap(), "null").await;
    let mut live = plugins.0.pool.start_trial_instance(&probe).await.unwrap();
    let wasi = live.store.data_mut().wasi.as_deref_mut().unwrap();
    // Each subscription takes two resources: a timer, and the pollable for it.
    for _ in 0..500 {
        wasi.subscribe_duration(1).unwrap();
    }
    let error = wasi.subscribe_duration(1).unwrap_err();
    let fault = fault_from_error(&live.store, &error);
    assert_eq!(fault.to_string(), "the plugin failed: too many open handles, such as streams of WASI");
    assert_eq!(ExhaustedResource::of(&fault), Some(ExhaustedResource::Handles));
    assert_eq!(live.store.max_component_handles(), 1_000, "the guest's own resources have the same limit");
}
