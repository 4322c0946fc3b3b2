//! The source is laid out in one order: each folder of `gateway/src` uses only itself and those before it, and no files use each
//! other in a circle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// See `gateway/ARCHITECTURE.md`.
const FOLDERS: [&str; 12] =
    ["base", "store", "access", "plugin", "engine", "http", "mqtt", "cumulocity", "dsh", "ngsi", "admin", "cli"];
/// Entries at the top, so that a reader takes them in at a glance.
const MOST_ENTRIES: usize = 14;

fn source() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("gateway/src")
}

/// The Rust files below `folder`, by their module paths, without those of unit tests.
fn modules(folder: &Path, path: &[String], found: &mut BTreeMap<Vec<String>, String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap().path();
        let name = entry.file_stem().unwrap().to_str().unwrap().to_owned();
        let inner = if name == "mod" { path.to_vec() } else { [path, std::slice::from_ref(&name)].concat() };
        if entry.is_dir() {
            modules(&entry, &inner, found);
        } else if !["tests", "model", "lib", "main"].contains(&&*name) && !path.contains(&"tests".to_owned()) {
            found.insert(inner, fs::read_to_string(&entry).unwrap());
        }
    }
}

/// The code alone: no comments, no unit tests.
fn code(text: &str) -> String {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    text.lines().map(|line| line.split("//").next().unwrap()).collect::<Vec<_>>().join("\n")
}

/// The paths that a `use` names, with its braces taken apart.
fn expanded(path: &str) -> Vec<String> {
    let Some(open) = path.find('{') else { return vec![path.split(" as ").next().unwrap().trim().to_owned()] };
    let inner = &path[open + 1..path.rfind('}').unwrap()];
    let (mut parts, mut depth) = (vec![String::new()], 0);
    for char in inner.chars() {
        depth += i32::from(char == '{') - i32::from(char == '}');
        if char == ',' && depth == 0 { parts.push(String::new()) } else { parts.last_mut().unwrap().push(char) }
    }
    let parts = parts.iter().map(|part| part.trim()).filter(|part| !part.is_empty());
    parts.flat_map(|part| expanded(&format!("{}{part}", &path[..open]))).collect()
}

/// The modules that the code of `module` imports from.
fn imports(module: &[String], text: &str, known: &BTreeMap<Vec<String>, String>) -> BTreeSet<Vec<String>> {
    let code = code(text);
    let statements = code.split(';').filter_map(|statement| {
        let (before, path) = statement.split_once("use ")?;
        let line = before.rsplit('\n').next().unwrap().trim();
        // An error message may also continue with "; use ...".
        let is_path = path.split_once("::").is_some_and(|(first, _)| !first.contains(char::is_whitespace));
        (is_path && (line.is_empty() || line.starts_with("pub"))).then_some(path)
    });
    let paths = statements.flat_map(expanded).filter_map(|path| {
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

#[test]
fn each_folder_uses_only_those_before_it() {
    let entries: BTreeSet<_> =
        fs::read_dir(source()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert!(entries.len() <= MOST_ENTRIES, "{entries:?}");
    let known: BTreeSet<String> = FOLDERS.iter().map(|name| (*name).to_owned()).collect();
    let files: BTreeSet<String> = ["lib.rs", "main.rs"].map(str::to_owned).into();
    assert_eq!(entries, &known | &files, "a new folder has its place in the order");
    let mut all = BTreeMap::new();
    modules(&source(), &[], &mut all);
    let place = |name: &str| FOLDERS.iter().position(|folder| *folder == name);
    for (module, text) in &all {
        for used in code(text).split("crate::").skip(1) {
            let name: String = used.chars().take_while(|char| char.is_ascii_alphanumeric() || *char == '_').collect();
            assert!(place(&name) <= place(&module[0]), "{} uses crate::{name}, which comes later", module.join("::"));
        }
    }
}

#[test]
fn no_files_use_each_other_in_a_circle() {
    let mut all = BTreeMap::new();
    modules(&source(), &[], &mut all);
    // A folder's `mod.rs` hands on the names of its files, which use each other by way of it.
    let is_face =
        |module: &Vec<String>| all.keys().any(|other| other.len() > module.len() && other.starts_with(module));
    let mut left: BTreeMap<_, BTreeSet<_>> = all
        .iter()
        .filter(|(module, _)| !is_face(module))
        .map(|(module, text)| (module, imports(module, text, &all).into_iter().filter(|used| !is_face(used)).collect()))
        .collect();
    // What uses nothing that is left is in no circle.
    while let Some(module) = left.iter().find(|(_, used)| used.iter().all(|used| !left.contains_key(used))) {
        let module = *module.0;
        left.remove(module);
    }
    // What nothing uses that is left only leads to one.
    while let Some(module) = left.keys().find(|module| !left.values().any(|used| used.contains(**module))) {
        let module = *module;
        left.remove(module);
    }
    let circle: Vec<_> = left.keys().map(|module| module.join("::")).collect();
    assert!(circle.is_empty(), "in circles: {}", circle.join(", "));
}
