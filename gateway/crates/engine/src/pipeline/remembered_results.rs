//! Keeps the results of transforms that may keep state in their instance.
//!
//! A retry of a held message runs the transforms from the original again. Such a transform would then see the message
//! twice, so its result is stored with the message, and reused while the transform and its input are the same. For
//! a message that is set aside, this also applies to transforms with stored state, whose changes then stay.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use tidegate_base::digest::sha256_hex;
use tidegate_base::message::Message;
use tidegate_plugin::{NewBody, PluginInstance};

use super::RoutedMessage;
use crate::backlog::HeldResult;

/// Both maps are by [`RoutedMessage::number`].
#[derive(Default)]
pub(super) struct RememberedResults {
    /// What held messages have brought along, and has not been used yet.
    stored: HashMap<usize, Vec<HeldResult>>,
    /// The results of this evaluation. They are only encoded if their message is held.
    current: HashMap<usize, Vec<CurrentResult>>,
}

struct CurrentResult {
    plugin: u32,
    input: Bytes,
    output: NewBody,
    /// See [`RoutedMessage::emitted`].
    emitted: Option<Arc<Message>>,
    /// Whether the transform forgets the call if the message is held.
    is_undoable: bool,
}

impl RememberedResults {
    pub(super) fn add_stored(&mut self, number: usize, results: Vec<HeldResult>) {
        if !results.is_empty() {
            self.stored.insert(number, results);
        }
    }

    /// Takes the result that `transform` gave for this message before it was held.
    pub(super) fn take_stored(&mut self, routed: &RoutedMessage, transform: &PluginInstance) -> Option<NewBody> {
        let stored = self.stored.get_mut(&routed.number)?;
        let input = sha256_hex(&routed.message.body);
        let index =
            stored.iter().position(|result| result.plugin == transform.fingerprint() && result.input == input)?;
        let HeldResult { body, content_type, .. } = stored.remove(index);
        let bytes = match body {
            Some(encoded) => STANDARD.decode(encoded).ok()?.into(),
            None => routed.message.body.clone(),
        };
        Some(NewBody { bytes, content_type: content_type.map(Into::into) })
    }

    /// Call this before `output` replaces the message's body.
    pub(super) fn record(
        &mut self,
        routed: &RoutedMessage,
        transform: &PluginInstance,
        output: &NewBody,
        is_undoable: bool,
    ) {
        let result = CurrentResult {
            plugin: transform.fingerprint(),
            input: routed.message.body.clone(),
            output: output.clone(),
            emitted: routed.emitted.as_ref().map(|(message, _)| message.clone()),
            is_undoable,
        };
        self.current.entry(routed.number).or_default().push(result);
    }

    /// The results to store with a held message.
    pub(super) fn to_store(&self, routed: &RoutedMessage) -> Vec<HeldResult> {
        let encode = |CurrentResult { plugin, input, output, .. }: &CurrentResult| HeldResult {
            plugin: *plugin,
            input: sha256_hex(input),
            body: (output.bytes != *input).then(|| STANDARD.encode(&output.bytes)),
            content_type: output.content_type.as_deref().map(str::to_owned),
        };
        let is_in_route = |result: &&HeldResult| {
            routed.route.transforms.iter().any(|transform| transform.fingerprint() == result.plugin)
        };
        let unused = self.stored.get(&routed.number).into_iter().flatten().filter(is_in_route).cloned();
        let emitted = routed.emitted.as_ref().map(|(message, _)| Arc::as_ptr(message));
        let is_needed = |result: &&CurrentResult| {
            if routed.is_set_aside() {
                result.emitted.as_ref().map(Arc::as_ptr) == emitted
            } else {
                !result.is_undoable
            }
        };
        self.current.get(&routed.number).into_iter().flatten().filter(is_needed).map(encode).chain(unused).collect()
    }
}
