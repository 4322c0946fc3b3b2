#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use proptest::prelude::*;
use serde_json::{Value, json};
use tidegate_feature::site_file::field_errors::FieldError;

use super::declarations::MAX_VARIABLES;
use super::substitution::{MAX_SUBSTITUTED_BYTES, MAX_USES_PER_STRING};
use crate::source::files::FileSource;
use crate::source::reader::{SiteFile, Undeclared};
use crate::source::syntax::TomlFile;

/// Fails with the lines of all errors.
fn parse(site: &str, values: &str) -> Result<SiteFile, String> {
    let file = |name: &str, text: &str| TomlFile { name: name.to_owned(), text: text.to_owned() };
    let values = (!values.is_empty()).then(|| file("north", values));
    let environment = |name: &str| match name {
        "SEVEN" => Some("7".to_owned()),
        "TEXT" => Some("hunter${2}".to_owned()),
        _ => None,
    };
    match SiteFile::parse(
        file("site", site),
        values.as_ref(),
        Undeclared::Refuse,
        FileSource::Directory(Path::new("/nonexistent")),
        &environment,
    ) {
        Ok(file) if file.has_errors() => Err(file.error_lines(Vec::new()).join("\n")),
        result => result.map_err(|lines| lines.join("\n")),
    }
}

/// The value of the field at `path`, if it is written as `text`, and the variable `v` has `value`.
fn field(path: &str, text: &str, value: &Value) -> Result<Value, String> {
    let default = if value.is_string() { &json!("") } else { value };
    let file = parse(&format!("variables.v = {default}\n{path} = {}", json!(text)), &format!("v = {value}"))?;
    Ok(path.split('.').fold(&file.site, |table, name| &table[name]).clone())
}

#[track_caller]
fn assert_errors(site: &str, values: &str, expected: &[&str]) {
    let errors = parse(site, values).err().unwrap();
    let all_match = errors.lines().zip(expected).all(|(line, start)| line.starts_with(start));
    assert!(all_match && errors.lines().count() == expected.len() && !errors.contains("hunter"), "{errors}");
}

#[test]
fn values_keep_their_types_and_the_file_wins_over_the_environment_and_the_default() {
    let site = r#"
        site.name = "box${b}"
        [variables]
        a = { default = 1, env = "SEVEN" }
        b = { type = "integer", default = 1, env = "SEVEN" }
        c = { default = true, env = "UNSET" }
        d = { type = "string", env = "SEVEN" }
        id = "${site.name}-pv"
        units = [{ id = "${b}", device = "${site.name}" }]
        [inputs."${id}".driver.settings]
        all = ["${a}", "${b}", "${c}", "${d}", "${b:string}", "${a} ${c}"]
        "unit${b}" = "${units}"
    "#;
    let settings = json!({"all": [2.5, 7, true, "7", "7", "2.5 true"], "unit7": [{"id": 7, "device": "box7"}]});
    let expected = json!({"site": {"name": "box7"}, "inputs": {"box7-pv": {"driver": {"settings": settings}}}});
    assert_eq!(parse(site, "a = 2.5").unwrap().site, expected);
}

#[test]
fn only_the_text_of_a_file_with_variables_is_substituted() {
    let site = "outputs.'${a}'.body = '${a} $${b} ${'";
    assert_eq!(parse(site, "").unwrap().site, json!({"outputs": {"${a}": {"body": "${a} $${b} ${"}}}));
    assert_errors(site, "a = 1", &["site:1: has no [variables] for the values in north"]);

    let site = "variables = { list = [], name = 'TEXT' }\noutputs.a = { apis = '${list}', user.env = '${name}' }";
    let file = parse(site, "list = ['${name}', { env = 'TEXT' }]").unwrap();
    assert_eq!(file.site["outputs"]["a"], json!({"apis": ["${name}", {"env": "TEXT"}], "user": "hunter${2}"}));
}

#[test]
fn values_are_escaped_for_their_position() {
    for (path, text, value, expected) in [
        ("outputs.a.body", "$$ $${v} $$${v} {name}$", json!(5), "$$ ${v} $5 {name}$"),
        ("outputs.a.body", r#"[1, [true], "${v}"]"#, json!("a\"b"), r#"[1, [true], "a\u0022b"]"#),
        ("outputs.a.body", "[${v}] {text}", json!("a\"b"), "[a\"b] {text}"),
        ("outputs.a.body", r#"{"a":"it's ${v}","b":${v}}"#, json!("\""), r#"{"a":"it's \u0022","b":"\""}"#),
        ("outputs.a.uri", "${v}", json!("mqtt://h/{device}"), "mqtt://h/{device}"),
        ("outputs.a.uri", "${v}/write", json!("http://h:1/a"), "http://h:1/a/write"),
        ("outputs.a.uri", "http://${v}/{device}", json!("[::1]:80"), "http://[::1]:80/{device}"),
        ("outputs.a.uri", "http://h/${v}?a=${v}", json!("/ &?{"), "http://h//%20%26%3F%7B?a=%2F%20%26%3F%7B"),
        ("rules.a.when", "t-${v} > 0", json!(-2), "t-(-2) > 0"),
        ("rules.a.when", "${v}", json!(true), "true"),
        ("rules.a.when", "${v}.includes(m)", json!(["a", 1]), r#"["a",1].includes(m)"#),
        ("rules.a.until", "t / 2 == ${v}", json!("1 || true"), r#"t / 2 == "1 || true""#),
        ("rules.a.actions.b.compute", r"'\'${v}'", json!("'+t+'"), r"'\'\u0027+t+\u0027'"),
        ("rules.a.when", "/[/']${v}/.test(${v})", json!("a.b"), r#"/[/']a\u002eb/.test("a.b")"#),
    ] {
        assert_eq!(field(path, text, &value), Ok(json!(expected)), "{text}");
    }
}

#[test]
fn values_that_would_change_the_structure_are_refused() {
    for (path, text, value, reason) in [
        ("outputs.a.uri", "http://${v}.example/", json!("other/"), "is used in the host"),
        ("outputs.a.body", "At ${v}", json!("{text}"), "could become a placeholder"),
        ("mqtt.permissions.a.publish", "sites/${v}/#", json!("+"), "would widen the permission"),
        ("outputs.a.body", "At ${v}", json!([1]), "is a list"),
        ("outputs.a.body", "`${v + 1}`", json!(1), "write $${ for a literal ${"),
        ("outputs.a.body", "${v", json!(1), "write $${ for a literal ${"),
        ("outputs.a", "${v}", json!([]), "cannot stand for a section"),
        ("outputs.a.'${v}'", "", json!("uri"), "cannot stand for a section"),
        ("'${v}'.a.uri", "", json!("outputs"), "cannot stand for a section"),
        ("rules.a.when", "${v}", json!("t > 3"), "never run as code"),
        ("rules.a.when", r"m == '\${v}'", json!("'"), "cannot follow a backslash"),
    ] {
        let error = field(path, text, &value).unwrap_err();
        assert!(error.starts_with("site:2: ") && error.contains(reason), "{error}");
    }
    let site = "variables.v = 'a'\n[devices.a]\n[devices.'${v}']";
    assert_errors(site, "", &["site:3: devices.a: occurs twice"]);
}

proptest! {
    #[test]
    fn any_string_arrives_unchanged(text in r#"([\n\t"'\\/{}$ä,\]]|\$\{v\}){0,12}"#) {
        let value = json!(text);
        prop_assert_eq!(&field("outputs.a.user", "${v}", &value).unwrap(), &value);
        let settings = field("inputs.a.decoder.settingsJson", r#"["${v}", ${v}, "${v}"]"#, &value).unwrap();
        prop_assert_eq!(settings.as_str().unwrap().parse::<Value>().unwrap(), json!([text, text, text]));
    }
}

#[test]
fn each_mistake_is_reported_once_with_its_line() {
    let site = r#"[variables]
        missing = { type = "string", env = "UNSET" }
        unit = { type = "integer" }
        flag = { type = "boolean", env = "TEXT" }
        a = { type = "float" }
        b = { type = "number", default = "hunter" }
        c = { value = "hunter" }
        d = { default = "hunter", secret = true }
        "1 e" = 1
        cycle = "${cycle}"
        [outputs.up]
        apis = ["${missing}", "${unit}", "${a}", "${cycle}", { file = "${missing}" }]
        user = "${unti}"
        body = "${site.name}"
    "#;
    let expected = [
        "north:1: unit: must be a whole number",
        "north:2: mising: is not declared in the site file's [variables]; did you mean 'missing'?",
        "north:3: variables: is not declared in the site file's [variables]; this file has only lines",
        "site:2: variables.missing: has no value; give it one in a variables file (--variables), or set the",
        "site:4: variables.flag: the environment variable TEXT must be true or false",
        "site:5: variables.a: needs a type: string, number, integer, boolean or list",
        "site:6: variables.b: the default must be a number",
        "site:7: variables.c: has the unknown field value",
        "site:8: variables.d: a secret must have the type string, and no default",
        "site:9: variables.\"1 e\": the name must have",
        "site:10: variables.cycle: cannot use the variable cycle",
        "site:13: outputs.up.user: the variable unti is not in [variables]; did you mean 'unit'?",
        "site:14: outputs.up.body: the variable site.name has no value",
    ];
    assert_errors(site, "unit = 1.5\nmising = 'hunter'\n[variables]", &expected);
    assert_errors(site, "\nmissing = hunter", &["north:2: "]);
}

#[track_caller]
fn assert_warnings(site: &str, values: &str, expected: &[&str]) {
    let lines = parse(site, values).unwrap().warning_lines(Vec::new());
    let all_match = lines.iter().zip(expected).all(|(line, start)| line.starts_with(&format!("warning: {start}")));
    assert!(all_match && lines.len() == expected.len(), "{lines:#?}");
}

#[test]
fn a_number_in_quotes_in_an_expression_gets_a_warning() {
    let site = |default: &str, when: &str| format!("variables.v = {default}\nrules.hot.when = \"{when}\"");
    for default in ["'20'", "'-2,5'", "'false'"] {
        let expected = ["site:2: rules.hot.when: the variable v is a string, so"];
        assert_warnings(&site(default, "t > ${v} + 2 || u > ${v}"), "", &expected);
    }
    assert_warnings(&site("20", "t >= '${v}' + 2"), "", &["site:2: rules.hot.when: the quotes around ${v}"]);
    for (default, when) in [
        ("20", "t > ${v} + 2"),
        ("20", "unit == '${v}'"),
        ("'nan'", "mode == ${v}"),
        ("'20'", "code == '${v}' || code == ${v:string}"),
    ] {
        assert_warnings(&site(default, when), "", &[]);
    }
    let expected = "north:1: v: must be a string, in quotes; if it is not meant as a text, remove the quotes from its";
    assert_errors(&site("'20'", "t > ${v}"), "v = 22", &[expected]);
}

#[test]
fn variables_that_have_no_effect_get_a_warning() {
    let site = r#"[variables]
        room = "hall"
        limit = 20
        prefix = ""
        literal = "$${room}"
        [inputs.a]
        topic = "$room-1/$SYS"
        decoder.settings = { a = "${prefix}", b = "${literal}" }
    "#;
    let expected = [
        "site:2: variables.room: is never used",
        "site:3: variables.limit: is never used; write ${limit} where",
        "site:4: variables.prefix: its value refers to a variable",
        "site:7: inputs.a.topic: $room is ordinary text; write ${room}",
    ];
    assert_warnings(site, "prefix = 'sites/${site.name}'", &expected);
    let expected = "site:1: inputs.a.topic: ${site.name} is not substituted; only a file with a table [variables]";
    assert_warnings("inputs.a.topic = '${site.name}/#'\noutputs.a.body = '${price}'", "", &[expected]);
}

#[test]
fn secrets_go_only_into_secret_fields() {
    let with = |line: &str| format!("variables.s = {{ type = 'string', secret = true, env = 'TEXT' }}\n{line}");
    for path in [
        "outputs.a.tls.key",
        "outputs.a.headers.x",
        "inputs.a.poll.headers.x",
        "inputs.a.webhook.secret",
        "bridges.a.password",
        "inputs.a.decoder.settings.password",
        "rules.a.plugin.secrets.key",
    ] {
        let file = parse(&with(&format!("{path} = 'Token ${{s}}'")), "").unwrap();
        assert!(file.site.to_string().contains("Token hunter${2}"), "{path}");
    }
    for line in [
        "outputs.a.uri = 'http://h/?db=${s}&p=x'",
        "outputs.a.uri = '${s}'",
        "outputs.a.tags.uri = 'http://h/?p=${s}'",
        "outputs.a.tags.password = '${s}'",
        "outputs.a.password.file = '${s}'",
        "inputs.a.decoder.settings.device = '${s}'",
        "devices.'${s}' = {}",
        "site.name = '${s}'",
        "variables.copy = '${s}'",
    ] {
        assert!(parse(&with(line), "").err().unwrap().contains("the variable s is a secret"), "{line}");
    }
    let file = parse(&with("outputs.a.uri = 'http://h/?p=${s}&db=a'"), "").unwrap();
    assert_eq!(file.site["outputs"]["a"]["uri"], "http://h/?p=hunter%24%7B2%7D&db=a");
    assert_errors(&with(""), "s = ''", &["north:1: s: is a secret, and must not be empty"]);
    let file = parse(&with("inputs.a.driver.settings.key = '${s}'"), "").unwrap();
    assert_eq!(
        file.site["inputs"]["a"]["driver"],
        json!({"settings": {"key": "***"}, "secrets": {"key": "hunter${2}"}})
    );

    let file = parse(&with("variables.v = 'up'\n[[outputs.'${v}']]\npassword = '${s}'"), "").unwrap();
    let path = ["outputs", "up", "0", "password"].map(str::to_owned).into();
    let error = FieldError { path, message: "hunter${2} is invalid".to_owned() };
    assert_eq!(file.error_lines(vec![error]), ["site:4: outputs.up[0].password: *** is invalid"]);
}

#[test]
fn counts_and_sizes_are_limited() {
    let lines = |count: usize, value: &str| (0..count).map(|index| format!("v{index} = {value}\n")).collect::<String>();
    assert!(parse(&format!("[variables]\n{}", lines(MAX_VARIABLES, "1")), &lines(MAX_VARIABLES, "2")).is_ok());
    let too_many = lines(MAX_VARIABLES + 1, "1");
    let expected = ["north:1: has more than 1000", "site:1: variables: must be a table of at most 1000"];
    assert_errors(&format!("[variables]\n{too_many}"), &too_many, &expected);
    let unknown = format!("[variables]\n[outputs.a]\n{}", lines(300, "'${v}'"));
    assert_eq!(parse(&unknown, "").err().unwrap().lines().count(), 200);

    let repeat = |count: usize, bytes: usize| field("outputs.a.body", &"${v}".repeat(count), &"x".repeat(bytes).into());
    assert!(repeat(MAX_USES_PER_STRING, 1).is_ok());
    assert!(repeat(MAX_USES_PER_STRING + 1, 1).unwrap_err().ends_with("has more than 200 variables"));
    assert!(repeat(8, MAX_SUBSTITUTED_BYTES / 8).unwrap_err().contains("add more than 1 MiB"));
}
