//! WASI 0.2 without capabilities, so that the unchanged output of standard toolchains loads.
//!
//! A guest gets random bytes, the time that a script of its kind gets, and standard output and error, which go to its
//! log. It has no directory, environment variable or argument, cannot create a socket, and traps if it uses
//! `wasi:http`, which JavaScript toolchains import whether they need it or not.

mod clocks;
mod output;

use std::sync::LazyLock;

use tokio::runtime::{Builder, EnterGuard, Runtime};
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, HasSelf, Linker, ResourceTable, ResourceType};
use wasmtime::{Engine, Result};
use wasmtime_wasi::p2::bindings::clocks::{monotonic_clock, wall_clock};
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};

use self::output::CapturedOutput;
use super::functions::HostState;
use crate::sandbox::bindings::filter::tidegate::plugin::log::{Host as _, Level};

const PACKAGES: [&str; 7] = ["cli", "clocks", "filesystem", "http", "io", "random", "sockets"];
const MAX_RANDOM_BYTES: u64 = 1 << 20;
/// The limit on streams, pollables and other resources, which are in the gateway's memory and not in the guest's.
const MAX_RESOURCES: usize = 1000;

/// wasmtime-wasi polls its streams through tokio, and would start a runtime with threads if it found none. All streams
/// and timers of a guest are always ready, so this one needs neither threads nor drivers.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().build().expect("invariant: a runtime without drivers starts"));

/// A thread that calls guests must hold this guard.
pub(crate) fn enter_runtime() -> EnterGuard<'static> {
    RUNTIME.enter()
}

/// Whether an import is an interface of WASI 0.2.
pub(crate) fn is_supported(import: &str) -> bool {
    let package = import.strip_prefix("wasi:").and_then(|name| name.split_once('/'));
    package.is_some_and(|(package, interface)| PACKAGES.contains(&package) && interface.contains("@0.2."))
}

/// The WASI side of a guest.
pub(crate) struct WasiState {
    context: WasiCtx,
    table: ResourceTable,
    stdout: CapturedOutput,
    stderr: CapturedOutput,
    /// What the wall clock shows, in milliseconds since 1970.
    pub(crate) wall_clock_ms: i64,
    monotonic_ns: u64,
}

impl WasiState {
    pub(crate) fn new() -> Self {
        let stdout = CapturedOutput::default();
        let stderr = CapturedOutput::default();
        let context = WasiCtx::builder()
            .stdout(stdout.clone())
            .stderr(stderr.clone())
            .allow_tcp(false)
            .allow_udp(false)
            .allow_ip_name_lookup(false)
            .max_random_size(MAX_RANDOM_BYTES)
            .build();
        let mut table = ResourceTable::new();
        table.set_max_capacity(MAX_RESOURCES);
        Self { context, table, stdout, stderr, wall_clock_ms: 0, monotonic_ns: 0 }
    }

    /// The line of standard error that says why a guest has crashed, in the forms of Python, JavaScript, Go and Rust.
    pub(crate) fn crash_reason(&self) -> Option<String> {
        let text = self.stderr.text();
        let is_exception = |line: &&str| {
            let name = line.split(':').next().unwrap_or_default();
            name == "panic" || (!name.contains(' ') && (name.ends_with("Error") || name.ends_with("Exception")))
        };
        let after_panic = || text.lines().skip_while(|line| !line.contains("panicked at")).nth(1);
        let reason = text.lines().rev().find(is_exception).or_else(after_panic).or_else(|| text.lines().last());
        reason.map(str::to_owned)
    }
}

impl HostState {
    fn wasi(&mut self) -> &mut WasiState {
        self.wasi.as_deref_mut().expect("invariant: a guest that imports WASI has this state")
    }

    /// Logs what the guest has written since the last time. After a crash, standard error is the stack of the fault.
    pub(crate) fn flush_wasi_output(&mut self, has_crashed: bool) {
        let Some(wasi) = &self.wasi else { return };
        let stdout = wasi.stdout.take_text();
        let mut stderr = wasi.stderr.take_text();
        // A trial shows only lines.
        if has_crashed && self.log.user.is_some() {
            self.log.stack = Some(std::mem::take(&mut stderr).trim().to_owned());
        }
        for (level, text) in [(Level::Info, &stdout), (Level::Warn, &stderr)] {
            for line in text.lines().filter(|line| !line.trim().is_empty()) {
                let _ = self.write(level, line.to_owned());
            }
        }
    }
}

impl WasiView for HostState {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        let WasiState { context, table, .. } = self.wasi();
        WasiCtxView { ctx: context, table }
    }
}

/// The linker must allow shadowing.
pub(crate) fn add_to_linker(linker: &mut Linker<HostState>, engine: &Engine, component: &Component) -> Result<()> {
    wasmtime_wasi::p2::add_to_linker_sync(linker)?;
    wall_clock::add_to_linker::<_, HasSelf<WasiState>>(linker, HostState::wasi)?;
    monotonic_clock::add_to_linker::<_, HasSelf<WasiState>>(linker, HostState::wasi)?;
    add_http_traps(linker, engine, component)
}

/// Defines the component's imports of `wasi:http` as functions that trap.
fn add_http_traps(linker: &mut Linker<HostState>, engine: &Engine, component: &Component) -> Result<()> {
    // An interface also lists the resources that it takes from earlier ones, and those must not be defined again.
    let mut known_resources = Vec::new();
    for (interface, import) in component.component_type().imports(engine) {
        let ComponentItem::ComponentInstance(instance) = import.ty else { continue };
        let mut stubs = interface.starts_with("wasi:http/").then(|| linker.instance(interface)).transpose()?;
        for (name, export) in instance.exports(engine) {
            match (export.ty, &mut stubs) {
                (ComponentItem::Resource(resource), stubs) if !known_resources.contains(&resource) => {
                    known_resources.push(resource);
                    if let Some(stubs) = stubs {
                        stubs.resource(name, ResourceType::host::<()>(), |_, _| Ok(()))?;
                    }
                }
                (ComponentItem::ComponentFunc(_), Some(stubs)) => {
                    stubs.func_new(name, |_, _, _, _| wasmtime::bail!("plugins have no access to the network"))?;
                }
                _ => {}
            }
        }
    }
    Ok(())
}
