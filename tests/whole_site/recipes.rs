//! The guide's recipes that make up the site. Addresses, durations and names are replaced, the mocks use no TLS, and
//! the host input is left out. `additions.toml` adds further items.

use std::fs;
use std::path::Path;

use serde_json::json;
use toml::{Table, Value};

use super::guide::{Recipe, shell};
use super::peers::{Destinations, Equipment};
use crate::harness::Gateway;

/// Enrols the site, and lets the centre also act as the office's broker, which stores what the bridge sends.
pub(super) async fn set_up_centre(centre: &Gateway, folder: &Path, destinations: &Destinations) {
    let options = format!("--central https://{} --output", destinations.link.addr);
    Recipe::line("many-sites.md", "north --output").replace("--output", &options).run(centre, folder).await;
    let user = Recipe::block("broker.md", "devices --mqtt-only").replace("devices", "greenhouse");
    shell(centre, folder, &format!("export TIDEGATE_NEW_PASSWORD=$OFFICE_PASSWORD\n{}", user.text())).await;
    Recipe::line("inputs.md", "'sensors/+'").replace("sensors/+", "greenhouse/sensors/+").run(centre, folder).await;
}

/// Writes the files to which recipes refer.
pub(super) fn write_files(folder: &Path) {
    for (file, part) in [("low-battery.js", "message.values.battery <"), ("tank.js", "[level, valve]")] {
        fs::write(folder.join(file), Recipe::block("plugins.md", part).text()).unwrap();
    }
    fs::write(folder.join("token"), "phone").unwrap();
}

pub(super) fn site_file(destinations: &Destinations, equipment: &Equipment) -> Table {
    let mut file: Table = include_str!("additions.toml").parse().unwrap();
    for recipe in [data_recipes(destinations), equipment_recipes(equipment), rule_recipes()].iter().flatten() {
        merge(&mut file, recipe.text().parse().unwrap());
    }
    for addr in destinations.addresses() {
        let recipe = Recipe::line("equipment.md", "[destinations.").replace("192.168.1.30:80", &addr.to_string());
        merge(&mut file, recipe.text().parse().unwrap());
    }
    let threshold = Recipe::inline("plugins.md", "threshold=");
    let (plugin, settings) = threshold.text().split_once('=').unwrap();
    let filters = json!({"subscriptions": {
        "hot": {"filters": [{"plugin": plugin, "settingsJson": settings}]},
        "batteries": {"filters": file["outputs"]["hook"]["filters"]},
    }});
    merge(&mut file, serde_json::from_value(filters).unwrap());
    file
}

fn data_recipes(destinations: &Destinations) -> Vec<Recipe> {
    vec![
        Recipe::block("site-file.md", "[mqtt.permissions.zigbee]")
            .replace("127.0.0.1:8086", &destinations.influx.addr.to_string())
            .replace("seconds = 60", "seconds = 2, graceSeconds = 0"),
        Recipe::block("site-file.md", "[plugins.low-battery]")
            .replace("https://hooks.example", &format!("http://{}", destinations.hooks.addr)),
        Recipe::block("many-sites.md", "[outputs.central]").replace("series = false", "series = true"),
        Recipe::block("outputs.md", "[outputs.ha]"),
        Recipe::block("discovery.md", "[inputs.home]"),
        Recipe::block("devices.md", "[devices.gas]"),
        Recipe::block("bridges.md", "[bridges.office]")
            .replace("broker.example.com", &destinations.office.addr.to_string()),
    ]
}

fn equipment_recipes(equipment: &Equipment) -> Vec<Recipe> {
    vec![
        Recipe::block("equipment.md", "[inputs.cellar]")
            .replace("tcp://192.168.1.20:502", &equipment.heater.url())
            .replace("seconds = 5", "seconds = 2"),
        Recipe::block("equipment.md", "[rules.limit-export]")
            .replace("/dev/ttyUSB1", equipment.house.meter.path.to_str().unwrap())
            .replace("tcp://192.168.1.21:502", &equipment.house.inverter.url())
            .replace("seconds = 5", "seconds = 0")
            .replace(r#"cooldown = "30s""#, r#"cooldown = "4s""#),
        Recipe::block("equipment.md", "[inputs.charger]")
            .replace("192.168.1.30:80", "192.168.1.30")
            .replace("192.168.1.30", &equipment.charger.addr.to_string())
            .replace("seconds = 10", "seconds = 3")
            // The machine's own metrics never settle.
            .replace("[inputs.box.host]", ""),
    ]
}

fn rule_recipes() -> Vec<Recipe> {
    let rule = |name: &str| Recipe::block("rules.md", &format!("[rules.{name}]"));
    let mut recipes = vec![
        rule("ventilate").replace("2m", "1s"),
        rule("washing").replace("5m", "1s"),
        rule("hall").replace("5m", "1s"),
        rule("presence").replace("5m", "1s"),
        rule("freezer").replace("1h", "10s").replace("20m", "4s").replace("30m", "6s"),
        // `heater` and `meter` are the devices of the equipment's recipes.
        rule("heat").replace("5m", "1s").replace("10m", "2s").replace("heater/", "radiator/"),
        rule("energy").replace("meter/", "meter-1/"),
    ];
    recipes.extend(["battery", "dry", "quiet", "morning", "difference", "window"].map(rule));
    recipes.extend(["frost", "humid", "toggle", "night", "republish"].map(rule));
    recipes
}

/// The recipes that are commands for the running gateway.
pub(super) fn commands(destinations: &Destinations) -> Vec<Recipe> {
    let hooks = format!("http://{}", destinations.hooks.addr);
    vec![
        Recipe::inline("site-file.md", "tidegate user password zigbee"),
        Recipe::block("broker.md", "devices --mqtt-only"),
        Recipe::block("broker.md", "plugs --mqtt-only"),
        Recipe::block("outputs.md", "ha --mqtt-only"),
        Recipe::block("from-influxdb.md", "writer --roles"),
        Recipe::line("inputs.md", "'tele/+/+'"),
        Recipe::line("inputs.md", "'sensors/+'"),
        Recipe::line("inputs.md", "--webhook"),
        Recipe::line("devices.md", "'stat/+/RESULT'"),
        Recipe::line("plugins.md", "'tanks/+'"),
        Recipe::block("consumers.md", "subscription create readings"),
        Recipe::line("phone-alerts.md", "ntfy.sh").replace("https://ntfy.sh", &hooks),
        // The site file already has outputs with these two names.
        Recipe::line("outputs.md", "hooks.example/readings")
            .replace("create hook", "create web")
            .replace("https://hooks.example", &hooks),
        Recipe::block("outputs.md", "broker.example")
            .replace("create central", "create broker")
            .replace("mqtts://broker.example", &format!("mqtt://{}", destinations.broker.addr)),
    ]
}

/// Panics if both tables set the same field, because one recipe would then undo another.
fn merge(target: &mut Table, source: Table) {
    for (key, value) in source {
        match (target.get_mut(&key), value) {
            (Some(Value::Table(target)), Value::Table(source)) => merge(target, source),
            (Some(first), second) => panic!("two recipes set {key}: to {first} and to {second}"),
            (None, value) => {
                target.insert(key, value);
            }
        }
    }
}
