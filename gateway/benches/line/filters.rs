//! The cost of a POST that matches none of many tenant-wide subscriptions, each of which has a filter.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::Plan;
use crate::consumer::Socket;
use crate::gateway::{Gateway, USER};
use crate::http::{Answer, Client, post};
use crate::load::Load;
use crate::measurement::{MOST, Request, SendTimes, TYPES, now};
use crate::report::{Report, Row, note};
use crate::scene::{SUBSCRIPTIONS, device, token};
use crate::stats::median;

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
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    for (name, filter) in FILTERS {
        let mut fewest = None;
        for count in COUNTS {
            note(&format!("filters: {count} {name}"));
            let data = folder.path().join(format!("{}{count}", name.replace(' ', "-")));
            let cost = microseconds(plan, &data, count, filter)?;
            let fewest = *fewest.get_or_insert(cost);
            report.add(Row {
                figure: format!("POST with {count} non-matching {name}"),
                measured: format!("{cost:.0} us CPU"),
                beside: format!("{} {fewest:.0} us CPU", COUNTS[0]),
                ratios: vec![cost / fewest],
                ..Row::default()
            });
        }
    }
    Ok(())
}

/// The gateway's CPU time per POST, with one request in flight.
fn microseconds(plan: &Plan, data: &Path, count: usize, filter: fn(usize, &mut Value)) -> Result<f64> {
    let gateway = Gateway::start(data)?;
    let mut client = Client::connect(gateway.http)?;
    let upload =
        post(USER, "/tidegate/v1/plugins?name=by-type&world=filter", "Content-Type: text/javascript\r\n", SCRIPT);
    let answer = Answer::parse(&client.exchange(upload.as_bytes())?)?.context("incomplete response")?;
    ensure!(answer.status == 201, "the script was refused: {}", answer.status);
    for number in 0..count {
        let topic = format!("topic{number}");
        let apis = json!({"apis": ["measurements"]});
        let mut subscription = json!({"context": "tenant", "subscription": topic, "subscriptionFilter": apis});
        filter(number, &mut subscription);
        client.create(SUBSCRIPTIONS, &subscription)?;
        // Filters run only for topics that have a consumer.
        Socket::connect(gateway.http, &token(&mut client, &topic, "once")?)?;
    }
    let poster = device(&mut client, 0)?;
    let requests: Arc<[Request]> = [Request::single(&poster, TYPES[0], &now(), "TRANSIENT")].into();
    let sent = Arc::new(SendTimes::new());
    let mut costs = Vec::new();
    // Discard the first round, which includes lazy initialization.
    for _ in 0..=plan.rounds {
        let before = gateway.process.cpu();
        let (to, time) = (gateway.http, plan.round);
        let load = Load { to, requests: &requests, sent: &sent, in_flight: 1, most: MOST, per_second: None, time };
        let posted = load.run().context("posting")?;
        costs.push((gateway.process.cpu() - before).as_secs_f64() * 1e6 / posted.created as f64);
    }
    gateway.stop()?;
    Ok(median(costs.drain(1..)))
}
