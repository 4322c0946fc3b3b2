//! CSV files, and what mistakes in the settings get.

use modbus::Modbus;
use modbus_client::testing::{Bench, Random};
use modbus_client::wit::ValueClass;
use modbus_client::{Profile, Table};
use serde_json::{Value, json};

use crate::{assert_contains, poll, register, settings, words_at};

const SPREADSHEETS: [&str; 4] = [
    "name,table,address,type,scale\nVoltage_L1,input,1026,u16,0.1",
    "\u{feff}Meter, rev. 2;;;\r\n;;;\r\nNAME;Register Type;Address;Data type;Factor;Writable;\r\n\
     Voltage L1;Input Registers;0X402;UINT16;0,1;FALSCH;\r\n;;;\r\n",
    "\u{feff}\"Address\",Description,Name,Table,Type,Scale\r# Grid\r\
     0402H,\"a \"\"b\"\",\nc\", Voltage/L1 ,3x,Word,\"0,1\"",
    "\tname\ttable\taddress\ttype\tscale\tunit\n\tVoltage.L1\u{a0}\tFC04\t1.026\tU16\t1,00E-01\t-\n",
];

fn refusal(map: impl Into<Value>) -> String {
    Modbus::configure(&settings(map, json!({}))).unwrap_err()
}

fn warnings(map: &str) -> String {
    let (_, setup) = Modbus::configure(&settings(map, json!({}))).unwrap();
    setup.warnings.into_iter().map(|(_, text)| text).collect()
}

#[test]
fn spreadsheets_give_the_same_value() {
    for map in SPREADSHEETS {
        let mut bench = Bench::new(&settings(map, json!({})));
        bench.set(1, Table::Input, 1026, &[2301]);
        assert_eq!(poll(&mut bench), json!({"Voltage_L1": 230.1}), "{map}");
        assert_eq!(warnings(map), "");
    }
}

#[test]
fn bad_row_is_refused_with_its_number_and_probable_meaning() {
    for (row, reason) in [
        ("b;input;11;u16", "overlaps `a` (maps.m: row 3), which takes input 10 to 11; did you mean the address 12"),
        ("b;input;10;f32", "or another table?"),
        ("a;input;12;u16", "`a` is already used (maps.m: row 3); choose another, such as a_2"),
        ("b;;40001;u16", "40001 means the table holding and the address 0"),
        ("b;input;300053;u16", "from 0 to 65535. In many manuals, 300053 means the table input and the address 52"),
        ("b;input;-1;u16", "must be from 0 to 65535"),
        ("b;input;65535;f32", "the last possible start is 65534"),
        ("b;input;1E2;u16", "if it is hexadecimal, write 0x1E2"),
        ("b;input;0034;u16", "write 34 or 0x34"),
        ("b;input;12.5;u16", "is not a whole number"),
        ("b;4;12;u16", "table: `4` must be holding"),
        ("b;input;12;int", "type: `int` must be u16"),
        ("b;input;12", "type: missing"),
        ("b;input;12;u16;1.000", "can mean 1 or 1000"),
        ("b;input;12;u16;10%", "is not a number"),
        ("b;input;12;u16;0", "not a power of ten"),
        ("b;input;12;u16;1;5", "more cells than the header"),
        ("online;coil;1", "is reserved"),
        ("\"b;coil;1", "not closed"),
        (&"b;".repeat(257), "more than 256 columns"),
    ] {
        let error = refusal(format!("\"Two\nlines\"\r\nname;table;address;type;scale\r\na;input;10;f32\r\n\r\n{row}"));
        assert!(error.starts_with("maps.m: row 5: "), "{error}");
        assert_contains(&error, reason);
    }
    assert_contains(&refusal("sdm.csv"), "no row has the titles `name` and `address`");
    assert_contains(&refusal("name,address,scale,factor"), "row 1: two columns give the scale");
    assert_contains(&refusal("name,table,address\na;coil;1"), "has no registers");
    assert_contains(&refusal("name,table,address,bit\na,input,1,2\nb,input,1,2"), "another bit");
}

#[test]
fn contradictory_fields_are_refused() {
    let codes = |count| (0..count).map(|code| format!("{code}=c{code}")).collect::<Vec<_>>();
    for (fields, reason) in [
        (json!({"typ": "u16"}), "`typ` is unknown; the fields are name,"),
        (json!({"name": "n".repeat(129)}), "more than 128 bytes"),
        (json!({"unit": 1}), "must be a unit of measurement"),
        (json!({"unit": "u".repeat(33)}), "up to 32 bytes"),
        (json!({"type": "u16", "table": "input", "writable": true}), "read-only; did you mean holding?"),
        (json!({"type": "u16", "table": "coil"}), "must be bool"),
        (json!({"type": "u16", "length": 2}), "this type has 1"),
        (json!({"type": "u16", "byte": "low"}), "needs the type u8"),
        (json!({"type": "u16", "missing": 65536}), "does not fit in 16 bits"),
        (json!({"type": "u16", "missing": vec![1; 9]}), "more than 8 markers"),
        (json!({"type": "u64", "missing": "1.84467E+19"}), "with all its digits"),
        (json!({"type": "u16", "min": 2, "max": 1}), "is above max"),
        (json!({"type": "u32", "scaleRegister": 1}), "part of the value itself"),
        (json!({"type": "u8"}), "byte: missing"),
        (json!({"type": "string"}), "length: missing"),
        (json!({"type": "string", "length": 124, "writable": true}), "up to 123 registers"),
        (json!({"type": "u16", "mask": "0x0f0f"}), "must be adjacent bits"),
        (json!({"type": "u16", "mask": 0}), "must be adjacent bits"),
        (json!({"type": "u16", "mask": "0030"}), "write 30 or 0x30"),
        (json!({"type": "u32", "mask": 3}), "needs the type u16 or i16"),
        (json!({"type": "u16", "mask": 3, "choices": "4=a"}), "does not fit in 2 bits"),
        (json!({"type": "u16", "choices": "0=a, 1=b"}), "such as 0=off|1=eco"),
        (json!({"type": "u16", "choices": "1=a|0x1=b"}), "has the code 1 twice"),
        (json!({"type": "u16", "choices": {"1": "n".repeat(129)}}), "1 to 128 bytes"),
        (json!({"type": "u16", "choices": codes(257)}), "more than 256 codes"),
        (json!({"type": "u16", "choices": codes(65), "writable": true}), "at most 64"),
        (json!({"type": "u16", "choices": "0=a|1=a", "writable": true}), "`a` has two codes"),
        (json!({"type": "u16", "choices": "0=a", "writable": true, "max": 1}), "leave out min and max"),
        (json!({"type": "u16", "choices": "0=a", "scale": 2}), "codes have no scale"),
        (json!({"type": "f32", "choices": "0=a"}), "needs an integer type"),
        (json!({"type": "raw", "length": 51}), "from 1 to 50"),
        (json!({"type": "raw", "length": 2, "choices": "0 100=a"}), "2 groups of four"),
        (json!({"type": "u16", "validMin": 2, "validMax": 1}), "is above validMax"),
        (json!({"type": "u16", "highAddress": 2}), "needs the type u32"),
        (json!({"type": "u32", "highAddress": 125}), "1 to 124 away"),
        (json!({"type": "u32", "highAddress": 2, "writable": true}), "can only be read"),
        (json!({"type": "u32", "block": "0..0"}), "include the value"),
        (json!({"type": "u16", "block": "0..123"}), "more than the 123"),
        (json!({"type": "u16", "writeOnly": true}), "add `writable`"),
        (json!({"type": "u16", "writable": true, "writeOnly": true, "absolute": true}), "only one of"),
        (json!({"type": "u16", "writable": true, "selfClearing": true, "absolute": true}), "only one of"),
        (json!({"bit": 1, "writable": true, "writeOnly": true}), "needs to read the rest"),
        (json!({"bit": 16}), "from 0 to 15"),
        (json!({"bit": 1, "scale": 2}), "only numbers"),
    ] {
        let error = refusal([register(fields)]);
        assert!(error.starts_with("maps.m[0]: "), "{error}");
        assert_contains(&error, reason);
    }
}

#[test]
fn unknown_columns_are_refused_together() {
    let error = refusal("name;table;address;Datentyp;Faktor;倍率\na;input;1;f32;0,001;1");
    assert_contains(&error, "row 1: unknown columns: `Datentyp`, `Faktor`, `倍率`; start a title with #");
}

#[test]
fn doubtful_maps_get_warnings() {
    assert_contains(&warnings(&words_at([1, 40001])), "row 3: address: 40001 is sent as it is");
    assert_eq!(warnings(&(words_at([30001]) + "a,holding,0x9c41,u16\nb,holding,40002,u16")), "");
    assert_eq!(warnings("name,table,address,#Gain,#scale,#mask,# Block,Remarks\na,coil,1,10,x,y,z"), "");
    assert_contains(&warnings(&(words_at([1]) + "Battery,,,")), "row 3: ignored");
}

#[test]
fn bad_units_and_exceeded_limits_are_refused() {
    let unit = |id: u16, device: &str| json!({"id": id, "device": device, "map": "m"});
    let many = |count| (0..count).map(|index| unit(1, &format!("d{index}"))).collect::<Vec<_>>();
    let configure =
        |count, units| Modbus::configure(&json!({"maps": {"m": words_at(0..count)}, "units": units}).to_string());
    for (count, units, reason) in [
        (1, vec![unit(256, "a")], "units[0]: id: must be a whole number from 0 to 255"),
        (1, vec![json!({"id": 1})], "units[0]: device: missing"),
        (1, vec![json!({"id": 1, "device": "a", "map": "n"})], "`n` is not in the setting `maps`, which has `m`"),
        (1, vec![json!({"id": 1, "device": "a", "seconds": 0})], "seconds: must be from 0.01"),
        (1, vec![unit(1, "a"), unit(2, "a")], "units[1]: device: `a` is already unit 1"),
        (1, vec![unit(1, "a"), unit(1, "a")], "has several entries, which conflict"),
        (1, many(1001), "up to 1000 units"),
        (2001, many(1), "more than 2000 registers"),
        (2000, many(51), "units[50]: the units of an input have at most 100000 registers"),
        (12_001, many(0), "row 12002: an input defines at most 12000 registers"),
    ] {
        assert_contains(&configure(count, units).unwrap_err(), reason);
    }
    assert_eq!(configure(100, many(1000)).unwrap().1.targets.len(), 1000);
    assert_contains(&refusal(words_at(0..65).replace("u16", "u16,,yes")), "more than 64 writable");
}

#[test]
fn built_in_maps_read_the_meters_whatever_the_default_order() {
    let single = [(0, 0), (6, 6), (12, 12), (18, 18), (24, 24), (30, 30), (70, 78)];
    let three =
        [(0, 34), (42, 42), (48, 48), (52, 52), (56, 56), (60, 62), (70, 78), (200, 206), (224, 224), (346, 356)];
    for (map, power, runs) in [("sdm120", 12, &single[..]), ("SDM230", 12, &single), ("sdm630", 52, &three)] {
        let settings = json!({"order": "cdab", "units": [{"id": 1, "device": "meter", "map": map}]});
        let mut bench = Bench::new(&settings.to_string());
        for address in (0..400).step_by(2) {
            let bits = f32::from(address).to_bits();
            bench.set(1, Table::Input, address, &[(bits >> 16) as u16, bits as u16]);
        }
        let values = poll(&mut bench);
        assert_eq!([&values["power"], &values["energy_export"]], [power, 74]);
        assert_eq!(bench.classes["energy_export"], ValueClass::Counter);
        let mut addresses: Vec<_> = values.as_object().unwrap().values().filter_map(Value::as_u64).collect();
        addresses.sort_unstable();
        assert_eq!(addresses, Vec::from_iter(runs.iter().flat_map(|&(first, last)| (first..=last).step_by(2))));
        // The meters refuse an odd number of registers, and more than 80.
        assert!(bench.requests.iter().all(|(_, _, pdu)| pdu[4] % 2 == 0 && pdu[4] <= 80));
    }
}

#[test]
fn own_map_wins_over_a_built_in_one() {
    let mut bench = Bench::new(&settings(words_at([0]), json!({})).replace(r#""m""#, r#""sdm630""#));
    bench.set(1, Table::Holding, 0, &[7]);
    assert_eq!(poll(&mut bench), json!({"r0": 7}));
}

#[test]
fn damaged_files_never_panic() {
    let mut random = Random::new(1);
    let alphabet: Vec<char> = "\",;\t\r\n.-019xEh#|é ".chars().collect();
    for _ in 0..3000 {
        let mut text: Vec<char> = SPREADSHEETS[random.below(SPREADSHEETS.len())].chars().collect();
        for _ in 0..=random.below(3) {
            let position = random.below(text.len());
            text[position] = alphabet[random.below(alphabet.len())];
        }
        if let Err(error) = Modbus::configure(&settings(String::from_iter(text), json!({}))) {
            assert!(error.starts_with("maps.m: "), "{error}");
        }
    }
}
