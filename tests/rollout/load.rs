//! Rollouts under load, and kills during a rollout.

use super::*;

/// A gateway with several devices whose measurements go to `Sub1` through version 1 of a filter.
struct Rolled {
    gateway: Gateway,
    devices: Vec<String>,
    path: String,
}

impl Rolled {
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
        let mut wanted = of_tenant("Sub1", &["measurements"]);
        wanted["tidegate"] = json!({"filters": [{"plugin": "hot", "version": 1, "settings": {
            "value": "/c8y_Reading/R/value", "below": 1e9}}]});
        let id = gateway.subscribe(&wanted).await["id"].as_str().unwrap().to_owned();
        gateway.consumer("Sub1", "subA").await.close().await;
        Self { gateway, devices, path: format!("/tidegate/v1/subscriptions/{id}/canary") }
    }

    /// One request with these values for every device.
    fn bulk(&self, values: std::ops::Range<u64>) -> Call {
        let all = values.flat_map(|value| self.devices.iter().map(move |device| measurement(device, "t", value)));
        let body = json!({"measurements": all.collect::<Vec<_>>()});
        let call = self.gateway.call("POST", "/measurement/measurements").json(&body);
        call.header("X-Cumulocity-Processing-Mode", "TRANSIENT")
    }

    fn put(&self, version: u32, share: f64) -> Call {
        self.gateway.put(&self.path, &json!({"plugin": "hot", "version": version, "share": share}))
    }

    fn promote(&self) -> Call {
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
async fn a_hundred_rolls_under_load_lose_and_double_nothing() {
    const ROLLS: u32 = 100;
    const BETWEEN_ROLLS: Duration = Duration::from_millis(50);
    /// Each request carries one message per device.
    const BETWEEN_REQUESTS: Duration = Duration::from_millis(1000 * Rolled::SOURCES as u64 / 2000);
    let scene = Rolled::new().await;
    let mut consumer = scene.gateway.reconnect("Sub1", "subA").await;
    let rolled = Cell::new(false);
    let requests = Cell::new(u64::MAX);
    let produce = async {
        let mut clock = tokio::time::interval(BETWEEN_REQUESTS);
        for value in 0.. {
            clock.tick().await;
            let is_last = rolled.get();
            if is_last {
                requests.set(value + 1);
            }
            scene.bulk(value..value + 1).await.expect(201);
            if is_last {
                return;
            }
        }
    };
    let roll = async {
        let mut clock = tokio::time::interval(BETWEEN_ROLLS);
        for number in 0..ROLLS {
            clock.tick().await;
            let version = 2 - number % 2;
            if number % 3 == 0 {
                scene.put(version, 0.5).await.expect(200);
                scene.gateway.delete(&scene.path).await.expect(204);
            }
            scene.put(version, 1.0).await.expect(200);
            scene.promote().await.expect(204);
        }
        rolled.set(true);
    };
    let consume = async {
        let mut next = [0; Rolled::SOURCES];
        while next.iter().any(|next| *next < requests.get()) {
            let body = consumer.receive().await.json();
            let source = scene.devices.iter().position(|device| body["source"]["id"] == **device).unwrap();
            assert_eq!(value_of(&body), next[source], "each message of source {source} arrives once and in order");
            next[source] += 1;
        }
    };
    let begun = Instant::now();
    tokio::join!(produce, roll, consume);
    let (messages, seconds) = (requests.get() * Rolled::SOURCES as u64, begun.elapsed().as_secs_f64());
    eprintln!("rollout: {ROLLS} rolls in {seconds:.1} s under {:.0} messages/s", messages as f64 / seconds);
    assert_eq!(consumer.rest().await, [], "no message is delivered twice");
}

/// Kills the process at a named point of a promotion.
#[cfg(debug_assertions)]
mod killed {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::harness::in_time;

    // After a kill during a promotion, one of the two versions is active and no message is lost.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_promotion_that_is_killed_is_done_or_not() {
        const END: u64 = 1_000_000;
        let mut scene = Rolled::new().await;
        // The next value of each source.
        let mut sent = 0;
        // The first change is the PUT, and the second is the promotion to version `to`.
        for (point, to, in_force, canary) in [
            ("canary-changing:2", 2, 1, Some(2)),
            ("canary-changed:2", 2, 2, None),
            ("canary-changed:1", 1, 2, Some(1)),
        ] {
            scene.gateway.stop().await;
            scene.gateway.set_env("TIDEGATE_FAULT", &format!("kill-at:{point}"));
            scene.gateway.restart_process().await;
            let answered = AtomicU64::new(sent);
            let produce = async {
                let mut value = sent;
                while scene.bulk(value..value + 1).send().await.is_ok_and(|answer| answer.status == 201) {
                    value += 1;
                    answered.store(value, Relaxed);
                }
            };
            let roll = async {
                eventually("the producer is running", async || (answered.load(Relaxed) >= sent + 5).then_some(()))
                    .await;
                let _ = scene.put(to, 1.0).send().await;
                let _ = scene.promote().send().await;
            };
            in_time("the kill", async { tokio::join!(produce, roll) }).await;
            let (code, said) = scene.gateway.ended_badly().await;
            assert_eq!(code, None, "{point} was not reached:\n{said}");
            let answered = answered.into_inner();
            scene.gateway.set_env("TIDEGATE_FAULT", "");
            scene.gateway.restart_process().await;
            assert_eq!(scene.versions().await, (in_force, canary), "{point}");

            scene.bulk(END..END + 1).await.expect(201);
            let mut consumer = scene.gateway.reconnect("Sub1", "subA").await;
            let (mut next, mut ended) = ([sent; Rolled::SOURCES], 0);
            while ended < Rolled::SOURCES {
                let body = consumer.receive().await.json();
                let source = scene.devices.iter().position(|device| body["source"]["id"] == **device).unwrap();
                match value_of(&body) {
                    END => ended += 1,
                    value => {
                        assert_eq!(value, next[source], "{point}: source {source}");
                        next[source] += 1;
                    }
                }
            }
            // The request that got no response may or may not have been committed.
            assert!([answered, answered + 1].contains(&next[0]), "{point}: {next:?}, {answered} were accepted");
            assert!(next.iter().all(|count| *count == next[0]), "{point}: {next:?}");
            sent = answered + 1;
            consumer.close().await;
        }
    }
}
