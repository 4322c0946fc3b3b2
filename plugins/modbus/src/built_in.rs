//! The built-in maps: Eastron's energy meters, whose measurements are floats in input registers.
//!
//! The addresses are those of Eastron's protocol documents for the SDM230 (V1.4) and the SDM630 (V1.8). The SDM120 has
//! a subset of the SDM230's. Demands, angles and harmonics are left out, because each request takes time on a slow bus.
//! The names are those that `sunspec` gives to a meter's values.

pub(crate) const NAMES: &str = "sdm120, sdm230 and sdm630";

/// Consecutive values: the address of the first, their names, and their unit.
type Run = (u16, &'static [&'static str], &'static str);

const ALL_METERS: &[Run] = &[
    (70, &["frequency"], "Hz"),
    (72, &["energy_import", "energy_export"], "kWh"),
    (76, &["reactive_energy_import", "reactive_energy_export"], "kvarh"),
];

const SINGLE_PHASE: &[Run] = &[
    (0, &["voltage"], "V"),
    (6, &["current"], "A"),
    (12, &["power"], "W"),
    (18, &["apparent_power"], "VA"),
    (24, &["reactive_power"], "var"),
    (30, &["power_factor"], ""),
];

const THREE_PHASE: &[Run] = &[
    (0, &["voltage_l1", "voltage_l2", "voltage_l3"], "V"),
    (6, &["current_l1", "current_l2", "current_l3"], "A"),
    (12, &["power_l1", "power_l2", "power_l3"], "W"),
    (18, &["apparent_power_l1", "apparent_power_l2", "apparent_power_l3"], "VA"),
    (24, &["reactive_power_l1", "reactive_power_l2", "reactive_power_l3"], "var"),
    (30, &["power_factor_l1", "power_factor_l2", "power_factor_l3"], ""),
    (42, &["voltage"], "V"),
    (48, &["current"], "A"),
    (52, &["power"], "W"),
    (56, &["apparent_power"], "VA"),
    (60, &["reactive_power"], "var"),
    (62, &["power_factor"], ""),
    (200, &["voltage_l1_l2", "voltage_l2_l3", "voltage_l3_l1", "line_voltage"], "V"),
    (224, &["current_neutral"], "A"),
    (346, &["energy_import_l1", "energy_import_l2", "energy_import_l3"], "kWh"),
    (352, &["energy_export_l1", "energy_export_l2", "energy_export_l3"], "kWh"),
];

/// Returns a map as the text of a CSV file.
pub(crate) fn find(name: &str) -> Option<String> {
    let runs = match name.to_ascii_lowercase().as_str() {
        "sdm120" | "sdm230" => SINGLE_PHASE,
        "sdm630" => THREE_PHASE,
        _ => return None,
    };
    // The order is explicit, because the input's default may be meant for other equipment.
    let mut csv = "name,table,address,type,order,unit,class\n".to_owned();
    for &(first, names, unit) in runs.iter().chain(ALL_METERS) {
        let class = if matches!(unit, "kWh" | "kvarh") { "counter" } else { "gauge" };
        for (name, address) in names.iter().zip((first..).step_by(2)) {
            csv.push_str(&format!("{name},input,{address},f32,abcd,{unit},{class}\n"));
        }
    }
    Some(csv)
}
