//! Compiles components in a child process.
//!
//! wasmtime limits neither the time nor the memory of a compilation, so a child process does the work and sets its own
//! resource limits before it reads the component. This also keeps the gateway small, since memory that a compiler has
//! used is never fully returned to the system.

use std::io::{self, Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

use nix::sys::resource::{Resource, setrlimit};
use tidegate_base::config::PluginEngine;
use tidegate_base::process::background::lower_priority;
use tidegate_base::process::machine::MemoryLimit;
use tidegate_base::telemetry::Counter;
use wasmtime::Engine;

use super::compile_memory::{check_compile_memory, describe_limit};
use super::compile_target::CompileTarget;
use crate::metrics;
use crate::sandbox::wasm_engine::create_engine;
use crate::{PluginError, PluginId, PluginLimits};

/// The hidden subcommand that the child runs.
pub const CHILD_COMMAND: &str = "compile-plugin";

/// The child exits with this code after writing an error message.
const EXIT_CODE_REJECTED: i32 = 1;

/// The arguments of the child: its own resource limits, and the settings of the engine that will run the code.
#[derive(clap::Args, Clone, Debug)]
pub struct CompilerArgs {
    /// Bytes of stack that a call may use.
    #[arg(long)]
    stack_bytes: usize,
    /// The backend that runs the code.
    #[arg(long, default_value = "auto")]
    engine: PluginEngine,
    /// Limit on CPU time, in seconds.
    #[arg(long)]
    seconds: u64,
    /// Limit on memory, in bytes.
    #[arg(long)]
    bytes: u64,
    /// Leave the CPU to other work.
    #[arg(long)]
    low_priority: bool,
}

/// How a compilation competes for the CPU. On a busy machine, a low priority makes it ten times slower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CompilePriority {
    /// For built-in and stored plugins that are needed now. Readings and rules wait for them.
    Normal,
    /// For uploads, which must not slow down live traffic, and for plugins that nothing uses yet.
    Low,
}

/// Where components are compiled.
#[derive(Clone, Debug)]
pub enum Compiler {
    /// In a child process that runs this executable with [`CHILD_COMMAND`].
    Child(PathBuf),
    /// In this process, without limits. For binaries other than the gateway, with components that they trust.
    InProcess,
}

impl Compiler {
    /// Returns the compiled code of `wasm`, or a message that says what is wrong with it.
    pub(crate) fn compile(
        &self,
        engine: &Engine,
        limits: &PluginLimits,
        plugin: &PluginId,
        wasm: &[u8],
        priority: CompilePriority,
    ) -> Result<Vec<u8>, String> {
        if cfg!(not(feature = "compiler")) {
            return Err(no_compiler_message(engine));
        }
        let started = Instant::now();
        let code = match self {
            Self::InProcess => precompile(engine, wasm),
            Self::Child(executable) => {
                // A stored plugin that is in use always gets its attempt, because it has compiled before.
                if priority == CompilePriority::Low {
                    check_compile_memory(wasm, limits.compile_bytes, MemoryLimit::read())
                        .map_err(|problem| format!("{problem}. {}", precompile_advice(engine, "FILE")))?;
                }
                compile_in_child(executable, limits, wasm, priority)
            }
        }?;
        compilation_counter(plugin.metric_label()).increment(1);
        tracing::info!(%plugin, milliseconds = started.elapsed().as_millis(), "plugin compiled");
        Ok(code)
    }
}

pub(crate) fn compilation_counter(plugin: &str) -> Counter {
    metrics::PLUGIN_COMPILATIONS.with(&[plugin])
}

#[cfg(feature = "compiler")]
pub(crate) fn precompile(engine: &Engine, wasm: &[u8]) -> Result<Vec<u8>, String> {
    engine.precompile_component(wasm).map_err(|error| format!("compilation failed: {error:#}"))
}

#[cfg(not(feature = "compiler"))]
pub(crate) fn precompile(engine: &Engine, _wasm: &[u8]) -> Result<Vec<u8>, String> {
    Err(no_compiler_message(engine))
}

/// Explains how to get compiled code for a build that has no compiler.
fn no_compiler_message(engine: &Engine) -> String {
    let advice = precompile_advice(engine, "--built-in [FILE...]");
    format!("this build of tidegate has no compiler, and this plugin is not precompiled. {advice}")
}

fn precompile_advice(engine: &Engine, inputs: &str) -> String {
    format!(
        "On a machine that can compile it, run 'tidegate plugin compile {inputs} --for {} --output DIR'. \
         Copy DIR to this machine, set plugins.compiled_dir to it, and restart",
        CompileTarget::from_engine(engine).name()
    )
}

fn compile_in_child(
    executable: &PathBuf,
    limits: &PluginLimits,
    wasm: &[u8],
    priority: CompilePriority,
) -> Result<Vec<u8>, String> {
    let spawn_error = |error: io::Error| format!("the compiler could not be run: {error}");
    let mut child = Command::new(executable)
        .args([CHILD_COMMAND, "--engine", limits.engine.name(), "--stack-bytes", &limits.stack_bytes.to_string()])
        .args(["--seconds", &limits.compile_seconds.to_string(), "--bytes", &limits.compile_bytes.to_string()])
        .args((priority == CompilePriority::Low).then_some("--low-priority"))
        .env_clear()
        // The allocator commits address space eagerly, which would count against the memory limit.
        .env("MIMALLOC_ARENA_EAGER_COMMIT", "0")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(spawn_error)?;
    // The child reads all its input before it writes. If it exits earlier, its status says why.
    let _ = child.stdin.take().map(|mut stdin| stdin.write_all(wasm));
    let output = child.wait_with_output().map_err(spawn_error)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(match output.status.code() {
        Some(EXIT_CODE_REJECTED) => {
            let text = String::from_utf8_lossy(&output.stderr);
            text.trim_start_matches("tidegate: ").trim_end().to_owned()
        }
        _ => limit_exceeded_message(output.status, limits),
    })
}

/// A child that dies without a message has hit one of its limits, or a bug in the compiler.
fn limit_exceeded_message(status: ExitStatus, limits: &PluginLimits) -> String {
    let PluginLimits { compile_seconds, compile_bytes, .. } = limits;
    // That is also how the kernel ends a process for lack of memory.
    let available = MemoryLimit::read().filter(|_| status.signal() == Some(libc::SIGKILL));
    let available = available.map(|limit| format!(", within {}", describe_limit(limit))).unwrap_or_default();
    format!(
        "the compiler was terminated ({status}); its limits are {compile_seconds} s (plugins.compile_seconds) and \
         {compile_bytes} bytes (plugins.compile_bytes){available}"
    )
}

/// The child's main function: compiles standard input to standard output. The caller prints the error to standard
/// error.
pub fn run_child(args: &CompilerArgs) -> Result<(), String> {
    let set_limit = |resource, limit: u64| {
        #[allow(clippy::useless_conversion, reason = "the type has 32 bits on some targets")]
        let limit = limit.try_into().unwrap_or(libc::RLIM_INFINITY);
        setrlimit(resource, limit, limit).map_err(|error| error.to_string())
    };
    set_limit(Resource::RLIMIT_CPU, args.seconds)?;
    set_limit(Resource::RLIMIT_DATA, args.bytes)?;
    if args.low_priority {
        lower_priority().map_err(|error| error.to_string())?;
    }
    // If memory runs out, the kernel should end the compiler, even while the gateway is the larger process.
    #[cfg(target_os = "linux")]
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    // Exit when the gateway does. On other systems, an orphan runs until it finishes or reaches its CPU limit.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL).map_err(|error| error.to_string())?;
    let to_message = |error: io::Error| error.to_string();
    let mut wasm = Vec::new();
    io::stdin().read_to_end(&mut wasm).map_err(to_message)?;
    let CompilerArgs { stack_bytes, engine: backend, .. } = *args;
    let engine = create_engine(&PluginLimits { stack_bytes, engine: backend, ..PluginLimits::default() })
        .map_err(|error: PluginError| error.to_string())?;
    io::stdout().write_all(&precompile(&engine, &wasm)?).map_err(to_message)
}
