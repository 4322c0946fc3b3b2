#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::io::Cursor;

use clap::{Args as _, Command, FromArgMatches as _};

use super::export;
use super::spool::Spool;
use super::survey::Survey;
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

fn read_export(text: &str, arguments: &[&str]) -> anyhow::Result<(Survey, Spool)> {
    let dir = tempfile::tempdir()?;
    let arguments = [&["import", "-", "--work-dir", dir.path().to_str().unwrap()], arguments].concat();
    let matches = InfluxImportOptions::augment_args(Command::new("import")).get_matches_from(arguments);
    let mut survey = Survey::new(3);
    let input = Box::new(Cursor::new(text.to_owned()));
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
