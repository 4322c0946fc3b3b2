//! The driver against simulated devices. The gateway's tests compare every point with pysunspec2.

use modbus_client::testing::{Bench, Random};
use modbus_client::wit::DeviceValue::{Number, OnOff};
use modbus_client::wit::{SettableKind, ValueClass};
use modbus_client::{Driver, Table};
use serde_json::{Value, json};
use sunspec::SunSpec;

const WRITABLE: &str = r#"{"units": [{"id": 1, "device": "roof", "writable": true}]}"#;
const FIRST_MODEL: u16 = 40_002;
const INTERVAL_MS: u64 = 10_000;

/// Returns a model whose registers are zero, except at the given offsets.
fn model(id: u16, length: u16, points: &[(usize, i32)]) -> Vec<u16> {
    let mut registers = vec![id, length];
    registers.resize(usize::from(length) + 2, 0);
    for &(offset, value) in points {
        registers[offset] = value as u16;
    }
    registers
}

fn inverter() -> Vec<u16> {
    model(103, 50, &[(14, 2301), (15, -1)])
}

fn device_at(address: u16, settings: &str, models: &[Vec<u16>]) -> Bench<SunSpec> {
    let mut bench = Bench::new(settings);
    bench.set(1, Table::Holding, address, &[vec![0x5375, 0x6e53], models.concat()].concat());
    bench
}

fn device(settings: &str, models: &[Vec<u16>]) -> Bench<SunSpec> {
    device_at(40_000, settings, models)
}

fn poll(bench: &mut Bench<SunSpec>) -> Value {
    bench.run(INTERVAL_MS);
    bench.polls.pop().expect("a poll").1
}

fn writes(bench: &Bench<SunSpec>) -> Vec<(u16, u16)> {
    let pdus = bench.requests.iter().map(|(_, _, pdu)| pdu).filter(|pdu| pdu[0] != 3);
    pdus.map(|pdu| (u16::from_be_bytes([pdu[1], pdu[2]]) - FIRST_MODEL, u16::from_be_bytes([pdu[6], pdu[7]]))).collect()
}

#[test]
fn models_are_found_at_every_base_with_every_ending() {
    for address in [40_000, 0, 50_000] {
        for ending in [vec![0xffff, 0], vec![0xffff], vec![0, 0], vec![103, 0xffff], vec![]] {
            for ignores_bad_addresses in [false, true] {
                let mut bench = device_at(address, "{}", &[model(64_001, 300, &[]), inverter(), ending.clone()]);
                if ignores_bad_addresses {
                    bench.line = Box::new(|_, answer| if answer[7] == 3 { vec![(1, answer)] } else { vec![] });
                    bench.run(INTERVAL_MS);
                }
                assert_eq!(poll(&mut bench)["power"], 230.1, "{address} {ending:?} {ignores_bad_addresses}");
                assert_eq!(bench.problems, [""; 0]);
                let unknown = json!({"unit": 1, "id": 64_001, "address": address + 2, "length": 300, "read": false});
                assert_eq!(bench.query("{}").expect("models")["models"][0], unknown);
            }
        }
    }
}

#[test]
fn markers_and_invalid_scale_factors_are_left_out() {
    let points = [(2, 0xffff), (3, 0x8000), (6, -2), (14, 0x8000), (17, 0x8000), (19, 11), (20, -1), (38, 77)];
    let values = poll(&mut device("{}", &[model(103, 37, &points), model(713, 7, &[(2, 9600)])]));
    for name in ["current", "power", "frequency", "apparent_power", "energy", "vendor_state"] {
        assert_eq!(values.get(name), None, "{name}");
    }
    assert_eq!(values["current_l1"], 327.68);
    assert_eq!(values["reactive_power"], -1);
    assert_eq!(values["state"], "77");
    assert_eq!(values["battery_capacity"], 9.6);
}

#[test]
fn only_a_point_that_was_implemented_becomes_unavailable() {
    let mut bench = device("{}", &[model(103, 50, &[(14, 2301), (16, 0xffff), (25, 7)])]);
    poll(&mut bench);
    assert!(bench.unavailable.is_empty());
    bench.set(1, Table::Holding, FIRST_MODEL + 15, &[0x8000]);
    bench.set(1, Table::Holding, FIRST_MODEL + 25, &[0]);
    bench.restart("{}");
    assert_eq!(poll(&mut bench)["online"], true);
    assert_eq!(Vec::from_iter(&bench.unavailable), ["energy", "power"]);
}

#[test]
fn silence_makes_values_unavailable_with_the_third_poll_also_after_a_restart() {
    for restarts in [false, true] {
        let mut bench = device("{}", &[model(1, 65, &[(2, 0x4100)]), inverter()]);
        poll(&mut bench);
        bench.line = Box::new(|_, _| vec![]);
        if restarts {
            bench.restart("{}");
        }
        bench.run(INTERVAL_MS + 5000);
        assert!(bench.unavailable.is_empty());
        bench.run(2 * INTERVAL_MS);
        assert!(bench.unavailable.contains("power") && !bench.unavailable.contains("manufacturer"));
    }
}

#[test]
fn device_whose_models_cannot_be_read_stays_offline_through_its_scans() {
    let mut bench = device("{}", &[model(1, 65, &[]), inverter()]);
    bench.intercept = Box::new(|pdu| (pdu[4] == 42).then(|| vec![0x83, 4]));
    bench.run(200_000);
    assert!(bench.polls.len() == 20 && bench.polls.iter().all(|(_, values)| values["online"] == false));
}

#[test]
fn inverter_that_has_never_answered_accepts_a_power_limit() {
    let mut bench = Bench::<SunSpec>::new(WRITABLE);
    assert_eq!(poll(&mut bench), json!({"online": false}));
    assert_eq!(bench.settables[0].name, "power_limit");
}

#[test]
fn accumulators_are_counters_and_codes_are_states() {
    let mut bench = device("{}", &[model(103, 50, &[(25, 7)]), model(713, 7, &[])]);
    poll(&mut bench);
    let classes = ["energy", "battery_energy", "power", "events"].map(|name| bench.classes[name]);
    assert_eq!(classes, [ValueClass::Counter, ValueClass::Gauge, ValueClass::Gauge, ValueClass::State]);
}

#[test]
fn power_factor_is_a_percentage_however_it_is_sent() {
    for (power, apparent, raw, scale_factor, expected) in [
        (998, 1000, 9980, -2, 99.8),
        (998, 1000, 998, -3, 99.8),
        (-500, 1000, -50, -2, -50.0),
        (0, 0, 100, -2, 100.0),
        (5, 1000, 50, -2, 0.5),
    ] {
        let inverter = model(103, 50, &[(14, power), (18, apparent), (22, raw), (23, scale_factor)]);
        assert_eq!(poll(&mut device("{}", &[inverter]))["power_factor"], expected, "{raw}e{scale_factor}");
    }
    for scale_factor in [-3, -1] {
        assert_eq!(
            poll(&mut device("{}", &[model(701, 153, &[(13, 998), (117, scale_factor)])]))["power_factor"],
            99.8
        );
    }
}

#[test]
fn remembered_points_are_limited() {
    let mut bench = device("{}", &vec![model(160, 8 + 32 * 20, &[]); 7]);
    assert!(poll(&mut bench).as_object().expect("values").len() > 1100);
    bench.intercept = Box::new(|_| Some(vec![0x83, 4]));
    poll(&mut bench);
    assert_eq!(bench.unavailable.len(), 1000);
}

#[test]
fn scale_factor_is_read_in_the_same_request_as_its_value() {
    let mut bench = device("{}", &[model(1, 65, &[]), model(701, 153, &[(10, 15)])]);
    assert_eq!(poll(&mut bench)["power"], 15);
    bench.set(1, Table::Holding, FIRST_MODEL + 67 + 116, &[2]);
    bench.requests.clear();
    assert_eq!(poll(&mut bench)["power"], 1500);
    assert_eq!(bench.requests.len(), 1);
}

#[test]
fn scale_factor_that_changes_within_a_split_model_gives_a_gap() {
    let mut gaps = 0;
    for change_at in 0..12 {
        let mut bench = device(r#"{"maxRegisters": 20}"#, &[model(701, 153, &[(10, 150), (22, 7000)])]);
        bench.run(INTERVAL_MS + change_at);
        bench.set(1, Table::Holding, FIRST_MODEL, &model(701, 153, &[(10, 15), (22, 7000), (116, 1)]));
        bench.run(100);
        let values = &bench.polls[1].1;
        assert!(values.get("power").is_none_or(|power| power == 150), "{values}");
        assert_eq!(values["energy"], 7, "a point must not be split");
        assert!(bench.requests.iter().all(|(_, _, pdu)| pdu[4] <= 20));
        assert!(bench.unavailable.is_empty());
        gaps += usize::from(values.get("power").is_none());
    }
    assert!((1..12).contains(&gaps));
}

#[test]
fn further_equipment_gets_a_prefix() {
    let common = |letter: u8| model(1, 65, &[(2, i32::from(letter) << 8)]);
    let meter = |power| model(203, 105, &[(18, power)]);
    let models = [common(b'A'), inverter(), model(701, 153, &[]), common(b'B'), meter(1), meter(2), inverter()];
    let values = poll(&mut device("{}", &models));
    let names = ["manufacturer", "power", "device2_manufacturer", "meter_power", "meter2_power", "inverter2_power"];
    assert_eq!(json!(names.map(|name| &values[name])), json!(["A", 230.1, "B", 1, 2, 230.1]));
    assert_eq!(poll(&mut device("{}", &[meter(-5)]))["power"], -5);
}

#[test]
fn moved_model_is_neither_read_nor_written_until_it_is_found_again() {
    let mut bench = device(WRITABLE, &[inverter(), model(123, 24, &[])]);
    bench.run(1000);
    bench.set(1, Table::Holding, FIRST_MODEL, &[model(64_001, 30, &[(14, 666)]), inverter()].concat());
    assert!(bench.command("roof", "power_limit", Number(5.0)).expect_err("moved").contains("does not implement"));
    assert_eq!(writes(&bench), []);
    assert_eq!(poll(&mut bench), json!({"online": true}));
    assert_eq!(poll(&mut bench)["power"], 230.1);
}

#[test]
fn later_scans_add_models_and_survive_lost_frames() {
    let mut bench = device("{}", &[inverter()]);
    poll(&mut bench);
    bench.set(1, Table::Holding, FIRST_MODEL + 52, &model(713, 7, &[(4, 80)]));
    bench.run(600_000);
    assert_eq!(poll(&mut bench)["battery_level"], 80);
    bench.line = Box::new(|_, answer| if answer.ends_with(&[0, 103, 0, 50]) { vec![] } else { vec![(1, answer)] });
    bench.run(600_000);
    assert_eq!(poll(&mut bench)["battery_level"], 80);
}

#[test]
fn unusable_devices_are_explained() {
    for (mut bench, problem) in [
        (device_at(7, "{}", &[]), "no SunSpec marker"),
        (device("{}", &[model(1, 66, &[]), model(307, 11, &[])]), "storage model in [1, 307]"),
        (device("{}", &[vec![103, 50]]), "holding 40002 to 40043: exception 2"),
        (device("{}", &vec![model(9, 0, &[]); 129]), "first 128 models"),
        (device("{}", &vec![inverter(); 25]), "first 24 models"),
    ] {
        poll(&mut bench);
        assert!(bench.problems.concat().contains(problem), "{:?}", bench.problems);
    }
    let values = poll(&mut device("{}", &[model(160, 8 + 33 * 20, &[(21 + 31 * 20, 5)])]));
    assert_eq!(values["mppt32_power"], 5);
    assert_eq!(values.get("mppt33_power"), None);
}

#[test]
fn power_limit_is_scaled_afresh_and_then_enabled() {
    let both = vec![model(123, 24, &[(5, 0xffff)]), model(704, 65, &[])];
    for (models, percent, enabled, scale) in [(vec![model(123, 24, &[])], 5, 9, 23), (both, 26 + 15, 26 + 14, 26 + 54)]
    {
        let mut bench = device(WRITABLE, &models);
        bench.run(1000);
        assert_eq!(bench.settables.len(), 2);
        bench.set(1, Table::Holding, FIRST_MODEL + scale, &[-3_i16 as u16]);
        assert_eq!(bench.command("roof", "power_limit", Number(42.5)), Ok(()));
        let values = poll(&mut bench);
        assert_eq!([&values["power_limit"], &values["power_limit_enabled"]], [&json!(42.5), &json!(true)]);
        assert!(matches!(&bench.settables[0].kind, SettableKind::Number(range) if range.step == Some(0.001)));
        assert_eq!(bench.command("roof", "power_limit_enabled", OnOff(false)), Ok(()));
        for (value, reason) in [(Number(70.0), "not fit"), (Number(-1.0), "0 to 100"), (OnOff(true), "a number")] {
            assert!(bench.command("roof", "power_limit", value).expect_err(reason).contains(reason));
        }
        assert_eq!(writes(&bench), [(percent, 42_500), (enabled, 1), (enabled, 0)]);
    }
}

#[test]
fn unchanged_limit_is_written_again() {
    let mut bench = device(WRITABLE, &[model(123, 24, &[(5, 10), (9, 1)])]);
    for _ in 0..2 {
        assert_eq!(bench.command("roof", "power_limit", Number(10.0)), Ok(()));
    }
    assert_eq!(writes(&bench), [(5, 10), (9, 1), (5, 10), (9, 1)]);
    assert_eq!(bench.unconfirmed, [0; 0]);
    let [percent, enabled] = &bench.traits[..] else { panic!("{:?}", bench.traits) };
    assert!(percent.absolute && percent.advisory_step && enabled.absolute);
    assert_eq!(percent.enabled_by.as_ref(), Some(&enabled.name));
}

#[test]
fn unreadable_percentage_is_written_and_enabled_without_confirmation() {
    let is_percentage = |pdu: &[u8]| pdu[0] == 16 && pdu[1..3] == (FIRST_MODEL + 5).to_be_bytes();
    let mut bench = device(WRITABLE, &[model(123, 24, &[(5, 0xffff), (23, -2)])]);
    bench.intercept = Box::new(move |pdu| is_percentage(pdu).then(|| pdu[..5].to_vec()));
    assert_eq!(bench.command("roof", "power_limit", Number(40.0)), Ok(()));
    assert_eq!(writes(&bench), [(5, 4000), (9, 1)]);
    assert_eq!(bench.unconfirmed.len(), 1);

    // A write that is refused or lost enables nothing.
    bench.requests.clear();
    bench.intercept = Box::new(move |pdu| is_percentage(pdu).then(|| vec![0x90, 2]));
    assert!(bench.command("roof", "power_limit", Number(30.0)).expect_err("refused").contains("was refused"));
    bench.line = Box::new(|request, answer| if request[7] == 16 { vec![] } else { vec![(1, answer)] });
    assert!(bench.command("roof", "power_limit", Number(20.0)).expect_err("lost").contains("result is unknown"));
    assert_eq!(writes(&bench), [(5, 3000), (5, 2000)]);
    assert_eq!(bench.unconfirmed.len(), 1);

    for unimplemented in [(9, 0xffff), (23, 0x8000)] {
        let mut bench = device(WRITABLE, &[model(123, 24, &[(5, 0xffff), unimplemented])]);
        assert!(bench.command("roof", "power_limit", Number(40.0)).expect_err("absent").contains("does not implement"));
    }
}

#[test]
fn ignored_percentage_is_not_enabled() {
    let mut bench = device(WRITABLE, &[model(123, 24, &[])]);
    bench.intercept = Box::new(|pdu| (pdu[0] == 16).then(|| pdu[..5].to_vec()));
    assert!(bench.command("roof", "power_limit", Number(50.0)).expect_err("ignored").contains("reads back as [0]"));
    assert_eq!(writes(&bench), [(5, 50)]);
}

#[test]
fn writing_is_opt_in() {
    let mut bench = device("{}", &[model(123, 24, &[])]);
    poll(&mut bench);
    assert!(bench.settables.is_empty());
    assert!(bench.command("inverter", "power_limit", Number(5.0)).expect_err("read-only").contains("writable = true"));
    assert_eq!(writes(&bench), []);
}

#[test]
fn plain_registers_and_units_share_the_connection() {
    let map = "name,table,address,type,writable\nfrequency,holding,7,u16,yes";
    let units = json!([
        {"id": 2, "device": "pump", "sunspec": false, "map": "m", "order": "badc"},
        {"id": 1, "device": "roof", "writable": true, "map": "m"},
    ]);
    let mut bench =
        device(&json!({"maps": {"m": map}, "units": units}).to_string(), &[inverter(), model(123, 24, &[])]);
    bench.set(1, Table::Holding, 7, &[50]);
    bench.set(2, Table::Holding, 7, &[0x0300]);
    bench.run(INTERVAL_MS);
    let [(_, models), pump, roof] = &bench.polls[..] else { panic!("{:?}", bench.polls) };
    assert_eq!(models["power"], 230.1);
    assert_eq!(models.get("frequency"), None, "the map's name wins");
    assert_eq!(*pump, ("pump".into(), json!({"online": true, "frequency": 3})));
    assert_eq!(*roof, ("roof".into(), json!({"online": true, "frequency": 50})));
    assert!(bench.problems.is_empty() && bench.unavailable.is_empty());

    for (device, name) in [("pump", "frequency"), ("roof", "power_limit"), ("roof", "frequency")] {
        assert_eq!(bench.command(device, name, Number(9.0)), Ok(()));
        bench.run(1000);
    }
    assert_eq!([1, 2].map(|unit| bench.get(unit, Table::Holding, 7)), [9, 0x0900]);
    let names: Vec<_> = bench.settables.iter().map(|settable| &settable.name).collect();
    assert_eq!(names, ["power_limit", "power_limit_enabled", "frequency"]);
    let test_read = bench.query(r#"{"unit": 1, "table": "holding", "address": 7}"#);
    assert_eq!(test_read.expect("an answer")["registers"], json!([9]));
}

#[test]
fn bad_settings_name_their_field() {
    let plain = |id: u16, device: &str, map: &str| json!({"id": id, "device": device, "sunspec": false, "map": map});
    let with_coils = |names: &[String]| {
        let coil = |(address, name)| json!({"name": name, "table": "coil", "address": address, "writable": true});
        let registers: Vec<_> = names.iter().enumerate().map(coil).collect();
        json!({"units": [{"id": 1, "device": "a", "writable": true, "registers": registers}]})
    };
    let too_many: Vec<_> = (0..63).map(|index| format!("c{index}")).collect();
    let unit = |id: u16, device: &str| json!({"id": id, "device": device});
    for (settings, reason) in [
        (json!({"units": []}), "units: list at least one"),
        (json!({"units": [unit(256, "a")]}), "units[0]: id: must be"),
        (json!({"units": [unit(1, &"a".repeat(256))]}), "units[0]: device: must be"),
        (json!({"units": [unit(1, "a"), unit(1, "b")]}), "units[1]: id: 1 is listed twice"),
        (json!({"units": [unit(1, "a"), unit(2, "a")]}), "units[1]: device: `a` is listed twice"),
        (json!({"units": [unit(1, "a"), plain(2, "b", "nope")]}), "units[1]: map: `nope` is not in"),
        (json!({"units": [unit(1, "a"), plain(2, "a", "sdm120")]}), "units: the device `a` is both unit 1 and"),
        (json!({"units": [{"sunspec": "no"}]}), "units[0]: sunspec: must be"),
        (with_coils(&["power_limit".into()]), "units: the device `a` has a register `power_limit`"),
        (with_coils(&too_many), "units: the device `a` has more than 62"),
        (json!({"maxRegisters": 15}), "maxRegisters: must be"),
        (json!({"seconds": 0}), "seconds: must be"),
        (json!({"timeoutMs": 1}), "timeoutMs: must be"),
        (json!({"framing": "ascii"}), "framing: `ascii` is unknown"),
    ] {
        let error = Driver::<SunSpec>::configure(&settings.to_string()).expect_err(reason);
        assert!(error.starts_with(reason), "{error}");
    }
}

#[test]
fn random_devices_decode_the_same_with_any_request_size() {
    const IDS: [u16; 13] = [1, 103, 113, 123, 124, 160, 203, 213, 701, 704, 713, 802, 999];
    for seed in 0..100 {
        let mut random = Random::new(seed);
        let mut models = Vec::new();
        for _ in 0..6 {
            let length = random.below(200);
            let mut registers = vec![IDS[random.below(IDS.len())], length as u16];
            registers.extend((0..length).map(|_| (random.below(1 << 16) >> random.below(17)) as u16));
            models.push(registers);
        }
        let settings = json!({"maxRegisters": 16 + random.below(100)}).to_string();
        assert_eq!(poll(&mut device(&settings, &models)), poll(&mut device("{}", &models)), "seed {seed}");
    }
}
