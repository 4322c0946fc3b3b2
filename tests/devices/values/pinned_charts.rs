//! Pinned charts, through the API, the command line and the site file.

use super::*;

const CHARTS: &str = "/tidegate/v1/pins/charts";
const SITE: &str = "/tidegate/v1/site";

async fn charts(gateway: &Gateway) -> Value {
    gateway.get(CHARTS).await.expect(200).json()["charts"].take()
}

async fn assert_bad_charts_are_refused(gateway: &Gateway) {
    gateway.put(&format!("{CHARTS}/a"), &json!({})).await.expect_error(422, "1 to 10 values");
    let long_name = format!("{CHARTS}/{}", "x".repeat(81));
    gateway.put(&long_name, &json!({"values": ["a/b"]})).await.expect_error(422, "1 to 80");
}

#[tokio::test]
async fn charts_are_pinned_exported_limited_and_pruned() {
    let mut gateway = Gateway::start().await;
    assert_bad_charts_are_refused(&gateway).await;
    let run = |gateway: &Gateway, command: &str| {
        let (succeeded, stdout, stderr) = gateway.run(&command.split(' ').collect::<Vec<_>>(), "");
        assert!(succeeded, "{stderr}");
        stdout
    };
    let table = run(&gateway, "chart create In/out inside/t --consumption meter/energy --range 7d --no-marks");
    assert!(table.contains("inside/t, meter/energy"), "{table}");
    gateway.kill9();
    gateway.start_process().await;
    let chart = json!({"values": ["inside/t"], "consumption": ["meter/energy"], "range": "7d", "marks": false});
    let mut site = gateway.get(SITE).await.expect(200).json();
    assert_eq!(site["charts"], json!({"In/out": chart}));
    assert_eq!(gateway.put(SITE, &site).await.expect(200).json()["changes"], json!([]));

    let stranger = gateway.tenant("other").await;
    assert_eq!(gateway.get(CHARTS).user(&stranger, PASSWORD).await.expect(200).json()["charts"], json!([]));
    gateway.delete(&format!("{CHARTS}/In%2Fout")).user(&stranger, PASSWORD).await.expect_error(404, "no such chart");

    for number in 2..=12 {
        site["charts"][format!("more{number}")] = chart.clone();
    }
    gateway.put(SITE, &site).await.expect(200);
    gateway.put(&format!("{CHARTS}/extra"), &chart).await.expect_error(422, "At most 12");
    gateway.put(SITE, &json!({"charts": {"extra": chart}})).await.expect_error(422, "limit of 12");
    gateway.put(&format!("{CHARTS}/more2"), &charts(&gateway).await[0]).await.expect(200);

    let kept = json!({"charts": {"more2": {"values": ["a/b"], "from": "2026-01-01 01:00:00+0100"}}});
    gateway.put(&format!("{SITE}?prune=true"), &kept).await.expect(200);
    assert_eq!(charts(&gateway).await, json!([{"name": "more2", "values": ["a/b"], "from": "2026-01-01T00:00:00Z"}]));
    assert_eq!(gateway.put(SITE, &kept).await.expect(200).json()["changes"], json!([]));
    assert_eq!(run(&gateway, "chart delete more2"), "");
}
