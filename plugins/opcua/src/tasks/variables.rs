//! Finds out the types and units of variables.

use super::context::TaskContext;
use crate::binary::{DataType, DataValue, NodeAddress, NodeId, Reader, Result, Value, Writer};
use crate::connection::operations::{Attribute, OperationResult};
use crate::settings::MAX_UNIT_BYTES;

/// How many nodes to handle at once, so that each call of the driver stays short.
pub(super) const BATCH_SIZE: usize = 200;
const HAS_PROPERTY: u32 = 46;

pub(super) struct Variable {
    pub(super) exists: bool,
    /// The current value. If there is none, it has the declared type.
    pub(super) sample: DataValue,
    pub(super) unit: Option<String>,
}

/// Returns one result for each node.
pub(super) async fn inspect(context: &TaskContext, nodes: &[NodeId]) -> Result<Vec<Variable>> {
    let samples = context.read(nodes, Attribute::Value).await?;
    let declared_types = context.read(nodes, Attribute::DataType).await?;
    let mut variables = Vec::new();
    for (mut sample, declared) in samples.into_iter().zip(declared_types) {
        // A value shows the built-in type even where a subtype or an enumeration is declared.
        if sample.data_type == DataType::Unknown {
            sample.data_type = built_in_type(&declared.value).unwrap_or_default();
        }
        variables.push(Variable { exists: !sample.status.is_bad() || !declared.status.is_bad(), sample, unit: None });
    }
    add_units(context, nodes, &mut variables).await?;
    Ok(variables)
}

fn built_in_type(declared: &Value) -> Option<DataType> {
    let Value::Text(node_id) = declared else { return None };
    let data_type = DataType::from_id(node_id.strip_prefix("i=")?.parse().ok()?)?;
    // As a declaration, that id allows any type.
    (data_type != DataType::Variant).then_some(data_type)
}

async fn add_units(context: &TaskContext, nodes: &[NodeId], variables: &mut [Variable]) -> Result<()> {
    let paths: Vec<_> = nodes.iter().map(path_to_unit).collect();
    let mut owners = Vec::new();
    let mut properties = Vec::new();
    let mut index = 0;
    let mut accept = |result: OperationResult<'_, '_>| {
        if let Ok(reader) = result
            && let Some(target) = read_target(reader)?
            && let Ok(property) = context.namespaces.borrow().resolve_unpinned(&target)
        {
            owners.push(index);
            properties.push(property);
        }
        index += 1;
        Ok(())
    };
    context.operations.translate.call(&context.client, &Writer::default(), &paths, &mut accept).await?;
    for (owner, property) in owners.into_iter().zip(context.read(&properties, Attribute::Value).await?) {
        if let Value::Structure { unit } = property.value {
            variables[owner].unit =
                unit.filter(|unit| (1..=MAX_UNIT_BYTES).contains(&unit.len()) && !unit.contains(char::is_control));
        }
    }
    Ok(())
}

/// Returns a BrowsePath.
fn path_to_unit(node: &NodeId) -> Writer {
    let mut path = Writer::default();
    path.node_id(node).length(1).standard_id(HAS_PROPERTY);
    path.flag(false); // isInverse
    path.flag(true); // includeSubtypes
    path.u16(0).text("EngineeringUnits");
    path
}

/// Reads a BrowsePathResult.
fn read_target(reader: &mut Reader<'_>) -> Result<Option<NodeAddress>> {
    let status = reader.status()?;
    let mut found = None;
    for _ in 0..reader.length()? {
        if let (target, 0) = reader.expanded_node_id()? {
            found.get_or_insert(target);
        }
        let _remaining_path = reader.u32()?;
    }
    Ok(found.filter(|_| !status.is_bad()))
}
