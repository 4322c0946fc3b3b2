//! The `tidegate plugin new` command. `peers/plugin_templates.rs` builds and runs the generated projects.

use std::fs;
use std::path::Path;

use crate::harness::ChildProcess;

/// Runs the command in `directory`. Returns whether it succeeded, and its standard output and error.
async fn plugin_new(directory: &Path, arguments: &[&str]) -> (bool, String, String) {
    let arguments = [&["plugin", "new"], arguments].concat();
    fs::remove_file(directory.join("new.err")).unwrap_or_default();
    let mut program = ChildProcess::spawn(&arguments, &[], directory, "new");
    let succeeded = program.wait().await.success();
    (succeeded, program.stdout(), program.stderr())
}

/// The sorted relative paths of all files below `directory`.
fn files(directory: &Path) -> Vec<String> {
    fn walk(root: &Path, directory: &Path, found: &mut Vec<String>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => walk(root, &path, found),
                false => found.push(path.strip_prefix(root).unwrap().display().to_string()),
            }
        }
    }
    let mut found = Vec::new();
    walk(directory, directory, &mut found);
    found.sort();
    found
}

#[tokio::test]
async fn project_has_all_files_and_no_placeholders() {
    let directory = tempfile::tempdir().unwrap();
    for (language, world, expected) in [
        ("rust", "filter", &[".cargo/config.toml", "Cargo.toml", "src/lib.rs", "wit/plugin.wit"][..]),
        ("rust", "transform", &[".cargo/config.toml", "Cargo.toml", "src/lib.rs", "wit/plugin.wit"]),
        ("rust", "decoder", &[".cargo/config.toml", "Cargo.toml", "src/lib.rs", "wit/plugin.wit"]),
        ("rust", "processor", &[".cargo/config.toml", "Cargo.toml", "src/lib.rs", "wit/plugin.wit"]),
        ("js", "decoder", &["js-decoder.js"]),
        ("js", "processor", &["js-processor.js"]),
        ("js", "filter", &["js-filter.js", "tests.jsonl"]),
        ("ts", "filter", &["src/ts-filter.ts", "package.json", "tsconfig.json", "tidegate.d.ts", "tests.jsonl"]),
        ("ts", "decoder", &["src/ts-decoder.ts", ".gitignore", "tests.jsonl"]),
        ("js", "transform", &["js-transform.js"]),
        ("rust", "metadata", &[".cargo/config.toml", "Cargo.toml", "src/lib.rs", "wit/plugin.wit"]),
        (
            "c",
            "filter",
            &["Makefile", "plugin.c", "bindings/filter.c", "bindings/filter.h", "lib/memory.c", "wit/plugin.wit"],
        ),
        (
            "c",
            "transform",
            &["Makefile", "plugin.c", "bindings/transform.h", "lib/stdlib.h", "lib/string.h", "wit/plugin.wit"],
        ),
        ("python", "filter", &["app.py", "wit/plugin.wit"]),
        ("python", "transform", &["app.py", "wit/plugin.wit"]),
    ] {
        let name = format!("{language}-{world}");
        let (succeeded, printed, error) =
            plugin_new(directory.path(), &["--lang", language, "--world", world, &name]).await;
        assert!(succeeded, "{name}: {error}");
        assert_eq!(printed, format!("see {name}/README.md for the next steps\n"));
        let project = directory.path().join(&name);
        let files = files(&project);
        for file in expected.iter().chain(&["README.md", "messages.jsonl"]) {
            assert!(files.iter().any(|known| known == file), "{name}: no {file} among {files:?}");
        }
        for file in &files {
            let text = fs::read_to_string(project.join(file)).unwrap();
            // JSDoc types also start with two braces, but their fields are followed by a colon.
            let is_placeholder =
                |rest: &str| rest.trim_start_matches(|char: char| char.is_alphabetic() || char == ' ').starts_with('}');
            assert!(!text.split("{{").skip(1).any(is_placeholder) && !text.is_empty(), "{name}: {file}: {text}");
        }
        let readme = fs::read_to_string(project.join("README.md")).unwrap();
        assert!(readme.contains(&format!("# {name}\n")) && readme.contains(&format!("A {world}")), "{readme}");
    }
}

#[tokio::test]
async fn default_world_is_filter() {
    let directory = tempfile::tempdir().unwrap();
    assert!(plugin_new(directory.path(), &["--lang", "python", "a"]).await.0);
    assert!(fs::read_to_string(directory.path().join("a/app.py")).unwrap().contains("class Plugin(Filtering)"));
}

#[tokio::test]
async fn existing_directory_and_invalid_names_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("mine")).unwrap();
    let (succeeded, _, error) = plugin_new(directory.path(), &["--lang", "c", "mine"]).await;
    assert!(!succeeded && error.contains("mine already exists"), "{error}");
    let long = "a".repeat(65);
    for name in ["", "Mine", "1st", "a_b", "a/b", "../a", "a.b", "ä", &long] {
        let (succeeded, _, error) = plugin_new(directory.path(), &["--lang", "c", "--", name]).await;
        assert!(!succeeded && error.contains("a name is up to 64 lower-case letters"), "{name}: {error}");
    }
    let (succeeded, _, error) = plugin_new(directory.path(), &["--lang", "c", "threshold"]).await;
    assert!(!succeeded && error.contains("threshold is the name of a built-in plugin"), "{error}");
    assert_eq!(files(directory.path()), ["new.err", "new.out"]);
    assert!(plugin_new(directory.path(), &["--lang", "c", &long[1..]]).await.0, "a name may have 64 characters");
    let (succeeded, _, error) = plugin_new(directory.path(), &["--lang", "cobol", "b"]).await;
    assert!(!succeeded && error.contains("rust, js, ts, c, python"), "{error}");
}

#[tokio::test]
async fn missing_template_error_suggests_another_language() {
    let directory = tempfile::tempdir().unwrap();
    for (language, world, hint) in [
        ("c", "metadata", "use --lang rust"),
        ("c", "decoder", "use --lang js or --lang rust"),
        ("ts", "driver", "use --lang js or --lang rust"),
        ("python", "processor", "use --lang js or --lang rust"),
    ] {
        let (succeeded, _, error) = plugin_new(directory.path(), &["--lang", language, "--world", world, "a"]).await;
        assert!(!succeeded && error.contains(hint) && !directory.path().join("a").exists(), "{error}");
    }
}
