//! Events that happen at one moment: restarts, kills, edits and commands.

use super::guide::Recipe;
use super::log;
use super::outages::Outage;
use super::site::{CENTRE_PREFIX, Site};
use crate::harness::{SeededRng, eventually};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Restart,
    /// Kills the gateway during a burst of readings.
    Kill,
    RestartCentre,
    KillCentre,
    /// Moves the thresholds of the guide's thermostat.
    EditRule,
    EditOutputs,
    EditInputs,
    /// Replaces the JavaScript filter with an equivalent version.
    EditPlugin,
    ReportRareValues,
    PressButton,
    SetFromHomeAssistant,
    SetFromCentre,
}

impl Action {
    pub(super) const ALL: &[Self] = &[
        Self::Restart,
        Self::Kill,
        Self::RestartCentre,
        Self::KillCentre,
        Self::EditRule,
        Self::EditOutputs,
        Self::EditInputs,
        Self::EditPlugin,
        Self::ReportRareValues,
        Self::PressButton,
        Self::SetFromHomeAssistant,
        Self::SetFromCentre,
    ];

    /// Whether the action can run during `outage`. Otherwise it runs after the outage has ended.
    pub(super) fn works_during(self, outage: Outage) -> bool {
        match self {
            Self::Kill | Self::ReportRareValues => outage != Outage::Sensors,
            // A person's command may rightly fail while any part of its path is reconnecting.
            Self::PressButton | Self::SetFromHomeAssistant | Self::SetFromCentre => false,
            _ => true,
        }
    }

    pub(super) async fn perform(self, site: &mut Site, rng: &mut SeededRng) {
        log(&format!("{self:?}"));
        match self {
            Self::Restart => {
                site.gateway.stop().await;
                site.start_gateway().await;
            }
            Self::Kill => {
                site.sensors.start_burst().await;
                site.gateway.kill9();
                site.start_gateway().await;
            }
            Self::RestartCentre => site.centre.restart().await,
            Self::KillCentre => {
                site.centre.kill9();
                site.centre.start_process().await;
            }
            Self::EditRule => edit_rule(site).await,
            Self::EditOutputs => edit_outputs(site, rng).await,
            Self::EditInputs => edit_inputs(site, rng).await,
            Self::EditPlugin => edit_plugin(site).await,
            Self::ReportRareValues => site.sensors.report_rare_values().await,
            Self::PressButton => press_button(site).await,
            Self::SetFromHomeAssistant => set_from_home_assistant(site).await,
            Self::SetFromCentre => set_from_centre(site).await,
        }
    }
}

async fn edit_rule(site: &mut Site) {
    let threshold = if site.heating_threshold() == 19.0 { 24 } else { 19 };
    site.file["rules"]["heat"]["when"] = format!("t < {threshold}").into();
    site.file["rules"]["heat"]["until"] = format!("t > {}", threshold + 2).into();
    site.apply_file().await;
}

async fn edit_outputs(site: &mut Site, rng: &mut SeededRng) {
    let seconds = 604_800 + rng.below(100_000) as i64;
    for name in ["influx", "hook", "central"] {
        let output = site.file["outputs"][name].as_table_mut().unwrap();
        output.insert("ttlSeconds".to_owned(), seconds.into());
        // A new header restarts the delivery, which a setting of the queue does not.
        let headers = output.entry("headers").or_insert(toml::Table::new().into());
        headers.as_table_mut().unwrap().insert("X-Revision".to_owned(), seconds.to_string().into());
    }
    site.apply_file().await;
    let update = Recipe::line("outputs.md", "--ttl-seconds").replace("influx", "web");
    site.shell(update.replace("604800", &seconds.to_string()).text()).await;
}

/// Changes settings that restart a decoder and a driver, but do not affect their values.
async fn edit_inputs(site: &mut Site, rng: &mut SeededRng) {
    let number = rng.below(10_000) as i64;
    site.file["inputs"]["cellar"]["driver"]["settings"]["timeoutMs"] = (20_000 + number).into();
    let settings = site.file["inputs"]["zigbee"]["decoder"]["settings"].as_table_mut().unwrap();
    settings.insert("exclude".to_owned(), vec![format!("unused{number}")].into());
    site.apply_file().await;
    site.shell(Recipe::line("inputs.md", "input update sensors").text()).await;
}

async fn edit_plugin(site: &Site) {
    let path = site.folder.path().join("low-battery.js");
    let script = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, script + "// edited\n").unwrap();
    site.apply_file().await;
}

async fn press_button(site: &Site) {
    let was_on = site.plugs.is_on("desk");
    site.sensors.press_button("single").await;
    eventually("the button toggles the desk lamp", async || (site.plugs.is_on("desk") != was_on).then_some(())).await;
}

async fn set_from_home_assistant(site: &Site) {
    let target = next_heater_target(site);
    site.home_assistant.set("heater/target", &target.to_string()).await;
    let has_arrived = async || (site.equipment.heater_target() == target).then_some(());
    eventually("Home Assistant's command reaches the heater", has_arrived).await;
}

async fn set_from_centre(site: &Site) {
    let path = format!("/tidegate/v1/devices/{CENTRE_PREFIX}heater");
    eventually("the centre offers to set the heater", async || {
        site.centre.get(&path).await.json()["settable"].get("target").map(drop)
    })
    .await;
    let target = next_heater_target(site);
    let command = Recipe::line("many-sites.md", "north:device:inverter")
        .replace("inverter power_limit 40", &format!("heater target {target}"));
    command.run(&site.centre, site.folder.path()).await;
    assert_eq!(site.equipment.heater_target(), target, "the centre has confirmed a command that the heater lacks");
}

/// Differs from the current target, and is within the recipe's `max`.
fn next_heater_target(site: &Site) -> u16 {
    (site.equipment.heater_target() + 7) % 60
}
