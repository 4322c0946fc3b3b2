//! `tidegate problem-alarms`: show and set whether problems and offline devices raise alarms.

use clap::{Args, ValueEnum};
use tidegate_admin::api::rules::SITE_SETTINGS_PATH;

use super::client::ClientArgs;
use super::terminal::print;

const FIELD: &str = "problemAlarms";

/// `tidegate problem-alarms`
#[derive(Args, Debug)]
pub(crate) struct ProblemAlarmsArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// The new setting; `off` also clears these alarms
    setting: Option<AlarmSetting>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AlarmSetting {
    On,
    Off,
}

/// Runs `tidegate problem-alarms`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: ProblemAlarmsArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    // The settings stay plain JSON, so that fields of a newer gateway are sent back too.
    let mut settings = client.get(SITE_SETTINGS_PATH).await?;
    if let (Some(setting), Some(fields)) = (args.setting, settings.as_object_mut()) {
        fields.insert(FIELD.to_owned(), (setting == AlarmSetting::On).into());
        settings = client.put(SITE_SETTINGS_PATH, &settings).await?;
    }
    print(&[if settings[FIELD] == true { "on" } else { "off" }])
}
