//! Corrects the temperature by an offset. Settings: `{"offset": -0.5}`.

use std::panic;
use std::sync::OnceLock;

use exports::tidegate::plugin::transforming::{Body, BodyForm, Guest, Interest, Message, MetaFields, NewBody, State};
use serde::Deserialize;
use serde_json::Value;
use tidegate::plugin::log::{self, Level};

wit_bindgen::generate!({ path: "wit", world: "transform" });

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    offset: f64,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();

struct Plugin;

impl Guest for Plugin {
    fn configure(settings: String) -> Result<Interest, String> {
        // Log panic messages, so that they appear in the gateway's log and when you try the plugin.
        panic::set_hook(Box::new(|panic| log::write(Level::Error, &panic.to_string())));
        let settings = serde_json::from_str(&settings).map_err(|error| error.to_string())?;
        SETTINGS.set(settings).map_err(|_| "configured twice".to_owned())?;
        // Request only the data that you read. The gateway skips the rest, which saves time.
        Ok(Interest { meta: MetaFields::empty(), body: BodyForm::Bytes, state: State::None })
    }

    fn apply(batch: Vec<Message>) -> Vec<Result<NewBody, String>> {
        let settings = SETTINGS.get().expect("configured first");
        batch.iter().map(|message| correct(message, settings)).collect()
    }
}

fn correct(message: &Message, settings: &Settings) -> Result<NewBody, String> {
    let Body::Bytes(text) = &message.body else {
        return Ok(NewBody::Unchanged);
    };
    // An error affects only this message, not the rest of the batch.
    let mut body: Value = serde_json::from_slice(text).map_err(|error| error.to_string())?;
    // The body keeps the form of a measurement, so that every output format still finds its values.
    let Some(temperature) = body["temperature"]["temperature"]["value"].as_f64() else {
        return Ok(NewBody::Unchanged);
    };
    body["temperature"]["temperature"]["value"] = (temperature + settings.offset).into();
    serde_json::to_vec(&body).map(NewBody::Bytes).map_err(|error| error.to_string())
}

export!(Plugin);
