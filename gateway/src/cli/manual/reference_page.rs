//! Generates the tables of `docs/reference/commands.md` from the clap definition. Each command has its own pair of
//! markers, so that the page can follow it with notes and examples.

use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command, CommandFactory as _};
use tidegate_base::generated_docs::check_section;

use super::without_hidden_commands;
use crate::cli::Cli;
use crate::cli::client::GATEWAY_HEADING;
use crate::cli::help::GROUPS;

const PAGE: &str = "docs/reference/commands.md";

fn public_commands() -> Command {
    let mut cli = without_hidden_commands(&Cli::command()).disable_help_subcommand(true).disable_help_flag(true);
    cli.build();
    cli
}

/// Converts a help text to one line of Markdown that ends with a full stop.
fn markdown(help: &StyledStr) -> String {
    let help = help.to_string();
    let paragraphs: Vec<_> = help.split("\n\n").map(|paragraph| paragraph.trim_end_matches('.')).collect();
    let mut text = String::new();
    let mut in_code = false;
    for char in paragraphs.join(". ").chars() {
        in_code ^= char == '`';
        if !in_code && matches!(char, '*' | '<') {
            text.push('\\');
        }
        text.push(char);
    }
    text + "."
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<_> = rows.map(|row| row.map(|cell| cell.replace('|', r"\|")).join(" | ")).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!("| {} |\n|{}\n| {} |\n\n", header.join(" | "), "---|".repeat(N), rows.join(" |\n| "))
}

fn about(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about());
    markdown(about.unwrap_or_else(|| panic!("the command {command} has no help text")))
}

fn synopsis(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string().replace("Usage:", "").replace(" [OPTIONS]", "");
    let forms: Vec<_> = usage.lines().map(str::trim).collect();
    format!("`{}`", forms.join("` or `"))
}

fn argument_syntax(arg: &Arg) -> String {
    let repetition = match (arg.get_value_delimiter(), arg.get_action()) {
        (Some(delimiter), _) => format!("{delimiter}..."),
        (None, ArgAction::Append) if !arg.is_positional() => "...".to_owned(),
        _ => String::new(),
    };
    format!("`{arg}{repetition}`")
}

fn argument_description(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help());
    let mut text = markdown(help.unwrap_or_else(|| panic!("the argument {arg} has no help text")));
    if !arg.get_action().takes_values() {
        return text;
    }
    let choices: Vec<_> = arg.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
    if !choices.is_empty() {
        text += &format!(" Values: {}.", choices.join(", "));
    }
    if let Some(default) = arg.get_default_values().first() {
        text += &format!(" Default: `{}`.", default.display());
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" Environment variable: `{}`.", variable.display());
    }
    text
}

fn argument_row(arg: &Arg) -> [String; 2] {
    [argument_syntax(arg), argument_description(arg)]
}

fn is_connection_option(arg: &Arg) -> bool {
    arg.get_help_heading() == Some(GATEWAY_HEADING)
}

/// The arguments without the connection options, which the page lists once for all commands.
fn own_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_connection_option(arg))
}

/// Lists the subcommands and their arguments. An argument that several of them share gets one row.
fn subcommand_tables(command: &Command) -> String {
    let subcommands: Vec<_> = command.get_subcommands().collect();
    let mut arguments: Vec<([String; 2], String)> = Vec::new();
    for arg in own_arguments(command) {
        let scope = if arg.is_global_set() { "all" } else { "none" };
        arguments.push((argument_row(arg), scope.to_owned()));
    }
    for subcommand in &subcommands {
        assert!(!subcommand.has_subcommands(), "the page cannot show the subcommands of {command} {subcommand}");
        for row in own_arguments(subcommand).filter(|arg| !arg.is_global_set()).map(argument_row) {
            match arguments.iter_mut().find(|(listed, _)| *listed == row) {
                Some((_, scope)) => *scope += &format!(", `{subcommand}`"),
                None => arguments.push((row, format!("`{subcommand}`"))),
            }
        }
    }
    let subcommands = subcommands.into_iter().map(|subcommand| [synopsis(subcommand), about(subcommand)]);
    let arguments = arguments.into_iter().map(|([syntax, description], scope)| [syntax, scope, description]);
    table(["subcommand", "description"], subcommands) + &table(["argument", "subcommands", "description"], arguments)
}

#[test]
fn list_of_commands_is_up_to_date() {
    let cli = public_commands();
    let mut rows = Vec::new();
    for (heading, names) in GROUPS {
        for (index, command) in names.iter().filter_map(|name| cli.find_subcommand(name)).enumerate() {
            let group = if index == 0 { heading } else { "" };
            rows.push([group.to_owned(), format!("[`{command}`](#{command})"), about(command)]);
        }
    }
    check_section(PAGE, "commands", &table(["group", "command", "description"], rows.into_iter()));

    for command in cli.get_subcommands() {
        let tables = if command.has_subcommands() {
            subcommand_tables(command)
        } else {
            table(["argument", "description"], own_arguments(command).map(argument_row))
        };
        let text = format!("## {command}\n\n{}\n\n{}\n\n{tables}", synopsis(command), about(command));
        check_section(PAGE, command.get_name(), &text);
    }
}

#[test]
fn list_of_connection_options_is_up_to_date() {
    let cli = public_commands();
    for (section, example) in [("running gateway", "status"), ("running or stopped gateway", "backup")] {
        let command = cli.find_subcommand(example).expect("released commands stay");
        let rows = command.get_arguments().filter(|arg| is_connection_option(arg)).map(argument_row);
        check_section(PAGE, section, &table(["option", "description"], rows));
    }
}

#[test]
fn help_text_cannot_break_a_table_or_become_markup() {
    let help = StyledStr::from("Matches '*a*' or <b>\n\nSee `x|<y>*`.");
    let text = table(["help"], [[markdown(&help)]].into_iter());
    assert_eq!(text.lines().nth(2), Some(r"| Matches '\*a\*' or \<b>. See `x\|<y>*`. |"));
}
