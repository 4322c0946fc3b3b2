//! The supported models of the SunSpec standard, and the names of their points.

use modbus_client::wit::ValueClass;

use crate::point::PointType::{self, Acc32, Enum, F32, I16, OnOff, Text, U16, U32, U64};
use crate::point::{Point, Unit};

pub(crate) const POWER_LIMIT: &str = "power_limit";
pub(crate) const POWER_LIMIT_ENABLED: &str = "power_limit_enabled";

const MPPT: u16 = 160;
const MPPT_FIXED_REGISTERS: u16 = 8;
const MPPT_MODULE_REGISTERS: u16 = 20;
const MAX_MPPT_MODULES: u16 = 32;

/// The kind of equipment that a model describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Common,
    Inverter,
    Meter,
    Battery,
}

/// Consecutive points: their names, the offset of the first, their type, their scale factor's offset, and their unit.
type Row = (&'static [&'static str], u16, PointType, Option<u16>, Unit);

fn definition(id: u16) -> Option<(Role, &'static [Row])> {
    Some(match id {
        1 => (Role::Common, COMMON),
        101..=103 => (Role::Inverter, INVERTER),
        111..=113 => (Role::Inverter, FLOAT_INVERTER),
        123 => (Role::Inverter, CONTROLS),
        124 => (Role::Battery, STORAGE),
        MPPT => (Role::Inverter, MPPT_MODULE),
        201..=204 => (Role::Meter, METER),
        211..=214 => (Role::Meter, FLOAT_METER),
        701 => (Role::Inverter, DER_AC),
        704 => (Role::Inverter, DER_CONTROLS),
        713 => (Role::Battery, DER_STORAGE),
        802 => (Role::Battery, BATTERY),
        _ => return None,
    })
}

/// Returns `None` if the model is not supported.
pub(crate) fn role(id: u16) -> Option<Role> {
    definition(id).map(|(role, _)| role)
}

/// Returns the points of a model that has `length` registers after its header.
pub(crate) fn points(id: u16, length: u16, prefix: &str) -> Vec<Point> {
    let Some((_, rows)) = definition(id) else { return Vec::new() };
    if id != MPPT {
        return expand(rows, prefix, 0);
    }
    let modules = length.saturating_sub(MPPT_FIXED_REGISTERS) / MPPT_MODULE_REGISTERS;
    let module = |index| expand(rows, &format!("{prefix}mppt{}_", index + 1), index * MPPT_MODULE_REGISTERS);
    (0..modules.min(MAX_MPPT_MODULES)).flat_map(module).collect()
}

fn expand(rows: &[Row], prefix: &str, shift: u16) -> Vec<Point> {
    let mut points = Vec::new();
    for &(names, first, kind, scale_offset, unit) in rows {
        for (index, name) in (0..).zip(names) {
            let offset = shift + first + index * kind.register_count();
            points.push(Point { name: [prefix, name].concat(), offset, kind, scale_offset, unit });
        }
    }
    points
}

const fn gauge(symbol: &'static str) -> Unit {
    Unit { symbol: Some(symbol), exponent: 0, class: ValueClass::Gauge }
}

const STATE: Unit = Unit { symbol: None, exponent: 0, class: ValueClass::State };
const COUNT: Unit = Unit { class: ValueClass::Counter, ..STATE };
const A: Unit = gauge("A");
const V: Unit = gauge("V");
const W: Unit = gauge("W");
const VA: Unit = gauge("VA");
const VAR: Unit = gauge("var");
const HZ: Unit = gauge("Hz");
const CELSIUS: Unit = gauge("°C");
const SECONDS: Unit = gauge("s");
const PERCENT: Unit = gauge("%");
const RATIO: Unit = Unit { exponent: 2, ..PERCENT };
/// What a battery holds or can hold.
const STORED_WH: Unit = Unit { exponent: -3, ..gauge("kWh") };
const WH: Unit = Unit { class: ValueClass::Counter, ..STORED_WH };

const CURRENTS: &[&str] = &["current", "current_l1", "current_l2", "current_l3"];
const PHASE_VOLTAGES: &[&str] = &["voltage_l1", "voltage_l2", "voltage_l3"];
const LINE_VOLTAGES: &[&str] = &["voltage_l1_l2", "voltage_l2_l3", "voltage_l3_l1"];
const POWERS: &[&str] = &["power", "power_l1", "power_l2", "power_l3"];
const EXPORTS: &[&str] = &["energy_export", "energy_export_l1", "energy_export_l2", "energy_export_l3"];
const IMPORTS: &[&str] = &["energy_import", "energy_import_l1", "energy_import_l2", "energy_import_l3"];
const TEMPERATURES: &[&str] = &["temperature_cabinet", "temperature_heat_sink", "temperature_transformer"];
const STATES: &[&str] = &["off", "sleeping", "starting", "running", "throttled", "stopping", "fault", "standby"];
const CHARGE_STATES: &[&str] = &["off", "empty", "discharging", "charging", "full", "holding", "testing"];

const COMMON: &[Row] = &[
    (&["manufacturer", "model"], 2, Text(16), None, STATE),
    (&["firmware"], 42, Text(8), None, STATE),
    (&["serial_number"], 50, Text(16), None, STATE),
];

const INVERTER: &[Row] = &[
    (CURRENTS, 2, U16, Some(6), A),
    (LINE_VOLTAGES, 7, U16, Some(13), V),
    (PHASE_VOLTAGES, 10, U16, Some(13), V),
    (&["power"], 14, I16, Some(15), W),
    (&["frequency"], 16, U16, Some(17), HZ),
    (&["apparent_power"], 18, I16, Some(19), VA),
    (&["reactive_power"], 20, I16, Some(21), VAR),
    (&["power_factor"], 22, I16, Some(23), PERCENT),
    (&["energy"], 24, Acc32, Some(26), WH),
    (&["dc_current"], 27, U16, Some(28), A),
    (&["dc_voltage"], 29, U16, Some(30), V),
    (&["dc_power"], 31, I16, Some(32), W),
    (TEMPERATURES, 33, I16, Some(37), CELSIUS),
    (&["temperature_other"], 36, I16, Some(37), CELSIUS),
    (&["state"], 38, Enum(1, STATES), None, STATE),
    (&["vendor_state"], 39, U16, None, STATE),
    (&["events"], 40, U32, None, STATE),
];

const FLOAT_INVERTER: &[Row] = &[
    (CURRENTS, 2, F32, None, A),
    (LINE_VOLTAGES, 10, F32, None, V),
    (PHASE_VOLTAGES, 16, F32, None, V),
    (&["power"], 22, F32, None, W),
    (&["frequency"], 24, F32, None, HZ),
    (&["apparent_power"], 26, F32, None, VA),
    (&["reactive_power"], 28, F32, None, VAR),
    (&["power_factor"], 30, F32, None, PERCENT),
    (&["energy"], 32, F32, None, WH),
    (&["dc_current"], 34, F32, None, A),
    (&["dc_voltage"], 36, F32, None, V),
    (&["dc_power"], 38, F32, None, W),
    (TEMPERATURES, 40, F32, None, CELSIUS),
    (&["temperature_other"], 46, F32, None, CELSIUS),
    (&["state"], 48, Enum(1, STATES), None, STATE),
    (&["vendor_state"], 49, U16, None, STATE),
    (&["events"], 50, U32, None, STATE),
];

const DER_AC: &[Row] = &[
    (&["state"], 4, Enum(0, STATES), None, STATE),
    (&["grid_connected"], 5, OnOff, None, STATE),
    (&["alarms"], 6, U32, None, STATE),
    (&["power"], 10, I16, Some(116), W),
    (&["apparent_power"], 11, I16, Some(118), VA),
    (&["reactive_power"], 12, I16, Some(119), VAR),
    (&["power_factor"], 13, I16, Some(117), RATIO),
    (&["current"], 14, I16, Some(113), A),
    (&["line_voltage", "voltage"], 15, U16, Some(114), V),
    (&["frequency"], 17, U32, Some(115), HZ),
    (&["energy", "energy_absorbed"], 19, U64, Some(120), WH),
    (&["temperature_ambient"], 35, I16, Some(122), CELSIUS),
    (TEMPERATURES, 36, I16, Some(122), CELSIUS),
    (&["temperature_switch", "temperature_other"], 39, I16, Some(122), CELSIUS),
    (&["power_l1"], 41, I16, Some(116), W),
    (&["current_l1"], 45, I16, Some(113), A),
    (&["voltage_l1_l2", "voltage_l1"], 46, U16, Some(114), V),
    (&["power_l2"], 64, I16, Some(116), W),
    (&["current_l2"], 68, I16, Some(113), A),
    (&["voltage_l2_l3", "voltage_l2"], 69, U16, Some(114), V),
    (&["power_l3"], 87, I16, Some(116), W),
    (&["current_l3"], 91, I16, Some(113), A),
    (&["voltage_l3_l1", "voltage_l3"], 92, U16, Some(114), V),
];

/// The first module. All modules share the scale factors.
const MPPT_MODULE: &[Row] = &[
    (&["current"], 19, U16, Some(2), A),
    (&["voltage"], 20, U16, Some(3), V),
    (&["power"], 21, U16, Some(4), W),
    (&["energy"], 22, Acc32, Some(5), WH),
    (&["temperature"], 26, I16, None, CELSIUS),
    (&["state"], 27, Enum(1, STATES), None, STATE),
];

const CONTROLS: &[Row] = &[
    (&[POWER_LIMIT], 5, U16, Some(23), PERCENT),
    (&[POWER_LIMIT_ENABLED], 9, OnOff, None, STATE),
    (&["power_limit_timeout"], 7, U16, None, SECONDS),
];

const DER_CONTROLS: &[Row] = &[
    (&[POWER_LIMIT], 15, U16, Some(54), PERCENT),
    (&[POWER_LIMIT_ENABLED], 14, OnOff, None, STATE),
    (&["power_limit_timeout"], 18, U32, None, SECONDS),
];

const METER: &[Row] = &[
    (CURRENTS, 2, I16, Some(6), A),
    (&["voltage"], 7, I16, Some(15), V),
    (PHASE_VOLTAGES, 8, I16, Some(15), V),
    (&["line_voltage"], 11, I16, Some(15), V),
    (LINE_VOLTAGES, 12, I16, Some(15), V),
    (&["frequency"], 16, I16, Some(17), HZ),
    (POWERS, 18, I16, Some(22), W),
    (&["apparent_power"], 23, I16, Some(27), VA),
    (&["reactive_power"], 28, I16, Some(32), VAR),
    (&["power_factor"], 33, I16, Some(37), PERCENT),
    (EXPORTS, 38, Acc32, Some(54), WH),
    (IMPORTS, 46, Acc32, Some(54), WH),
];

const FLOAT_METER: &[Row] = &[
    (CURRENTS, 2, F32, None, A),
    (&["voltage"], 10, F32, None, V),
    (PHASE_VOLTAGES, 12, F32, None, V),
    (&["line_voltage"], 18, F32, None, V),
    (LINE_VOLTAGES, 20, F32, None, V),
    (&["frequency"], 26, F32, None, HZ),
    (POWERS, 28, F32, None, W),
    (&["apparent_power"], 36, F32, None, VA),
    (&["reactive_power"], 44, F32, None, VAR),
    (&["power_factor"], 52, F32, None, RATIO),
    (EXPORTS, 60, F32, None, WH),
    (IMPORTS, 68, F32, None, WH),
];

const STORAGE: &[Row] = &[
    (&["max_charge_power"], 2, U16, Some(18), W),
    (&["reserve"], 7, U16, Some(21), PERCENT),
    (&["level"], 8, U16, Some(22), PERCENT),
    (&["voltage"], 10, U16, Some(24), V),
    (&["state"], 11, Enum(1, CHARGE_STATES), None, STATE),
];

const DER_STORAGE: &[Row] = &[
    (&["capacity", "energy"], 2, U16, Some(7), STORED_WH),
    (&["level", "health"], 4, U16, Some(8), PERCENT),
    (&["status"], 6, Enum(0, &["ok", "warning", "error"]), None, STATE),
];

const BATTERY: &[Row] = &[
    (&["capacity"], 3, U16, Some(53), STORED_WH),
    (&["max_charge_power", "max_discharge_power"], 4, U16, Some(54), W),
    (&["reserve", "level"], 10, U16, Some(56), PERCENT),
    (&["health"], 13, U16, Some(58), PERCENT),
    (&["cycles"], 14, U32, None, COUNT),
    (&["state"], 16, Enum(1, CHARGE_STATES), None, STATE),
    (&["events"], 26, U32, None, STATE),
    (&["voltage"], 34, U16, Some(59), V),
    (&["max_cell_voltage"], 37, U16, Some(60), V),
    (&["min_cell_voltage"], 40, U16, Some(60), V),
    (&["current"], 44, I16, Some(61), A),
    (&["power"], 47, I16, Some(63), W),
];
