//! Reading what an earlier release has written, and what has been damaged since.

use tidegate_base::reading::ValueName;

use super::samples::{SOURCE, SampleRng, encode_one, local_time, row, value};
use crate::chunk::decoder::Chunk;
use crate::chunk::encoder::verify;
use crate::chunk::row::ChunkRow;
use crate::chunk::summary::Summary;
use crate::chunk::wire;
use crate::chunk::wire::ChunkError;

const ENERGY: ValueName<'_> = ValueName { fragment: "energy", series: "energy" };

/// The summary and the data of [`sample_rows`]. Users have such chunks on disk, so never regenerate this file.
fn version_1() -> [Vec<u8>; 2] {
    let (summary, data) = include_str!("version_1.hex").split_once("\n\n").unwrap();
    [summary, data].map(|hex| hex.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect())
}

/// Rows that use every kind of hole, spelling and integer list.
fn sample_rows() -> Vec<ChunkRow> {
    const SPELLINGS: &str = "21.4 32.0 -0.05 7 1.50 31.1333333333333 1e3 -0 21.399999618530273 21.400000000000002 \
                             0.7999999999999999 null";
    let mut spellings = SPELLINGS.split(' ');
    let mut rng = SampleRng(1);
    let create = |minute: usize| {
        let mut row = row(minute, "");
        row.position.id += if minute == 50 { 1 << 40 } else { rng.below(4) as u64 };
        let (zone, offset_minutes) = [("Z", 0), ("+05:45", 345), ("-03:30", -210)][minute / 40];
        let time = local_time(row.position.time_ms, zone, offset_minutes);
        let energy = value("energy", &(minute % 100 * 250).to_string());
        let extra = match spellings.next() {
            Some(number) => value("odd", number),
            None => format!(r#""door":{}"#, rng.choose(&[r#""open""#, "false"])),
        };
        row.body = format!(r#""time":"{time}",{energy},{extra}"#).into();
        row
    };
    (0..120).map(create).collect()
}

#[test]
fn version_1_stays_readable() {
    let [summary, data] = version_1();
    assert_eq!(verify(SOURCE, &summary, &data).unwrap().count, 120);
    assert_eq!(Chunk::open(SOURCE, data).unwrap().rows().unwrap(), sample_rows());
    let energy = Summary::decode(SOURCE, &summary).unwrap().find(ENERGY).unwrap().statistics;
    assert_eq!((energy.max, energy.sum(), energy.course), (24_750.0, 1_285_000.0, None));
}

#[test]
fn every_changed_byte_and_truncation_is_detected() {
    for blob in version_1() {
        for index in 0..blob.len() {
            let mut changed = blob.clone();
            changed[index] ^= 1 << (index % 8);
            for damaged in [changed, blob[..index].to_vec()] {
                assert_eq!(Summary::decode(SOURCE, &damaged), Err(ChunkError::Checksum));
                assert_eq!(Chunk::open(SOURCE, damaged).err(), Some(ChunkError::Checksum));
            }
        }
    }
}

#[test]
fn blobs_of_another_source_chunk_or_version_are_refused() {
    let [summary, data] = version_1();
    assert_eq!(verify(SOURCE + 1, &summary, &data), Err(ChunkError::Checksum));
    assert_eq!(verify(SOURCE, &encode_one(&sample_rows()[1..]).summary, &data), Err(ChunkError::Malformed));
    let newer = [&[2][..], &wire::checksum(SOURCE, 2, b"new"), b"new"].concat();
    assert_eq!(verify(SOURCE, &summary, &newer), Err(ChunkError::Version(2)));
}

#[test]
fn damage_behind_a_correct_checksum_causes_no_panic() {
    const ROUNDS: usize = 1500;
    // This chunk is too small for deflate, so changes reach its template.
    let small = encode_one(&sample_rows()[..9]);
    let samples = [version_1(), [small.summary, small.data]];
    let rng = &mut SampleRng(1);
    let mut detected = 0;
    for round in 0..ROUNDS {
        let [summary, data] = samples[round % 2].each_ref().map(|blob| {
            let mut payload = wire::unframe(SOURCE, blob).unwrap().to_vec();
            for _ in 0..=rng.below(3) {
                let index = rng.below(payload.len());
                let random = rng.bits() as u8;
                payload[index] = rng.choose(&[random, random, random % 4, 0xff, b'"', b'\\']);
            }
            wire::frame(SOURCE, &payload)
        });
        let results = [
            Summary::decode(SOURCE, &summary).err(),
            verify(SOURCE, &samples[round % 2][0], &data).err(),
            Chunk::open(SOURCE, data).and_then(|chunk| chunk.series(ENERGY)).err(),
        ];
        detected += usize::from(results.contains(&Some(ChunkError::Malformed)));
    }
    assert!(detected > ROUNDS / 2, "{detected}");
}
