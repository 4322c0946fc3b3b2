//! Runs hostile plugins while messages flow, and checks their effect on the gateway, on other tenants and on their own
//! tenant. Each test prints the throughput and latency of the other tenants.

mod messages;
mod neighbours;
mod uploads;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::harness::{
    ADMIN_AUTH_HEADER, Body, Consumer, Gateway, PASSWORD, TestRequest, TestResponse, component, eventually, leb128,
    length_prefixed, measurement, measurement_subscription, raw_request, section, unique_filter, value_of,
};
use crate::plugins::registry::PATH;

/// The number of messages per flow that are used to measure the baseline.
const BASELINE_MESSAGES: usize = 20;
/// The interval between the messages of a flow. The attack runs on the same cores at a lower priority, so it needs idle
/// time.
const SEND_INTERVAL: Duration = Duration::from_millis(25);
/// The worst latency under attack may be this multiple of the worst baseline latency plus one plugin timeout
/// (`plugins.call_ms`). Factors of up to 7 were seen on a busy machine.
const MAX_SLOWDOWN: u32 = 20;
const CALL_TIMEOUT: Duration = Duration::from_millis(50);
/// How much an attack may increase the gateway's peak memory.
const MAX_GROWTH_KIB: u64 = 96 << 10;

// --- bystanders ---

/// A device whose measurements are sent to a consumer one at a time.
struct MessageFlow {
    device: String,
    consumer: Consumer,
    next: u64,
}

impl MessageFlow {
    /// Measures the latency from producer to consumer until `is_done`. Asserts that no message is lost or duplicated.
    async fn run(&mut self, tenant: &Tenant<'_>, is_done: &dyn Fn(usize) -> bool) -> Vec<Duration> {
        let mut times = Vec::new();
        while times.is_empty() || !is_done(times.len()) {
            let started = Instant::now();
            tenant.measure(&self.device, self.next).await;
            assert_eq!(value_of(&self.consumer.receive().await.json()), self.next);
            times.push(started.elapsed());
            self.next += 1;
            tokio::time::sleep(SEND_INTERVAL).await;
        }
        times
    }
}

/// A tenant that the attack must not affect.
struct Bystander<'a> {
    tenant: Tenant<'a>,
    flows: Vec<MessageFlow>,
}

impl<'a> Bystander<'a> {
    async fn new(gateway: &'a Gateway, name: &str, extension: Value) -> Self {
        let tenant = Tenant::new(gateway, name).await;
        let mut flows = Vec::new();
        for topic in ["One", "Two"] {
            let device = tenant.device(topic, extension.clone()).await;
            flows.push(MessageFlow { device, consumer: tenant.consumer(topic).await, next: 0 });
        }
        Self { tenant, flows }
    }

    async fn run(&mut self, is_done: &dyn Fn(usize) -> bool) -> FlowStats {
        let started = Instant::now();
        let times = join_all(self.flows.iter_mut().map(|flow| flow.run(&self.tenant, is_done))).await;
        FlowStats::new(times.concat(), started.elapsed())
    }
}

/// One tenant that uses no plugin, and one whose messages all pass through a filter.
struct Bystanders<'a> {
    gateway: &'a Gateway,
    plain: Bystander<'a>,
    filtered: Bystander<'a>,
    /// The statistics of each tenant without an attack.
    baseline: [FlowStats; 2],
}

impl<'a> Bystanders<'a> {
    async fn new(gateway: &'a Gateway) -> Self {
        let above = json!({"value": "/c8y_Reading/R/value", "above": -1});
        let filter = json!({"filters": [{"plugin": "threshold", "settings": above}]});
        let mut plain = Bystander::new(gateway, "plain", json!({})).await;
        let mut filtered = Bystander::new(gateway, "filtered", filter).await;
        let is_done = |count: usize| count >= BASELINE_MESSAGES;
        let (plain_stats, filtered_stats) = tokio::join!(plain.run(&is_done), filtered.run(&is_done));
        Self { gateway, plain, filtered, baseline: [plain_stats, filtered_stats] }
    }

    /// Runs `attack` while both tenants send messages, and checks their latency and the gateway's memory.
    async fn assert_unaffected_by<T>(&mut self, name: &str, attack: impl Future<Output = T>) -> T {
        let before = self.gateway.peak_rss_kib();
        let (output, under_attack) = self.measure_during(attack).await;
        let growth = self.gateway.peak_rss_kib().saturating_sub(before);
        let mut out = std::io::stderr().lock();
        let _ = writeln!(out, "{name}: peak memory grew by {growth} KiB");
        for ((tenant, baseline), under_attack) in
            ["plain", "filtered"].into_iter().zip(&self.baseline).zip(&under_attack)
        {
            let _ = writeln!(out, "  {tenant}: {baseline} at baseline, {under_attack} under attack");
            let limit = (baseline.worst + CALL_TIMEOUT) * MAX_SLOWDOWN;
            assert!(
                under_attack.worst < limit,
                "{name}: {tenant}: {baseline} at baseline, {under_attack} under attack"
            );
        }
        assert!(growth < MAX_GROWTH_KIB, "{name}: peak memory grew by {growth} KiB");
        output
    }

    async fn measure_during<T>(&mut self, work: impl Future<Output = T>) -> (T, [FlowStats; 2]) {
        let (gateway, done) = (self.gateway, CancellationToken::new());
        let work = async {
            let result = work.await;
            done.cancel();
            result
        };
        let ready = async {
            while !done.is_cancelled() {
                gateway.get("/health/ready").await.expect(200);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let is_done = |_: usize| done.is_cancelled();
        let (result, plain, filtered, ()) =
            tokio::join!(work, self.plain.run(&is_done), self.filtered.run(&is_done), ready);
        (result, [plain, filtered])
    }
}

struct FlowStats {
    per_second: f64,
    median: Duration,
    p99: Duration,
    worst: Duration,
}

impl FlowStats {
    fn new(mut times: Vec<Duration>, elapsed: Duration) -> Self {
        times.sort_unstable();
        let quantile = |share: f64| times[((times.len() - 1) as f64 * share) as usize];
        let per_second = times.len() as f64 / elapsed.as_secs_f64();
        Self { per_second, median: quantile(0.5), p99: quantile(0.99), worst: quantile(1.0) }
    }
}

impl std::fmt::Display for FlowStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { per_second, median, p99, worst } = self;
        write!(f, "{per_second:.0}/s (median {median:.1?}, p99 {p99:.1?}, worst {worst:.1?})")
    }
}

// --- tenants ---

/// A client that acts as a tenant's administrator.
struct Tenant<'a> {
    gateway: &'a Gateway,
    user: String,
}

impl<'a> Tenant<'a> {
    async fn new(gateway: &'a Gateway, name: &str) -> Self {
        Self { gateway, user: gateway.tenant(name).await }
    }

    /// The tenant that uploads hostile plugins.
    async fn attacker(gateway: &'a Gateway) -> Self {
        Self::new(gateway, "attacker").await
    }

    fn authenticate(&self, call: TestRequest) -> TestRequest {
        call.user(&self.user, PASSWORD)
    }

    fn upload(&self, query: &str, media_type: &str, body: impl Into<Body>) -> TestRequest {
        self.authenticate(self.gateway.call("POST", &format!("{PATH}?name={query}")).body(media_type, body))
    }

    fn wasm(&self, query: &str, body: impl Into<Body>) -> TestRequest {
        self.upload(query, "application/wasm", body)
    }

    fn script(&self, query: &str, text: &str) -> TestRequest {
        self.upload(query, "text/javascript", text.to_owned())
    }

    /// The names of the tenant's uploaded plugins.
    async fn uploaded(&self) -> BTreeSet<String> {
        let all = self.authenticate(self.gateway.get(&format!("{PATH}?pageSize=2000"))).await.expect(200).json();
        let custom = all["plugins"].as_array().unwrap().iter().filter(|plugin| plugin["builtIn"] == false);
        custom.map(|plugin| plugin["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Creates a device whose measurements go to a topic with the same name, through the plugins in `extension`.
    async fn device(&self, name: &str, extension: Value) -> String {
        let device = json!({"name": name, "c8y_IsDevice": {}});
        let created =
            self.authenticate(self.gateway.post("/inventory/managedObjects", &device)).await.expect(201).json();
        let device = created["id"].as_str().unwrap().to_owned();
        let mut subscription = measurement_subscription(name, &device);
        subscription["tidegate"] = extension;
        self.authenticate(self.gateway.post("/notification2/subscriptions", &subscription)).await.expect(201);
        device
    }

    async fn consumer(&self, topic: &str) -> Consumer {
        let request = json!({"subscription": topic, "subscriber": "subA"});
        let token = self.authenticate(self.gateway.post("/notification2/token", &request)).await.expect(200).json();
        self.gateway.consumer_with_token(token["token"].as_str().unwrap()).await.unwrap()
    }

    /// Posts a measurement with a new type each time, because filter results are cached.
    async fn measure(&self, device: &str, value: u64) {
        let measurement = measurement(device, &format!("t{value}"), value);
        self.authenticate(self.gateway.post_measurement(&measurement)).await.expect(201);
    }
}
