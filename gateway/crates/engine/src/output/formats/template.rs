//! The format `template`, for services that expect a body of their own, such as a chat message.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::media_type;
use tidegate_base::message::Action;
use tidegate_base::text::shorten;
use tidegate_base::text::text_encoding::BYTE_ORDER_MARK;

use super::{Format, FormatConfig, RenderContext};
use crate::output::placeholders::{BodySyntax, Template, TemplateKind, escape_markup};
use crate::output::skips::SkipReason;
use crate::output::transport::{ACTION_HEADER, OutgoingMessage};

/// With this limit, a device's name and its text together fit the 4,096 bytes of a notification.
const MAX_VALUE_CHARS: usize = 500;

/// `template` sends `body` with its placeholders filled in.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct TemplateConfig {
    /// The body of each request. Required for the format `template`. It can contain `{device}`, `{name}`, `{source}`,
    /// `{api}`, `{type}`, `{time}`, `{text}`, `{severity}` and `{status}`, whose values are escaped for `contentType`.
    #[schemars(length(min = 1, max = 8192))]
    body: Option<String>,
    /// The media type to declare, such as `text/csv`. Only for the formats `raw` and `template`. Default: the type of
    /// the message or the batch; for a template, JSON or plain text, depending on how `body` begins.
    #[schemars(length(max = 255))]
    content_type: Option<String>,
    /// `slack` also escapes `&`, `<` and `>` in values, so that they cannot mention people or disguise links. Only for
    /// the format `template`.
    markup: Option<Markup>,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Markup {
    Slack,
}

struct TemplateFormat {
    body: Template,
    content_type: String,
    markup: Option<Markup>,
}

impl FormatConfig for TemplateConfig {
    const NAME: Option<&'static str> = Some("template");
    const NEEDS_HTTP: bool = true;

    fn build(self, target: &JsonFields<'_>) -> Result<Arc<dyn Format>, InvalidInput> {
        if target.get("batch").is_some_and(|raw| !json::is_null(raw)) {
            return Err(InvalidInput::new("batch", "cannot be combined with the format template"));
        }
        let missing = || InvalidInput::new("body", "is required, such as '{status}: {name}: {text}'");
        let text = self.body.ok_or_else(missing)?;
        let text = text.trim_start_matches(BYTE_ORDER_MARK);
        // In JSON, this letter is valid only inside a string, and not after a backslash.
        let example = Template::split(text, TemplateKind::Body(BodySyntax::Text))?.expand(|_| "x".into());
        let content_type = self.content_type.unwrap_or_else(|| default_content_type(&example).to_owned());
        let syntax = syntax_of(&content_type).ok_or_else(|| {
            let reason = "must be text/plain, application/x-www-form-urlencoded, or a type of JSON, XML or HTML, so \
                          that values can be escaped";
            InvalidInput::new("contentType", reason)
        })?;
        if syntax == BodySyntax::Json
            && let Err(error) = serde_json::from_str::<IgnoredAny>(&example)
        {
            let advice = "put each placeholder inside double quotes, or set contentType to text/plain";
            return Err(InvalidInput::new("body", format!("is not valid JSON in its line {}; {advice}", error.line())));
        }
        let body = Template::split(text, TemplateKind::Body(syntax))?;
        Ok(Arc::new(TemplateFormat { body, content_type, markup: self.markup }))
    }
}

fn default_content_type(example: &str) -> &'static str {
    let start = example.trim_start();
    let is_array = start.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['{', '[', '"']));
    if is_array || start.starts_with('{') { "application/json" } else { "text/plain; charset=utf-8" }
}

fn syntax_of(content_type: &str) -> Option<BodySyntax> {
    if !media_type::is_valid(content_type) {
        return None;
    }
    let essence = content_type.split(';').next()?.trim().to_ascii_lowercase();
    match essence.rsplit(['/', '+']).next()? {
        "plain" => Some(BodySyntax::Text),
        "json" => Some(BodySyntax::Json),
        "x-www-form-urlencoded" => Some(BodySyntax::Form),
        "xml" | "html" => Some(BodySyntax::Xml),
        _ => None,
    }
}

impl Format for TemplateFormat {
    fn render(&self, message: OutgoingMessage, context: &RenderContext<'_>) -> Result<OutgoingMessage, SkipReason> {
        // The receiver would take a deleted object for a new one.
        if message.headers.iter().any(|(name, value)| name == ACTION_HEADER && value == Action::Delete.as_str()) {
            return Err(SkipReason::Deletion);
        }
        let body = self.body.expand(|placeholder| {
            let value = placeholder.value_in(&message, context.devices);
            let value = shorten(&value, MAX_VALUE_CHARS);
            match self.markup {
                Some(Markup::Slack) => escape_markup(&value).into(),
                None => value.into_owned().into(),
            }
        });
        Ok(OutgoingMessage { body: body.into(), ..message })
    }

    fn content_type(&self) -> Option<&str> {
        Some(&self.content_type)
    }
}
