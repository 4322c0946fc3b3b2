//! The bytes per sealed value, beside InfluxDB.

use anyhow::Result;

use super::data_sets::{DataSet, PUMP, ROOM};
use super::fleet::{Fleet, first_of_sealable_days};
use super::influxdb::InfluxDb;
use super::store::HistoryStore;
use crate::peer::INFLUXDB;
use crate::report::{Target, log_progress};
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const DEVICES: usize = 100;
const QUICK_DEVICES: usize = 8;

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let room = ROOM.read_or_generate()?;
    let pump = PUMP.read_or_generate()?;
    Ok(vec![measure_day(run, room, 1, 4.0)?, measure_day(run, pump, 8, 2.5)?])
}

fn measure_day(run: &BenchmarkRun, data: DataSet, values_per_message: usize, max_bytes: f64) -> Result<TableRow> {
    log_progress(&format!("sizes: {}", data.name));
    let devices = if run.is_quick { QUICK_DEVICES } else { DEVICES };
    let first_day_ms = first_of_sealable_days(1);
    let fleet = Fleet { data, devices, values_per_message, first_day_ms };
    let per_value = |bytes: u64| bytes as f64 / fleet.values_per_day() as f64;
    let testbed = Testbed::new(run)?;
    let influx = InfluxDb::start_with(&testbed, &fleet, 1)?;

    let store = HistoryStore::create(&testbed, &fleet)?;
    let empty = store.used_bytes()?;
    let gateway = store.start()?;
    store.fill(&gateway, 0..1)?;
    gateway.stop()?;
    let unsealed = per_value(store.used_bytes()? - empty);
    let gateway = store.start()?;
    store.compact(&gateway, 1)?;
    gateway.stop()?;
    let sealed = per_value(store.used_bytes()? - empty);
    let baseline = per_value(influx.wait_until_compacted()?);

    let mut row = TableRow::default();
    row.add("data", &fleet.data.name);
    row.add("values per message", values_per_message.to_string());
    row.add("unsealed", format!("{unsealed:.0} B"));
    row.add("sealed", format!("{sealed:.2} B"));
    row.add(&INFLUXDB.label()?, format!("{baseline:.2} B"));
    let ratio = row.add_ratios(vec![sealed / baseline]);
    row.add_target(Target::at_most(sealed, max_bytes, " B"));
    row.add_target(Target::at_most(ratio, 1.0, ""));
    Ok(row)
}
