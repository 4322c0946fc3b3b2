//! Formats the gateway's explanation of what a subscription does with a message.

use tidegate_api::plugins::explain::{Explanation, FramePreview, MessageOutcome};
use tidegate_api::plugins::explain_formats::FormatLoss;
use tidegate_api::plugins::sample_validation::ValidationFailure;
use tidegate_engine::backlog::OnFull;

use super::explain_steps::step_lines;
use crate::cli::terminal::optional_cell;

/// Formats the explanation, one step per line.
pub(super) fn lines(explanation: &Explanation) -> Vec<String> {
    let Explanation { message, index, outcome, frames, .. } = explanation;
    let mut lines = vec![format!(
        "message: {} {} of {}, type {}, time {}",
        message.api,
        message.action,
        if message.source.is_empty() { "nothing" } else { &message.source },
        optional_cell(message.kind.as_ref()),
        optional_cell(message.time.as_ref()),
    )];
    if let Some(ValidationFailure { status, message, .. }) = &explanation.refusal {
        lines.push(format!("outcome: refused, the API would answer {status}: {message}"));
        return lines;
    }
    if !explanation.validated {
        lines.push("validated: no, only the complete body of a CREATE is checked".to_owned());
    }
    lines.push(match &index.reason {
        Some(reason) => format!("selected: no, {reason}"),
        None => format!("selected: as {}", index.types.join(", ")),
    });
    lines.extend(explanation.steps.iter().flat_map(step_lines));
    let note = if *outcome == MessageOutcome::Consumed {
        ", a processor emits nothing for now"
    } else if *outcome == MessageOutcome::Forwarded
        && explanation.format_losses.iter().any(|loss| loss.skipped.is_some())
    {
        ", but skipped by an output's format"
    } else {
        ""
    };
    lines.push(format!("outcome: {outcome}{note}"));
    if let Some(forwarded) = explanation.forwarded.as_ref().filter(|forwarded| forwarded.len() > 1) {
        lines.extend(forwarded.iter().map(|message| format!("body: {}", message.content())));
    }
    lines.extend(explanation.body.as_ref().map(|body| format!("body: {body}")));
    lines.extend(explanation.text.as_ref().map(|text| format!("text: {text}")));
    lines.extend(explanation.base64.as_ref().map(|base64| format!("base64: {base64}")));
    for FramePreview { headers, bytes } in frames {
        lines.push(format!("frame: {}, {bytes} bytes", headers.join(" ")));
    }
    if !frames.is_empty() {
        lines.push(topic_line(explanation));
    }
    lines.extend(explanation.format_losses.iter().flat_map(|loss| loss_lines(loss, frames.len())));
    lines
}

/// Describes what an output's format would leave out of `frame_count` frames.
fn loss_lines(loss: &FormatLoss, frame_count: usize) -> Vec<String> {
    let FormatLoss { output, skipped_frames, skipped, dropped_fields } = loss;
    let mut lines = Vec::new();
    if let Some(skip) = skipped {
        let what = match frame_count {
            1 => "the message".to_owned(),
            _ => format!("{skipped_frames} of {frame_count} frames"),
        };
        lines.push(format!("output {output}: skips {what}, because {}; {}", skip.cause, skip.advice));
    }
    if !dropped_fields.is_empty() {
        lines.push(format!(
            "output {output}: its format drops these fields that a plugin added: {}; the format raw sends all fields",
            dropped_fields.join(", ")
        ));
    }
    lines
}

/// Describes what the topic would do with the forwarded frames.
fn topic_line(explanation: &Explanation) -> String {
    let topic = &explanation.topic.topic;
    let (queue, storage) = match &topic.output {
        Some(output) => (format!("queue of {output}"), "stored"),
        None if explanation.wanted => (format!("queue {}", topic.display_name()), "stored for its consumers"),
        None => (format!("queue {}", topic.display_name()), "not stored: the queue has no consumer"),
    };
    let mut notes = vec![storage];
    if !explanation.fits {
        notes.push(full_topic_note(explanation));
    }
    if explanation.waits {
        notes.push("it waits behind a held message of its source");
    }
    format!("{queue}: {}", notes.join("; "))
}

/// Describes what the topic's `onFull` policy would do with frames that do not fit.
fn full_topic_note(explanation: &Explanation) -> &'static str {
    let policy = &explanation.topic.topic.policy;
    let needed_bytes: usize = explanation.frames.iter().map(|frame| frame.bytes).sum();
    let fits_empty_topic = policy.quota_bytes.is_none_or(|quota| needed_bytes as u64 <= quota);
    if policy.on_full == OnFull::Refill {
        "its quota is full, so new readings are sent from history later"
    } else if fits_empty_topic && policy.on_full == OnFull::EvictOldest {
        "its quota is full, so the oldest messages are evicted"
    } else if fits_empty_topic && policy.on_full == OnFull::Park {
        "its quota is full, so the slowest consumers are parked"
    } else {
        "its quota is full, so the request is refused with 500"
    }
}
