//! What a component gets through WASI.

use super::*;

#[tokio::test]
async fn wasi_gives_a_log_a_time_and_random_bytes_and_nothing_else() {
    let plugins = start(&quick_limits());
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
