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
    let commands = cli.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    public.about(cli.get_about().cloned().unwrap_or_default()).subcommands(commands)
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
    for subcommand in command.get_subcommands_mut().filter(|subcommand| !subcommand.is_hide_set()) {
        write_page(subcommand, directory, ".SH \"SEE ALSO\"\n.BR tidegate (1)\n")?;
    }
    // Reuse the synopsis from `--help`, because clap_mangen's omits the options' values.
    let usage = command.render_usage().to_string().replacen("Usage: ", "", 1);
    let page = clap_mangen::Man::new(command.clone().override_usage(usage)).source(FOOTER);
    let mut file = File::create(directory.join(page.get_filename()))?;
    page.render(&mut file)?;
    file.write_all(trailer.as_bytes())
}
