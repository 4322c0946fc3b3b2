//! Checks the documentation: its links, and the words that a newcomer meets.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(repository_root!())
}

fn read(page: &Path) -> String {
    fs::read_to_string(page).unwrap_or_else(|error| panic!("{}: {error}", page.display()))
}

/// The files at or below these paths, without build products. The published crate lacks some paths, such as `plugins`.
/// Symbolic links are skipped, because they lead to files that are also found under their own path.
fn files(paths: &[&str]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut pending: Vec<_> = paths.iter().map(|path| root().join(path)).collect();
    while let Some(path) = pending.pop() {
        if path.is_symlink() {
            continue;
        }
        if path.is_file() {
            files.push(path);
        } else if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    files
}

fn pages_in(paths: &[&str]) -> Vec<PathBuf> {
    let mut pages = files(paths);
    pages.retain(|file| file.extension() == Some("md".as_ref()));
    assert!(!pages.is_empty(), "no pages in {paths:?}");
    pages
}

/// All Markdown pages of the documentation.
fn pages() -> Vec<PathBuf> {
    pages_in(&[
        "README.md",
        "CHANGELOG.md",
        "docs",
        "gateway/ARCHITECTURE.md",
        "gateway/benches/README.md",
        "plugins",
        "tests/storage/power_cut/README.md",
    ])
}

/// The lines of a page outside code blocks.
fn prose(page: &Path) -> Vec<String> {
    let text = read(page);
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

/// The file and the anchor of each relative link on a page.
fn links(page: &Path) -> Vec<(PathBuf, String)> {
    let mut links = Vec::new();
    for line in prose(page) {
        let text: String = line.split('`').step_by(2).collect();
        let targets = text.split("](").skip(1).map(|rest| rest.split([')', ' ']).next().unwrap());
        for target in targets.filter(|target| !target.contains(':')) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
            links.push((file, anchor.to_owned()));
        }
    }
    links
}

/// The canonical paths of the pages that a page links to.
fn linked_pages(page: &Path) -> BTreeSet<PathBuf> {
    let files = links(page).into_iter().filter_map(|(file, _)| file.canonicalize().ok());
    files.filter(|file| file.extension() == Some("md".as_ref())).collect()
}

fn resolves(file: &Path, anchor: &str) -> bool {
    file.exists() && (anchor.is_empty() || anchors(file).iter().any(|name| name == anchor))
}

#[test]
fn relative_links_resolve() {
    let pages = pages();
    let mut count = 0;
    let mut dead = Vec::new();
    for page in &pages {
        for (file, anchor) in links(page) {
            count += 1;
            if !resolves(&file, &anchor) {
                dead.push(format!("{}: {}#{anchor}", page.display(), file.display()));
            }
        }
    }
    assert!(count > 100, "{count} links in {} pages", pages.len());
    assert!(dead.is_empty(), "{dead:#?}");
}

#[test]
fn every_page_is_reachable_from_the_readme() {
    let mut reached = BTreeSet::new();
    let mut pending = vec![root().join("README.md").canonicalize().unwrap()];
    while let Some(page) = pending.pop() {
        if reached.insert(page.clone()) {
            pending.extend(linked_pages(&page));
        }
    }
    let mut orphans = pages_in(&["docs"]);
    orphans.retain(|page| !reached.contains(&page.canonicalize().unwrap()));
    assert!(orphans.is_empty(), "no chain of links leads from README.md to {orphans:#?}");
}

#[test]
fn indexes_list_every_page_of_their_folder() {
    for folder in ["docs/reference", "docs/compatibility"] {
        let index = root().join(folder).join("README.md");
        let listed = linked_pages(&index);
        let mut missing = pages_in(&[folder]);
        missing.retain(|page| *page != index && !listed.contains(&page.canonicalize().unwrap()));
        assert!(missing.is_empty(), "{folder}/README.md does not list {missing:#?}");
    }
}

/// The paths in the manual's folder that a text names, each with its anchor if it has one.
fn named_documents(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|char: char| !char.is_ascii_alphanumeric() && !"/.-_#".contains(char));
    // The colon of a URL ends a word, so the rest of the URL starts with two slashes.
    let paths = words.filter(|word| !word.starts_with("//")).filter_map(|word| word.get(word.find("docs/")?..));
    paths.map(|path| path.trim_end_matches('.'))
}

// Comments, help texts, error messages and alerts refer readers to the manual.
#[test]
fn documents_named_in_sources_exist() {
    let mut count = 0;
    let mut missing = Vec::new();
    for source in files(&[".ci", "Cargo.toml", "docs", "gateway", "plugins", "tests", "wit"]) {
        // Images and components are not text.
        let Ok(text) = fs::read_to_string(&source) else { continue };
        for path in text.lines().filter(|line| line.contains("docs/")).flat_map(named_documents) {
            count += 1;
            let (file, anchor) = path.split_once('#').unwrap_or((path, ""));
            if !resolves(&root().join(file), anchor) {
                missing.push(format!("{}: {path}", source.display()));
            }
        }
    }
    assert!(count > 50, "only {count} paths were found");
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Markdown in lower case, without link targets and line breaks.
fn visible_text(markdown: &str) -> String {
    let text = markdown.to_lowercase();
    let mut parts = text.split("](");
    let mut visible = parts.next().unwrap().to_owned();
    visible.extend(parts.map(|part| part.split_once(')').map_or(part, |(_, after_target)| after_target)));
    visible.split_whitespace().collect::<Vec<_>>().join(" ")
}

// A user of ordinary devices should not have to learn these terms.
#[test]
fn readme_and_guide_avoid_the_terms_of_cumulocity() {
    for page in pages_in(&["README.md", "docs/guide"]) {
        let text = visible_text(&read(&page));
        for term in ["fragment", "managed object"] {
            assert!(!text.contains(term), "{} mentions '{term}'", page.display());
        }
    }
}

// Only a reader who writes a consumer or a plugin needs this term.
#[test]
fn guide_mentions_subscriptions_only_for_consumers_and_plugins() {
    for page in pages_in(&["docs/guide"]) {
        if page.ends_with("consumers.md") || page.ends_with("plugins.md") {
            continue;
        }
        let is_overview = page.ends_with("README.md") || page.ends_with("concepts.md");
        let text = read(&page);
        let mut lines: Vec<_> = text.lines().collect();
        if is_overview {
            lines.retain(|line| !line.contains("](consumers.md"));
        }
        let text = visible_text(&lines.join("\n"));
        assert!(!text.contains("subscription"), "{} mentions 'subscription'", page.display());
    }
}
