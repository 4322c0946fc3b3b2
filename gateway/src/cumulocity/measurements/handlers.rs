//! `/measurement/measurements` (Cumulocity OpenAPI).

use axum::response::{IntoResponse as _, Response};
use hyper::HeaderMap;
use hyper::header::{ACCEPT, CONTENT_TYPE};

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
use crate::cumulocity::paging::MAX_PAGE_BYTES;
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::store::ObjectRow;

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
    ) -> Result<Option<Response>, ApiError> {
        const CSV: &str = "text/csv";
        if !headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(CSV.as_bytes())) {
            return Ok(None);
        }
        let table = csv::render(objects, |id| app.inventory.name(id), MAX_PAGE_BYTES)?;
        Ok(Some(([(CONTENT_TYPE, CSV)], table).into_response()))
    }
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
