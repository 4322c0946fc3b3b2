//! A simulated Cumulocity device that speaks SmartREST: a pump that overheats periodically, and can be restarted.

use std::mem;
use std::time::Duration;

use tidegate_base::clock::Clock;
use tidegate_base::time::timestamps::format_ms;
use tokio::time::{MissedTickBehavior, interval};

use super::{SEND_INTERVAL, rounded, wave};
use crate::cli::client::GatewayClient;
use crate::cli::client::mqtt::{MqttClient, MqttEvent};
use crate::cli::client::retry::ConnectError;

const CLIENT_ID: &str = "pump1";
/// The pump heats up for this long, and then cools down at once.
const CYCLE_MS: i64 = 300_000;
/// The alarm is active for the last part of each cycle.
const OVERHEATED_MS: i64 = 90_000;
/// Long enough to see the operation's status change.
const RESTART_DURATION: Duration = Duration::from_secs(2);

pub(super) struct Pump {
    /// The start of any cycle.
    cycle_start_ms: i64,
    /// The restart operations that complete with the next measurement.
    running_restarts: u32,
}

impl Pump {
    /// Creates a pump that has just begun to overheat, so that the demo opens with an alarm.
    pub(super) fn new(now_ms: i64) -> Self {
        Self { cycle_start_ms: now_ms - (CYCLE_MS - OVERHEATED_MS), running_restarts: 0 }
    }

    /// Registers the device, and sends a measurement for each of `times`. Returns the number of measurements.
    pub(super) async fn send_history(&self, client: &GatewayClient, times: &[i64]) -> Result<usize, ConnectError> {
        let mut mqtt = MqttClient::open(client, CLIENT_ID, None).await?;
        send(&mut mqtt, "100,Cooling pump,pump\n110,CP-20417,CP 40,2.1\n114,c8y_Restart\n117,1")?;
        mqtt.wait_for_ack().await?;
        let rows: Vec<_> = times.iter().map(|time_ms| self.measurement_row(*time_ms)).collect();
        send(&mut mqtt, &rows.join("\n"))?;
        mqtt.wait_for_ack().await?;
        mqtt.disconnect().await;
        Ok(rows.len())
    }

    /// Sends measurements and alarms, and executes restarts, until the connection fails.
    pub(super) async fn run(&mut self, client: &GatewayClient, clock: &Clock) -> Result<(), ConnectError> {
        let mut mqtt = MqttClient::open(client, CLIENT_ID, None).await?;
        mqtt.subscribe("s/ds").await?;
        // Request the operations that were created while the pump was offline.
        send(&mut mqtt, "500")?;
        let mut ticks = interval(SEND_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_alarm = None;
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let now_ms = clock.now_ms();
                    for _ in 0..mem::take(&mut self.running_restarts) {
                        send(&mut mqtt, "503,c8y_Restart\n400,pump_Restarted,The pump was restarted")?;
                        self.cycle_start_ms = now_ms;
                    }
                    send(&mut mqtt, &self.measurement_row(now_ms))?;
                    let is_overheated = self.cycle_position_ms(now_ms) >= CYCLE_MS - OVERHEATED_MS;
                    if has_alarm.replace(is_overheated) != Some(is_overheated) {
                        let raise = "302,pump_Overheating,The motor is hotter than 75 °C";
                        send(&mut mqtt, if is_overheated { raise } else { "306,pump_Overheating" })?;
                    }
                }
                event = mqtt.next() => {
                    let MqttEvent::Message(message) = event? else { continue };
                    mqtt.acknowledge(&message)?;
                    let rows = message.payload.split(|byte| *byte == b'\n');
                    for _ in rows.filter(|row| row.starts_with(b"510,")) {
                        send(&mut mqtt, "501,c8y_Restart")?;
                        self.running_restarts += 1;
                        ticks.reset_after(RESTART_DURATION);
                    }
                }
            }
        }
    }

    fn cycle_position_ms(&self, time_ms: i64) -> i64 {
        (time_ms - self.cycle_start_ms).rem_euclid(CYCLE_MS)
    }

    fn measurement_row(&self, time_ms: i64) -> String {
        // Reaches 75 when the alarm is raised.
        let temperature = rounded(61.0 + 20.0 * self.cycle_position_ms(time_ms) as f64 / CYCLE_MS as f64);
        let flow = rounded(42.0 + 4.0 * wave(time_ms, 18.0));
        format!("201,pump,{},motor,temperature,{temperature},°C,coolant,flow,{flow},l/min", format_ms(time_ms))
    }
}

fn send(mqtt: &mut MqttClient, rows: &str) -> Result<(), ConnectError> {
    mqtt.publish("s/us", rows.into())
}
