//! Reads `fields.txt`, whose header describes its format.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::harness::TestCa;

pub(super) type RoleSet = BTreeSet<String>;

pub(super) struct Item {
    /// The keys that lead to the item in a site file.
    pub(super) path: Vec<String>,
    pub(super) roles: RoleSet,
    pub(super) fields: Value,
    /// A site file with the other items.
    pub(super) context: Value,
    pub(super) edits: Vec<Edit>,
    pub(super) invalid_fields: Value,
}

pub(super) struct Edit {
    pub(super) fields: Value,
    /// With those of the item.
    pub(super) roles: RoleSet,
    pub(super) is_only_in_file: bool,
}

impl Item {
    pub(super) fn section(&self) -> &str {
        &self.path[0]
    }

    pub(super) fn name(&self) -> &str {
        self.path.last().unwrap()
    }

    /// Returns `site` with the item, which has these fields.
    pub(super) fn added_to(&self, mut site: Value, fields: &Value) -> Value {
        *self.path.iter().fold(&mut site, |table, key| &mut table[key]) = fields.clone();
        site
    }

    pub(super) fn edited(&self, edit: &Edit) -> Value {
        let mut fields = self.fields.as_object().unwrap().clone();
        fields.extend(edit.fields.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        fields.into()
    }
}

/// `pump` is the id of a managed object, and `created` its creation time.
pub(super) fn read(pump: &str, created: &str) -> Vec<Item> {
    let ca = TestCa::new();
    let (certificate, key) = ca.client_pem("box");
    let mut constants = vec![
        ("CA".to_owned(), json!(std::fs::read_to_string(ca.file("ca.pem")).unwrap()).to_string()),
        ("CERTIFICATE".to_owned(), json!(certificate).to_string()),
        ("KEY".to_owned(), json!(key).to_string()),
        ("PUMP".to_owned(), pump.to_owned()),
        ("CREATED".to_owned(), created.to_owned()),
    ];
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/access/permissions/changes/fields.txt"));
    let mut items: Vec<Item> = Vec::new();
    for line in text.unwrap().lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let line = constants.iter().fold(line.to_owned(), |line, (name, text)| line.replace(&format!("${name}"), text));
        let (keyword, rest) = line.trim().split_once(' ').unwrap();
        match keyword {
            "let" => {
                let (name, text) = rest.split_once(' ').unwrap();
                constants.push((name.to_owned(), text.to_owned()));
            }
            "item" => items.push(parse_item(rest)),
            _ => add_line(items.last_mut().unwrap(), keyword, rest),
        }
    }
    items
}

fn parse_item(text: &str) -> Item {
    let parts: Vec<_> = text.splitn(3, ' ').collect();
    Item {
        path: parts[0].split('/').map(str::to_owned).collect(),
        roles: parse_roles(parts[1]),
        fields: serde_json::from_str(parts[2]).expect(text),
        context: json!({}),
        edits: Vec::new(),
        invalid_fields: json!({}),
    }
}

fn add_line(item: &mut Item, keyword: &str, text: &str) {
    let (fields, roles) = text.split_at(text.rfind('}').unwrap() + 1);
    let fields: Value = serde_json::from_str(fields).expect(text);
    let roles = &item.roles | &parse_roles(roles.trim());
    let edit = |fields| Edit { fields, roles: roles.clone(), is_only_in_file: keyword == "file" };
    match keyword {
        "with" => item.context = fields,
        "invalid" => item.invalid_fields = fields,
        "each" => item.edits.extend(fields.as_object().unwrap().iter().map(|(name, value)| edit(json!({name: value})))),
        "set" | "file" => item.edits.push(edit(fields)),
        _ => panic!("unknown keyword {keyword}"),
    }
}

fn parse_roles(text: &str) -> RoleSet {
    text.split(',').filter(|role| !role.is_empty()).map(|role| format!("ROLE_{role}")).collect()
}
