//! Parses the parameters of a monthly record, and finds its time zone and days.

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use tidegate_base::json::InvalidInput;
use tidegate_base::time::time_zones;
use tidegate_core::devices::listing;
use tidegate_core::error::ApiError;
use tidegate_core::history_query::aggregate::Aggregate;
use tidegate_core::history_query::excursions::Limit;
use tidegate_core::history_query::steps::Steps;
use tidegate_core::parameters::QueryParameters;
use tidegate_core::site;
use tidegate_feature::Gateway;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::parameter;

use crate::history_query::parameters::{
    HistoryRequest, RequestedValue, check_parameter_names, parse_values, per_value,
};

/// It is low, because `above` and `below` scan every reading of the month.
pub(super) const MAX_VALUES: usize = 20;

pub(super) struct RecordRequest {
    /// Asks for the count and the average, which every kind of value has. They show the days without readings.
    pub(super) history: HistoryRequest,
    /// For each value. An empty list stands for the default.
    pub(super) aggregates: Vec<Vec<Aggregate>>,
    /// For each value.
    pub(super) limits: Vec<Vec<Limit>>,
    pub(super) first_day: Date,
    /// The days up to today, each with its start.
    pub(super) days: Vec<(Date, i64)>,
    pub(super) now: DateTime,
    pub(super) now_ms: i64,
}

impl RecordRequest {
    pub(super) async fn parse(app: &Gateway, caller: &Caller, query: &QueryParameters<'_>) -> Result<Self, ApiError> {
        check_parameter_names(query, &["above", "below"], &["month", "timeZone"])?;
        let mut values = parse_values(query, MAX_VALUES)?;
        let limits = parse_limits(query, values.len())?;
        let replace = |value: &mut RequestedValue| {
            std::mem::replace(&mut value.aggregates, vec![Aggregate::Count, Aggregate::Average])
        };
        let aggregates = values.iter_mut().map(replace).collect();
        let zone = match parameter(query, "timeZone") {
            Some(name) => time_zones::find(name.trim()).map_err(|reason| InvalidInput::new("timeZone", reason))?,
            None => default_zone(app, caller, &values).await?,
        };
        let now_ms = app.clock.now_ms();
        let now = zone.to_datetime(Timestamp::from_millisecond(now_ms).unwrap_or_default());
        let first_day = parse_month(parameter(query, "month").unwrap_or("last"), now.date())?;
        let start_of = |day: Date| zone.to_timestamp(day.into()).map_or(0, |time| time.as_millisecond().max(0));
        let end_day = first_day.last_of_month().min(now.date()).saturating_add(1.day());
        let days = first_day.series(1.day()).take_while(|day| *day < end_day).map(|day| (day, start_of(day))).collect();
        let history = HistoryRequest {
            values,
            from_ms: Some(start_of(first_day)),
            // Forecasts are no part of a record.
            to_ms: Some(start_of(end_day).min(now_ms + 1)),
            step_text: None,
            steps: Steps::parse("1d", &zone).ok(),
            zone,
            is_csv: false,
            max_rows: None,
            skips_damaged: true,
            appends_notices: false,
        };
        Ok(Self { history, aggregates, limits, first_day, days, now, now_ms })
    }
}

/// A centre cuts the days where its site does, so that both give the same record.
async fn default_zone(app: &Gateway, caller: &Caller, values: &[RequestedValue]) -> Result<TimeZone, ApiError> {
    let own_zone = site::time_zone(app, &caller.principal.tenant).await?;
    let mut zones = Vec::new();
    for value in values {
        // The error about a device follows when its value is looked up.
        let Ok(device) = listing::resolve(app, caller, Role::MeasurementRead, &value.device).await else { continue };
        let site_zone = app.sites().and_then(|sites| sites.time_zone_of(device));
        zones.push(site_zone.unwrap_or_else(|| own_zone.clone()));
    }
    zones.dedup_by(|first, second| first.iana_name() == second.iana_name());
    if let [first, second, ..] = &zones[..] {
        let [first, second] = [first, second].map(|zone| zone.iana_name().unwrap_or("UTC"));
        let reason =
            format!("the devices are in {first} and in {second}; name one zone, or make a record for each site");
        return Err(InvalidInput::new("timeZone", reason).into());
    }
    Ok(zones.pop().unwrap_or(own_zone))
}

/// Returns the month's first day.
fn parse_month(text: &str, today: Date) -> Result<Date, InvalidInput> {
    let this_month = today.first_of_month();
    let first_day = match text.trim().to_ascii_lowercase().as_str() {
        "this" => Some(this_month),
        "last" => Some(this_month.saturating_sub(1.month())),
        other => Date::strptime("%Y-%m-%d", format!("{other}-1")).ok(),
    };
    match first_day {
        Some(day) if day.year() < 1970 => Err(InvalidInput::new("month", "must be in 1970 or later, such as 2026-12")),
        Some(day) if day <= this_month => Ok(day),
        Some(_) => Err(InvalidInput::new("month", format!("has not begun; the gateway's date is {today}"))),
        None => Err(InvalidInput::new("month", "must be last, this, or a month such as 2026-12")),
    }
}

fn parse_limits(query: &QueryParameters<'_>, count: usize) -> Result<Vec<Vec<Limit>>, InvalidInput> {
    let mut limits = vec![Vec::new(); count];
    for (name, is_upper) in [("below", false), ("above", true)] {
        for (text, limits) in per_value(query, name, count)?.into_iter().map(str::trim).zip(&mut limits) {
            match text.parse::<f64>() {
                Ok(number) if number.is_finite() => limits.push(Limit { number, is_upper }),
                _ if text.is_empty() => {}
                _ => return Err(InvalidInput::new(name, "must be a number without a unit, such as 7.5")),
            }
        }
    }
    Ok(limits)
}

#[cfg(test)]
mod tests {
    use jiff::civil::date;

    use super::*;

    #[test]
    fn a_month_is_named_or_relative_and_has_begun() {
        let parse = |text| parse_month(text, date(2027, 1, 31)).ok();
        assert_eq!(parse("Last"), Some(date(2026, 12, 1)));
        assert_eq!(parse("this"), Some(date(2027, 1, 1)));
        assert_eq!(parse(" 2024-2"), Some(date(2024, 2, 1)));
        assert_eq!(["2027-02", "2026-13", "2026-12-05", "26-12", "2026", "december"].map(parse), [None; 6]);
    }
}
