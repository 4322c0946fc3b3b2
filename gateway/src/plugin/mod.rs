//! Sandboxed WebAssembly plugins: which messages pass, and what their bodies become.
//!
//! A batch goes to the one thread that its [`Instance`] belongs to, into a live WebAssembly instance that is made on demand.
//! A plugin that fails loses its live instance, and only the messages that make it fail are answered with a [`Fault`].
//! No other module names wasmtime.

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

/// Bytes of a script.
const SCRIPT_BYTES: usize = 256 << 10;
/// How often a place for an instance that keeps state is looked for, and the pause between: a subscription that was just deleted has
/// its own until the last message has passed it.
const LOOKS: usize = 10;
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// What a plugin is made of.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// A component of one of the worlds in `wit/plugin.wit`.
    Component(&'a [u8]),
    /// The text of a JavaScript function, which the script runner compiles: `plugins/script-runner/runner.js` says what it may be.
    Script {
        /// What it is for.
        world: World,
        /// The text.
        text: &'a str,
    },
}

/// The loaded plugins and the threads that run them; a handle, cheap to clone. The last handle stops them.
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
    /// Loads the plugins of [`BuiltIn`], having `compiler` compile those that `cache_dir` doesn't hold, and starts a thread for each core
    /// but one, and one for trials. Files `<name>.wasm` in `replace_dir` take the place of the built-in components, sandboxed
    /// the same.
    ///
    /// # Errors
    /// [`PluginError::Component`] for a replacement that is unreadable, too long, not of the plugin's world or that imports
    /// what the gateway doesn't offer; [`PluginError::Start`].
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

    /// A plugin that a property of subscriptions stands for.
    #[must_use]
    pub fn built_in(&self, plugin: BuiltIn) -> &Plugin {
        self.0.built_in[plugin as usize].get().expect("invariant: these are loaded at the start")
    }

    /// A built-in plugin by its name, loaded when it is first asked for; `None`: there is none of that name.
    pub async fn built_in_named(&self, name: &str) -> Option<Result<Plugin, PluginError>> {
        let at = COMPONENTS.iter().position(|(known, ..)| *known == name)?;
        let load = || async {
            let wasm = self.0.built_in_wasm(at)?;
            self.0.loader.load(PluginId::built_in(name), wasm).await
        };
        Some(self.0.built_in[at].get_or_try_init(load).await.cloned())
    }

    /// Compiles what comes with the gateway and nobody has used yet, so that the first use need not wait for it.
    ///
    /// # Errors
    /// The first that occurs.
    pub async fn compile_ahead(&self) -> Result<(), PluginError> {
        for (at, (name, ..)) in COMPONENTS.iter().enumerate() {
            self.0.loader.prepare(name, self.0.built_in_wasm(at)?).await?;
        }
        self.0.loader.prepare(SCRIPT_RUNNER_NAME, SCRIPT_RUNNER.into()).await
    }

    /// Compiles (in the child, one component at a time; or finds the compiled code), finds out the world, and links.
    ///
    /// # Errors
    /// [`PluginError::Component`] with what the author has to change; [`PluginError::Fault`] if the gateway is stopping.
    pub async fn load(&self, id: PluginId, source: Source<'_>) -> Result<Plugin, PluginError> {
        let plugin = self.load_again(id, source).await?;
        if plugin.0.is_script() { self.check_script(plugin).await } else { Ok(plugin) }
    }

    /// [`Plugins::load`] of what was sound before.
    ///
    /// # Errors
    /// Those of [`Plugins::load`].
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

    /// Has the script compiled, without settings: what is wrong with it is told now, not when it is used.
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

    /// Deletes what is kept for a plugin that was deleted; `component` is the [`digest`] of what it was loaded from, which may be
    /// built in as well.
    pub async fn forget(&self, component: &str) {
        if !self.0.built_in_digests().any(|digest| digest == component) {
            self.0.loader.forget(component.to_owned()).await;
        }
    }

    /// Deletes the compiled code of all components but those whose [`digest`]s are in `registered`, and the built-in ones.
    pub async fn tidy(&self, mut registered: HashSet<String>) {
        registered.extend(self.0.built_in_digests());
        self.0.loader.tidy(registered).await;
    }

    /// The instance for these settings, after one on the trial lane has accepted them. If the plugin keeps state, it belongs to
    /// `subscription`.
    ///
    /// # Errors
    /// [`PluginError::Settings`] with the guest's text for the user; [`PluginError::Fault`] if the guest fails on them;
    /// [`PluginError::Places`] if it keeps state and as many do as may.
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

    /// [`Plugins::configure`] for a subscription that is in force: it has a place, even if it is one too many.
    ///
    /// # Errors
    /// Those of [`Plugins::configure`] but the last.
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

    /// Says what to raise if more plugins keep state than may.
    pub fn warn_of_too_many(&self) {
        let places = self.0.pool.places();
        if let Some(taken) = places.too_many() {
            tracing::warn!(
                "{taken} plugins keep state for subscriptions, and there is room for {}: the one that is unused for longest \
                 loses its state to the next; raise plugins.instances to {taken}",
                places.most()
            );
        }
    }

    /// What an instance is made of that has accepted its settings, and whether it keeps state.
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

    /// An instance on the trial lane, for samples. Nothing live is touched.
    ///
    /// # Errors
    /// Those of [`Plugins::configure`].
    pub async fn trials(&self, tenant: &Tenant, plugin: &Plugin, settings: &str) -> Result<Trials, PluginError> {
        let instance = self.candidate(tenant, plugin, settings)?;
        let live = self.0.pool.begin(&instance).await.map_err(|fault| refused(plugin, settings, fault))?;
        Ok(Trials::new(self.clone(), instance, live))
    }

    /// [`Plugins::trials`] of as many messages as are given, without a limit on the whole.
    ///
    /// # Errors
    /// Those of [`Plugins::configure`].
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

    /// An instance that nobody has asked whether it accepts its settings.
    fn candidate(&self, tenant: &Tenant, plugin: &Plugin, settings: &str) -> Result<Instance, PluginError> {
        let limit = self.0.settings_bytes;
        if settings.len() > limit {
            return Err(PluginError::Settings(format!("the settings are longer than {limit} bytes").into()));
        }
        Ok(Instance::new(Key::new(&self.0.hasher, tenant, plugin, settings, None), None))
    }

    /// A verdict for each message of each batch, in their order: `true` passes it on. The instances must be of filters.
    pub async fn judge(&self, batches: Vec<(Instance, Vec<Arc<Message>>)>) -> Vec<Answered<bool>> {
        self.0.pool.run::<Judge>(batches).await
    }

    /// What filters have said of messages like this one.
    #[must_use]
    pub fn known(&self, message: &Message) -> KnownVerdicts {
        self.0.memory.recall(message)
    }

    /// The filter's verdict, if it is among those and the filter may be asked.
    #[must_use]
    pub fn known_verdict(&self, known: &KnownVerdicts, filter: &Instance) -> Option<bool> {
        known.of(filter).filter(|_| self.0.pool.blocked(filter).is_none())
    }

    /// What [`Plugins::judge`] answers, without asking where the verdicts on all messages of a batch are known.
    pub async fn verdicts(&self, batches: Vec<(Instance, Vec<Arc<Message>>)>) -> Vec<Answered<bool>> {
        let memory = &self.0.memory;
        // Batches of many filters have the same messages.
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

    /// A new body for each message of each batch, in their order, at most `output_bytes` long and in a frame of at most `frame_bytes`:
    /// whatever the transform makes, but JSON on one line. Unchanged bodies may be longer.
    /// The instances must be of transforms.
    pub async fn shape(&self, batches: Vec<(Instance, Vec<Arc<Message>>)>) -> Vec<Answered<Bytes>> {
        self.0.pool.run::<Shape>(batches).await
    }

    /// What goes along with a notification, as a JSON object of texts; [`describe`] says what the message has to be. The instance must be
    /// of the world `metadata`.
    ///
    /// # Errors
    /// The plugin's fault.
    pub async fn describe(&self, instance: &Instance, notification: Arc<Message>) -> Result<Bytes, Fault> {
        let answered = self.0.pool.run::<Describe>(vec![(instance.clone(), vec![notification])]).await.pop();
        let Answered { mut answers, processor_time } = answered.unwrap_or_default();
        let answer = answers.pop().unwrap_or(Err(Fault::Stopped));
        instance.count(&answer, processor_time);
        answer
    }

    /// The plugins that are asked no more, since they have failed too often.
    #[must_use]
    pub fn quarantine(&self) -> &Quarantine {
        self.0.pool.quarantine()
    }

    /// What the tenant has used of a plugin since that was loaded; nothing if it is not.
    #[must_use]
    pub fn usage(&self, tenant: &Tenant, plugin: &PluginId) -> Usage {
        let loaded = self.0.loader.loaded();
        loaded
            .iter()
            .find(|loaded| loaded.id() == plugin)
            .map(|plugin| plugin.0.usage(Some(tenant)))
            .unwrap_or_default()
    }

    /// What all tenants together have used of each loaded plugin.
    #[must_use]
    pub fn usages(&self) -> Vec<(PluginId, Usage)> {
        self.0.loader.loaded().iter().map(|plugin| (plugin.id().clone(), plugin.0.usage(None))).collect()
    }

    /// Ends the threads after the calls that they are at; what is not judged by then is answered with [`Fault::Stopped`].
    /// Blocks for about `call_ms` at most, or `configure_ms` where an instance is being configured.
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
    /// The digests of the components that come with the gateway, and of what replaces them.
    fn built_in_digests(&self) -> impl Iterator<Item = String> {
        let components = (0..COMPONENTS.len()).filter_map(|at| match self.built_in_wasm(at).ok()? {
            Wasm::Borrowed(_) => noted_digest(COMPONENTS[at].0).map(str::to_owned),
            Wasm::Owned(replacement) => Some(digest(&replacement)),
        });
        components.chain(noted_digest(SCRIPT_RUNNER_NAME).map(str::to_owned))
    }

    /// The component of a built-in plugin, or what replaces it.
    fn built_in_wasm(&self, at: usize) -> Result<Wasm, PluginError> {
        let (name, _, wasm) = COMPONENTS[at];
        let replaced = self.replace_dir.as_deref().map_or(Ok(None), |dir| replacement(name, dir, self.component_bytes));
        let replaced =
            replaced.map_err(|reason| PluginError::Component { plugin: PluginId::built_in(name), reason })?;
        Ok(replaced.map_or(Wasm::Borrowed(wasm), Wasm::Owned))
    }
}

/// What a fault at configuring means to who configures.
fn refused(plugin: &Plugin, settings: &str, fault: Fault) -> PluginError {
    match fault {
        Fault::Refused(text) => PluginError::Settings(named(settings, text)),
        fault => PluginError::Fault { plugin: plugin.id().clone(), fault },
    }
}
