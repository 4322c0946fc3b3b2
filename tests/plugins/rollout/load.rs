//! Rollouts under load, and kills during a rollout.

use super::*;
use crate::plugins::processors::wait_for_held;
use std::time::{Duration, Instant};

/// A gateway with several devices whose measurements go to `Sub1` through version 1 of a filter.
struct LoadFixture {
    gateway: Gateway,
    devices: Vec<String>,
    path: String,
}

impl LoadFixture {
    const SOURCES: usize = 20;

    async fn new() -> Self {
        let gateway = Gateway::start().await;
        for _ in 0..2 {
            upload(&gateway, "hot", &component("threshold")).await.expect(201);
        }
        let mut devices = Vec::new();
        for _ in 0..Self::SOURCES {
            devices.push(gateway.device("pump").await);
        }
        let mut request = tenant_subscription("Sub1", &["measurements"]);
        request["tidegate"] = json!({"filters": [{"plugin": "hot", "version": 1, "settings": {
            "value": "/c8y_Reading/R/value", "below": 1e9}}]});
        let id = gateway.subscribe(&request).await["id"].as_str().unwrap().to_owned();
        gateway.consumer("Sub1", "subA").await.close().await;
        Self { gateway, devices, path: format!("/tidegate/v1/subscriptions/{id}/canary") }
    }

    /// One request with these values for every device.
    fn bulk(&self, values: std::ops::Range<u64>) -> TestRequest {
        let all = values.flat_map(|value| self.devices.iter().map(move |device| measurement(device, "t", value)));
        let body = json!({"measurements": all.collect::<Vec<_>>()});
        let call = self.gateway.call("POST", "/measurement/measurements").json(&body);
        call.header("X-Cumulocity-Processing-Mode", "TRANSIENT")
    }

    fn put_canary(&self, version: u32, share: f64) -> TestRequest {
        self.gateway.put(&self.path, &json!({"plugin": "hot", "version": version, "share": share}))
    }

    fn promote(&self) -> TestRequest {
        self.gateway.call("POST", &format!("{}/promote", self.path))
    }

    /// The active version and the canary's version.
    #[cfg(debug_assertions)]
    async fn versions(&self) -> (u64, Option<u64>) {
        let canary = self.gateway.get(&self.path).await;
        let canary = (canary.status == 200).then(|| canary.json()["version"].as_u64().unwrap());
        let list = self.gateway.get("/notification2/subscriptions").await.expect(200).json();
        let filter = &list["subscriptions"][0]["tidegate"]["filters"][0];
        (filter["version"].as_u64().unwrap(), canary)
    }
}

// Switching versions 100 times at 2,000 messages per second loses and duplicates nothing.
#[allow(clippy::print_stderr, reason = "reports the achieved rate")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollouts_under_load_lose_and_duplicate_nothing() {
    const ROLLOUTS: u32 = 100;
    const ROLLOUT_INTERVAL: Duration = Duration::from_millis(50);
    /// Each request carries one message per device.
    const REQUEST_INTERVAL: Duration = Duration::from_millis(1000 * LoadFixture::SOURCES as u64 / 2000);
    let fixture = LoadFixture::new().await;
    let mut consumer = fixture.gateway.reconnect("Sub1", "subA").await;
    let is_finished = Cell::new(false);
    let requests = Cell::new(u64::MAX);
    let produce = async {
        let mut clock = tokio::time::interval(REQUEST_INTERVAL);
        for value in 0.. {
            clock.tick().await;
            let is_last = is_finished.get();
            if is_last {
                requests.set(value + 1);
            }
            fixture.bulk(value..value + 1).await.expect(201);
            if is_last {
                return;
            }
        }
    };
    let roll = async {
        let mut clock = tokio::time::interval(ROLLOUT_INTERVAL);
        for number in 0..ROLLOUTS {
            clock.tick().await;
            let version = 2 - number % 2;
            if number % 3 == 0 {
                fixture.put_canary(version, 0.5).await.expect(200);
                fixture.gateway.delete(&fixture.path).await.expect(204);
            }
            fixture.put_canary(version, 1.0).await.expect(200);
            fixture.promote().await.expect(204);
        }
        is_finished.set(true);
    };
    let consume = async {
        let mut next = [0; LoadFixture::SOURCES];
        while next.iter().any(|next| *next < requests.get()) {
            let body = consumer.receive().await.json();
            let source = fixture.devices.iter().position(|device| body["source"]["id"] == **device).unwrap();
            assert_eq!(value_of(&body), next[source], "each message of source {source} arrives once and in order");
            next[source] += 1;
        }
    };
    let started = Instant::now();
    tokio::join!(produce, roll, consume);
    let (messages, seconds) = (requests.get() * LoadFixture::SOURCES as u64, started.elapsed().as_secs_f64());
    eprintln!("rollout: {ROLLOUTS} rolls in {seconds:.1} s under {:.0} messages/s", messages as f64 / seconds);
    wait_for_held(&fixture.gateway, "Sub1", 0).await;
    assert_eq!(consumer.drain().await, [], "no message is delivered twice");
}

/// Kills the process at a named point of a promotion.
#[cfg(debug_assertions)]
mod killed {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::harness::with_timeout;

    // After a kill during a promotion, one of the two versions is active and no message is lost.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn promotion_is_atomic_across_a_kill() {
        const END: u64 = 1_000_000;
        let mut fixture = LoadFixture::new().await;
        // The next value of each source.
        let mut sent = 0;
        // The first change is the PUT, and the second is the promotion to version `to`.
        for (point, to, active, canary) in [
            ("canary-changing:2", 2, 1, Some(2)),
            ("canary-changed:2", 2, 2, None),
            ("canary-changed:1", 1, 2, Some(1)),
        ] {
            fixture.gateway.stop().await;
            fixture.gateway.set_env("TIDEGATE_FAULT", &format!("kill-at:{point}"));
            fixture.gateway.start_process().await;
            let accepted = AtomicU64::new(sent);
            let produce = async {
                let mut value = sent;
                while fixture.bulk(value..value + 1).send().await.is_ok_and(|response| response.status == 201) {
                    value += 1;
                    accepted.store(value, Relaxed);
                }
            };
            let roll = async {
                eventually("the producer is running", async || (accepted.load(Relaxed) >= sent + 5).then_some(()))
                    .await;
                let _ = fixture.put_canary(to, 1.0).send().await;
                let _ = fixture.promote().send().await;
            };
            with_timeout("the kill", async { tokio::join!(produce, roll) }).await;
            let (code, stderr) = fixture.gateway.wait_for_failure().await;
            assert_eq!(code, None, "{point} was not reached:\n{stderr}");
            let accepted = accepted.into_inner();
            fixture.gateway.set_env("TIDEGATE_FAULT", "");
            fixture.gateway.start_process().await;
            assert_eq!(fixture.versions().await, (active, canary), "{point}");

            fixture.bulk(END..END + 1).await.expect(201);
            let mut consumer = fixture.gateway.reconnect("Sub1", "subA").await;
            let (mut next, mut ended) = ([sent; LoadFixture::SOURCES], 0);
            while ended < LoadFixture::SOURCES {
                let body = consumer.receive().await.json();
                let source = fixture.devices.iter().position(|device| body["source"]["id"] == **device).unwrap();
                match value_of(&body) {
                    END => ended += 1,
                    value => {
                        assert_eq!(value, next[source], "{point}: source {source}");
                        next[source] += 1;
                    }
                }
            }
            // The request that got no response may or may not have been committed.
            assert!([accepted, accepted + 1].contains(&next[0]), "{point}: {next:?}, {accepted} were accepted");
            assert!(next.iter().all(|count| *count == next[0]), "{point}: {next:?}");
            sent = accepted + 1;
            consumer.close().await;
        }
    }
}
