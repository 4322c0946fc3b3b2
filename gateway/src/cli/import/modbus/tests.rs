//! Small files in each format, and the limits.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;

use super::{formats, site_file};

/// Converts the first file, and returns the maps and the report.
fn convert_files(files: &[(&str, &str)], variant: Option<u8>) -> Result<(Vec<String>, String), String> {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let conversion =
        formats::convert(&folder.path().join(files[0].0), variant).map_err(|error| format!("{error:#}"))?;
    let report = conversion.report().join("\n");
    let units = conversion.finish().into_iter().flat_map(|connection| connection.units);
    Ok((units.map(|(_, map)| map.to_csv()).collect(), report))
}

fn convert(text: &str) -> Result<(Vec<String>, String), String> {
    convert_files(&[("a.yaml", text)], None)
}

#[track_caller]
fn assert_rows(text: &str, expected: &str) {
    let (maps, report) = convert(text).unwrap();
    let rows: Vec<_> = maps.iter().flat_map(|map| map.lines().skip(1)).collect();
    assert_eq!(rows.join(" "), expected, "{text}\n{report}");
}

fn entity(platform: &str, fields: &str) -> String {
    format!("modbus:\n- {platform}:\n  - {{name: X, address: 7, {fields}}}")
}

fn item(fields: &str) -> String {
    format!("parameters:\n- items:\n  - {{name: X, rule: 1, registers: [7], {fields}}}")
}

fn listed_field(fields: &str) -> String {
    format!("[[inputs.modbus]]\ninput_registers = [{{name = 'X', {fields}}}]")
}

#[test]
fn home_assistant_entities_keep_their_meaning() {
    for (fields, expected) in [
        ("", "x,holding,7,i16,abcd"),
        ("name: Ku\u{308}che", "ku\u{308}che,holding,7,i16,abcd"),
        ("data_type: float32, nan_value: 0xff", "x,holding,7,f32,abcd,255|-255|0xff"),
        ("name: Time, address: 40001", "device_time,holding,0x9c41,i16,abcd"),
        ("data_type: uint32, swap: word, scale: .1, offset: -4", "x,holding,7,u32,cdab,0.1,-4"),
        ("data_type: custom, structure: <f, swap: word", "x,holding,7,f32,badc"),
        ("data_type: string, count: 5, scale: 2, input_type: input", "x,input,7,string,5,abcd"),
        ("unit_of_measurement: 'a,b', state_class: total_increasing", "x,holding,7,i16,abcd,\"a,b\",counter"),
        ("unit_of_measurement: =A1, nan_value: 0x7FFF", "x,holding,7,i16,abcd,32767|-32767"),
        ("data_type: int32, virtual_count: 1", "x,holding,7,i32,abcd x_1,holding,9,i32,abcd"),
    ] {
        assert_rows(&entity("sensors", fields), expected);
    }
    assert_rows(&entity("binary_sensors", ""), "x,coil,7,bool,abcd");
    assert_rows(&entity("binary_sensors", "input_type: input"), "x,input,7,bool,abcd,0");
    assert_rows(&entity("switches", "command_on: 5, verify: {address: 8}"), "x,holding,8,u16,abcd,0=off|5=on");
}

#[test]
fn number_with_only_one_reading_is_converted() {
    for (address, expected) in [("079", 79), ("0080", 80), ("09", 9), ("007", 7), ("00", 0), ("0o17", 15)] {
        assert_rows(&entity("sensors", &format!("address: {address}")), &format!("x,holding,{expected},i16,abcd"));
    }
    assert_rows(&entity("sensors", "scale: 08, offset: -0x10"), "x,holding,7,i16,abcd,8,-16");
    assert_rows(&entity("sensors", "scale: 010.5, offset: -019"), "x,holding,7,i16,abcd,10.5,-19");
    assert_rows(&item("rule: 3, registers: [079, 080]"), "x,holding,79,u32,cdab");
    let one_unit = entity("sensors", "slave: 09") + "\n  - {name: Y, address: 8, slave: 9}";
    assert_eq!(convert(&one_unit).unwrap().0.len(), 1);
}

#[test]
fn includes_packages_and_anchors_give_a_map_for_each_unit() {
    let main = "automation: !include absent.yaml\nmodbus: !include hubs/all.yaml\n\
        homeassistant:\n  packages: !include_dir_named packages";
    let sensors =
        "- &a {name: A, address: 1, scale: 2, slave: !secret id}\n- {address: 2, <<: *a}\n- {<<: *a, slave: 0x2}";
    let files = [
        ("configuration.yaml", main),
        ("hubs/all.yaml", "- name: roof\n  host: !secret host\n  sensors: !include_dir_merge_list sensors"),
        ("hubs/sensors/more/one.yaml", sensors),
        ("packages/pump.yaml", &entity("sensors", "slave: 2")),
        ("packages/secrets.yaml", "[never read"),
    ];
    let (maps, report) = convert_files(&files, None).unwrap();
    assert_eq!(maps[0], "name,table,address,type,order,scale\na,holding,1,i16,abcd,2\na_2,holding,2,i16,abcd,2\n");
    let units: Vec<_> = report.lines().map(|line| line.split_once(':').unwrap().0).collect();
    assert_eq!(units, ["roof, unit !secret id", "roof, unit 2", "modbus, unit 2"]);
}

#[test]
fn solarman_items_keep_their_meaning() {
    for (fields, expected) in [
        ("rule: 2, offset: 1000, scale: 0.1", "x,holding,7,i16,abcd,0.1,-100"),
        ("rule: 3, registers: [7, 8], code: {read: 4}", "x,input,7,u32,cdab"),
        ("rule: 4, registers: [8, 7], inverted: true", "x,holding,7,i32,abcd,-1"),
        ("rule: 3, registers: [80, 78]", "x,holding,80,78,u32,abcd"),
        ("mask: 0xF0", "x,holding,7,u16,abcd,0x00f0,16"),
        ("mask: 0xF0, divide: 16", "x,holding,7,u16,abcd,0x00f0"),
        (
            "mask: 12, lookup: [{key: [0, 1], value: a|b}, {bit: 3, value: On}]",
            "x,holding,7,u16,abcd,0x000c,0=a/b|2=On",
        ),
        ("platform: switch, value: {on: 2}", "x,holding,7,u16,abcd,0=off|2=on"),
        ("platform: switch, value: {bit: 4}", "x,holding,7,bool,abcd,4"),
        ("scale: 0.1, range: {min: 3, max: 900}, validation: {max: 50}", "x,holding,7,u16,abcd,0.1,0.3,50"),
    ] {
        assert_rows(&item(fields), expected);
    }
    assert_rows(&(item("") + "\nrequests: [{start: 0, end: 7, mb_functioncode: 0x04}]"), "x,input,7,u16,abcd");
    assert_rows(&(item("") + "\n  code: 4"), "x,input,7,u16,abcd");
    assert_rows(&(item("") + "\ndefault: {code: 4}\nrequests: [{start: 0, end: 6, code: 3}]"), "x,input,7,u16,abcd");
    assert_rows(&(item("rule: 6") + "\n  - {name: Y, rule: 1, registers: [7]}"), "y,holding,7,u16,abcd");
    let (maps, _) = convert_files(&[("a.yaml", &item("scale: [1, 10], registers: [[1], [2]]"))], Some(1)).unwrap();
    assert!(maps[0].ends_with("x,holding,2,u16,abcd,10\n"), "{maps:?}");
}

#[test]
fn telegraf_fields_keep_their_meaning_in_all_styles() {
    let fixed = listed_field("address = [7, 8], data_type = 'FIXED', byte_order = 'CDAB', scale = 0.1");
    assert_rows(&fixed, "x,input,7,i32,cdab,0.1");
    let styles = "[[inputs.modbus]]
        configuration_type = 'request'
        controller = 'tcp://${HOST}'
        [[inputs.modbus.request]]
        slave_id = ${UNIT}
        byte_order = 'LSW-LE'
        fields = [{name = 'a', address = 1, type = 'INT8H', scale = 0.0}, {address = 2, omit = true}]
        [[inputs.modbus]]
        configuration_type = 'metric'
        [[inputs.modbus.metric]]
        measurement = 'pump'
        fields = [{name = 'b', register = 'input', address = 1, type = 'FLOAT32'}]
        [[inputs.modbus.metric]]
        tags = {room = 'attic'}
        fields = [{name = 'b', register = 'coil', address = 1}]";
    assert_rows(styles, "a,holding,1,i16,badc,0xff00 pump_b,input,1,f32,abcd attic_b,coil,1,bool,abcd");
}

#[test]
fn what_could_give_a_wrong_number_is_left_out_with_its_reason() {
    for (text, reason) in [
        (entity("sensors", "scael: 10"), "`scael` is not supported"),
        (entity("sensors", "scale: ~"), "`scale` is empty"),
        (entity("sensors", "input_type: ~"), "`input_type` is missing"),
        (entity("sensors", "min_value: 0"), "`min_value` is not supported"),
        (entity("sensors", "scale: !secret ratio"), "`scale: !secret ratio` is not a number"),
        (entity("sensors", "scale: '0,1'"), "is not a number"),
        (entity("sensors", "address: 070"), "`address: 070` can be decimal or octal; write 70 or 56"),
        (entity("sensors", "offset: -010"), "write -10 or -8"),
        (entity("sensors", "slave: 010"), "`slave: 010` can be decimal or octal"),
        (entity("sensors", "address: 65535, data_type: int32"), "ends beyond"),
        (entity("sensors", "data_type: float16"), "`data_type: float16`"),
        (entity("sensors", "data_type: custom, structure: '>2h'"), "`structure: >2h`"),
        (entity("sensors", "count: 2"), "does not fit"),
        (entity("sensors", "virtual_count: 2000"), "out of range"),
        (entity("switches", ""), "no state to read"),
        (entity("climates", ""), "by hand"),
        (item("scale: [1, 10]"), "--variant"),
        (item("sensors: []"), "computed from others"),
        (item("platform: switch, value: {on: 0}"), "the same code"),
        (item("mask: 0"), "the mask is 0"),
        (item("divide: 0"), "divides by 0"),
        (item("mask: 5"), "not adjacent"),
        (item("divide: 10"), "drops the remainder"),
        (item("registers: [1, 2, 3]"), "cannot have 3 registers"),
        (item("registers: [0, 125]"), "too far apart"),
        (item(&format!("lookup: [{{value: a, key: {:?}}}]", Vec::from_iter(0..257))), "more than 256 codes"),
        (item("") + "\nrequests: [{start: 0, end: 6, code: 4}]", "which function"),
        (listed_field("address = [1, 2], data_type = 'FLOAT32'"), "Telegraf's version"),
        (listed_field("address = [2, 1], data_type = 'INT32'"), "not consecutive"),
        (listed_field("address = [1], data_type = 'INT32'"), "does not fit"),
    ] {
        let (maps, report) = convert(&text).unwrap();
        assert!(
            maps.is_empty() && report.contains(reason) && report.lines().any(|line| line.trim() == "X"),
            "{text}\n{report}"
        );
    }
    for (count, reason) in [(1, "`X 1` already reads"), (1999, "at most 2000 registers")] {
        let text = entity("sensors", &format!("virtual_count: {count}")) + "\n  - {name: Y, address: 8}";
        assert!(convert(&text).unwrap().1.contains(reason), "{reason}");
    }
}

#[test]
fn doubtful_entries_get_notes() {
    let text = entity("sensors", "address: 8, slave: 300, unit_of_measurement: !secret unit");
    let (_, report) = convert(&text).unwrap();
    for note in ["`address` twice", "from 0 to 255", "unit of measurement"] {
        assert!(report.contains(note), "{report}");
    }
    assert!(convert_files(&[("a.yaml", &text)], Some(0)).unwrap_err().contains("only for Solarman"));
}

#[test]
fn suggested_site_file_has_the_connection() {
    let hub = |fields| format!("modbus: {{{fields}, sensors: [address: 1]}}");
    let serial = "type: serial, port: /dev/a, baudrate: 2400, bytesize: 8, stopbits: 2, parity: E";
    let telegraf = listed_field("address = [1], data_type = 'INT16'") + "\ncontroller = 'tcp://a:1'";
    for (text, connect, is_rtu) in [
        (hub("type: rtuovertcp, host: a, port: 1"), "tcp://a:1", true),
        (hub("type: tcp, host: !secret a, port: 1"), "tcp://HOST:PORT", false),
        (hub(serial), "serial:///dev/a?baud=2400&parity=even&dataBits=8&stopBits=2", false),
        (telegraf, "tcp://a:1", false),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        let lines = site_file::lines(&formats::convert(file.path(), None).unwrap().finish(), "maps".as_ref());
        let site: serde_json::Value = toml::from_str(&lines.join("\n")).unwrap();
        let input = &site["inputs"]["modbus"];
        assert_eq!(input["connect"], connect);
        assert_eq!(input["driver"]["settings"]["framing"] == "rtu", is_rtu);
    }
}

#[test]
fn bad_and_oversized_files_are_refused() {
    let aliases = |first: &str, next: &str| format!("- &a {first}\n{}", format!("- &b {next}\n- &a [*b]\n").repeat(20));
    let units: String = (0..1001).map(|id| format!("\n  - slave: {id}")).collect();
    for (text, reason) in [
        (String::new(), "found neither"),
        ("modbus: [".to_owned(), "the YAML is invalid"),
        ("a: 1\n---\nb: 2".to_owned(), "several YAML documents"),
        ("modbus: !include absent.yaml".to_owned(), "absent.yaml"),
        ("modbus: !include .".to_owned(), "not a regular file"),
        ("modbus: !include a.yaml".to_owned(), "include itself"),
        ("&a [*a]".to_owned(), "contains it"),
        ("- ".repeat(1000), "32 levels deep"),
        (aliases("x", "[*a]"), "32 levels deep"),
        (aliases(&"x".repeat(1000), "[*a, *a, *a, *a]"), "more than 32 MiB"),
        ("#".repeat((1 << 20) + 1), "larger than 1 MiB"),
        (entity("sensors", "") + &units, "more than 1000 units"),
        (format!("modbus: {{covers: {:?}}}", [0; 12_001]), "more than 12000 values"),
        (format!("parameters: []\nrequests: {:?}", [0; 257]), "more than 256 requests"),
        ("[[inputs.cpu]]".to_owned(), "no [[inputs.modbus]]"),
        (format!("[[inputs.modbus]]\na = {}", "[".repeat(10_000)), "line 2 is invalid TOML"),
    ] {
        let error = convert(&text).unwrap_err();
        assert!(error.contains(reason), "{reason}: {error}");
    }
    let cycle = convert_files(&[("a.yaml", "modbus: !include b.yaml"), ("b.yaml", "!include b.yaml")], None);
    assert!(cycle.unwrap_err().contains("more than 1000 files"));
}
