#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::io::Cursor;

use clap::{Args as _, Command, FromArgMatches as _};

use super::export;
use super::spool::Spool;
use super::survey::{SourcePolicy, Survey};
use crate::cli::import::influx::options::InfluxImportOptions;

/// The values by time and column.
fn read_all(spool: &Spool, series: usize, from_ns: i64) -> anyhow::Result<BTreeMap<(i64, usize), String>> {
    let mut values = BTreeMap::new();
    let mut reader = spool.read(series, from_ns)?;
    let mut earliest_ns = from_ns;
    while reader.read_page(&mut |time_ns, column, json| {
        assert!(time_ns >= earliest_ns);
        earliest_ns = time_ns;
        values.insert((time_ns, column), json.to_owned());
    })? {
        // A point is never split between pages.
        earliest_ns += 1;
    }
    Ok(values)
}

fn read_export(text: impl AsRef<[u8]>, arguments: &[&str]) -> anyhow::Result<(Survey, Spool)> {
    let dir = tempfile::tempdir()?;
    let arguments = [&["import", "-", "--work-dir", dir.path().to_str().unwrap()], arguments].concat();
    let matches = InfluxImportOptions::augment_args(Command::new("import")).get_matches_from(arguments);
    let mut survey = Survey::new(3);
    let input = Box::new(Cursor::new(text.as_ref().to_vec()));
    let spool = export::read(input, &InfluxImportOptions::from_arg_matches(&matches)?, &mut survey)?;
    Ok((survey, spool))
}

#[test]
fn the_spool_returns_the_last_value_of_each_time_in_order() {
    let mut spool = Spool::create(&std::env::temp_dir()).unwrap();
    let mut expected = [BTreeMap::new(), BTreeMap::new()];
    for index in 0..40_000_usize {
        let (series, column) = (index % 2, index % 11);
        let time_ns = (index as i64 * 7919 % 1009 - 504) << 54;
        spool.push(series, column, time_ns, &index.to_string()).unwrap();
        expected[series].insert((time_ns, column), index.to_string());
    }
    spool.flush().unwrap();
    assert!(read_all(&spool, 0, i64::MIN).unwrap() == expected[0]);
    assert!(read_all(&spool, 1, 0).unwrap() == expected[1].split_off(&(0, 0)));
}

#[test]
fn only_overlapping_blocks_count_towards_the_memory_limit() {
    let mut spool = Spool::create(&std::env::temp_dir()).unwrap();
    for index in 0..1000 {
        spool.push(0, 0, -index, &"1".repeat(1000)).unwrap();
        spool.push(1, 0, index % 2, &"1".repeat(1000)).unwrap();
    }
    spool.flush().unwrap();
    assert_eq!(read_all(&spool, 0, i64::MIN).unwrap().len(), 1000);
    assert!(read_all(&spool, 1, i64::MIN).unwrap_err().to_string().contains("out of order"));
}

#[test]
fn bad_lines_cost_only_themselves() {
    let overlong = format!("m f={} 9", "1".repeat(2 << 20));
    let text = format!("\u{feff}m s=\"a\n# b\" 1\r\n\r\nm f=1\n{overlong}\nm s=\"open 2\nm f=3 3");
    let (survey, spool) = read_export(&text, &["--into", "db"]).unwrap();
    assert_eq!(survey.bad_lines.count, 3);
    assert_eq!(survey.bad_lines.first.unwrap(), "line 4, 'm f=1': missing timestamp");
    assert_eq!(Vec::from_iter(read_all(&spool, 0, 0).unwrap().into_values()), [r#""a\n# b""#, "3"]);
}

#[test]
fn one_policy_of_each_database_is_read() {
    let shard =
        |database, policy| format!("# CONTEXT-DATABASE:{database}\n# CONTEXT-RETENTION-POLICY:{policy}\nm f=1 1\n");
    let text = [shard("_internal", "monitor"), shard("a", "year"), shard("a", "autogen"), shard("b", "raw")].concat();
    let read = |arguments| {
        let (survey, _) = read_export(&text, arguments).unwrap();
        Vec::from_iter(survey.series.iter().map(|series| format!("{}.{}", series.database, series.policy)))
    };
    assert_eq!(read(&[]), ["a.autogen", "b.raw"]);
    assert_eq!(read(&["--retention-policy", "year"]), ["a.year"]);
    assert_eq!(read(&["--database", "b"]), ["b.raw"]);

    for (text, reason) in [
        (text.replace("autogen", "week"), "week, year; choose one"),
        (format!("{text}n f=1 1"), "more than 3 series"),
        ("m f=1 1".to_owned(), "add --into"),
        ("m\0 \0".to_owned(), "UTF-16"),
        (text.replace('\n', "\r"), "end with CR"),
    ] {
        assert!(read_export(&text, &[]).err().unwrap().to_string().contains(reason), "{reason}");
    }
}

#[test]
fn the_policy_comes_from_comments_or_statements() {
    let section = |policy| format!("# CONTEXT-DATABASE:a\n# CONTEXT-RETENTION-POLICY:{policy}\nm f=1 1\n");
    let both = section("autogen") + &section("year");
    let named = |name: &str| SourcePolicy { name: name.to_owned(), ..SourcePolicy::default() };
    let day_ns = Some(86_400_000_000_000);
    for (text, expected) in [
        (section(""), None),
        (section("year"), Some(named("year"))),
        (
            "CREATE DATABASE a WITH DURATION 1d NAME \"2 y\"\n".to_owned() + &section(""),
            Some(SourcePolicy { duration_ns: day_ns, ..named("2 y") }),
        ),
        (
            format!("CREATE DATABASE a WITH NAME year\nCREATE DATABASE a WITH NAME autogen\n{both}"),
            Some(named("autogen")),
        ),
        (
            format!("CREATE DATABASE a\nCREATE RETENTION POLICY year ON a DURATION 0s REPLICATION 1 DEFAULT\n{both}"),
            Some(SourcePolicy { has_separate_autogen: true, ..named("year") }),
        ),
    ] {
        let (mut survey, _) = read_export(&text, &[]).unwrap();
        assert_eq!(survey.series.len(), 1, "{text}");
        assert_eq!(survey.policies.remove("a"), expected, "{text}");
    }
    let (survey, _) = read_export(&both, &["--retention-policy", "year"]).unwrap();
    assert!(survey.policies["a"].has_separate_autogen);

    let error = read_export("CREATE DATABASE a\n".repeat(2001), &[]).err().unwrap();
    assert!(error.to_string().contains("over 2000 databases"), "{error}");
}

#[test]
fn other_statements_are_reported_without_their_text() {
    let (survey, _) = read_export("CREATE USER u WITH PASSWORD 'secret'\nCREATE f=1 1", &["--into", "a"]).unwrap();
    let reason = survey.skipped_statements.first.unwrap();
    assert!(reason.contains("`tidegate user`") && !reason.contains("secret"), "{reason}");
    assert_eq!(survey.series[0].measurement, "CREATE");
}

#[test]
fn a_wrong_kind_of_file_is_named_with_a_way_to_convert_it() {
    let tar = |name: &str| format!("{name:\0<257}ustar\0").into_bytes();
    let cases: [(&[u8], &str, &str); 17] = [
        (&tar("db/autogen/1/000000001-000000001.tsm"), "a shard", "influxd restore"),
        (b"{\n  \"meta\": {\n    \"fileName\": \"20270104T160112Z.meta\",\n", "the manifest", "influxd restore"),
        (b"\n\x92\x02\x08\0\x10\x09\x18", "the metadata of an InfluxDB backup", "influxd restore"),
        (b"\0\0\0\0YY\x01\x01\0", "the metadata of an InfluxDB backup", "influxd restore"),
        (b"\x08\0\x10\x09\x18", "the metadata of InfluxDB", "influx_inspect export"),
        (b"\x16\xd1\x16\xd1\x01", "a TSM file", "influx_inspect export"),
        (b"\x01\0\0\0\x2a", "a WAL file", "influx_inspect export"),
        (b"SSEG\x01\0\0\0", "binary", "influx_inspect export"),
        (b"SQLite format 3\0", "an SQLite database", "influx_inspect export"),
        (&tar("export.lp"), "a tar archive", "unpack"),
        (b"PK\x03\x04\x14\0\nm f=1 1\n", "a ZIP archive", "unpack"),
        (b"#group,false,false\r\n#datatype,string,long\r\n,result,table\r\n,,0\r\n", "CSV", "tidegate import csv"),
        (b"\xef\xbb\xbfname,tags,time,f\nm,host=a,1,2\n", "CSV", "tidegate import csv"),
        (b"name: m\ntime f\n---- -\n1    2\n", "a table", "-format csv"),
        (br#"{"results":[{"statement_id":0}]}"#, "JSON", "InfluxDB's URL"),
        (b"<!DOCTYPE html>\n", "a web page", "download"),
        (b"\xff\xfem\0", "UTF-16", "save it in UTF-8"),
    ];
    for (bytes, kind, way) in cases {
        let error = read_export(bytes, &["--into", "a"]).err().unwrap().to_string();
        assert!(error.starts_with(&format!("the file is {kind}")) && error.contains(way), "{kind}: {error}");
    }
    for text in ["{a} f=1 1", "Sensors, hall\nm f=1 1", "m s=\"\0\" 1", "m s=\"a\nb\" 1"] {
        assert_eq!(read_export(text, &["--into", "a"]).unwrap().0.series.len(), 1, "{text}");
    }
}
