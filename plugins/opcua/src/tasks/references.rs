//! The requests and results of the service Browse (Part 4, 5.8.2).

use super::context::TaskContext;
use crate::binary::{Error, NodeAddress, NodeId, Reader, Result, Writer};
use crate::connection::service::Service;

const FORWARD: u32 = 0;
const INVERSE: u32 = 1;
const HIERARCHICAL_REFERENCES: u32 = 33;
const HAS_SUBTYPE: u32 = 45;
const OBJECT_CLASS: u32 = 1;
const VARIABLE_CLASS: u32 = 2;
const DATA_TYPE_CLASS: u32 = 64;

/// A ReferenceDescription.
pub(super) struct Reference {
    /// `None` if it is on another server.
    pub(super) target: Option<NodeAddress>,
    pub(super) label: String,
    pub(super) is_variable: bool,
}

impl Reference {
    pub(super) fn read(body: &mut Reader<'_>) -> Result<Self> {
        let _reference_type = body.node_id()?;
        let _is_forward = body.u8()?;
        let (address, server) = body.expanded_node_id()?;
        let browse_name = body.qualified_name()?;
        let display_name = body.localized_text()?;
        let is_variable = body.u32()? == VARIABLE_CLASS;
        let _type_definition = body.expanded_node_id()?;
        let label = if display_name.is_empty() { browse_name } else { display_name };
        Ok(Self { target: (server == 0).then_some(address), label, is_variable })
    }
}

/// Asks for the objects and variables below a node.
pub(super) fn children_request(node: &NodeId, page_size: usize) -> Writer {
    request(node, page_size, FORWARD, HIERARCHICAL_REFERENCES, OBJECT_CLASS | VARIABLE_CLASS)
}

/// Returns `None` if the server does not say from which type a data type is derived.
pub(super) async fn find_supertype(context: &TaskContext, type_id: &str) -> Result<Option<NodeAddress>> {
    // Without pages, the server has no continuation point to release.
    const UNLIMITED: usize = 0;
    let node = NodeAddress::parse(type_id).and_then(|address| context.namespaces.borrow().resolve_unpinned(&address));
    let Ok(node) = node else { return Ok(None) };
    let request = request(&node, UNLIMITED, INVERSE, HAS_SUBTYPE, DATA_TYPE_CLASS);
    let response = match context.client.call(Service::Browse, &request).await {
        Err(Error::Refused(..)) => return Ok(None),
        response => response?,
    };
    let mut body = response.body();
    body.expect_results(1)?;
    let status = body.status()?;
    let _continuation = body.bytes()?;
    if status.is_bad() || body.length()? == 0 {
        return Ok(None);
    }
    Ok(Reference::read(&mut body)?.target)
}

fn request(node: &NodeId, page_size: usize, direction: u32, reference_type: u32, classes: u32) -> Writer {
    const ALL_FIELDS: u32 = 63;
    let mut request = Writer::default();
    request.node_id(&NodeId::NULL).raw(&[0; 12]); // view, with its time and version
    request.length(page_size);
    request.length(1).node_id(node).u32(direction).standard_id(reference_type);
    request.flag(true); // includeSubtypes
    request.u32(classes).u32(ALL_FIELDS);
    request
}
