//! `/measurement/measurements` (Cumulocity OpenAPI).

use axum::response::{IntoResponse as _, Response};
use hyper::HeaderMap;
use hyper::header::{ACCEPT, CONTENT_TYPE, LINK};
use tidegate_base::json::InvalidInput;
use tidegate_core::App;
use tidegate_core::device_data::object_kind::DeviceObject;
use tidegate_core::error::ApiError;
use tidegate_core::measurements::measurement::Measurement;
use tidegate_core::paging::{MAX_PAGE_BYTES, PageEnvelope};
use tidegate_core::parameters::parameter;
use tidegate_store::chunk::Position;

use super::{csv, parameters};
use crate::device_data::object_api::{ApiObject, ObjectApi};

const CSV: &str = "text/csv";

const API: &ObjectApi = &ObjectApi {
    kind: Measurement::KIND,
    path: "/measurement/measurements",
    parse_filter: parameters::parse_filter,
    parameters: parameters::PARAMETERS,
};

impl ApiObject for Measurement {
    const API: &'static ObjectApi = API;

    fn render_alternative_format(
        objects: &[Self],
        app: &App,
        headers: &HeaderMap,
        page: &PageEnvelope<'_>,
    ) -> Result<Option<Response>, ApiError> {
        let accepts_csv = headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(CSV.as_bytes()));
        if !accepts_csv && parameter(page.query, "format") != Some("csv") {
            return Ok(None);
        }
        let table = csv::render(objects, |id| app.inventory.name(id), MAX_PAGE_BYTES)?;
        let last = objects.last().filter(|_| page.has_more);
        let link = last.map(|last| next_link(page, last)).transpose()?;
        Ok(Some(([(CONTENT_TYPE, CSV)], link.map(|link| [(LINK, link)]), table).into_response()))
    }
}

/// The `Link` header for the CSV page that follows `last`. It names a position, not a page number, because the pages
/// shift as measurements arrive and expire.
fn next_link(page: &PageEnvelope<'_>, last: &Measurement) -> Result<String, InvalidInput> {
    let url = page.url_without(&["format", "pageSize", "currentPage", "after"]);
    let Position { time_ms, id } = last.position()?;
    Ok(format!("<{url}format=csv&pageSize={}&after={time_ms}_{id}>; rel=\"next\"", page.page.size))
}
