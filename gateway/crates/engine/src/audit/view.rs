//! Compares two states of an item without revealing its secrets.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::secret::MASK;
use tidegate_base::text::shorten;

use crate::redaction::hide_texts;
use crate::subscription_extension::{CanarySpec, PluginRef, SubscriptionExtension};

const MAX_TEXT_CHARS: usize = 300;
/// Enough for all roles.
const MAX_LIST_CHARS: usize = 1_500;

/// One state of an item. It is compared with its secrets, so that an entry can say that a secret has changed.
pub struct View {
    complete: Value,
    /// The only source of an entry's values.
    shown: Value,
}

impl View {
    /// For an object without secrets.
    pub fn public(fields: Value) -> Self {
        Self { complete: fields.clone(), shown: fields }
    }

    /// For an object that has its own redacted form.
    pub fn redacted(complete: Value, shown: Value) -> Self {
        Self { complete, shown }
    }

    /// For an input, output or bridge. Of its `redacted` form, an entry shows what a read-only user may see.
    pub fn connection(complete: Value, mut redacted: Value) -> Self {
        hide_texts("", &mut redacted);
        Self::redacted(complete, redacted)
    }

    /// Adds a field of which an entry says only that it has changed.
    pub fn with_secret(mut self, name: &str, secret: impl Into<Value>) -> Self {
        self.complete[name] = secret.into();
        self.shown[name] = MASK.into();
        self
    }

    /// Adds a field without secrets.
    pub fn with_public(self, name: &str, value: impl Into<Value>) -> Self {
        self.with(name, Self::public(value.into()))
    }

    /// Adds the use of a plugin. Any of its settings may be a secret.
    pub fn with_plugin(self, name: &str, plugin: Option<&PluginRef>) -> Self {
        let Some(PluginRef { plugin, version, settings }) = plugin else { return self };
        let settings = Some(settings.as_str()).filter(|settings| *settings != "{}");
        self.with(name, Self::public(json!({"plugin": plugin, "version": version})).with_secret("settings", settings))
    }

    /// Adds the plugin that is being rolled out.
    pub fn with_canary(self, canary: Option<&CanarySpec>) -> Self {
        self.with_plugin("canary", canary.map(|canary| &canary.named))
            .with_public("canary.share", canary.map(|canary| canary.share))
    }

    /// Adds the plugins and options of a subscription.
    pub fn with_extension(mut self, extension: &SubscriptionExtension) -> Self {
        for (list, plugins) in [("filters", &extension.filters), ("transforms", &extension.transforms)] {
            for (index, plugin) in plugins.iter().enumerate() {
                self = self.with_plugin(&format!("{list}.{index}"), Some(plugin));
            }
        }
        self.with_plugin("metadata", extension.metadata.as_ref())
            .with_canary(extension.canary.as_ref())
            .with_public("onFault", json!(extension.on_fault))
            .with_public("gapMessages", extension.gap_messages)
            .with_public("inventoryUpdates", extension.inventory_updates)
            .with_public("includeStates", extension.include_states)
    }

    /// Adds the fields of another view at the top level.
    pub fn and(mut self, other: &Self) -> Self {
        for (name, value) in other.complete.as_object().into_iter().flatten() {
            self = self.with(name, Self::redacted(value.clone(), other.shown[name].clone()));
        }
        self
    }

    /// The fields that differ in `after`, without secrets.
    pub fn changes_to(&self, after: &Self) -> Vec<FieldChange> {
        differences(Some(self), Some(after))
    }

    fn with(mut self, name: &str, inner: Self) -> Self {
        self.complete[name] = inner.complete;
        self.shown[name] = inner.shown;
        self
    }
}

/// The change of one field. `***` stands for a value that may be secret.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FieldChange {
    /// The path of the field, such as `tls.ca`.
    pub field: String,
    /// The previous value, if there was one. Of a list, only the removed elements.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    /// The new value, if there is one. Of a list, only the added elements.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
}

/// The same field in both forms of a view. A missing field is null.
#[derive(Clone, Copy)]
struct ViewField<'a> {
    complete: &'a Value,
    shown: &'a Value,
}

impl<'a> ViewField<'a> {
    fn root(view: Option<&'a View>) -> Self {
        match view {
            Some(View { complete, shown }) => Self { complete, shown },
            None => Self { complete: &Value::Null, shown: &Value::Null },
        }
    }

    fn child(self, name: &str) -> Self {
        let select = |value: &'a Value| match name.parse::<usize>() {
            Ok(index) if value.is_array() => &value[index],
            _ => &value[name],
        };
        Self { complete: select(self.complete), shown: select(self.shown) }
    }

    /// Returns `None` if the field is compared as a whole. Within a hidden field, even the names are hidden.
    fn child_names(self) -> Option<Vec<String>> {
        match (self.complete, self.shown) {
            (Value::Null, _) => Some(Vec::new()),
            (Value::Object(fields), Value::Object(shown)) if fields.is_empty() == shown.is_empty() => {
                Some(fields.keys().cloned().collect())
            }
            (Value::Array(elements), Value::Array(_)) if elements.iter().all(Value::is_object) => {
                Some((0..elements.len()).map(|index| index.to_string()).collect())
            }
            _ => None,
        }
    }

    fn to_shown(self) -> Value {
        match (self.complete, self.shown) {
            (Value::Null, _) => Value::Null,
            (_, Value::Null) => MASK.into(),
            (_, shown) => shown.clone(),
        }
    }
}

pub(super) fn differences(before: Option<&View>, after: Option<&View>) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    compare("", ViewField::root(before), ViewField::root(after), &mut changes);
    changes
}

fn compare(path: &str, before: ViewField<'_>, after: ViewField<'_>, changes: &mut Vec<FieldChange>) {
    if before.complete == after.complete {
        return;
    }
    if let Some((old_names, new_names)) = before.child_names().zip(after.child_names()) {
        for name in old_names.iter().chain(&new_names).collect::<BTreeSet<_>>() {
            let inner = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            compare(&shorten(&inner, MAX_TEXT_CHARS), before.child(name), after.child(name), changes);
        }
        return;
    }
    let mut old = before.to_shown();
    let mut new = after.to_shown();
    if let (Value::Array(old), Value::Array(new)) = (&mut old, &mut new) {
        remove_common(old, new);
    }
    changes.push(FieldChange { field: path.to_owned(), old: limit_size(old), new: limit_size(new) });
}

/// One new role would be hard to find among thirty. Lists that differ only in their order stay whole.
fn remove_common(old: &mut Vec<Value>, new: &mut Vec<Value>) {
    let old_texts: BTreeSet<_> = old.iter().map(Value::to_string).collect();
    let new_texts: BTreeSet<_> = new.iter().map(Value::to_string).collect();
    if old_texts != new_texts {
        old.retain(|element| !new_texts.contains(&element.to_string()));
        new.retain(|element| !old_texts.contains(&element.to_string()));
    }
}

fn limit_size(value: Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Array(elements) if elements.is_empty() => None,
        Value::String(text) => Some(shorten(&text, MAX_TEXT_CHARS).into()),
        value => {
            let text = value.to_string();
            Some(if text.len() > MAX_LIST_CHARS { shorten(&text, MAX_LIST_CHARS).into() } else { value })
        }
    }
}
