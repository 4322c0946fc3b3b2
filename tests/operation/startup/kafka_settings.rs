//! Errors in the `kafka` section of the configuration.

use std::fs;

use crate::harness::ChildProcess;

/// Runs `tidegate serve`, which must fail without creating a database. Returns everything that it printed.
async fn failed_start(config: &str, env: &[(&str, &str)]) -> String {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("config.toml"), config).unwrap();
    let arguments = ["serve", "--config", "config.toml", "--data", "data", "--http", "127.0.0.1:0", "--mqtt", "off"];
    let env: Vec<_> = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let mut program = ChildProcess::spawn(&arguments, &env, directory.path(), "serve");
    let status = program.wait().await;
    let output = program.stdout() + &program.stderr();
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(!directory.path().join("data/tidegate.db").exists(), "a database was created: {output}");
    output
}

#[cfg(not(feature = "kafka"))]
#[tokio::test]
async fn build_without_kafka_refuses_bootstrap_servers() {
    let from_file = failed_start("[kafka]\nbootstrap_servers = ['127.0.0.1:9092']", &[]).await;
    let from_env = failed_start("", &[("TIDEGATE_KAFKA__BOOTSTRAP_SERVERS", "127.0.0.1:9092")]).await;
    for output in [from_file, from_env] {
        assert!(output.contains("kafka.bootstrap_servers") && output.contains("--features kafka"), "{output}");
    }
}

#[tokio::test]
async fn invalid_password_setting_is_not_printed() {
    let output = failed_start("[kafka]\npassword = x27182818\n", &[]).await;
    assert!(output.contains("line 2") && !output.contains("27182818"), "{output}");
    let output = failed_start("", &[("TIDEGATE_KAFKA_PASSWORD", "27182818")]).await;
    assert!(output.contains("TIDEGATE_KAFKA__PASSWORD") && !output.contains("27182818"), "{output}");
}
