//! Plugins that are compiled on another machine, or ahead of their first use.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{Gateway, component, eventually, typed, value_of};

/// Checks for one plugin, because the others are compiled a few seconds after startup.
fn has_compiled(gateway: &Gateway, plugin: &str) -> bool {
    gateway.stderr().lines().any(|line| line.contains("plugin compiled") && line.contains(plugin))
}

/// Copies these components into `dir` and runs `tidegate plugin compile` on them.
fn compile(folder: &Path, names: &[&str], options: &[&str]) -> (bool, String, String) {
    for name in names {
        fs::write(folder.join(name), component(name)).unwrap();
    }
    let mut command = Command::new(crate::harness::binary());
    command.args(["plugin", "compile", "--out", "compiled"]).args(names).args(options).current_dir(folder);
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.success(), text(output.stdout), text(output.stderr))
}

async fn filters_with_what_was_compiled_for(options: &[&str], config: &str) {
    let folder = TempDir::new().unwrap();
    let (done, out, error) = compile(folder.path(), &["type-filter", "fragments-to-copy"], options);
    assert!(done && out.lines().count() == 2, "{out}{error}");
    let compiled = folder.path().join("compiled");
    let config = format!("[plugins]\ncompiled_dir = '{}'\n{config}", compiled.display());
    let gateway = Gateway::setup().cold().config(&config).start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&typed("pumps", &device, "wanted")).await;
    let mut consumer = gateway.consumer("pumps", "me").await;
    assert!(!has_compiled(&gateway, "type-filter"), "{}", gateway.stderr());
    // Truncate the files, as `cp` does before it writes.
    for file in fs::read_dir(compiled).unwrap() {
        fs::write(file.unwrap().path(), "").unwrap();
    }
    gateway.measure(&device, "unwanted", 1).await;
    gateway.measure(&device, "wanted", 2).await;
    assert_eq!(value_of(&consumer.receive().await.json()), 2);
}

#[tokio::test]
async fn a_gateway_uses_code_for_its_processor() {
    filters_with_what_was_compiled_for(&[], "").await;
}

#[tokio::test]
async fn a_gateway_uses_code_for_the_interpreter() {
    filters_with_what_was_compiled_for(&["--for", "pulley"], "engine = 'pulley'").await;
}

#[tokio::test]
async fn an_upload_finds_its_code_in_the_data_directory_and_leaves_it_there() {
    let mut gateway = Gateway::start().await;
    let (done, _, error) = compile(&gateway.path("."), &["sampling"], &[]);
    assert!(done, "{error}");
    let file = fs::read_dir(gateway.path("compiled")).unwrap().next().unwrap().unwrap();
    let kept = gateway.data().join("plugin-cache").join(file.file_name());
    // The gateway does not run code that other users could have written.
    fs::copy(file.path(), &kept).unwrap();
    let digest = file.file_name().into_string().unwrap().split('.').next().unwrap().to_owned();
    for name in gateway.compiled() {
        if name.starts_with(&format!("{digest}-")) {
            fs::remove_file(gateway.data().join("plugin-cache").join(name)).unwrap();
        }
    }
    fs::rename(gateway.path("sampling"), gateway.path("mine.wasm")).unwrap();
    let (done, out, error) = gateway.run(&["plugin", "upload", "mine.wasm"], "");
    assert!(done, "{out}{error}");
    assert!(!has_compiled(&gateway, "mine"), "{}", gateway.stderr());
    let (done, _, error) = gateway.run(&["plugin", "delete", "mine"], "");
    assert!(done, "{error}");
    gateway.restart().await;
    assert!(kept.exists(), "precompiled code is kept, since the machine may have no compiler");
}

#[test]
fn what_cannot_be_compiled_is_told() {
    let folder = TempDir::new().unwrap();
    fs::write(folder.path().join("script.js"), "function filter() {}").unwrap();
    let (done, _, error) = compile(folder.path(), &[], &["script.js"]);
    assert!(!done && error.starts_with("tidegate: script.js: scripts are not compiled"), "{error}");
    let (done, _, error) = compile(folder.path(), &[], &["missing.wasm"]);
    assert!(!done && error.starts_with("tidegate: missing.wasm cannot be read: "), "{error}");
    let (done, _, error) = compile(folder.path(), &[], &[]);
    assert!(!done && error.contains("<FILES"), "{error}");
    fs::write(folder.path().join("compiled"), "a file").unwrap();
    let (done, _, error) = compile(folder.path(), &["type-filter"], &[]);
    assert!(!done && error.contains("cannot be written"), "{error}");
}

#[tokio::test]
async fn built_in_plugins_are_compiled_before_they_are_used() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let digest = sha256(&component("deadband"));
    for name in gateway.compiled().iter().filter(|name| name.starts_with(&digest)) {
        fs::remove_file(gateway.data().join("plugin-cache").join(name)).unwrap();
    }
    gateway.restart_process().await;
    eventually("the plugin is recompiled", async || {
        gateway.compiled().iter().any(|name| name.starts_with(&digest) && name.ends_with(".cwasm")).then_some(())
    })
    .await;
}

fn sha256(bytes: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
