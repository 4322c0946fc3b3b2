//! `POST /tidegate/v1/rule-trials`: tries a rule on stored history or on a CSV file.
//!
//! A trial computes for seconds, so it has a thread of its own, from reading the body on. It ends when the client
//! disconnects or the gateway stops.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use hyper::header::CONTENT_TYPE;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::text::suggestion;
use tidegate_base::{json, spec};
use tidegate_core::error::ApiError;
use tidegate_core::gate;
use tidegate_core::parameters::parse_flag;
use tidegate_csv::CsvOptions;
use tidegate_feature::site_file::field_errors::{DocumentError, DocumentPath, FieldError, FieldErrors};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_rules::spec::{Rule, RuleSpec, check_name};
use tidegate_rules::trial::{RuleTrialRequest, Trial, TrialFindings};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{ok, to_json};
use tidegate_server::http::keep_alive::EndlessResponse;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::Problem;
use tidegate_server::http::request::{BodyLimit, json_limits, query, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};

use super::units::UnitResolver;
use super::validation::{Candidate, RuleValidator, parse_edit, parse_settings};
use super::{ROLE, TAG, TRIALS_PATH, no_such_rule, with_field_errors};
use crate::state::ApiState;

const FIELDS: [&str; 7] = ["name", "rule", "site", "from", "to", "csv", "csvOptions"];
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// A request to try a rule.
#[derive(Default, Serialize, JsonSchema)]
pub struct NewRuleTrial {
    /// The stored rule to try, if there is no `rule`.
    pub name: Option<String>,
    /// The rule to try.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("$ref" = "#/components/schemas/NewRule"))]
    pub rule: Option<Value>,
    /// The time zone and location to use instead of the stored ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("$ref" = "#/components/schemas/SiteSettings"))]
    pub site: Option<Value>,
    /// A time, or how long ago. Default: `7d`, or the start of `csv`.
    pub from: Option<String>,
    /// Default: now, or the end of `csv`.
    pub to: Option<String>,
    /// Timed values to use instead of the stored history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub csv: Option<String>,
    /// What the file does not say about itself.
    #[serde(rename = "csvOptions", skip_serializing_if = "Option::is_none")]
    pub csv_options: Option<CsvOptions>,
}

/// The result of a trial.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RuleTrial {
    /// The firings and the values.
    #[serde(flatten)]
    pub findings: TrialFindings,
    warnings: Vec<FieldError>,
}

/// A line of a trial that has no result.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct TrialProgress {
    /// How much of a running trial is done.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub percent: Option<i64>,
    /// Why the trial has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
enum TrialLine {
    Progress(TrialProgress),
    Finished(Box<RuleTrial>),
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(TRIALS_PATH).post(Access::Role(ROLE), create, describe_create).stateless()]
}

fn describe_create() -> Operation {
    with_field_errors(Operation::new(TAG, "Try a rule on stored history or a CSV file"))
        .description("Nothing is sent or stored. Stored history also needs `ROLE_MEASUREMENT_READ`.")
        .parameter(Parameter::flag(
            "progress",
            "Responds with lines of JSON: some with `percent`, then the result or a `message`.",
        ))
        .body(schema::<NewRuleTrial>())
        .response(200, "The firings.", schema::<RuleTrial>())
        .content("application/x-ndjson", schema::<TrialLine>())
        .errors(&[404])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, DocumentError> {
    let wants_progress = parse_flag(&query(request.uri()), "progress")?;
    let mut trial = RunningTrial::start(app, caller.principal, request);
    // A trial that is refused ends without any progress, and its error needs a status.
    if !wants_progress || trial.percent.changed().await.is_err() {
        return Ok(ok(&trial.result().await?));
    }
    let lines = stream::unfold(Some(trial), async |trial: Option<RunningTrial>| {
        let (line, trial) = trial?.next_line().await;
        let mut line = to_json(&line);
        line.push(b'\n');
        Some((Ok::<_, !>(line), trial))
    });
    let mut response = ([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(lines)).into_response();
    response.extensions_mut().insert(EndlessResponse);
    Ok(response)
}

/// Dropping it cancels the trial.
struct RunningTrial {
    thread: JoinHandle<Result<RuleTrial, DocumentError>>,
    percent: watch::Receiver<i64>,
}

impl RunningTrial {
    fn start(app: Arc<Gateway>, principal: Principal, request: Request) -> Self {
        let (progress, percent) = watch::channel(0);
        let thread = spawn_blocking(move || {
            Handle::current().block_on(async {
                tokio::select! {
                    result = run(&app, &principal, request, &progress) => result,
                    _ = app.stopping.run_until_cancelled(progress.closed()) => {
                        Err(Problem::unavailable("The gateway is stopping.").into())
                    }
                }
            })
        });
        Self { thread, percent }
    }

    async fn result(&mut self) -> Result<RuleTrial, DocumentError> {
        (&mut self.thread).await.map_err(|_| Problem::internal("the trial failed"))?
    }

    /// Also returns the trial, unless this is the last line.
    async fn next_line(mut self) -> (TrialLine, Option<Self>) {
        if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, self.result()).await {
            let line = match result {
                Ok(trial) => TrialLine::Finished(Box::new(trial)),
                Err(error) => TrialLine::Progress(TrialProgress { percent: None, message: Some(error.to_string()) }),
            };
            return (line, None);
        }
        let percent = *self.percent.borrow();
        (TrialLine::Progress(TrialProgress { percent: Some(percent), message: None }), Some(self))
    }
}

async fn run(
    app: &Gateway,
    principal: &Principal,
    request: Request,
    progress: &watch::Sender<i64>,
) -> Result<RuleTrial, DocumentError> {
    let _permit = app.state::<ApiState>().rule_trials.acquire(&principal.tenant)?;
    let mut warnings = FieldErrors::default();
    let trial = prepare(app, principal, request, &mut warnings).await?;
    let report = trial.run(progress).await?;
    for message in &report.warnings {
        warnings.add(&DocumentPath::default(), message);
    }
    Ok(RuleTrial { findings: report.into_findings(), warnings: warnings.into_vec() })
}

/// Reads and checks the request. The body's memory is free again before the trial runs.
async fn prepare(
    app: &Gateway,
    principal: &Principal,
    request: Request,
    warnings: &mut FieldErrors,
) -> Result<Trial, DocumentError> {
    let tenant = &principal.tenant;
    let limit =
        BodyLimit { bytes: app.config.limits.bulk_bytes.saturating_mul(2), setting: Some("twice limits.bulk_bytes") };
    let body = read_request_body(app, request, limit).await?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    check_fields(&fields, app.config.limits.body_bytes)?;
    let calendar = match fields.get("site") {
        Some(raw) => {
            parse_settings(raw, &app.rules.site_settings(tenant))
                .map_err(|error| DocumentError::invalid(error.within("site")))?
                .1
        }
        None => app.rules.calendar(tenant),
    };
    let (mut spec, mut rule) = find_rule(app, principal, &fields)?;
    let completed = UnitResolver::for_request(app, tenant).complete(&mut spec, &mut rule).await?;
    completed.map_err(|error| DocumentError::invalid(error.within("rule")))?;
    rule.enabled = true;
    let candidate = Candidate { path: DocumentPath::default().join("rule"), rule, is_changed: true };
    let mut errors = FieldErrors::default();
    let mut validator = RuleValidator { app, principal, calendar: &calendar, errors: &mut errors, warnings };
    validator.check_for_running(std::slice::from_ref(&candidate)).await;
    errors.into_result()?;
    let text = |name| fields.get(name).map(|raw| json::string(raw, name)).transpose();
    let csv_options =
        fields.get("csvOptions").map(spec::parse).transpose().map_err(|error| error.within("csvOptions"))?;
    let request = RuleTrialRequest {
        rule: candidate.rule,
        calendar,
        from: text("from")?,
        to: text("to")?,
        csv: text("csv")?,
        csv_options: csv_options.unwrap_or_default(),
    };
    if request.csv.is_none() {
        principal.require(Role::MeasurementRead)?;
    }
    Ok(Trial::prepare(app, tenant, request).await?)
}

fn check_fields(fields: &JsonFields<'_>, max_bytes: usize) -> Result<(), InvalidInput> {
    for field in fields {
        if !FIELDS.contains(&&*field.name) {
            return Err(InvalidInput::new(
                &field.name,
                format!("is not a known field{}", suggestion(&field.name, FIELDS)),
            ));
        }
        if field.name != "csv" && field.raw.len() > max_bytes {
            return Err(InvalidInput::new(&field.name, format!("has more than {max_bytes} bytes (limits.body_bytes)")));
        }
    }
    Ok(())
}

fn find_rule(app: &Gateway, user: &Principal, fields: &JsonFields<'_>) -> Result<(RuleSpec, Rule), DocumentError> {
    let tenant = &user.tenant;
    let name = fields.get("name").map(|raw| json::string(raw, "name")).transpose()?;
    let Some(raw) = fields.get("rule") else {
        let name = name.ok_or_else(|| ApiError::unprocessable("Give the `name` of a stored rule, or a `rule`."))?;
        let spec = app.rules.get(tenant, &name).ok_or_else(no_such_rule)?;
        return Ok((RuleSpec::clone(&spec), Rule::new(&name, &spec)?));
    };
    let name = name.as_deref().unwrap_or("trial");
    check_name(name).map_err(DocumentError::invalid)?;
    let stored = app.rules.get(tenant, name);
    let (edited, rule) =
        parse_edit(name, raw, stored.as_deref()).map_err(|error| DocumentError::invalid(error.within("rule")))?;
    // The tried plugin could reveal a secret that has taken the place of `***`.
    if let Some(stored) = stored
        && spec::parse::<RuleSpec>(raw)?.plugin != edited.plugin
    {
        gate::check_use(app, user, &Rule::new(name, &stored)?.powers())?;
    }
    Ok((edited, rule))
}
