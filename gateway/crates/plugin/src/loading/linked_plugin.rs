//! A loaded plugin: its id, its world, and its compiled and linked code.

use std::collections::HashMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::Histogram;
use tidegate_base::telemetry::LogThrottle;
use wasmtime::component::{Component, HasSelf, InstancePre, Linker};
use wasmtime::{Engine, Store};

use super::compiler::compilation_counter;
use crate::calls::decoder::DecoderExports;
use crate::faults::usage_and_failures::{PluginUsage, UsageCounters};
use crate::host::functions::HostState;
use crate::host::measurements::AddedMeasurements;
use crate::host::wasi;
use crate::metrics;
use crate::sandbox::bindings::decoder::tidegate::plugin::measurements;
use crate::sandbox::bindings::decoder::{Decoder, DecoderPre};
use crate::sandbox::bindings::discovery::tidegate::plugin::{control, discovery};
use crate::sandbox::bindings::driver::tidegate::plugin::{connection, cryptography, secrets};
use crate::sandbox::bindings::filter::tidegate::plugin::units;
use crate::sandbox::bindings::filter::{Filter, FilterPre};
use crate::sandbox::bindings::metadata::MetadataPre;
use crate::sandbox::bindings::processor::{Processor, ProcessorPre};
use crate::sandbox::bindings::script::exports::tidegate::plugin::{deciding, driving, encoding};
use crate::sandbox::bindings::script::{ScriptRunner, ScriptRunnerPre};
use crate::sandbox::bindings::transform::TransformPre;
use crate::sandbox::guest::{Guest, load_script};
use crate::{PluginFault, ScriptModule};

/// The kind of a plugin, which is its world in `wit/plugin.wit`.
#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "PluginWorld")]
pub enum World {
    /// Decides which messages pass.
    Filter,
    /// Rewrites message bodies.
    Transform,
    /// Sets the headers of notifications.
    #[schemars(description = "Supplies the headers or metadata that are sent with messages.")]
    Metadata,
    /// Turns the raw messages of an input into objects.
    Decoder,
    /// Splits, combines or aggregates messages.
    Processor,
    /// Decides when a rule acts.
    Rule,
    /// Talks to equipment over TCP or a serial port, and decodes what it has read.
    Driver,
}

/// Identifies one version of a plugin.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PluginId {
    /// The owner. `None` for built-in plugins, which all tenants can use.
    pub tenant: Option<Tenant>,
    /// Unique among the owner's plugins.
    pub name: Arc<str>,
    /// Starts at 1. Numbers are never reused.
    pub version: u32,
}

/// A plugin in memory. Cheap to clone.
#[derive(Clone)]
pub struct Plugin(pub(crate) Arc<LoadedPlugin>);

/// A weak reference to a [`Plugin`].
#[derive(Clone)]
pub struct WeakPlugin(Weak<LoadedPlugin>);

impl WeakPlugin {
    /// Returns the plugin if it is still in memory.
    #[must_use]
    pub fn upgrade(&self) -> Option<Plugin> {
        self.0.upgrade().map(Plugin)
    }
}

/// A plugin that is compiled and linked.
pub(crate) struct LoadedPlugin {
    id: PluginId,
    code: PluginCode,
    /// Whether the plugin imports functions, so that its results may depend on more than its arguments.
    pub(crate) has_imports: bool,
    pub(crate) imports_wasi: bool,
    /// Usage by tenant. An uploaded plugin has only one entry.
    usages: Mutex<HashMap<Tenant, Arc<UsageCounters>>>,
    /// The duration of a batch, including retries.
    pub(crate) call_seconds: Histogram,
    /// Keeps faults from flooding the log.
    pub(crate) fault_log_throttle: LogThrottle,
    /// Keeps the guest's own lines from flooding the log.
    pub(crate) guest_log_throttle: Arc<LogThrottle>,
}

enum PluginCode {
    Filter(FilterPre<HostState>),
    Transform(TransformPre<HostState>),
    Metadata(MetadataPre<HostState>),
    /// A component of the world `codec` also has an encoder.
    Decoder(DecoderPre<HostState>, Option<encoding::GuestIndices>),
    Driver(DecoderPre<HostState>, driving::GuestIndices),
    Processor(ProcessorPre<HostState>),
    Rule(InstancePre<HostState>, deciding::GuestIndices),
    /// The script runner, for the expressions of rules.
    Expressions(ScriptRunnerPre<HostState>),
    /// The script runner, with the script's world, its text, and that text as the runner takes it.
    Script(ScriptRunnerPre<HostState>, World, Box<str>, Arc<ScriptModule>),
    /// A plugin without code. Every call fails with this fault.
    Placeholder(World, PluginFault),
}

impl World {
    pub(crate) const ALL: [Self; 7] =
        [Self::Filter, Self::Transform, Self::Metadata, Self::Decoder, Self::Processor, Self::Rule, Self::Driver];

    /// Whether such a plugin decodes the raw messages of an input.
    #[must_use]
    pub fn decodes(self) -> bool {
        matches!(self, Self::Decoder | Self::Driver)
    }

    /// Whether the gateway stores a state for each source of such a plugin.
    #[must_use]
    pub fn has_stored_state(self) -> bool {
        matches!(self, Self::Decoder | Self::Processor | Self::Rule | Self::Driver)
    }

    /// The name in `wit/plugin.wit`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Filter => "filter",
            Self::Transform => "transform",
            Self::Metadata => "metadata",
            Self::Decoder => "decoder",
            Self::Processor => "processor",
            Self::Rule => "rule",
            Self::Driver => "driver",
        }
    }

    /// Parses a name from `wit/plugin.wit`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|world| world.name() == name)
    }

    pub(crate) fn exported_interface(self) -> &'static str {
        match self {
            Self::Filter => "filtering",
            Self::Transform => "transforming",
            Self::Metadata => "describing",
            Self::Decoder => "decoding",
            Self::Processor => "processing",
            Self::Rule => "deciding",
            Self::Driver => "driving",
        }
    }

    pub(crate) fn from_exported_interface(interface: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|world| world.exported_interface() == interface)
    }

    pub(crate) fn allowed_imports(self) -> Vec<&'static str> {
        let imports: &[&str] = match self {
            Self::Filter => &[
                "types",
                "body-access",
                "source-access",
                "source-details",
                "source-state",
                "keys",
                "tables",
                "units",
                "log",
            ],
            Self::Transform => &[
                "types",
                "source-access",
                "source-details",
                "source-state",
                "keys",
                "tables",
                "content-type",
                "units",
                "log",
            ],
            Self::Metadata => &["types", "log"],
            Self::Decoder | Self::Driver => &[
                "types",
                "log",
                "notices",
                "sender",
                "measurements",
                "values",
                "quality",
                "time-zones",
                "device-types",
                "commands",
                "discovery",
                "control",
            ],
            Self::Processor => {
                &["types", "source-access", "source-details", "keys", "tables", "log", "time-zones", "units"]
            }
            Self::Rule => &["device-types", "log", "time-zones"],
        };
        let further: &[&str] = match self {
            Self::Decoder => &["keys"],
            Self::Driver => &["connection", "secrets", "cryptography"],
            _ => &[],
        };
        [imports, further].concat()
    }
}

impl PluginId {
    /// The id of a plugin that is embedded in the binary.
    #[must_use]
    pub fn built_in(name: &str) -> Self {
        Self { tenant: None, name: name.into(), version: 1 }
    }

    /// The label for metrics that outlive the plugin. All uploaded plugins share one.
    pub(crate) fn metric_label(&self) -> &str {
        if self.tenant.is_some() { "uploaded" } else { &self.name }
    }
}

impl fmt::Display for PluginId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tenant {
            None => f.write_str(&self.name),
            Some(_) => write!(f, "{} version {}", self.name, self.version),
        }
    }
}

impl Plugin {
    /// Links a component to the imports of its world. If `script` is given, the component must be the script runner.
    /// The error names the missing import or export.
    pub(crate) fn new(
        engine: &Engine,
        id: PluginId,
        world: World,
        component: &Component,
        script: Option<&str>,
        log_lines_per_second: u32,
    ) -> Result<Self, String> {
        let code = PluginCode::new(engine, world, component, script).map_err(|error| format!("{error:#}"))?;
        let is_types = |name: &str| name.starts_with("tidegate:plugin/types@");
        let has_imports = component.component_type().imports(engine).any(|(name, _)| !is_types(name));
        Ok(Self::from_code(id, code, has_imports, log_lines_per_second))
    }

    /// Links the script runner for evaluating expressions.
    pub(crate) fn for_expressions(engine: &Engine, id: PluginId, runner: &Component) -> Result<Self, String> {
        let pre = link(engine, runner).and_then(ScriptRunnerPre::new);
        let code = PluginCode::Expressions(pre.map_err(|error| format!("{error:#}"))?);
        Ok(Self::from_code(id, code, true, 0))
    }

    /// A placeholder for a plugin that could not be loaded. Every call fails with [`PluginFault::Unavailable`].
    #[must_use]
    pub fn unavailable(id: PluginId, world: World, reason: &str) -> Self {
        Self::from_code(id, PluginCode::Placeholder(world, PluginFault::Unavailable(reason.into())), false, 0)
    }

    /// A placeholder for a plugin that is not loaded yet. Every call fails with [`PluginFault::Loading`].
    #[must_use]
    pub fn loading(id: PluginId, world: World) -> Self {
        Self::from_code(id, PluginCode::Placeholder(world, PluginFault::Loading), false, 0)
    }

    fn from_code(id: PluginId, code: PluginCode, has_imports: bool, log_lines_per_second: u32) -> Self {
        compilation_counter(id.metric_label()).increment(0);
        Self(Arc::new(LoadedPlugin {
            usages: Mutex::default(),
            call_seconds: metrics::PLUGIN_CALL_SECONDS.with(&[id.metric_label()]),
            imports_wasi: code.instance_pre().is_ok_and(|pre| imports_wasi(pre.engine(), pre.component())),
            id,
            code,
            has_imports,
            fault_log_throttle: LogThrottle::new(1),
            guest_log_throttle: Arc::new(LogThrottle::new(log_lines_per_second)),
        }))
    }

    /// The owner, name and version.
    #[must_use]
    pub fn id(&self) -> &PluginId {
        &self.0.id
    }

    /// Creates a weak reference.
    #[must_use]
    pub fn downgrade(&self) -> WeakPlugin {
        WeakPlugin(Arc::downgrade(&self.0))
    }

    /// The kind of plugin.
    #[must_use]
    pub fn world(&self) -> World {
        match self.0.code {
            PluginCode::Filter(_) => World::Filter,
            PluginCode::Transform(_) => World::Transform,
            PluginCode::Metadata(_) => World::Metadata,
            PluginCode::Decoder(..) => World::Decoder,
            PluginCode::Driver(..) => World::Driver,
            PluginCode::Processor(_) => World::Processor,
            PluginCode::Rule(..) | PluginCode::Expressions(_) => World::Rule,
            PluginCode::Script(_, world, ..) | PluginCode::Placeholder(world, _) => world,
        }
    }

    /// The names of the interfaces that the component imports.
    #[must_use]
    pub fn imports(&self) -> Vec<String> {
        let Ok(pre) = self.0.code.instance_pre() else { return Vec::new() };
        pre.component().component_type().imports(pre.engine()).map(|(name, _)| name.to_owned()).collect()
    }

    /// Whether the component imports this interface of `wit/plugin.wit`.
    #[must_use]
    pub fn imports_interface(&self, interface: &str) -> bool {
        let prefix = format!("tidegate:plugin/{interface}@");
        self.imports().iter().any(|name| name.starts_with(&prefix))
    }

    /// Whether it imports the function that looks up rows. A plugin that is not loaded may do so.
    #[must_use]
    pub fn may_read_tables(&self) -> bool {
        match self.0.script_module() {
            Some(script) => script.imports.iter().any(|(name, _)| matches!(name.as_str(), "lookup" | "*")),
            None => self.load_fault().is_some() || self.imports_interface("tables"),
        }
    }

    /// Whether it is a script that uses `lookup`, although its world has no tables. A site file would not change
    /// such a script in step with its tables. The linker cannot refuse it, because all scripts share one runner.
    pub(crate) fn misuses_lookup(&self) -> bool {
        let Some(script) = self.0.script_module() else { return false };
        let is_lookup = |(name, variable): &(String, String)| {
            name == "lookup" || (name == "*" && script.body.contains(&format!("{variable}.lookup(")))
        };
        script.imports.iter().any(is_lookup) && !self.world().allowed_imports().contains(&"tables")
    }

    /// Whether it is JavaScript, and not a component.
    #[must_use]
    pub fn is_script(&self) -> bool {
        self.0.is_script()
    }

    /// The fault of a placeholder, or `None` if the plugin can be called.
    pub(crate) fn load_fault(&self) -> Option<&PluginFault> {
        self.0.code.instance_pre().err()
    }
}

impl PartialEq for Plugin {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || (self.id(), self.load_fault()) == (other.id(), other.load_fault())
    }
}

impl Eq for Plugin {}

impl Hash for Plugin {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id().hash(state);
    }
}

impl fmt::Debug for Plugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id())
    }
}

impl LoadedPlugin {
    /// Creates the store for one instance.
    pub(crate) fn new_store(&self, host: HostState) -> Result<Store<HostState>, PluginFault> {
        Ok(Store::new(self.code.instance_pre().map_err(Clone::clone)?.engine(), host))
    }

    pub(crate) fn is_script(&self) -> bool {
        matches!(self.code, PluginCode::Script(..) | PluginCode::Expressions(_))
    }

    /// The text of the script.
    pub(crate) fn script(&self) -> Option<&str> {
        if let PluginCode::Script(_, _, text, _) = &self.code { Some(text) } else { None }
    }

    pub(crate) fn script_module(&self) -> Option<&Arc<ScriptModule>> {
        if let PluginCode::Script(.., module) = &self.code { Some(module) } else { None }
    }

    /// Whether the code runs in the interpreter.
    pub(crate) fn is_interpreted(&self) -> bool {
        self.code.instance_pre().is_ok_and(|pre| pre.engine().is_pulley())
    }

    /// Instantiates and configures the plugin. The inner error is the guest's rejection of the settings.
    pub(crate) fn configure(
        &self,
        store: &mut Store<HostState>,
        settings: &str,
    ) -> wasmtime::Result<Result<Guest, String>> {
        Ok(match &self.code {
            PluginCode::Filter(pre) => {
                let filter = pre.instantiate(&mut *store)?;
                let interest = filter.tidegate_plugin_filtering().call_configure(store, settings)?;
                interest.map(|interest| Guest::filter(filter, interest))
            }
            PluginCode::Transform(pre) => {
                let transform = pre.instantiate(&mut *store)?;
                let interest = transform.tidegate_plugin_transforming().call_configure(store, settings)?;
                interest.map(|interest| Guest::Transform(transform, interest))
            }
            PluginCode::Metadata(pre) => {
                let metadata = pre.instantiate(&mut *store)?;
                let interest = metadata.tidegate_plugin_describing().call_configure(store, settings)?;
                interest.map(|interest| Guest::Metadata(metadata, interest))
            }
            PluginCode::Decoder(pre, encoder) => {
                let instance = pre.instance_pre().instantiate(&mut *store)?;
                let decoder = Decoder::new(&mut *store, &instance)?;
                let encoder = encoder.as_ref().map(|encoder| encoder.load(&mut *store, &instance)).transpose()?;
                configure_decoder(DecoderExports::Component(decoder, encoder), store, Some(settings))?
            }
            PluginCode::Driver(pre, driver) => {
                let instance = pre.instance_pre().instantiate(&mut *store)?;
                let decoder = Decoder::new(&mut *store, &instance)?;
                let driver = driver.load(&mut *store, &instance)?;
                configure_decoder(DecoderExports::Driver(decoder, driver), store, Some(settings))?
            }
            PluginCode::Processor(pre) => {
                configure_processor(pre.instantiate(&mut *store)?, store, Some(settings), false)?
            }
            PluginCode::Rule(pre, rule) => {
                let instance = pre.instantiate(&mut *store)?;
                configure_rule(rule.load(&mut *store, &instance)?, store, Some(settings))?
            }
            PluginCode::Expressions(pre) => {
                let runner = pre.instantiate(&mut *store)?.tidegate_script_runner_expressions().clone();
                // The first call prepares the instance, which must not count against an expression's time limit.
                runner.call_evaluate(store, &[], (&[], &[], &[]))?;
                Ok(Guest::Expressions(runner))
            }
            PluginCode::Script(pre, world, _, module) => configure_script(pre, *world, module, store, settings)?,
            PluginCode::Placeholder(_, fault) => wasmtime::bail!("{fault}"),
        })
    }

    pub(crate) fn tenant_usage(&self, tenant: &Tenant) -> Arc<UsageCounters> {
        let mut usages = self.usages.lock();
        Arc::clone(usages.entry(tenant.clone()).or_default())
    }

    /// The usage by one tenant, or by all tenants.
    pub(crate) fn usage(&self, tenant: Option<&Tenant>) -> PluginUsage {
        let usages = self.usages.lock();
        let selected = usages.iter().filter(|(using_tenant, _)| tenant.is_none_or(|tenant| tenant == *using_tenant));
        let mut sum = PluginUsage::default();
        selected.for_each(|(_, tenant_usage)| sum.add(&tenant_usage.snapshot()));
        sum
    }
}

/// With empty settings, the script is only compiled.
fn configure_script(
    pre: &ScriptRunnerPre<HostState>,
    world: World,
    module: &ScriptModule,
    store: &mut Store<HostState>,
    settings: &str,
) -> wasmtime::Result<Result<Guest, String>> {
    let settings = Some(settings).filter(|settings| !settings.is_empty());
    let instance = pre.instance_pre().instantiate(&mut *store)?;
    let runner = ScriptRunner::new(&mut *store, &instance)?;
    if let Err(error) = load_script(&runner, store, world, module)? {
        return Ok(Err(error));
    }
    match world {
        World::Filter | World::Transform | World::Metadata => {
            let scripting = runner.tidegate_script_runner_scripting();
            let takes_state = settings.map(|settings| scripting.call_configure(store, settings)).transpose()?;
            Ok(takes_state.unwrap_or(Ok(false)).map(|takes_state| Guest::Script(Box::new(runner), world, takes_state)))
        }
        World::Decoder | World::Driver => configure_decoder(DecoderExports::Script(Box::new(runner)), store, settings),
        // The runner exports the same interfaces as components of these worlds.
        World::Rule => configure_rule(runner.tidegate_plugin_deciding().clone(), store, settings),
        World::Processor => configure_processor(Processor::new(&mut *store, &instance)?, store, settings, true),
    }
}

/// `settings` is `None` for a script that should only be compiled.
fn configure_decoder(
    decoder: DecoderExports,
    store: &mut Store<HostState>,
    settings: Option<&str>,
) -> wasmtime::Result<Result<Guest, String>> {
    let Some(settings) = settings else { return Ok(Ok(Guest::Decoder(decoder, Arc::default()))) };
    let source_key = decoder.configure(store, settings)?;
    Ok(source_key.and_then(|source_key| Guest::decoder(decoder, source_key)))
}

/// See [`configure_decoder`].
fn configure_processor(
    processor: Processor,
    store: &mut Store<HostState>,
    settings: Option<&str>,
    is_script: bool,
) -> wasmtime::Result<Result<Guest, String>> {
    let configured = settings.map(|settings| processor.tidegate_plugin_processing().call_configure(store, settings));
    Ok(configured.transpose()?.unwrap_or(Ok(())).map(|()| Guest::Processor { processor, is_script }))
}

/// See [`configure_decoder`].
fn configure_rule(
    rule: deciding::Guest,
    store: &mut Store<HostState>,
    settings: Option<&str>,
) -> wasmtime::Result<Result<Guest, String>> {
    let configured = settings.map(|settings| rule.call_configure(store, settings));
    Ok(configured.transpose()?.unwrap_or(Ok(())).map(|()| Guest::Rule(rule)))
}

fn imports_wasi(engine: &Engine, component: &Component) -> bool {
    component.component_type().imports(engine).any(|(name, _)| wasi::is_supported(name))
}

/// Offers the imports of all worlds. The loader has refused a component that imports more than its world allows.
fn link(engine: &Engine, component: &Component) -> wasmtime::Result<InstancePre<HostState>> {
    let mut linker = Linker::new(engine);
    linker.allow_shadowing(true);
    if imports_wasi(engine, component) {
        wasi::add_to_linker(&mut linker, engine, component)?;
    }
    Filter::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    ScriptRunner::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    measurements::add_to_linker::<_, HasSelf<AddedMeasurements>>(&mut linker, |host| &mut host.measurements)?;
    units::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    discovery::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    control::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    connection::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    secrets::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    cryptography::add_to_linker::<_, HasSelf<HostState>>(&mut linker, |host| host)?;
    linker.instantiate_pre(component)
}

impl PluginCode {
    /// The linked component, or the fault of a placeholder.
    fn instance_pre(&self) -> Result<&InstancePre<HostState>, &PluginFault> {
        match self {
            Self::Filter(pre) => Ok(pre.instance_pre()),
            Self::Transform(pre) => Ok(pre.instance_pre()),
            Self::Metadata(pre) => Ok(pre.instance_pre()),
            Self::Decoder(pre, _) | Self::Driver(pre, _) => Ok(pre.instance_pre()),
            Self::Processor(pre) => Ok(pre.instance_pre()),
            Self::Rule(pre, _) => Ok(pre),
            Self::Script(pre, ..) | Self::Expressions(pre) => Ok(pre.instance_pre()),
            Self::Placeholder(_, fault) => Err(fault),
        }
    }

    fn new(engine: &Engine, world: World, component: &Component, script: Option<&str>) -> wasmtime::Result<Self> {
        let pre = link(engine, component)?;
        if let Some(text) = script {
            let module = Arc::new(ScriptModule::parse(text));
            return Ok(Self::Script(ScriptRunnerPre::new(pre)?, world, text.into(), module));
        }
        match world {
            World::Filter => FilterPre::new(pre).map(Self::Filter),
            World::Transform => TransformPre::new(pre).map(Self::Transform),
            World::Metadata => MetadataPre::new(pre).map(Self::Metadata),
            World::Processor => ProcessorPre::new(pre).map(Self::Processor),
            World::Decoder => {
                let encoder = encoding::GuestIndices::new(&pre).ok();
                Ok(Self::Decoder(DecoderPre::new(pre)?, encoder))
            }
            World::Driver => {
                let driver = driving::GuestIndices::new(&pre)?;
                Ok(Self::Driver(DecoderPre::new(pre)?, driver))
            }
            World::Rule => {
                let rule = deciding::GuestIndices::new(&pre)?;
                Ok(Self::Rule(pre, rule))
            }
        }
    }
}
