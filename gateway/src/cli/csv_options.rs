//! The options of the commands that read timed values from a CSV file.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::de::DeserializeOwned;
use tidegate_base::text::text_encoding::TextEncoding;
use tidegate_csv::{CsvOptions, DecimalMark};

#[derive(Args, Debug)]
pub(super) struct CsvArgs {
    /// Read a column or series of the CSV file as this DEVICE/VALUE, or leave it out if that is empty; can be repeated
    #[arg(long, value_name = "SERIES=VALUE")]
    map: Vec<String>,
    /// Read a column or series of the CSV file in this unit; can be repeated
    #[arg(long, value_name = "SERIES=UNIT")]
    unit: Vec<String>,
    /// The CSV columns that tell sensors apart, separated by commas, or '' for none
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    group_by: Option<Vec<String>>,
    /// The CSV column with the date
    #[arg(long, value_name = "COLUMN")]
    time_column: Option<String>,
    /// The zone of CSV times without an offset, such as Europe/Berlin or UTC+1 [default: the gateway's]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// How to read a CSV date such as 01/02/26
    #[arg(long, value_name = "ORDER", value_parser = ["dmy", "mdy", "ymd"])]
    date_order: Option<String>,
    /// How to read a CSV number such as 1.234
    #[arg(long, value_name = "MARK", value_parser = decimal_mark_parser())]
    decimal_mark: Option<DecimalMark>,
    /// How to read a CSV time that occurs twice when the clocks go back
    #[arg(long, value_name = "PASS", value_parser = ["first", "second"])]
    repeated_hour: Option<String>,
    /// The encoding of a CSV file without a byte order mark, such as windows-1252 [default: utf-8]
    #[arg(long, value_name = "NAME")]
    pub(super) encoding: Option<TextEncoding>,
}

impl CsvArgs {
    pub(super) fn to_options(&self) -> anyhow::Result<CsvOptions> {
        Ok(CsvOptions {
            map: by_series(&self.map, "--map", "sensor.hall_temperature=hall/temperature")?,
            units: by_series(&self.unit, "--unit", "sensor.hall_temperature=°C")?,
            group_by: self.group_by.clone(),
            time_column: self.time_column.clone(),
            time_zone: self.time_zone.clone(),
            date_order: parse_choice(self.date_order.as_deref())?,
            decimal_mark: self.decimal_mark,
            repeated_hour: parse_choice(self.repeated_hour.as_deref())?,
        })
    }
}

pub(super) fn decimal_mark_parser() -> impl TypedValueParser<Value = DecimalMark> {
    PossibleValuesParser::new(["point", "comma"]).try_map(|name| name.parse::<DecimalMark>())
}

fn parse_choice<T: DeserializeOwned>(choice: Option<&str>) -> serde_json::Result<Option<T>> {
    serde_json::from_value(choice.into())
}

/// Splits at the last `=`, because Grafana puts that character into the names of series.
fn by_series(assignments: &[String], option: &str, example: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let mut entries = BTreeMap::new();
    for assignment in assignments {
        let (series, text) = assignment.rsplit_once('=').with_context(|| format!("write {option} '{example}'"))?;
        let earlier = entries.insert(series.trim().to_owned(), text.trim().to_owned());
        ensure!(earlier.is_none(), "{option} names '{series}' twice");
    }
    Ok(entries)
}
