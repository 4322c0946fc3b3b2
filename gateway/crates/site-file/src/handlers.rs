//! The handlers for `/tidegate/v1/site`.

use std::borrow::Cow;

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::HeaderMap;
use hyper::header::{ACCEPT, CONTENT_TYPE};
use hyper::http::request::Parts;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Value, json};
use tidegate_api::support::rule_targets::{IGNORE_UNCONFIRMED, ignore_unconfirmed_parameter, parse_loss_policy};
use tidegate_base::config::Profile;
use tidegate_base::json;
use tidegate_base::json::{JsonFields, for_each_field};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::{parse_flag, reject_unknown_parameters};
use tidegate_feature::site_file::field_errors::with_field_errors;
use tidegate_feature::site_file::{ItemKind, SectionOutline, SectionShape};
use tidegate_feature::{Features, Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::World;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, component, schema};
use tidegate_server::http::request::{BodyLimit, accepts, json_limits, query, read_with_reservation, too_large};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::apply::{apply, preview};
use super::export::export;
use super::hash::ShortHash;
use super::journal::ApplyOptions;
use super::occasion::Occasion;
use super::report::SiteFileReport;
use super::toml_writer::format_site_file;
use super::{FILE_SECTIONS, PLUGIN_CONTENT, SITE_FILE_PATH};

const TOML: &str = "application/toml";

/// The outline of a site file, for the OpenAPI document. The handlers keep a site file as plain JSON, so that planning can report
/// all of its errors at once.
struct SiteFileOutline;

impl JsonSchema for SiteFileOutline {
    fn schema_name() -> Cow<'static, str> {
        "Site".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut document = json!({});
        for outline in Features(&[]).outlines() {
            let section = outline.path.iter().fold(&mut document, |table, name| {
                table["type"] = "object".into();
                &mut table["properties"][name]
            });
            *section = section_schema(outline, generator);
        }
        json_schema!({
            "type": "object",
            "description": "A site file as JSON. Each section maps names to items, whose fields \
                            `docs/reference/site-file.md` describes.",
            "additionalProperties": {"type": "object", "additionalProperties": {"type": "object"}},
            "properties": document["properties"],
        })
    }
}

fn section_schema(outline: SectionOutline, generator: &mut SchemaGenerator) -> Value {
    let named_items = |item: Value| json!({"type": "object", "additionalProperties": item});
    match outline.kind {
        ItemKind::Site => component("SiteSettings"),
        ItemKind::Retention => component("RetentionSettings"),
        ItemKind::DeviceSettings => named_items(component("NewDeviceSettings")),
        ItemKind::MqttPermissions => named_items(component("NewMqttPermissions")),
        ItemKind::Plugin => named_items(json!({
            "type": "object",
            "required": ["file", PLUGIN_CONTENT],
            "properties": {
                "file": {"type": "string", "description": "A name that ends in `.js` or `.wasm`."},
                PLUGIN_CONTENT: {"type": "string"},
                "world": generator.subschema_for::<World>(),
            },
        })),
        ItemKind::Table => named_items(json!({
            "type": "object",
            "required": ["file", PLUGIN_CONTENT],
            "properties": {
                "file": {"type": "string", "description": "The name of a CSV or JSON file."},
                PLUGIN_CONTENT: {"type": "string"},
                "key": {"type": "string", "description": "The column that has the keys. Default: the first."},
            },
        })),
        ItemKind::Destination => {
            let mut section = named_items(json!({"type": "object", "additionalProperties": false}));
            section["description"] = "The allowed private destinations, by `HOST:PORT`.".into();
            section
        }
        _ if outline.shape == SectionShape::Repeatable => named_items(json!({"type": ["object", "array"]})),
        _ => named_items(json!({"type": "object"})),
    }
}

/// Applying a site file takes about four times the size of its files in memory.
const SMALL_PROFILE_FILE_BYTES: u64 = 24 << 20;

/// Each section also needs its own role. Clients that only send data often have the role for charts and devices, so it
/// does not open this route by itself.
const SITE_MANAGERS: Access = Access::AnyRole(&[
    Role::Notification2Admin,
    Role::TidegatePluginAdmin,
    Role::TidegateInputAdmin,
    Role::TidegateOperator,
    Role::TidegateStreamAdmin,
    Role::TidegateMqttAdmin,
    Role::TidegateRuleAdmin,
]);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(SITE_FILE_PATH).get(SITE_MANAGERS, get, describe_get).put(SITE_MANAGERS, put, describe_put)]
}

fn site_operation(summary: &str) -> Operation {
    Operation::new("Operation of the gateway", summary)
}

fn describe_get() -> Operation {
    site_operation("Export the tenant's site")
        .description(
            "Needs the role of each section that has items. Each secret is replaced by `{\"env\": NAME}`. With \
             `Accept: application/toml`, the response is the site file that `tidegate export` prints, which names the \
             files of plugins and tables but does not contain them.",
        )
        .response(200, "The current state, without ids and defaults.", schema::<SiteFileOutline>())
        .content(TOML, json!({"type": "string"}))
}

async fn get(State(app): GatewayExtractor, caller: Caller, headers: HeaderMap) -> Result<Response, ApiError> {
    let mut document = export(&app, &caller).await?;
    if !accepts(&headers, &ACCEPT, TOML) {
        return Ok(ok(&document));
    }
    for section in FILE_SECTIONS {
        let items = document.get_mut(section).and_then(Value::as_object_mut).into_iter().flatten();
        for fields in items.filter_map(|(_, item)| item.as_object_mut()) {
            fields.remove(PLUGIN_CONTENT);
        }
    }
    let toml = format_site_file(&document).expect("invariant: an export has the structure of a site");
    Ok(([(CONTENT_TYPE, TOML)], toml).into_response())
}

fn describe_put() -> Operation {
    let operation = site_operation("Apply a site")
        .description(
            "Needs the role of each section in the body. The site is applied whole or not at all. An error says that \
             nothing was changed, or that the gateway has stored the site and will finish it.",
        )
        .parameter(Parameter::flag("dryRun", "Lists the changes without making them."))
        .parameter(Parameter::flag("prune", "Deletes the items that the site does not describe."))
        .parameter(Parameter::flag("keep", "Ends the problem of the items that have left the startup file, and keeps them. Needs `ROLE_TIDEGATE_OPERATOR`."))
        .parameter(Parameter::query("fileHash", "12 hexadecimal digits that identify the file to a central gateway."))
        .parameter(ignore_unconfirmed_parameter())
        .body(schema::<SiteFileOutline>())
        .response(200, "The changes.", schema::<SiteFileReport>())
        .errors(&[404, 409, 507]);
    with_field_errors(operation)
}

async fn put(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let query = query(&uri);
    reject_unknown_parameters(&query, &["dryRun", "prune", "keep", "fileHash", IGNORE_UNCONFIRMED])?;
    let invalid_hash = || ApiError::unprocessable("fileHash must have 12 hexadecimal digits.");
    let file_hash = query.iter().find(|(name, _)| name == "fileHash");
    let file_hash = file_hash.map(|(_, text)| ShortHash::parse(text).ok_or_else(invalid_hash)).transpose()?;
    let keeps_leftovers = parse_flag(&query, "keep")?;
    if keeps_leftovers {
        // It ends a problem of the whole gateway.
        caller.require(Role::TidegateOperator)?;
    }
    let occasion = if keeps_leftovers { Occasion::RequestToKeep } else { Occasion::Request };
    let is_dry_run = parse_flag(&query, "dryRun")?;
    let options = ApplyOptions {
        prune: parse_flag(&query, "prune")?,
        file_hash,
        occasion,
        target_loss: parse_loss_policy(&uri)?,
        ..ApplyOptions::default()
    };
    let (body, _reservation) = read_with_reservation(&app, &headers, body, body_limit(&app, &caller)).await?;
    check_body(&app, &body)?;
    let _tree_permit = app.json_trees.reserve(&body, 0).await?;
    let document = json::parse(&body)?;
    // Free the text now, because planning makes two more copies of each plugin.
    drop(body);
    let result = if is_dry_run {
        preview(&app, &caller, document, options, None).await
    } else {
        apply(&app, &caller, document, options, None).await
    };
    match result {
        Ok(report) => Ok(ok(&report)),
        Err(error) => Ok(error.into_response_with_prefix("The site is invalid, and nothing was changed: ")),
    }
}

/// The limit of a bulk request, plus the size of all plugins in Base64. Lookup tables share that allowance.
fn body_limit(app: &Gateway, caller: &Caller) -> BodyLimit {
    if !caller.principal.allows(Role::TidegatePluginAdmin) {
        return app.bulk_limit();
    }
    let tenant_bytes = app.config.plugins.tenant_bytes;
    let (file_bytes, setting) =
        if app.config.limits.profile == Profile::Small && tenant_bytes > SMALL_PROFILE_FILE_BYTES {
            (SMALL_PROFILE_FILE_BYTES, "limits.bulk_bytes plus 24 MiB of plugins and tables in the small profile")
        } else {
            (tenant_bytes, "limits.bulk_bytes plus plugins.tenant_bytes")
        };
    let encoded_bytes = usize::try_from(file_bytes / 3 * 4).unwrap_or(usize::MAX);
    BodyLimit { bytes: app.config.limits.bulk_bytes.saturating_add(encoded_bytes), setting: Some(setting) }
}

fn check_body(app: &Gateway, body: &[u8]) -> Result<(), ApiError> {
    let sections = JsonFields::parse(body, &json_limits(&app.config))?;
    // Only the files of plugins and tables may exceed the usual limit.
    let file_bytes: usize = FILE_SECTIONS.iter().filter_map(|name| sections.get(name)).map(content_bytes).sum();
    if body.len() - file_bytes > app.config.limits.bulk_bytes {
        return Err(too_large(app.bulk_limit()).into());
    }
    Ok(())
}

fn content_bytes(section: &str) -> usize {
    let mut bytes = 0;
    // Planning reports a section that has another shape.
    let _ = for_each_field(section, |_, item| {
        for_each_field(item, |name, raw| {
            if name == PLUGIN_CONTENT && raw.starts_with('"') {
                bytes += raw.len();
            }
            Ok(())
        })
    });
    bytes
}
