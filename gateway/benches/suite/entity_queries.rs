//! How NGSI-LD entity queries scale with ten times as many entities.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, get};
use crate::report::{Report, Row, log_progress};
use crate::stats::median;

const ENTITIES: &str = "/ngsi-ld/v1/entities?type=Sensor";
const BATCH: usize = 500;
/// A fast request is repeated for this long, and the median is reported.
const SAMPLE_TIME: Duration = Duration::from_millis(300);
/// The number of entity scans that run while another API is measured.
const SCANS: usize = 4;

/// A name, and a function from the entity count to the request path.
type Query = (&'static str, fn(usize) -> String);

const INDEXED_QUERIES: [Query; 5] = [
    ("first page", |_| ENTITIES.to_owned()),
    ("count", |_| format!("{ENTITIES}&limit=0&count=true")),
    ("type and one id", |count| format!("{ENTITIES}&id={}", id(count - 5))),
    ("last page, counted", |count| format!("{ENTITIES}&offset={}&count=true", count - 20)),
    ("list of types", |_| "/ngsi-ld/v1/types".to_owned()),
];
/// Queries that read every entity.
const SCAN_QUERIES: [Query; 3] = [
    ("q with one match", one_match_query),
    ("geo-query", |_| format!("{ENTITIES}&georel=near;maxDistance==10&geometry=Point&coordinates=%5B8,50%5D")),
    ("list of attributes", |_| "/ngsi-ld/v1/attributes".to_owned()),
];

fn one_match_query(count: usize) -> String {
    format!("{ENTITIES}&q=serial=={}", count - 5)
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let [few, many] = plan.inventory;
    let few = Fixture::create(&dir.path().join("few"), few, report)?;
    let many = Fixture::create(&dir.path().join("many"), many, report)?;
    let indexed = INDEXED_QUERIES.map(|query| (query, plan.rounds));
    let scans = SCAN_QUERIES.map(|query| (query, plan.scan_rounds));
    for ((name, path), rounds) in indexed.into_iter().chain(scans) {
        let label = format!("entities: {name}");
        let round = || Ok((few.time_get(&path(few.entities))?, many.time_get(&path(many.entities))?));
        let rounds = (0..rounds).map(|_| round()).collect::<Result<Vec<_>>>();
        let (small, large): (Vec<f64>, Vec<f64>) = match rounds {
            Ok(rounds) => rounds.into_iter().unzip(),
            // An older binary may not support the request, or may time out.
            Err(error) => {
                report.add(Row { name: label, measured: format!("failed: {error}"), ..Row::default() });
                continue;
            }
        };
        let ratios: Vec<_> = large.iter().zip(&small).map(|(large, small)| large / small).collect();
        report.add(Row {
            name: label,
            measured: format!("{} entities {:.2} ms", many.entities, median(large)),
            baseline: format!("{} entities {:.2} ms", few.entities, median(small)),
            target: None,
            ratios,
        });
    }
    let (idle, busy) = (many.time_measurement_list(0)?, many.time_measurement_list(SCANS)?);
    report.add(Row {
        name: format!("list of measurements during {SCANS} entity scans"),
        measured: format!("{busy:.2} ms"),
        baseline: format!("without scans {idle:.2} ms"),
        ratios: vec![busy / idle],
        target: None,
    });
    few.gateway.stop()?;
    many.gateway.stop()
}

struct Fixture {
    gateway: Gateway,
    entities: usize,
}

impl Fixture {
    fn create(data: &Path, entities: usize, report: &mut Report) -> Result<Self> {
        log_progress(&format!("queries: creating {entities} entities"));
        let gateway = Gateway::start(data)?;
        let (mut client, started) = (HttpClient::connect(gateway.http)?, Instant::now());
        for first in (0..entities).step_by(BATCH) {
            client.create("/ngsi-ld/v1/entityOperations/create", &(first..first + BATCH).map(sensor).collect())?;
        }
        report.add(Row {
            name: format!("{entities} entities of {} bytes", sensor(0).to_string().len()),
            measured: format!("created in {:.1} s", started.elapsed().as_secs_f64()),
            ..Row::default()
        });
        Ok(Self { gateway, entities })
    }

    /// The median time of a GET, in milliseconds.
    fn time_get(&self, path: &str) -> Result<f64> {
        let (mut client, request) = (HttpClient::connect(self.gateway.http)?, get(USER, path));
        let (started, mut times) = (Instant::now(), Vec::new());
        while started.elapsed() < SAMPLE_TIME {
            let sent = Instant::now();
            let response = client.exchange(request.as_bytes())?;
            times.push(sent.elapsed().as_secs_f64() * 1e3);
            let status = ParsedResponse::parse(&response)?.context("incomplete response")?.status;
            ensure!(status == 200, "status {status} with {} entities", self.entities);
        }
        Ok(median(times))
    }

    /// The time of a request to another API while `scans` queries read all entities.
    fn time_measurement_list(&self, scans: usize) -> Result<f64> {
        let ended = AtomicBool::new(false);
        let scan = || -> Result<()> {
            let mut client = HttpClient::connect(self.gateway.http)?;
            while !ended.load(Ordering::Relaxed) {
                client.exchange(get(USER, &one_match_query(self.entities)).as_bytes())?;
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let scans: Vec<_> = (0..scans).map(|_| scope.spawn(scan)).collect();
            // Give the scans time to start.
            std::thread::sleep(SAMPLE_TIME);
            let time = self.time_get("/measurement/measurements");
            ended.store(true, Ordering::Relaxed);
            scans.into_iter().try_for_each(|scan| scan.join().map_err(|_| anyhow!("a scan panicked"))?)?;
            time
        })
    }
}

fn id(number: usize) -> String {
    format!("urn:ngsi-ld:Sensor:{number}")
}

/// An entity of about 1 KB.
fn sensor(number: usize) -> Value {
    let location = json!({"type": "Point", "coordinates": [8.0 + number as f64 / 1e4, 50.0]});
    let mut entity = json!({
        "id": id(number), "type": "Sensor", "serial": {"type": "Property", "value": number},
        "location": {"type": "GeoProperty", "value": location},
    });
    for reading in 0..9 {
        entity[format!("reading{reading}")] =
            json!({"type": "Property", "value": 21.5, "unitCode": "CEL", "observedAt": "2026-12-01T10:00:00Z"});
    }
    entity
}
