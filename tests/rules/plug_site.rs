//! A gateway with a stopped clock, and model plugs that keep their state while the gateway is away.
#![cfg(debug_assertions)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{
    MINUTE_MS, StoppedClock, administration, parse_ms, put_rule, rule_status, wait_for_rule, wait_until_settable,
};
use crate::devices::inputs::{connect, create_input, publish};
use crate::harness::{Gateway, Mqtt5Client, TEST_TIMEOUT, eventually};
use crate::storage::backup::prepare_restore;

/// The name of a device with a button, and of a rule that reads it. They show when the gateway has caught up.
const MARKER: &str = "marker";

/// Each device reports on `up/DEVICE`. A plug has the value `POWER`, and obeys `ON` and `OFF` on `down/DEVICE`.
pub(crate) struct PlugSite {
    pub(crate) gateway: Gateway,
    /// The true time.
    pub(crate) clock: StoppedClock,
    /// By how many milliseconds the gateway's system clock is ahead of the true time.
    clock_error: NamedTempFile,
    pub(crate) client: Mqtt5Client,
    is_on: BTreeMap<String, bool>,
    away: BTreeSet<String>,
    /// The commands that have switched a plug since the last [`PlugSite::expect`], as `PLUG PAYLOAD`.
    changes: Vec<String>,
    /// All different commands, including those that switched nothing.
    pub(crate) commands: BTreeSet<String>,
    markers: u64,
}

/// A `set` of a plug.
pub(crate) fn set_plug(plug: &str, is_on: bool) -> Value {
    json!({"set": format!("{plug}/POWER"), "to": is_on})
}

/// A `publish` with the same effect.
pub(crate) fn publish_to_plug(plug: &str, is_on: bool) -> Value {
    json!({"publish": format!("down/{plug}"), "payload": if is_on { "ON" } else { "OFF" }})
}

/// A rule that has a plug on below 19 °C in `room`, and declares no safe state.
pub(crate) fn thermostat(switch: fn(&str, bool) -> Value, plug: &str) -> Value {
    json!({"values": {"t": "room/t"}, "when": "t < 19", "then": [switch(plug, true)], "else": [switch(plug, false)]})
}

impl PlugSite {
    /// All plugs are off.
    pub(crate) async fn start(time: &str, plugs: &[&str]) -> Self {
        Self::with_config(time, plugs, "").await
    }

    pub(crate) async fn with_config(time: &str, plugs: &[&str], config: &str) -> Self {
        let clock = StoppedClock::at(time);
        let clock_error = NamedTempFile::new().unwrap();
        let builder = clock.gateway().env("TIDEGATE_FAULT_CLOCK", clock_error.path().to_str().unwrap());
        let gateway = builder.config(config).start().await;
        let commands = json!({
            "POWER": {"topic": "down/{device}", "on": "ON", "off": "OFF"},
            "press": {"topic": "down/{device}", "payload": "PRESS"},
        });
        let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "commands": commands}});
        create_input(&gateway, "plugs", &json!({"topic": "up/+", "decoder": decoder})).await;
        let client = connect(&gateway, "plugs").await;
        let mut site = Self {
            gateway,
            clock,
            clock_error,
            client,
            is_on: plugs.iter().map(|plug| ((*plug).to_owned(), false)).collect(),
            away: BTreeSet::new(),
            changes: Vec::new(),
            commands: BTreeSet::new(),
            markers: 0,
        };
        site.subscribe().await;
        for plug in plugs {
            site.report(plug, json!({"POWER": false})).await;
        }
        site.report(MARKER, json!({"n": 0})).await;
        wait_until_settable(&site.gateway, MARKER, "press").await;
        site.add_rule(MARKER, &json!({"values": {"n": "marker/n"}, "silent": "30d", "then": [{"event": "Silent"}]}))
            .await;
        site
    }

    pub(crate) async fn add_rule(&self, name: &str, rule: &Value) {
        put_rule(&self.gateway, name, rule).await.expect(201);
    }

    pub(crate) fn apply(&self, site_file: &str) {
        administration::apply(&self.gateway, site_file, &[]).unwrap();
    }

    // --- devices ---

    pub(crate) async fn report(&mut self, device: &str, values: Value) {
        self.clock.advance(1);
        publish(&mut self.client, &format!("up/{device}"), values.to_string()).await;
    }

    pub(crate) async fn switch_by_hand(&mut self, plug: &str, is_on: bool) {
        self.is_on.insert(plug.to_owned(), is_on);
        self.report(plug, json!({"POWER": is_on})).await;
    }

    /// The plug gets no more commands, and sends no last will.
    pub(crate) async fn disconnect_plug(&mut self, plug: &str) {
        self.away.insert(plug.to_owned());
        self.client.unsubscribe(&format!("down/{plug}")).await;
    }

    /// The plug returns without reporting anything.
    pub(crate) async fn connect_plug(&mut self, plug: &str) {
        self.away.remove(plug);
        self.client.subscribe(&format!("down/{plug}"), 0).await;
    }

    async fn subscribe(&mut self) {
        for device in self.is_on.keys().map(String::as_str).chain([MARKER]) {
            if !self.away.contains(device) {
                self.client.subscribe(&format!("down/{device}"), 0).await;
            }
        }
    }

    /// Lets a plug obey the next command. Returns false if that is the marker's.
    async fn obey_next(&mut self) -> bool {
        let message = self.client.receive().await;
        let plug = message.topic_name.strip_prefix("down/").unwrap();
        if plug == MARKER {
            return false;
        }
        let is_on = message.payload == b"ON";
        let command = format!("{plug} {}", str::from_utf8(&message.payload).unwrap());
        if self.is_on.insert(plug.to_owned(), is_on) != Some(is_on) {
            self.changes.push(command.clone());
        }
        self.commands.insert(command);
        self.report(plug, json!({"POWER": is_on})).await;
        true
    }

    /// Returns once the rules have seen all reports and run all due timers, and the plugs have obeyed them.
    pub(crate) async fn catch_up(&mut self) {
        loop {
            self.markers += 1;
            self.report(MARKER, json!({"n": self.markers})).await;
            wait_for_rule(&self.gateway, MARKER, "/instances/0/values/n", &json!(self.markers)).await;
            // The commands of one input leave in order.
            self.gateway.put("/tidegate/v1/devices/marker/values/press", &json!({"value": true})).await.expect(202);
            let mut has_obeyed = false;
            while self.obey_next().await {
                has_obeyed = true;
            }
            if !has_obeyed {
                return;
            }
        }
    }

    /// Waits until exactly these plugs have been switched since the last call, in any order.
    pub(crate) async fn expect(&mut self, expected: &[&str]) {
        let switched = async {
            self.catch_up().await;
            while self.changes.len() < expected.len() {
                self.obey_next().await;
                self.catch_up().await;
            }
        };
        let is_in_time = tokio::time::timeout(TEST_TIMEOUT, switched).await.is_ok();
        let mut changes = std::mem::take(&mut self.changes);
        let mut expected = expected.to_vec();
        changes.sort_unstable();
        expected.sort_unstable();
        assert_eq!(changes, expected, "what was switched until {}", self.clock.now());
        assert!(is_in_time, "the gateway has not caught up");
    }

    /// Reports a temperature in `room`, which must switch exactly these plugs.
    pub(crate) async fn expect_at_temperature(&mut self, t: i64, expected: &[&str]) {
        self.report("room", json!({"t": t})).await;
        self.expect(expected).await;
    }

    /// Lets time pass, which must switch exactly these plugs.
    pub(crate) async fn expect_after(&mut self, ms: i64, expected: &[&str]) {
        self.clock.advance(ms);
        self.expect(expected).await;
    }

    // --- the gateway's bad days ---

    /// Kills the gateway once it has saved a recent time, as one that has run for a while would have.
    pub(crate) async fn cut_power(&mut self) {
        eventually("the gateway has saved the time", async || {
            let saved: Value =
                serde_json::from_slice(&fs::read(self.gateway.data_dir().join("clock.json")).ok()?).ok()?;
            (saved["time_ms"].as_i64()? >= self.clock.now_ms - MINUTE_MS).then_some(())
        })
        .await;
        self.gateway.kill9();
    }

    /// Starts the gateway with a correct clock.
    pub(crate) async fn boot(&mut self) {
        self.boot_with_clock_error(0).await;
    }

    /// Starts the gateway with a system clock that shows `time`.
    pub(crate) async fn boot_showing(&mut self, time: &str) {
        self.boot_with_clock_error(parse_ms(&json!(time)) - self.clock.now_ms).await;
    }

    async fn boot_with_clock_error(&mut self, error_ms: i64) {
        fs::write(self.clock_error.path(), error_ms.to_string()).unwrap();
        self.gateway.start_process().await;
        self.client = connect(&self.gateway, "plugs").await;
        self.subscribe().await;
    }

    /// The network sets the system clock.
    pub(crate) async fn correct_clock(&self) {
        let next_timer = async || rule_status(&self.gateway, MARKER).await["nextTimer"]["time"].take();
        let before = next_timer().await;
        fs::write(self.clock_error.path(), "0").unwrap();
        eventually("the rules notice the jump", async || (next_timer().await != before).then_some(())).await;
    }

    /// Starts the gateway from a backup.
    pub(crate) async fn restore(&mut self, backup: &Path) {
        prepare_restore(&mut self.gateway, backup);
        self.boot().await;
    }
}
