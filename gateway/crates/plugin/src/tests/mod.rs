#![allow(clippy::unwrap_used, reason = "tests")]

mod built_in;
mod commands;
mod cryptography;
mod discovery;
mod drivers;
mod expressions;
mod limits;
mod memory;
mod named_plugins;
mod parallel_decoding;
mod rules;
mod script_language;
mod scripts;
mod state;
mod stored_state;
mod uploads;
mod uses;
mod wasi;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tempfile::TempDir;
use tidegate_base::generated_docs::repository_root;
use tidegate_base::message::{Action, ApiName, Message, Tenant};

use super::loading::compiler::Compiler;
use super::state_store::MemoryStore;
use super::*;

const FILTER: BuiltInPlugin = BuiltInPlugin::TypeFilter;
const TRANSFORM: BuiltInPlugin = BuiltInPlugin::FragmentsToCopy;

/// The committed component of a plugin.
fn component_file(name: &str) -> PathBuf {
    repository_root().join(format!("gateway/components/{name}.wasm"))
}

/// The test cases of a built-in plugin.
fn vectors(name: &str) -> Vec<u8> {
    fs::read(repository_root().join(format!("tests/vectors/{name}.json"))).unwrap()
}

/// One cache for all tests and runs, since compiling takes most of their time.
fn shared_cache() -> PathBuf {
    std::env::current_exe().unwrap().with_file_name("tidegate-plugin-cache")
}

/// A directory in which a faulty guest has the name of a built-in plugin.
fn replacement_dir(plugin: BuiltInPlugin, faulty: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    let component = component_file(&format!("faulty/{faulty}"));
    fs::copy(component, dir.path().join(plugin.name()).with_extension("wasm")).unwrap();
    dir
}

/// The time limit for tests in which it is meant to end a call. A virtual machine can stall for 100 ms, and count that
/// as the thread's CPU time, so the calls that must succeed need this much.
const SHORT_CALL_MS: u64 = 250;

/// The gateway's defaults, with a time limit that no stall of the machine reaches. A call that exceeds the limit loses
/// its instance.
fn default_limits() -> PluginLimits {
    PluginLimits { call_ms: 10_000, ..PluginLimits::default() }
}

/// Limits with little memory, which is quick to fill, and without quarantine.
fn small_limits() -> PluginLimits {
    PluginLimits { memory_bytes: 16 << 20, quarantine_faults: u32::MAX, ..default_limits() }
}

fn start(limits: &PluginLimits) -> Plugins {
    Plugins::start(limits, &Compiler::InProcess, &shared_cache(), None).unwrap()
}

fn start_with_replacement(limits: &PluginLimits, plugin: BuiltInPlugin, faulty: &str) -> Plugins {
    Plugins::start(limits, &Compiler::InProcess, &shared_cache(), Some(replacement_dir(plugin, faulty).path())).unwrap()
}

fn message(kind: &str, body: &str) -> Arc<Message> {
    Arc::new(Message {
        tenant: "t1".into(),
        api: ApiName::new("measurements", 12),
        action: Action::Create,
        source: "17".into(),
        kind: (!kind.is_empty()).then(|| kind.into()),
        time: "2026-11-30T00:00:00Z".into(),
        body: Bytes::copy_from_slice(body.as_bytes()),
        record: None,
    })
}

async fn instance(plugins: &Plugins, plugin: BuiltInPlugin, settings: &str) -> PluginInstance {
    plugins.configure(&"t1".into(), plugins.built_in(plugin), settings, 1).await.unwrap()
}

async fn run_filter(
    plugins: &Plugins,
    instance: &PluginInstance,
    messages: Vec<Arc<Message>>,
) -> Vec<Result<bool, PluginFault>> {
    plugins.filter_uncached(vec![(instance.clone(), messages)]).await.remove(0).per_message
}

async fn run_transform(
    plugins: &Plugins,
    instance: &PluginInstance,
    messages: Vec<Arc<Message>>,
) -> Vec<Result<Bytes, PluginFault>> {
    let results = plugins.transform(vec![(instance.clone(), messages)]).await.remove(0).per_message;
    results.into_iter().map(|result| result.map(|body| body.bytes)).collect()
}

fn messages(count: usize) -> Vec<Arc<Message>> {
    (0..count).map(|_| message("a", r#"{"id":"1"}"#)).collect()
}

fn with_api(api: &str, body: &str) -> Arc<Message> {
    Arc::new(Message { api: api.to_owned().into(), ..Message::clone(&message("", body)) })
}

async fn run_filter_cached(
    plugins: &Plugins,
    instance: &PluginInstance,
    messages: Vec<Arc<Message>>,
) -> Vec<Result<bool, PluginFault>> {
    plugins.filter(vec![(instance.clone(), messages)]).await.remove(0).per_message
}

fn messages_of_types<'a>(types: impl IntoIterator<Item = &'a str>) -> Vec<Arc<Message>> {
    types.into_iter().map(|kind| message(kind, "{}")).collect()
}

fn component(name: &str) -> Vec<u8> {
    fs::read(component_file(name)).unwrap()
}

fn id(name: &str) -> PluginId {
    PluginId { tenant: Some("t1".into()), name: name.into(), version: 1 }
}

async fn load(plugins: &Plugins, wasm: &[u8]) -> Result<Plugin, String> {
    match plugins.load(id("mine"), PluginSource::Component(wasm)).await {
        Ok(plugin) => Ok(plugin),
        Err(PluginError::Component { plugin, reason }) if plugin == id("mine") => Err(reason),
        Err(other) => panic!("{other:?}"),
    }
}

/// Starts with the built-in plugins, or with those in the directory that the build script sets to compare two builds.
fn start_components() -> Plugins {
    let components = std::env::var_os("TIDEGATE_COMPONENTS").map(PathBuf::from);
    Plugins::start(&default_limits(), &Compiler::InProcess, &shared_cache(), components.as_deref()).unwrap()
}

fn from_source(source: &str, kind: &str) -> Arc<Message> {
    Arc::new(Message { source: source.into(), ..Message::clone(&message(kind, "{}")) })
}

async fn stateful_filter(plugins: &Plugins, subscription: u64) -> PluginInstance {
    plugins.configure(&"t1".into(), plugins.built_in(FILTER), "", subscription).await.unwrap()
}

async fn script(plugins: &Plugins, world: World, text: &str) -> Result<Plugin, String> {
    // Give each script its own plugin id.
    static VERSION: AtomicU32 = AtomicU32::new(1);
    let id = PluginId { version: VERSION.fetch_add(1, Relaxed), ..id("script") };
    match plugins.load(id.clone(), PluginSource::Script { world, text }).await {
        Ok(plugin) => Ok(plugin),
        Err(PluginError::Component { plugin, reason }) if plugin == id => Err(reason),
        Err(other) => panic!("{other:?}"),
    }
}

async fn configure(plugins: &Plugins, plugin: &Plugin, settings: &str) -> PluginInstance {
    with_memory(plugins.configure(&"t1".into(), plugin, settings, 1).await.unwrap())
}

/// Gives an instance a state of its own, as a subscription does.
fn with_memory(instance: PluginInstance) -> PluginInstance {
    instance.with_store(Arc::new(MemoryStore::default()))
}
