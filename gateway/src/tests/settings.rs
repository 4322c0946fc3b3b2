//! Checks the declared settings, and generates the tables of `docs/reference/configuration.md` from them.

#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::Value;
use tidegate_base::config::{Config, Profile, ValueRule};
use tidegate_base::generated_docs::check_section;

use crate::features::FEATURES;

const PAGE: &str = "docs/reference/configuration.md";

fn defaults(profile: Profile) -> Config {
    Config::for_profile(&FEATURES.settings(), profile)
}

/// A size or duration in the largest unit that divides it, such as "16 MiB".
fn in_larger_unit(key: &str, number: u64) -> Option<String> {
    let units: &[(u64, &str)] = match key.rsplit('_').next()? {
        "bytes" => &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")],
        "seconds" => &[(86_400, "d"), (3_600, "h")],
        _ => return None,
    };
    let (size, unit) = units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size))?;
    Some(format!("{} {unit}", number / size))
}

fn value_cell(key: &str, value: &Value) -> String {
    let readable = value.as_u64().and_then(|number| in_larger_unit(key, number));
    match (value, readable) {
        (Value::Null, _) => "unset".to_owned(),
        (Value::String(text), _) => format!("`{text}`"),
        (_, Some(readable)) => format!("`{value}` ({readable})"),
        (_, None) => format!("`{value}`"),
    }
}

fn allowed_cell(rule: &ValueRule) -> String {
    match rule {
        ValueRule::Number(range) => format!("{} to {}", range.start(), range.end()),
        ValueRule::Choice(words) => format!("`{}`", words.join("`, `")),
        ValueRule::Flag => "`true`, `false`".to_owned(),
        _ => rule.to_string(),
    }
}

#[test]
fn list_of_keys_is_up_to_date() {
    let config = defaults(Profile::Standard);
    let values = config.values();
    let mut text = String::new();
    for section in config.sections() {
        text += &format!("\n## {}\n\n{}\n\n", section.name, section.doc.trim());
        text += "| key | default | allowed | description |\n|---|---|---|---|\n";
        for key in section.keys {
            let default = value_cell(key.name, &values[key.name]);
            text += &format!("| `{}` | {default} | {} | {} |\n", key.name, allowed_cell(&key.rule), key.doc.trim());
        }
    }
    check_section(PAGE, "keys", &text);
}

#[test]
fn small_profile_is_up_to_date() {
    let config = defaults(Profile::Standard);
    let standard = config.values();
    let small = defaults(Profile::Small).values();
    let mut text = String::from("| key | standard | small | approximate memory at the limit | trade-off |\n");
    text += "|---|---|---|---|---|\n";
    for key in config.keys().filter(|key| key.name != "limits.profile" && standard[key.name] != small[key.name]) {
        let name = key.name;
        let [memory, trade_off] = key.small_profile_effects else { panic!("{name} must describe its small default") };
        let (section, _) = name.split_once('.').unwrap();
        let from = value_cell(name, &standard[name]);
        let to = value_cell(name, &small[name]);
        text += &format!("| [`{name}`](#{section}) | {from} | {to} | {memory} | {trade_off} |\n");
    }
    check_section(PAGE, "small profile", &text);
}

#[test]
fn numeric_ranges_are_enforced_at_both_ends() {
    let sections = FEATURES.settings();
    let file = tempfile::NamedTempFile::new().unwrap();
    for key in defaults(Profile::Standard).keys() {
        let ValueRule::Number(range) = &key.rule else { continue };
        let name = key.name;
        let variable = format!("TIDEGATE_{}", name.replace('.', "__").to_uppercase());
        let set = |number: i128| Config::load(&sections, None, [(variable.clone(), number.to_string())].into_iter());
        let low = i128::from(*range.start());
        let high = i128::from(*range.end());
        for inside in [low, high] {
            assert_eq!(set(inside).unwrap().values()[name].to_string(), inside.to_string(), "{name}");
        }
        for outside in [low - 1, high + 1] {
            let error = set(outside).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(&format!("from {low} to {high}")), "{error}");
            std::fs::write(file.path(), format!("{name} = {outside}")).unwrap();
            let error = Config::load(&sections, Some(file.path()), std::iter::empty()).unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
    }
}
