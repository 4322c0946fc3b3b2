//! The parameters of `/query`, from the URL and from a form.

use hyper::StatusCode;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::http::request::Parts;
use tidegate_influxql::{Epoch, QueryOptions, ResponseFormat, check_length};
use tidegate_server::http::request::{accepts, parameter};

use crate::error::InfluxError;

const FORM_TYPE: &str = "application/x-www-form-urlencoded";
/// Clients send about ten.
const MAX_PARAMETERS: usize = 100;

pub(super) struct QueryRequest {
    pub(super) text: String,
    /// The JSON object with the values of placeholders.
    pub(super) params: Option<String>,
    /// Without the time and the limits.
    pub(super) options: QueryOptions,
}

impl QueryRequest {
    pub(super) fn parse(parts: &Parts, body: &[u8]) -> Result<Self, InfluxError> {
        let content_type = parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let is_form = content_type.is_some_and(|name| name.to_ascii_lowercase().starts_with(FORM_TYPE));
        let in_form = form_urlencoded::parse(if is_form { body } else { &[] });
        let in_url = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
        // As in InfluxDB, the form wins.
        let all: Vec<_> = in_form.chain(in_url).take(MAX_PARAMETERS + 1).collect();
        if all.len() > MAX_PARAMETERS {
            return Err(InfluxError::bad_request(format!("a query can have {MAX_PARAMETERS} parameters")));
        }
        let get = |name| parameter(&all, name).unwrap_or_default();
        let text = get("q").trim();
        if text.is_empty() && !is_form && !body.is_empty() {
            let message = format!("send the parameter \"q\" in the URL, or in a body of type {FORM_TYPE}");
            return Err(InfluxError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
        }
        if text.is_empty() {
            return Err(InfluxError::bad_request("missing required parameter \"q\""));
        }
        let params = parameter(&all, "params");
        check_length(text, params).map_err(|error| InfluxError::bad_request(error.0))?;
        let format = if ["text/csv", "application/csv"].iter().any(|name| accepts(&parts.headers, &ACCEPT, name)) {
            ResponseFormat::Csv
        } else if get("pretty") == "true" {
            ResponseFormat::PrettyJson
        } else {
            ResponseFormat::Json
        };
        let options = QueryOptions {
            database: get("db").to_owned(),
            retention_policy: get("rp").to_owned(),
            epoch: Epoch::from_parameter(get("epoch")),
            format,
            chunk_size: (get("chunked") == "true").then(|| get("chunk_size").parse().unwrap_or(0)),
            ..QueryOptions::default()
        };
        Ok(Self { text: text.to_owned(), params: params.map(str::to_owned), options })
    }

    /// The memory of its parameters.
    pub(super) fn bytes(&self) -> usize {
        let params_bytes = self.params.as_ref().map_or(0, String::len);
        self.text.len() + params_bytes + self.options.database.len() + self.options.retention_policy.len()
    }

    /// Whether this is a single `CREATE`. Parsing can be slow, so it has to wait for the query's thread.
    pub(super) fn only_creates(&self) -> bool {
        self.starts_with("create") && !self.text.trim_end_matches(';').contains(';')
    }

    /// Whether the first word shows that the query reads data.
    pub(super) fn starts_with_read(&self) -> bool {
        self.starts_with("select") || self.starts_with("show")
    }

    fn starts_with(&self, keyword: &str) -> bool {
        let first_word = self.text.split(|char: char| !char.is_ascii_alphabetic()).next().unwrap_or_default();
        first_word.eq_ignore_ascii_case(keyword)
    }
}
