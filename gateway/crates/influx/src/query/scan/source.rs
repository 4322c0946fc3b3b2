//! Where the points of a series are stored.

use tidegate_influxql::{BlockCursor, QueryError, ScanRequest};

use super::measurements::MeasurementCursor;
use super::merge::MergeCursor;
use super::records::{RecordCursor, RecordTable};
use super::units::UnitsByDevice;
use crate::query::reader::QueryReader;

/// A part of one device's data.
pub(crate) enum PointSource {
    /// The points that clients have written.
    Written,
    /// The measurements of a type.
    Measurements(String),
    /// Of the events with this type and one time, the one with this number. The first is 1.
    Events(String, u32),
    /// Likewise.
    Alarms(String, u32),
    /// The changes of the value with this name.
    States(String),
    /// Reading fails for this reason.
    Unreadable(String),
}

/// Reads sources, each given with its device, as one series. At equal times, the later source wins.
pub(in crate::query) fn open<'a>(
    reader: &'a QueryReader<'a>,
    sources: &[(u64, PointSource)],
    units: &UnitsByDevice,
    request: &ScanRequest<'_>,
) -> Result<Box<dyn BlockCursor + 'a>, QueryError> {
    let mut cursors: Vec<Box<dyn BlockCursor + 'a>> = Vec::new();
    for (device, source) in sources {
        let records = |table, name| Box::new(RecordCursor::new(reader, *device, table, name, request));
        cursors.push(match source {
            PointSource::Written => Box::new(MeasurementCursor::new(reader, *device, None, None, request)),
            PointSource::Measurements(kind) => {
                Box::new(MeasurementCursor::new(reader, *device, Some(kind), units.get(device).cloned(), request))
            }
            PointSource::Events(kind, part) => records(RecordTable::Events(*part), kind),
            PointSource::Alarms(kind, part) => records(RecordTable::Alarms(*part), kind),
            PointSource::States(name) => records(RecordTable::States, name),
            PointSource::Unreadable(reason) => return Err(QueryError(reason.clone())),
        });
    }
    Ok(if cursors.len() == 1 { cursors.remove(0) } else { Box::new(MergeCursor::new(cursors, request)) })
}
