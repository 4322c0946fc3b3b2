//! Reproducible rows.

use tidegate_base::time::timestamps;

use crate::chunk::encoder::{EncodedChunk, encode};
use crate::chunk::row::{ChunkRow, Position};

pub(super) const SOURCE: u64 = 7;
const START_MS: i64 = 1_767_225_600_000;

/// SplitMix64. The stored sample depends on its sequence.
pub(super) struct SampleRng(pub(super) u64);

impl SampleRng {
    pub(super) fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        (self.bits() % end as u64) as usize
    }

    pub(super) fn choose<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

pub(super) fn encode_one(rows: &[ChunkRow]) -> EncodedChunk {
    let mut encoded = encode(SOURCE, rows);
    assert_eq!((encoded.chunks.len(), encoded.rejected), (1, Vec::new()));
    encoded.chunks.remove(0)
}

pub(super) fn value(name: &str, number: &str) -> String {
    format!(r#""{name}":{{"{name}":{{"value":{number},"unit":"°C"}}}}"#)
}

pub(super) fn row(minute: usize, body: &str) -> ChunkRow {
    let position = Position { time_ms: START_MS + minute as i64 * 60_000, id: 1000 + minute as u64 * 100 };
    ChunkRow { position, kind: "sensor".into(), body: body.into() }
}

/// Rows of one device among a hundred, whose times vary by up to a second.
pub(super) fn minutely_rows(count: usize, fragments: &mut dyn FnMut(usize) -> String) -> Vec<ChunkRow> {
    let mut rng = SampleRng(0);
    let create = |minute| {
        let mut row = row(minute, "");
        row.position.time_ms += rng.below(1000) as i64;
        row.position.id += rng.below(30) as u64;
        let time = timestamps::format_ms(row.position.time_ms);
        row.body = format!(r#""time":"{time}","type":"sensor",{}"#, fragments(minute)).into();
        row
    };
    (0..count).map(create).collect()
}

pub(super) fn local_time(time_ms: i64, zone: &str, offset_minutes: i64) -> String {
    timestamps::format_ms(time_ms + offset_minutes * 60_000).replace('Z', zone)
}

fn random_number(rng: &mut SampleRng) -> String {
    const ODD: &str = "0 -0 -0.0 0.000 1e3 1E+03 -2.50e-7 5e-324 1.7e308 9007199254740993 9223372036854775807 \
                       -9223372036854775808 0.0000000000000000000001 0.00000000000000000000001 1.000000000000000000";
    let number = (rng.below(200_000) as f64 - 100_000.0) / rng.choose(&[1.0, 100.0, 100.0, 1e9]);
    match rng.below(8) {
        0 => rng.choose(&Vec::from_iter(ODD.split(' '))).to_owned(),
        1 => format!("{number:.*}", rng.below(24)),
        2 => f64::from(number as f32).to_string(),
        3 => (number * 0.1).to_string(),
        4 => (number / 3.0).to_string(),
        _ => number.to_string(),
    }
}

fn random_series(rng: &mut SampleRng) -> String {
    let name = rng.choose(&["x", "x", r"\u0078", "value", "unit", r#"ü\"1"#, ""]);
    let number = random_number(rng);
    let unit = rng.choose(&[r#""°C""#, r#""\u00b0F""#, "7", "null"]);
    let fields = match rng.below(10) {
        0 => format!(r#""value":{}"#, rng.choose(&["null", "true", "[1]", r#"{"value":2}"#])),
        1 => format!(r#""value":1,"unit":"first","value":{number},"unit":{unit}"#),
        2 => format!(r#" "un\u0069t" : {unit} , "v\u0061lue" : {number} "#),
        3 => format!(r#""min":{},"value":{number},"note":"a\\\"{}""#, random_number(rng), rng.below(50)),
        _ => format!(r#""value":{number},"unit":{unit}"#),
    };
    format!(r#""{name}":{{{fields}}}"#)
}

/// Rows with odd spellings, repeated names, time zones, equal times and unordered ids.
pub(super) fn random_rows(rng: &mut SampleRng, count: usize) -> Vec<ChunkRow> {
    let mut time_ms = rng.choose(&[0, START_MS]);
    let mut rows = Vec::new();
    for _ in 0..count {
        time_ms += rng.choose(&[0, 1, 60_000, 86_400_000]);
        let kind = rng.choose(&["sensor", "Zähler"]);
        let (zone, offset_minutes) = rng.choose(&[("Z", 0), ("+05:45", 345), ("-03:30", -210), ("+0100", 60)]);
        let time = local_time(time_ms, zone, offset_minutes);
        let fragment = rng.choose(&["a", "a", r"\u0061", "b.c"]);
        let series = Vec::from_iter((0..rng.below(4)).map(|_| random_series(rng))).join(",");
        let extra = rng.choose(&["", "", r#","on":false"#, r#","list":["a",-1.0,{"b":[]},"c"]"#]);
        let body = format!(r#""time":"{time}","{fragment}":{{{series}}},"type":"{kind}"{extra}"#);
        let position = Position { time_ms, id: rng.bits() >> 1 };
        rows.push(ChunkRow { position, kind: kind.into(), body: body.into() });
    }
    rows.sort_by_key(|row| row.position);
    rows
}
