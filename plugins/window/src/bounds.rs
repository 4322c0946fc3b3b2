//! Finds the window that a time belongs to.

use std::ops::Range;

use readings::time::site_zone;

use crate::{HOUR_MS, Host};

/// Windows of whole hours follow the site's clocks, so a day has 23 or 25 hours when they change. Others are aligned to
/// the Unix epoch.
pub(crate) fn containing(time: i64, length_ms: i64, host: Host) -> Range<i64> {
    if length_ms % HOUR_MS != 0 {
        let start = time - time % length_ms;
        return start..start + length_ms;
    }
    let local = time + i64::from((host.site_offset)(time)) * 1000;
    let elapsed_ms = local.rem_euclid(length_ms);
    // The hour that occurs twice gets two windows.
    if length_ms == HOUR_MS {
        return time - elapsed_ms..time - elapsed_ms + length_ms;
    }
    let boundary = |count: i64| site_zone::instants(local - elapsed_ms + count * length_ms, host.site_offset)[0];
    // The clocks can go back across a boundary, and a boundary can be a time that they skip.
    match (boundary(0), boundary(1)) {
        (start, _) if time < start => boundary(-1)..start,
        (_, end) if time >= end => end..boundary(2),
        (start, end) => start..end,
    }
}
