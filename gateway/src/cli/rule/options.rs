//! The options that define a rule.

use anyhow::Context as _;
use clap::Args;
use serde_json::Value;

use crate::cli::field_assignments::FieldAssignments;

// Not a doc comment, which clap would show as the description of the command.
#[derive(Args, Debug)]
pub(super) struct RuleOptions {
    /// What people call the rule, such as 'Fan when hot'
    #[arg(long, value_name = "TEXT")]
    label: Option<String>,
    /// A value that the rule reads, such as t=inside/temperature. Can be repeated
    #[arg(long = "value", value_name = "ALIAS=DEVICE/VALUE")]
    values: Vec<String>,
    /// The condition, such as 't > 30'
    #[arg(long, value_name = "EXPRESSION")]
    when: Option<String>,
    /// How long the condition must hold, such as 2m
    #[arg(long = "for", value_name = "DURATION")]
    duration: Option<String>,
    /// The condition that clears the rule, such as 't < 27'
    #[arg(long, value_name = "EXPRESSION")]
    until: Option<String>,
    /// Fire at a local time, such as 07:00 or sunset-30m
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// An action as in the site file, such as 'set = "fan/POWER", to = true'. Can be repeated, and replaces all earlier
    /// actions
    #[arg(long, value_name = "ACTION", value_parser = parse_action)]
    then: Vec<Value>,
    /// Like --then, for when the rule clears
    #[arg(long = "else", value_name = "ACTION", value_parser = parse_action)]
    otherwise: Vec<Value>,
    #[command(flatten)]
    other_fields: FieldAssignments,
}

impl RuleOptions {
    /// Changes the fields for which an option is given.
    pub(super) fn apply(&self, rule: &mut Value) -> anyhow::Result<()> {
        for assignment in &self.values {
            let (alias, value) = assignment.split_once('=').context("--value needs ALIAS=DEVICE/VALUE")?;
            rule["values"][alias] = value.into();
        }
        let texts = [
            ("label", &self.label),
            ("when", &self.when),
            ("for", &self.duration),
            ("until", &self.until),
            ("at", &self.at),
        ];
        for (field, text) in texts {
            if let Some(text) = text {
                rule[field] = text.as_str().into();
            }
        }
        for (field, actions) in [("then", &self.then), ("else", &self.otherwise)] {
            if !actions.is_empty() {
                rule[field] = actions.clone().into();
            }
        }
        self.other_fields.apply(rule)
    }
}

/// Parses an inline table of TOML, whose braces are optional.
fn parse_action(text: &str) -> Result<Value, String> {
    let line =
        if text.trim_start().starts_with('{') { format!("action = {text}") } else { format!("action = {{{text}}}") };
    match toml::from_str::<Value>(&line) {
        Ok(mut document) => Ok(document["action"].take()),
        Err(error) => Err(format!(r#"{}; write an action as 'set = "fan/POWER", to = true'"#, error.message())),
    }
}
