//! Runs hostile plugins while messages flow, and checks their effect on the gateway, on other tenants and on their own
//! tenant. Each test prints the throughput and latency of the other tenants.

mod messages;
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
    Answer, BASIC, Body, Call, Consumer, Gateway, PASSWORD, component, eventually, filter_with, forwarded, leb,
    measurement, raw, section, value_of, with_length,
};
use crate::registry::PATH;

/// The number of messages per flow that are used to measure the baseline.
const ALONE: usize = 20;
/// The interval between the messages of a flow. The attack runs on the same cores at a lower priority, so it needs idle
/// time.
const PAUSE: Duration = Duration::from_millis(25);
/// The worst latency under attack may be this multiple of the worst baseline latency plus one plugin timeout
/// (`plugins.call_ms`). Factors of up to 7 were seen on a busy machine.
const CALLS: u32 = 20;
const CALL: Duration = Duration::from_millis(50);
/// How much an attack may increase the gateway's peak memory.
const GROWN_KIB: u64 = 96 << 10;

// --- bystanders ---

/// A device whose measurements are sent to a consumer one at a time.
struct Lane {
    device: String,
    consumer: Consumer,
    next: u64,
}

impl Lane {
    /// Measures the latency from producer to consumer until `is_done`. Asserts that no message is lost or duplicated.
    async fn run(&mut self, tenant: &Tenant<'_>, enough: &dyn Fn(usize) -> bool) -> Vec<Duration> {
        let mut times = Vec::new();
        while times.is_empty() || !enough(times.len()) {
            let started = Instant::now();
            tenant.measure(&self.device, self.next).await;
            assert_eq!(value_of(&self.consumer.receive().await.json()), self.next);
            times.push(started.elapsed());
            self.next += 1;
            tokio::time::sleep(PAUSE).await;
        }
        times
    }
}

/// A tenant that the attack must not affect.
struct Other<'a> {
    tenant: Tenant<'a>,
    lanes: Vec<Lane>,
}

impl<'a> Other<'a> {
    async fn new(gateway: &'a Gateway, name: &str, extension: Value) -> Self {
        let tenant = Tenant::new(gateway, name).await;
        let mut lanes = Vec::new();
        for topic in ["One", "Two"] {
            let device = tenant.device(topic, extension.clone()).await;
            lanes.push(Lane { device, consumer: tenant.consumer(topic).await, next: 0 });
        }
        Self { tenant, lanes }
    }

    async fn run(&mut self, enough: &dyn Fn(usize) -> bool) -> Pace {
        let started = Instant::now();
        let times = join_all(self.lanes.iter_mut().map(|lane| lane.run(&self.tenant, enough))).await;
        Pace::of(times.concat(), started.elapsed())
    }
}

/// One tenant that uses no plugin, and one whose messages all pass through a filter.
struct Others<'a> {
    gateway: &'a Gateway,
    plain: Other<'a>,
    filtered: Other<'a>,
    /// The statistics of each tenant without an attack.
    alone: [Pace; 2],
}

impl<'a> Others<'a> {
    async fn new(gateway: &'a Gateway) -> Self {
        let above = json!({"value": "/c8y_Reading/R/value", "above": -1});
        let filter = json!({"filters": [{"plugin": "threshold", "settings": above}]});
        let mut plain = Other::new(gateway, "plain", json!({})).await;
        let mut filtered = Other::new(gateway, "filtered", filter).await;
        let enough = |count: usize| count >= ALONE;
        let (of_plain, of_filtered) = tokio::join!(plain.run(&enough), filtered.run(&enough));
        Self { gateway, plain, filtered, alone: [of_plain, of_filtered] }
    }

    /// Runs `attack` while both tenants send messages, and checks their latency and the gateway's memory.
    async fn beside<T>(&mut self, name: &str, attack: impl Future<Output = T>) -> T {
        let before = self.gateway.peak_rss_kib();
        let (done, beside) = self.pace(attack).await;
        let grown = self.gateway.peak_rss_kib().saturating_sub(before);
        let mut out = std::io::stderr().lock();
        let _ = writeln!(out, "{name}: peak memory grew by {grown} KiB");
        for ((tenant, alone), beside) in ["plain", "filtered"].into_iter().zip(&self.alone).zip(&beside) {
            let _ = writeln!(out, "  {tenant}: {alone} at baseline, {beside} under attack");
            let most = (alone.worst + CALL) * CALLS;
            assert!(beside.worst < most, "{name}: {tenant}: {alone} at baseline, {beside} under attack");
        }
        assert!(grown < GROWN_KIB, "{name}: peak memory grew by {grown} KiB");
        done
    }

    async fn pace<T>(&mut self, work: impl Future<Output = T>) -> (T, [Pace; 2]) {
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
        let enough = |_: usize| done.is_cancelled();
        let (result, plain, filtered, ()) =
            tokio::join!(work, self.plain.run(&enough), self.filtered.run(&enough), ready);
        (result, [plain, filtered])
    }
}

struct Pace {
    per_second: f64,
    median: Duration,
    p99: Duration,
    worst: Duration,
}

impl Pace {
    fn of(mut times: Vec<Duration>, within: Duration) -> Self {
        times.sort_unstable();
        let at = |share: f64| times[((times.len() - 1) as f64 * share) as usize];
        let per_second = times.len() as f64 / within.as_secs_f64();
        Self { per_second, median: at(0.5), p99: at(0.99), worst: at(1.0) }
    }
}

impl std::fmt::Display for Pace {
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

    fn as_them(&self, call: Call) -> Call {
        call.user(&self.user, PASSWORD)
    }

    fn upload(&self, query: &str, media_type: &str, body: impl Into<Body>) -> Call {
        self.as_them(self.gateway.call("POST", &format!("{PATH}?name={query}")).body(media_type, body))
    }

    fn wasm(&self, query: &str, body: impl Into<Body>) -> Call {
        self.upload(query, "application/wasm", body)
    }

    fn script(&self, query: &str, text: &str) -> Call {
        self.upload(query, "text/javascript", text.to_owned())
    }

    /// The names of the tenant's uploaded plugins.
    async fn uploaded(&self) -> BTreeSet<String> {
        let all = self.as_them(self.gateway.get(&format!("{PATH}?pageSize=2000"))).await.expect(200).json();
        let own = all["plugins"].as_array().unwrap().iter().filter(|plugin| plugin["builtIn"] == false);
        own.map(|plugin| plugin["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Creates a device whose measurements go to a topic with the same name, through the plugins in `extension`.
    async fn device(&self, name: &str, extension: Value) -> String {
        let device = json!({"name": name, "c8y_IsDevice": {}});
        let made = self.as_them(self.gateway.post("/inventory/managedObjects", &device)).await.expect(201).json();
        let device = made["id"].as_str().unwrap().to_owned();
        let mut subscription = forwarded(name, &device);
        subscription["tidegate"] = extension;
        self.as_them(self.gateway.post("/notification2/subscriptions", &subscription)).await.expect(201);
        device
    }

    async fn consumer(&self, topic: &str) -> Consumer {
        let request = json!({"subscription": topic, "subscriber": "subA"});
        let token = self.as_them(self.gateway.post("/notification2/token", &request)).await.expect(200).json();
        self.gateway.consumer_with(token["token"].as_str().unwrap()).await.unwrap()
    }

    /// Posts a measurement with a new type each time, because filter results are cached.
    async fn measure(&self, device: &str, value: u64) {
        let measurement = measurement(device, &format!("t{value}"), value);
        self.as_them(self.gateway.post_measurement(&measurement)).await.expect(201);
    }
}
