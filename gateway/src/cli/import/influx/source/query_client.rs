//! Sends InfluxQL to a running InfluxDB 1.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::cli::client::{self, ClientArgs, GatewayClient};
use crate::cli::import::influx::options::InfluxImportOptions;
use crate::cli::import::login::read_password;

const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// Counting years of a series takes long on a small machine.
const QUERY_TIMEOUT: Duration = Duration::from_secs(600);
const UNEXPECTED_RESPONSE: &str = "the response is not that of InfluxDB 1; check the URL";

/// The cells stay JSON, which keeps all digits.
pub(super) type Row = Vec<Box<RawValue>>;

#[derive(Debug, thiserror::Error)]
#[error("a response of InfluxDB is larger than 16 MiB; import an export instead")]
pub(super) struct ResponseTooLarge;

#[derive(Deserialize)]
struct ResponseChunk {
    results: Vec<StatementResult>,
}

#[derive(Deserialize)]
struct StatementResult {
    #[serde(default)]
    series: Vec<ResultSeries>,
    #[serde(default)]
    partial: bool,
    error: Option<String>,
}

#[derive(Deserialize)]
struct ResultSeries {
    #[serde(default)]
    values: Vec<Row>,
}

pub(super) struct QueryClient(GatewayClient);

impl QueryClient {
    pub(super) fn new(options: &InfluxImportOptions) -> anyhow::Result<Self> {
        ensure!(
            !options.source.contains(['@', '?']),
            "the URL must look like http://127.0.0.1:8086; log in with --influx-user and INFLUX_PASSWORD"
        );
        let password = match &options.influx_user {
            Some(user) => read_password("INFLUX_PASSWORD", &format!("InfluxDB's password for {user}: "))?,
            None => String::new(),
        };
        let user = Some(options.influx_user.clone().unwrap_or_default());
        let args = ClientArgs { url: options.source.clone(), user, ca: options.influx_ca.clone() };
        Ok(Self(GatewayClient::new(&args, &password).map_err(explain)?.for_any_server()))
    }

    /// Returns the rows of all series in the result.
    pub(super) async fn query(&self, database: &str, statement: &str) -> anyhow::Result<Vec<Row>> {
        // The server's `max-row-limit` does not truncate a chunked response.
        let parameters = [("db", database), ("q", statement), ("epoch", "ns"), ("chunked", "true")];
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
        let exchange = async {
            let body = self.0.post_form("/query", form).await.map_err(explain)?;
            match Limited::new(body, MAX_RESPONSE_BYTES).collect().await {
                Ok(body) => Ok(body.to_bytes()),
                Err(error) if error.is::<LengthLimitError>() => bail!(ResponseTooLarge),
                Err(error) => bail!("InfluxDB's response is incomplete: {error}"),
            }
        };
        let body = tokio::time::timeout(QUERY_TIMEOUT, exchange).await.context("InfluxDB does not respond")??;
        let mut rows = Vec::new();
        let mut is_complete = false;
        for chunk in serde_json::Deserializer::from_slice(&body).into_iter::<ResponseChunk>() {
            for result in chunk.context(UNEXPECTED_RESPONSE)?.results {
                if let Some(error) = result.error {
                    bail!("InfluxDB refuses a query of the database {database}: {error}");
                }
                is_complete = !result.partial;
                rows.extend(result.series.into_iter().flat_map(|series| series.values));
            }
        }
        ensure!(is_complete, "InfluxDB's response is incomplete; see its log");
        Ok(rows)
    }

    /// Returns the first column of a result.
    pub(super) async fn names(&self, database: &str, statement: &str) -> anyhow::Result<Vec<String>> {
        self.query(database, statement).await?.iter().map(|row| cell(row, 0)).collect()
    }
}

pub(super) fn cell<T: DeserializeOwned>(row: &Row, index: usize) -> anyhow::Result<T> {
    row.get(index).and_then(|cell| serde_json::from_str(cell.get()).ok()).context(UNEXPECTED_RESPONSE)
}

/// The client's own messages and hints are about the gateway.
fn explain(error: client::Error) -> anyhow::Error {
    match error {
        client::Error::Unreachable(cause) => anyhow!("InfluxDB cannot be reached: {cause}"),
        client::Error::Untrusted(cause) => {
            let cause = cause.split(';').next().unwrap_or_default();
            anyhow!("InfluxDB cannot be trusted: {cause}; pass its CA certificate with --influx-ca")
        }
        client::Error::Refused { status: StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, message, .. } => {
            anyhow!("InfluxDB refuses the user: {message}; check --influx-user, INFLUX_PASSWORD and --database")
        }
        other => anyhow!("InfluxDB: {other}"),
    }
}
