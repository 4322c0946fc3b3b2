//! The rules of the source layout that the compiler does not enforce: which crates may depend on which, who may name a
//! feature, the layers inside two crates, and that modules have no import cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The folders of `gateway/crates`, from the lowest layer up. See `gateway/ARCHITECTURE.md`.
const CRATES: [&str; 27] = [
    "base",
    "ca",
    "store",
    "backup",
    "plugin",
    "csv",
    "client",
    "engine",
    "server",
    "broker",
    "core",
    "input",
    "rules",
    "audit",
    "feature",
    "maintenance",
    "monitoring",
    "api",
    "site-file",
    "assets",
    "homeassistant",
    "fleet",
    "cumulocity",
    "dsh",
    "ngsi",
    "influxql",
    "influx",
];
/// The features that other features and all commands may build on.
const SHARED_FEATURES: [&str; 4] = ["maintenance", "monitoring", "api", "site-file"];
/// The commands of each of the other features, as modules of `gateway/src/cli`.
const OWN_COMMANDS: [(&str, &[&str]); 5] = [
    ("assets", &["site_file::schema"]),
    ("dsh", &["api_client_commands", "messaging"]),
    ("fleet", &["fleet", "rollout"]),
    ("influx", &["import::influx"]),
    ("ngsi", &["context_commands"]),
];

/// The text of each module of a crate, by its path.
type Modules = BTreeMap<Vec<String>, String>;

fn gateway() -> PathBuf {
    Path::new(repository_root!()).join("gateway")
}

/// The modules of one of [`CRATES`], or of the binary if `name` is `tidegate`.
fn modules_of(name: &str) -> Modules {
    let folder = if name == "tidegate" { gateway() } else { gateway().join("crates").join(name) };
    let mut modules = Modules::new();
    collect_modules(&folder.join("src"), &[], &mut modules);
    assert!(!modules.is_empty(), "{name} has no modules");
    modules
}

/// The crates of the gateway that a crate or its tests depend on.
fn dependencies(name: &str) -> Vec<String> {
    let manifest = fs::read_to_string(gateway().join("crates").join(name).join("Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    let tables = ["dependencies", "dev-dependencies"].into_iter().filter_map(|table| manifest.get(table)?.as_table());
    tables.flat_map(toml::Table::keys).filter_map(|key| key.strip_prefix("tidegate-")).map(str::to_owned).collect()
}

/// Collects the Rust files below `folder` by module path, except unit tests.
fn collect_modules(folder: &Path, path: &[String], found: &mut Modules) {
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap().path();
        let name = entry.file_stem().unwrap().to_str().unwrap().to_owned();
        let inner = if name == "mod" { path.to_vec() } else { [path, std::slice::from_ref(&name)].concat() };
        if entry.is_dir() {
            collect_modules(&entry, &inner, found);
        } else if !name.ends_with("tests") && !path.contains(&"tests".to_owned()) {
            let is_root = ["lib", "main"].contains(&&*name);
            found.insert(if is_root { Vec::new() } else { inner }, fs::read_to_string(&entry).unwrap());
        }
    }
}

/// Removes comments and unit tests.
fn strip_to_code(text: &str) -> String {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    text.lines().map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// Expands the braces of a `use` path.
fn expand_braces(path: &str) -> Vec<String> {
    let Some(open) = path.find('{') else { return vec![path.split(" as ").next().unwrap().trim().to_owned()] };
    let inner = &path[open + 1..path.rfind('}').unwrap()];
    let (mut parts, mut depth) = (vec![String::new()], 0);
    for char in inner.chars() {
        depth += i32::from(char == '{') - i32::from(char == '}');
        if char == ',' && depth == 0 { parts.push(String::new()) } else { parts.last_mut().unwrap().push(char) }
    }
    let parts = parts.iter().map(|part| part.trim()).filter(|part| !part.is_empty());
    parts.flat_map(|part| expand_braces(&format!("{}{part}", &path[..open]))).collect()
}

/// The modules that the code of `module` imports from.
fn imports(module: &[String], text: &str, known: &Modules) -> BTreeSet<Vec<String>> {
    let code = strip_to_code(text);
    let statements = code.split(';').filter_map(|statement| {
        let (before, path) = statement.split_once("use ")?;
        let line = before.rsplit('\n').next().unwrap().trim();
        // An error message may also continue with "; use ...".
        let is_path = path.split_once("::").is_some_and(|(first, _)| !first.contains(char::is_whitespace));
        (is_path && (line.is_empty() || line.starts_with("pub"))).then_some(path)
    });
    let paths = statements.flat_map(expand_braces).filter_map(|path| {
        let mut segments: Vec<String> = path.split("::").map(|segment| segment.trim().to_owned()).collect();
        let mut base = module.to_vec();
        match segments.remove(0).as_str() {
            "crate" => base.clear(),
            "self" => {}
            "super" => {
                base.pop();
                while segments.first().is_some_and(|segment| segment == "super") {
                    segments.remove(0);
                    base.pop();
                }
            }
            _ => return None,
        }
        let mut path = [base, segments].concat();
        while !path.is_empty() && !known.contains_key(&path) {
            path.pop();
        }
        Some(path).filter(|path| !path.is_empty() && path != module)
    });
    paths.collect()
}

/// The top-level folders that `module` imports from, or names in a `crate::` path.
fn used_folders(module: &[String], text: &str, known: &Modules) -> BTreeSet<String> {
    let first_segment = |path: &str| path.chars().take_while(|char| char.is_alphanumeric() || *char == '_').collect();
    let imported = imports(module, text, known).into_iter().map(|mut path| path.remove(0));
    strip_to_code(text).split("crate::").skip(1).map(first_segment).chain(imported).collect()
}

#[test]
fn each_crate_uses_only_earlier_crates() {
    let entries = fs::read_dir(gateway().join("crates")).unwrap();
    let folders: BTreeSet<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert_eq!(folders, CRATES.map(str::to_owned).into(), "add a new crate to CRATES");
    assert!(dependencies("api").len() > 5);
    for (position, name) in CRATES.iter().enumerate() {
        for used in dependencies(name) {
            assert!(CRATES[..position].contains(&&*used), "{name} uses {used}, which comes later");
        }
    }
}

/// The crates that the list in `gateway/src/features.rs` names.
fn features() -> Vec<&'static str> {
    let list = fs::read_to_string(gateway().join("src/features.rs")).unwrap();
    let features: Vec<_> =
        CRATES.into_iter().filter(|name| list.contains(&format!("&{}::", rust_name(name)))).collect();
    assert!(features.len() > SHARED_FEATURES.len());
    features
}

fn rust_name(name: &str) -> String {
    format!("tidegate_{}", name.replace('-', "_"))
}

#[test]
fn only_features_build_on_features() {
    let features = features();
    for name in CRATES {
        for used in dependencies(name).iter().filter(|used| features.contains(&used.as_str())) {
            assert!(features.contains(&name) && SHARED_FEATURES.contains(&used.as_str()), "{name} uses {used}");
        }
    }
}

#[test]
fn only_the_list_and_its_own_commands_name_a_feature() {
    let modules = modules_of("tidegate");
    for feature in features().into_iter().filter(|feature| !SHARED_FEATURES.contains(feature)) {
        let commands = OWN_COMMANDS.iter().filter(|(name, _)| *name == feature).flat_map(|(_, commands)| *commands);
        let allowed: Vec<_> =
            commands.map(|command| format!("cli::{command}::")).chain(["features::".to_owned()]).collect();
        for (module, text) in &modules {
            let path = module.join("::") + "::";
            let is_named = strip_to_code(text).contains(&format!("{}::", rust_name(feature)));
            assert!(!is_named || allowed.iter().any(|allowed| path.starts_with(allowed)), "{path} names {feature}");
        }
    }
}

#[test]
fn engine_and_base_know_no_feature() {
    for name in ["base", "engine"] {
        for (module, text) in modules_of(name) {
            let code = strip_to_code(&text).to_lowercase().replace(['_', ' '], "");
            for word in ["kafka", "homeassistant", "\"ngsi-ld", "\"stream:", "\"streams"] {
                assert!(!code.contains(word), "{name}::{} has {word}", module.join("::"));
            }
        }
    }
}

#[test]
fn folders_inside_engine_and_server_are_layered() {
    let layer = |name: &str, folder: &str| match (name, folder) {
        ("server", "http") | ("engine", "output") => 1,
        ("server", "mqtt") => 2,
        _ => 0,
    };
    for name in ["engine", "server"] {
        let all = modules_of(name);
        for (module, text) in all.iter().filter(|(module, _)| !module.is_empty()) {
            for used in used_folders(module, text, &all) {
                assert!(layer(name, &used) <= layer(name, &module[0]), "{name}: {} uses {used}", module.join("::"));
            }
        }
    }
}

#[test]
fn modules_have_no_import_cycles() {
    for name in CRATES.into_iter().chain(["tidegate"]) {
        let cycle = modules_in_cycles(&modules_of(name));
        assert!(cycle.is_empty(), "{name}: modules in import cycles: {}", cycle.join(", "));
    }
}

fn modules_in_cycles(all: &Modules) -> Vec<String> {
    // A folder's `mod.rs` re-exports its files' items, which they import through it. That is not a cycle.
    let is_parent =
        |module: &Vec<String>| all.keys().any(|other| other.len() > module.len() && other.starts_with(module));
    let mut remaining: BTreeMap<_, BTreeSet<_>> = all
        .iter()
        .filter(|(module, _)| !is_parent(module))
        .map(|(module, text)| {
            (module, imports(module, text, all).into_iter().filter(|used| !is_parent(used)).collect())
        })
        .collect();
    // A module that imports no remaining module is not in a cycle.
    while let Some(module) = remaining.iter().find(|(_, used)| used.iter().all(|used| !remaining.contains_key(used))) {
        let module = *module.0;
        remaining.remove(module);
    }
    // Nor is a module that no remaining module imports.
    while let Some(module) = remaining.keys().find(|module| !remaining.values().any(|used| used.contains(**module))) {
        let module = *module;
        remaining.remove(module);
    }
    remaining.keys().map(|module| module.join("::")).collect()
}

#[test]
fn only_their_owner_queries_the_tables_of_current_values() {
    for name in CRATES.into_iter().filter(|name| *name != "store").chain(["tidegate"]) {
        for (path, text) in modules_of(name) {
            let is_owner =
                name == "core" && path.first().is_some_and(|top| top == "current_values" || top == "discrete");
            for table in ["current_number", "discrete_value", "unavailable_value", "retained_value"] {
                let is_queried =
                    ["FROM", "JOIN", "INTO", "UPDATE"].iter().any(|word| text.contains(&format!("{word} {table}")));
                assert!(is_owner || !is_queried, "{name}::{} queries {table}", path.join("::"));
            }
        }
    }
}
