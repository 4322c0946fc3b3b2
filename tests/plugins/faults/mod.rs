//! Faulty plugins: other subscriptions keep receiving messages, faults are logged and counted, and memory use stays
//! flat.

mod numbers;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::harness::{
    Consumer, Gateway, eventually, measurement, measurement_subscription, typed_subscription, value_of,
};

/// Starts a gateway whose built-in `plugin` is replaced by the faulty component `guest`. `extra_config` is appended to
/// the `[plugins]` section.
pub(crate) async fn start_with_faulty_plugin(
    plugin: &str,
    guest: &str,
    extra_config: &str,
) -> (Gateway, tempfile::TempDir) {
    let components = Path::new(repository_root!()).join("gateway/components");
    let directory = tempfile::tempdir().unwrap();
    let wasm_path = |name: &str| -> PathBuf { directory.path().join(format!("{name}.wasm")) };
    for name in ["type-filter", "fragments-to-copy"] {
        fs::copy(components.join(format!("{name}.wasm")), wasm_path(name)).unwrap();
    }
    fs::copy(components.join("faulty").join(format!("{guest}.wasm")), wasm_path(plugin)).unwrap();
    // Disable quarantine, which has its own tests, unless the caller configures it.
    let no_quarantine = if extra_config.contains("quarantine_faults") { "" } else { "quarantine_faults = 1000000" };
    let config = format!("[plugins]\nbuiltin_dir = '{}'\n{no_quarantine}\n{extra_config}", directory.path().display());
    (Gateway::with_config(&config).await, directory)
}

/// Two devices: one is forwarded to the topic `Needs` through the faulty plugin, the other to `Plain` without a plugin.
struct FaultyPluginFixture {
    gateway: Gateway,
    _components: tempfile::TempDir,
    affected_device: String,
    plain_device: String,
    affected_consumer: Consumer,
    plain_consumer: Consumer,
}

impl FaultyPluginFixture {
    async fn new(plugin: &str, guest: &str, extra_config: &str) -> Self {
        let (gateway, components) = start_with_faulty_plugin(plugin, guest, extra_config).await;
        let (affected_device, plain_device) = (gateway.device("needs").await, gateway.device("plain").await);
        let mut subscription = measurement_subscription("Needs", &affected_device);
        match plugin {
            "type-filter" => subscription = typed_subscription("Needs", &affected_device, "'t'"),
            _ => subscription["fragmentsToCopy"] = json!(["c8y_Reading"]),
        }
        // Drop on fault, so that the plugin is called for every message. `hold` has its own tests.
        subscription["tidegate"] = json!({"onFault": "drop"});
        gateway.subscribe(&subscription).await;
        gateway.subscribe(&measurement_subscription("Plain", &plain_device)).await;
        let affected_consumer = gateway.consumer("Needs", "subA").await;
        let plain_consumer = gateway.consumer("Plain", "subA").await;
        Self { gateway, _components: components, affected_device, plain_device, affected_consumer, plain_consumer }
    }

    async fn stored_count(&self, device: &str) -> usize {
        let path = format!("/measurement/measurements?source={device}&pageSize=2000");
        let list = self.gateway.get(&path).await.expect(200).json();
        list["measurements"].as_array().unwrap().len()
    }
}

/// Posts `count` measurements that go through the faulty plugin, interleaved with as many that do not.
async fn assert_fault_is_contained(plugin: &str, guest: &str, count: u64) {
    let mut fixture = FaultyPluginFixture::new(plugin, guest, "memory_bytes = 16777216").await;
    let faults_before = fixture.gateway.metric("tidegate_plugin_faults_total").await;
    assert_eq!(faults_before, 0.0);
    let mut rss_after_warm_up = 0;
    for value in 0..count {
        fixture.gateway.measure(&fixture.affected_device, "t", value).await;
        fixture.gateway.measure(&fixture.plain_device, "t", value).await;
        assert_eq!(
            value_of(&fixture.plain_consumer.receive().await.json()),
            value,
            "{guest}: other subscriptions are unaffected"
        );
        if value == count / 4 {
            rss_after_warm_up = fixture.gateway.rss_kib();
        }
    }
    assert_eq!(
        fixture.stored_count(&fixture.affected_device).await,
        usize::try_from(count).unwrap(),
        "{guest}: the objects are stored"
    );
    // A plugin that has hit a limit gets its messages after their requests.
    eventually(&format!("{guest}: every fault is counted"), async || {
        (fixture.gateway.metric("tidegate_plugin_faults_total").await >= count as f64).then_some(())
    })
    .await;
    let log = fixture.gateway.stderr();
    assert!(log.contains("plugin") && log.contains(plugin), "{guest}: the log names the plugin\n{log}");
    let growth_kib = fixture.gateway.rss_kib().saturating_sub(rss_after_warm_up);
    assert!(growth_kib < 24 * 1024, "{guest}: {growth_kib} KiB more after {count} faults");

    // The consumer is intact: once the subscription no longer uses the plugin, messages arrive.
    let path = format!("/notification2/subscriptions?source={}", fixture.affected_device);
    fixture.gateway.delete(&path).await.expect(204);
    fixture.gateway.subscribe(&measurement_subscription("Needs", &fixture.affected_device)).await;
    fixture.gateway.measure(&fixture.affected_device, "t", 4711).await;
    assert_eq!(
        value_of(&fixture.affected_consumer.receive().await.json()),
        4711,
        "{guest}: no earlier message was delivered"
    );
}

#[tokio::test]
async fn infinite_loop_is_contained() {
    assert_fault_is_contained("type-filter", "loop", 40).await;
}

#[tokio::test]
async fn unbounded_allocation_is_contained() {
    assert_fault_is_contained("type-filter", "memory", 300).await;
}

#[tokio::test]
async fn missing_verdict_is_contained() {
    assert_fault_is_contained("type-filter", "wrong-length", 300).await;
}

#[tokio::test]
async fn output_of_64_mib_is_contained() {
    assert_fault_is_contained("fragments-to-copy", "huge", 300).await;
}

/// The setting that selects the Pulley interpreter.
const PULLEY: &str = "engine = 'pulley'\n";

#[tokio::test]
async fn interpreter_filters_and_transforms() {
    let gateway = Gateway::with_config(&format!("[plugins]\n{PULLEY}")).await;
    let device = gateway.device("pump").await;
    let mut subscription = typed_subscription("Sub1", &device, "'wanted' or 'other'");
    subscription["fragmentsToCopy"] = json!(["c8y_Absent"]);
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in 0..20 {
        gateway.measure(&device, "unwanted", value).await;
        gateway.measure(&device, "wanted", value).await;
        let body = consumer.receive().await.json();
        assert_eq!((&body["type"], &body["c8y_Reading"]), (&json!("wanted"), &Value::Null), "{body}");
    }
    assert_eq!(gateway.metric("tidegate_plugin_faults_total").await, 0.0);
    let refused = gateway.post("/notification2/subscriptions", &typed_subscription("Sub2", &device, "'wanted")).await;
    refused.expect_error(422, "never closed");
}

#[tokio::test]
async fn interpreter_survives_traps() {
    assert_traps_are_retried("type-filter", "trap-third", PULLEY).await;
}

/// Posts messages one by one. After a trap the gateway retries the message once on a new instance, where it is the
/// first call and so succeeds.
async fn assert_traps_are_retried(plugin: &str, guest: &str, extra_config: &str) {
    const COUNT: u64 = 60;
    let mut fixture = FaultyPluginFixture::new(plugin, guest, extra_config).await;
    for value in 0..COUNT {
        // Use a new type each time, because filter verdicts are cached.
        fixture.gateway.measure(&fixture.affected_device, &format!("t{value}"), value).await;
    }
    for value in 0..COUNT {
        assert_eq!(
            value_of(&fixture.affected_consumer.receive().await.json()),
            value,
            "every message is delivered, in order"
        );
    }
    assert!(fixture.gateway.metric("tidegate_plugin_faults_total").await >= 20.0, "every trap is counted");
    assert!(fixture.gateway.stderr().contains(plugin), "the log names the plugin:\n{}", fixture.gateway.stderr());
}

#[tokio::test]
async fn filter_traps_are_retried() {
    assert_traps_are_retried("type-filter", "trap-third", "").await;
}

#[tokio::test]
async fn transform_traps_are_retried() {
    assert_traps_are_retried("fragments-to-copy", "shape-trap-third", "").await;
}

#[tokio::test]
async fn bulk_request_is_accepted_despite_a_fault() {
    let mut fixture = FaultyPluginFixture::new("type-filter", "loop", "").await;
    let bulk: Vec<Value> = [&fixture.plain_device, &fixture.affected_device, &fixture.plain_device]
        .map(|device| measurement(device, "t", 1))
        .into_iter()
        .collect();
    fixture.gateway.post("/measurement/measurements", &json!({"measurements": bulk})).await.expect(201);
    assert_eq!(
        (fixture.stored_count(&fixture.plain_device).await, fixture.stored_count(&fixture.affected_device).await),
        (2, 1)
    );
    for _ in 0..2 {
        assert_eq!(value_of(&fixture.plain_consumer.receive().await.json()), 1);
    }
}

// Anyone who can write to the cache of compiled code can run code as the gateway.
#[tokio::test]
async fn world_writable_plugin_cache_is_reported_and_not_used() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let (data, cache) = (gateway.data_dir(), gateway.data_dir().join("plugin-cache"));
    for directory in [&data, &cache] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o777)).unwrap();
    }
    gateway.start_process().await;
    let log = gateway.stderr();
    assert!(log.contains("has mode 777, and so is open to others, who can read and change messages"), "{log}");
    assert!(
        log.contains("it has mode 777") && log.contains("recreating it") && log.contains("plugin compiled"),
        "{log}"
    );
    assert_eq!(fs::metadata(&cache).unwrap().permissions().mode() & 0o777, 0o700);
}
