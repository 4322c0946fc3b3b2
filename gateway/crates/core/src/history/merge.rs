//! Reads measurements in order, whether they are sealed or not. Damaged chunks are reported and left out.
//!
//! The scan of the rows drives the merge: the sealed measurements that precede a row are visited before it. So a read
//! that ends within the newest rows decodes no chunk.

use tidegate_base::process::background::give_way;
use tidegate_store::chunk::{MAX_ROWS, Position};
use tidegate_store::{Snapshot, StoreError};

use super::counting::skip_ahead;
use super::rows::{self, Columns, MeasurementRef, Visitor, position_at};
use super::sealed_cursor::{RowRebuilder, SealedCursor, SealedRow};
use super::selection::Selection;

/// Counting takes a second query, which does not pay for a smaller offset.
const MIN_COUNTED_OFFSET: u64 = 1000;

enum Located<'a> {
    Row(MeasurementRef<'a>),
    Sealed(SealedRow),
}

/// Visits the selected measurements in order. It suits one source: with the interleaved chunks of a tenant,
/// [`read_page`] is much faster.
pub fn for_each(snapshot: &Snapshot, selection: &Selection, visit: &mut Visitor<'_>) -> Result<(), StoreError> {
    let mut rebuilder = RowRebuilder::default();
    locate(snapshot, selection.clone(), 0, MAX_ROWS, &mut |located| match located {
        Located::Row(measurement) => visit(measurement),
        Located::Sealed(sealed) => rebuilder.rebuild(snapshot, sealed)?.map_or(Ok(true), &mut *visit),
    })
}

/// Visits the `size` measurements that follow the first `offset`, and returns where they end if there are more. They are
/// visited in no particular order, so that each chunk is decoded once.
pub(crate) fn read_page(
    snapshot: &Snapshot,
    selection: &Selection,
    offset: u64,
    size: usize,
    visit: &mut Visitor<'_>,
) -> Result<Option<Position>, StoreError> {
    let mut sealed_rows = Vec::new();
    let mut last = selection.start();
    let mut count = 0;
    let mut wants_more = true;
    // One extra measurement shows whether there is a next page.
    locate(snapshot, selection.clone(), offset, size + 1, &mut |located| {
        give_way();
        count += 1;
        match located {
            _ if count > size => return Ok(false),
            Located::Row(measurement) => {
                last = measurement.position;
                wants_more = visit(measurement)?;
            }
            Located::Sealed(sealed) => {
                last = sealed.position;
                sealed_rows.push(sealed);
            }
        }
        Ok(wants_more)
    })?;
    sealed_rows.sort_unstable_by_key(|sealed| sealed.chunk);
    let mut rebuilder = RowRebuilder::default();
    while wants_more && let Some(sealed) = sealed_rows.pop() {
        give_way();
        if let Some(measurement) = rebuilder.rebuild(snapshot, sealed)? {
            wants_more = visit(measurement)?;
        }
    }
    Ok((count > size).then_some(last))
}

/// Merges rows and chunks without rebuilding any body.
fn locate(
    snapshot: &Snapshot,
    mut selection: Selection,
    mut offset: u64,
    expected_rows: usize,
    visit: &mut dyn FnMut(Located<'_>) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    if offset >= MIN_COUNTED_OFFSET {
        let Some(remaining) = skip_ahead(snapshot, &mut selection, offset)? else { return Ok(()) };
        offset = remaining;
    }
    let mut sealed_rows = SealedCursor::new(snapshot, selection.clone(), offset + expected_rows as u64);
    let mut visit_unless_skipped = |located: Located<'_>| {
        if offset == 0 {
            return visit(located);
        }
        offset -= 1;
        Ok(true)
    };
    let mut wants_more = true;
    rows::scan(snapshot, &selection, Columns::All, &mut |row, is_selected| {
        let rank = selection.rank(position_at(row, 0)?);
        while wants_more && let Some(sealed) = sealed_rows.next_before(rank)? {
            wants_more = visit_unless_skipped(Located::Sealed(sealed))?;
        }
        if wants_more && is_selected {
            wants_more = visit_unless_skipped(Located::Row(MeasurementRef::from_row(row)?))?;
        }
        Ok(wants_more)
    })?;
    while wants_more && let Some(sealed) = sealed_rows.next_before(i128::MAX)? {
        wants_more = visit_unless_skipped(Located::Sealed(sealed))?;
    }
    Ok(())
}
