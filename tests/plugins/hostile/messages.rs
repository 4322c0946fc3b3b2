//! Plugins that fail while processing messages or settings.

use super::*;
use crate::operation::monitoring::cpu_time;

/// A subscription extension that uses `plugin`, and drops messages on a fault.
fn extension_with(world: &str, plugin: &str) -> Value {
    json!({world: [{"plugin": plugin}], "onFault": "drop"})
}

/// Sends messages through a plugin for a while, and checks that the attacker's own `plain` device keeps working.
async fn attack_plugin(attacker: &Tenant<'_>, device: &str, plain: (&str, &mut Consumer), next: &mut u64) {
    const ATTACK_DURATION: Duration = Duration::from_secs(1);
    let until = Instant::now() + ATTACK_DURATION;
    while Instant::now() < until {
        let measured = join_all((0..4).map(|number| attacker.measure(device, *next + number)));
        tokio::join!(measured, attacker.measure(plain.0, *next));
        assert_eq!(value_of(&plain.1.receive().await.json()), *next, "the attacker's other subscription");
        *next += 4;
    }
}

/// Uploads and attacks each plugin in turn, and asserts that each one faults.
async fn run_attacks(gateway: &Gateway, plugins: impl IntoIterator<Item = (&str, &str, TestRequest)>) {
    let (mut bystanders, attacker) = (Bystanders::new(gateway).await, Tenant::attacker(gateway).await);
    let plain = attacker.device("Plain", json!({})).await;
    let (mut consumer, mut next) = (attacker.consumer("Plain").await, 0);
    for (name, world, upload) in plugins {
        attacker.authenticate(upload).await.expect(201);
        let topic = name.replace('-', "");
        let device = attacker.device(&topic, extension_with(world, name)).await;
        let _consumer = attacker.consumer(&topic).await;
        let before = gateway.metric("tidegate_plugin_faults_total").await;
        bystanders
            .assert_unaffected_by(name, attack_plugin(&attacker, &device, (&plain, &mut consumer), &mut next))
            .await;
        assert!(gateway.metric("tidegate_plugin_faults_total").await > before, "{name} did not fail");
    }
}

/// Disables quarantine, so that plugins are called for the whole attack.
const NO_QUARANTINE: &str = "[plugins]\nquarantine_faults = 1000000\n";

// The faults: an endless loop, memory growth to the limit, a verdict list of the wrong length, a trap on every third
// message, and a huge result.
#[tokio::test]
async fn components_that_fail_on_messages() {
    let gateway = Gateway::with_config(NO_QUARANTINE).await;
    let upload_of = |name: &'static str, world: &'static str| {
        let call = gateway.call("POST", &format!("{PATH}?name={name}"));
        (name, world, call.body("application/wasm", component(&format!("faulty/{name}"))))
    };
    let filters = ["loop", "memory", "wrong-length", "trap-third"].map(|name| upload_of(name, "filters"));
    let transforms = ["huge", "shape-trap-third"].map(|name| upload_of(name, "transforms"));
    run_attacks(&gateway, filters.into_iter().chain(transforms)).await;
}

// With default settings, the plugins are soon quarantined, and cost nothing once they have used their share of the time.
#[tokio::test]
async fn looping_plugins_are_quarantined() {
    for plugins in [1, 4] {
        let gateway = Gateway::start().await;
        let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
        let (mut devices, mut consumers) = (Vec::new(), Vec::new());
        for number in 0..plugins {
            let name = format!("loop{number}");
            attacker.wasm(&name, component("faulty/loop")).await.expect(201);
            devices.push(attacker.device(&name, extension_with("filters", &name)).await);
            consumers.push(attacker.consumer(&name).await);
        }
        let measure = async |value| drop(join_all(devices.iter().map(|device| attacker.measure(device, value))).await);
        let attack = async {
            let mut value = 0;
            while gateway.metric("tidegate_plugin_quarantined").await < f64::from(plugins) {
                measure(value).await;
                value += 1;
            }
        };
        bystanders.assert_unaffected_by(&format!("{plugins} looping plugins, until quarantine"), attack).await;
        // A message that only waits for the slow plugin has no error. One that the plugin fails on is dropped.
        for number in 0..plugins {
            let path = format!("/tidegate/v1/subscriptions/loop{number}/held");
            eventually("the quarantine holds a message", async || {
                for value in 990..995 {
                    measure(value).await;
                }
                let held = attacker.authenticate(gateway.get(&path)).await.expect(200);
                held.json()["messages"][0]["error"].is_string().then_some(())
            })
            .await;
        }
        let calls = || gateway.metric("tidegate_plugin_calls_total");
        let before = calls().await;
        for value in 1_000..1_010 {
            measure(value).await;
        }
        assert_eq!(calls().await, before);
    }
}

#[tokio::test]
async fn scripts_that_fail_on_messages() {
    let gateway = Gateway::with_config(NO_QUARANTINE).await;
    let upload_of = |name: &'static str, text: &'static str| {
        let call = gateway.call("POST", &format!("{PATH}?name={name}&world=filter"));
        (name, "filters", call.body("text/javascript", text))
    };
    let scripts = [
        upload_of("js-loop", "() => { for (;;); }"),
        upload_of("js-deep", "function deep() { return deep() + 1 }"),
        upload_of("js-bomb", "() => { const all = []; for (;;) all.push(new Array(1e5).fill(0)) }"),
        upload_of("js-text", "() => { let text = 'x'; for (;;) text += text + '!'; }"),
        upload_of("js-pattern", "() => /^(a+)+$/.test('a'.repeat(40) + '!')"),
        upload_of(
            "js-spoiler",
            "() => { Array.prototype.map = () => []; JSON.parse = () => 0; Array.from = () => []; throw 1 }",
        ),
    ];
    run_attacks(&gateway, scripts).await;
}

/// Posts measurements in one request, each with a different type.
async fn post_bulk(tenant: &Tenant<'_>, measurements: impl IntoIterator<Item = (&String, u64)>) -> TestResponse {
    let to_measurement = |(device, value): (&String, u64)| measurement(device, &format!("t{value}"), value);
    let all: Vec<Value> = measurements.into_iter().map(to_measurement).collect();
    let post = tenant.gateway.call("POST", "/measurement/measurements");
    tenant.authenticate(post.body(MEASUREMENTS, json!({ "measurements": all }).to_string())).await
}

const MEASUREMENTS: &str = "application/vnd.com.nsn.cumulocity.measurementcollection+json";

// A fault only affects the message that caused it, wherever that message is in the batch and however many others also
// fault.
#[tokio::test]
async fn looping_message_does_not_affect_the_rest_of_its_batch() {
    let gateway = Gateway::start().await;
    let tenant = Tenant::attacker(&gateway).await;
    const EVIL: u64 = 1_000;
    let text = format!("(message) => {{ if (message.body.c8y_Reading.R.value >= {EVIL}) for (;;); return true; }}");
    tenant.script("picky&world=filter", &text).await.expect(201);
    let mut devices = Vec::new();
    for number in 0..5 {
        // The settings are equal, so one instance handles all devices.
        devices.push(tenant.device(&format!("D{number}"), extension_with("filters", "picky")).await);
    }
    let mut consumers = Vec::new();
    for number in 0..5 {
        consumers.push(tenant.consumer(&format!("D{number}")).await);
    }
    let evil = (0..4).map(|number| (&devices[0], EVIL + number));
    let harmless = (0..40).map(|number| (&devices[1 + number as usize % 4], number));
    post_bulk(&tenant, evil.chain(harmless)).await.expect(201);
    for (number, consumer) in consumers.iter_mut().enumerate().skip(1) {
        for round in 0..10 {
            assert_eq!(value_of(&consumer.receive().await.json()), round * 4 + number as u64 - 1);
        }
    }
    assert_eq!(consumers[0].drain().await, [], "the looping messages were dropped");
}

// Each call may take `plugins.call_ms`. If a batch takes longer, each of its messages gets that much time.
#[tokio::test]
async fn slow_plugin_within_its_timeout_processes_every_message() {
    let gateway = Gateway::start().await;
    let tenant = Tenant::attacker(&gateway).await;
    // Takes a few milliseconds per message.
    const SLOW: &str = "() => { let sum = 0; for (let i = 0; i < 100_000; i++) sum += i; return sum > 0; }";
    tenant.script("slow&world=filter", SLOW).await.expect(201);
    let device = tenant.device("Slow", extension_with("filters", "slow")).await;
    let mut consumer = tenant.consumer("Slow").await;
    for round in 0..3 {
        post_bulk(&tenant, (0..60).map(|number| (&device, round * 60 + number))).await.expect(201);
    }
    for value in 0..180 {
        assert_eq!(value_of(&consumer.receive().await.json()), value);
    }
}

// A tenant's time slice for plugins is at most the timeout of one call.
#[tokio::test]
async fn busy_tenant_does_not_starve_others() {
    let gateway = Gateway::start().await;
    let tenant = Tenant::attacker(&gateway).await;
    const BUSY: &str = "(message) => {
        let sum = 0;
        for (let i = message.body.c8y_Reading.R.value; i > 0; i--) sum += i;
        return sum > 0;
    }";
    tenant.script("busy&world=filter", BUSY).await.expect(201);
    let device = tenant.device("Busy", extension_with("filters", "busy")).await;
    let mut consumer = tenant.consumer("Busy").await;
    let mut bystanders = Bystanders::new(&gateway).await;
    // The request's messages must last for many time slices, so a faster machine gets more work.
    for iterations in [10_000, 30_000, 100_000, 300_000] {
        let done = CancellationToken::new();
        let large_request = async {
            let cpu_before = cpu_time(&gateway);
            post_bulk(&tenant, (0..2_000).map(|_| (&device, iterations))).await.expect(201);
            for _ in 0..2_000 {
                consumer.receive().await;
            }
            done.cancel();
            cpu_time(&gateway) - cpu_before
        };
        // The most CPU time that the gateway used while one message of the other tenant was in flight.
        let longest_wait = async {
            let mut longest = Duration::ZERO;
            while !done.is_cancelled() {
                let cpu_before = cpu_time(&gateway);
                bystanders.filtered.run(&|_| true).await;
                longest = longest.max(cpu_time(&gateway) - cpu_before);
            }
            longest
        };
        let (took, waited) = tokio::join!(large_request, longest_wait);
        if took >= Duration::from_secs(1) {
            return assert!(waited < took / 4, "a message waited for {waited:?} of the request's {took:?} of CPU time");
        }
    }
    panic!("no request took long enough");
}

// A fault in one subscription does not reset the plugin's state in another.
#[tokio::test]
async fn fault_does_not_reset_the_state_of_other_subscriptions() {
    let gateway = Gateway::start().await;
    let tenant = Tenant::attacker(&gateway).await;
    const ONCE: &str = "(message, settings, state) => {
        if (message.body.c8y_Reading.R.value >= 1000) for (;;);
        const first = !state.seen;
        state.seen = new Set(); // Stays in the instance.
        return first;
    }";
    tenant.script("once&world=filter", ONCE).await.expect(201);
    let [one, two] = [
        tenant.device("One", extension_with("filters", "once")).await,
        tenant.device("Two", extension_with("filters", "once")).await,
    ];
    let mut consumer = tenant.consumer("Two").await;
    let _consumer = tenant.consumer("One").await;
    tenant.measure(&two, 0).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 0);
    tenant.measure(&one, 0).await;
    tenant.measure(&one, 1_000).await;
    tenant.measure(&two, 1).await;
    assert_eq!(consumer.drain().await, [], "the plugin remembers the first message");
    assert_eq!(
        gateway.metric("tidegate_plugin_state_lost_total").await,
        1.0,
        "only the looping instance lost its state"
    );
}

// Prototypes, globals and per-source state belong to one instance. An instance belongs to one tenant, or to one
// subscription if it is stateful.
#[tokio::test]
async fn script_instances_are_isolated() {
    let gateway = Gateway::start().await;
    let attacker = Tenant::attacker(&gateway).await;
    // Passes messages until it finds a value left by an earlier call.
    const FIRST: &str = "(message, settings, state) => {
        const found = {}.left || globalThis.left || state.left;
        Object.prototype.left = globalThis.left = state.left = true;
        return !found;
    }";
    attacker.script("first&world=filter", FIRST).await.expect(201);
    let own = gateway.call("POST", &format!("{PATH}?name=first&world=filter"));
    own.body("text/javascript", FIRST).await.expect(201);
    let extension = json!({"filters": [{"plugin": "first"}]});
    let [one, two] = [attacker.device("One", extension.clone()).await, attacker.device("Two", extension.clone()).await];
    let mut consumers = [attacker.consumer("One").await, attacker.consumer("Two").await];
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Three", &device);
    subscription["tidegate"] = extension;
    gateway.subscribe(&subscription).await;
    let mut third = gateway.consumer("Three", "subA").await;
    for value in 0..3 {
        attacker.measure(&one, value).await;
        attacker.measure(&two, value).await;
        gateway.measure(&device, "t", value).await;
    }
    for consumer in consumers.iter_mut().chain([&mut third]) {
        assert_eq!(value_of(&consumer.receive().await.json()), 0);
        assert_eq!(consumer.drain().await, [], "the second message sees the state of the first");
    }
}

// A component that loops or recurses in `configure` for some settings, and works with others.
#[tokio::test]
async fn settings_that_break_configure_are_refused() {
    let gateway = Gateway::with_config("[plugins]\nconfigure_ms = 200\n").await;
    let (mut bystanders, attacker) = (Bystanders::new(&gateway).await, Tenant::attacker(&gateway).await);
    attacker.wasm("keeper", component("faulty/keeper")).await.expect(201);
    let extension = |settings: &str| json!({"filters": [{"plugin": "keeper", "settings": settings}]});
    let device = attacker.device("Sound", extension("")).await;
    let mut consumer = attacker.consumer("Sound").await;
    let mut subscription = measurement_subscription("Hostile", &device);
    for (settings, reason) in [("loop", "exceeded its time limit"), ("deep", "stack overflow")] {
        subscription["tidegate"] = extension(settings);
        let subscribe =
            || attacker.authenticate(gateway.post("/notification2/subscriptions", &subscription)).into_future();
        let refused = bystanders.assert_unaffected_by(settings, join_all((0..5).map(|_| subscribe()))).await;
        for refused in refused {
            let message = refused.expect_error(422, "tidegate.filters[0].settings: ");
            assert!(message.contains(reason) && message.ends_with("while it was configured"), "{message}");
        }
        let upload = attacker.wasm(&format!("keeper&settings=\"{settings}\""), component("faulty/keeper")).await;
        assert!(upload.expect_error(422, "configure failed on these settings: ").contains(reason));
    }
    let own = attacker.authenticate(gateway.get("/notification2/subscriptions")).await.expect(200).json();
    assert_eq!(own["subscriptions"].as_array().unwrap().len(), 1, "{own}");
    attacker.measure(&device, 1).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 1, "the plugin still works with other settings");
}

#[tokio::test]
async fn settings_are_limited_to_32_kib() {
    let gateway = Gateway::start().await;
    let attacker = Tenant::attacker(&gateway).await;
    attacker.wasm("a", component("faulty/trap-third")).await.expect(201);
    let settings = |bytes: usize| json!({"filters": [{"plugin": "a", "settings": "x".repeat(bytes - 2)}]});
    attacker.device("Longest", settings(32 << 10)).await;
    let device = attacker.device("Other", json!({})).await;
    let mut longer = measurement_subscription("Longer", &device);
    longer["tidegate"] = settings((32 << 10) + 1);
    let refused = attacker.authenticate(gateway.post("/notification2/subscriptions", &longer)).await;
    refused.expect_error(422, "tidegate.filters[0].settings: the settings are longer than 32768 bytes");
}

// `plugins.instances`: a subscription beyond the limit is refused, and existing instances are not evicted.
#[tokio::test]
async fn instance_limit_does_not_evict_other_tenants() {
    const MAX_INSTANCES: usize = 6;
    let gateway = Gateway::with_config(&format!("[plugins]\ninstances = {MAX_INSTANCES}\n")).await;
    let attacker = Tenant::attacker(&gateway).await;
    // This version keeps its state in its instance.
    let sampling = std::fs::read(concat!(repository_root!(), "/tests/plugins/contract-1.1.0/sampling.wasm")).unwrap();
    crate::plugins::registry::upload(&gateway, "old-sampling", &sampling).await.expect(201);
    attacker.wasm("old-sampling", sampling).await.expect(201);
    // Passes the first message of each source, and then none for a long time.
    let first_only =
        |number: usize| json!({"filters": [{"plugin": "old-sampling", "settings": {"every": 1000 + number}}]});
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["tidegate"] = first_only(0);
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 0).await;
    let mut devices = Vec::new();
    for number in 1..MAX_INSTANCES {
        let topic = format!("Topic{number}");
        devices.push(attacker.device(&topic, first_only(number)).await);
        attacker.consumer(&topic).await.close().await;
    }
    let mut one_more = measurement_subscription("OneMore", &devices[0]);
    one_more["tidegate"] = first_only(MAX_INSTANCES);
    let refused = attacker.authenticate(gateway.post("/notification2/subscriptions", &one_more)).await;
    refused.expect_error(422, "tidegate.filters[0]: it keeps state for the subscription, but at most 6");
    for device in &devices {
        attacker.measure(device, 0).await;
    }
    for value in 1..4 {
        gateway.measure(&device, "t", value).await;
    }
    assert_eq!(value_of(&consumer.receive().await.json()), 0);
    assert_eq!(consumer.drain().await, [], "the plugin remembers that it passed a message");
    assert_eq!(gateway.metric("tidegate_plugin_state_lost_total").await, 0.0);
}
