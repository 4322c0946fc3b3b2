//! The sample telegrams are made up, in the layout of each standard.

#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};

use crate::decoder::{DecodedMessage, ValueKind, decode};
use crate::framing::MAX_TELEGRAM_BYTES;
use crate::fuzzing::{fuzz, with_checksum};
use crate::listener::{DISCARDED_TOPIC, Listener, TELEGRAM_TOPIC};
use crate::settings::MeterSettings;

const DSMR_3: &str = include_str!("../telegrams/dsmr-3.txt");
const DSMR_5: &str = include_str!("../telegrams/dsmr-5.txt");
const E_MUCS: &str = include_str!("../telegrams/e-mucs.txt");
const UNCHECKED: &str = r#"{"checksum": false}"#;

/// A listener with its decoder.
struct Meter {
    listener: Listener,
    state: Vec<u8>,
    notices: Vec<String>,
    /// Of the last message.
    unavailable: Vec<String>,
}

impl Meter {
    fn new(settings: &str) -> Self {
        let mut listener = Listener::new(MeterSettings::parse(settings).unwrap());
        listener.open(0);
        Self { listener, state: Vec::new(), notices: Vec::new(), unavailable: Vec::new() }
    }

    fn decode(&mut self, (topic, payload): (&str, Vec<u8>)) -> DecodedMessage {
        let decoded = decode(self.listener.settings(), topic, &payload, &mut self.state).unwrap();
        self.unavailable.clone_from(&decoded.unavailable);
        decoded
    }

    /// Returns each value with its unit as text, or null if there are none.
    fn read(&mut self, bytes: impl AsRef<[u8]>) -> Value {
        let mut values = Value::Null;
        for message in self.listener.receive(bytes.as_ref(), 0) {
            let decoded = self.decode(message);
            self.notices.extend(decoded.notices.into_iter().map(|(_, text)| text));
            let Some(measurement) = decoded.measurement else { continue };
            assert_eq!(decoded.is_online, Some(true));
            let body: Value = serde_json::from_str(&measurement.body.to_json()).unwrap();
            for name in body.as_object().unwrap().keys().filter(|name| *name != "type") {
                let series = &body[name][name];
                values[name] = format!("{} {}", series["value"], series["unit"].as_str().unwrap_or("")).trim().into();
            }
        }
        values
    }
}

fn edited(telegram: &str, from: &str, to: &str) -> Vec<u8> {
    assert!(telegram.contains(from), "{from}");
    with_checksum(telegram.replace(from, to).as_bytes())
}

#[test]
fn dsmr_5_gives_net_power_and_exact_totals() {
    let mut meter = Meter::new("{}");
    let expected = json!({
        "power": "-1835 W", "power_import": "0 W", "power_export": "1835 W",
        "power_l1": "240 W", "power_l2": "-2110 W", "power_l3": "35 W",
        "energy_import": "8087.3 kWh", "energy_import_t1": "4210.1 kWh", "energy_import_t2": "3877.2 kWh",
        "energy_export": "3052.585 kWh", "energy_export_t1": "912.034 kWh", "energy_export_t2": "2140.551 kWh",
        "voltage_l1": "231.4 V", "voltage_l2": "238.9 V", "voltage_l3": "229 V",
        "current_l1": "1 A", "current_l2": "9 A", "current_l3": "0 A",
        "tariff": "2", "power_failures": "7", "long_power_failures": "1", "gas": "1414.213 m³",
    });
    assert_eq!(meter.read(DSMR_5), expected);
    assert_eq!(meter.notices, [""; 0]);
    assert_eq!(meter.read(edited(DSMR_5, "1-3:0.2.8(50)", "1-0:1.8.0(1234*Wh)"))["energy_import"], "1.234 kWh");
}

#[test]
fn e_mucs_gives_demand_gas_and_water() {
    let values = Meter::new("{}").read(E_MUCS);
    let found = ["demand", "demand_peak", "current_l1", "gas", "water"].map(|name| &values[name]);
    assert_eq!(found, ["412 W", "4870 W", "2.31 A", "577.215 m³", "161.803 m³"]);
}

#[test]
fn old_meters_need_the_checksum_turned_off() {
    let mut strict = Meter::new("{}");
    assert_eq!(strict.read(DSMR_3), Value::Null);
    assert!(strict.listener.problem().unwrap().ends_with("set `checksum` to false"));
    for telegram in [DSMR_3.to_owned(), DSMR_3.replace('\r', ""), DSMR_3.replace('\n', "\n\0")] {
        let values = Meter::new(UNCHECKED).read(telegram);
        assert_eq!([&values["power"], &values["gas"]], ["1150 W", "2718.281 m³"]);
    }
}

#[test]
fn damage_is_refused_and_counted_even_with_the_checksum_turned_off() {
    let cases = [
        (DSMR_5.replace("01.835", "01.836"), "had a wrong checksum"),
        (DSMR_3.replace("0001.15", "00\u{1}1.15"), "was malformed"),
        (DSMR_3.replace("15*kW)\r\n", ""), "was malformed"),
        (DSMR_3.replace("0-0:96.3.10(1)", "1-0:1.7.0(0009.00*kW)"), "was malformed"),
        (DSMR_3[..200].to_owned(), "was incomplete"),
        (DSMR_3.replace("47415333", &"4".repeat(MAX_TELEGRAM_BYTES)), "had no end"),
    ];
    let mut meter = Meter::new(UNCHECKED);
    for (count, (damaged, reason)) in (1..).zip(cases) {
        assert_eq!(meter.read(&damaged), Value::Null, "{damaged}");
        assert_eq!(meter.read(DSMR_3)["power"], "1150 W");
        assert!(meter.notices[count - 1].ends_with(&format!("{count}; the last one {reason}")), "{:?}", meter.notices);
    }
}

#[test]
fn unreadable_number_makes_all_that_depends_on_it_unavailable() {
    for field in ["", "*kW", "01.835", "01.835*V", "1e3*kW", "1.8.3*kW", ".-5*kW", "9999999999999*kW"] {
        let mut meter = Meter::new("{}");
        meter.read(DSMR_5);
        let values = meter.read(edited(DSMR_5, "01.835*kW", field));
        assert_eq!(meter.unavailable, ["power", "power_export"], "{field}");
        assert!(values["power"].is_null() && values["power_export"].is_null(), "{field}");
        assert_eq!(values["power_import"], "0 W");
        assert!(meter.notices[0].contains("1-0:2.7.0 is left out"));
    }
}

#[test]
fn other_units_and_the_sixth_group_of_a_code_are_read() {
    let lines = "1-0:32.7.0(0000.231*kV)\n1-0:51.7.0(0.0125*kA)\n1-0:1.7.0*255(00.300*kW)\n1-0:31.7.0.255(002*A)\n\
                 1-0:1.8.0*255(00002536.6023542*kWh)\n1-0:2.8.0*01(7*kWh)\n";
    let expected = json!({
        "voltage_l1": "231 V", "current_l2": "12.5 A", "power_import": "300 W", "current_l1": "2 A",
        "energy_import": "2536.602 kWh",
    });
    assert_eq!(Meter::new("{}").read(with_checksum(format!("/TEST\n{lines}").as_bytes())), expected);
}

#[test]
fn sub_meter_that_vanishes_or_is_invalid_is_unavailable_until_it_returns() {
    let line = "0-1:24.2.3(260614121002S)(00577.215*m3)";
    for replacement in ["", "0-1:24.2.3(632525252525W)(00000.000*m3)"] {
        let mut meter = Meter::new("{}");
        meter.read(E_MUCS);
        meter.read(edited(E_MUCS, line, replacement));
        assert_eq!(meter.unavailable, ["gas"]);
        assert_eq!(meter.read(E_MUCS)["gas"], "577.215 m³");
    }
}

#[test]
fn meter_readings_are_counters() {
    let kinds = Meter::new("{}").decode((TELEGRAM_TOPIC, DSMR_5.into())).kinds;
    let kind_of = |wanted| kinds.iter().find(|(name, _)| name == wanted).map(|(_, kind)| *kind);
    let expected = [Some(ValueKind::Counter), Some(ValueKind::SubMeter), Some(ValueKind::State), None];
    assert_eq!(["energy_import", "gas", "tariff", "power"].map(kind_of), expected);
}

#[test]
fn outage_is_offline_at_once_and_unavailable_after_the_timeout() {
    let mut meter = Meter::new("{}");
    meter.read(DSMR_5);
    assert_eq!(meter.listener.close(1_000), None);
    for (now, is_unavailable) in [(2_000, false), (30_000, true)] {
        let message = meter.listener.close(now).unwrap();
        assert_eq!(meter.decode(message).is_online, Some(false));
        assert_eq!(meter.unavailable.contains(&"power".to_owned()), is_unavailable);
    }
    meter.listener.open(31_000);
    assert!(meter.listener.problem().unwrap().starts_with("no telegram yet"));
    assert_eq!(meter.read(DSMR_5)["gas"], Value::Null, "the old reading is not stored again");
}

#[test]
fn sub_meter_reading_is_stored_once() {
    let mut meter = Meter::new("{}");
    meter.read(E_MUCS);
    let values = meter.read(edited(E_MUCS, "121002S", "121502S"));
    assert_eq!(values["gas"], "577.215 m³");
    assert_eq!(values["water"], Value::Null);
}

#[test]
fn unread_sub_meter_gives_no_zero_and_keeps_its_name() {
    let two_gas_meters = E_MUCS.replace("(007)", "(003)");
    for reading in ["(632525252525W)(00000.000*m3)", "(700101010000W)(00000000)"] {
        let values = Meter::new("{}").read(edited(&two_gas_meters, "(260614121002S)(00577.215*m3)", reading));
        assert_eq!(values["gas"], Value::Null);
        assert_eq!(values["gas_2"], "161.803 m³");
    }
}

#[test]
fn silence_and_noise_end_in_offline_until_the_next_telegram() {
    for (noise, advice) in [("", "sends nothing"), ("xyz", "3 bytes arrived"), ("/x!1\n/", "wrong checksum")] {
        let mut meter = Meter::new("{}");
        meter.listener.receive(DSMR_5.as_bytes(), 5_000);
        meter.listener.receive(noise.as_bytes(), 20_000);
        assert_eq!(meter.listener.deadline(), 35_000);
        assert_eq!(meter.listener.check_timeout(34_999), None);
        let (message, reason) = meter.listener.check_timeout(35_000).unwrap();
        assert_eq!(reason, "no valid telegram for 30 s");
        assert_eq!(meter.decode(message).is_online, Some(false));

        meter.listener.open(36_000);
        assert_eq!(meter.listener.receive(&DSMR_5.as_bytes()[1..], 36_000), [], "no telegram spans connections");
        assert!(meter.listener.problem().unwrap().contains(advice));
        assert_eq!(meter.listener.receive(DSMR_5.as_bytes(), 37_000).pop().unwrap().0, TELEGRAM_TOPIC);
        assert_eq!(meter.listener.problem(), None);
    }
}

#[test]
fn interval_skips_telegrams_and_allows_for_jitter() {
    let mut listener = Meter::new(r#"{"seconds": 10}"#).listener;
    let mut times = vec![0, 1_000, 9_000, 9_980, 20_010, 21_000];
    times.retain(|now| !listener.receive(DSMR_5.as_bytes(), *now).is_empty());
    assert_eq!(times, [0, 9_980, 20_010]);
    assert_eq!(listener.deadline(), 51_000);
}

#[test]
fn invalid_settings_are_named() {
    for (settings, error) in [
        (r#"{"crc": false}"#, "crc: unknown setting"),
        (r#"{"device": " "}"#, "device: must be a name"),
        (r#"{"timeoutSeconds": 0}"#, "timeoutSeconds: must be from 1 to 86400"),
        (r#"{"seconds": 1e9}"#, "seconds: must be from 0 to 86400"),
    ] {
        assert!(MeterSettings::parse(settings).unwrap_err().starts_with(error), "{settings}");
    }
}

/// Xorshift with a fixed seed, so that failures are reproducible.
struct Noise(u64);

impl Noise {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % limit as u64) as usize
    }

    /// Changes something between the `/` and the `!`.
    fn damage(&mut self, telegram: &str) -> Vec<u8> {
        const SYNTAX: &[u8] = b"/!()*.-09\r\n\0\xff";
        let mut bytes = telegram.as_bytes().to_vec();
        let at = 2 + self.below(telegram.find('!').unwrap() - 2);
        match self.below(4) {
            0 => bytes[at] ^= 1 << self.below(8),
            1 => bytes.insert(at, SYNTAX[self.below(SYNTAX.len())]),
            2 => bytes.truncate(at),
            _ => bytes = [&bytes[..self.below(at)], &bytes[at..]].concat(),
        }
        bytes
    }
}

#[test]
fn exactly_the_intact_telegrams_of_a_noisy_stream_are_queued() {
    let mut noise = Noise(0x5EED);
    let mut listener = Meter::new("{}").listener;
    for round in 0..1000 {
        let mut stream = noise.damage(DSMR_5);
        stream.extend((0..noise.below(50)).map(|_| noise.below(256) as u8));
        stream.extend(E_MUCS.bytes());
        let messages = stream.chunks(1 + noise.below(200)).flat_map(|piece| listener.receive(piece, 0));
        let queued: Vec<_> = messages.filter(|(topic, _)| *topic != DISCARDED_TOPIC).collect();
        assert_eq!(queued, [(TELEGRAM_TOPIC, E_MUCS.trim_end().into())], "round {round}");
    }
}

#[test]
fn damaged_telegrams_keep_the_invariants_of_the_fuzzer() {
    let mut noise = Noise(0x5EED);
    for telegram in [DSMR_3, DSMR_5, E_MUCS].repeat(200) {
        fuzz(&noise.damage(telegram));
    }
}
