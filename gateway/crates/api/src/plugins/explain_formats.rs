//! The part of an explanation that says what the formats of outputs would leave out.

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_engine::backlog::TopicKey;
use tidegate_feature::Gateway;

use crate::outputs::skips::SkipExplanation;

/// Bounds the work for a topic with many outputs, or for a processor with many large results.
const MAX_RENDERED_BYTES: usize = 16 << 20;

/// What the format of one output would leave out of the forwarded messages.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct FormatLoss {
    /// The name of the output.
    pub output: String,
    /// The number of frames that the output would skip.
    pub skipped_frames: usize,
    /// Why it would skip the first of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<SkipExplanation>,
    /// The top-level fields that plugins have added and that the format does not send. The first 32 added fields of
    /// each frame are checked.
    pub dropped_fields: Vec<String>,
}

/// Returns an entry for each output of `topic` that would leave something out of `frames`.
pub(super) fn format_losses(
    app: &Gateway,
    topic: &TopicKey,
    original_body: &[u8],
    frames: &[Bytes],
) -> Vec<FormatLoss> {
    let mut losses = Vec::new();
    let mut rendered_bytes = 0;
    for output in app.outputs.list(&topic.tenant).iter().filter(|output| *output.topic == *topic) {
        let name = output.consumer.to_string();
        let mut loss = FormatLoss { output: name, skipped_frames: 0, skipped: None, dropped_fields: Vec::new() };
        for frame in frames {
            if rendered_bytes > MAX_RENDERED_BYTES {
                break;
            }
            let preview = output.preview(frame, original_body);
            rendered_bytes += original_body.len() + preview.renderings * frame.len();
            if let Some(reason) = preview.skipped {
                loss.skipped_frames += 1;
                loss.skipped.get_or_insert_with(|| reason.into());
            }
            loss.dropped_fields.extend(preview.dropped_fields);
        }
        loss.dropped_fields.sort();
        loss.dropped_fields.dedup();
        if loss.skipped.is_some() || !loss.dropped_fields.is_empty() {
            losses.push(loss);
        }
    }
    losses
}
