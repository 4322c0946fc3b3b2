//! Reads stored measurements for the APIs: one by id, or a page.

use std::collections::BTreeMap;

use bytes::Bytes;
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::chunk::ChunkRow;
use tidegate_store::{Snapshot, StoreError};

use super::measurement::Measurement;
use crate::device_data::filter::ObjectFilter;
use crate::device_data::list::{ListError, ListResult, ReadableObject};
use crate::history::rows::MeasurementRef;
use crate::history::selection::Selection;
use crate::history::{counting, lookup, merge};
use crate::paging::PageRequest;

impl ReadableObject for Measurement {
    const LISTS_NEWEST_FIRST: bool = true;

    fn source(&self) -> u64 {
        self.source
    }

    async fn read_one(app: &SharedState, tenant: &str, id: u64) -> Result<Option<Self>, StoreError> {
        let found = find(app, tenant, id).await?;
        Ok(found.map(|(source, row)| Self { id, source, kind: row.kind, body: row.body.into() }))
    }

    async fn read_page(
        app: &SharedState,
        tenant: &str,
        filter: &ObjectFilter,
        page: PageRequest,
        max_bytes: usize,
    ) -> Result<ListResult<Self>, ListError> {
        let selection = Selection::from_filter(tenant, filter);
        app.long_reads.read(move |snapshot| Ok(list(snapshot, &selection, page, max_bytes))).await?
    }
}

/// Returns a measurement of the tenant, with its source.
pub(super) async fn find(app: &SharedState, tenant: &str, id: u64) -> Result<Option<(u64, ChunkRow)>, StoreError> {
    let tenant = tenant.to_owned();
    app.long_reads.read_step(move |snapshot| lookup::find(snapshot, &tenant, id)).await
}

/// Reads a page whose bodies total at most `max_bytes`.
pub(crate) fn list(
    snapshot: &Snapshot,
    selection: &Selection,
    page: PageRequest,
    max_bytes: usize,
) -> Result<ListResult<Measurement>, ListError> {
    let total = if page.wants_total() { Some(counting::count(snapshot, selection)?) } else { None };
    let mut by_position = BTreeMap::new();
    let mut bytes = 0;
    let page_end = merge::read_page(snapshot, selection, page.offset(), page.size as usize, &mut |found| {
        let MeasurementRef { position, source, kind, body } = found;
        bytes += body.len();
        let body = Bytes::copy_from_slice(body);
        by_position.insert(position, Measurement { id: position.id, source, kind: kind.into(), body });
        Ok(bytes <= max_bytes)
    })?;
    if bytes > max_bytes {
        return Err(ListError::TooLarge { max_bytes });
    }
    let mut objects: Vec<Measurement> = by_position.into_values().collect();
    if selection.newest_first {
        objects.reverse();
    }
    Ok(ListResult { objects, has_more: page_end.is_some(), total })
}
