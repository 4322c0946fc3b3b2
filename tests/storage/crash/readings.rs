//! Kills at each step of a QoS 2 reading through an input: on the fast path, in the fallback to the queue, and while
//! the two compete for it. The sensor then resumes its handshake, and the reading must be exactly one measurement.

use std::cell::RefCell;
use std::time::Duration;

use serde_json::json;

use super::switches::FaultSwitches;
use crate::devices::inputs::durability::COUNTER;
use crate::devices::inputs::{create_input, input, measurements_of, upload_script, wait_for_status};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, value_of};
use crate::mqtt::broker::qos2_clients::{Qos2Publisher, Step, TOPIC};

/// The external id that [`COUNTER`] takes from [`TOPIC`].
const DEVICE: &str = "once";

const COMMIT: &str = "before-commit";
/// The fault points at which the two paths are about to take a reading. Holding one forces it onto the other path.
const FAST_PATH: &str = "input-decoded";
const FALLBACK: &str = "input-fallback";
const FALLBACK_COMMITTED: &str = "input-fallback-committed";

struct ReadingTest {
    gateway: Gateway,
    faults: FaultSwitches,
    steps: RefCell<Vec<Step>>,
}

impl ReadingTest {
    async fn start() -> Self {
        let faults = FaultSwitches::new();
        let gateway = faults.gateway().start().await;
        upload_script(&gateway, "counter", COUNTER).await.expect(201);
        create_input(&gateway, "count", &input(TOPIC, "counter")).await;
        let test = Self { gateway, faults, steps: RefCell::default() };
        test.connect().await.disconnect().await;
        test.verify("at the start").await;
        test
    }

    async fn connect(&self) -> Mqtt5Client {
        Mqtt5Login::new("sensor").persistent(3_600).connect(self.gateway.listener_addr("mqtt")).await
    }

    fn published(&self) -> u64 {
        self.steps.borrow().iter().filter(|step| matches!(step, Step::Publishing(_))).count() as u64
    }

    /// Completes an interrupted handshake, and publishes the next number.
    async fn publish(&self, client: Mqtt5Client) -> anyhow::Result<()> {
        let steps = self.steps.borrow().clone();
        let record = |step| self.steps.borrow_mut().push(step);
        Qos2Publisher::resume(client, &steps, &record).await?.publish(self.published() + 1).await
    }

    /// Publishes one more reading. Asserts that all are stored once and in order, and that the decoder's state agrees.
    async fn verify(&self, case: &str) {
        self.publish(self.connect().await).await.unwrap();
        wait_for_status(&self.gateway, "count", &json!({"waitingMessages": 0, "heldMessages": 0, "bytes": 0})).await;
        let stored = measurements_of(&self.gateway, DEVICE).await;
        let found: Vec<_> = stored.iter().map(|it| (value_of(it), it["count"].as_u64().unwrap())).collect();
        let expected: Vec<_> = (1..=self.published()).map(|number| (number, number)).collect();
        assert_eq!(found, expected, "the values and counts {case}");
    }

    /// Publishes a reading, lets it run on `path` until `point`, and then calls `interfere`. Returns whether the
    /// handshake was completed.
    async fn publish_until(&self, path: &str, point: &str, interfere: impl AsyncFnOnce()) -> bool {
        let client = self.connect().await;
        self.faults.hold(FAST_PATH);
        self.faults.hold(FALLBACK);
        let steer = async {
            self.faults.reached(FAST_PATH).await;
            self.faults.hold(point);
            self.faults.release(path);
            self.faults.reached(point).await;
            interfere().await;
        };
        let (published, ()) = tokio::join!(self.publish(client), steer);
        published.is_ok()
    }
}

/// Kills the gateway before and after the commit on `path`. The other path is held meanwhile.
async fn kill_around_commit(path: &str, committed: &str, other_path: &str) {
    let mut test = ReadingTest::start().await;
    for point in [COMMIT, committed] {
        let is_completed = test.publish_until(path, point, async || test.gateway.signal("KILL")).await;
        assert!(!is_completed);
        assert!(matches!(test.steps.borrow().last(), Some(Step::Publishing(_))), "PUBREC was sent before {point}");
        test.gateway.wait_for_failure().await;
        test.faults.release(point);
        test.faults.release(other_path);
        test.gateway.start_process().await;
        test.verify(&format!("after a kill at {point}")).await;
    }
}

#[tokio::test]
async fn a_kill_around_the_commit_of_the_fast_path_decodes_a_reading_once() {
    kill_around_commit(FAST_PATH, "input-committed", FALLBACK).await;
}

#[tokio::test]
async fn a_kill_around_the_commit_of_the_fallback_decodes_a_reading_once() {
    kill_around_commit(FALLBACK, FALLBACK_COMMITTED, FAST_PATH).await;
}

#[tokio::test]
async fn a_reading_counts_once_if_one_path_starts_during_the_commit_of_the_other() {
    let mut test = ReadingTest::start().await;
    for case @ (first, point, second, commit_fails) in [
        (FALLBACK, COMMIT, FAST_PATH, false),
        (FALLBACK, COMMIT, FAST_PATH, true),
        (FALLBACK, FALLBACK_COMMITTED, FAST_PATH, false),
        (FAST_PATH, COMMIT, FALLBACK, false),
        (FAST_PATH, COMMIT, FALLBACK, true),
    ] {
        let start_second = async || {
            if commit_fails {
                test.faults.fail_commits();
            }
            test.faults.release(second);
            // Nothing shows that the second path waits. This gives it the time to take the reading if it can.
            tokio::time::sleep(Duration::from_millis(150)).await;
            test.faults.release(point);
        };
        assert_eq!(test.publish_until(first, point, start_second).await, !commit_fails, "{case:?}");
        if commit_fails {
            test.faults.allow_commits();
        }
        test.verify(&format!("after {case:?}")).await;
    }
    // A row that was left in the queue would be decoded again now.
    test.gateway.kill9();
    test.gateway.start_process().await;
    test.verify("after a kill").await;
}
