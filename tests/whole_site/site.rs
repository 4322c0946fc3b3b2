//! The gateway, its centre and all peers, and how they are installed.

use std::fs;
use std::sync::Arc;

use tempfile::TempDir;

use super::guide::{Recipe, SECRET, SECRET_VARIABLES, shell};
use super::ledger::Ledger;
use super::peers::{Consumers, Destinations, Equipment, HomeAssistant, Lan, Plugs, Sensors};
use super::small_box::SmallBox;
use super::{deep_history, log, recipes};
use crate::harness::{Gateway, SeededRng, loopback};
use crate::storage::crash::switches::FaultSwitches;

/// What the centre puts before the ids of the site's devices.
pub(super) const CENTRE_PREFIX: &str = "north:device:";

pub(super) struct Site {
    pub(super) sensors: Sensors,
    pub(super) plugs: Plugs,
    pub(super) equipment: Equipment,
    pub(super) home_assistant: HomeAssistant,
    pub(super) consumers: Consumers,
    pub(super) destinations: Destinations,
    pub(super) ledger: Arc<Ledger>,
    pub(super) lan: Lan,
    pub(super) gateway: Gateway,
    pub(super) centre: Gateway,
    /// The site file, which each start applies.
    pub(super) file: toml::Table,
    /// Holds the site file, and the files to which recipes refer.
    pub(super) folder: TempDir,
    pub(super) switches: FaultSwitches,
    pub(super) small_box: Option<SmallBox>,
}

impl Site {
    pub(super) async fn install(rng: &mut SeededRng) -> Self {
        Self::install_with_history(rng, deep_history::BOILER_READINGS).await
    }

    pub(super) async fn install_with_history(rng: &mut SeededRng, boiler_readings: i64) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let centre = start_centre().await;
        let destinations = Destinations::start(&centre).await;
        recipes::set_up_centre(&centre, folder.path(), &destinations).await;

        log("starting a new gateway from the site file");
        let equipment = Equipment::start().await;
        let file = recipes::site_file(&destinations, &equipment);
        fs::write(folder.path().join("site.toml"), file.to_string()).unwrap();
        recipes::write_files(folder.path());
        let switches = FaultSwitches::new();
        let small_box = SmallBox::from_env();
        let gateway = start_gateway(&folder, &switches, small_box.as_ref()).await;

        log("running the guide's commands");
        for recipe in recipes::commands(&destinations) {
            recipe.run(&gateway, folder.path()).await;
        }
        let lan = Lan::new(&gateway);
        let ledger = Arc::<Ledger>::default();
        let mut site = Self {
            consumers: Consumers::start(&gateway, &lan).await,
            home_assistant: HomeAssistant::start(&lan).await,
            plugs: Plugs::start(&gateway, &lan).await,
            sensors: Sensors::connect(&lan, ledger.clone(), rng.split()).await,
            equipment,
            destinations,
            ledger,
            lan,
            gateway,
            centre,
            file,
            folder,
            switches,
            small_box,
        };
        log("importing the history");
        deep_history::import(&site, boiler_readings).await;
        log("starting the sensors");
        site.sensors.start().await;
        site
    }

    /// Starts the gateway again, after it was stopped or killed.
    pub(super) async fn start_gateway(&mut self) {
        self.gateway.start_process().await;
        self.lan.update_mqtt_addr(&self.gateway);
    }

    /// Saves [`Self::file`], and applies it to the running gateway.
    pub(super) async fn apply_file(&self) {
        fs::write(self.folder.path().join("site.toml"), self.file.to_string()).unwrap();
        self.shell(Recipe::line("many-sites.md", "apply site.toml").text()).await;
    }

    /// The temperature below which the rule `heat` switches on.
    pub(super) fn heating_threshold(&self) -> f64 {
        let condition = self.file["rules"]["heat"]["when"].as_str().unwrap();
        condition.strip_prefix("t < ").unwrap().parse().unwrap()
    }

    pub(super) async fn shell(&self, commands: &str) {
        shell(&self.gateway, self.folder.path(), commands).await;
    }
}

async fn start_centre() -> Gateway {
    const LISTENERS: [(&str, &str); 2] =
        [("https", "TIDEGATE_HTTP__HTTPS_ADDR"), ("mqtts", "TIDEGATE_MQTT__MQTTS_ADDR")];
    let addr = loopback().to_string();
    let mut builder = Gateway::builder().default_retention().config("network.tls = true");
    for (_, variable) in LISTENERS {
        builder = builder.env(variable, &addr);
    }
    let mut centre = builder.start().await;
    // Keep the ports across restarts.
    for (listener, variable) in LISTENERS {
        centre.set_env(variable, &centre.listener_addr(listener).to_string());
    }
    centre
}

/// The data directory has only compiled plugins. `TIDEGATE_SITE` and `TIDEGATE_VARIABLES` replace `--site` and
/// `--variables`, as in the guide's `site.env`.
async fn start_gateway(folder: &TempDir, switches: &FaultSwitches, small_box: Option<&SmallBox>) -> Gateway {
    let mut builder = switches.gateway().without_database().default_retention().config("push.retry_seconds = 1");
    for name in ["TIDEGATE_SITE", "TIDEGATE_VARIABLES"] {
        let line = Recipe::line("site-file.md", name).replace("/etc/tidegate/site", folder.path().to_str().unwrap());
        let (name, path) = line.text().split_once('=').unwrap();
        builder = builder.env(name, path);
    }
    builder = builder.config(&format!("rollouts = {{ accept_from = 'central', environment = {SECRET_VARIABLES:?} }}"));
    for name in SECRET_VARIABLES {
        builder = builder.env(name, SECRET);
    }
    let Some(small_box) = small_box else { return builder.start().await };
    let gateway = small_box.attach(builder).start().await;
    SmallBox::assert_applies_to(&gateway).await;
    gateway
}
