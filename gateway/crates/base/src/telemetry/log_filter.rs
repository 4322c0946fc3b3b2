//! The setting `log.filter`, in which a module has two names: its path, and its path in release 0.3.0.
//!
//! That release was one crate, so `tidegate_engine::writer` was `tidegate::engine::writer`. The syntax and the matching
//! by prefix are those of [`Targets`], which knows only one name for a module.

use tracing::Metadata;
use tracing_subscriber::filter::{FilterFn, LevelFilter, ParseError, Targets};

/// The modules that log and have moved, without `tidegate_`, and their former paths, without `tidegate::`. A row also
/// covers the modules inside its module, unless they have their own row.
const MOVED_MODULES: &[(&str, &str)] = &[
    ("admin::api", "admin"),
    ("admin::api::outputs::queues", "admin::output_queues"),
    ("admin::api::storage::retention", "admin::retention::handlers"),
    ("admin::jobs", "admin"),
    ("admin::monitoring", "admin"),
    ("admin::monitoring::status::report", "admin::status::checks"),
    ("base::process", "base"),
    ("broker::commit::task", "broker::commit_task"),
    ("broker::limits::statistics", "broker::limit_statistics"),
    ("client", "output"),
    ("client::mqtt", "output::kinds::mqtt::client"),
    ("engine::output", "output"),
    ("plugin::calls", "plugin"),
    ("plugin::faults", "plugin"),
    ("plugin::host::functions", "plugin::host_functions"),
    ("plugin::loading", "plugin"),
    ("plugin::loading::built_ins", "plugin::built_in_loader"),
    ("plugin::workers::thread", "plugin::worker_thread"),
    ("server::access", "access"),
    ("server::http", "http"),
    ("server::http::consumer_websocket", "engine::consumer_websocket"),
    ("server::mqtt", "mqtt"),
    ("store::chunk::damaged_chunks", "store::damaged_chunks"),
    ("store::writes", "store"),
];

/// One entry of the comma-separated list, as in `info`, `tidegate=debug` or `tidegate[{tenant}]=debug`.
struct Directive {
    target: Option<String>,
    /// A field that an event must have.
    field: Option<String>,
    level: LevelFilter,
}

impl Directive {
    fn parse(text: &str) -> Result<Self, ParseError> {
        let parsed: Targets = text.parse()?;
        let Some((target, level)) = parsed.iter().next() else {
            let level = parsed.default_level().unwrap_or(LevelFilter::OFF);
            return Ok(Self { target: None, field: None, level });
        };
        // `Targets` does not reveal the field.
        let brackets = text[target.len()..].strip_prefix("[{").and_then(|rest| rest.split_once("}]"));
        let field = brackets.map(|(field, _)| field.to_owned()).filter(|field| !field.is_empty());
        Ok(Self { target: Some(target.to_owned()), field, level })
    }

    /// Of the directives that match, the greatest wins. Depth comes before length, so that `tidegate::http` wins over
    /// the whole of its crate, whose name is longer.
    fn specificity(&self) -> (Option<(usize, usize)>, Option<&str>) {
        let depth_and_length = self.target.as_deref().map(|target| (target.matches("::").count(), target.len()));
        (depth_and_length, self.field.as_deref())
    }
}

/// Parses a filter into the layer that applies it. The layer decides once for each log statement.
pub(super) fn parse(text: &str) -> Result<FilterFn<impl Fn(&Metadata<'_>) -> bool + use<>>, ParseError> {
    let directives = parse_directives(text)?;
    let max_level = directives.iter().map(|directive| directive.level).max().unwrap_or(LevelFilter::OFF);
    let layer = FilterFn::new(move |metadata: &Metadata<'_>| {
        let has_field = |field: &str| !metadata.is_event() || metadata.fields().field(field).is_some();
        level_for(&directives, metadata.target(), has_field) >= *metadata.level()
    });
    Ok(layer.with_max_level_hint(max_level))
}

fn parse_directives(text: &str) -> Result<Vec<Directive>, ParseError> {
    text.split(',').map(Directive::parse).collect()
}

/// The level of the most specific directive that matches either name of a module. The last of equal directives wins.
fn level_for(directives: &[Directive], module: &str, has_field: impl Fn(&str) -> bool) -> LevelFilter {
    let former = former_path(module);
    let names = [module, former.as_deref().unwrap_or(module)];
    let matches_name = |target: &str| names.iter().any(|name| name.starts_with(target));
    directives
        .iter()
        .filter(|directive| directive.target.as_deref().is_none_or(matches_name))
        .filter(|directive| directive.field.as_deref().is_none_or(&has_field))
        .max_by_key(|directive| directive.specificity())
        .map_or(LevelFilter::OFF, |directive| directive.level)
}

/// The path of a module in release 0.3.0. `None` for the command line and for dependencies, whose paths are the same.
fn former_path(module: &str) -> Option<String> {
    let path = module.strip_prefix("tidegate_")?;
    let rows = MOVED_MODULES.iter().filter_map(|&(current, former)| {
        let rest = path.strip_prefix(current)?;
        (rest.is_empty() || rest.starts_with("::")).then_some((former, rest))
    });
    let (former, rest) = rows.min_by_key(|(_, rest)| rest.len()).unwrap_or((path, ""));
    Some(format!("tidegate::{former}{rest}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tracing::Level;

    use super::*;
    use crate::generated_docs::repository_root;

    /// Current and former paths.
    const MODULES: &[(&str, &str)] = &[
        ("hyper::proto", "hyper::proto"),
        ("tidegate::cli::serve", "tidegate::cli::serve"),
        ("tidegate_admin::api::outputs::queues::changes", "tidegate::admin::output_queues::changes"),
        ("tidegate_admin::api::storage::retention", "tidegate::admin::retention::handlers"),
        ("tidegate_admin::jobs::retention::expiry", "tidegate::admin::retention::expiry"),
        ("tidegate_admin::monitoring::metrics", "tidegate::admin::metrics"),
        ("tidegate_admin::monitoring::status::report", "tidegate::admin::status::checks"),
        ("tidegate_client::mqtt::connection", "tidegate::output::kinds::mqtt::client::connection"),
        ("tidegate_engine::output::manager", "tidegate::output::manager"),
        ("tidegate_engine::writer::commit", "tidegate::engine::writer::commit"),
        ("tidegate_plugin::loading::built_ins", "tidegate::plugin::built_in_loader"),
        ("tidegate_plugin::loading::loader", "tidegate::plugin::loader"),
        ("tidegate_server::http::consumer_websocket", "tidegate::engine::consumer_websocket"),
        ("tidegate_server::http::refused_logins", "tidegate::http::refused_logins"),
        ("tidegate_server::mqtt::connection", "tidegate::mqtt::connection"),
    ];

    fn level(filter: &str, module: &str) -> LevelFilter {
        level_for(&parse_directives(filter).unwrap(), module, |_| false)
    }

    #[test]
    fn former_names_select_the_same_events() {
        for filter in [
            "info",
            "off",
            "info,",
            "warn,tidegate=debug",
            "tidegate::=debug,hyper=trace",
            "tidegate::engine",
            "tidegate::output=debug",
            "info,tidegate::http=off",
            "tidegate::engine=debug,tidegate::engine::writer=warn,tidegate::http=error",
            "tidegate::output::kinds::mqtt=trace,tidegate::output=warn,tidegate=info",
            "tidegate::admin=error,tidegate::admin::retention=debug,tidegate::admin::retention::handlers=off",
            "tidegate::admin::output_queues=trace,tidegate::plugin::loader=debug,tidegate::cli=info",
            "warn,tidegate::e=debug,tidegate::plugin::built=trace,tide=info",
            "tidegate::mqtt=debug,tidegate::mqtt=error",
            "warn,tidegate::admin::api=debug,tidegate::server=trace",
        ] {
            let targets: Targets = filter.parse().unwrap();
            for &(current, former) in MODULES {
                for event in [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE] {
                    let is_enabled = level(filter, current) >= event;
                    assert_eq!(is_enabled, targets.would_enable(former, &event), "{filter}: {event} in {current}");
                }
            }
        }
    }

    #[test]
    fn current_names_work_alone_and_with_former_names() {
        let module = "tidegate_server::http::refused_logins";
        for (filter, expected) in [
            ("warn,tidegate_server=debug", LevelFilter::DEBUG),
            ("warn,tidegate_engine=debug", LevelFilter::WARN),
            ("tidegate_server::http=trace,tidegate_server=error", LevelFilter::TRACE),
            ("tidegate_server=debug,tidegate=warn", LevelFilter::DEBUG),
            ("tidegate::http=debug,tidegate_server=warn", LevelFilter::DEBUG),
            ("tidegate_server::http::refused_logins=off,tidegate::http=debug", LevelFilter::OFF),
        ] {
            assert_eq!(level(filter, module), expected, "{filter}");
        }
    }

    #[test]
    fn directive_with_a_field_applies_only_to_events_that_have_it() {
        let directives = parse_directives("tidegate::engine[{tenant}]=debug,tidegate::engine=warn").unwrap();
        let level_with = |field: &str| level_for(&directives, "tidegate_engine::writer", |name| name == field);
        assert_eq!(level_with("tenant"), LevelFilter::DEBUG);
        assert_eq!(level_with("topic"), LevelFilter::WARN);
    }

    #[test]
    fn moved_modules_exist() {
        for &(module, _) in MOVED_MODULES {
            let (crate_name, inner) = module.split_once("::").unwrap_or((module, "lib"));
            let sources = repository_root().join("gateway/crates").join(crate_name).join("src");
            let path = sources.join(inner.replace("::", "/"));
            let exists = path.with_extension("rs").is_file() || path.join("mod.rs").is_file();
            assert!(exists, "{module} has moved; update its row in MOVED_MODULES");
        }
    }
}
