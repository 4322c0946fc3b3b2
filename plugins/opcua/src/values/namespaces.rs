//! Translates between namespace URIs and the indexes of one session.
//!
//! An index in the settings is *pinned* to the URI that it had at its first use. The gateway stores the pins,
//! so they also hold if the server and the gateway restart together. Each is a line with the index, a digest of the
//! nodes that use it, and the URI. If those nodes change after the URI has moved, the user may mean either namespace.

use super::hash::stable_hash;
use crate::binary::{Namespace, NodeAddress, NodeId};
use crate::host::Host;
use crate::memory::{MAX_MEMORY_BYTES, StoredState};
use crate::settings::NodeSettings;

struct NamespacePin {
    index: u16,
    uri: String,
    is_ambiguous: bool,
}

#[derive(Default)]
pub(crate) struct Namespaces {
    /// By index. They have no control characters.
    pub(crate) uris: Vec<String>,
    pins: Vec<NamespacePin>,
}

/// Returns each index that the nodes use, with a digest of them that does not depend on their order.
fn used_indexes(nodes: &[NodeSettings]) -> Vec<(u16, u64)> {
    let mut used: Vec<(u16, u64)> = Vec::new();
    for node in nodes {
        let Namespace::Index(index @ 1..) = node.address.namespace else { continue };
        // Twice, because ids that differ only at their ends would otherwise give equal sums.
        let id = node.address.to_string();
        let hash = stable_hash(&[&id, &id]);
        match used.iter_mut().find(|(other, _)| *other == index) {
            Some((_, digest)) => *digest = digest.wrapping_add(hash),
            None => used.push((index, hash)),
        }
    }
    used
}

impl Namespaces {
    /// Pins the indexes that `nodes` use, and forgets all others.
    pub(crate) fn new(uris: Vec<String>, nodes: &[NodeSettings], host: &dyn Host) -> Result<Self, String> {
        let memory = StoredState::load(host);
        let mut namespaces = Self { uris, pins: Vec::new() };
        let mut text = String::new();
        for (index, digest) in used_indexes(nodes) {
            let prefix = format!("{index} ");
            let digest = format!("{digest:x}");
            let stored_pin = memory.pins.lines().find_map(|line| line.strip_prefix(&prefix)?.split_once(' '));
            let (pinned_digest, uri) = match (stored_pin, namespaces.uri_at(index)) {
                (Some(moved @ (_, uri)), current) if current != Some(uri) => moved,
                (_, Some(current)) => (digest.as_str(), current),
                (_, None) => continue,
            };
            text.extend([&prefix, pinned_digest, " ", uri, "\n"]);
            namespaces.pins.push(NamespacePin { index, uri: uri.to_owned(), is_ambiguous: pinned_digest != digest });
        }
        if text.len() > MAX_MEMORY_BYTES {
            return Err("the nodes use too many namespace indexes; write them with `nsu=`".to_owned());
        }
        StoredState { pins: text, ..memory }.save(host);
        Ok(namespaces)
    }

    fn uri_at(&self, index: u16) -> Option<&str> {
        self.uris.get(usize::from(index)).map(String::as_str)
    }

    fn moved_pins(&self) -> impl Iterator<Item = &NamespacePin> {
        self.pins.iter().filter(|pin| self.uri_at(pin.index) != Some(&pin.uri))
    }

    fn index_of(&self, uri: &str) -> Result<u16, String> {
        let mut indexes = (0..=u16::MAX).zip(&self.uris).filter(|(_, known)| *known == uri);
        match (indexes.next(), indexes.next()) {
            (Some((index, _)), None) => Ok(index),
            (Some(_), Some(_)) => {
                Err(format!("the server lists the namespace {uri} twice; browse it for the node's id"))
            }
            (None, _) => Err(format!("the server has no namespace {uri}; browse it for the node's id")),
        }
    }

    /// Finds a node of the settings.
    pub(crate) fn resolve(&self, address: &NodeAddress) -> Result<NodeId, String> {
        match self.moved_pins().find(|pin| address.namespace == Namespace::Index(pin.index)) {
            Some(NamespacePin { index, uri, is_ambiguous: true }) => {
                let current = self.uri_at(*index).unwrap_or("unused");
                Err(format!("`ns={index}` was {uri}, and now is {current}; say which you mean with `nsu=`"))
            }
            Some(pin) => Ok(NodeId { namespace: self.index_of(&pin.uri)?, identifier: address.identifier.clone() }),
            None => self.resolve_unpinned(address),
        }
    }

    /// Finds a node that the server or a query names.
    pub(crate) fn resolve_unpinned(&self, address: &NodeAddress) -> Result<NodeId, String> {
        let namespace = match &address.namespace {
            Namespace::Uri(uri) => self.index_of(uri)?,
            Namespace::Index(index) if self.uri_at(*index).is_some() => *index,
            Namespace::Index(index) => {
                return Err(format!("the server has no namespace {index}; browse it for the node's id"));
            }
        };
        Ok(NodeId { namespace, identifier: address.identifier.clone() })
    }

    /// Returns the form that survives a restart of the server.
    pub(crate) fn address_of(&self, node: &NodeId) -> NodeAddress {
        let namespace = match self.uri_at(node.namespace) {
            Some(uri) if node.namespace > 0 && self.index_of(uri).is_ok() => Namespace::Uri(uri.to_owned()),
            _ => Namespace::Index(node.namespace),
        };
        NodeAddress { namespace, identifier: node.identifier.clone() }
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let NamespacePin { index, uri, .. } = self.moved_pins().find(|pin| !pin.is_ambiguous)?;
        Some(format!(
            "the server's namespaces have changed, but `ns={index}` still stands for {uri}; use `nsu=` instead"
        ))
    }
}
