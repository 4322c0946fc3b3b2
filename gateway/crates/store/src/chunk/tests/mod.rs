//! Seeded round trips, compared with what the parser of ordinary bodies finds.
#![allow(clippy::unwrap_used, reason = "tests")]

mod samples;
mod statistics;
mod stored_bytes;

use std::collections::BTreeMap;

use tidegate_base::reading::{ValueName, for_each_value};

use self::samples::{SOURCE, SampleRng, encode_one, minutely_rows, random_rows, row, value};
use super::row::{MAX_CELLS, MAX_COLUMNS};
use super::wire::WireReader;
use super::*;

/// The row, the number's text, its bits, and the unit.
type ComparedReading = (usize, String, u64, String);

fn parse_readings(rows: &[ChunkRow]) -> BTreeMap<(String, String), Vec<ComparedReading>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (index, row) in rows.iter().enumerate() {
        let object = format!("{{{}}}", str::from_utf8(&row.body).unwrap());
        let result = for_each_value(&object, |value| {
            let readings = all.entry((value.name.fragment.to_owned(), value.name.series.to_owned())).or_default();
            readings.push((index, value.text.to_owned(), value.number.to_bits(), value.unit.into_owned()));
            Ok(())
        });
        result.unwrap();
    }
    all
}

fn compared(readings: &SeriesReadings) -> Vec<ComparedReading> {
    let convert = |index| {
        let mut text = Vec::new();
        readings.write_text(index, &mut text);
        let bits = readings.point(index).number.to_bits();
        (readings.row(index), String::from_utf8(text).unwrap(), bits, readings.unit(index).to_owned())
    };
    (0..readings.len()).map(convert).collect()
}

#[test]
fn random_rows_keep_their_bodies_readings_and_statistics() {
    for seed in 0..40 {
        let rng = &mut SampleRng(seed);
        let count = rng.choose(&[1, 2, 9, 60, 400]);
        let rows = random_rows(rng, count);
        let encoded = encode_one(&rows);
        assert_eq!(verify(SOURCE, &encoded.summary, &encoded.data).unwrap(), encoded, "seed {seed}");
        assert_eq!((encoded.first, encoded.last), (rows[0].position, rows[count - 1].position));
        let ids = || rows.iter().map(|row| row.position.id);
        assert_eq!((Some(encoded.min_id), Some(encoded.max_id)), (ids().min(), ids().max()));

        let summary = Summary::decode(SOURCE, &encoded.summary).unwrap();
        let chunk = Chunk::open(SOURCE, encoded.data).unwrap();
        let parsed = parse_readings(&rows);
        assert_eq!(summary.series.len(), parsed.len(), "seed {seed}");
        for ((fragment, series), expected) in &parsed {
            let name = ValueName { fragment, series };
            let readings = chunk.series(name).unwrap();
            assert_eq!(compared(&readings), *expected, "seed {seed}");
            let mut statistics = SeriesStatistics::new(readings.point(0));
            (1..readings.len()).for_each(|index| statistics.add(readings.point(index)));
            let (last_row, _, _, unit) = expected.last().unwrap();
            let found = summary.find(name).unwrap();
            assert_eq!(found.statistics, statistics, "seed {seed}");
            assert_eq!((&*found.unit, found.last_id), (&**unit, rows[*last_row].position.id), "seed {seed}");
        }
        assert!(chunk.series(ValueName { fragment: "a", series: "absent" }).unwrap().is_empty());
        assert_eq!(chunk.rows().unwrap(), rows, "seed {seed}");
    }
}

#[test]
fn filters_select_by_type_and_series() {
    let mut rows = [
        row(0, r#""a":{"x":{"value":1}},"b":{"y":{"value":2}}"#),
        row(1, r#""\u0061":{"y":{"value":1e2}}"#),
        row(2, r#""a":{"x":{"value":null},"y":3}"#),
    ];
    rows[1].kind = "other".into();
    let encoded = encode_one(&rows);
    let summary = Summary::decode(SOURCE, &encoded.summary).unwrap();
    let chunk = Chunk::open(SOURCE, encoded.data).unwrap();
    for (kind, fragment, series, matching, count) in [
        (None, None, None, [true, true, true], Some(3)),
        (Some("sensor"), None, None, [true, false, true], Some(2)),
        (None, Some("a"), None, [true, true, false], None),
        (None, Some("a"), Some("y"), [false, true, false], None),
        (Some("sensor"), None, Some("y"), [true, false, false], None),
        (None, Some("b"), Some("x"), [false; 3], Some(0)),
        (Some("absent"), Some("a"), None, [false; 3], Some(0)),
    ] {
        let kinds = Vec::from_iter(kind.map(Box::from));
        let filter = RowFilter { kinds: &kinds, fragment, series };
        assert_eq!(chunk.matching(&filter).unwrap(), matching, "{filter:?}");
        assert_eq!(summary.count_matching(&filter), count, "{filter:?}");
    }
}

#[test]
fn a_row_that_cannot_be_sealed_does_not_affect_its_neighbours() {
    let huge = format!(r#""a":"{}""#, "x".repeat(MAX_ROW_BYTES));
    let series = Vec::from_iter((0..100).map(|index| format!(r#""{index}":{{"value":1}}"#)));
    let huge_summary = format!(r#""{}":{{{}}}"#, "x".repeat(MAX_BYTES / 90), series.join(","));
    for body in [
        huge.as_bytes(),
        huge_summary.as_bytes(),
        br#""a":{"x":{"value":null,"value":1}}"#,
        br#""a":{"x":{"value":1,"value":null}}"#,
        br#""a":{"x":{"value\u0000":1}}"#,
        br#""a":{"x":{"value":1e999}}"#,
        br#""a":{"#,
        b"\"a\":\"\x01\"",
        b"\"a\":\"\xff\"",
    ] {
        let odd = ChunkRow { body: body.to_vec(), ..row(1, "") };
        let rows = [row(0, &value("a", "1")), odd, row(2, &value("a", "2"))];
        let encoded = encode(SOURCE, &rows);
        assert_eq!(encoded.rejected, [rows[1].position], "{:.60}", String::from_utf8_lossy(body));
        assert_eq!(encoded.chunks.iter().map(|chunk| chunk.count).sum::<usize>(), 2);
    }
}

#[test]
fn chunks_are_split_at_each_limit() {
    let counts = |count: usize, body: &str| {
        let rows = Vec::from_iter((0..count).map(|index| row(index, body)));
        Vec::from_iter(encode(SOURCE, &rows).chunks.iter().map(|chunk| chunk.count))
    };
    assert!(counts(0, "").is_empty());
    assert_eq!(counts(MAX_ROWS + 1, r#""a":1"#), [MAX_ROWS, 1]);
    assert_eq!(counts(9, &format!(r#""a":"{}""#, "x".repeat(MAX_BYTES / 8 - 6))), [8, 1]);
    assert_eq!(counts(257, &format!(r#""a":[{}]"#, ["0"; MAX_CELLS / 256].join(","))), [256, 1]);
}

#[test]
fn series_beyond_the_column_limit_share_a_column() {
    let filler = ["0"; MAX_COLUMNS].join(",");
    let body = |a, b| format!(r#""list":[{filler}],{},{}"#, value("a", a), value("b", b));
    let chunk = Chunk::open(SOURCE, encode_one(&[row(0, &body("1", "2")), row(1, &body("3", "4"))]).data).unwrap();
    let readings = compared(&chunk.series(ValueName { fragment: "b", series: "b" }).unwrap());
    assert_eq!(Vec::from_iter(readings.iter().map(|(_, text, ..)| text)), ["2", "4"]);
}

#[test]
fn integers_of_any_range_are_restored() {
    let rng = &mut SampleRng(1);
    for _ in 0..300 {
        let count = rng.choose(&[0, 1, 2, 7, 100, 257]);
        let start = rng.choose(&[0, -5, i64::MIN, i64::MAX]);
        let slope = rng.choose(&[0, 1, -60_000, i64::MAX]);
        let factor = rng.choose(&[0, 1, 1000, i64::MIN]);
        let max_bits = 1 + rng.below(64);
        let numbers = Vec::from_iter((0..count).map(|index| {
            let noise = (rng.bits() >> (63 - rng.below(max_bits))).cast_signed().wrapping_mul(factor);
            start.wrapping_add(slope.wrapping_mul(index)).wrapping_add(noise)
        }));
        let mut bytes = Vec::new();
        integers::write(&numbers, &mut bytes);
        let mut reader = WireReader(&bytes);
        assert_eq!(integers::read(&mut reader, numbers.len()), Ok(numbers));
        assert!(reader.is_empty());
    }
}

#[test]
fn a_day_of_readings_takes_few_bytes_in_every_common_spelling() {
    let spellings: [fn(f64) -> String; 5] = [
        |hundredths| format!("{}", hundredths / 100.0),
        |hundredths| format!("{:?}", hundredths / 100.0),
        |hundredths| format!("{:.6}", hundredths / 100.0),
        |hundredths| format!("{}", hundredths * 0.01),
        |hundredths| format!("{}", f64::from(hundredths as f32 / 100.0)),
    ];
    for (index, spell) in spellings.into_iter().enumerate() {
        let rng = &mut SampleRng(1);
        let mut hundredths = 2100.0;
        let rows = minutely_rows(1440, &mut |_| {
            hundredths += rng.below(15) as f64 - 7.0;
            value("temperature", &spell(hundredths))
        });
        let encoded = encode_one(&rows);
        let bytes_per_value = (encoded.data.len() + encoded.summary.len()) as f64 / 1440.0;
        assert!(bytes_per_value < 3.2, "spelling {index} takes {bytes_per_value} bytes");
    }
}
