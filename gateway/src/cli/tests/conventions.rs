//! The conventions that let a user guess a command.

use clap::Command;

use crate::cli::command_line;
use crate::cli::help::{EXAMPLES, GROUPS};

const VERBS: [&str; 5] = ["list", "show", "create", "update", "delete"];

/// The verbs that make no sense for a command with subcommands.
fn omitted_verbs(noun: &str) -> &'static [&'static str] {
    match noun {
        // These do not name one kind of item.
        "import" | "messaging" | "mqtt" => &VERBS,
        // An alarm is cleared, and stays in the history.
        "alarm" => &["delete"],
        // Entries never change, and the list shows all their fields.
        "audit" => &["show", "create", "update", "delete"],
        // A device appears with its first data.
        "device" => &["create"],
        // A consumer appears when its client connects, and has no settings.
        "consumer" => &["create", "update"],
        // A queue exists as long as it is used.
        "queue" => &["create", "delete"],
        // Versions are uploaded, and never change.
        "plugin" => &["create", "update"],
        // An upload creates or replaces a table.
        "table" => &["create", "update"],
        // These have no settings.
        "context" | "tenant" => &["update"],
        // A destination is only an address.
        "destination" => &["show", "update"],
        // A login creates a session, and the list shows all its fields.
        "session" => &["show", "create", "update"],
        // A revision never changes, and the oldest are deleted automatically.
        "rollout" => &["update", "delete"],
        // There is always exactly one.
        "retention" => &["list", "create", "delete"],
        _ => &[],
    }
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

/// Every visible command with its path, such as `rule list`.
fn visible_commands() -> Vec<(String, Command)> {
    let mut cli = command_line();
    cli.build();
    let mut pending: Vec<_> = visible_subcommands(&cli).map(|command| (command.to_string(), command)).collect();
    let mut found = Vec::new();
    while let Some((path, command)) = pending.pop() {
        pending.extend(visible_subcommands(command).map(|child| (format!("{path} {child}"), child)));
        found.push((path, command.clone()));
    }
    found
}

fn has_option(command: &Command, name: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some(name))
}

#[test]
fn help_lists_each_visible_command_in_one_group() {
    let mut cli = command_line();
    let help = cli.render_help().to_string();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    let mut visible: Vec<_> = visible_subcommands(&cli).map(Command::get_name).collect();
    grouped.sort_unstable();
    visible.sort_unstable();
    assert_eq!(grouped, visible);
    for (heading, names) in GROUPS {
        assert!(help.contains(&format!("{heading}:\n  {} ", names[0])), "{help}");
    }
}

#[test]
fn help_starts_with_examples_that_parse() {
    let help = command_line().render_long_help().to_string();
    assert!(help.starts_with("Examples:\n  tidegate serve"), "{help}");
    for (arguments, _) in EXAMPLES {
        command_line().no_binary_name(true).try_get_matches_from(arguments.split(' ')).unwrap();
    }
}

#[test]
fn nouns_are_singular_and_begin_with_the_standard_verbs() {
    for (noun, command) in visible_commands().iter().filter(|(_, command)| command.has_subcommands()) {
        assert!(!noun.ends_with('s'), "{noun} is a plural");
        let expected: Vec<_> = VERBS.into_iter().filter(|verb| !omitted_verbs(noun).contains(verb)).collect();
        let verbs: Vec<_> = visible_subcommands(command).map(Command::get_name).collect();
        assert!(verbs.starts_with(&expected), "{noun} has {verbs:?}, but should begin with {expected:?}");
        for verb in omitted_verbs(noun) {
            assert!(!verbs.contains(verb), "{noun} {verb} exists, so it needs no exception");
        }
    }
}

#[test]
fn no_command_uses_a_synonym_of_a_standard_verb() {
    let synonyms = ["ls", "get", "add", "set", "edit", "configure", "remove", "rm", "end", "pause", "resume"];
    for (path, command) in visible_commands() {
        let verb = command.get_name().split('-').next().unwrap();
        // `device set` switches equipment, whereas `device update` changes settings.
        assert!(!synonyms.contains(&verb) || path == "device set", "{path}");
        assert_eq!(command.get_visible_aliases().next(), None, "{path}");
    }
}

#[test]
fn commands_that_list_or_show_can_print_json() {
    for (path, command) in visible_commands().iter().filter(|(_, command)| !command.has_subcommands()) {
        let about = command.get_about().unwrap().to_string().to_lowercase();
        if ["list", "show"].iter().any(|verb| command.get_name() == *verb || about.starts_with(verb)) {
            assert!(has_option(command, "json"), "{path} lacks --json");
        }
    }
}

#[test]
fn the_file_to_write_is_called_output() {
    for (path, command) in visible_commands() {
        // The --in and --out of a bridge are directions.
        assert!(!has_option(&command, "out") || has_option(&command, "in"), "{path} has --out");
    }
}

/// Whether "topic" can mean an MQTT topic in the help of this command.
fn uses_mqtt(path: &str) -> bool {
    !["queue", "consumer", "subscription", "listen", "status", "tenant"].iter().any(|noun| path.starts_with(noun))
}

#[test]
fn help_has_one_name_for_each_thing() {
    for (path, command) in visible_commands() {
        let mut retired = vec![("push consumer", "output"), ("world", "kind")];
        if !uses_mqtt(&path) {
            retired.extend([("topic", "queue"), ("subscriber", "consumer")]);
        }
        let mut texts = vec![command.get_about(), command.get_long_about()];
        texts.extend(command.get_arguments().flat_map(|arg| [arg.get_help(), arg.get_long_help()]));
        for text in texts.into_iter().flatten().map(ToString::to_string) {
            // Options such as --world keep their names.
            let words: Vec<_> = text.split_whitespace().filter(|word| !word.starts_with("--")).collect();
            let prose = words.join(" ").to_lowercase();
            for (word, replacement) in &retired {
                assert!(!prose.contains(word), "{path}: write {replacement:?} instead of {word:?} in {text:?}");
            }
        }
    }
}
