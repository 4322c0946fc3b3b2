//! Checks the links in the documentation.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// All Markdown pages of the documentation.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pages = vec![root.join("README.md"), root.join("gateway/ARCHITECTURE.md")];
    // The published crate has no `plugins` directory.
    let mut folders: Vec<_> =
        ["docs", "plugins"].map(|name| root.join(name)).into_iter().filter(|dir| dir.exists()).collect();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if entry.is_dir() && entry.file_name() != Some("target".as_ref()) {
                folders.push(entry);
            } else if entry.extension() == Some("md".as_ref()) {
                pages.push(entry);
            }
        }
    }
    pages
}

/// The lines of a page outside code blocks.
fn prose(page: &Path) -> Vec<String> {
    let text = fs::read_to_string(page).unwrap_or_else(|error| panic!("{}: {error}", page.display()));
    let mut in_code = false;
    let is_prose = |line: &&str| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    };
    text.lines().filter(is_prose).map(str::to_owned).collect()
}

/// The anchors of a page's headings: lower case, with hyphens for spaces. A repeated heading gets a numeric suffix.
fn anchors(page: &Path) -> Vec<String> {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let lines = prose(page);
    let headings = lines.iter().filter_map(|line| Some(line.trim_start_matches('#')).filter(|text| text != line));
    let headings = headings.map(|heading| {
        let chars = heading.trim().chars().filter(|char| char.is_alphanumeric() || [' ', '-', '_'].contains(char));
        let name = chars.collect::<String>().to_lowercase().replace(' ', "-");
        let count = seen.entry(name.clone()).or_default();
        *count += 1;
        if *count == 1 { name } else { format!("{name}-{}", *count - 1) }
    });
    headings.collect()
}

#[test]
fn relative_links_resolve() {
    let pages = pages();
    let (mut links, mut dead) = (0, Vec::new());
    for page in &pages {
        for line in prose(page) {
            let text: String = line.split('`').step_by(2).collect();
            let targets = text.split("](").skip(1).map(|rest| rest.split([')', ' ']).next().unwrap());
            for target in targets.filter(|target| !target.contains(':')) {
                links += 1;
                let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
                let file = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
                if !file.exists() || !anchor.is_empty() && !anchors(&file).iter().any(|name| name == anchor) {
                    dead.push(format!("{}: {target}", page.display()));
                }
            }
        }
    }
    assert!(links > 100, "{links} links in {} pages", pages.len());
    assert!(dead.is_empty(), "{dead:#?}");
}
