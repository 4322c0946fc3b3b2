//! Plugins that are compiled on another machine, or ahead of their first use.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::{Gateway, component, eventually, typed_subscription, value_of};

/// Checks for one plugin, because the others are compiled a few seconds after startup.
fn has_compiled(gateway: &Gateway, plugin: &str) -> bool {
    gateway.stderr().lines().any(|line| line.contains("plugin compiled") && line.contains(plugin))
}

/// Copies these components into `dir` and runs `tidegate plugin compile` on them.
fn compile(dir: &Path, names: &[&str], options: &[&str]) -> (bool, String, String) {
    for name in names {
        fs::write(dir.join(name), component(name)).unwrap();
    }
    let mut command = Command::new(crate::harness::binary());
    command.args(["plugin", "compile", "--output", "compiled"]).args(names).args(options).current_dir(dir);
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.success(), text(output.stdout), text(output.stderr))
}

async fn assert_precompiled_filter_works(options: &[&str], config: &str) {
    let dir = TempDir::new().unwrap();
    let (succeeded, out, error) = compile(dir.path(), &["type-filter", "fragments-to-copy"], options);
    assert!(succeeded && out.lines().count() == 2, "{out}{error}");
    let compiled = dir.path().join("compiled");
    let config = format!("[plugins]\ncompiled_dir = '{}'\n{config}", compiled.display());
    let gateway = Gateway::builder().cold_cache().config(&config).start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&typed_subscription("pumps", &device, "wanted")).await;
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
async fn precompiled_native_code_is_used() {
    assert_precompiled_filter_works(&[], "").await;
}

#[tokio::test]
async fn precompiled_interpreter_code_is_used() {
    assert_precompiled_filter_works(&["--for", "pulley"], "engine = 'pulley'").await;
}

#[tokio::test]
async fn upload_uses_and_keeps_precompiled_code() {
    let mut gateway = Gateway::start().await;
    let (succeeded, _, error) = compile(&gateway.path("."), &["sampling"], &[]);
    assert!(succeeded, "{error}");
    let file = fs::read_dir(gateway.path("compiled")).unwrap().next().unwrap().unwrap();
    let cached = gateway.data_dir().join("plugin-cache").join(file.file_name());
    // The gateway does not run code that other users could have written.
    fs::copy(file.path(), &cached).unwrap();
    let digest = file.file_name().into_string().unwrap().split('.').next().unwrap().to_owned();
    for name in gateway.compiled_files() {
        if name.starts_with(&format!("{digest}-")) {
            fs::remove_file(gateway.data_dir().join("plugin-cache").join(name)).unwrap();
        }
    }
    fs::rename(gateway.path("sampling"), gateway.path("mine.wasm")).unwrap();
    let (succeeded, out, error) = gateway.run(&["plugin", "upload", "mine.wasm"], "");
    assert!(succeeded, "{out}{error}");
    assert!(!has_compiled(&gateway, "mine"), "{}", gateway.stderr());
    let (succeeded, _, error) = gateway.run(&["plugin", "delete", "mine"], "");
    assert!(succeeded, "{error}");
    gateway.restart().await;
    assert!(cached.exists(), "precompiled code is kept, since the machine may have no compiler");
}

// wasmtime itself would load the code of an earlier patch release, which lacks the later security fixes.
#[test]
fn precompiled_file_is_named_after_the_full_version_of_wasmtime() {
    let lock = include_str!(concat!(repository_root!(), "/Cargo.lock"));
    let (_, entry) = lock.split_once("name = \"wasmtime\"\nversion = \"").unwrap();
    let (version, _) = entry.split_once('"').unwrap();
    let dir = TempDir::new().unwrap();
    let (succeeded, out, error) = compile(dir.path(), &["sampling"], &[]);
    assert!(succeeded && out.ends_with(&format!(".{version}.cwasm\n")), "{out}{error}");
}

#[test]
fn compile_errors_are_reported() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("script.js"), "function filter() {}").unwrap();
    let (succeeded, _, error) = compile(dir.path(), &[], &["script.js"]);
    assert!(!succeeded && error.starts_with("tidegate: script.js: scripts are not compiled"), "{error}");
    let (succeeded, _, error) = compile(dir.path(), &[], &["missing.wasm"]);
    assert!(!succeeded && error.starts_with("tidegate: cannot read missing.wasm: "), "{error}");
    let (succeeded, _, error) = compile(dir.path(), &[], &[]);
    assert!(!succeeded && error.contains("<FILES"), "{error}");
    fs::write(dir.path().join("compiled"), "a file").unwrap();
    let (succeeded, _, error) = compile(dir.path(), &["type-filter"], &[]);
    assert!(!succeeded && error.contains("cannot be written"), "{error}");
}

#[tokio::test]
async fn built_in_plugins_are_compiled_before_they_are_used() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let digest = sha256(&component("deadband"));
    for name in gateway.compiled_files().iter().filter(|name| name.starts_with(&digest)) {
        fs::remove_file(gateway.data_dir().join("plugin-cache").join(name)).unwrap();
    }
    gateway.start_process().await;
    eventually("the plugin is recompiled", async || {
        gateway.compiled_files().iter().any(|name| name.starts_with(&digest) && name.ends_with(".cwasm")).then_some(())
    })
    .await;
}

fn sha256(bytes: &[u8]) -> String {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
