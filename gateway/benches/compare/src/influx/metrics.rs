//! Values like those of Telegraf's inputs. Each depends only on its series, field and time, so they can be generated
//! in any order.

use std::f64::consts::TAU;
use std::io::{self, Write};
use std::ops::Range;

use jiff::Timestamp;

use crate::history::data_sets::uniform;

/// Telegraf's default interval. It rounds times to whole seconds, which are the unit of all times here.
pub(super) const INTERVAL: i64 = 10;
pub(super) const HOUR: i64 = 3_600;
pub(super) const DAY: i64 = 24 * HOUR;
pub(super) const WEEK: i64 = 7 * DAY;
pub(super) const FIELDS: usize = 8;
/// Counters restart after this time, as after a reboot.
const UPTIME: i64 = 90 * DAY;
const PAGE_BYTES: i64 = 4_096;

#[derive(Clone, Copy)]
enum Signal {
    /// A quotient with all digits of a float, around this mean.
    Percent(f64),
    /// An integer number of bytes in whole pages, around this mean.
    Memory(f64),
    /// An integer that grows by about this much per second.
    Counter(f64),
    /// A reading with two decimals: its mean and its amplitude.
    Reading(f64, f64),
    Constant(&'static str),
}

struct Measurement {
    /// The series key, without the host's number.
    key: &'static str,
    fields: [(&'static str, Signal); FIELDS],
}

static MEASUREMENTS: [Measurement; 4] = [
    Measurement {
        key: "cpu,cpu=cpu-total,host=h",
        fields: [
            ("usage_idle", Signal::Percent(75.0)),
            ("usage_iowait", Signal::Percent(1.0)),
            ("usage_irq", Signal::Constant("0")),
            ("usage_nice", Signal::Constant("0")),
            ("usage_softirq", Signal::Percent(0.5)),
            ("usage_steal", Signal::Constant("0")),
            ("usage_system", Signal::Percent(6.0)),
            ("usage_user", Signal::Percent(17.0)),
        ],
    },
    Measurement {
        key: "mem,host=h",
        fields: [
            ("available", Signal::Memory(2.6e9)),
            ("buffered", Signal::Memory(1e8)),
            ("cached", Signal::Memory(1.7e9)),
            ("free", Signal::Memory(8e8)),
            ("swap_total", Signal::Constant("536866816i")),
            ("total", Signal::Constant("4124442624i")),
            ("used", Signal::Memory(1.4e9)),
            ("used_percent", Signal::Percent(34.0)),
        ],
    },
    Measurement {
        key: "meter,host=h",
        fields: [
            ("current", Signal::Reading(4.0, 3.0)),
            ("energy", Signal::Counter(0.25)),
            ("frequency", Signal::Reading(50.0, 0.1)),
            ("power", Signal::Reading(900.0, 700.0)),
            ("power_factor", Signal::Reading(0.9, 0.08)),
            ("reactive_power", Signal::Reading(100.0, 80.0)),
            ("temperature", Signal::Reading(25.0, 3.0)),
            ("voltage", Signal::Reading(230.0, 4.0)),
        ],
    },
    Measurement {
        key: "net,host=h",
        fields: [
            ("bytes_recv", Signal::Counter(90_000.0)),
            ("bytes_sent", Signal::Counter(20_000.0)),
            ("drop_in", Signal::Counter(0.01)),
            ("drop_out", Signal::Constant("0i")),
            ("err_in", Signal::Constant("0i")),
            ("err_out", Signal::Constant("0i")),
            ("packets_recv", Signal::Counter(110.0)),
            ("packets_sent", Signal::Counter(60.0)),
        ],
    },
];

/// The time of the latest reading.
pub(super) fn now() -> i64 {
    Timestamp::now().as_second() / INTERVAL * INTERVAL
}

/// The times of the readings in a range.
pub(super) fn reading_times(range: Range<i64>) -> impl Iterator<Item = i64> {
    range.step_by(INTERVAL as usize)
}

/// Writes one line with some fields of a series. Each host has four consecutive series, one in each measurement.
pub(super) fn write_line(out: &mut impl Write, series: usize, fields: Range<usize>, time: i64) -> io::Result<()> {
    let measurement = &MEASUREMENTS[series % MEASUREMENTS.len()];
    write!(out, "{}{}", measurement.key, series / MEASUREMENTS.len())?;
    let mut separator = ' ';
    for field in fields {
        let (name, signal) = measurement.fields[field];
        write!(out, "{separator}{name}=")?;
        signal.write_value(out, series * FIELDS + field, time)?;
        separator = ',';
    }
    writeln!(out, " {time}000000000")
}

/// Whole points in the order of time, as Telegraf sends them.
pub(super) fn points(series: Range<usize>, times: impl IntoIterator<Item = i64>) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for time in times {
        for number in series.clone() {
            write_line(&mut lines, number, 0..FIELDS, time)?;
        }
    }
    Ok(lines)
}

impl Signal {
    fn write_value(self, out: &mut impl Write, seed: usize, time: i64) -> io::Result<()> {
        let noise = uniform((seed, time));
        let daily_cycle = (TAU * (time % DAY) as f64 / DAY as f64 + seed as f64).sin();
        match self {
            Self::Percent(mean) => write!(out, "{}", mean * (0.9 + 0.1 * daily_cycle + 0.2 * noise)),
            Self::Memory(mean) => {
                let bytes = mean * (1.0 + 0.1 * daily_cycle + 0.002 * noise);
                write!(out, "{}i", bytes as i64 / PAGE_BYTES * PAGE_BYTES)
            }
            Self::Counter(rate) => {
                let seconds = (time % UPTIME) as f64 + noise * INTERVAL as f64;
                write!(out, "{}i", (rate * seconds) as i64)
            }
            Self::Reading(mean, amplitude) => {
                let exact = mean + amplitude * (0.8 * daily_cycle + 0.2 * noise);
                write!(out, "{}", (exact * 100.0).round() / 100.0)
            }
            Self::Constant(text) => out.write_all(text.as_bytes()),
        }
    }
}
