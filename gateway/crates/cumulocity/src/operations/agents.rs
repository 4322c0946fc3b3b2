//! Agents: devices that execute operations for their descendants.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use tidegate_core::App;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::device_data::list::ListError;
use tidegate_core::device_data::table_mapping::id_list;
use tidegate_core::devices::external_id;
use tidegate_core::devices::relation::LinkKind;
use tidegate_core::error::ApiError;
use tidegate_core::operations::operation::Operation;
use tidegate_core::paging::MAX_PAGE_BYTES;
use tidegate_core::parameters::QueryParameters;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::acquire_list_connection;

use crate::device_data::list_parameters::id_parameter;
use crate::inventory::external_id_json;

/// The parameter that names an agent.
pub(crate) const AGENT_PARAMETER: &str = "agentId";

/// Restricts `filter` to the operations of the agent in the query, if any: its own, and those of descendants that have
/// no nearer agent.
pub(crate) async fn restrict_to_agent(
    app: &App,
    query: &QueryParameters<'_>,
    filter: ObjectFilter,
) -> Result<ObjectFilter, ApiError> {
    let Some(agent) = id_parameter(query, AGENT_PARAMETER) else { return Ok(filter) };
    let agent_filter = ObjectFilter { source: Some(agent), child_kinds: LinkKind::ALL.to_vec(), ..filter.clone() };
    let limit = app.config.limits.bulk_count;
    let mut agent_filter = agent_filter.resolve_descendants(&app.inventory, limit)?;
    let nested_agents = agents_among(app, &agent_filter.descendants).await?;
    if !nested_agents.is_empty() {
        // Cannot exceed the limit, because the larger set did not.
        agent_filter.descendants =
            app.inventory.descendant_ids_except(agent, &nested_agents, limit).unwrap_or_default();
    }
    Ok(match filter.source {
        Some(device) if device == agent || agent_filter.descendants.contains(&device) => filter,
        Some(_) => ObjectFilter::match_nothing(),
        None => agent_filter,
    })
}

/// Returns those of `ids` that are agents.
async fn agents_among(app: &App, ids: &[u64]) -> Result<Vec<u64>, ApiError> {
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let mut store = acquire_list_connection(app).await?;
    // Most objects do not contain the name at all, so avoid parsing them.
    let agents: Vec<i64> = sqlx::query_scalar(
        "SELECT id FROM managed_object WHERE id IN (SELECT value FROM json_each(?))
         AND CASE WHEN instr(body, 'com_cumulocity_model_Agent') > 0
         THEN json_type('{' || body || '}', '$.com_cumulocity_model_Agent') IS NOT NULL END",
    )
    .bind(id_list(ids))
    .fetch_all(&mut *store)
    .await?;
    Ok(agents.into_iter().map(i64::cast_unsigned).collect())
}

/// Returns the external ids of the operations' devices in the format of `/identity`, by device.
pub(crate) async fn load_external_ids(
    app: &App,
    caller: &Caller,
    operations: &[Operation],
) -> Result<HashMap<u64, Vec<u8>>, ApiError> {
    let mut store = acquire_list_connection(app).await?;
    let (mut by_device, mut bytes) = (HashMap::new(), 0);
    for device in operations.iter().map(|operation| operation.device) {
        let text = match by_device.entry(device) {
            Entry::Occupied(occupied) => occupied.into_mut(),
            Entry::Vacant(vacant) => {
                let ids = external_id::list_for_object(&mut *store, device).await?;
                let mut text = Vec::new();
                external_id_json::render_all(&ids, device, &caller.base_url, &mut text);
                vacant.insert(text)
            }
        };
        bytes += text.len();
        if bytes > MAX_PAGE_BYTES {
            return Err(ListError::TooLarge { max_bytes: MAX_PAGE_BYTES }.into());
        }
    }
    Ok(by_device)
}
