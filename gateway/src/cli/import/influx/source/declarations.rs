//! What the statements and comments of an export say about its retention policies.

use anyhow::ensure;
use tidegate_influx::influxql::{AUTOGEN, ChangeKind, DatabaseChange};

use super::survey::SourcePolicy;

const MAX_DECLARATIONS: usize = 2_000;
/// More than the gateway accepts in the names of a database and of its policy.
const MAX_NAME_BYTES: usize = 2_048;

#[derive(Default)]
pub(super) struct PolicyDeclarations {
    statements: Vec<DatabaseChange>,
    /// The databases that have a section for the policy `autogen`.
    with_autogen: Vec<String>,
}

impl PolicyDeclarations {
    pub(super) fn add_statement(&mut self, statement: &DatabaseChange) -> anyhow::Result<()> {
        check_limits(self.statements.len(), statement.database.len() + statement.policy.len())?;
        self.statements.push(statement.clone());
        Ok(())
    }

    /// Records that the next points belong to a policy.
    pub(super) fn add_section(&mut self, database: &str, policy: &str) -> anyhow::Result<()> {
        if policy == AUTOGEN && !self.has_autogen(database) {
            check_limits(self.with_autogen.len(), database.len())?;
            self.with_autogen.push(database.to_owned());
        }
        Ok(())
    }

    /// `influx_inspect` does not know the default policy, and may write a `CREATE DATABASE` for each. So the name in
    /// that statement counts only if there is no other.
    pub(super) fn default_policy(&self, database: &str) -> Option<&str> {
        let of_database = self.statements.iter().filter(|statement| statement.database == database);
        if let Some(statement) = of_database.clone().rfind(|statement| statement.is_default) {
            return Some(&statement.policy);
        }
        let creations = of_database.filter(|statement| statement.kind == ChangeKind::CreateDatabase);
        let mut names = creations.map(|statement| statement.policy.as_str()).filter(|name| !name.is_empty());
        let first = names.next()?;
        names.all(|name| name == first).then_some(first)
    }

    pub(super) fn describe(&self, database: &str, name: &str) -> SourcePolicy {
        let declares = |statement: &&DatabaseChange| {
            statement.database == database
                && (statement.policy == name || statement.policy.is_empty() && name == AUTOGEN)
        };
        let duration_ns = self.statements.iter().rev().filter(declares).find_map(|statement| statement.duration_ns);
        SourcePolicy {
            name: name.to_owned(),
            // `influx_inspect` writes 0 for every duration.
            duration_ns: duration_ns.filter(|duration_ns| *duration_ns != 0),
            is_known_default: false,
            has_separate_autogen: name != AUTOGEN && self.has_autogen(database),
        }
    }

    fn has_autogen(&self, database: &str) -> bool {
        self.with_autogen.iter().any(|known| known == database)
    }
}

fn check_limits(count: usize, name_bytes: usize) -> anyhow::Result<()> {
    ensure!(count < MAX_DECLARATIONS, "it has over {MAX_DECLARATIONS} databases and policies; select with --database");
    ensure!(name_bytes <= MAX_NAME_BYTES, "the name of a database or policy has over 255 characters; shorten it");
    Ok(())
}
