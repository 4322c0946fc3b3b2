//! `/measurement/measurements` (Cumulocity OpenAPI).

use axum::response::{IntoResponse as _, Response};
use hyper::HeaderMap;
use hyper::header::{ACCEPT, CONTENT_TYPE};

use super::measurement;
use super::measurement::Measurement;
use super::table;
use crate::access::Role;
use crate::base::json::{InvalidInput, JsonFields};
use crate::cumulocity::App;
use crate::cumulocity::api::Api;
use crate::cumulocity::device_data::handlers::ApiObject;
use crate::cumulocity::device_data::making::Made;
use crate::cumulocity::device_data::object::NewObject;
use crate::cumulocity::device_data::object_api::ObjectApi;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::paging::MAX_BYTES;
use crate::engine::writer::Change;
use crate::http::caller::Caller;
use crate::store::ObjectRow;

const API: &ObjectApi = &ObjectApi {
    api: Api::Measurements,
    path: "/measurement/measurements",
    names: measurement::NAMES,
    read: Role::MeasurementRead,
    admin: Role::MeasurementAdmin,
    error: "measurement",
    filter: measurement::filter,
    parameters: measurement::PARAMETERS,
    delete: "DELETE FROM measurement WHERE id IN (SELECT value FROM json_each(?))",
};

impl ApiObject for Measurement {
    const API: &'static ObjectApi = API;

    fn write(&self, _: &App, caller: &Caller, out: &mut Vec<u8>) {
        self.render(&caller.base_url, out);
    }

    fn formatted(objects: &[Self], app: &App, headers: &HeaderMap) -> Result<Option<Response>, ApiError> {
        const CSV: &str = "text/csv";
        if !headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(CSV.as_bytes())) {
            return Ok(None);
        }
        let table = table::render(objects, |id| app.sources.name(id), MAX_BYTES)?;
        Ok(Some(([(CONTENT_TYPE, CSV)], table).into_response()))
    }
}

impl Made for Measurement {
    fn read(object: &JsonFields<'_>) -> Result<NewObject, InvalidInput> {
        measurement::parse(object)
    }

    fn made(id: u64, new: NewObject, _: i64) -> Self {
        Self::created(id, new)
    }

    fn rows(change: &mut Change) -> &mut Vec<ObjectRow> {
        &mut change.measurements
    }
}
