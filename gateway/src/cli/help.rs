//! The text of `tidegate --help`: examples, and then the commands in groups, which clap cannot do by itself.

use clap::Command;

/// Each example's arguments and purpose.
pub(super) const EXAMPLES: &[(&str, &str)] = &[
    ("serve --lan", "Run the gateway, open to the local network"),
    ("input create home --discovery homeassistant", "Read the devices that announce themselves"),
    ("device list --values", "See their current values"),
    ("status", "Check that everything works"),
];

/// Each heading with its commands.
pub(super) const GROUPS: &[(&str, &[&str])] = &[
    ("Run the gateway", &["serve", "status", "demo"]),
    ("Devices and their data", &["device", "alarm", "history", "chart"]),
    ("Inputs, rules and outputs", &["input", "rule", "output", "destination", "plugin", "table"]),
    ("Deliver to your own programs", &["subscription", "queue", "consumer", "listen", "explain"]),
    ("Set up from files", &["apply", "export", "schema", "import"]),
    ("MQTT and remote gateways", &["mqtt", "bridge", "site", "rollout"]),
    ("Access", &["user", "tenant", "session", "audit", "ca"]),
    ("Storage", &["retention", "backup", "restore", "check", "recover", "compact"]),
    ("Messaging API and NGSI-LD", &["api-client", "messaging", "context"]),
    ("Shell", &["completions"]),
];

const FOOTER: &str = "Most commands have the verbs list, show, create, update and delete; list and show take --json.\n\
                      Run `tidegate help COMMAND` for the details of a command.";

/// Replaces the flat list of commands in the help of `cli`.
pub(super) fn with_grouped_help(cli: Command) -> Command {
    let header = cli.get_styles().get_header();
    let literal = cli.get_styles().get_literal();
    let mut template = format!("{header}Examples:{header:#}\n");
    for (arguments, purpose) in EXAMPLES {
        template += &format!("  {literal}tidegate {arguments:<44}{literal:#} # {purpose}\n");
    }
    template += "\n{about}\n\n{usage-heading} {usage}\n";
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for name in *names {
            let about = cli.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
            template += &format!("  {literal}{name:<13}{literal:#} {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}\n\n{FOOTER}");
    cli.help_template(template)
}
