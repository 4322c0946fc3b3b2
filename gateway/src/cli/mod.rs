//! The commands of `tidegate`.

mod accounts;
mod api_client;
pub(crate) mod client;
mod context;
mod database;
mod demo;
mod device;
mod listen;
mod manual;
mod output;
mod plugin;
mod serve;
mod status;
mod topics;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, Parser, Subcommand};

use self::accounts::{TenantArgs, UserArgs};
use self::api_client::ApiClientArgs;
use self::context::ContextArgs;
use self::database::{BackupArgs, CheckArgs, RecoverArgs};
use self::demo::DemoArgs;
use self::device::DeviceArgs;
use self::listen::ListenArgs;
use self::plugin::{ExplainArgs, PluginArgs};
use self::serve::ServeArgs;
use self::status::StatusArgs;
use self::topics::{ConsumersArgs, SubscriptionsArgs, TopicsArgs};
use crate::cli::output::NobodyReads;
use crate::plugin::compiler;

/// What a shell says of programs that end when nobody reads them any more: 128 and the number of the signal.
const ENDED_BY_SIGPIPE: u8 = 141;

/// A gateway for the edge: devices in over HTTP and MQTT, filtered by sandboxed plugins, kept until each consumer has acknowledged.
#[derive(Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Runs the gateway; `tidegate` alone does so with the default options.
    Serve(ServeArgs),
    /// Consumes a topic and prints its messages.
    Listen(ListenArgs),
    /// Runs a demonstration with simulated devices and a crash.
    Demo(DemoArgs),
    /// Registers and lists devices, and sends as one of them.
    Device(DeviceArgs),
    /// Adds, removes and lists users, and sets their passwords.
    User(UserArgs),
    /// Adds, removes and lists tenants.
    Tenant(TenantArgs),
    /// Manages API clients of the Messaging API and what they may do.
    ApiClient(ApiClientArgs),
    /// Stores, lists, shows and removes the JSON-LD contexts of NGSI-LD.
    Context(ContextArgs),
    /// Tells whether a running gateway is well; exits with 1 if something needs a look.
    Status(StatusArgs),
    /// Lists topics and changes their settings.
    Topics(TopicsArgs),
    /// Lists subscriptions and their plugins.
    Subscriptions(SubscriptionsArgs),
    /// Lists consumers and unsubscribes them.
    Consumers(ConsumersArgs),
    /// Tells why a message does not arrive, which it reads from standard input.
    Explain(ExplainArgs),
    /// Creates, tests, uploads and rolls out plugins.
    Plugin(PluginArgs),
    /// Copies the database of a running or a stopped gateway.
    Backup(BackupArgs),
    /// Checks a backup or the database of a stopped gateway.
    Check(CheckArgs),
    /// Saves the readable rows of a damaged database in a new one; the gateway must be stopped.
    Recover(RecoverArgs),
    /// Prints what a shell needs to complete commands and options.
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Writes manual pages of all commands into a directory, for packages.
    #[command(hide = true)]
    ManPages {
        /// The directory
        directory: PathBuf,
    },
    /// Compiles a plugin from standard input to standard output, within limits. The gateway calls this itself.
    #[command(name = compiler::COMMAND, hide = true)]
    CompilePlugin(compiler::ChildArgs),
}

/// Carries out the command line of this process.
///
/// The futures are polled here, lest the program compiles all of the library once more.
#[must_use]
pub fn main() -> ExitCode {
    let result = match Cli::parse().command {
        // Without threads that could meet the child's limits.
        Some(Command::CompilePlugin(args)) => compiler::run_child(&args).map_err(anyhow::Error::msg),
        None => run(serve::run(ServeArgs::default())),
        Some(Command::Serve(args)) => run(serve::run(args)),
        Some(Command::Listen(args)) => run(listen::run(args)),
        Some(Command::Demo(args)) => run(demo::run(args)),
        Some(Command::Device(args)) => run(device::run(args)),
        Some(Command::User(args)) => run(accounts::users(args)),
        Some(Command::Tenant(args)) => run(accounts::tenants(args)),
        Some(Command::ApiClient(args)) => run(api_client::run(args)),
        Some(Command::Context(args)) => run(context::run(args)),
        Some(Command::Status(args)) => run(status::run(args)),
        Some(Command::Topics(args)) => run(topics::topics(args)),
        Some(Command::Subscriptions(args)) => run(topics::subscriptions(args)),
        Some(Command::Consumers(args)) => run(topics::consumers(args)),
        Some(Command::Explain(args)) => run(plugin::explain(args)),
        Some(Command::Plugin(args)) => run(plugin::run(args)),
        Some(Command::Backup(args)) => run(database::backup(args)),
        Some(Command::Check(args)) => run(database::check(args)),
        Some(Command::Recover(args)) => run(database::recover(args)),
        Some(Command::Completions { shell }) => manual::completions(&Cli::command(), shell),
        Some(Command::ManPages { directory }) => manual::write_pages(&Cli::command(), &directory),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<NobodyReads>() => ExitCode::from(ENDED_BY_SIGPIPE),
        Err(error) => {
            use std::io::Write as _;
            let advice = error.chain().find_map(|cause| cause.downcast_ref::<client::Error>()?.advice());
            let advice = advice.map(|advice| format!("\n{advice}")).unwrap_or_default();
            // With stderr gone there is nobody left to tell.
            let _ = writeln!(std::io::stderr(), "tidegate: {error:#}{advice}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let result = runtime.block_on(command);
    // A thread that waits for a file for ever must not keep the process.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}
