//! `/measurement/measurements` (Cumulocity OpenAPI).

use axum::response::{IntoResponse as _, Response};
use hyper::HeaderMap;
use hyper::header::{ACCEPT, CONTENT_TYPE, LINK};

use super::csv;
use super::measurement;
use super::measurement::Measurement;
use crate::access::Role;
use crate::base::json::{InvalidInput, JsonFields};
use crate::cumulocity::App;
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::ingest::Ingestible;
use crate::cumulocity::device_data::object::NewObject;
use crate::cumulocity::device_data::object_api::{ApiObject, ObjectApi};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::paging::{MAX_PAGE_BYTES, PageEnvelope, parameter};
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::store::ObjectRow;

const CSV: &str = "text/csv";

const API: &ObjectApi = &ObjectApi {
    api: Api::Measurements,
    path: "/measurement/measurements",
    names: measurement::NAMES,
    read_role: Role::MeasurementRead,
    admin_role: Role::MeasurementAdmin,
    error_prefix: "measurement",
    parse_filter: measurement::parse_filter,
    parameters: measurement::PARAMETERS,
    delete_sql: "DELETE FROM measurement WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Measurement {
    const API: &'static ObjectApi = API;

    fn write_json(&self, _: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(&caller.base_url, out);
    }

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
    let position = last.position()?;
    Ok(format!("<{url}format=csv&pageSize={}&after={position}>; rel=\"next\"", page.page.size))
}

impl Ingestible for Measurement {
    fn parse(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
        measurement::parse(object)
    }

    fn from_new(id: u64, new: NewObject, _: i64) -> Self {
        Self::new(id, new)
    }

    fn rows(change: &mut Change) -> &mut Vec<ObjectRow> {
        &mut change.measurements
    }
}
