//! Sandboxed WebAssembly plugins, which filter messages and transform their bodies.
//!
//! Each [`PluginInstance`] is assigned to one worker thread, where a live WebAssembly instance is created on demand. A
//! failed call discards the live instance, and only the messages that cause the failure get a [`PluginFault`]. No other
//! module uses wasmtime.

mod answer;
mod bindings;
mod built_in;
mod compiled_code;
pub mod compiled_elsewhere;
pub mod compiler;
mod describe;
mod engine;
mod exact_numbers;
mod guest;
mod host;
mod instance;
mod json_pointer;
mod limits;
mod live_instances;
mod loaded;
mod loader;
mod named_setting;
pub mod processor;
mod quarantine;
mod stopwatch;
mod tenant_turns;
#[cfg(test)]
mod tests;
mod threads;
mod trials;
mod usage;
mod verdict_cache;

use std::collections::HashSet;
use std::hash::RandomState;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OnceCell;

pub use self::answer::{Answered, Fault, Interest, PluginError, Verdict};
pub use self::built_in::{BuiltIn, built_ins};
use self::built_in::{COMPONENTS, noted_digest, replacement};
pub use self::compiled_code::digest;
use self::compiler::Compiler;
use self::describe::Describe;
use self::guest::{Judge, Shape, Traits};
pub use self::host::LogLine;
pub use self::instance::Instance;
use self::instance::Key;
pub use self::limits::PluginLimits;
pub use self::loaded::{Plugin, PluginId, WeakPlugin, World};
use self::loader::{Loader, SCRIPT_RUNNER, SCRIPT_RUNNER_NAME, Wasm};
use self::named_setting::named;
pub use self::quarantine::{Quarantine, QuarantineChange, Quarantined};
use self::threads::Pool;
pub use self::trials::{Trial, Trials};
pub use self::usage::{LastFault, Usage};
pub use self::verdict_cache::KnownVerdicts;
use self::verdict_cache::Memory;
use crate::base::message::{Message, Tenant};

const SCRIPT_BYTES: usize = 256 << 10;
/// How often to try to acquire a permit for a stateful instance, and the delay in between. A subscription that was just
/// deleted holds its permit until its last in-flight message is done.
const LOOKS: usize = 10;
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// The code of a plugin.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// A component of one of the worlds in `wit/plugin.wit`.
    Component(&'a [u8]),
    /// A JavaScript function, which the script runner compiles. `plugins/script-runner/runner.js` defines what is
    /// allowed.
    Script {
        /// Whether the script is a filter or a transform.
        world: World,
        /// The source text.
        text: &'a str,
    },
}

/// A cheaply cloned handle to the loaded plugins and their worker threads. Dropping the last handle stops the threads.
#[derive(Clone)]
pub struct Plugins(Arc<Inner>);

struct Inner {
    pool: Pool,
    loader: Arc<Loader>,
    memory: Memory,
    hasher: RandomState,
    settings_bytes: usize,
    component_bytes: u64,
    /// One for each of [`COMPONENTS`].
    built_in: Vec<OnceCell<Plugin>>,
    replace_dir: Option<PathBuf>,
}

impl Plugins {
    /// Loads the plugins of [`BuiltInPlugin`], compiling those that are not in `cache_dir`, and starts the worker
    /// threads: one for each core but one, one for slow instances, and one for trials. A file `<name>.wasm` in
    /// `replace_dir` replaces the built-in component of that name, and runs in the same sandbox.
    ///
    /// # Errors
    /// [`PluginError::Component`] if a replacement is unreadable, too long, of the wrong world, or has an import that
    /// the gateway does not offer. [`PluginError::Start`] if the engine or a thread cannot be started.
    pub fn start(
        limits: &PluginLimits,
        compiler: &Compiler,
        cache_dir: &Path,
        replace_dir: Option<&Path>,
    ) -> Result<Self, PluginError> {
        let engine = engine::engine(limits)?;
        let inner = Inner {
            pool: Pool::start(&engine, limits)?,
            loader: Arc::new(Loader::new(&engine, limits, compiler, cache_dir)),
            memory: Memory::new(),
            hasher: RandomState::new(),
            settings_bytes: limits.settings_bytes,
            component_bytes: limits.component_bytes,
            built_in: COMPONENTS.iter().map(|_| OnceCell::new()).collect(),
            replace_dir: replace_dir.map(Path::to_owned),
        };
        for plugin in BuiltIn::ALL {
            let loaded = inner
                .loader
                .load_blocking(&PluginId::built_in(plugin.name()), &inner.built_in_wasm(plugin as usize)?)?;
            plugin.check(&loaded)?;
            inner.built_in[plugin as usize].set(loaded).expect("invariant: each is loaded once");
        }
        Ok(Self(Arc::new(inner)))
    }

    /// Returns a plugin that implements a property of subscriptions.
    #[must_use]
    pub fn built_in(&self, plugin: BuiltIn) -> &Plugin {
        self.0.built_in[plugin as usize].get().expect("invariant: these are loaded at the start")
    }

    /// Returns a built-in plugin by name, loading it on first use. `None` if there is no such plugin.
    pub async fn built_in_named(&self, name: &str) -> Option<Result<Plugin, PluginError>> {
        let at = COMPONENTS.iter().position(|(known, ..)| *known == name)?;
        let load = || async {
            let wasm = self.0.built_in_wasm(at)?;
            self.0.loader.load(PluginId::built_in(name), wasm).await
        };
        Some(self.0.built_in[at].get_or_try_init(load).await.cloned())
    }

    /// Compiles the embedded components that are not cached yet, so that their first use does not have to wait.
    ///
    /// # Errors
    /// The first error that occurs.
    pub async fn compile_ahead(&self) -> Result<(), PluginError> {
        for (at, (name, ..)) in COMPONENTS.iter().enumerate() {
            self.0.loader.prepare(name, self.0.built_in_wasm(at)?).await?;
        }
        self.0.loader.prepare(SCRIPT_RUNNER_NAME, SCRIPT_RUNNER.into()).await
    }

    /// Compiles a plugin unless it is cached, detects its world, and links it. A script is also checked for errors.
    ///
    /// # Errors
    /// [`PluginError::Component`] with what the author has to change; [`PluginError::Fault`] if the gateway is
    /// stopping.
    pub async fn load(&self, id: PluginId, source: Source<'_>) -> Result<Plugin, PluginError> {
        let plugin = self.load_again(id, source).await?;
        if plugin.0.is_script() { self.check_script(plugin).await } else { Ok(plugin) }
    }

    /// Like [`Plugins::load`] for a plugin that was accepted before, so a script is not checked again.
    ///
    /// # Errors
    /// See [`Plugins::load`].
    pub async fn load_again(&self, id: PluginId, source: Source<'_>) -> Result<Plugin, PluginError> {
        let unusable = |reason| Err(PluginError::Component { plugin: id.clone(), reason });
        let limit = self.0.component_bytes;
        match source {
            Source::Component(wasm) if wasm.len() as u64 > limit => {
                unusable(format!("it is longer than {limit} bytes (plugins.max_bytes)"))
            }
            Source::Component(wasm) => self.0.loader.load(id, wasm.to_vec().into()).await,
            Source::Script { text, .. } if text.len() > SCRIPT_BYTES => {
                unusable(format!("the script is longer than {SCRIPT_BYTES} bytes"))
            }
            Source::Script { world, text } => self.0.loader.load_script(id, world, text).await,
        }
    }

    /// Compiles a script without settings, so that errors are reported at upload and not at first use.
    async fn check_script(&self, plugin: Plugin) -> Result<Plugin, PluginError> {
        let tenant = plugin.id().tenant.clone().unwrap_or_else(|| "edge".into());
        let reason = match self.trial(&tenant, &plugin, "", Vec::new()).await {
            Ok(_) => return Ok(plugin),
            Err(PluginError::Settings(text)) => text.into(),
            Err(PluginError::Fault { fault, .. }) if fault != Fault::Stopped => {
                format!("{fault} while the script was compiled")
            }
            Err(error) => return Err(error),
        };
        Err(PluginError::Component { plugin: plugin.id().clone(), reason })
    }

    /// Deletes the compiled code of a deleted plugin, unless a built-in plugin uses it too. `component` is its
    /// [`digest`].
    pub async fn forget(&self, component: &str) {
        if !self.0.built_in_digests().any(|digest| digest == component) {
            self.0.loader.forget(component.to_owned()).await;
        }
    }

    /// Deletes all compiled code except that of built-in components and of those whose [`digest`] is in `registered`.
    pub async fn tidy(&self, mut registered: HashSet<String>) {
        registered.extend(self.0.built_in_digests());
        self.0.loader.tidy(registered).await;
    }

    /// Validates the settings on the trial thread and returns the instance. A stateful instance belongs to
    /// `subscription`.
    ///
    /// # Errors
    /// [`PluginError::Settings`] if the guest rejects the settings; [`PluginError::Fault`] if it fails on them;
    /// [`PluginError::TooManyStatefulInstances`] if it keeps state and the limit is reached.
    pub async fn configure(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        subscription: u64,
    ) -> Result<Instance, PluginError> {
        let (key, keeps_state) = self.accepted(tenant, plugin, settings, subscription).await?;
        if !keeps_state {
            return Ok(Instance::new(key, None));
        }
        let places = self.0.pool.places();
        for look in 0..LOOKS {
            if look > 0 {
                tokio::time::sleep(LOOK_PAUSE).await;
            }
            if let Some(place) = places.take_free() {
                return Ok(Instance::new(key, Some(place)));
            }
        }
        Err(PluginError::Places(places.most()))
    }

    /// Like [`Plugins::configure`] for an existing subscription, which may exceed the limit on stateful instances.
    ///
    /// # Errors
    /// Those of [`Plugins::configure`], except for that limit.
    pub async fn configure_again(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        subscription: u64,
    ) -> Result<Instance, PluginError> {
        let (key, keeps_state) = self.accepted(tenant, plugin, settings, subscription).await?;
        Ok(Instance::new(key, keeps_state.then(|| self.0.pool.places().take())))
    }

    /// Logs a warning if there are more stateful instances than `plugins.instances` allows.
    pub fn warn_of_too_many(&self) {
        let places = self.0.pool.places();
        if let Some(taken) = places.too_many() {
            tracing::warn!(
                "{taken} plugins keep state for subscriptions, but the limit is {}: the least recently used one loses its state to the next; raise plugins.instances to {taken}",
                places.most()
            );
        }
    }

    /// Has the guest check the settings. Returns the key of the instance, and whether it keeps state.
    async fn accepted(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        subscription: u64,
    ) -> Result<(Key, bool), PluginError> {
        let candidate = self.candidate(tenant, plugin, settings)?;
        let key = |owner| Key::new(&self.0.hasher, tenant, plugin, settings, owner);
        if plugin.blocked().is_some() {
            return Ok((key(None), false));
        }
        let traits = self.0.pool.configure(&candidate).await.map_err(|fault| refused(plugin, settings, fault))?;
        let Traits { kind_decides, keeps_state, slow } = traits;
        Ok((Key { kind_decides, slow, ..key(keeps_state.then_some(subscription)) }, keeps_state))
    }

    /// Creates an instance on the trial thread for running samples. Live traffic is not affected.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub async fn trials(&self, tenant: &Tenant, plugin: &Plugin, settings: &str) -> Result<Trials, PluginError> {
        let instance = self.candidate(tenant, plugin, settings)?;
        let live = self.0.pool.begin(&instance).await.map_err(|fault| refused(plugin, settings, fault))?;
        Ok(Trials::new(self.clone(), instance, live))
    }

    /// Runs each message through a new trial instance, with no limit on the total time.
    ///
    /// # Errors
    /// See [`Plugins::configure`].
    pub async fn trial(
        &self,
        tenant: &Tenant,
        plugin: &Plugin,
        settings: &str,
        messages: Vec<Arc<Message>>,
    ) -> Result<Vec<Trial>, PluginError> {
        let mut trials = self.trials(tenant, plugin, settings).await?;
        let mut tried = Vec::with_capacity(messages.len());
        for message in messages {
            tried.push(trials.run(message).await?);
        }
        Ok(tried)
    }

    /// An instance whose settings the guest has not checked yet.
    fn candidate(&self, tenant: &Tenant, plugin: &Plugin, settings: &str) -> Result<Instance, PluginError> {
        let limit = self.0.settings_bytes;
        if settings.len() > limit {
            return Err(PluginError::Settings(format!("the settings are longer than {limit} bytes").into()));
        }
        Ok(Instance::new(Key::new(&self.0.hasher, tenant, plugin, settings, None), None))
    }

    /// Calls filters, bypassing the verdict cache. Returns a verdict for each message of each batch, in order; `true`
    /// passes the message. The instances must be filters.
    pub async fn judge(&self, batches: Vec<(Instance, Vec<Arc<Message>>)>) -> Vec<Answered<bool>> {
        self.0.pool.run::<Judge>(batches).await
    }

    /// The cached verdicts of all filters for this kind of message.
    #[must_use]
    pub fn known(&self, message: &Message) -> KnownVerdicts {
        self.0.memory.recall(message)
    }

    /// The cached verdict of one filter. `None` if there is none, or if the filter is quarantined or unavailable.
    #[must_use]
    pub fn known_verdict(&self, known: &KnownVerdicts, filter: &Instance) -> Option<bool> {
        known.of(filter).filter(|_| self.0.pool.blocked(filter).is_none())
    }

    /// Like [`Plugins::filter_uncached`], but skips the call for a batch whose verdicts are all cached.
    pub async fn verdicts(&self, batches: Vec<(Instance, Vec<Arc<Message>>)>) -> Vec<Answered<bool>> {
        let memory = &self.0.memory;
        // The batches of many filters contain the same messages, so reuse the last lookup.
        let mut last: Option<(Arc<Message>, KnownVerdicts)> = None;
        let mut recall = |(instance, messages): &(Instance, Vec<Arc<Message>>)| {
            let mut verdict = |message: &Arc<Message>| {
                let (_, known) = match &mut last {
                    Some(last) if Arc::ptr_eq(&last.0, message) => last,
                    last => last.insert((message.clone(), memory.recall(message))),
                };
                self.known_verdict(known, instance).map(Ok)
            };
            let answers = messages.iter().map(&mut verdict).collect::<Option<Vec<_>>>()?;
            let dropped = answers.iter().filter(|verdict| **verdict == Ok(false)).count();
            instance.0.usage.judged(answers.len(), dropped);
            let mut refusals = instance.0.usage.refusals();
            messages.iter().for_each(|message| refusals.answered(&message.source));
            Some(Answered { answers, processor_time: Duration::ZERO })
        };
        let known: Vec<_> = batches.iter().map(&mut recall).collect();
        let batches = batches.into_iter().zip(&known).filter(|(_, known)| known.is_none());
        let unknown: Vec<_> = batches.map(|(batch, _)| batch).collect();
        let asked = if unknown.is_empty() { Vec::new() } else { self.judge(unknown.clone()).await };
        memory.keep(unknown.iter().zip(&asked).flat_map(|((instance, messages), answered)| {
            messages.iter().zip(&answered.answers).map(move |(message, verdict)| (instance, &**message, verdict))
        }));
        let mut asked = asked.into_iter();
        known.into_iter().map(|known| known.or_else(|| asked.next()).unwrap_or_default()).collect()
    }

    /// Calls transforms. Returns a new body for each message of each batch, in order. The instances must be transforms.
    ///
    /// A new body may have any format, but JSON is put on one line. It is at most `output_bytes` long and fits in a
    /// frame of `frame_bytes`. Unchanged bodies may be longer.
    pub async fn shape(&self, batches: Vec<(Instance, Vec<Arc<Message>>)>) -> Vec<Answered<Bytes>> {
        self.0.pool.run::<Shape>(batches).await
    }

    /// Calls a metadata plugin, and returns the entries to send with a notification as a JSON object of strings. The
    /// module `metadata_call` describes the form of the message.
    ///
    /// # Errors
    /// If the plugin fails.
    pub async fn describe(&self, instance: &Instance, notification: Arc<Message>) -> Result<Bytes, Fault> {
        let answered = self.0.pool.run::<Describe>(vec![(instance.clone(), vec![notification])]).await.pop();
        let Answered { mut answers, processor_time } = answered.unwrap_or_default();
        let answer = answers.pop().unwrap_or(Err(Fault::Stopped));
        instance.count(&answer, processor_time);
        answer
    }

    /// The plugins that are no longer called because they failed too often.
    #[must_use]
    pub fn quarantine(&self) -> &Quarantine {
        self.0.pool.quarantine()
    }

    /// A tenant's usage of a plugin since it was loaded. Empty if the plugin is not loaded.
    #[must_use]
    pub fn usage(&self, tenant: &Tenant, plugin: &PluginId) -> Usage {
        let loaded = self.0.loader.loaded();
        loaded
            .iter()
            .find(|loaded| loaded.id() == plugin)
            .map(|plugin| plugin.0.usage(Some(tenant)))
            .unwrap_or_default()
    }

    /// The usage of each loaded plugin, summed over all tenants.
    #[must_use]
    pub fn usages(&self) -> Vec<(PluginId, Usage)> {
        self.0.loader.loaded().iter().map(|plugin| (plugin.id().clone(), plugin.0.usage(None))).collect()
    }

    /// Stops the threads after their current calls. Messages that are not processed by then fail with
    /// [`PluginFault::Stopped`]. Blocks for up to about `call_ms`, or `configure_ms` if an instance is being
    /// configured.
    pub fn stop(&self) {
        self.0.loader.stop();
        self.0.pool.stop();
    }

    /// How many components had to be compiled.
    #[must_use]
    pub fn compiled(&self) -> usize {
        self.0.loader.compiled()
    }

    /// How many WebAssembly instances are live now.
    #[must_use]
    pub fn live_instances(&self) -> usize {
        self.0.pool.live_instances()
    }
}

impl Inner {
    /// The digests of the embedded components, or of their replacements.
    fn built_in_digests(&self) -> impl Iterator<Item = String> {
        let components = (0..COMPONENTS.len()).filter_map(|at| match self.built_in_wasm(at).ok()? {
            Wasm::Borrowed(_) => noted_digest(COMPONENTS[at].0).map(str::to_owned),
            Wasm::Owned(replacement) => Some(digest(&replacement)),
        });
        components.chain(noted_digest(SCRIPT_RUNNER_NAME).map(str::to_owned))
    }

    /// The component of a built-in plugin, or its replacement.
    fn built_in_wasm(&self, at: usize) -> Result<Wasm, PluginError> {
        let (name, _, wasm) = COMPONENTS[at];
        let replaced = self.replace_dir.as_deref().map_or(Ok(None), |dir| replacement(name, dir, self.component_bytes));
        let replaced =
            replaced.map_err(|reason| PluginError::Component { plugin: PluginId::built_in(name), reason })?;
        Ok(replaced.map_or(Wasm::Borrowed(wasm), Wasm::Owned))
    }
}

/// Converts a fault during configuration to an error for the caller.
fn refused(plugin: &Plugin, settings: &str, fault: Fault) -> PluginError {
    match fault {
        Fault::Refused(text) => PluginError::Settings(named(settings, text)),
        fault => PluginError::Fault { plugin: plugin.id().clone(), fault },
    }
}
