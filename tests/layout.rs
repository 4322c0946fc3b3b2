//! The layering of the source: each folder of `gateway/src` uses only itself and earlier folders, only `admin` and
//! `cli` use a protocol family, and modules have no import cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// See `gateway/ARCHITECTURE.md`.
const FOLDERS: [&str; 17] = [
    "base",
    "store",
    "access",
    "plugin",
    "engine",
    "output",
    "http",
    "mqtt",
    "broker",
    "core",
    "input",
    "rules",
    "cumulocity",
    "dsh",
    "ngsi",
    "admin",
    "cli",
];
/// Each protocol family must work without the others.
const PROTOCOL_FAMILIES: [&str; 3] = ["cumulocity", "dsh", "ngsi"];
/// These folders must work without any protocol family. A family contributes a source or a destination through a trait.
const PROTOCOL_NEUTRAL: [&str; 5] = ["output", "broker", "core", "input", "rules"];
/// Keeps the top level small enough to read at a glance.
const MAX_TOP_LEVEL_ENTRIES: usize = 18;

fn source() -> PathBuf {
    Path::new(repository_root!()).join("gateway/src")
}

/// Collects the Rust files below `folder` by module path, except unit tests.
fn collect_modules(folder: &Path, path: &[String], found: &mut BTreeMap<Vec<String>, String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap().path();
        let name = entry.file_stem().unwrap().to_str().unwrap().to_owned();
        let inner = if name == "mod" { path.to_vec() } else { [path, std::slice::from_ref(&name)].concat() };
        if entry.is_dir() {
            collect_modules(&entry, &inner, found);
        } else if !["tests", "model_tests", "lib", "main"].contains(&&*name) && !path.contains(&"tests".to_owned()) {
            found.insert(inner, fs::read_to_string(&entry).unwrap());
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
fn imports(module: &[String], text: &str, known: &BTreeMap<Vec<String>, String>) -> BTreeSet<Vec<String>> {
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
fn used_folders(module: &[String], text: &str, known: &BTreeMap<Vec<String>, String>) -> BTreeSet<String> {
    let first_segment = |path: &str| path.chars().take_while(|char| char.is_alphanumeric() || *char == '_').collect();
    let imported = imports(module, text, known).into_iter().map(|mut path| path.remove(0));
    strip_to_code(text).split("crate::").skip(1).map(first_segment).chain(imported).collect()
}

#[test]
fn each_folder_uses_only_earlier_folders() {
    let entries: BTreeSet<_> =
        fs::read_dir(source()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert!(entries.len() <= MAX_TOP_LEVEL_ENTRIES, "{entries:?}");
    let known: BTreeSet<String> = FOLDERS.iter().map(|name| (*name).to_owned()).collect();
    let files: BTreeSet<String> = ["lib.rs".to_owned()].into();
    assert_eq!(entries, &known | &files, "add a new folder to FOLDERS");
    let mut all = BTreeMap::new();
    collect_modules(&source(), &[], &mut all);
    let position = |name: &str| FOLDERS.iter().position(|folder| *folder == name);
    for (module, text) in &all {
        for name in used_folders(module, text, &all) {
            assert!(position(&name) <= position(&module[0]), "{} uses {name}, which comes later", module.join("::"));
        }
    }
}

#[test]
fn no_protocol_family_uses_another() {
    let mut all = BTreeMap::new();
    collect_modules(&source(), &[], &mut all);
    for (module, text) in all.iter().filter(|(module, _)| PROTOCOL_FAMILIES.contains(&&*module[0])) {
        for name in used_folders(module, text, &all) {
            assert!(name == module[0] || !PROTOCOL_FAMILIES.contains(&&*name), "{} uses {name}", module.join("::"));
        }
    }
}

#[test]
fn inputs_outputs_broker_and_core_use_no_protocol_family() {
    let mut all = BTreeMap::new();
    collect_modules(&source(), &[], &mut all);
    for (module, text) in all.iter().filter(|(module, _)| PROTOCOL_NEUTRAL.contains(&&*module[0])) {
        for name in used_folders(module, text, &all) {
            assert!(!PROTOCOL_FAMILIES.contains(&&*name), "{} uses {name}", module.join("::"));
        }
    }
}

#[test]
fn modules_have_no_import_cycles() {
    let mut all = BTreeMap::new();
    collect_modules(&source(), &[], &mut all);
    // A folder's `mod.rs` re-exports its files' items, which they import through it. That is not a cycle.
    let is_parent =
        |module: &Vec<String>| all.keys().any(|other| other.len() > module.len() && other.starts_with(module));
    let mut remaining: BTreeMap<_, BTreeSet<_>> = all
        .iter()
        .filter(|(module, _)| !is_parent(module))
        .map(|(module, text)| {
            (module, imports(module, text, &all).into_iter().filter(|used| !is_parent(used)).collect())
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
    let cycle: Vec<_> = remaining.keys().map(|module| module.join("::")).collect();
    assert!(cycle.is_empty(), "modules in import cycles: {}", cycle.join(", "));
}
