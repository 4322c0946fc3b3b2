//! `/tidegate/v1/revisions` and `/tidegate/v1/rollout`: stores site files, and rolls them out to the sites.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{Request, State};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_api::support::request_body::read_object;
use tidegate_base::json::{InvalidInput, MAX_NAME_CHARS};
use tidegate_base::secret::text::{SecretKind, find};
use tidegate_base::spec;
use tidegate_base::text::shorten;
use tidegate_core::error::ApiError;
use tidegate_feature::{Features, Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{BodyLimit, PathParams, read_with_reservation};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_site_file::source::{TomlFile, files_to_bundle};

use crate::revisions::max_revision_bytes;
use crate::rollouts::{
    Manifest, NewRevision, Revision, RevisionFiles, Rollout, RolloutOptions, Rollouts, SiteRevision,
};
use crate::sites::Sites;

/// The path of the list of revisions.
pub const REVISIONS_PATH: &str = "/tidegate/v1/revisions";
/// The path of the newest roll-out.
pub const ROLLOUT_PATH: &str = "/tidegate/v1/rollout";
const TAG: &str = "Operation of the gateway";
const OPERATOR: Access = Access::Role(Role::TidegateOperator);
const NEEDS_PASSWORD: &str = "A request with a token gets 403.";
const MAX_SHOWN_ERRORS: usize = 10;
/// A site file that large is mistaken, and parsing it would take many times its size.
const MAX_SOURCE_BYTES: usize = 2 << 20;

/// A site file to store as a revision.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RevisionRequest {
    /// The file's name, for the lines of errors.
    #[schemars(length(min = 1, max = MAX_NAME_CHARS))]
    pub name: String,
    /// Its TOML text.
    pub source: String,
    /// Its plugins, tables, register maps and CA certificates in Base64, by the paths that it has for them.
    #[serde(default)]
    pub files: BTreeMap<String, String>,
    /// The sites that get it first.
    #[serde(default)]
    #[schemars(length(max = 1000))]
    pub first_sites: Vec<String>,
    /// How sites apply it.
    #[serde(default)]
    pub options: RolloutOptions,
}

/// A roll-out of a stored revision.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RolloutRequest {
    /// The number of the revision.
    pub revision: u32,
    /// The sites that get it first.
    #[schemars(length(min = 1, max = 1000))]
    pub first_sites: Vec<String>,
    /// How sites apply it.
    #[serde(default)]
    pub options: RolloutOptions,
}

/// The promotion of a revision to all sites.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PromotionRequest {
    /// The number of the revision. Default: that of the newest roll-out. An older one takes the sites back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u32>,
    /// How sites apply it. Default: as in the roll-out to the first sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<RolloutOptions>,
    /// Promotes it even if it has not passed its trial at the first sites.
    #[serde(default)]
    pub force: bool,
}

/// All stored revisions.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RevisionList {
    /// Oldest first.
    pub revisions: Vec<Revision>,
    /// The numbers of those from whose latest roll-out a site has gone back.
    pub failed: BTreeSet<u32>,
}

/// A revision with its text.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RevisionContents {
    /// What the list has too.
    #[serde(flatten)]
    pub revision: Revision,
    /// The site file.
    pub source: String,
    /// The SHA-256 of its other files, by their paths.
    pub files: BTreeMap<String, String>,
}

/// The newest roll-out, and where each site stands.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RolloutStatus {
    /// Absent before the first revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// The sites that accept revisions or are offered one, by name.
    pub sites: BTreeMap<String, SiteRevision>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(REVISIONS_PATH).get(OPERATOR, list, describe_list).post(OPERATOR, create, describe_create),
        HttpRoute::new(format!("{REVISIONS_PATH}/{{number}}"))
            .parameter(|| Parameter::path("number", "The revision's number."))
            .get(OPERATOR, get, describe_get),
        HttpRoute::new(ROLLOUT_PATH).get(OPERATOR, show, describe_show).post(OPERATOR, start, describe_start),
        HttpRoute::new(format!("{ROLLOUT_PATH}/promote")).post(OPERATOR, promote, describe_promote),
        HttpRoute::new(format!("{ROLLOUT_PATH}/stop")).post(OPERATOR, stop, describe_stop),
    ]
}

fn status(app: &Gateway) -> RolloutStatus {
    let sites = app.state::<Sites>().statuses().into_iter();
    let sites = sites.filter_map(|site| Some((site.name.clone(), app.state::<Rollouts>().progress(&site)?))).collect();
    RolloutStatus { rollout: app.state::<Rollouts>().latest(), sites }
}

fn with_status(operation: Operation) -> Operation {
    operation.response(200, "The roll-out and its sites.", schema::<RolloutStatus>())
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the revisions").response(200, "The revisions.", schema::<RevisionList>())
}

async fn list(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    Ok(ok(&RevisionList {
        revisions: app.state::<Rollouts>().revisions(),
        failed: app.state::<Rollouts>().failed_revisions(),
    }))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a revision").response(200, "The revision.", schema::<RevisionContents>()).errors(&[404])
}

async fn get(State(app): GatewayExtractor, PathParams(number): PathParams<String>) -> Result<Response, ApiError> {
    let revision = app.state::<Rollouts>().require(number.parse().unwrap_or(0))?;
    let manifest = RevisionFiles::Created.read(&app.store, &revision.digest).await?;
    let manifest = manifest.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let Manifest { source, files, .. } = manifest.ok_or_else(|| Problem::internal("the stored revision is damaged"))?;
    Ok(ok(&RevisionContents { revision, source, files }))
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Store a revision, and roll it out to the first sites")
        .description(NEEDS_PASSWORD)
        .body(schema::<RevisionRequest>())
        .response(201, "The revision is stored.", schema::<RolloutStatus>())
        .location_header()
        .errors(&[409, 507])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    // A revision takes several times its size in memory until it is stored.
    static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    caller.principal.require_password_login()?;
    let _turn = ONE_AT_A_TIME.lock().await;
    let (Parts { headers, .. }, body) = request.into_parts();
    // The files are in Base64, and the source has escapes.
    let bytes = max_revision_bytes(&app) / 3 * 4 + MAX_SOURCE_BYTES;
    let limit = BodyLimit { bytes, setting: Some("the limit of a revision with this limits.profile") };
    let (body, _reservation) = read_with_reservation(&app, &headers, body, limit).await?;
    let _tree_permit = app.json_trees.reserve(&body, 0).await?;
    let text = str::from_utf8(&body).map_err(|_| InvalidInput::unreadable("", "is not UTF-8"))?;
    let RevisionRequest { name, source, files, first_sites, options } = spec::parse(text)?;
    drop(body);
    let features = app.features;
    let checking = tokio::task::spawn_blocking(move || {
        check(features, TomlFile { name, text: source.replace("\r\n", "\n") }, files)
    });
    let revision = checking.await.map_err(|_| Problem::internal("failed to check the site file"))??;
    let number = app.state::<Rollouts>().create(revision, first_sites, options, &caller.principal.user).await?;
    Ok(created_at(&format!("{}{REVISIONS_PATH}/{number}", caller.base_url), &status(&app)))
}

fn check(features: Features, source: TomlFile, mut encoded: BTreeMap<String, String>) -> Result<NewRevision, ApiError> {
    if source.text.len() > MAX_SOURCE_BYTES {
        return Err(InvalidInput::new(
            "source",
            format!("may have {} MiB; move long lists into tables", MAX_SOURCE_BYTES >> 20),
        )
        .into());
    }
    let paths = files_to_bundle(&source, features).map_err(|mut lines| {
        lines.truncate(MAX_SHOWN_ERRORS);
        ApiError::unprocessable(format!("The site file cannot be a revision: {}", lines.join("; ")))
    })?;
    let mut files = BTreeMap::new();
    for path in paths {
        let invalid = |reason| InvalidInput::new("files", format!("{reason} '{}'", shorten(&path, MAX_NAME_CHARS)));
        let content = encoded.remove(&path).ok_or_else(|| invalid("lacks"))?;
        let content = STANDARD.decode(content).map_err(|_| invalid("must have Base64 for"))?;
        if find(&String::from_utf8_lossy(&content)).iter().any(|secret| secret.kind == SecretKind::PrivateKey) {
            return Err(invalid("cannot hold a secret, but has a private key in").into());
        }
        files.insert(path, content.into());
    }
    if let Some(unused) = encoded.keys().next() {
        let reason = format!("has '{}', which the site file does not need from here", shorten(unused, MAX_NAME_CHARS));
        return Err(InvalidInput::new("files", reason).into());
    }
    Ok(NewRevision { name: source.name, source: source.text, files })
}

fn describe_show() -> Operation {
    with_status(Operation::new(TAG, "Get the newest roll-out, and the revision of each site"))
}

async fn show(State(app): GatewayExtractor) -> Result<Response, ApiError> {
    Ok(ok(&status(&app)))
}

fn describe_start() -> Operation {
    let operation = Operation::new(TAG, "Roll a stored revision out to some sites").description(NEEDS_PASSWORD);
    with_status(operation.body(schema::<RolloutRequest>())).errors(&[404])
}

async fn start(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    caller.principal.require_password_login()?;
    let RolloutRequest { revision, first_sites, options } = spec::parse(&read_object(&app, request, &[]).await?)?;
    app.state::<Rollouts>().start(revision, first_sites, options, &caller.principal.user).await?;
    Ok(ok(&status(&app)))
}

fn describe_promote() -> Operation {
    let operation = Operation::new(TAG, "Roll a revision out to all sites").description(NEEDS_PASSWORD);
    with_status(operation.body(schema::<PromotionRequest>())).errors(&[404, 409])
}

async fn promote(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    caller.principal.require_password_login()?;
    let PromotionRequest { revision, options, force } = spec::parse(&read_object(&app, request, &[]).await?)?;
    app.state::<Rollouts>().promote(revision, options, force, &caller.principal.user).await?;
    Ok(ok(&status(&app)))
}

fn describe_stop() -> Operation {
    let operation =
        Operation::new(TAG, "Stop the newest roll-out").description("The sites that have its revision keep it.");
    with_status(operation).errors(&[404])
}

async fn stop(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    app.state::<Rollouts>().stop(&caller.principal.user).await?;
    Ok(ok(&status(&app)))
}
