//! `tidegate plugin new`: creates a plugin project from the templates in `gateway/templates`. The project builds into a
//! working plugin with publicly available tools.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use tidegate_plugin::{World, is_reserved_name};

use crate::cli::terminal::print;

/// A file's relative path and its contents. `{{…}}` placeholders are substituted in both.
type TemplateFile = (&'static str, &'static str);

/// Matches the topics in `decoder.jsonl`.
const EXAMPLE_FILTER: &str = "sensors/+";
const EXAMPLE_ADDRESS: &str = "tcp://192.168.1.20:4000";

/// The step in the README of those Rust projects that have tests.
const RUST_TEST_STEP: &str = "Test it against the expected results in `tests.jsonl`:\n\n    tidegate plugin test \
    target/wasm32-unknown-unknown/release/plugin.wasm{{try options}} --settings '{{settings}}'\n\n";

/// `tidegate plugin new`
#[derive(clap::Args, Debug)]
pub(super) struct NewArgs {
    /// Language of the plugin
    #[arg(long = "lang", value_enum)]
    language: TemplateLanguage,
    /// Kind of plugin; Rust has templates for all, JavaScript for all but metadata, TypeScript for filter, transform,
    /// decoder and processor, C and Python for the first two
    #[arg(long, value_enum, default_value = "filter")]
    world: World,
    /// Name of the plugin and its directory: up to 64 lower-case letters, digits and hyphens, starting with a letter
    name: String,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum TemplateLanguage {
    Rust,
    #[value(name = "js", alias = "javascript")]
    JavaScript,
    #[value(name = "ts", alias = "typescript")]
    TypeScript,
    C,
    Python,
}

/// Creates the project in a new subdirectory of the current directory, and points to its README.
///
/// # Errors
/// Fails if the name is invalid, if the directory exists, or on an I/O error.
pub(super) fn run(args: &NewArgs) -> anyhow::Result<()> {
    let NewArgs { language, world, name } = args;
    ensure!(
        is_valid_name(name),
        "{name}: a name is up to 64 lower-case letters, digits and hyphens, and starts with a letter"
    );
    ensure!(
        *world != World::Metadata || *language == TemplateLanguage::Rust,
        "there is no template for a metadata plugin in this language: use --lang rust"
    );
    let has_template = match language {
        TemplateLanguage::Rust | TemplateLanguage::JavaScript => true,
        TemplateLanguage::TypeScript => !matches!(world, World::Driver | World::Rule),
        TemplateLanguage::C | TemplateLanguage::Python => matches!(world, World::Filter | World::Transform),
    };
    ensure!(has_template, "there is no template for a {} in this language: use --lang js or --lang rust", world.name());
    ensure!(
        !is_reserved_name(name),
        "{name} is the name of a built-in plugin, and uploads cannot use it: choose another name"
    );
    write_project(Path::new(name), name, *language, *world)?;
    print(&[format!("see {name}/README.md for the next steps")])
}

pub(crate) fn is_valid_name(name: &str) -> bool {
    name.len() <= 64
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

fn write_project(directory: &Path, name: &str, language: TemplateLanguage, world: World) -> anyhow::Result<()> {
    fs::create_dir(directory).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => anyhow::anyhow!("{name} already exists"),
        _ => anyhow::Error::new(error).context(format!("cannot create {name}")),
    })?;
    let (kind, target) = match world {
        World::Metadata => ("metadata plugin", "an NGSI-LD subscription"),
        World::Decoder | World::Driver => (world.name(), "an input"),
        World::Rule => ("rule plugin", "a rule"),
        _ => (world.name(), "a subscription"),
    };
    let try_options = if world == World::Decoder { format!(" --filter '{EXAMPLE_FILTER}'") } else { String::new() };
    let rust_test = if tests_file(world).is_some() { RUST_TEST_STEP } else { "" };
    // For a string in package.json.
    let escaped_settings = example_settings(world).replace('"', "\\\"");
    let fill = |text: &str| {
        let text = text.replace("{{rust test}}", rust_test).replace("{{settings as string}}", &escaped_settings);
        let text = text.replace("{{kind}}", kind).replace("{{where}}", target);
        let text = text.replace("{{use}}", &usage_example(name, world)).replace("{{try options}}", &try_options);
        let text = text.replace("{{name}}", name).replace("{{world}}", world.name());
        text.replace("{{settings}}", example_settings(world)).replace("{{samples}}", samples_file(world))
    };
    for (path, text) in template_files(language, world) {
        let path: PathBuf = directory.join(fill(path));
        let result = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, fill(text)));
        result.with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// The command or the field of a subscription that uses the plugin.
fn usage_example(name: &str, world: World) -> String {
    let settings = example_settings(world);
    match world {
        World::Decoder => {
            format!("tidegate input create {name} --topic '{EXAMPLE_FILTER}' --decoder {name} --settings '{settings}'")
        }
        World::Driver => {
            format!("tidegate input create {name} --connect {EXAMPLE_ADDRESS} --driver {name} --settings '{settings}'")
        }
        World::Rule => "tidegate apply site.toml".to_owned(),
        World::Filter => format!("tidegate subscription create {name} --filter '{name}={settings}'"),
        World::Transform | World::Processor => {
            format!("tidegate subscription create {name} --transform '{name}={settings}'")
        }
        World::Metadata => format!(r#""tidegate": {{"metadata": {{"plugin": "{name}", "settings": {settings}}}}}"#),
    }
}

/// The settings used in the generated README's examples.
fn example_settings(world: World) -> &'static str {
    match world {
        World::Filter | World::Processor | World::Rule => r#"{"limit": 20}"#,
        World::Decoder => r#"{"unit": "C"}"#,
        World::Driver => r#"{"device": "oven"}"#,
        World::Transform => r#"{"offset": -0.5}"#,
        World::Metadata => r#"{"site": "Lyon"}"#,
    }
}

fn samples_file(world: World) -> &'static str {
    match world {
        World::Rule => "values.csv",
        World::Driver => "exchange.txt",
        _ => "messages.jsonl",
    }
}

macro_rules! template {
    ($file:literal) => {
        include_str!(concat!("../../../templates/", $file))
    };
}

const WIT: TemplateFile = ("wit/plugin.wit", include_str!("../../../../wit/plugin.wit"));

/// The input for `tidegate plugin test`, which is the same in every language.
fn tests_file(world: World) -> Option<TemplateFile> {
    let tests = match world {
        World::Filter => template!("tests/filter.jsonl"),
        World::Transform => template!("tests/transform.jsonl"),
        World::Processor => template!("tests/processor.jsonl"),
        World::Decoder => template!("tests/decoder.jsonl"),
        World::Metadata | World::Rule | World::Driver => return None,
    };
    Some(("tests.jsonl", tests))
}

fn typescript_files(world: World) -> Vec<TemplateFile> {
    let source = match world {
        World::Filter => template!("typescript/filter.ts"),
        World::Transform => template!("typescript/transform.ts"),
        World::Processor => template!("typescript/processor.ts"),
        _ => template!("typescript/decoder.ts"),
    };
    vec![
        ("README.md", template!("typescript/README.md")),
        ("package.json", template!("typescript/package.json")),
        ("tsconfig.json", template!("typescript/tsconfig.json")),
        ("tidegate.d.ts", template!("typescript/tidegate.d.ts")),
        (".gitignore", template!("typescript/gitignore")),
        ("src/{{name}}.ts", source),
    ]
}

fn template_files(language: TemplateLanguage, world: World) -> Vec<TemplateFile> {
    let (samples, rust_source) = match world {
        World::Filter => (template!("filter.jsonl"), template!("rust/filter.rs")),
        World::Transform => (template!("transform.jsonl"), template!("rust/transform.rs")),
        World::Metadata => (template!("metadata.jsonl"), template!("rust/metadata.rs")),
        World::Decoder => (template!("decoder.jsonl"), template!("rust/decoder.rs")),
        World::Processor => (template!("processor.jsonl"), template!("rust/processor.rs")),
        World::Rule => (template!("rule.csv"), template!("rust/rule.rs")),
        World::Driver => (template!("driver.txt"), template!("rust/driver.rs")),
    };
    // For the languages that have only these two templates.
    let by_world =
        |filter: &'static str, transform: &'static str| if world == World::Filter { filter } else { transform };
    let mut files = vec![(samples_file(world), samples)];
    files.extend(tests_file(world));
    if world == World::Rule {
        files.push(("site.toml", template!("rule.toml")));
    }
    files.extend(match language {
        TemplateLanguage::Rust => vec![
            ("README.md", if world == World::Rule { template!("rust/rule.md") } else { template!("rust/README.md") }),
            ("Cargo.toml", template!("rust/manifest.toml")),
            (".cargo/config.toml", template!("rust/config.toml")),
            ("src/lib.rs", rust_source),
            WIT,
        ],
        TemplateLanguage::JavaScript => {
            let (readme, script) = match world {
                World::Decoder => (template!("javascript/decoder.md"), template!("javascript/decoder.js")),
                World::Processor => (template!("javascript/processor.md"), template!("javascript/processor.js")),
                World::Rule => (template!("javascript/rule.md"), template!("javascript/rule.js")),
                World::Driver => (template!("javascript/driver.md"), template!("javascript/driver.js")),
                World::Filter => (template!("javascript/README.md"), template!("javascript/filter.js")),
                _ => (template!("javascript/README.md"), template!("javascript/transform.js")),
            };
            vec![("README.md", readme), ("{{name}}.js", script)]
        }
        TemplateLanguage::TypeScript => typescript_files(world),
        TemplateLanguage::C => vec![
            ("README.md", template!("c/README.md")),
            ("Makefile", template!("c/Makefile")),
            ("plugin.c", by_world(template!("c/filter.c"), template!("c/transform.c"))),
            ("lib/memory.c", template!("c/lib/memory.c")),
            ("lib/stdlib.h", template!("c/lib/stdlib.h")),
            ("lib/string.h", template!("c/lib/string.h")),
            ("bindings/{{world}}.h", by_world(template!("c/bindings/filter.h"), template!("c/bindings/transform.h"))),
            ("bindings/{{world}}.c", by_world(template!("c/bindings/filter.c"), template!("c/bindings/transform.c"))),
            WIT,
        ],
        TemplateLanguage::Python => vec![
            ("README.md", template!("python/README.md")),
            ("app.py", by_world(template!("python/filter.py"), template!("python/transform.py"))),
            WIT,
        ],
    });
    files
}
