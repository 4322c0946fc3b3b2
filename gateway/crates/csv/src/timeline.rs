//! Turns the written times of rows into instants.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use tidegate_base::time::time_zones;
use tidegate_base::time::timestamps::END_MS;

use super::records::Records;
use super::rows::quote;
use super::times::{DateEvidence, WrittenTime, not_a_time, parse_offset, zone_in_header};

pub(super) struct Timeline<'a> {
    dates: &'a DateEvidence,
    zone: TimeZone,
    /// Whether `zone` is only the caller's default.
    is_default_zone: bool,
    /// Whether a time has needed that default.
    pub(super) uses_default_zone: bool,
    /// How the first row's time is read.
    pub(super) example: String,
}

impl<'a> Timeline<'a> {
    /// `records` is at the first row.
    pub(super) fn new(
        records: &Records<'_>,
        dates: &'a DateEvidence,
        chosen_zone: Option<&str>,
        default_zone: &TimeZone,
    ) -> Result<Self, String> {
        let layout = records.layout();
        let zone = match chosen_zone {
            Some(name) => Some(parse_offset(name).map(TimeZone::fixed).map_or_else(|| time_zones::find(name), Ok)?),
            None => [layout.time.date]
                .into_iter()
                .chain(layout.time.clock)
                .find_map(|index| zone_in_header(&layout.header[index])),
        };
        Ok(Self {
            dates,
            is_default_zone: zone.is_none(),
            zone: zone.unwrap_or_else(|| default_zone.clone()),
            uses_default_zone: false,
            example: String::new(),
        })
    }

    /// Returns the time of the current row, and a second one if the clocks go back and its local time repeats.
    pub(super) fn read(&mut self, time: &WrittenTime, records: &Records<'_>) -> Result<(i64, Option<i64>), String> {
        let layout = records.layout();
        let text = records.row.cell(layout.time.date);
        let (time_ms, second_ms, offset) = match time {
            WrittenTime::Absolute(time_ms) => (*time_ms, None, Offset::UTC),
            WrittenTime::Civil { dates, clock } => {
                let local = self.dates.settle(dates, clock, text)?;
                let (offset, second) = match clock.offset {
                    Some(offset) => (offset, None),
                    None => self.find_offsets(local)?,
                };
                let to_ms = |offset: Offset| {
                    let time_ms = offset.to_timestamp(local).ok().map(Timestamp::as_millisecond);
                    time_ms.filter(|time_ms| (0..END_MS).contains(time_ms)).ok_or_else(|| not_a_time(text))
                };
                (to_ms(offset)?, second.map(to_ms).transpose()?, offset)
            }
        };
        if self.example.is_empty() {
            let local = offset.to_datetime(Timestamp::from_millisecond(time_ms).unwrap_or_default());
            self.example = format!(
                "{} in {} is {} at UTC{offset}",
                quote(&layout.time.join(|index| records.row.cell(index).to_owned())),
                quote(&layout.time.join(|index| layout.header[index].clone())),
                local.strftime("%-d %B %Y %H:%M:%S"),
            );
        }
        Ok((time_ms, second_ms))
    }

    fn find_offsets(&mut self, local: DateTime) -> Result<(Offset, Option<Offset>), String> {
        self.uses_default_zone |= self.is_default_zone;
        match self.zone.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => Ok((offset, None)),
            AmbiguousOffset::Fold { before, after } => Ok((before, Some(after))),
            // Meters write the moment of the change as the end of an interval.
            AmbiguousOffset::Gap { before, .. } if self.starts_gap(local, before) => Ok((before, None)),
            AmbiguousOffset::Gap { .. } => Err(format!(
                "{} does not exist in {}, because the clocks go forward; set the file's time zone (--time-zone), such \
                 as UTC or UTC+1",
                local.strftime("%Y-%m-%d %H:%M"),
                self.zone.iana_name().unwrap_or("the time zone")
            )),
        }
    }

    fn starts_gap(&self, local: DateTime, before: Offset) -> bool {
        let just_before =
            before.to_timestamp(local).and_then(|time| Timestamp::from_millisecond(time.as_millisecond() - 1));
        just_before.is_ok_and(|time| self.zone.to_offset(time) == before)
    }
}
