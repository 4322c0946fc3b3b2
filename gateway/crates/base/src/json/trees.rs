//! Limits on document trees, such as a `serde_json::Value`. A tree can take a hundred times the memory of its text, so
//! the size of a body does not bound it.
//!
//! The unit is the node, which takes up to about 80 bytes. Every value is a node. An object counts as [`OBJECT_NODES`],
//! because a map allocates space for eleven fields at once.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::scan::{literal_len, structural_tokens};
use super::{InvalidInput, explain_syntax_error, for_each_field};

const OBJECT_NODES: usize = 8;
/// Trees up to this size do not count against the budget, so ordinary requests never wait for it.
const SMALL_TREE_NODES: usize = 256;

/// Counts the nodes of the tree that `text` would become, without building it. It is an upper bound also for invalid
/// JSON, of which a parser builds the valid start.
fn count_nodes(text: &[u8]) -> usize {
    let mut nodes = 1;
    let mut offset = 0;
    while let Some(byte) = text.get(offset) {
        match byte {
            b'"' => offset += literal_len(&text[offset..]) - 1,
            // The object itself is already counted once, and its first field follows no comma.
            b'{' => nodes += OBJECT_NODES,
            b'[' | b',' => nodes += 1,
            _ => {}
        }
        offset += 1;
    }
    nodes
}

/// Counts the fields at any depth whose value is not an object, except those named in `ignored`.
pub fn count_plain_fields(text: &[u8], ignored: &[&str]) -> usize {
    let is_plain_field = |offset: usize| {
        let (literal, rest) = text[offset..].split_at(literal_len(&text[offset..]));
        let Some(value) = rest.trim_ascii_start().strip_prefix(b":") else { return false };
        let name = &literal[1..literal.len() - 1];
        !value.trim_ascii_start().starts_with(b"{") && !ignored.iter().any(|other| other.as_bytes() == name)
    };
    structural_tokens(text).filter(|(offset, token)| *token == b'"' && is_plain_field(*offset)).count()
}

/// Parses JSON text. A syntax error names its position and its likely cause.
pub fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, InvalidInput> {
    serde_json::from_slice(text).map_err(|error| explain_syntax_error(&String::from_utf8_lossy(text), &error))
}

/// Builds a tree of at most `max_nodes`. Use it for JSON inside a string, which [`TreeBudget`] does not see.
pub fn parse_tree(text: &str, max_nodes: usize) -> Result<Value, InvalidInput> {
    if count_nodes(text.as_bytes()) > max_nodes {
        return Err(InvalidInput::new("", format!("has more than {max_nodes} JSON values")));
    }
    parse(text.as_bytes())
}

/// Builds a tree of a stored object, without the fields that would take it beyond `max_nodes`. Returns null for any
/// other text.
pub fn parse_pruned(object: &str, max_nodes: usize) -> Value {
    if count_nodes(object.as_bytes()) <= max_nodes {
        return serde_json::from_str(object).unwrap_or_default();
    }
    let mut fields = Map::new();
    let mut remaining = max_nodes;
    let visited = for_each_field(object, |name, raw| {
        if let Some(rest) = remaining.checked_sub(count_nodes(raw.as_bytes())) {
            remaining = rest;
            fields.insert(name.into_owned(), parse(raw.as_bytes())?);
        }
        Ok(())
    });
    visited.map_or(Value::Null, |()| fields.into())
}

/// Why a body must not become a tree.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    /// The body alone exceeds the budget.
    #[error(
        "The body counts as {nodes} JSON values, but at most {limit} are allowed \
         (limits.json_nodes). Send less at a time, or raise the limit."
    )]
    TooLarge {
        /// The nodes of the body.
        nodes: usize,
        /// `limits.json_nodes`.
        limit: usize,
    },
    /// Other requests have held the budget for too long.
    #[error("Too many large JSON documents are being processed.")]
    Busy,
}

/// The nodes that the trees of all requests may have together. Clones share the budget.
#[derive(Clone)]
pub struct TreeBudget {
    nodes: Arc<Semaphore>,
    limit: usize,
    /// How long a request waits for its share.
    timeout: Duration,
}

impl TreeBudget {
    /// Creates a budget of `limit` nodes.
    #[must_use]
    pub fn new(limit: usize, timeout: Duration) -> Self {
        Self { nodes: Arc::new(Semaphore::new(limit)), limit, timeout }
    }

    /// Waits until a tree may be built from `body`. The returned body holds its share of the budget, so keep it for as
    /// long as the tree.
    pub async fn admit(&self, body: Bytes) -> Result<Bytes, TreeError> {
        self.admit_with(body, 0).await
    }

    /// Like [`TreeBudget::admit`], for a caller that builds `extra_nodes` more than the JSON has.
    pub async fn admit_with(&self, body: Bytes, extra_nodes: usize) -> Result<Bytes, TreeError> {
        Ok(match self.reserve(&body, extra_nodes).await? {
            Some(permit) => Bytes::from_owner(AdmittedBody { body, _permit: permit }),
            None => body,
        })
    }

    /// Like [`TreeBudget::admit_with`], for a caller that drops the text before the tree. A small tree needs no permit.
    pub async fn reserve(&self, text: &[u8], extra_nodes: usize) -> Result<Option<OwnedSemaphorePermit>, TreeError> {
        let nodes = count_nodes(text).saturating_add(extra_nodes);
        let permits = u32::try_from(nodes).ok().filter(|_| nodes <= self.limit);
        let permits = permits.ok_or(TreeError::TooLarge { nodes, limit: self.limit })?;
        if nodes <= SMALL_TREE_NODES {
            return Ok(None);
        }
        match tokio::time::timeout(self.timeout, self.nodes.clone().acquire_many_owned(permits)).await {
            Ok(Ok(permit)) => Ok(Some(permit)),
            _ => Err(TreeError::Busy),
        }
    }
}

/// A body together with its share of the budget.
struct AdmittedBody {
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for AdmittedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    fn array_of(nodes: usize) -> Bytes {
        json!(vec![0; nodes - 1]).to_string().into()
    }

    #[test]
    fn values_are_counted_outside_strings_only() {
        for (text, nodes) in [("1", 1), ("[1,[2,3]]", 5), (r#"{"a":1,"b":2}"#, 10), (r#"["{[,\",{"]"#, 2), ("\"", 1)] {
            assert_eq!(count_nodes(text.as_bytes()), nodes, "{text}");
        }
    }

    #[test]
    fn pruning_keeps_the_fields_that_fit() {
        let object = json!({"a": [1, 2], "b": vec![0; 100], "c": "x"}).to_string();
        assert_eq!(parse_pruned(&object, 50), json!({"a": [1, 2], "c": "x"}));
        assert_eq!(parse_pruned(&object, 200).to_string(), object);
        assert_eq!(parse_tree(&object, 50).unwrap_err().reason, "has more than 50 JSON values");
    }

    #[tokio::test]
    async fn requests_share_the_budget() {
        let budget = TreeBudget::new(1_000, Duration::from_millis(10));
        assert_eq!(budget.admit(array_of(1_001)).await, Err(TreeError::TooLarge { nodes: 1_001, limit: 1_000 }));
        let first = budget.admit(array_of(1_000)).await.unwrap();
        assert_eq!(budget.admit(array_of(SMALL_TREE_NODES + 1)).await, Err(TreeError::Busy));
        budget.admit(array_of(SMALL_TREE_NODES)).await.unwrap();
        drop(first);
        budget.admit(array_of(1_000)).await.unwrap();
    }
}
