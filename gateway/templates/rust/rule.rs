//! Runs a fan for ten minutes when the mean of the last three temperatures is above a limit, except at night.
//! Settings: `{"limit": 20}`.

use std::panic;
use std::sync::OnceLock;

use exports::tidegate::plugin::deciding::{Action, Decision, DeviceValue, Guest, Situation, Trigger};
use serde::Deserialize;
use tidegate::plugin::log::{self, Level};
use tidegate::plugin::time_zones;

wit_bindgen::generate!({ path: "wit", world: "rule" });

const RUN_MS: i64 = 10 * 60 * 1000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    limit: Option<f64>,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();

struct Plugin;

impl Guest for Plugin {
    fn configure(settings: String) -> Result<(), String> {
        // Log panic messages, so that they appear in the gateway's log and with the rule.
        panic::set_hook(Box::new(|panic| log::write(Level::Error, &panic.to_string())));
        let settings = serde_json::from_str(&settings).map_err(|error| error.to_string())?;
        SETTINGS.set(settings).map_err(|_| "configured twice".to_owned())
    }

    fn decide(situation: Situation) -> Result<Decision, String> {
        let Situation { trigger, values, state, now, time_zone, wake_at, .. } = situation;
        if matches!(trigger, Trigger::Timer) {
            return Ok(Decision { actions: vec![switch_fan(false)], state, wake_at: None });
        }
        let entry = values.iter().find(|value| value.alias == "t").ok_or("the rule needs a value named t")?;
        let Some(DeviceValue::Number(temperature)) = entry.value else {
            // The temperature is unknown, so keep the state and the timer.
            return Ok(Decision { actions: Vec::new(), state, wake_at });
        };

        // The state is empty at first. The gateway stores it together with the actions.
        let mut recent: Vec<f64> = serde_json::from_slice(&state).unwrap_or_default();
        recent.insert(0, temperature);
        recent.truncate(3);
        let state = serde_json::to_vec(&recent).map_err(|error| error.to_string())?;

        let mean = recent.iter().sum::<f64>() / recent.len() as f64;
        let limit = SETTINGS.get().expect("configured first").limit.unwrap_or(20.0);
        let is_running = wake_at.is_some();
        if is_running || mean <= limit || is_night(&time_zone, now)? {
            return Ok(Decision { actions: Vec::new(), state, wake_at });
        }
        Ok(Decision { actions: vec![switch_fan(true)], state, wake_at: Some(now + RUN_MS) })
    }
}

/// The rule's `actions` say which device this is.
fn switch_fan(is_on: bool) -> Action {
    Action { name: "fan".to_owned(), value: Some(DeviceValue::OnOff(is_on)) }
}

fn is_night(zone: &str, now: i64) -> Result<bool, String> {
    let local_seconds = now / 1000 + i64::from(time_zones::utc_offset(zone, now)?);
    let hour = local_seconds / 3600 % 24;
    Ok(!(6..22).contains(&hour))
}

export!(Plugin);
