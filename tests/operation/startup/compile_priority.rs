//! What is compiled first after the cache of compiled plugins is lost, and at which priority.

use std::fs;

use serde_json::json;

use crate::devices::inputs::{create_input, json_input};
use crate::harness::{Gateway, eventually, remove_compiled_plugin, restore_plugin_cache};

/// The CPU time of a process in clock ticks, and its niceness.
fn ticks_and_niceness(pid: u32) -> Option<(u64, i64)> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // These fields start with the third of proc_pid_stat(5).
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some((fields[11].parse().ok()?, fields[16].parse().ok()?))
}

/// Waits until a compiler has run for long enough to have set its priority, and returns its niceness.
async fn compiler_niceness(gateway: &Gateway) -> i64 {
    const MIN_TICKS: u64 = 3;
    eventually("a compiler runs", async || {
        let mut children = gateway.children().into_iter().filter_map(ticks_and_niceness);
        children.find(|(ticks, _)| *ticks >= MIN_TICKS).map(|(_, niceness)| niceness)
    })
    .await
}

#[tokio::test]
async fn stored_inputs_and_rules_get_their_code_at_normal_priority() {
    let mut gateway = Gateway::start().await;
    let (_, normal) = ticks_and_niceness(gateway.pid()).unwrap();
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let rule = json!({"values": {"t": "*/t"}, "when": "t > 30", "then": [{"alarm": "Too hot"}]});
    gateway.put("/tidegate/v1/rules/hot", &rule).await.expect(201);
    gateway.stop().await;

    // No reading arrives, so only the stored rule can ask for the JavaScript engine.
    for component in ["json.wasm", "script-runner.wasm"] {
        restore_plugin_cache(&gateway.data_dir());
        remove_compiled_plugin(&gateway.data_dir(), component);
        gateway.start_process().await;
        assert_eq!(compiler_niceness(&gateway).await, normal, "{component}");
        // The compilation need not finish.
        gateway.kill9();
    }
}
