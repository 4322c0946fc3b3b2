//! Stores the labels, units and facts that a decoder gives to values with `discovery.describe`.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::Arc;

use tidegate_base::raw_message::RawMessage;
use tidegate_core::devices::descriptions::{ValueDescription, describe_statement};
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_engine::writer::WriteError;
use tidegate_plugin::{AnnouncedValue, StatefulOutcome};
use tidegate_store::Statement;

use super::commit::BatchCommitter;

/// With more descriptions than this, all are forgotten, and compared with their rows again.
const MAX_CACHED_DESCRIPTIONS: usize = 50_000;

#[derive(Default)]
pub(crate) struct StoredDescriptions {
    /// The hash of each stored description, by the hash of its device and name.
    hashes: HashMap<u64, u64>,
    /// How many values had been removed at the last update. A removal deletes a description.
    removals: u64,
}

impl StoredDescriptions {
    /// Stores the descriptions that have changed. Call this once the devices of the messages exist.
    pub(crate) async fn update(
        &mut self,
        input: &BatchCommitter,
        decoded: &[(Arc<RawMessage>, Arc<StatefulOutcome>)],
    ) -> Result<(), WriteError> {
        let app = &input.context.app;
        let mut statements = Vec::new();
        let removals = app.current_values.removals();
        if self.hashes.len() > MAX_CACHED_DESCRIPTIONS || self.removals != removals {
            *self = Self { hashes: HashMap::new(), removals };
        }
        for (serial, value) in decoded.iter().flat_map(|(_, outcome)| &outcome.descriptions) {
            let Some(device) = app.inventory.find_external_id(&input.queue.tenant, SERIAL_TYPE, serial) else {
                continue;
            };
            let key = self.hashes.hasher().hash_one((device, &value.name));
            let hash = self.hashes.hasher().hash_one(value);
            if self.hashes.insert(key, hash) != Some(hash) {
                statements.push(describe(device, &value.name, value));
            }
        }
        if !statements.is_empty() {
            app.writer.commit_rows(statements).await.inspect_err(|_| self.hashes.clear())?;
        }
        Ok(())
    }
}

pub(crate) fn describe(device: u64, name: &str, value: &AnnouncedValue) -> Statement {
    let description = ValueDescription {
        label: value.label.clone(),
        unit: value.unit.clone(),
        is_diagnostic: value.is_diagnostic,
        decimals: value.decimals,
        on_label: value.on_label.clone(),
        off_label: value.off_label.clone(),
        is_color: value.is_color,
        class: value.class,
        max_age_seconds: value.max_age_seconds,
        ..ValueDescription::default()
    };
    describe_statement(device, name, &description)
}
