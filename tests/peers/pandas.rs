//! Runs the guide's example for pandas.

use std::process::Command;

use serde_json::json;

use crate::harness::{Gateway, PASSWORD, USER};
use crate::storage::history::query::create_device;
use crate::storage::history::{HOUR_MS, compact, days_ago, post_all, reading};

const CHECKS: &str = "
assert list(frame) == ['inside/temperature', 'outside/temperature'], frame
assert 20.5 < frame.iloc[0, 0] < 21 and -2.5 < frame.iloc[0, 1] < -2, frame
assert list(frame.iloc[1]) == [21, -2] and list(frame.iloc[-1]) == [21, -2], frame
assert len(frame) >= 250 and set(frame.index.hour) == {0}, frame.index
";

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn pandas_reads_history_from_summer_and_winter() {
    let gateway = Gateway::start().await;
    gateway.put("/tidegate/v1/site/settings", &json!({"timeZone": "Europe/Berlin"})).await.expect(200);
    for (serial, number) in [("inside", 20.0), ("outside", -3.0)] {
        let device = create_device(&gateway, serial).await;
        for time_ms in [250, 130, 10].map(days_ago) {
            let first = reading(&device, "temperature", time_ms, number);
            let second = reading(&device, "temperature", time_ms + HOUR_MS, number + 1.0);
            post_all(&gateway, &[first, second]).await;
        }
    }
    compact(&gateway).await;

    let page = std::fs::read_to_string(concat!(repository_root!(), "/docs/guide/history.md")).unwrap();
    let example = page.split("```python\n").nth(1).unwrap().split("```").next().unwrap();
    let python = std::env::var_os("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON names a Python that has pandas");
    let output = Command::new(python)
        .args(["-c", &format!("{example}{CHECKS}")])
        .env("TIDEGATE_URL", format!("http://{}", gateway.addr))
        .envs([("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
