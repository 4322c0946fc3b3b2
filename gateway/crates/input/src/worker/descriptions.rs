//! Stores the labels and units that a decoder gives to values with `discovery.describe`.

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

/// The hash of each stored description, by the hash of its device and name.
#[derive(Default)]
pub(crate) struct StoredDescriptions(HashMap<u64, u64>);

impl StoredDescriptions {
    /// Stores the descriptions that have changed. Call this once the devices of the messages exist.
    pub(crate) async fn update(
        &mut self,
        input: &BatchCommitter,
        decoded: &[(Arc<RawMessage>, Arc<StatefulOutcome>)],
    ) -> Result<(), WriteError> {
        let app = &input.context.app;
        let mut statements = Vec::new();
        if self.0.len() > MAX_CACHED_DESCRIPTIONS {
            self.0.clear();
        }
        for (serial, value) in decoded.iter().flat_map(|(_, outcome)| &outcome.descriptions) {
            let Some(device) = app.inventory.find_external_id(&input.queue.tenant, SERIAL_TYPE, serial) else {
                continue;
            };
            let AnnouncedValue { name, label, unit, is_diagnostic, decimals } = value;
            let key = self.0.hasher().hash_one((device, name));
            let hash = self.0.hasher().hash_one((label, unit, is_diagnostic, decimals));
            if self.0.insert(key, hash) != Some(hash) {
                statements.push(describe(device, name, value));
            }
        }
        if !statements.is_empty() {
            app.writer.commit_rows(statements).await.inspect_err(|_| self.0.clear())?;
        }
        Ok(())
    }
}

pub(crate) fn describe(device: u64, name: &str, value: &AnnouncedValue) -> Statement {
    let AnnouncedValue { label, unit, is_diagnostic, decimals, .. } = value.clone();
    describe_statement(device, name, &ValueDescription { label, unit, is_diagnostic, decimals })
}
