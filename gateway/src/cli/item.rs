//! The standard verbs for configured items, such as bridges and rules. The API keeps each item under its name in a
//! collection, and one PUT both creates and replaces it.

use anyhow::anyhow;
use hyper::Method;
use serde_json::{Value, json};
use tidegate_server::http::request::encode_path_segment;

use super::client::{GatewayClient, if_found, json_body};
use super::terminal::print;

/// Describes one kind of item.
pub(super) struct ItemKind {
    /// The name of the command, which messages also use for an item.
    pub(super) noun: &'static str,
    /// The path of the collection.
    pub(super) path: &'static str,
}

/// What a command that saves an item expects to find.
#[derive(Clone, Copy)]
pub(super) enum SaveMode {
    Create,
    Update,
}

impl SaveMode {
    pub(super) fn past_tense(self) -> &'static str {
        match self {
            Self::Create => "created",
            Self::Update => "updated",
        }
    }
}

impl ItemKind {
    pub(super) fn item_path(&self, name: &str) -> String {
        format!("{}/{}", self.path, encode_path_segment(name))
    }

    /// What `list` says instead of an empty table.
    pub(super) fn empty_notice(&self) -> String {
        format!("there are no {0}s; add one with `tidegate {0} create`", self.noun)
    }

    pub(super) fn not_found(&self, name: &str) -> anyhow::Error {
        anyhow!("there is no {0} {name}; `tidegate {0} list` lists them", self.noun)
    }

    /// Fails if `create` would overwrite an item, or if `update` would create one from a misspelled name.
    pub(super) fn check(&self, mode: SaveMode, name: &str, exists: bool) -> anyhow::Result<()> {
        match mode {
            SaveMode::Create if exists => {
                let argument = if name.contains(' ') { format!("{name:?}") } else { name.to_owned() };
                Err(anyhow!(
                    "the {0} {name} already exists; change it with `tidegate {0} update {argument}`",
                    self.noun
                ))
            }
            SaveMode::Update if !exists => Err(self.not_found(name)),
            _ => Ok(()),
        }
    }

    /// The fields that `create` or `update` starts from. They are plain JSON, so that an update keeps the fields that
    /// only a newer gateway knows.
    pub(super) async fn current_fields(
        &self,
        client: &GatewayClient,
        mode: SaveMode,
        name: &str,
    ) -> anyhow::Result<Value> {
        let current = if_found(client.get_unlimited(&self.item_path(name)).await)?;
        self.check(mode, name, current.is_some())?;
        Ok(current.unwrap_or_else(|| json!({})))
    }

    /// The request has no timeout, because the gateway may have to compile a plugin first.
    pub(super) async fn put(&self, client: &GatewayClient, name: &str, fields: &Value) -> anyhow::Result<Value> {
        client.send_unlimited(Method::PUT, &self.item_path(name), json_body(fields)).await
    }

    pub(super) async fn delete(&self, client: &GatewayClient, name: &str, json: bool) -> anyhow::Result<()> {
        client.delete(&self.item_path(name)).await?;
        self.print_deleted(name, json)
    }

    /// Prints a line such as `created the rule frost`, or with `json`, the stored item.
    pub(super) fn print_change(&self, verb: &str, name: &str, stored: &Value, json: bool) -> anyhow::Result<()> {
        if json { print(&[stored]) } else { print(&[format!("{verb} the {} {name}", self.noun)]) }
    }

    pub(super) fn print_deleted(&self, name: &str, json: bool) -> anyhow::Result<()> {
        if json { Ok(()) } else { print(&[format!("deleted the {} {name}", self.noun)]) }
    }
}
