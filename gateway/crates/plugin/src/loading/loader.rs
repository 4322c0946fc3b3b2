//! Loads a component: validates it, compiles it unless it is cached, and links it to the imports of its world.

use std::collections::HashSet;
use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::text::file_kind::{ExpectedFile, FileKind};
use tokio::sync::OnceCell;
use wasmtime::Engine;
use wasmtime::component::Component;
use wasmtime::component::types::ComponentItem;

use super::code_cache::CodeCache;
use super::compiler::{CompilePriority, Compiler};
use super::linked_plugin::{LoadedPlugin, Plugin, PluginId, World};
use super::wasm_source::WasmSource;
use crate::host::wasi;
use crate::workers::fair_lock::TenantFairLock;
use crate::{PluginError, PluginFault, PluginLimits};

const COMPONENT_FILE: ExpectedFile = ExpectedFile {
    name: "a WebAssembly component",
    accepts: &[FileKind::Component],
    advice: "to upload a script, build it if it is TypeScript, and use a file name that ends in .js, or the type \
             text/javascript over HTTP",
};

/// Imported by Rust crates that assume that this target is a browser.
const BROWSER_IMPORT: &str = "__wbindgen_placeholder__";

/// The package and version of `wit/plugin.wit`. Versions with the same major number are compatible.
const PACKAGE: &str = "tidegate:plugin/";
const VERSION: &str = "1.6.0";
/// The components of componentize-py import this interface and one of its types. Types need no implementation.
const PYTHON_TYPES: &str = "componentize-py:init/types";

/// How often a precompilation checks whether the compiler is free.
const PRECOMPILE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The component that runs scripts, in any world.
pub(crate) const SCRIPT_RUNNER_NAME: &str = "script-runner";
pub(crate) static SCRIPT_RUNNER_GZIP: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/script-runner.wasm.gz"));

pub(crate) fn script_runner_source() -> WasmSource {
    WasmSource::Embedded { name: SCRIPT_RUNNER_NAME, gzip: SCRIPT_RUNNER_GZIP }
}

pub(crate) struct PluginLoader {
    engine: Engine,
    limits: PluginLimits,
    compiler: Compiler,
    cache: CodeCache,
    /// Only one compilation runs at a time, since it takes a core and much memory.
    compile_lock: TenantFairLock,
    /// The compiled script runner, set when the first script is loaded.
    script_runner: OnceCell<Component>,
    expression_runner: OnceCell<Plugin>,
    compiled_count: AtomicUsize,
    loaded: Mutex<Vec<Weak<LoadedPlugin>>>,
}

impl PluginLoader {
    pub(crate) fn new(engine: &Engine, limits: &PluginLimits, compiler: &Compiler, cache: &Path) -> Self {
        Self {
            engine: engine.clone(),
            limits: limits.clone(),
            compiler: compiler.clone(),
            cache: CodeCache::open(cache, limits.compiled_dir.as_deref()),
            compile_lock: TenantFairLock::new(),
            script_runner: OnceCell::new(),
            expression_runner: OnceCell::new(),
            compiled_count: AtomicUsize::new(0),
            loaded: Mutex::default(),
        }
    }

    /// Loads a plugin on this thread, without a tokio runtime.
    pub(crate) fn load_blocking(&self, id: &PluginId, wasm: &WasmSource) -> Result<Plugin, PluginError> {
        let component = self.find(id, wasm).map_or_else(|| self.compile(id, wasm, CompilePriority::Normal), Ok);
        component.and_then(|component| self.link(id, wasm, &component)).map_err(|reason| component_error(id, reason))
    }

    /// Loads a plugin on the blocking thread pool. If it must be compiled, waits for the compile lock.
    pub(crate) async fn load(
        self: &Arc<Self>,
        id: PluginId,
        wasm: WasmSource,
        priority: CompilePriority,
    ) -> Result<Plugin, PluginError> {
        if let WasmSource::External(bytes) = &wasm {
            check_preamble(bytes).map_err(|reason| component_error(&id, reason))?;
        }
        let wasm = Arc::new(wasm);
        let component = self.find_or_compile(&id, &wasm, priority).await?;
        self.run_blocking(&id, &wasm, move |loader, id, wasm| loader.link(id, wasm, &component)).await
    }

    /// Pairs a script with the script runner. Syntax errors only show when it is configured.
    pub(crate) async fn load_script(
        self: &Arc<Self>,
        id: PluginId,
        world: World,
        text: &str,
    ) -> Result<Plugin, PluginError> {
        self.link_script(id, world, text, self.limits.log_lines_per_second).await.inspect(|plugin| self.track(plugin))
    }

    /// Like [`PluginLoader::load_script`], but the plugin's usage does not show in metrics.
    pub(crate) async fn link_script(
        self: &Arc<Self>,
        id: PluginId,
        world: World,
        text: &str,
        log_lines_per_second: u32,
    ) -> Result<Plugin, PluginError> {
        let component = self.script_runner().await?;
        Plugin::new(&self.engine, id, world, component, Some(text), log_lines_per_second)
            .map_err(|reason| component_error(&PluginId::built_in(SCRIPT_RUNNER_NAME), reason))
    }

    /// The script runner as the plugin that evaluates expressions. It is loaded on first use.
    pub(crate) async fn expression_runner(self: &Arc<Self>) -> Result<&Plugin, PluginError> {
        let link = || async {
            let id = PluginId::built_in(SCRIPT_RUNNER_NAME);
            let component = self.script_runner().await?;
            Plugin::for_expressions(&self.engine, id.clone(), component).map_err(|reason| component_error(&id, reason))
        };
        self.expression_runner.get_or_try_init(link).await
    }

    async fn script_runner(self: &Arc<Self>) -> Result<&Component, PluginError> {
        let id = PluginId::built_in(SCRIPT_RUNNER_NAME);
        let wasm = Arc::new(script_runner_source());
        self.script_runner.get_or_try_init(|| self.find_or_compile(&id, &wasm, CompilePriority::Normal)).await
    }

    /// Compiles a component into the cache, unless it is there already.
    pub(crate) async fn precompile(self: &Arc<Self>, name: &str, wasm: WasmSource) -> Result<(), PluginError> {
        // Do not queue for the lock: an input that loads several plugins would have to wait between them.
        while self.compile_lock.is_locked() {
            tokio::time::sleep(PRECOMPILE_POLL_INTERVAL).await;
        }
        self.find_or_compile(&PluginId::built_in(name), &Arc::new(wasm), CompilePriority::Low).await.map(drop)
    }

    async fn find_or_compile(
        self: &Arc<Self>,
        id: &PluginId,
        wasm: &Arc<WasmSource>,
        priority: CompilePriority,
    ) -> Result<Component, PluginError> {
        if let Some(component) = self.run_blocking(id, wasm, |loader, id, wasm| Ok(loader.find(id, wasm))).await? {
            return Ok(component);
        }
        let guard = self.compile_lock.acquire(id.tenant.as_ref()).await;
        let guard = guard.map_err(|fault| PluginError::Fault { plugin: id.clone(), fault })?;
        self.run_blocking(id, wasm, move |loader, id, wasm| {
            let _guard = guard;
            // The previous holder of the lock may have compiled the same component.
            loader.find(id, wasm).map_or_else(|| loader.compile(id, wasm, priority), Ok)
        })
        .await
    }

    async fn run_blocking<T: Send + 'static>(
        self: &Arc<Self>,
        id: &PluginId,
        wasm: &Arc<WasmSource>,
        work: impl FnOnce(&Self, &PluginId, &WasmSource) -> Result<T, String> + Send + 'static,
    ) -> Result<T, PluginError> {
        let loader = Arc::clone(self);
        let plugin = id.clone();
        let wasm = Arc::clone(wasm);
        match tokio::task::spawn_blocking(move || work(&loader, &plugin, &wasm)).await {
            Ok(result) => result.map_err(|reason| component_error(id, reason)),
            Err(join_error) if join_error.is_cancelled() => {
                Err(PluginError::Fault { plugin: id.clone(), fault: PluginFault::Stopped })
            }
            Err(panicked) => Err(component_error(id, format!("failed to load: {panicked}"))),
        }
    }

    fn find(&self, id: &PluginId, wasm: &WasmSource) -> Option<Component> {
        self.cache
            .find(&self.engine, &wasm.digest())
            .inspect(|_| tracing::debug!(plugin = %id, "compiled code taken from the cache"))
    }

    fn compile(&self, id: &PluginId, wasm: &WasmSource, priority: CompilePriority) -> Result<Component, String> {
        let code = self.compiler.compile(&self.engine, &self.limits, id, &wasm.bytes(), priority)?;
        self.compiled_count.fetch_add(1, Relaxed);
        self.cache.insert(&self.engine, &wasm.digest(), &code).map_err(|error| format!("{error:#}"))
    }

    /// If linking fails, the compiled code is removed from the cache.
    fn link(&self, id: &PluginId, wasm: &WasmSource, component: &Component) -> Result<Plugin, String> {
        detect_world(&self.engine, component)
            .and_then(|world| {
                Plugin::new(&self.engine, id.clone(), world, component, None, self.limits.log_lines_per_second)
            })
            .inspect(|plugin| self.track(plugin))
            .inspect_err(|_| self.cache.remove(&wasm.digest()))
    }

    fn track(&self, plugin: &Plugin) {
        let mut loaded = self.loaded.lock();
        loaded.retain(|plugin| plugin.strong_count() > 0);
        loaded.push(Arc::downgrade(&plugin.0));
    }

    /// The plugins that are still in use.
    pub(crate) fn loaded_plugins(&self) -> Vec<Plugin> {
        let loaded = self.loaded.lock();
        loaded.iter().filter_map(Weak::upgrade).map(Plugin).collect()
    }

    /// Deletes the compiled code of the component with this digest.
    pub(crate) async fn remove_cached(self: &Arc<Self>, component: String) {
        let loader = Arc::clone(self);
        let _ = tokio::task::spawn_blocking(move || loader.cache.remove(&component)).await;
    }

    /// Deletes all compiled code except for the components with these digests.
    pub(crate) async fn retain_cached(self: &Arc<Self>, components: HashSet<String>) {
        let loader = Arc::clone(self);
        let _ = tokio::task::spawn_blocking(move || loader.cache.retain(&components)).await;
    }

    /// How many components had to be compiled.
    #[cfg(test)]
    pub(crate) fn compiled_count(&self) -> usize {
        self.compiled_count.load(Relaxed)
    }

    /// Makes waiting and future compilations fail.
    pub(crate) fn stop(&self) {
        self.compile_lock.close();
    }
}

fn component_error(plugin: &PluginId, reason: String) -> PluginError {
    PluginError::Component { plugin: plugin.clone(), reason }
}

pub(crate) fn check_preamble(wasm: &[u8]) -> Result<(), String> {
    let reason = match FileKind::of(wasm) {
        Some(FileKind::CoreModule) if memchr::memmem::find(wasm, BROWSER_IMPORT.as_bytes()).is_some() => {
            "it imports __wbindgen_placeholder__, which only browsers have. One of its crates was built for \
             JavaScript, as chrono is with its default features: give that crate 'default-features = false' in \
             Cargo.toml"
        }
        Some(FileKind::CoreModule) => "it is a core module; convert it to a component with 'wasm-tools component new'",
        Some(FileKind::Empty) => "the file is empty; build or copy it again",
        Some(_) => return COMPONENT_FILE.check(wasm).map_err(|error| error.to_string()),
        None => &format!("it is not a WebAssembly component; {}", COMPONENT_FILE.advice),
    };
    Err(reason.to_owned())
}

/// Returns the world that a component implements. The error says what its author has to change.
fn detect_world(engine: &Engine, component: &Component) -> Result<World, String> {
    let component = component.component_type();
    let exports = component.exports(engine).filter_map(|(name, _)| parse_interface_name(name));
    let mut worlds: Vec<_> = exports
        .filter_map(|(interface, version)| Some((World::from_exported_interface(interface)?, version)))
        .collect();
    // A driver exports the interface of decoders too.
    if worlds.iter().any(|(world, _)| *world == World::Driver) {
        worlds.retain(|(world, _)| *world != World::Decoder);
    }
    let Some(&(world, version)) = worlds.first() else {
        let interfaces = World::ALL.map(|world| format!("{PACKAGE}{}", world.exported_interface())).join(" nor ");
        return Err(format!("it exports neither {interfaces}: build it for one of the worlds of wit/plugin.wit"));
    };
    if worlds.len() > 1 {
        return Err(
            "it exports more than one of the gateway's interfaces: build it for one world of wit/plugin.wit".into()
        );
    }
    check_version(world.exported_interface(), version, "exports")?;
    for (name, import) in component.imports(engine) {
        match parse_interface_name(name) {
            Some((interface, version)) if world.allowed_imports().contains(&interface) => {
                check_version(interface, version, "imports")?;
            }
            _ if wasi::is_supported(name) || name == PYTHON_TYPES || matches!(import.ty, ComponentItem::Type(_)) => {}
            _ if name.starts_with("wasi:") => {
                return Err(format!(
                    "it imports {name}, but plugins get only the core interfaces of WASI 0.2: build it for that version, \
                     without this import"
                ));
            }
            _ => {
                let allowed = world.allowed_imports().join(", ");
                return Err(format!("it imports {name}; a {} may only import {PACKAGE}{{{allowed}}}", world.name()));
            }
        }
    }
    Ok(world)
}

/// Splits the name of a gateway interface into interface and version.
fn parse_interface_name(name: &str) -> Option<(&str, &str)> {
    let name = name.strip_prefix(PACKAGE)?;
    Some(name.split_once('@').unwrap_or((name, "")))
}

fn check_version(interface: &str, version: &str, verb: &str) -> Result<(), String> {
    let major = |version: &str| version.split('.').next().map(str::to_owned);
    if major(version) == major(VERSION) {
        return Ok(());
    }
    Err(format!(
        "it {verb} {PACKAGE}{interface}@{version}, and this gateway has version {VERSION}: build it with the \
         wit/plugin.wit of this gateway"
    ))
}
