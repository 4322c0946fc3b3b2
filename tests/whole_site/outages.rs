//! Simulated outages, and the problems that `tidegate status` must report during each.

use serde_json::json;

use super::guide::Recipe;
use super::log;
use super::peers::Segment;
use super::site::Site;
use crate::operation::link::network::Condition;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    /// The site and its centre cannot reach each other.
    Link,
    /// InfluxDB, the MQTT output's broker and the bridge's broker are unreachable.
    Destinations,
    /// The Modbus heater is unreachable.
    Equipment,
    /// The MQTT sensors lose their connections.
    Sensors,
    /// The plugs lose their connections, while rules keep switching them.
    Plugs,
    /// The consumers and Home Assistant are not running, and the queue `readings` fills up.
    Programs,
    PausedOutput,
}

/// A line of `status` that is not `ok`: its part, its state, and how its text begins.
pub(super) type ExpectedProblem = (&'static str, &'static str, &'static str);

impl Outage {
    pub(super) const ALL: &[Self] = &[
        Self::Link,
        Self::Destinations,
        Self::Equipment,
        Self::Sensors,
        Self::Plugs,
        Self::Programs,
        Self::PausedOutput,
    ];

    pub(super) async fn begin(self, site: &Site) {
        log(&format!("outage begins: {self:?}"));
        self.set_working(site, false).await;
    }

    pub(super) async fn end(self, site: &Site) {
        log(&format!("outage ends: {self:?}"));
        self.set_working(site, true).await;
    }

    async fn set_working(self, site: &Site, is_working: bool) {
        let condition = if is_working { Condition::Up } else { Condition::Down };
        match self {
            Self::Link => site.destinations.link.set(condition),
            Self::Destinations => {
                site.destinations.influx.set(condition);
                site.destinations.broker.set(condition);
                site.destinations.office.set(condition);
            }
            Self::Equipment => site.equipment.heater.set_reachable(is_working),
            Self::Sensors => site.lan.set_connected(Segment::Sensors, is_working),
            Self::Plugs => site.lan.set_connected(Segment::Plugs, is_working),
            Self::Programs => {
                site.lan.set_connected(Segment::Programs, is_working);
                let settings = if is_working { json!({}) } else { json!({"quotaBytes": 2_000}) };
                site.gateway.put("/tidegate/v1/topics/persistent/readings", &settings).await.expect(200);
            }
            Self::PausedOutput => {
                let command = if is_working { "output enable" } else { "output disable" };
                // `web` is not in the site file, so applying that file does not resume it.
                site.shell(Recipe::line("outputs.md", command).replace("influx", "web").text()).await;
            }
        }
    }

    /// What the site's status must list.
    pub(super) fn problems(self) -> &'static [ExpectedProblem] {
        match self {
            Self::Link => &[("endpoints", "failing", "output central")],
            Self::Destinations => &[
                ("endpoints", "failing", "output influx"),
                ("endpoints", "failing", "output broker"),
                ("bridges", "failing", "office"),
            ],
            Self::Equipment => &[("inputs", "failing", "cellar")],
            Self::PausedOutput => &[("endpoints", "paused", "output web")],
            Self::Programs => &[("replays", "behind", "billing of readings")],
            // The status does not cover offline devices.
            Self::Sensors | Self::Plugs => &[],
        }
    }

    /// What the site's status may list too, depending on the state of the rules.
    pub(super) fn possible_problems(self) -> &'static [ExpectedProblem] {
        match self {
            Self::Plugs => &[("rules", "failing", "")],
            _ => &[],
        }
    }

    /// What the centre's status must list.
    pub(super) fn problems_at_centre(self) -> &'static [ExpectedProblem] {
        match self {
            Self::Link => &[("sites", "silent", "north")],
            _ => &[],
        }
    }
}
