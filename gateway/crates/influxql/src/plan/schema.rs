//! Finds databases and measurements, and the types of the names in them.

use std::collections::{BTreeMap, BTreeSet};

use crate::budget::Budget;
use crate::options::QueryOptions;
use crate::policy::PolicyNames;
use crate::storage::{FieldKey, FieldType, QueryError, Result, bail};
use crate::syntax::ast::{Cast, NameFilter};
use crate::value::text_bytes;

/// Of a statement's columns, of its functions, of the names that it reads, and of the tags that it groups by.
const MAX_COLUMNS: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum DataType {
    Field(FieldType),
    Tag,
    /// No source has the name, so it is always null.
    Unknown,
}

impl DataType {
    pub(super) const FLOAT: Self = Self::Field(FieldType::Float);
    pub(super) const INTEGER: Self = Self::Field(FieldType::Integer);

    /// If sources disagree about a name, the lowest rank wins.
    fn rank(self) -> u8 {
        match self {
            Self::Field(FieldType::Float) => 0,
            Self::Field(FieldType::Integer) => 1,
            Self::Field(FieldType::Unsigned) => 2,
            Self::Field(FieldType::String) => 3,
            Self::Field(FieldType::Boolean) => 4,
            Self::Tag => 5,
            Self::Unknown => 6,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Field(field_type) => field_type.name(),
            Self::Tag => "tag",
            Self::Unknown => "unknown",
        }
    }

    /// The type of a column that holds such values.
    pub(crate) fn column_type(self) -> FieldType {
        match self {
            Self::Field(field_type) => field_type,
            Self::Tag => FieldType::String,
            Self::Unknown => FieldType::Float,
        }
    }
}

/// A field or tag that a statement reads.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Variable {
    pub(crate) name: String,
    pub(crate) data_type: DataType,
}

/// The names that one or more sources offer.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(crate) fields: BTreeMap<String, DataType>,
    pub(crate) tags: BTreeSet<String>,
}

impl Schema {
    /// The fields of a measurement, without its tags.
    pub(super) fn of_fields(fields: Vec<FieldKey>) -> Self {
        let fields = fields.into_iter().map(|field| (field.name, DataType::Field(field.field_type))).collect();
        Self { fields, tags: BTreeSet::new() }
    }

    pub(super) fn add_field(&mut self, name: &str, data_type: DataType) {
        let known = self.fields.entry(name.to_owned()).or_insert(data_type);
        if data_type.rank() < known.rank() {
            *known = data_type;
        }
    }

    pub(super) fn add_tag(&mut self, name: &str) {
        if !self.tags.contains(name) {
            self.tags.insert(name.to_owned());
        }
    }

    pub(super) fn extend(&mut self, other: &Self) {
        for (name, data_type) in &other.fields {
            self.add_field(name, *data_type);
        }
        for name in &other.tags {
            self.add_tag(name);
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.fields.keys().chain(&self.tags).map(|name| text_bytes(name)).sum()
    }

    pub(super) fn variable(&self, name: &str, cast: Option<Cast>) -> Variable {
        let data_type = match (cast, self.fields.get(name)) {
            (Some(Cast::Type(field_type)), _) => DataType::Field(field_type),
            (Some(Cast::Tag), _) => DataType::Tag,
            (_, Some(data_type)) => *data_type,
            (None, None) if self.tags.contains(name) => DataType::Tag,
            (_, None) => DataType::Unknown,
        };
        Variable { name: name.to_owned(), data_type }
    }
}

/// Adds an item unless it is listed, and returns its index.
pub(crate) fn intern<T: PartialEq>(items: &mut Vec<T>, item: T) -> Result<usize> {
    if let Some(index) = items.iter().position(|known| *known == item) {
        return Ok(index);
    }
    items.push(item);
    check_column_count(items.len())?;
    Ok(items.len() - 1)
}

pub(super) fn check_column_count(count: usize) -> Result<()> {
    if count > MAX_COLUMNS {
        bail!("the statement uses more than {MAX_COLUMNS} columns; select fewer");
    }
    Ok(())
}

/// The database that a statement names, or else the one of the request.
pub(crate) fn database_name<'a>(named: &'a str, options: &'a QueryOptions) -> Result<&'a str> {
    match (named, options.database.as_str()) {
        ("", "") => bail!("database name required"),
        ("", name) | (name, _) => Ok(name),
    }
}

/// Fails if the database does not exist.
pub(crate) fn policy_names(database: &str, budget: &Budget<'_>) -> Result<PolicyNames> {
    budget.storage.policy_names(database).ok_or_else(|| QueryError(format!("database not found: {database}")))
}

/// Checks the database, and the policy that a source names, or else the one of the request.
pub(crate) fn check_policy(database: &str, named: &str, options: &QueryOptions, budget: &Budget<'_>) -> Result<()> {
    let policy = if named.is_empty() { &options.retention_policy } else { named };
    policy_names(database, budget)?.check(database, policy).map_err(QueryError)
}

impl NameFilter {
    pub(crate) fn accepts(&self, name: &str, budget: &Budget<'_>) -> Result<bool> {
        match self {
            Self::OneOf(names) => {
                budget.spend(names.len())?;
                Ok(names.iter().any(|known| known == name))
            }
            Self::Matching(pattern) => pattern.is_match(name, budget),
        }
    }

    /// The measurements that a source selects. One that it names may not exist.
    pub(super) fn measurements(&self, database: &str, budget: &Budget<'_>) -> Result<Vec<String>> {
        if let Self::OneOf(names) = self {
            return Ok(names.clone());
        }
        let mut names = Vec::new();
        for name in budget.storage.measurements(database)? {
            if self.accepts(&name, budget)? {
                names.push(name);
            }
        }
        Ok(names)
    }
}
