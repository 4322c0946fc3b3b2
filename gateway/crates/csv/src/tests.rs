#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::{Value, json};
use tidegate_base::time::time_zones;
use tidegate_base::time::timestamps::format_ms;

use super::*;

/// Reads all series of a file from Berlin. Each sample becomes its time in UTC, its series, its value and its unit.
fn read_with(text: &str, options: &Value) -> Result<(Vec<String>, Vec<String>), String> {
    read_some(text, options, |_| true)
}

fn read_some(text: &str, options: &Value, is_read: fn(&Series) -> bool) -> Result<(Vec<String>, Vec<String>), String> {
    let options = serde_json::from_value(options.clone()).unwrap();
    let file = CsvFile::open(text, &options, &|name| name.contains('/'))?;
    let selected = Vec::from_iter((0..file.series().len()).filter(|index| is_read(&file.series()[*index])));
    let zone = time_zones::find("Europe/Berlin").unwrap();
    let table = file.read(&Selection {
        series: &selected,
        default_zone: &zone,
        max_samples: 20,
        limit_origin: "test",
        keeps_unavailable: false,
    })?;
    let describe = |Sample { time_ms, series, value }: &Sample| {
        let time = format_ms(*time_ms);
        let name = &file.series()[selected[*series]].name;
        format!("{} {name}: {}{}", &time[..16], json!(value), table.formats[*series].unit)
    };
    Ok((table.samples.iter().map(describe).collect(), table.warnings))
}

fn samples(text: &str) -> Vec<String> {
    let (samples, warnings) = read_with(text, &json!({})).unwrap_or_else(|error| panic!("{error}\n{text}"));
    assert_eq!(warnings, [""; 0], "{text}");
    samples
}

/// The samples without their times.
fn values(text: &str) -> Vec<String> {
    samples(text).iter().map(|sample| sample[17..].to_owned()).collect()
}

fn assert_refused(text: &str, reason: &str) {
    let error = read_with(text, &json!({})).expect_err(text);
    assert!(error.contains(reason), "{error}\n{text}");
}

/// A file with these cells in a column `v`, a day apart.
fn column(separator: char, cells: &[&str]) -> String {
    let rows = cells.iter().zip(10..).map(|(cell, day)| format!("\n2026-12-{day}{separator}\"{cell}\""));
    format!("time{separator}v{}", rows.collect::<String>())
}

fn proposals(text: &str) -> Vec<String> {
    let options = CsvOptions::default();
    let file = CsvFile::open(text, &options, &|_| false).unwrap();
    file.series()
        .iter()
        .filter_map(|series| series.proposal(None))
        .map(|(device, value)| format!("{device}/{value}"))
        .collect()
}

#[test]
fn home_assistant_has_a_series_for_each_entity_and_attribute() {
    let text = "entity_id,state,last_changed,current_temperature,hvac_action
sensor.hall_temperature,18.5,2026-12-05T12:00:00.000Z
sensor.hall_temperature,unavailable,2026-12-05T12:10:00.000Z
sensor.hall_temperature,unknown,2026-12-05T12:20:00.000Z
climate.bath,heat,2026-12-05T12:05:00.000Z,21.125,idle";
    let expected = [
        "sensor.hall_temperature: 18.5",
        "climate.bath: \"heat\"",
        "climate.bath current_temperature: 21.125",
        "climate.bath hvac_action: \"idle\"",
    ];
    assert_eq!(values(text), expected);
    assert_eq!(proposals(text), ["hall/temperature", "bath/value", "bath/current_temperature", "bath/hvac_action"]);
}

#[test]
fn texts_that_take_turns_tell_sensors_apart() {
    let text = "time,Messstelle,t\n2026-12-01,hall,20\n2026-12-02,cellar,8\n2026-12-03,hall,21";
    assert_eq!(values(text), ["hall t: 20", "cellar t: 8", "hall t: 21"]);
}

#[test]
fn a_file_that_is_cut_off_within_a_row_is_refused() {
    let text = "time,a,b\n2026-12-01,4200,2\n2026-12-02,42";
    assert_refused(text, "line 3: is incomplete");
    assert_eq!(values(&format!("{text}\n")), ["a: 4200", "b: 2", "a: 42"]);
}

#[test]
fn influxdb_1_has_a_series_for_each_set_of_tags() {
    let expected = ["air hall t: 18.5", "air bath t: 21"];
    for text in [
        "name,tags,time,t\nair,device=hall,1796472000000000000,18.5\nair,device=bath,1796472060000000000,21",
        "name,tags,time,t\nair,device=hall,1796472000,18.5\nname,tags,time,t\nair,device=bath,1796472060,21",
        // Without GROUP BY, a tag is a column like a field.
        "name,time,raum,t\nair,2026-12-05T12:00:00Z,hall,18.5\nair,2026-12-05T12:01:00Z,bath,21",
        "name,time,raum,t\nair,1796472000,hall,18.5\n\nname,time,empty,t,raum\nair,1796472060,,21,bath",
    ] {
        assert_eq!(values(text), expected);
        assert_eq!(proposals(text), ["hall/t", "bath/t"]);
    }
    let from_home_assistant = "name,tags,time,value\n°C,\"domain=sensor,entity_id=big\\ hall_t\",1796472000,18.5";
    assert_eq!(values(from_home_assistant), ["°C sensor big hall_t: 18.5°C"]);
    assert_eq!(proposals(from_home_assistant), ["big hall/t"]);
}

#[test]
fn influxdb_2_has_several_tables_with_or_without_annotations() {
    let annotated = "#group,false,false,true,false,false,true,true,true
#datatype,string,long,dateTime:RFC3339,dateTime:RFC3339,double,string,string,string
#default,_result,,,,,,,
,result,table,_start,_time,_value,_field,_measurement,unit_no
,,0,2026-01-01T00:00:00Z,2026-12-05T12:00:00Z,18.5,t,air,1
,,1,2026-01-01T00:00:00Z,2026-12-05T12:01:00Z,55,rh,air,1

#group,false,false,false,false,true,true,true
#datatype,string,long,dateTime:RFC3339,boolean,string,string,string
#default,last,,,,,,
,result,table,_time,_value,_field,_measurement,unit_no
,,0,2026-12-05T12:02:00Z,true,t,air,2";
    assert_eq!(values(annotated), ["air 1 t: 18.5", "air 1 rh: 55", "air last 2 t: true"]);
    assert_eq!(proposals(annotated), ["1/t", "1/rh", "2/t"]);
    let plain = Vec::from_iter(annotated.lines().filter(|line| !line.starts_with('#'))).join("\r\n");
    assert_eq!(values(&plain), ["air 1 t: 18.5", "air 1 rh: 55", "air 2 t: true"]);
}

#[test]
fn grafana_scales_the_unit_of_each_cell() {
    let text = "sep=,\r\n\"Time\",\"power {topic=\"\"a/plug\"\"}\",\"mean\",\"mean\"\r
2026-12-05 12:00:00,950 W,18.5 °C,55%\r\n2026-12-05 12:01:00,1.005 kW,,undefined\r\n";
    let power = "power {topic=\"a/plug\"}";
    assert_eq!(values(text), [&format!("{power}: 950W"), "mean: 18.5°C", "mean #3: 55%", &format!("{power}: 1005W")]);
    assert_eq!(proposals(text), ["a/plug/power"]);
    assert_eq!(values("Series;Time;Value\nhall;1796472000;1.5\nbath;1796472001;2"), ["hall: 1.5", "bath: 2"]);

    let (samples, _) = read_with(&column(',', &["950 W", "2"]), &json!({"units": {"v": "kW"}})).unwrap();
    assert!(samples[0].ends_with("0.95kW") && samples[1].ends_with(" 2kW"), "{samples:?}");
    assert_refused(&column(',', &["950", "1.2 kW"]), "line 2: '950' has no unit");
    assert_refused(&column(',', &["20 °C", "70%"]), "line 3: v is in °C, but '70%' is in %");
    let (_, warnings) = read_with(&column(',', &["950", "1.2 K"]), &json!({})).unwrap();
    assert!(warnings[0].starts_with("line 3: '1.2 K' in v is read as text"), "{warnings:?}");
    assert_eq!(read_with(&column(',', &["1.2 K"]), &json!({"units": {"v": "K"}})).unwrap().1, [""; 0]);
}

#[test]
fn units_are_read_from_the_header_a_row_or_a_column() {
    let shelly = "Date/time UTC,Active energy Wh (1),Min V,Phase A\n2026-12-05 12:00,2.10,232.0,1";
    let expected = ["Active energy Wh (1): 2.1Wh", "Min V: 232V", "Phase A: 1"];
    assert_eq!(samples(shelly), expected.map(|sample| format!("2026-12-05T12:00 {sample}")));
    assert_eq!(values("Site,Home\nFrom,2026-12-05\n\nMoment,a,b\n,[kW],°C\n2026-12-05,1,2"), ["a: 1kW", "b: 2°C"]);
    assert_eq!(values("time,ENERGY WH (1)\n2026-12-05,1"), ["ENERGY WH (1): 1Wh"]);
    let long = "time,device,name,value,unit\n2026-12-05,plug,power,1.5,kW\n2026-12-06,plug,power,900,W";
    assert_eq!(values(long), ["plug power: 1500W", "plug power: 900W"]);
}

#[test]
fn a_column_of_texts_separates_sensors_or_is_refused() {
    assert_eq!(values("time,raum,wert\n2026-12-05,hall,1\n2026-12-06,bath,2"), ["hall: 1", "bath: 2"]);
    assert_eq!(values("time,raum,t\n2026-12-05,hall,1\n2026-12-05,bath,2"), ["hall t: 1", "bath t: 2"]);
    let unclear = "time,raum,t\n2026-12-05,hall,1\n2026-12-06,bath,2";
    let read_numbers = |text: &str| read_some(text, &json!({}), |series| series.number_count() > 0);
    let error = read_numbers(unclear).unwrap_err();
    assert_eq!(error, "'raum' may tell sensors apart; add --group-by 'raum' if so, or --group-by '' if not");
    let error = read_numbers("time,device,raum,t\n2026-12-05,pi,hall,1\n2026-12-06,pi,bath,2").unwrap_err();
    assert!(error.ends_with("add --group-by 'device,raum' if so, or --group-by 'device' if not"), "{error}");
    assert_eq!(values(unclear)[..2], ["raum: \"hall\"", "t: 1"]);
    let error = read_numbers(&unclear.replace(",t\n", ",hall/t\n")).unwrap_err();
    assert!(error.starts_with("'raum' may tell sensors apart"), "{error}");
    let (grouped, warnings) = read_with(unclear, &json!({"groupBy": ["Raum"]})).unwrap();
    assert!(grouped[1].ends_with("bath t: 2") && warnings.is_empty(), "{grouped:?}");
    let (joined, _) = read_with("time,host,t\n2026-12-05,pi,1", &json!({"groupBy": [""]})).unwrap();
    assert!(joined[1].ends_with(":00 t: 1"), "{joined:?}");
}

#[test]
fn dates_are_read_in_the_common_locales() {
    for time in [
        "13/12/2026 18:30",
        "12/13/2026 6:30 PM",
        "12/13/26 6:30:00\u{202f}pm",
        "13-12-2026 18:30",
        "13.12.26 18:30",
        "13.12.2026 18.30",
        "13. 12. 2026, 18:30:00,000",
        "13 Dec 2026 18:30:00",
        "13-Dez-26 18:30",
        "13 déc. 2026 18:30",
        "Sunday, December 13, 2026 6:30 p.m.",
        "2026/12/13 18:30",
        "2026年12月13日 18:30",
        "2026-12-13 17:30:00 +0000 UTC",
        "2026-12-13T12:30-05:00[America/New_York]",
        "20261213T173000Z",
        "1797183000,5",
    ] {
        assert_eq!(samples(&format!("Zeit;v\n{time};1")), ["2026-12-13T17:30 v: 1"], "{time}");
    }
    for text in [
        "Datum;Uhrzeit;v\n2026-12-13;18:30;1",
        "v;Time;Date\n1;6:30 PM;12/13/2026 00:00",
        "Päivä;Klo;v\n13.12.2026;18:30;1",
        "Datum/Uhrzeit;v\n13.12.2026 18:30;1",
        "Time (UTC+2);v\n2026-12-13 19:30;1",
    ] {
        assert_eq!(samples(text), ["2026-12-13T17:30 v: 1"]);
    }
    assert_eq!(samples("time,v\n2026-12-13 12:05 AM,1"), ["2026-12-12T23:05 v: 1"]);
    assert_eq!(samples("date,time,v\n2026-12-13,24:00,1"), ["2026-12-13T23:00 v: 1"]);
}

#[test]
fn the_rest_of_the_file_settles_the_order_of_a_date() {
    for (later, first) in [
        ("13/12/2026 12:00", "2026-12-05"),
        ("05/13/2026 12:00", "2026-05-12"),
        ("06/12/2026 01:00", "2026-12-05"),
        ("05/13/2026 01:00", "2026-05-12"),
    ] {
        let samples = samples(&format!("time,v\n05/12/2026 23:00,1\n{later},2"));
        assert!(samples[0].starts_with(first), "{later}: {samples:?}");
    }
    assert_eq!(samples("time,v\n05/05/2026 12:00,1"), ["2026-05-05T10:00 v: 1"]);
    let daily = "time,v\n05/12/2026 12:00,1\n06/12/2026 12:00,2";
    assert_refused(
        daily,
        "line 2: '05/12/2026 12:00' is ambiguous; set the date order (--date-order) to dmy for 5 Dec",
    );
    assert!(read_with(daily, &json!({"dateOrder": "mdy"})).unwrap().0[1].starts_with("2026-06-12"));
    assert_refused("time,v\n13/12/26,1", "dmy for 13 December 2026, or ymd for 26 December 2013");
    assert_refused("time,v\n13/12/2026,1\n12/14/2026,2", "line 3: '12/14/2026' has its day and month in another order");
}

#[test]
fn unusable_times_are_refused_with_their_cause() {
    for (time, reason) in [
        ("46361.5", "format the column as dates"),
        ("1.79647E+12", "a spreadsheet has rounded it"),
        ("2026-03-29 02:30", "does not exist in Europe/Berlin"),
        ("2026-02-30", "is not a time"),
        ("1969-12-31 12:00", "is not a time"),
        ("2026-12-05 12:3", "is not a time"),
        ("2026-12-05 13:00 PM", "is not a time"),
        ("2026-12-05 12:00 EST", "is not a time"),
    ] {
        assert_refused(&format!("time,v\n{time},1"), reason);
    }
    assert_refused("date,time,v\n2026-12-05,12:00,1\n2026-12-05,,2", "line 3: '' is not the time of day");
    let two_columns = "date,timestamp,v\n2026-03-01,2026-03-29 02:30,1";
    assert_refused(two_columns, "choose 'date' or 'timestamp' with --time-column");
    let (samples, _) = read_with(two_columns, &json!({"timeColumn": "timestamp", "timeZone": "UTC+1"})).unwrap();
    assert_eq!(samples[1], "2026-03-29T01:30 v: 1");
}

#[test]
fn numbers_with_one_meaning_are_read() {
    for cell in ["1,310.25", "1.310,25", "1 310,25", "1\u{202f}310,25", "1'310.25", "1,31025E+03", "+1310.25"] {
        for separator in [',', ';', '\t'] {
            assert_eq!(values(&column(separator, &[cell])), ["v: 1310.25"], "{cell}");
        }
    }
    assert_eq!(values(&column(';', &["−0,125", "1.234.567", "12,34,567"])), ["v: -0.125", "v: 1234567", "v: 1234567"]);
    let (addresses, _) = read_with(&column(',', &["10.0.0.1", "10.0.0.2", "10.100.100.200"]), &json!({})).unwrap();
    assert!(addresses[2].ends_with("v: \"10.100.100.200\""), "{addresses:?}");
}

#[test]
fn the_rest_of_the_file_settles_the_decimal_mark() {
    for (text, first) in [
        (column(';', &["12.345", "999,5"]), "12345"),
        (column(';', &["12.345", "999.5"]), "12.345"),
        (column(',', &["12,345", "1,000,000"]), "12345"),
        (column(',', &["12.345", "13"]), "12.345"),
        (column(';', &["12,345"]), "12.345"),
        ("time;v;t\n2026-12-05;12.345;18,5".to_owned(), "12345"),
        ("time,v,t\n2026-12-05,\"12,345\",18.5".to_owned(), "12345"),
        ("time,v,ip\n2026-12-05,12.345,10.100.100.200".to_owned(), "12.345"),
    ] {
        assert_eq!(values(&text)[0], format!("v: {first}"), "{text}");
    }
    for text in [
        column(';', &["12.345"]),
        column(',', &["12,345"]),
        column('\t', &["12,345"]),
        column(';', &["12,345", "999"]),
        column(';', &["12.345", "1,5", "1.5"]),
        "time,v,t\n2026-12-05,12.345,\"18,5\"".to_owned(),
    ] {
        assert_refused(&text, "345' is ambiguous in v; set the decimal mark (--decimal-mark)");
    }
    let with_comma = |cell| read_with(&column(';', &[cell]), &json!({"decimalMark": "comma"}));
    assert!(with_comma("12.345").unwrap().0[0].ends_with(" 12345"));
    assert!(with_comma("1.5").unwrap_err().contains("does not fit the chosen decimal mark"));
}

#[test]
fn the_repeated_hour_is_read_in_either_order() {
    let times = ["01:30", "02:00", "02:30", "02:00", "02:30", "03:00"];
    let utc = ["24T23:30", "25T00:00", "25T00:30", "25T01:00", "25T01:30", "25T02:00"];
    for step in [1, 2] {
        let indexes = Vec::from_iter((step - 1..6).step_by(step));
        let row = |index: usize, sensor: &str| format!("2026-10-25 {},{sensor},{index}", times[index]);
        let interleaved = Vec::from_iter(indexes.iter().flat_map(|index| ["a", "b"].map(|sensor| row(*index, sensor))));
        let mut grouped = interleaved.clone();
        grouped.sort_by_key(|row| row.contains('b'));
        let expected = |index: &usize| ["a", "b"].map(|sensor| format!("2026-10-{} {sensor}: {index}", utc[*index]));
        for mut rows in [interleaved, grouped] {
            for _ in 0..2 {
                let mut samples = samples(&format!("time,sensor,value\n{}", rows.join("\n")));
                samples.sort();
                assert_eq!(samples, Vec::from_iter(indexes.iter().flat_map(expected)), "{rows:?}");
                rows.reverse();
            }
        }
    }
    let lone = "time,v\n2026-10-25 02:30,1";
    assert_refused(lone, "line 2: this time occurs twice when the clocks go back; set --repeated-hour");
    for (pass, expected) in [("first", "2026-10-25T00:30 v: 1"), ("second", "2026-10-25T01:30 v: 1")] {
        assert_eq!(read_with(lone, &json!({"repeatedHour": pass})), Ok((vec![expected.to_owned()], Vec::new())));
    }
    assert_refused("time,a/v\n2026-10-25 02:30,1", "line 2: this time occurs twice");
    let shuffled = ["02:30", "02:00", "02:45", "02:15", "02:50"].map(|time| format!("2026-10-25 {time},1"));
    assert_refused(&format!("time,v\n{}", shuffled.join("\n")), "line 5: this hour occurs twice");
}

#[test]
fn options_name_a_series_by_enough_of_its_words() {
    let text = "name,tags,time,t,rh\nair,device=hall,1796472000,1,2\nair,device=bath,1796472000,3,4";
    let with_unit = |name: &str| read_with(text, &json!({"units": {name: "%"}}));
    assert!(with_unit("bath RH").unwrap().0[3].ends_with("air bath rh: 4%"));
    assert_eq!(with_unit("rh").unwrap_err(), "--unit: 'rh' can mean 'air hall rh', 'air bath rh'");
    assert!(with_unit("attic").unwrap_err().contains("is not in the file, which has 'air hall t', "));
    assert!(read_with(text, &json!({"groupBy": ["x"]})).unwrap_err().contains("has no column 'x' for --group-by"));
}

#[test]
fn limits_are_enforced() {
    let names = |prefix: &str, count: usize| Vec::from_iter((0..count).map(|number| format!("{prefix}{number}")));
    let long = "x".repeat(1_025);
    let wide_table = |prefix: &str| format!("time,{}\n2026-12-05,1\n", names(prefix, 6_000).join(","));
    for (text, reason) in [
        (format!("time,device,v\n{}", names("2026-12-05,", 10_001).join("\n")), "more than 10000 series"),
        (format!("time,device,a,b\n{},1,2", names("2026-12-05,", 5_001).join(",1,2\n")), "more than 10000 series"),
        (wide_table("a") + &wide_table("b"), "line 4: has more than 10000 columns"),
        (format!("_time,_value,{}\n2026-12-05,1", names("tag", 65).join(",")), "more than 64 columns"),
        (format!("time,device,v\n2026-12-05,{long},1"), "names its sensor with more than 1024 bytes"),
        (format!("time,{long}\n2026-12-05,1"), "has a name of more than 1024 bytes"),
        (format!("{}time,v\n2026-12-05,1", "title\n".repeat(40)), "has no header"),
        ("time,v,\n2026-12-05,21,5".to_owned(), "has more cells than the header"),
    ] {
        assert_refused(&text, reason);
    }
    let error = read_with("time,v\n2026-12-05,1", &json!({"groupBy": names("", 1_001)})).unwrap_err();
    assert!(error.contains("at most 1000 entries"), "{error}");
}
