//! Generates shell completions and manual pages from the clap definition.

#[cfg(test)]
mod reference_page;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::Context as _;
use clap::Command;

use super::terminal::print_text;

const FOOTER: &str = concat!(env!("CARGO_PKG_NAME"), " ", env!("CARGO_PKG_VERSION"));
/// The roff sections appended to the main page.
const EXTRA_SECTIONS: &str = include_str!("manual.roff");

/// Returns the command without its hidden subcommands, which completions would otherwise offer.
fn without_hidden_commands(cli: &Command) -> Command {
    let public = Command::new(env!("CARGO_PKG_NAME")).version(env!("CARGO_PKG_VERSION"));
    public.about(cli.get_about().cloned().unwrap_or_default()).subcommands(visible_subcommands(cli))
}

fn visible_subcommands(parent: &Command) -> Vec<Command> {
    let copy = |command: &Command| {
        if !command.get_subcommands().any(Command::is_hide_set) {
            return command.clone();
        }
        // clap cannot remove a subcommand, and it needs a static name for a new command.
        let name: &'static str = command.get_name().to_owned().leak();
        Command::new(name)
            .about(command.get_about().cloned().unwrap_or_default())
            .args(command.get_arguments())
            .subcommand_required(command.is_subcommand_required_set())
            .subcommands(visible_subcommands(command))
    };
    parent.get_subcommands().filter(|command| !command.is_hide_set()).map(copy).collect()
}

/// Runs `tidegate completions`.
///
/// # Errors
/// Fails if writing to standard output fails.
pub(super) fn print_completions(cli: &Command, shell: clap_complete::Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut without_hidden_commands(cli), env!("CARGO_PKG_NAME"), &mut script);
    print_text(String::from_utf8_lossy(&script).trim_end())
}

/// Writes a manual page for each command into `directory`, creating it if necessary.
///
/// # Errors
/// Fails if the directory or a page cannot be written.
pub(super) fn write_pages(cli: &Command, directory: &Path) -> anyhow::Result<()> {
    let mut public = without_hidden_commands(cli).disable_help_subcommand(true);
    public.build();
    fs::create_dir_all(directory)
        .and_then(|()| write_page(&mut public, directory, EXTRA_SECTIONS))
        .with_context(|| format!("cannot write the manual pages to {}", directory.display()))
}

/// Writes the page of `command` with `trailer` appended, and the pages of its subcommands.
fn write_page(command: &mut Command, directory: &Path, trailer: &str) -> io::Result<()> {
    for subcommand in command.get_subcommands_mut() {
        write_page(subcommand, directory, ".SH \"SEE ALSO\"\n.BR tidegate (1)\n")?;
    }
    // Reuse the synopsis from `--help`, because clap_mangen's omits the options' values.
    let usage = command.render_usage().to_string().replacen("Usage: ", "", 1);
    let page = clap_mangen::Man::new(command.clone().override_usage(usage)).source(FOOTER);
    let mut file = File::create(directory.join(page.get_filename()))?;
    page.render(&mut file)?;
    file.write_all(trailer.as_bytes())
}
