//! Node ids in their binary form (Part 6, 5.2.2.9) and as text (5.3.1.11), and the extension objects that they tag.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::error::{Error, Result};
use super::reader::Reader;
use super::writer::Writer;

const TWO_BYTES: u8 = 0;
const FOUR_BYTES: u8 = 1;
const NUMERIC: u8 = 2;
const STRING: u8 = 3;
const GUID: u8 = 4;
const OPAQUE: u8 = 5;
const HAS_SERVER: u8 = 0x40;
const HAS_URI: u8 = 0x80;
const NO_BODY: u8 = 0;
const BINARY_BODY: u8 = 1;
const MAX_ID_BYTES: usize = 4096;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Identifier {
    Numeric(u32),
    String(Vec<u8>),
    Guid([u8; 16]),
    Opaque(Vec<u8>),
}

/// A node within one session. In the next session, the same index can be another namespace.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct NodeId {
    pub(crate) namespace: u16,
    pub(crate) identifier: Identifier,
}

impl NodeId {
    pub(crate) const NULL: Self = Self::standard(0);

    pub(crate) const fn standard(number: u32) -> Self {
        Self { namespace: 0, identifier: Identifier::Numeric(number) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Namespace {
    Index(u16),
    Uri(String),
}

/// A node as a user or a reference names it.
#[derive(Debug, Clone)]
pub(crate) struct NodeAddress {
    pub(crate) namespace: Namespace,
    pub(crate) identifier: Identifier,
}

impl NodeAddress {
    pub(crate) fn parse(text: &str) -> std::result::Result<Self, String> {
        let address = parse_address(text).filter(|_| text.len() <= MAX_ID_BYTES);
        address.ok_or_else(|| "must be a node id such as nsu=urn:plc;s=Pressure or ns=3;i=1001".to_owned())
    }
}

fn parse_address(text: &str) -> Option<NodeAddress> {
    let (namespace, rest) = match text.split_once('=')? {
        ("ns", rest) => {
            let (index, rest) = rest.split_once(';')?;
            (Namespace::Index(index.parse().ok()?), rest)
        }
        ("nsu", rest) => {
            let (uri, rest) = rest.split_once(';')?;
            (Namespace::Uri(uri.replace("%3B", ";").replace("%3b", ";").replace("%25", "%")), rest)
        }
        _ => (Namespace::Index(0), text),
    };
    let identifier = match rest.split_once('=')? {
        ("i", number) => Identifier::Numeric(number.parse().ok()?),
        ("s", name) => Identifier::String(name.into()),
        ("g", guid) => Identifier::Guid(parse_guid(guid)?),
        ("b", encoded) => Identifier::Opaque(BASE64.decode(encoded).ok()?),
        _ => return None,
    };
    Some(NodeAddress { namespace, identifier })
}

impl fmt::Display for NodeAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.namespace {
            Namespace::Index(0) => {}
            Namespace::Index(index) => write!(out, "ns={index};")?,
            Namespace::Uri(uri) => write!(out, "nsu={};", uri.replace('%', "%25").replace(';', "%3B"))?,
        }
        match &self.identifier {
            Identifier::Numeric(number) => write!(out, "i={number}"),
            Identifier::String(name) => write!(out, "s={}", String::from_utf8_lossy(name)),
            Identifier::Guid(guid) => write!(out, "g={}", format_guid(*guid)),
            Identifier::Opaque(bytes) => write!(out, "b={}", BASE64.encode(bytes)),
        }
    }
}

/// The first three groups of a GUID are sent as little-endian numbers.
fn swap_groups(mut guid: [u8; 16]) -> [u8; 16] {
    for group in [0..4, 4..6, 6..8] {
        guid[group].reverse();
    }
    guid
}

fn parse_guid(text: &str) -> Option<[u8; 16]> {
    let number = u128::from_str_radix(&text.replace('-', ""), 16).ok()?;
    let guid = swap_groups(number.to_be_bytes());
    format_guid(guid).eq_ignore_ascii_case(text).then_some(guid)
}

pub(super) fn format_guid(guid: [u8; 16]) -> String {
    let guid = swap_groups(guid);
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| format_hexadecimal(&guid[group])).join("-")
}

pub(super) fn format_hexadecimal(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xF]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

impl<'a> Reader<'a> {
    pub(crate) fn node_id(&mut self) -> Result<NodeId> {
        let form = self.u8()?;
        self.node_id_in(form)
    }

    fn node_id_in(&mut self, form: u8) -> Result<NodeId> {
        let (namespace, identifier) = match form {
            TWO_BYTES => (0, Identifier::Numeric(self.u8()?.into())),
            FOUR_BYTES => (self.u8()?.into(), Identifier::Numeric(self.u16()?.into())),
            NUMERIC => (self.u16()?, Identifier::Numeric(self.u32()?)),
            STRING => (self.u16()?, Identifier::String(self.identifier_bytes()?)),
            GUID => (self.u16()?, Identifier::Guid(self.fixed()?)),
            OPAQUE => (self.u16()?, Identifier::Opaque(self.identifier_bytes()?)),
            _ => return Err(Error::Invalid("has an unknown kind of node id")),
        };
        Ok(NodeId { namespace, identifier })
    }

    fn identifier_bytes(&mut self) -> Result<Vec<u8>> {
        let bytes = self.bytes()?;
        if bytes.len() > MAX_ID_BYTES {
            return Err(Error::Invalid("has a node id that is too long"));
        }
        Ok(bytes.to_vec())
    }

    /// Also returns the index of the node's server, which is 0 for this one.
    pub(crate) fn expanded_node_id(&mut self) -> Result<(NodeAddress, u32)> {
        let form = self.u8()?;
        let NodeId { namespace, identifier } = self.node_id_in(form & !(HAS_URI | HAS_SERVER))?;
        let uri = if form & HAS_URI == 0 { String::new() } else { self.text()? };
        let namespace = if uri.is_empty() { Namespace::Index(namespace) } else { Namespace::Uri(uri) };
        let server = if form & HAS_SERVER == 0 { 0 } else { self.u32()? };
        Ok((NodeAddress { namespace, identifier }, server))
    }

    /// Returns the id of the encoding, and the body.
    pub(crate) fn extension_object(&mut self) -> Result<(NodeId, &'a [u8])> {
        let encoding = self.node_id()?;
        let body = if self.u8()? == NO_BODY { &[] } else { self.bytes()? };
        Ok((encoding, body))
    }
}

impl Writer {
    pub(crate) fn node_id(&mut self, NodeId { namespace, identifier }: &NodeId) -> &mut Self {
        match (*namespace, identifier) {
            (0, &Identifier::Numeric(number @ ..=0xFF)) => self.u8(TWO_BYTES).u8(number as u8),
            (0, &Identifier::Numeric(number @ ..=0xFFFF)) => self.u8(FOUR_BYTES).u8(0).u16(number as u16),
            (namespace, Identifier::Numeric(number)) => self.u8(NUMERIC).u16(namespace).u32(*number),
            (namespace, Identifier::String(name)) => self.u8(STRING).u16(namespace).bytes(name),
            (namespace, Identifier::Guid(guid)) => self.u8(GUID).u16(namespace).raw(guid),
            (namespace, Identifier::Opaque(bytes)) => self.u8(OPAQUE).u16(namespace).bytes(bytes),
        }
    }

    pub(crate) fn standard_id(&mut self, number: u32) -> &mut Self {
        self.node_id(&NodeId::standard(number))
    }

    pub(crate) fn extension_object(&mut self, encoding: u32, body: &Self) -> &mut Self {
        self.standard_id(encoding).u8(BINARY_BODY).bytes(&body.0)
    }

    pub(crate) fn no_extension_object(&mut self) -> &mut Self {
        self.node_id(&NodeId::NULL).u8(NO_BODY)
    }
}
