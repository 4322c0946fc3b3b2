//! Machines whose wall clock jumps, or is not set at boot.
#![cfg(debug_assertions)]

use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::publish::MqttPublish;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::compatibility::ngsi;
use crate::harness::{
    Gateway, MockEndpoint, Mqtt5Login, MqttClient, claims, eventually, measurement_subscription, operation,
    publication, value_of,
};

const DAY: i64 = 86_400_000;
const YEAR: i64 = 365 * DAY;
const STREAM: &str = "/tidegate/v1/streams/weather";
const SHORT_LIVED_STREAM: &str = "/tidegate/v1/streams/brief";

/// A gateway with a settable clock, which retains objects for a day and stream records for an hour.
struct ClockFixture {
    gateway: Gateway,
    clock: NamedTempFile,
    device: String,
    /// Issued before any clock jump.
    token: String,
    stored: u64,
}

impl ClockFixture {
    /// `offset_ms` is the offset of the clock from the correct time.
    async fn new(offset_ms: i64) -> Self {
        let clock = NamedTempFile::new().unwrap();
        std::fs::write(clock.path(), offset_ms.to_string()).unwrap();
        let builder = Gateway::builder().env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap());
        let kinds = ["MEASUREMENTS", "EVENTS", "ALARMS", "OPERATIONS"];
        let builder =
            kinds.iter().fold(builder, |builder, kind| builder.env(&format!("TIDEGATE_RETENTION__{kind}_DAYS"), "1"));
        let gateway = builder.start().await;
        let device = gateway.device("pump").await;
        gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
        for (stream, seconds) in [(STREAM, 3_600), (SHORT_LIVED_STREAM, 1)] {
            gateway.put(stream, &json!({"partitions": 1, "retention": {"seconds": seconds}})).await.expect(201);
        }
        let token = gateway.token("Sub1", "subA").await;
        gateway.consumer_with_token(&token).await.unwrap().close().await;
        Self { gateway, clock, device, token, stored: 0 }
    }

    async fn set_clock(&self, offset_ms: i64) {
        std::fs::write(self.clock.path(), offset_ms.to_string()).unwrap();
        // The gateway polls the file.
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }

    /// The gateway's wall-clock time.
    async fn now(&self) -> String {
        let created = self.gateway.post("/inventory/managedObjects", &json!({})).await.expect(201).json();
        created["creationTime"].as_str().unwrap().to_owned()
    }

    /// Stores one more item of each kind.
    async fn store(&mut self) {
        self.stored += 1;
        let (device, value) = (&self.device, self.stored);
        let measurement = json!({
            "source": {"id": device}, "type": "t", "time": self.now().await, "c8y_Reading": {"R": {"value": value}},
        });
        self.gateway.post_measurement(&measurement).await.expect(201);
        self.gateway.post("/devicecontrol/operations", &operation(device)).await.expect(201);
        let record = json!({"key": "a", "payload": value.to_string()});
        self.gateway.post(&format!("{STREAM}/records"), &record).await.expect(201);
    }

    async fn records(&self, stream: &str) -> Vec<Value> {
        let path = format!("{stream}/records?origin=edge&partition=0&offset=0");
        self.gateway.get(&path).await.expect(200).json()["records"].as_array().unwrap().clone()
    }

    /// Waits for a retention pass, by storing data that really has expired and waiting for its deletion.
    async fn wait_for_retention(&self) {
        let old = self.gateway.device("old").await;
        let measurement = json!({
            "source": {"id": old}, "type": "t", "time": "2001-01-01T00:00:00Z", "c8y_Reading": {"R": {"value": 0}},
        });
        self.gateway.post_measurement(&measurement).await.expect(201);
        self.gateway
            .post(&format!("{SHORT_LIVED_STREAM}/records"), &json!({"key": "a", "payload": "x"}))
            .await
            .expect(201);
        eventually("expired data is deleted", async || {
            let path = format!("/measurement/measurements?source={old}");
            let remaining = self.gateway.get(&path).await.expect(200).json();
            (remaining["measurements"] == json!([]) && self.records(SHORT_LIVED_STREAM).await.is_empty()).then_some(())
        })
        .await;
    }

    /// Asserts that all stored data is present and in order, also after a restart.
    async fn assert_nothing_lost(&mut self) {
        for _ in 0..2 {
            self.wait_for_retention().await;
            let all: Vec<u64> = (1..=self.stored).collect();
            let path = format!("/measurement/measurements?source={}&pageSize=100", self.device);
            let found = self.gateway.get(&path).await.expect(200).json();
            // The newest come first.
            let values: Vec<_> = found["measurements"].as_array().unwrap().iter().rev().map(value_of).collect();
            assert_eq!(values, all, "measurements");
            let found = self.gateway.get("/devicecontrol/operations?pageSize=100").await.expect(200).json();
            assert_eq!(found["operations"].as_array().unwrap().len(), all.len(), "operations");
            let records = self.records(STREAM).await;
            let values: Vec<u64> =
                records.iter().map(|record| record["payload"].as_str().unwrap().parse().unwrap()).collect();
            assert_eq!(values, all, "records");
            // Use the token from before the jumps.
            let mut consumer = self.gateway.consumer_with_token(&self.token).await.unwrap();
            let messages = consumer.take(all.len()).await;
            assert_eq!(messages.iter().map(|frame| value_of(&frame.json())).collect::<Vec<_>>(), all, "messages");
            consumer.close().await;
            self.gateway.restart().await;
        }
    }
}

fn unix_time_ms() -> i64 {
    i64::try_from(std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

#[tokio::test]
async fn setting_an_unset_clock_loses_no_data() {
    let mut fixture = ClockFixture::new(-unix_time_ms()).await;
    assert!(fixture.now().await.starts_with("2026-12-01T00:"), "the time is not earlier than the gateway's release");
    fixture.store().await;
    // A service on the same machine uses the same unset clock.
    let service = fixture.gateway.device("service").await;
    let dated = json!({
        "source": {"id": service}, "type": "t", "time": "1970-01-01T00:00:05.000Z", "c8y_Reading": {"R": {"value": 7}},
    });
    fixture.gateway.post_measurement(&dated).await.expect(201);
    fixture.wait_for_retention().await;
    fixture.set_clock(5 * YEAR).await;
    fixture.store().await;
    fixture.assert_nothing_lost().await;
    let found = fixture.gateway.get(&format!("/measurement/measurements?source={service}")).await.expect(200).json();
    assert_eq!(value_of(&found["measurements"][0]), 7);
}

#[tokio::test]
async fn clock_reset_to_1970_keeps_data_in_order() {
    let mut fixture = ClockFixture::new(0).await;
    fixture.store().await;
    let before = fixture.now().await;
    fixture.gateway.stop().await;
    fixture.set_clock(-unix_time_ms()).await;
    fixture.gateway.start_process().await;
    assert!(fixture.gateway.stderr().contains("the clock is not set yet: it shows 1970-01-01T"));
    let after = fixture.now().await;
    assert!(after > before, "{after} comes after {before}");
    fixture.store().await;
    fixture.set_clock(DAY).await;
    assert!(fixture.now().await > after);
    fixture.store().await;
    fixture.assert_nothing_lost().await;
}

#[tokio::test]
async fn correcting_a_wrong_year_loses_no_data() {
    let mut fixture = ClockFixture::new(4 * YEAR).await;
    fixture.store().await;
    let wrong = fixture.now().await;
    fixture.set_clock(0).await;
    assert!(fixture.now().await < wrong, "the gateway follows the corrected clock");
    fixture.set_clock(9 * YEAR).await;
    fixture.store().await;
    fixture.assert_nothing_lost().await;
}

#[tokio::test]
async fn status_reports_a_system_clock_that_the_gateway_does_not_follow() {
    let mut fixture = ClockFixture::new(-unix_time_ms()).await;
    let status = async |gateway: &Gateway| gateway.get("/tidegate/v1/status").await.json().to_string();
    let unset = status(&fixture.gateway).await;
    assert!(unset.contains("the system clock says 1970-01-01T") && unset.contains("schedules follow this estimate"));
    fixture.set_clock(4 * YEAR).await;
    assert!(!status(&fixture.gateway).await.contains("the system clock says"));

    // The gateway follows a clock that went back while it was stopped only if the system confirms the time.
    let is_confirmed = std::path::Path::new("/run/systemd/timesync/synchronized").exists();
    fixture.gateway.stop().await;
    fixture.set_clock(YEAR).await;
    fixture.gateway.start_process().await;
    assert_eq!(status(&fixture.gateway).await.contains("delete clock.json"), !is_confirmed);
}

#[tokio::test]
async fn status_mentions_a_clock_that_may_be_behind_but_stays_well() {
    // systemd would confirm any time. A real-time clock does not confirm this one.
    if std::path::Path::new("/run/systemd/timesync/synchronized").exists() {
        return;
    }
    let mut fixture = BrokerFixture::new(DAY).await;
    fixture.gateway.stop().await;
    let after_a_boot = json!({"time_ms": unix_time_ms() + DAY, "is_estimate": true, "jumps": [], "wrong_dates": []});
    std::fs::write(fixture.gateway.data_dir().join("clock.json"), after_a_boot.to_string()).unwrap();
    fixture.gateway.start_process().await;
    let status = async || fixture.gateway.get("/tidegate/v1/status").await.expect(200).json();
    let estimated = status().await;
    assert!(estimated.to_string().contains("schedules follow this estimate"), "{estimated}");
    assert_eq!(estimated["parts"][0]["state"], "ok", "{estimated}");
    fixture.jump_to(2 * DAY).await;
    assert!(!status().await.to_string().contains("estimate"));
}

#[tokio::test]
async fn idle_gateway_keeps_its_saved_time_recent() {
    const STEP_MS: i64 = 600_000;
    let directory = tempfile::tempdir().unwrap();
    let now_file = directory.path().join("now");
    let set_time = |ms: i64| {
        let next = directory.path().join("next");
        std::fs::write(&next, ms.to_string()).unwrap();
        std::fs::rename(next, &now_file).unwrap();
    };
    let mut now_ms = unix_time_ms();
    set_time(now_ms);
    // With failing commits, nothing that the gateway does can count as activity.
    let builder = Gateway::builder().env("TIDEGATE_FAULT_SWITCHES", directory.path().to_str().unwrap());
    let gateway = builder.env("TIDEGATE_FAULT_STOPPED_CLOCK", now_file.to_str().unwrap()).start().await;
    std::fs::write(directory.path().join("fail-commits"), "").unwrap();
    // The start has changed the database, which may still cause one checkpoint.
    for _ in 0..3 {
        now_ms += STEP_MS;
        set_time(now_ms);
        eventually("the time is saved", async || {
            let saved = std::fs::read(gateway.data_dir().join("clock.json")).ok()?;
            (serde_json::from_slice::<Value>(&saved).ok()?["time_ms"] == now_ms).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn clock_jump_while_stopped_loses_no_data() {
    let mut fixture = ClockFixture::new(0).await;
    fixture.store().await;
    fixture.gateway.stop().await;
    fixture.set_clock(2 * YEAR).await;
    fixture.gateway.start_process().await;
    fixture.store().await;
    fixture.assert_nothing_lost().await;
}

#[tokio::test]
async fn messaging_api_tokens_keep_their_lifetime() {
    let mut fixture = ClockFixture::new(0).await;
    let key = fixture.gateway.api_client("plant", &["weather/#"], &[]).await;
    let in_an_hour = unix_time_ms() / 1_000 + 3_600;
    let restricted = json!({"tenant": "plant", "claims": {"datastreams/v0/mqtt/token": {"exp": in_an_hour}}});
    let rest_token = fixture.gateway.request_rest_token(&key, &restricted).await.expect(200).text();
    let request = json!({"id": "one"});
    let old = fixture.gateway.request_mqtt_token(&rest_token, &request).await.expect(200).text();
    fixture.set_clock(40 * DAY).await;
    for _ in 0..2 {
        MqttClient::connect(fixture.gateway.listener_addr("mqtt"), "one", "", &old).await.unwrap();
        fixture
            .gateway
            .call("POST", "/data/v0/single/tt/weather/a")
            .bearer(&old)
            .body("text/plain", "1")
            .await
            .expect(200);
        let new = claims(&fixture.gateway.request_mqtt_token(&rest_token, &request).await.expect(200).text());
        let lifetime = new["exp"].as_i64().unwrap() - new["iat"].as_i64().unwrap();
        assert!((3_400..=3_602).contains(&lifetime), "the restriction still holds: {lifetime}");
        fixture.gateway.restart().await;
    }

    // The jump does not extend a token that is issued after it.
    let exp = in_an_hour + 40 * DAY / 1_000;
    let rest_token =
        fixture.gateway.request_rest_token(&key, &json!({"tenant": "plant", "exp": exp})).await.expect(200).text();
    assert_eq!(claims(&fixture.gateway.request_mqtt_token(&rest_token, &request).await.expect(200).text())["exp"], exp);
}

#[tokio::test]
async fn corrupt_clock_file_is_logged() {
    for text in [r#"{"ti"#, r#"{"time_ms":9223372036854775807,"jumps":[],"wrong_dates":[]}"#] {
        let mut gateway = Gateway::start().await;
        gateway.stop().await;
        std::fs::write(gateway.data_dir().join("clock.json"), text).unwrap();
        gateway.start_process().await;
        assert!(gateway.stderr().contains("clock.json cannot be used"), "{}", gateway.stderr());
    }
}

#[tokio::test]
async fn data_stored_under_an_unset_clock_survives_a_start_with_the_right_time() {
    let mut fixture = ClockFixture::new(0).await;
    fixture.gateway.stop().await;
    fixture.set_clock(-unix_time_ms()).await;
    fixture.gateway.start_process().await;
    fixture.store().await;
    fixture.gateway.stop().await;
    fixture.set_clock(10 * DAY).await;
    fixture.gateway.start_process().await;
    fixture.assert_nothing_lost().await;
}

/// A gateway with a settable clock, and without any topic.
struct BrokerFixture {
    gateway: Gateway,
    clock: NamedTempFile,
}

impl BrokerFixture {
    const SESSION_SECONDS: u32 = 3_600;

    async fn new(offset_ms: i64) -> Self {
        let clock = NamedTempFile::new().unwrap();
        std::fs::write(clock.path(), offset_ms.to_string()).unwrap();
        let builder = Gateway::builder().config(ngsi::PUSH_CONFIG);
        Self { gateway: builder.env("TIDEGATE_FAULT_CLOCK", clock.path().to_str().unwrap()).start().await, clock }
    }

    async fn restart_at(&mut self, offset_ms: i64) {
        self.gateway.stop().await;
        std::fs::write(self.clock.path(), offset_ms.to_string()).unwrap();
        self.gateway.start_process().await;
    }

    /// Sets the clock forward while the gateway runs, and waits until the gateway has saved the jump.
    async fn jump_to(&self, offset_ms: i64) {
        std::fs::write(self.clock.path(), offset_ms.to_string()).unwrap();
        eventually("the jump is saved", async || {
            let saved = std::fs::read_to_string(self.gateway.data_dir().join("clock.json")).ok()?;
            saved.contains("by_ms").then_some(())
        })
        .await;
    }

    /// Leaves an offline session with a queued message, and a retained message. All expire in an hour.
    async fn store(&self) {
        let addr = self.gateway.listener_addr("mqtt");
        let mut session = Mqtt5Login::new("session").persistent(Self::SESSION_SECONDS).connect(addr).await;
        assert_eq!(session.subscribe("queued", 1).await, 1);
        session.disconnect().await;
        let mut publisher = Mqtt5Login::new("publisher").connect(addr).await;
        for (topic, retain) in [("queued", false), ("retained", true)] {
            let properties = vec![Property::MessageExpiryInterval(Self::SESSION_SECONDS)];
            let (code, _) =
                publisher.publish_packet(MqttPublish { retain, properties, ..publication(topic, 1, topic) }).await;
            assert!(code < 0x80, "{topic}: {code:#x}");
        }
        publisher.disconnect().await;
    }

    async fn assert_nothing_expired(&self) {
        let login = Mqtt5Login::new("session").persistent(Self::SESSION_SECONDS);
        let mut session = login.connect(self.gateway.listener_addr("mqtt")).await;
        assert!(session.session_present, "the session has expired");
        assert_eq!(session.receive().await.payload, b"queued");
        session.subscribe("retained", 1).await;
        assert_eq!(session.receive().await.payload, b"retained");
    }
}

#[tokio::test]
async fn broker_data_survives_a_jump_between_two_runs() {
    for (first_ms, second_ms) in [(0, 40 * DAY), (-unix_time_ms(), YEAR)] {
        let mut fixture = BrokerFixture::new(first_ms).await;
        fixture.store().await;
        fixture.restart_at(second_ms).await;
        fixture.assert_nothing_expired().await;
    }
}

#[tokio::test]
async fn broker_data_from_an_unset_clock_survives_a_start_with_the_right_time() {
    let mut fixture = BrokerFixture::new(0).await;
    fixture.restart_at(-unix_time_ms()).await;
    fixture.store().await;
    fixture.restart_at(10 * DAY).await;
    fixture.assert_nothing_expired().await;
}

// A Raspberry Pi starts with the time of its last shutdown, and the network corrects it later.
#[tokio::test]
async fn broker_data_survives_a_correction_that_no_commit_follows() {
    let mut fixture = BrokerFixture::new(0).await;
    fixture.store().await;
    // After a restart, nothing is left that a later commit could write.
    fixture.restart_at(0).await;
    fixture.jump_to(10 * DAY).await;
    fixture.gateway.kill9();
    fixture.gateway.start_process().await;
    fixture.assert_nothing_expired().await;
}

#[tokio::test]
async fn downtime_still_expires_a_session() {
    let mut fixture = BrokerFixture::new(0).await;
    fixture.store().await;
    fixture.restart_at(DAY).await;
    let login = Mqtt5Login::new("session").persistent(BrokerFixture::SESSION_SECONDS);
    assert!(!login.connect(fixture.gateway.listener_addr("mqtt")).await.session_present);
}

#[tokio::test]
async fn jump_does_not_expire_an_ngsi_subscription() {
    let fixture = BrokerFixture::new(0).await;
    let mut endpoint = MockEndpoint::start().await;
    let tomorrow = jiff::Timestamp::from_millisecond(unix_time_ms() + DAY).unwrap();
    ngsi::subscribe(&fixture.gateway, &endpoint.url("/"), &json!({"expiresAt": format!("{tomorrow:.3}")})).await;
    fixture.jump_to(YEAR).await;
    assert_eq!(fixture.gateway.get(ngsi::SUBSCRIPTION).await.expect(200).json()["status"], "active");
    ngsi::upsert(&fixture.gateway, [1], 21).await;
    assert_eq!(ngsi::temperatures(&endpoint.next().await.json()), [21]);
}
