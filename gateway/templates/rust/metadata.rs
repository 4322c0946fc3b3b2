//! Adds a `Site` entry to the metadata of each notification. Settings: `{"site": "Lyon"}`.

use std::panic;
use std::sync::OnceLock;

use exports::tidegate::plugin::describing::{BodyForm, Entry, Guest, Interest, Notification};
use serde::Deserialize;
use tidegate::plugin::log::{self, Level};

wit_bindgen::generate!({ path: "wit", world: "metadata" });

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    site: String,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();

struct Plugin;

impl Guest for Plugin {
    fn configure(settings: String) -> Result<Interest, String> {
        // Log panic messages, so that they appear in the gateway's log and when you try the plugin.
        panic::set_hook(Box::new(|panic| log::write(Level::Error, &panic.to_string())));
        let settings = serde_json::from_str(&settings).map_err(|error| error.to_string())?;
        SETTINGS.set(settings).map_err(|_| "configured twice".to_owned())?;
        // Request the notification body only if you read it. Skipping it saves time.
        Ok(Interest { body: BodyForm::None })
    }

    fn describe(batch: Vec<Notification>) -> Vec<Result<Vec<Entry>, String>> {
        let settings = SETTINGS.get().expect("configured first");
        batch.into_iter().map(|notification| Ok(entries(notification, settings))).collect()
    }
}

fn entries(notification: Notification, settings: &Settings) -> Vec<Entry> {
    let mut entries = notification.proposed;
    entries.push(Entry { name: "Site".to_owned(), value: settings.site.clone() });
    entries
}

export!(Plugin);
