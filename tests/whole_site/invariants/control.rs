//! Each device is in the state that its rule requires. The expected states follow from what the sensors sent, not from
//! the gateway.

use crate::whole_site::site::Site;

/// The margin of the guide's export limit.
pub(crate) const MAX_GRID_WATTS: i32 = 200;

pub(super) async fn violations(site: &Site) -> Vec<String> {
    let number = |address| site.ledger.number(address);
    // `lights` and `porch` follow the time of day, and `desk` is checked at each press of its button.
    let expected_states = [
        ("ventilate", "fan", number("inside/temperature") > 30.0),
        ("heat", "radiator", number("inside/temperature") < site.heating_threshold()),
        ("frost", "pipes", number("cellar/temperature") < 3.0),
        ("humid", "extractor", number("bath/humidity") > 70.0),
        ("presence", "ceiling", number("office/occupancy") == 1.0),
        ("hall", "lamp", false),
        ("boiler", "burner", number("boiler/temperature") < number("boiler/setpoint")),
        ("floor", "valve", number("floor/temperature") < number("floor/setpoint")),
    ];
    let mut violations = Vec::new();
    for (rule, plug, should_be_on) in expected_states {
        if site.plugs.is_on(plug) != should_be_on {
            let expected = if should_be_on { "on" } else { "off" };
            let state = site.gateway.get(&format!("/tidegate/v1/rules/{rule}")).await.text();
            let commands = site.gateway.get(&format!("/tidegate/v1/devices/{plug}/commands")).await.text();
            violations.push(format!("the rule `{rule}` has not switched `{plug}` {expected}: {state}\n  {commands}"));
        }
    }
    let grid = site.equipment.grid_watts();
    if grid.abs() > MAX_GRID_WATTS {
        violations.push(format!("the rule `limit-export` leaves the grid's power at {grid} W"));
    }
    let battery = number("outside/battery");
    let alert = site.destinations.received.battery_alert.lock();
    if alert.starts_with("ACTIVE") != (battery < 15.0) {
        violations.push(format!("the battery is at {battery} %, but the phone's last message about it is {alert:?}"));
    }
    violations
}
