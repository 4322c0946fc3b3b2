//! `/query`: its parameters, permissions and limits, and the gateway's own values.

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{days_ago_ns, query, rows, start, write};
use crate::devices::inputs::{connect, create_input, json_input, publish};
use crate::harness::{Gateway, MockEndpoint, PASSWORD, TIME, USER, alarm, event, eventually};
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::history::query::create_device;
use crate::storage::history::{compact, days_ago, post_all, reading, select_number};

const OWN_DATABASE: &str = "influx.own_database = 'db'";

/// The error of a query's first statement.
async fn error_of(gateway: &Gateway, user: &str, text: &str) -> String {
    query(gateway, text).user(user, PASSWORD).await.expect(200).json()["results"][0]["error"].to_string()
}

#[tokio::test]
async fn parameters_choose_the_format() {
    let gateway = start(Gateway::builder().config("influx.query_bytes = 65536")).await;
    let time = days_ago_ns(1);
    write(&gateway, &String::from_iter((0..2).map(|n| format!("m f={n} {}\n", time + n)))).await.expect(204);
    let get = |rest: &str| gateway.get(&format!("/influx/query?db=db&rp=&epoch=&params=&q=SELECT+f+FROM+m{rest}"));
    let bound = get("+WHERE+f=$f&params=%7B%22f%22:1%7D&epoch=s").await.expect(200).json();
    assert_eq!(bound["results"][0]["series"][0]["values"], json!([[time / 1_000_000_000, 1]]));
    assert!(get("").await.expect(200).text().contains("T00:00:00.000000001Z"));
    assert!(get("&pretty=true").await.expect(200).text().starts_with("{\n"));
    assert_eq!(get("&chunked=true&chunk_size=1").await.expect(200).text().lines().count(), 2);
    assert!(get("&rp=week").await.expect(200).text().contains("retention policy not found"));
    let csv = get("+LIMIT+1").header("Accept", "application/csv").await.expect(200);
    assert_eq!(
        (csv.header("content-type"), csv.text()),
        (Some("text/csv"), format!("name,tags,time,f\nm,,{time},0\n"))
    );

    get("+WHERE").await.expect_error(400, "error parsing query");
    get(&"&a".repeat(100)).await.expect_error(400, "100 parameters");
    gateway.get("/influx/query?q=").await.expect_error(400, "missing required parameter");
    gateway.call("POST", "/influx/query").body("multipart/form-data", "q").await.expect_error(415, "in the URL");

    let long_texts = (0..8).map(|n| format!("m s=\"{n}{}\" {}\n", "x".repeat(10_000), time + n * 1_000_000));
    write(&gateway, &String::from_iter(long_texts)).await.expect(204);
    assert_eq!(rows(&gateway, "SELECT count(s) FROM m").await, json!([[0, 8]]));
    assert!(error_of(&gateway, USER, "SELECT distinct(s) FROM m").await.contains("64 KiB"));
}

#[tokio::test]
async fn readers_stay_within_their_roles_and_tenant() {
    let gateway = start(Gateway::builder().config(OWN_DATABASE)).await;
    let device = gateway.device("pump").await;
    post_all(&gateway, &[reading(&device, "sealed", days_ago(3), 1.0)]).await;
    compact(&gateway).await;
    gateway.post("/event/events", &event(&device, "door", "open")).await.expect(201);
    gateway.post("/alarm/alarms", &alarm(&device, "heat", "MAJOR")).await.expect(201);
    write(&gateway, "m f=1,on=t").await.expect(204);

    gateway.add_user("edge", "writer", "ROLE_MEASUREMENT_ADMIN").await;
    assert_eq!(error_of(&gateway, "writer", "CREATE DATABASE new").await, "null");
    gateway.add_user("edge", "outsider", "ROLE_EVENT_READ").await;
    query(&gateway, "SHOW DATABASES").user("outsider", PASSWORD).await.expect_error(403, "ROLE_MEASUREMENT_READ");
    gateway.add_user("edge", "reader", "ROLE_MEASUREMENT_READ").await;
    query(&gateway, "CREATE DATABASE x").user("reader", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_POINT_WRITE");
    for (text, role) in [
        ("CREATE DATABASE x; SHOW DATABASES", "ROLE_TIDEGATE_POINT_WRITE"),
        ("SELECT * FROM events", "ROLE_EVENT_READ"),
        ("SELECT text FROM (SELECT * FROM alarms)", "ROLE_ALARM_READ"),
    ] {
        assert!(error_of(&gateway, "reader", text).await.contains(role), "{text}");
    }
    let foreign = gateway.tenant("plant1").await;
    for (user, expected) in
        [(USER, &["alarms", "events", "m", "sealed"][..]), ("reader", &["m", "sealed"]), (&foreign, &[])]
    {
        let response = query(&gateway, "SELECT * FROM /./").user(user, PASSWORD).await.expect(200).json();
        let series = response["results"][0]["series"].as_array().into_iter().flatten();
        assert_eq!(Vec::from_iter(series.map(|series| &series["name"])), expected, "{response}");
    }
    assert_eq!(rows(&gateway, "SHOW SERIES FROM m").await, json!([["m"]]));
}

async fn contents(gateway: &Gateway, database: &str) -> Value {
    let text = "SHOW SERIES; SHOW FIELD KEYS; SELECT * FROM /./ GROUP BY *; SELECT count(*) FROM /./; \
                SELECT * FROM /./ GROUP BY * ORDER BY time DESC; SELECT sum(T) FROM air";
    let encoded = text.replace(' ', "+").replace(';', "%3B");
    let response = gateway.get(&format!("/influx/query?db={database}&q={encoded}")).await.expect(200).json();
    assert!(response["results"].as_array().unwrap().iter().all(|result| result["series"].is_array()), "{response}");
    response
}

#[tokio::test]
async fn own_values_equal_what_the_output_writes() {
    let gateway = start(Gateway::builder().config("push.allowed_networks = '127.0.0.1'")).await;
    let mut endpoint = MockEndpoint::start().await;
    let push = json!({"uri": endpoint.url("/write?precision=ns"), "format": "influx"});
    let apis = ["measurements", "events", "alarms"];
    let output = json!({"subscriber": "influx", "apis": apis, "includeStates": true, "push": push});
    gateway.post("/tidegate/v1/consumers", &output).await.expect(201);
    assert_eq!(rows(&gateway, "SHOW SERIES ON tidegate").await, Value::Null);

    let mut input = json_input("sensors/+");
    input["decoder"]["settings"]["time"] = json!("/ts");
    create_input(&gateway, "sensors", &input).await;
    let mut client = connect(&gateway, "sensor").await;
    for (days, mode) in [(5, json!("eco")), (4, json!(null)), (3, json!("a \"b\""))] {
        let payload = json!({"ts": days_ago(days), "temperature": days, "mode": mode, "door": days == 4});
        publish(&mut client, "sensors/hall 1,a", payload.to_string()).await;
    }
    let device = gateway.device("pump").await;
    let measurements = [
        ("a", "air", json!({"T": {"value": 1}, "time": {"value": 2.5}, "note": "text"})),
        ("a", "air", json!({"T": {"value": 3, "min": 1, "max": 4, "count": 6}, "T_max": {"value": 8}})),
        ("b\\", "air", json!({"T": {"value": 5}})),
        ("b\\", "events", json!({"a b\n": {"value": 1e30}})),
        ("c", "#1", json!({"device": {"value": -1}})),
    ];
    let to_body = |(kind, fragment, series): (&str, &str, Value)| json!({"source": {"id": device}, "type": kind, "time": TIME, fragment: series});
    post_all(&gateway, &measurements.map(to_body)).await;
    gateway.post("/alarm/alarms", &alarm(&device, "heat", "MAJOR")).await.expect(201);
    for (kind, text) in [("door", "open"), ("bell", "ring"), ("door", "closed")] {
        gateway.post("/event/events", &event(&device, kind, text)).await.expect(201);
    }
    let mut lines = String::new();
    while lines.lines().count() < 18 {
        lines.push_str(&endpoint.next().await.text());
    }

    write(&gateway, &lines).await.expect(204);
    let expected = contents(&gateway, "db").await;
    assert_eq!(contents(&gateway, "tidegate").await, expected);
    assert_ne!(compact(&gateway).await["sealed"], 0);
    assert_eq!(contents(&gateway, "tidegate").await, expected, "sealed");
    lines.push_str(&format!("air,device={device},type=a T=100 {}", days_ago_ns(1)));
    write(&gateway, &lines).await.expect(204);
    gateway.call("POST", "/influx/write?db=tidegate").body("text/plain", lines).await.expect(204);
    assert_eq!(contents(&gateway, "tidegate").await, contents(&gateway, "db").await, "with the output's history");
}

#[tokio::test]
async fn the_list_of_own_series_is_saved_and_limited() {
    let mut gateway = start(Gateway::builder().config(OWN_DATABASE).config("influx.series_per_tenant = 50")).await;
    let device = gateway.device("pump").await;
    // Each month is a chunk.
    post_all(&gateway, &Vec::from_iter((1..=200).map(|month| reading(&device, "a", days_ago(31 * month), 1.0)))).await;
    compact(&gateway).await;
    assert_eq!(rows(&gateway, "SELECT sum(a) FROM a").await, json!([[0, 200]]));
    let saved = "SELECT count(*) FROM influx_own_index";
    eventually("the index is saved", async || (select_number(&gateway, saved).await == 1).then_some(())).await;
    // This replaces the last chunk, under the same row id.
    post_all(&gateway, &[reading(&device, "b", days_ago(31), 1.0)]).await;
    compact(&gateway).await;
    gateway.restart().await;
    assert_eq!(rows(&gateway, "SHOW MEASUREMENTS").await, json!([["a"], ["b"]]));

    let noisy = gateway.device("noisy").await;
    let with_type =
        |n: i32| json!({"source": {"id": noisy}, "type": n.to_string(), "time": TIME, "a": {"a": {"value": 1}}});
    post_all(&gateway, &Vec::from_iter((0..700).map(with_type))).await;
    assert!(error_of(&gateway, USER, "SELECT a FROM a").await.contains("more than 250 series"));
    assert_eq!(rows(&gateway, &format!("SELECT sum(a) FROM a WHERE device != '{noisy}'")).await, json!([[0, 200]]));
    post_all(&gateway, &Vec::from_iter((0..60).map(|n| reading(&noisy, &format!("v{n}"), days_ago(1), 1.0)))).await;
    assert!(error_of(&gateway, USER, "SHOW MEASUREMENTS").await.contains("influx.series_per_tenant"));
    gateway.delete(&format!("/inventory/managedObjects/{noisy}")).await.expect(204);
    assert_eq!(rows(&gateway, "SHOW MEASUREMENTS").await, json!([["a"], ["b"]]));
}

/// Checks that a query over all sites gets only the value of south, and a warning that names north.
async fn assert_only_north_is_left_out(gateway: &Gateway) {
    let result = query(gateway, "SELECT sum(meter) FROM meter").await.expect(200).json()["results"][0].take();
    assert_eq!(result["series"][0]["values"], json!([[0, 5]]), "{result}");
    assert!(result["messages"][0]["text"].as_str().unwrap().ends_with(": north"), "{result}");
}

#[tokio::test]
async fn a_site_with_too_many_names_is_left_out_and_named() {
    let gateway = start(Gateway::builder().config(OWN_DATABASE).config("influx.series_per_tenant = 50")).await;
    let south = create_device(&gateway, "south:device:meter").await;
    let north = create_device(&gateway, "north:device:meter").await;
    let noisy = create_device(&gateway, "north:device:noisy").await;
    let mut readings = Vec::from_iter((0..70).map(|n| reading(&noisy, &format!("v{n}"), days_ago(1), 1.0)));
    readings.extend([reading(&north, "meter", days_ago(1), 1.0), reading(&south, "meter", days_ago(1), 5.0)]);
    post_all(&gateway, &readings).await;
    assert_only_north_is_left_out(&gateway).await;
    let (_, status, _) = gateway.run(&["status"], "");
    assert!(status.contains("too many names of values: north"), "{status}");

    gateway.delete(&format!("/inventory/managedObjects/{noisy}")).await.expect(204);
    assert_eq!(rows(&gateway, "SELECT sum(meter) FROM meter").await, json!([[0, 6]]));
    let (_, status, _) = gateway.run(&["status"], "");
    assert!(!status.contains("too many names"), "{status}");
}

#[tokio::test]
async fn a_site_with_too_many_series_is_left_out_of_their_measurement() {
    let gateway = start(Gateway::builder().config(OWN_DATABASE).config("influx.query_bytes = 65536")).await;
    let south = create_device(&gateway, "south:device:meter").await;
    let north = create_device(&gateway, "north:device:meter").await;
    post_all(&gateway, &[reading(&south, "meter", days_ago(1), 5.0)]).await;
    let with_type = |n: i32| json!({"source": {"id": north}, "type": n.to_string(), "time": TIME, "meter": {"meter": {"value": 1}}});
    // The first types exceed the limit of a query, and the others that of a device.
    for types in [0..200, 200..260] {
        post_all(&gateway, &Vec::from_iter(types.map(with_type))).await;
        assert_only_north_is_left_out(&gateway).await;
    }
}

/// Starts a response of 30 MB, and reads only its status.
async fn start_stalled_query(gateway: &Gateway) -> TcpStream {
    write(gateway, &format!("wide s=\"{}\" {}", "x".repeat(100_000), days_ago_ns(1))).await.expect(204);
    let text = "SELECT+s+FROM+wide%3B".repeat(300);
    let login = format!("u={USER}&p={}", PASSWORD.replace(' ', "+"));
    let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
    let request = format!("GET /influx/query?db=db&{login}&q={text} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    socket.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    socket
}

fn running_queries(gateway: &Gateway) -> usize {
    let threads = std::fs::read_dir(format!("/proc/{}/task", gateway.pid())).unwrap().flatten();
    threads
        .filter(|thread| std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"influx-query\n"))
        .count()
}

async fn wait_for_running_queries(gateway: &Gateway, count: usize) {
    eventually(&format!("{count} queries run"), async || (running_queries(gateway) == count).then_some(())).await;
}

#[tokio::test]
async fn stalled_readers_delay_no_write_and_panels_queue() {
    let mut gateway = start(Gateway::builder()).await;
    let mut stalled = join_all([(); 3].map(|()| start_stalled_query(&gateway))).await;
    rows(&gateway, "CREATE DATABASE db").await;
    write(&gateway, "m f=1").await.expect(204);
    // This empties the write-ahead log, which no open snapshot would allow.
    compact(&gateway).await;
    wait_for_running_queries(&gateway, 3).await;

    stalled.pop();
    wait_for_running_queries(&gateway, 2).await;
    let panels = join_all((0..40).map(|_| rows(&gateway, "SELECT sum(f) FROM m"))).await;
    assert_eq!(panels, vec![json!([[0, 1]]); 40]);
    let streamed = query(&gateway, &"SELECT s FROM wide;".repeat(3)).await.expect(200).json();
    assert_eq!(streamed["results"][2]["series"][0]["values"][0][1], "x".repeat(100_000));

    gateway.signal("TERM");
    wait_for_running_queries(&gateway, 0).await;
    drop(stalled);
    gateway.wait_for_exit().await;
}

#[tokio::test]
async fn waiting_queries_are_limited_and_hold_no_memory_that_writes_need() {
    let gateway = start(Gateway::builder().config("[limits]\nbulk_bytes = 524288\nbody_bytes = 524288")).await;
    gateway.add_user("edge", "collector", "ROLE_TIDEGATE_POINT_WRITE").await;
    let _stalled = join_all([(); 3].map(|()| start_stalled_query(&gateway))).await;
    let long_query = |bytes: usize| {
        let form = format!("q=SHOW{}DATABASES", "+".repeat(bytes));
        gateway.call("POST", "/influx/query").body("application/x-www-form-urlencoded", form)
    };
    // Eight may wait, and their bodies are twice the memory for all bodies.
    let mut waiting: FuturesUnordered<_> = (0..9).map(|_| long_query(250_000).into_future()).collect();
    waiting.next().await.unwrap().expect_error(503, "too many InfluxQL queries of this user are waiting");
    write(&gateway, &format!("m s=\"{}\"", "x".repeat(100_000))).await.expect(204);
    rows(&gateway, "CREATE DATABASE db").await;
    long_query(300_000).await.expect_error(400, "longer than 262144 bytes");
    long_query(1).user("collector", PASSWORD).await.expect_error(403, "ROLE_MEASUREMENT_READ");
}

#[tokio::test]
async fn running_waiting_and_sending_have_a_time_limit() {
    let switches = FaultSwitches::new();
    let gateway = start(switches.gateway().config("influx.query_seconds = 1")).await;
    write(&gateway, &format!("m f=1 {}", days_ago_ns(3))).await.expect(204);
    compact(&gateway).await;
    switches.hold("long-read");
    let held = join_all((0..3).map(|_| error_of(&gateway, USER, "SELECT sum(f) FROM m")));
    let (errors, ()) = tokio::join!(held, async {
        wait_for_running_queries(&gateway, 3).await;
        for _ in 0..2 {
            query(&gateway, "SHOW DATABASES").await.expect_error(503, "at most 3 InfluxQL queries");
        }
        switches.release("long-read");
    });
    assert!(errors.iter().all(|error| error.contains("influx.query_seconds")), "{errors:?}");

    let _stalled = start_stalled_query(&gateway).await;
    wait_for_running_queries(&gateway, 0).await;
}

#[tokio::test]
async fn the_local_time_zone_is_the_sites() {
    let gateway = start(Gateway::builder()).await;
    gateway.put("/tidegate/v1/site/settings", &json!({"timeZone": "Asia/Tokyo"})).await.expect(200);
    write(&gateway, "m f=1").await.expect(204);
    let response = gateway.get("/influx/query?db=db&q=SELECT+f+FROM+m+tz('Local')").await.expect(200).text();
    assert!(response.contains("+09:00\",1]"), "{response}");
}
