//! `tidegate alarm problems`: show and set whether problems and offline devices raise alarms.

use clap::{Args, ValueEnum};
use serde_json::json;
use tidegate_api::rules::SITE_SETTINGS_PATH;

use super::client::GatewayClient;
use super::terminal::print;

const FIELD: &str = "problemAlarms";

#[derive(Args, Debug)]
pub(super) struct ProblemAlarmsSetting {
    /// The new setting; `off` also clears these alarms
    setting: Option<AlarmSetting>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AlarmSetting {
    On,
    Off,
}

pub(super) async fn show_or_set(client: &GatewayClient, args: &ProblemAlarmsSetting, json: bool) -> anyhow::Result<()> {
    // The settings stay plain JSON, so that fields of a newer gateway are sent back too.
    let mut settings = client.get(SITE_SETTINGS_PATH).await?;
    if let (Some(setting), Some(fields)) = (args.setting, settings.as_object_mut()) {
        fields.insert(FIELD.to_owned(), (setting == AlarmSetting::On).into());
        settings = client.put(SITE_SETTINGS_PATH, &settings).await?;
    }
    let is_on = settings[FIELD] != false;
    if json {
        return print(&[json!({FIELD: is_on})]);
    }
    print(&[if is_on { "on" } else { "off" }])
}
