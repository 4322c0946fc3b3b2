//! A message's results and its acknowledgement share one commit, unless the results are late.

use flowsdk::mqtt_serde::control_packet::MqttPacket;

use super::durability::COUNTER;
use super::*;
use crate::harness::{publication, tenant_subscription};
use crate::operation::small_machines::DELAY_POINT;
use crate::rules::put_rule;
use crate::storage::crash::switches::FaultSwitches;

/// While this point is held, even a slow machine misses no deadline.
const FALLBACK: &str = "input-fallback";
/// While this point is held, the results are late.
const DECODED: &str = "input-decoded";

/// A gateway with the input `in`, which has decoded the value 0 of the device `a` without a fallback.
struct Site {
    faults: FaultSwitches,
    gateway: Gateway,
    client: Mqtt5Client,
}

impl Site {
    /// [`FALLBACK`] is held.
    async fn start() -> Self {
        let faults = FaultSwitches::new();
        let gateway = faults.gateway().start().await;
        faults.hold(FALLBACK);
        upload_script(&gateway, "counter", COUNTER).await.expect(201);
        create_input(&gateway, "in", &holding(input("in/+", "counter"))).await;
        let mut client = connect(&gateway, "sensor").await;
        publish(&mut client, "in/a", "0").await;
        Self { faults, gateway, client }
    }

    async fn commits(&self) -> f64 {
        self.gateway.metric("tidegate_commit_seconds_count").await
    }

    async fn raw_rows_written(&self) -> f64 {
        self.gateway.metric("tidegate_input_messages_queued_total").await
    }

    /// Publishes without waiting for the acknowledgement, and waits until the decoder has been called.
    async fn send_until_decoded(&mut self, qos: u8, payload: &str) {
        let calls = async || self.gateway.metric("tidegate_plugin_calls_total").await;
        let before = calls().await;
        self.client.start_publishing(publication("in/a", qos, payload)).await;
        eventually("the decoder is called", async || (calls().await > before).then_some(())).await;
    }

    /// Leaves one batch at the disk, and a second one open.
    async fn overlap(&mut self, first: &str, second: &str) {
        self.faults.hold("before-commit");
        self.send_until_decoded(1, first).await;
        self.faults.reached("before-commit").await;
        self.send_until_decoded(1, second).await;
    }

    /// Stores the value 1, which causes a command. Then stops the writer at `after-commit`, and takes the command's
    /// result and a reading through the pipeline.
    async fn queue_behind_command_result(&mut self, payload: &str) {
        let action = json!({"publish": "down", "payload": "{r}"});
        let rule = json!({"values": {"r": "a/c8y_Reading.R"}, "on": "r", "then": [action]});
        put_rule(&self.gateway, "follow", &rule).await.expect(201);
        let mut device = connect(&self.gateway, "device").await;
        device.subscribe("down", 1).await;
        self.faults.hold("command-finished");
        publish(&mut self.client, "in/a", "1").await;
        device.receive().await;
        self.faults.reached("command-finished").await;

        // Like a checkpoint, the broker's commit occupies the writer but not the pipeline.
        self.faults.hold("after-commit");
        let mut retained = publication("other", 1, "x");
        retained.retain = true;
        device.start_publishing(retained).await;
        self.faults.reached("after-commit").await;

        self.release_into_pipeline("command-finished").await;
        self.faults.hold(DECODED);
        self.send_until_decoded(1, payload).await;
        self.faults.reached(DECODED).await;
        self.release_into_pipeline(DECODED).await;
    }

    /// Releases a request that is held at `point`, and waits until it has passed the filters.
    async fn release_into_pipeline(&self, point: &str) {
        self.faults.hold("judged");
        self.faults.release(point);
        self.faults.reached("judged").await;
        self.faults.release("judged");
    }

    async fn crash(&mut self) {
        self.gateway.kill9();
        self.gateway.start_process().await;
        self.client = connect(&self.gateway, "sensor").await;
    }

    /// Asserts that exactly the values up to `last` are stored, and that the decoder's state has counted each once.
    async fn assert_stored(&self, last: u64) {
        wait_for_measurements(&self.gateway, "a", last as usize + 1).await;
        wait_for_status(&self.gateway, "in", &json!({"waitingMessages": 0})).await;
        let stored = measurements_of(&self.gateway, "a").await;
        let stored: Vec<_> = stored.iter().map(|one| (value_of(one), one["count"].as_u64().unwrap())).collect();
        assert_eq!(stored, (0..=last).map(|value| (value, value + 1)).collect::<Vec<_>>());
    }

    async fn samples(&self) -> Vec<Value> {
        let samples = list(&self.gateway, &format!("{INPUTS}/in/samples?"), "messages").await;
        samples.iter().map(|sample| sample["payload"].clone()).collect()
    }
}

#[tokio::test]
async fn a_reading_takes_one_commit_and_no_raw_row() {
    let mut site = Site::start().await;
    let hook = json!({"webhook": {"secret": "sixteen-characters"}, "decoder": {"plugin": "counter"}});
    create_input(&site.gateway, "hook", &hook).await;
    register_device(&site.gateway, "b", "b").await;
    let before = site.commits().await;
    for value in 1..=10 {
        publish(&mut site.client, "in/a", value.to_string()).await;
        let post = site.gateway.call("POST", "/tidegate/v1/webhooks/edge/hook/in/b").anonymous();
        post.bearer("sixteen-characters").body("text/plain", "1").await.expect(202);
    }
    let commits = site.commits().await - before;
    assert!((20.0..25.0).contains(&commits), "{commits} commits");
    assert_eq!(site.raw_rows_written().await, 0.0);
    site.crash().await;
    assert_eq!(measurements_of(&site.gateway, "b").await.len(), 10);
    publish(&mut site.client, "in/a", "11").await;
    site.assert_stored(11).await;
}

#[tokio::test]
async fn readings_that_wait_for_one_commit_keep_their_times_of_arrival() {
    const RECEIVED: &str = "tidegate_mqtt_messages_received_total";
    let site = Site::start().await;
    let mut client = Mqtt5Login::new("exact").persistent(3_600).connect(site.gateway.listener_addr("mqtt")).await;
    let mut latest_times = Vec::new();
    site.faults.hold("before-commit");
    for value in ["1", "2", "3"] {
        let before = site.gateway.metric(RECEIVED).await;
        client.start_publishing(publication("in/a", 2, value)).await;
        eventually("the reading arrives", async || (site.gateway.metric(RECEIVED).await > before).then_some(())).await;
        latest_times.push(jiff::Timestamp::now());
        site.faults.reached("before-commit").await;
    }
    site.faults.release("before-commit");
    site.assert_stored(3).await;
    for (measurement, latest) in measurements_of(&site.gateway, "a").await[1..].iter().zip(latest_times) {
        let time: jiff::Timestamp = measurement["time"].as_str().unwrap().parse().unwrap();
        assert!(time <= latest, "{time} is after {latest}");
    }
}

#[tokio::test]
async fn samples_are_saved_at_first_and_at_shutdown() {
    let mut site = Site::start().await;
    publish(&mut site.client, "in/a", "1").await;
    assert_eq!(site.samples().await, ["0", "1"]);
    site.crash().await;
    assert_eq!(site.samples().await, ["0"]);
    for value in ["2", "3"] {
        publish(&mut site.client, "in/a", value).await;
    }
    site.gateway.restart().await;
    assert_eq!(site.samples().await, ["0", "2", "3"]);
    site.assert_stored(3).await;
}

#[tokio::test]
async fn late_results_delay_no_publisher_and_are_stored_once() {
    for crashes_first in [false, true] {
        let mut site = Site::start().await;
        site.faults.release(FALLBACK);
        site.faults.hold(DECODED);
        for value in ["1", "2"] {
            publish(&mut site.client, "in/a", value).await;
        }
        assert_eq!(site.raw_rows_written().await, 2.0);
        if crashes_first {
            site.crash().await;
        }
        site.faults.release(DECODED);
        publish(&mut site.client, "in/a", "3").await;
        site.assert_stored(3).await;
        site.crash().await;
        site.assert_stored(3).await;
    }
}

#[tokio::test]
async fn a_slow_filter_delays_no_publisher() {
    let gateway = Gateway::with_config("[plugins]\ncall_ms = 1000").await;
    create_input(&gateway, "in", &json_input("in/+")).await;
    upload_script(&gateway, "stuck&world=filter", "export default function () { for (;;); }").await.expect(201);
    let extension = json!({"tidegate": {"filters": [{"plugin": "stuck"}]}});
    gateway.subscribe(&with_fields(tenant_subscription("All", &["measurements"]), &extension)).await;
    let _consumer = gateway.consumer("All", "reader").await;
    register_device(&gateway, "a", "a").await;
    let mut client = connect(&gateway, "sensor").await;
    for value in 0..2 {
        publish(&mut client, "in/a", reading(value)).await;
    }
    assert_eq!(gateway.metric("tidegate_input_messages_queued_total").await, 2.0);
    assert_eq!(wait_for_values(&gateway, "a", 2).await, [0, 1]);
}

#[tokio::test]
async fn decoding_continues_on_the_state_of_a_running_commit() {
    let mut site = Site::start().await;
    site.overlap("1", "2").await;
    site.send_until_decoded(1, "3").await;
    site.faults.release("before-commit");
    site.assert_stored(3).await;
}

#[tokio::test]
async fn a_failed_commit_also_discards_what_was_decoded_after_it() {
    let mut site = Site::start().await;
    site.overlap("8", "9").await;
    site.faults.fail_commits();
    site.faults.release("before-commit");
    site.faults.release(FALLBACK);
    assert!(matches!(site.client.next().await, Some(MqttPacket::Disconnect5(_))));
    wait_for_status(&site.gateway, "in", &json!({"waitingMessages": 0, "received": 1})).await;
    site.faults.allow_commits();
    publish(&mut connect(&site.gateway, "sensor").await, "in/a", "1").await;
    site.assert_stored(1).await;
}

#[tokio::test]
async fn a_reading_does_not_wait_for_the_commit_of_a_command_result() {
    let mut site = Site::start().await;
    site.queue_behind_command_result("2").await;
    site.faults.release("after-commit");
    assert!(matches!(site.client.next().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0));
    site.crash().await;
    site.assert_stored(2).await;
}

#[tokio::test]
async fn a_reading_that_fails_with_a_command_result_is_not_overtaken() {
    let mut site = Site::start().await;
    site.queue_behind_command_result("8").await;
    site.send_until_decoded(1, "9").await;
    site.faults.fail_commits();
    site.faults.release("after-commit");
    site.faults.release(FALLBACK);
    assert!(matches!(site.client.next().await, Some(MqttPacket::Disconnect5(_))));
    wait_for_status(&site.gateway, "in", &json!({"waitingMessages": 0, "received": 2})).await;
    site.faults.allow_commits();
    publish(&mut connect(&site.gateway, "sensor").await, "in/a", "2").await;
    site.assert_stored(2).await;
}

#[tokio::test]
async fn a_message_waits_behind_one_whose_holding_is_not_committed_yet() {
    let mut site = Site::start().await;
    site.faults.hold(DECODED);
    site.send_until_decoded(1, "bad").await;
    site.faults.reached(DECODED).await;
    site.client.start_publishing(publication("in/a", 1, "1")).await;
    // Its new device shows that the worker has passed the previous message.
    site.client.start_publishing(publication("in/b", 1, "1")).await;
    wait_for_status(&site.gateway, "in", &json!({"createdDevices": 2})).await;
    site.faults.release(DECODED);
    wait_for_status(&site.gateway, "in", &json!({"heldMessages": 2, "decoded": 2})).await;
    site.crash().await;
    site.gateway.delete(&format!("{INPUTS}/in/held")).await.expect(200);
    site.assert_stored(1).await;
}

#[tokio::test]
async fn qos_0_takes_one_commit_a_second_unless_a_consumer_is_connected() {
    let mut site = Site::start().await;
    site.gateway.subscribe(&tenant_subscription("All", &["measurements"])).await;
    site.gateway.consumer("All", "reader").await.close().await;
    let started = Instant::now();
    let before = site.commits().await;
    for value in 1..=20 {
        site.send_until_decoded(0, &value.to_string()).await;
    }
    site.assert_stored(20).await;
    let commits = site.commits().await - before;
    assert!(commits <= started.elapsed().as_secs_f64() + 3.0, "{commits} commits in {:?}", started.elapsed());

    let mut consumer = site.gateway.consumer("All", "reader").await;
    consumer.take(20).await;
    site.faults.hold(DELAY_POINT);
    for value in 21..=40 {
        site.client.publish("in/a", 0, value.to_string()).await;
        assert_eq!(value_of(&consumer.next().await.json()), value);
    }
}

#[tokio::test]
async fn deferred_messages_survive_a_change_of_the_input_and_a_shutdown() {
    let mut site = Site::start().await;
    site.faults.release(FALLBACK);
    site.send_until_decoded(0, "1").await;
    put_input(&site.gateway, "in", &input("in/#", "counter")).await.expect(200);
    assert_eq!(measurements_of(&site.gateway, "a").await.len(), 2);
    site.send_until_decoded(0, "2").await;
    site.gateway.restart().await;
    site.assert_stored(2).await;
}

#[tokio::test]
async fn deferred_messages_do_not_fill_a_small_quota() {
    let mut site = Site::start().await;
    let small = with_fields(input("in/+", "counter"), &json!({"quotaBytes": 4_096, "onFull": "reject"}));
    put_input(&site.gateway, "in", &small).await.expect(200);
    site.faults.hold(DELAY_POINT);
    for value in 1..=20 {
        site.client.publish("in/a", 0, format!("{value:2100}")).await;
        wait_for_status(&site.gateway, "in", &json!({"decoded": value + 1})).await;
    }
}

#[tokio::test]
async fn a_deferred_reading_does_not_bring_back_a_device_that_is_deleted_after_it() {
    let mut site = Site::start().await;
    let device = find_device(&site.gateway, "a").await.unwrap();
    site.send_until_decoded(0, "1").await;
    site.gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    wait_for_status(&site.gateway, "in", &json!({"decoded": 2, "waitingMessages": 0})).await;
    assert_eq!(find_device(&site.gateway, "a").await, None);
}

#[tokio::test]
async fn results_for_a_device_that_was_deleted_meanwhile_create_it_again() {
    let mut site = Site::start().await;
    let device = find_device(&site.gateway, "a").await.unwrap();
    site.faults.hold("input-committed");
    site.send_until_decoded(1, "1").await;
    site.faults.reached("input-committed").await;
    site.send_until_decoded(1, "2").await;
    site.gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    site.faults.release("input-committed");
    assert_eq!(wait_for_values(&site.gateway, "a", 1).await, [2]);
}

#[tokio::test]
async fn deleting_an_input_acknowledges_its_pending_messages() {
    let mut site = Site::start().await;
    site.overlap("1", "2").await;
    let delete = async { site.gateway.delete(&format!("{INPUTS}/in")).await.expect(204) };
    tokio::join!(delete, async { site.faults.release("before-commit") });
    for _ in 0..2 {
        assert!(matches!(site.client.next().await, Some(MqttPacket::PubAck5(ack)) if ack.reason_code == 0));
    }
}
