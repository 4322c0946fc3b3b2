//! The cost of a POST that matches none of many tenant-wide subscriptions, each of which has a filter.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, post};
use crate::load::Load;
use crate::report::{Report, Row, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, now};
use crate::scenario::{SUBSCRIPTIONS, create_device, create_token};
use crate::stats::median;
use crate::websocket_consumer::ConsumerSocket;

const COUNTS: [usize; 2] = [250, 2_500];
/// This filter runs for every message: it can read more than the type, so its verdicts cannot be cached.
const SCRIPT: &str = "(message, settings) => message.type === settings";

/// Sets the filter of the subscription with this number.
type SetFilter = fn(usize, &mut Value);

/// The kinds of filters that are measured.
const FILTERS: [(&str, SetFilter); 3] = [
    ("identical typeFilters", |_, subscription| {
        subscription["subscriptionFilter"]["typeFilter"] = "'t'".into();
    }),
    ("distinct typeFilters", |number, subscription| {
        subscription["subscriptionFilter"]["typeFilter"] = json!(format!("'t{number}'"));
    }),
    ("script filters", |number, subscription| {
        let filter = json!({"plugin": "by-type", "settings": format!("t{number}")});
        subscription["tidegate"] = json!({"filters": [filter]});
    }),
];

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    for (name, filter) in FILTERS {
        let mut baseline = None;
        for count in COUNTS {
            log_progress(&format!("filters: {count} {name}"));
            let data = dir.path().join(format!("{}{count}", name.replace(' ', "-")));
            let cost = cpu_microseconds_per_post(plan, &data, count, filter)?;
            let baseline = *baseline.get_or_insert(cost);
            report.add(Row {
                name: format!("POST with {count} non-matching {name}"),
                measured: format!("{cost:.0} µs CPU"),
                baseline: format!("{} {baseline:.0} µs CPU", COUNTS[0]),
                ratios: vec![cost / baseline],
                ..Row::default()
            });
        }
    }
    Ok(())
}

/// The gateway's CPU time per POST, with one request in flight.
fn cpu_microseconds_per_post(plan: &Plan, data: &Path, count: usize, filter: fn(usize, &mut Value)) -> Result<f64> {
    let gateway = Gateway::start(data)?;
    let mut client = HttpClient::connect(gateway.http)?;
    let upload =
        post(USER, "/tidegate/v1/plugins?name=by-type&world=filter", "Content-Type: text/javascript\r\n", SCRIPT);
    let response = ParsedResponse::parse(&client.exchange(upload.as_bytes())?)?.context("incomplete response")?;
    ensure!(response.status == 201, "the script was refused: {}", response.status);
    for number in 0..count {
        let topic = format!("topic{number}");
        let apis = json!({"apis": ["measurements"]});
        let mut subscription = json!({"context": "tenant", "subscription": topic, "subscriptionFilter": apis});
        filter(number, &mut subscription);
        client.create(SUBSCRIPTIONS, &subscription)?;
        // Filters run only for topics that have a consumer.
        ConsumerSocket::connect(gateway.http, &create_token(&mut client, &topic, "once")?)?;
    }
    let poster = create_device(&mut client, 0)?;
    let requests: Arc<[RequestTemplate]> = [RequestTemplate::single(&poster, TYPES[0], &now(), "TRANSIENT")].into();
    let sent = Arc::new(SendTimes::new());
    let mut costs = Vec::new();
    // Discard the first round, which includes lazy initialization.
    for _ in 0..=plan.rounds {
        let before = gateway.process.cpu();
        let (to, duration) = (gateway.http, plan.round_duration);
        let load = Load {
            to,
            requests: &requests,
            sent: &sent,
            in_flight: 1,
            max_messages: MAX_SEQUENCE_NUMBERS,
            per_second: None,
            duration,
        };
        let posted = load.run().context("posting")?;
        costs.push((gateway.process.cpu() - before).as_secs_f64() * 1e6 / posted.created as f64);
    }
    gateway.stop()?;
    Ok(median(costs.drain(1..)))
}
