//! One start reports all errors of the configuration.

use std::fs;
use std::net::TcpListener;

use crate::harness::ChildProcess;

#[tokio::test]
async fn one_start_reports_all_configuration_errors() {
    let directory = tempfile::tempdir().unwrap();
    let config = "consumer.window = 0\nstore.maxbytes = 5\nhttp.https_addr = '127.0.0.1:0'\npush.ca = 'none.pem'\n\
                  plugins.builtin_dir = 'none'\nmqtt.allow_plain = false\nngsi.auth = 'none'";
    fs::write(directory.path().join("config.toml"), config).unwrap();
    let arguments = ["serve", "--lan", "--config", "config.toml", "--site", "none.toml", "--data", "data"];
    let env = [("TIDEGATE_LOG__FORMAT".to_owned(), "xml".to_owned())];
    let mut program = ChildProcess::spawn(&arguments, &env, directory.path(), "serve");
    assert_eq!(program.wait().await.code(), Some(1));
    let expected = [
        "cannot start",
        "config.toml: consumer.window must be",
        "did you mean \"store.max_bytes\"",
        "TIDEGATE_LOG__FORMAT: log.format must be",
        "mqtt.addr 0.0.0.0:1883 is not on loopback",
        "http.tls_cert must name",
        "http.tls_key must name",
        "ngsi.allow_open",
        "push.ca",
        "plugins.builtin_dir",
        "none.toml",
    ];
    let stderr = program.stderr();
    assert_eq!(stderr.lines().count(), expected.len(), "{stderr}");
    for (line, cause) in stderr.lines().zip(expected) {
        assert!(line.contains(cause), "{cause}: {stderr}");
    }
    assert!(!directory.path().join("data").exists());
}

#[tokio::test]
async fn one_start_reports_all_ports_that_are_taken() {
    let directory = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    let arguments = ["serve", "--http", &taken, "--mqtt", &taken];
    let mut program = ChildProcess::spawn(&arguments, &[], directory.path(), "serve");
    assert_eq!(program.wait().await.code(), Some(1));
    let stderr = program.stderr();
    assert!(stderr.contains("(http.addr") && stderr.contains("(mqtt.addr"), "{stderr}");
}
