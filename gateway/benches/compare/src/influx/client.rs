//! One client for the database `site` of both servers.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::admin_requests::exchange;
use crate::gateway::{Gateway, USER};
use crate::history::influxdb::{InfluxDb, rows};
use crate::http_client::{HttpClient, head, post};

#[derive(Clone, Copy)]
pub(super) struct InfluxEndpoint {
    address: SocketAddr,
    prefix: &'static str,
}

impl InfluxEndpoint {
    pub(super) fn of_gateway(gateway: &Gateway) -> Self {
        Self { address: gateway.http, prefix: "/influx" }
    }

    pub(super) fn of_influxdb(server: &InfluxDb) -> Self {
        Self { address: server.address, prefix: "" }
    }

    pub(super) fn connect(self) -> Result<InfluxClient> {
        Ok(InfluxClient { http: HttpClient::connect(self.address)?, prefix: self.prefix })
    }
}

pub(super) struct InfluxClient {
    http: HttpClient,
    prefix: &'static str,
}

impl InfluxClient {
    /// Writes line protocol with this `Content-Encoding`.
    pub(super) fn write(&mut self, body: &[u8], encoding: &str) -> Result<()> {
        let head = head("POST", USER, &format!("{}/write?db=site", self.prefix));
        let head = format!("{head}Content-Encoding: {encoding}\r\nContent-Length: {}\r\n\r\n", body.len());
        let response = self.http.exchange(&[head.as_bytes(), body].concat())?;
        ensure!(response.starts_with(b"HTTP/1.1 204"), "a write got {}", String::from_utf8_lossy(&response));
        Ok(())
    }

    /// Returns the body of the response. The statement must not contain `&`, `+` or `%`.
    pub(super) fn query(&mut self, statement: &str) -> Result<String> {
        let path = format!("{}/query?db=site&epoch=ms", self.prefix);
        let headers = "Content-Type: application/x-www-form-urlencoded\r\n";
        let request = post(USER, &path, headers, &format!("q={statement}"));
        exchange(&mut self.http, &request).with_context(|| statement.to_owned())
    }

    /// Fails unless the database has exactly so many values.
    pub(super) fn ensure_values(&mut self, expected: usize) -> Result<()> {
        let measurements = rows(&self.query("SHOW MEASUREMENTS")?)?;
        let mut stored = 0;
        for measurement in measurements.as_array().into_iter().flatten() {
            let counts = rows(&self.query(&format!("SELECT count(*) FROM {}", measurement[0]))?)?;
            let without_time = counts[0].as_array().into_iter().flatten().skip(1);
            stored += without_time.filter_map(Value::as_u64).sum::<u64>();
        }
        ensure!(stored == expected as u64, "the database has {stored} values instead of {expected}");
        Ok(())
    }
}
