//! What a write stores, merges and refuses.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use serde_json::json;

use super::{days_ago_ns, rows, start, write};
use crate::harness::Gateway;
use crate::storage::history::compact;

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[tokio::test]
async fn all_types_come_back_exactly() {
    let mut gateway = start(Gateway::builder()).await;
    let time = days_ago_ns(5) + 123_456_789;
    let text = format!("two\nlines {}", "é".repeat(400));
    let fields = format!("b=t,f=0.1,i={}i,s=\"{text}\",u={}u", i64::MIN + 1, u64::MAX);
    write(&gateway, &format!("type,a\\ b=c\\,d {fields} {time}")).await.expect(204);
    let expected = json!([[time, "c,d", true, 0.1, i64::MIN + 1, text, u64::MAX]]);
    assert_eq!(rows(&gateway, "SELECT * FROM type").await, expected);
    assert_eq!(compact(&gateway).await["sealed"], 1);
    gateway.restart().await;
    assert_eq!(rows(&gateway, "SELECT * FROM type").await, expected);
}

#[tokio::test]
async fn both_routes_take_gzip_and_every_precision() {
    let gateway = start(Gateway::builder()).await;
    let start_ns = days_ago_ns(2);
    let units = [
        ("n", 1),
        ("us", 1_000),
        ("ms", 1_000_000),
        ("s", 1_000_000_000),
        ("m", 60_000_000_000),
        ("h", 3_600_000_000_000),
    ];
    for (precision, unit_ns) in units {
        for (route, field) in [("write?db=db&rp=", "a"), ("api/v2/write?org=any&bucket=db/autogen", "b")] {
            let body = gzip(&format!("m {field}=1i {}", start_ns / unit_ns + 1));
            let request = gateway.call("POST", &format!("/influx/{route}&precision={precision}"));
            request.body("text/plain", body).header("Content-Encoding", "gzip").await.expect(204);
        }
    }
    assert_eq!(rows(&gateway, "SELECT a, b FROM m").await, json!(units.map(|(_, unit_ns)| [start_ns + unit_ns, 1, 1])));
}

/// Checks the count and the sum of the field `a` in both query APIs.
async fn assert_totals(gateway: &Gateway, count: u32, sum: u32) {
    assert_eq!(rows(gateway, "SELECT count(a), sum(a) FROM m WHERE h = '0'").await, json!([[0, count, sum]]));
    let path = "/tidegate/v1/history?value=db:m,h%3D0/m.a&from=30d&step=1d&aggregate=count,sum&format=csv";
    let table = gateway.get(path).await.expect(200).text();
    assert!(table.trim_end().ends_with(&format!(",{count},{sum}")), "{table}");
}

#[tokio::test]
async fn repeated_points_merge_in_rows_and_in_chunks() {
    let mut gateway = start(Gateway::builder()).await;
    let time = days_ago_ns(5);
    // More series than one step looks up, each with three points in one millisecond.
    let batch = |fields: &str| String::from_iter((0..60).map(|n| format!("m,h={} {fields} {}\n", n / 3, time + n % 3)));
    for response in join_all((0..4).map(|_| write(&gateway, &batch("a=1i")).into_future())).await {
        response.expect(204);
    }
    assert_totals(&gateway, 3, 3).await;
    gateway.restart().await;
    write(&gateway, &(batch("a=7i,b=1i") + &batch("a=2i"))).await.expect(204);
    assert_totals(&gateway, 3, 6).await;

    assert_eq!(compact(&gateway).await["sealed"], 60);
    gateway.restart().await;
    write(&gateway, &batch("a=2i")).await.expect(204);
    assert_eq!(compact(&gateway).await["sealed"], 0, "a retry writes nothing");
    write(&gateway, &batch("a=5i")).await.expect(204);
    assert_totals(&gateway, 3, 15).await;
    assert_eq!(rows(&gateway, "SELECT sum(a), sum(b) FROM m").await, json!([[0, 300, 60]]));
}

#[tokio::test]
async fn good_lines_are_stored_and_the_first_bad_one_is_named() {
    let gateway = start(Gateway::builder().default_retention().config("influx.values_per_tag = 2")).await;
    let response = write(&gateway, "m,id=1 f=1i\nm,id=1 f=1.5\nnonsense\nm,id=2 f=2i").await;
    response.expect_error(400, "is type float, already exists as type integer (line 2) dropped=2");
    assert_eq!(rows(&gateway, "SELECT sum(f) FROM m").await, json!([[0, 3]]));
    let wide_point = ["a", "b", "c"].map(|field| format!("wide {field}=\"{}\"\n", "x".repeat(100_000))).concat();
    for (lines, reason) in [
        ("m f=on", "partial write: unable to parse 'm f=on': invalid boolean"),
        ("m f=1i 1700000000", "check the precision"),
        ("m f=1i -1", "the years 1970 to 2261"),
        (&wide_point, "256 KiB; use several measurements (line 3)"),
        (r"m,device=db:m\,id\=1 f=1i", "writes to itself"),
        ("m,id=3 f=1i", "tag \"id\" of measurement \"m\" has 2 values"),
    ] {
        write(&gateway, lines).await.expect_error(400, reason);
    }
    let (_, status, _) = gateway.run(&["status"], "");
    assert!(status.contains("8 influx_line") && status.contains("max-values-per-tag"), "{status}");
}

#[tokio::test]
async fn bad_requests_are_refused_whole() {
    let gateway = start(Gateway::builder().config("[limits]\nbulk_bytes = 65536\nbody_bytes = 65536")).await;
    for (target, status, reason) in [
        ("write", 400, "database is required"),
        ("write?db=other", 404, "database not found"),
        ("api/v2/write?bucket=other", 404, "CREATE DATABASE"),
        ("write?db=db&rp=week", 400, "retention policy not found"),
        ("write?db=db&precision=d", 400, "invalid precision"),
    ] {
        gateway
            .call("POST", &format!("/influx/{target}"))
            .body("text/plain", "m f=1")
            .await
            .expect_error(status, reason);
    }
    let large = gzip(&"m f=1\n".repeat(20_000));
    for (body, encoding, status, reason) in [
        (large.clone(), "gzip", 413, "limits.bulk_bytes"),
        (large[..40].to_vec(), "gzip", 400, "not valid gzip"),
        (large, "br", 415, "must be gzip"),
    ] {
        let request = gateway.call("POST", "/influx/write?db=db").body("text/plain", body);
        request.header("Content-Encoding", encoding).await.expect_error(status, reason);
    }
    write(&gateway, "").await.expect(204);
    assert!(rows(&gateway, "SHOW MEASUREMENTS").await.is_null());

    // This takes several batches.
    let time = days_ago_ns(1);
    write(&gateway, &String::from_iter((0..2000).map(|n| format!("m f=1 {}\n", time + n)))).await.expect(204);
    assert_eq!(rows(&gateway, "SELECT count(f) FROM m").await, json!([[0, 2000]]));
}

#[tokio::test]
async fn lines_that_expand_are_stored_in_bounded_memory() {
    let gateway = start(Gateway::builder()).await;
    let measurement = "温".repeat(255);
    let fields = Vec::from_iter((0..1000).map(|n| format!("f{n}=t"))).join(",");
    let time = days_ago_ns(1);
    let line = |n: i64| format!("{measurement} {fields} {}\n", time + n);
    write(&gateway, &line(0)).await.expect(204);
    let peak_before_kib = gateway.peak_rss_kib();
    // In one batch, the names of their values would take over 100 MB.
    let response = write(&gateway, &(String::from_iter((1..100).map(line)) + "nonsense")).await;
    response.expect_error(400, "(line 100) dropped=1");
    let growth_kib = gateway.peak_rss_kib() - peak_before_kib;
    assert!(growth_kib < 60 << 10, "{growth_kib} KiB");
    assert_eq!(rows(&gateway, "SELECT count(f999) FROM /./").await, json!([[0, 100]]));
}

#[cfg(debug_assertions)]
#[tokio::test]
async fn a_failing_or_stalled_disk_gives_503() {
    let switches = crate::storage::crash::switches::FaultSwitches::new();
    let gateway = start(switches.gateway().config("[limits]\nbulk_bytes = 65536\nbody_bytes = 65536")).await;
    let time = days_ago_ns(1);
    let line = |n: i64| format!("m s=\"{}\" {}", "x".repeat(40_000), time + n);
    write(&gateway, &line(0)).await.expect(204);

    switches.hold("staged");
    let stalled = tokio::spawn(write(&gateway, &line(1)).send());
    switches.reached("staged").await;
    write(&gateway, &line(2)).await.expect_error(503, "too many points are waiting");
    switches.release("staged");
    stalled.await.unwrap().unwrap().expect(204);

    switches.fail_commits();
    assert_eq!(write(&gateway, &line(2)).await.expect(503).header("retry-after"), Some("1"));
    switches.allow_commits();
    crate::harness::eventually("a retry", async || (write(&gateway, &line(2)).await.status == 204).then_some(())).await;
    assert_eq!(rows(&gateway, "SELECT count(s) FROM m").await, json!([[0, 3]]));
}

#[tokio::test]
async fn a_collector_leaves_the_end_of_the_store_to_equipment() {
    let gateway =
        start(Gateway::builder().config("[store]\nmax_bytes = 8388608\n[retention]\nwhen_full = 'refuse'")).await;
    let meter = gateway.device("meter").await;
    let fields: Vec<_> = (0..100).map(|number| format!("f{number}={number}")).collect();
    let first_ns = days_ago_ns(0);
    for batch in 0.. {
        assert!(batch < 2000, "the store never fills up");
        let lines: String =
            (0..20).map(|line| format!("host {} {}\n", fields.join(","), first_ns + batch * 20 + line)).collect();
        let response = write(&gateway, &lines).await;
        if response.status != 204 {
            assert_eq!(response.status, 503);
            assert!(response.text().contains("the store is 90 % full"), "{}", response.text());
            break;
        }
    }
    for value in 0..100 {
        gateway.measure(&meter, "energy", value).await;
    }
}
