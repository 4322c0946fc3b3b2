//! Compares the generated parts of the documentation with the code. Only tests generate them, so the generators add
//! nothing to the binary. To rewrite the pages, run this in the root of the repository:
//!
//! ```sh
//! UPDATE_DOCS=$PWD cargo test --lib --bins is_up_to_date
//! ```

use std::fs;
use std::path::PathBuf;

use parking_lot::Mutex;

/// The root of the checkout that this crate was built from.
pub fn repository_root() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."))
}

/// Checks the text between the lines `<!-- generated: NAME -->` and `<!-- end: NAME -->` of a Markdown page.
pub fn check_section(path: &str, name: &str, text: &str) {
    let start = format!("<!-- generated: {name} -->");
    let end = format!("<!-- end: {name} -->");
    check_file(path, |page| {
        let (before, rest) = page.split_once(&start).unwrap_or_else(|| panic!("{path} lacks {start}"));
        let (_, after) = rest.split_once(&end).unwrap_or_else(|| panic!("{path} lacks {end}"));
        format!("{before}{start}\n\n{}\n\n{end}{after}", text.trim())
    });
}

/// Checks that `regenerate` leaves the file's text as it is. `path` is relative to the root of the repository.
pub fn check_file(path: &str, regenerate: impl FnOnce(&str) -> String) {
    // Several tests may rewrite the same page.
    static FILES: Mutex<()> = Mutex::new(());
    let _guard = FILES.lock();
    let update_root = std::env::var_os("UPDATE_DOCS").map(PathBuf::from);
    let file = update_root.clone().unwrap_or_else(repository_root).join(path);
    let current = fs::read_to_string(&file).unwrap_or_else(|error| panic!("cannot read {path}: {error}"));
    let expected = regenerate(&current);
    if current == expected {
        return;
    }
    let line = current.lines().zip(expected.lines()).take_while(|(old, new)| old == new).count() + 1;
    let command = "UPDATE_DOCS=$PWD cargo test --lib --bins is_up_to_date";
    assert!(update_root.is_some(), "{path}:{line} is stale; run `{command}`");
    fs::write(&file, expected).unwrap_or_else(|error| panic!("cannot write {path}: {error}"));
}
