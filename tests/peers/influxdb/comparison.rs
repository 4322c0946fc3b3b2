//! The same random writes and queries go to InfluxDB and to the gateway, and get the same responses.
//!
//! `TIDEGATE_INFLUX_SEED` selects other points and queries.

mod points;
mod queries;
mod responses;

use hyper::Method;

use self::points::RandomPoints;
use self::queries::{RandomQueries, STATEMENTS};
use super::InfluxDb;
use crate::compatibility::influx;
use crate::harness::{Gateway, HttpClient, SeededRng};

const QUERIES_PER_TEMPLATE: usize = 6;
const JSON: &str = "application/json";
/// Parameters, and the media type to accept.
const FORMATS: [(&str, &str); 6] = [
    ("epoch=ms", JSON),
    ("epoch=ns&rp=autogen", JSON),
    ("epoch=", JSON),
    ("pretty=true", JSON),
    ("chunked=true&chunk_size=7", JSON),
    ("epoch=u", "application/csv"),
];

struct Comparison {
    influx: InfluxDb,
    gateway: Gateway,
    http: HttpClient,
    points: RandomPoints,
    rng: SeededRng,
}

impl Comparison {
    async fn write(&mut self, count: usize, repeat_odds: u64) {
        let lines = self.points.batch(count, repeat_odds);
        self.influx.post("/write?db=db", &lines).await.unwrap();
        influx::write(&self.gateway, &lines).await.expect(204);
    }

    fn seal(&self) {
        let (succeeded, output, errors) = self.gateway.run(&["compact"], "");
        assert!(succeeded && output.contains("sealed ") && !output.contains("sealed 0 "), "{output}{errors}");
    }

    /// The bodies from InfluxDB and from the gateway.
    async fn query(&self, text: &str, (parameters, accept): (&str, &str), status: u16) -> [String; 2] {
        let encoded: String = text.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let path = format!("/query?db=db&{parameters}&q={encoded}");
        let url = format!("http://{}{path}", self.influx.addr);
        let headers = [("accept", accept)];
        let (expected, actual) = tokio::join!(
            self.http.send(Method::GET, &url, &headers, String::new().into()),
            self.gateway.call("GET", &format!("/influx{path}")).header("accept", accept).send(),
        );
        let expected = expected.unwrap();
        assert_eq!(expected.status, status, "{text}");
        [String::from_utf8(expected.body).unwrap(), actual.unwrap().expect(status).text()]
    }

    async fn compare(&mut self, phase: &str) {
        let [expected, actual] = self.query("SELECT * FROM /.*/ GROUP BY *", FORMATS[1], 200).await;
        assert!(expected == actual, "{phase}: the points differ: {:?}", responses::difference(&expected, &actual));

        let mut differences = Vec::new();
        let mut results_with_rows = 0;
        let templates = STATEMENTS.repeat(QUERIES_PER_TEMPLATE);
        for template in &templates {
            let text = RandomQueries { rng: &mut self.rng, written: &self.points.written }.expand(template);
            let format = *self.rng.choose(&FORMATS);
            let [expected, actual] = self.query(&text, format, 200).await;
            results_with_rows += usize::from(expected.contains("\"values\"") || expected.starts_with("name,tags"));
            if let Some(difference) = responses::difference(&expected, &actual) {
                differences.push(format!("{text}\n{format:?}\n{difference}"));
            }
        }
        assert!(differences.is_empty(), "{phase}: {} differences\n{}", differences.len(), differences.join("\n\n"));
        assert!(results_with_rows > templates.len() * 3 / 4, "{phase}: only {results_with_rows} results have rows");
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn random_writes_and_queries_get_influxdbs_responses() {
    let influx = InfluxDb::start().await;
    influx.query("CREATE DATABASE db WITH DURATION 36500d").await;
    // The points have fixed dates, and only this test decides when they are sealed.
    let config = "[retention]\nmeasurements_days = 36500\n[store]\nseal_interval_seconds = 0";
    let gateway = Gateway::with_config(config).await;
    influx::rows(&gateway, "CREATE DATABASE db").await;
    let mut rng = SeededRng::with_default("TIDEGATE_INFLUX_SEED", 1);
    let points = RandomPoints::new(rng.split());
    let mut comparison = Comparison { influx, gateway, http: HttpClient::pooled(), points, rng };

    for _ in 0..3 {
        comparison.write(400, 8).await;
    }
    comparison.compare("unsealed").await;
    comparison.seal();
    comparison.compare("sealed").await;
    comparison.write(120, 2).await;
    comparison.compare("with late and overwritten points").await;
    comparison.seal();
    comparison.compare("sealed again").await;

    let fixed = [
        ("SHOW RETENTION POLICIES on \"db\"", 200),
        ("SELECT count(n) FROM cpu WHERE time >= '2025-03-29' AND time < '2025-03-30' GROUP BY time(8s)", 200),
        ("SELECT average(n) FROM cpu", 200),
        ("SELECT mean(n), host FROM cpu", 200),
        ("SHOW TAG VALUES FROM cpu WITH KEY = host WHERE \"state\"::field = 'open'", 200),
        ("SHOW TAG KEYS FROM cpu WHERE state::field =~ /x/ AND host = 'a'", 200),
        (r"SHOW TAG VALUES FROM cpu WITH KEY = host WHERE host =~ /^[\w-.]+$/", 200),
        ("SELECT n FROM missing..cpu", 200),
        ("SELECT n FROM cpu WHERE", 400),
    ];
    for (text, status) in fixed {
        let [expected, actual] = comparison.query(text, FORMATS[0], status).await;
        assert_eq!(responses::difference(expected.trim_end(), actual.trim_end()), None, "{text}");
    }
}
