//! Deletes the state of an input's decoder.

use tidegate_engine::plugin_state::{SourceState, StateChanges, StateTable};
use tidegate_engine::subscription_state::{StateScope, StateSelection};
use tidegate_engine::writer::{WriteError, Writer};

/// No batch may be open or committing.
pub(super) async fn delete_decoder_state(
    writer: &Writer,
    table: &mut StateTable,
    selection: &StateSelection,
) -> Result<(), WriteError> {
    let mut changes = StateChanges::default();
    for (key, _) in table.iter().filter(|(key, _)| selection.contains(StateScope::DECODER, key)) {
        table.stage(&mut changes, key.clone(), SourceState::default(), None).expect("invariant: no limits apply");
    }
    table.add_uncommitted(changes);
    let mut statements = Vec::new();
    let prepared = table.prepare_uncommitted(&mut statements);
    if let Err(error) = writer.delete_rows(statements).await {
        table.discard_uncommitted();
        return Err(error);
    }
    table.apply(prepared);
    Ok(())
}
