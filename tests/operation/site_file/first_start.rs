//! `serve --site` on an empty data directory.

use std::fs;

use crate::harness::{ChildProcess, Gateway, loopback};

const GUIDE: &str = include_str!(concat!(repository_root!(), "/docs/guide/site-file.md"));

#[tokio::test]
async fn first_site_file_of_the_guide_starts_a_new_gateway() {
    let example = GUIDE.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, example).unwrap();
    let builder = Gateway::builder().without_database().env("TIDEGATE_SITE", file.path().to_str().unwrap());
    let gateway = builder.start().await;
    let applied = gateway.get(super::SITE).await.expect(200).json();
    assert_eq!(applied["mqtt"]["permissions"]["zigbee"]["publish"][0], "zigbee2mqtt/#");
    assert_eq!(applied["outputs"]["influx"]["format"], "influx");
}

#[tokio::test]
async fn failure_after_the_first_commits_prints_its_reason() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("site.toml"), "[mqtt.permissions.meter]\npublish = ['meter/#']").unwrap();
    let addr = loopback().to_string();
    let arguments = ["serve", "--http", &addr, "--mqtt", &addr, "--site", "site.toml", "--ready-file", "missing/ready"];
    let mut process = ChildProcess::spawn(&arguments, &[], directory.path(), "serve");
    assert_eq!(process.wait().await.code(), Some(1));
    let stderr = process.stderr();
    assert!(stderr.contains("cannot write the ready file") && !stderr.contains("panicked"), "{stderr}");
}

#[tokio::test]
async fn faulty_file_stops_a_gateway_whose_stored_setup_is_empty() {
    let directory = tempfile::tempdir().unwrap();
    // Only the running gateway finds this error, so the second start has a database.
    fs::write(directory.path().join("site.toml"), "[devices.hall]\nnmae = 'Hall'").unwrap();
    let addr = loopback().to_string();
    let arguments = ["serve", "--http", &addr, "--mqtt", "off", "--site", "site.toml"];
    for name in ["first", "second"] {
        let mut process = ChildProcess::spawn(&arguments, &[], directory.path(), name);
        assert_eq!(process.wait().await.code(), Some(1));
        assert!(process.stderr().contains("devices.hall.nmae"), "{}", process.stderr());
    }
}
