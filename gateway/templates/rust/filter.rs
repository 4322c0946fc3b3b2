//! Passes messages whose temperature is above a limit. Settings: `{"limit": 20}`.

use std::panic;
use std::sync::OnceLock;

use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State, Value};
use serde::Deserialize;
use tidegate::plugin::log::{self, Level};

wit_bindgen::generate!({ path: "wit", world: "filter" });

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    limit: f64,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();

struct Plugin;

impl Guest for Plugin {
    fn configure(settings: String) -> Result<Interest, String> {
        // Log panic messages, so that they appear in the gateway's log and when you try the plugin.
        panic::set_hook(Box::new(|panic| log::write(Level::Error, &panic.to_string())));
        let settings = serde_json::from_str(&settings).map_err(|error| error.to_string())?;
        SETTINGS.set(settings).map_err(|_| "configured twice".to_owned())?;
        Ok(Interest {
            // Request only the data that you read. The gateway skips the rest, which saves time.
            meta: MetaFields::empty(),
            body: BodyForm::None,
            pointers: vec!["/temperature/temperature/value".to_owned()],
            state: State::None,
        })
    }

    fn evaluate(batch: Vec<Message>) -> Vec<Result<bool, String>> {
        let settings = SETTINGS.get().expect("configured first");
        batch.iter().map(|message| Ok(passes(message, settings))).collect()
    }
}

fn passes(message: &Message, settings: &Settings) -> bool {
    // `values` has one entry for each requested pointer.
    matches!(message.values.as_deref(), Some([Value::Number(temperature)]) if *temperature > settings.limit)
}

export!(Plugin);
