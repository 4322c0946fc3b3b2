//! Finds out the types and units of variables. The server knows them even while the equipment is dead.

use super::context::TaskContext;
use super::references::find_supertype;
use super::value_reader::ValueReader;
use crate::binary::{DataType, DataValue, NodeAddress, NodeId, Reader, Result, Value, Writer, status};
use crate::connection::client::Timeout;
use crate::connection::operations::{Attribute, OperationResult};
use crate::settings::MAX_UNIT_BYTES;

/// How many nodes to handle at once, so that each call of the driver stays short.
pub(super) const BATCH_SIZE: usize = 200;
const HAS_PROPERTY: u32 = 46;
const ENUMERATION: u8 = 29;
const SCALAR_RANK: Value = Value::Signed(-1);
const MAX_TYPE_DEPTH: usize = 10;
const MAX_KNOWN_TYPES: usize = 5000;

pub(super) struct Variable {
    pub(super) exists: bool,
    /// The current value. If there is none, it has the declared type.
    pub(super) sample: DataValue,
    pub(super) is_array: bool,
    /// Whether the declaration allows only values of one known type and size.
    pub(super) has_fixed_size: bool,
    pub(super) unit: Option<String>,
}

/// Returns the declaration of each node, without its value.
pub(super) async fn describe(context: &TaskContext, nodes: &[NodeId]) -> Result<Vec<Variable>> {
    let declared_types = context.read(nodes, Attribute::DataType).await?;
    let ranks = context.read(nodes, Attribute::ValueRank).await?;
    let mut variables = Vec::new();
    for (declared, rank) in declared_types.into_iter().zip(ranks) {
        let data_type = built_in_type(context, declared.value).await?;
        variables.push(Variable {
            exists: !declared.status.is_bad(),
            sample: DataValue { data_type, status: declared.status, ..DataValue::default() },
            is_array: matches!(rank.value, Value::Signed(0..)),
            has_fixed_size: rank.value == SCALAR_RANK && data_type.size().is_some_and(|size| size > 0),
            unit: None,
        });
    }
    add_units(context, nodes, &mut variables).await?;
    Ok(variables)
}

/// Reads the values of the variables at the positions that `is_needed` selects. Structures are never read.
pub(super) async fn add_samples(
    context: &TaskContext,
    reader: &mut ValueReader,
    nodes: &[NodeId],
    variables: &mut [Variable],
    is_needed: &dyn Fn(usize, &Variable) -> bool,
) -> Result<()> {
    let mut positions = Vec::new();
    let mut ids = Vec::new();
    for (position, variable) in variables.iter().enumerate() {
        if !variable.sample.data_type.is_composite() && is_needed(position, variable) {
            positions.push(position);
            ids.push(nodes[position].clone());
        }
    }
    for (position, data) in positions.into_iter().zip(reader.read(context, &ids).await?) {
        let variable = &mut variables[position];
        variable.exists |= !data.status.is_bad();
        if data.data_type != DataType::Unknown {
            variable.is_array = data.value.is_array();
            variable.sample = data;
        } else if variable.exists || data.status != status::TIMEOUT {
            variable.sample.status = data.status;
        }
    }
    Ok(())
}

/// Follows a declared type, such as a PLC's own structure or enumeration, up to the type that its values have.
async fn built_in_type(context: &TaskContext, declared: Value) -> Result<DataType> {
    let Value::Text(mut type_id) = declared else { return Ok(DataType::Unknown) };
    let mut subtypes = Vec::new();
    let data_type = loop {
        if let Some(known) = standard_type(&type_id).or_else(|| context.data_types.borrow().get(&type_id).copied()) {
            break known;
        }
        let supertype = find_supertype(context, &type_id).await?;
        subtypes.push(type_id);
        match supertype {
            Some(supertype) if subtypes.len() < MAX_TYPE_DEPTH => type_id = supertype.to_string(),
            _ => break DataType::Unknown,
        }
    };
    let mut known_types = context.data_types.borrow_mut();
    if known_types.len() >= MAX_KNOWN_TYPES {
        known_types.clear();
    }
    known_types.extend(subtypes.into_iter().map(|subtype| (subtype, data_type)));
    Ok(data_type)
}

fn standard_type(type_id: &str) -> Option<DataType> {
    match type_id.strip_prefix("i=")?.parse().ok()? {
        ENUMERATION => Some(DataType::Int32),
        // As a declaration, that id allows any type.
        id if id == DataType::Variant as u8 => Some(DataType::Unknown),
        id => DataType::from_id(id),
    }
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
    context
        .operations
        .translate
        .call(&context.client, Timeout::DEFAULT, &Writer::default(), &paths, &mut accept)
        .await?;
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
