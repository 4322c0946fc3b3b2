//! Deletes entries of an input's table of states.

use tidegate_engine::plugin_state::{SourceState, StateChanges, StateKey, StateTable};
use tidegate_engine::writer::{WriteError, Writer};

/// No batch may be open or committing.
pub(super) async fn delete_entries(
    writer: &Writer,
    table: &mut StateTable,
    is_deleted: impl Fn(&StateKey, &SourceState) -> bool,
) -> Result<(), WriteError> {
    let mut changes = StateChanges::default();
    for (key, _) in table.iter_latest().filter(|(key, state)| is_deleted(key, state)) {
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
