//! Passes the temperatures above a limit at once, and reports the mean of all temperatures of a source every minute.
//! Settings: `{"limit": 20}`.

use std::panic;
use std::sync::OnceLock;

use exports::tidegate::plugin::processing::{Context, Guest, Message, Processed};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate::plugin::log::{self, Level};

wit_bindgen::generate!({ path: "wit", world: "processor" });

const INTERVAL_MS: i64 = 60_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    limit: f64,
}

/// What the gateway stores for each source. Unlike a static variable, it survives restarts and new versions.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct State {
    sum: f64,
    count: u32,
    /// When to report the mean, by the gateway's clock.
    due: Option<i64>,
    last_time: Option<String>,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();

struct Plugin;

impl Guest for Plugin {
    fn configure(settings: String) -> Result<(), String> {
        // Log panic messages, so that they appear in the gateway's log and when you try the plugin.
        panic::set_hook(Box::new(|panic| log::write(Level::Error, &panic.to_string())));
        let settings = serde_json::from_str(&settings).map_err(|error| error.to_string())?;
        SETTINGS.set(settings).map_err(|_| "configured twice".to_owned())
    }

    fn process(message: Message, context: Context) -> Result<Processed, String> {
        let settings = SETTINGS.get().expect("configured first");
        let mut state = read_state(&context)?;
        // An error affects only this message, and leaves the state and the timer unchanged.
        let body: Value = serde_json::from_str(&message.body).map_err(|error| error.to_string())?;
        let temperature = body["temperature"]["temperature"]["value"].as_f64();
        if let Some(temperature) = temperature {
            state.sum += temperature;
            state.count += 1;
            state.due.get_or_insert(context.now + INTERVAL_MS);
            state.last_time.clone_from(&message.time);
        }
        let passes = temperature.is_some_and(|temperature| temperature > settings.limit);
        Ok(Processed {
            messages: if passes { vec![message] } else { Vec::new() },
            state: match state.count {
                0 => Vec::new(),
                _ => serde_json::to_vec(&state).map_err(|error| error.to_string())?,
            },
            // Each result replaces the source's timer, so ask for the time that remains. The clock can jump.
            wake_after: state.due.map(|due| (due - context.now).clamp(0, INTERVAL_MS) as u32),
            late: false,
        })
    }

    fn wake(context: Context) -> Result<Processed, String> {
        let state = read_state(&context)?;
        let body = json!({
            "source": {"id": context.source},
            "type": "meanTemperature",
            "time": state.last_time,
            "temperature": {"mean": {"value": state.sum / f64::from(state.count)}},
        });
        let mean = Message {
            api: "measurements".to_owned(),
            action: "CREATE".to_owned(),
            type_: Some("meanTemperature".to_owned()),
            time: state.last_time,
            body: body.to_string(),
        };
        // With an empty state and no timer, the gateway forgets the source.
        Ok(Processed { messages: vec![mean], state: Vec::new(), wake_after: None, late: false })
    }
}

fn read_state(context: &Context) -> Result<State, String> {
    if context.state.is_empty() {
        return Ok(State::default());
    }
    serde_json::from_slice(&context.state).map_err(|error| format!("unreadable state: {error}"))
}

export!(Plugin);
