//! What an imported point adds to the stored measurements of its millisecond. The stored values always stay.

use tidegate_base::reading::StoredReadings;
use tidegate_core::history::sealing::backfill::{MeasurementRef, PastMeasurement};

use crate::point::{self, POINT_TYPE};

/// Merges the point that has the time of a stored one. `points` are sorted by time.
pub(super) fn reconcile_points(points: &mut [PastMeasurement], stored: MeasurementRef<'_>) {
    if stored.kind != POINT_TYPE {
        return;
    }
    let stored_ns = point::time_ns(stored.position.time_ms, stored.body);
    let Ok(index) = points.binary_search_by_key(&stored_ns, |new| point::time_ns(new.time_ms, &new.body)) else {
        return;
    };
    let new = &mut points[index];
    if new.body == stored.body {
        new.new_values = 0;
    } else if new.new_values > 0 {
        new.body = point::merge(&new.body, stored.body);
        new.new_values = point::count_fields(&new.body).saturating_sub(point::count_fields(stored.body));
        new.replaces = Some(stored.position.id);
    }
}

/// Like [`reconcile_points`], for the copies of one field. They also give way to the device's own readings.
pub(super) fn reconcile_copies(copies: &mut [PastMeasurement], stored: MeasurementRef<'_>) {
    if stored.kind == POINT_TYPE {
        return reconcile_points(copies, stored);
    }
    let mut has_reading = false;
    StoredReadings::Measurement(&copies[0].body).for_each(|copy| {
        StoredReadings::Measurement(stored.body).for_each(|reading| has_reading |= reading.name == copy.name);
    });
    if has_reading {
        for copy in copies {
            copy.new_values = 0;
        }
    }
}
