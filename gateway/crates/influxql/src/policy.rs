//! Retention policies, and the statements that create a database or name its policy.
//!
//! In InfluxDB, each policy of a database has its own points and its own duration. Here a database has one set of
//! points, which is kept as long as all other history. So it has one policy, and only the name matters.
//!
//! Averages from a second policy would mix with the raw points, so a statement that creates one is refused. Only
//! `ALTER RETENTION POLICY … DEFAULT` gives the policy a further name. InfluxDB refuses that statement for an unknown
//! name, so it can only be a request for an alias. The earlier names stay valid, because clients may still use them.

use crate::quoting::quote;

/// The name of a policy that nobody has named.
pub const AUTOGEN: &str = "autogen";
const MAX_NAMES: usize = 8;
const MAX_NAME_CHARS: usize = 255;
const SECOND_NS: u64 = 1_000_000_000;
const DAY_NS: u64 = 86_400 * SECOND_NS;

/// The names of a database's policy. There is at least one, and the first is shown as the default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyNames(Vec<String>);

impl Default for PolicyNames {
    fn default() -> Self {
        Self(vec![AUTOGEN.to_owned()])
    }
}

impl PolicyNames {
    /// Without any name, the policy is called [`AUTOGEN`].
    #[must_use]
    pub fn new(names: Vec<String>) -> Self {
        if names.is_empty() { Self::default() } else { Self(names) }
    }

    /// All names, starting with the default one.
    #[must_use]
    pub fn as_slice(&self) -> &[String] {
        &self.0
    }

    /// Whether the policy has this name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|own| own == name)
    }

    /// Checks the policy that a write or a query names. An empty name means the default.
    pub fn check(&self, database: &str, name: &str) -> Result<(), String> {
        if !name.is_empty() && !self.contains(name) {
            // Clients recognize the error by its start.
            return Err(format!(
                "retention policy not found: {name:.MAX_NAME_CHARS$}; {}",
                self.advice(database, name)
            ));
        }
        Ok(())
    }

    fn advice(&self, database: &str, name: &str) -> String {
        let [database, own, name] = [database, &self.0[0], name].map(quote_excerpt);
        format!(
            "{database} has only the policy {own}. Keep other points in another database. If {name} means the same \
             points, send ALTER RETENTION POLICY {name} ON {database} DEFAULT"
        )
    }

    /// Warns that several names are aliases of one policy.
    pub(crate) fn warning(&self) -> Option<String> {
        (self.0.len() > 1).then(|| {
            let names = Vec::from_iter(self.0.iter().map(|name| quote_excerpt(name))).join(", ");
            format!("{names} are names of one retention policy, and have the same points")
        })
    }

    fn without(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|own| *own != name).cloned().collect()
    }
}

/// A statement that creates a database, or changes its policy.
#[derive(Clone, Debug)]
pub struct DatabaseChange {
    /// Which statement it is.
    pub kind: ChangeKind,
    /// The database's name.
    pub database: String,
    /// The policy's name. It is empty if `CREATE DATABASE` has none.
    pub policy: String,
    /// The `DURATION`, where 0 means forever.
    pub duration_ns: Option<i64>,
    /// Whether the statement has `DEFAULT`.
    pub is_default: bool,
}

/// The statement of a [`DatabaseChange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// `CREATE DATABASE`.
    CreateDatabase,
    /// `CREATE RETENTION POLICY`.
    CreatePolicy,
    /// `ALTER RETENTION POLICY`.
    AlterPolicy,
    /// `DROP RETENTION POLICY`.
    DropPolicy,
}

impl DatabaseChange {
    /// A plain `CREATE DATABASE`.
    #[must_use]
    pub fn create(database: String) -> Self {
        Self { kind: ChangeKind::CreateDatabase, database, policy: String::new(), duration_ns: None, is_default: false }
    }

    /// Returns the names after this statement, or `None` if it changes nothing. `current` is `None` if the database
    /// does not exist.
    pub fn apply(&self, current: Option<&PolicyNames>, has_points: bool) -> Result<Option<PolicyNames>, String> {
        let Self { kind, database, policy, is_default, .. } = self;
        let Some(current) = current else {
            return match kind {
                ChangeKind::CreateDatabase if policy.is_empty() => Ok(Some(PolicyNames::default())),
                ChangeKind::CreateDatabase => self.prepend_policy_name(Vec::new()).map(Some),
                ChangeKind::DropPolicy => Ok(None),
                ChangeKind::CreatePolicy | ChangeKind::AlterPolicy => Err(format!("database not found: {database}")),
            };
        };
        let is_unused = !has_points && *current == PolicyNames::default();
        let names = match kind {
            ChangeKind::CreateDatabase if policy.is_empty() => return Ok(None),
            ChangeKind::CreateDatabase | ChangeKind::CreatePolicy if current.contains(policy) => return Ok(None),
            ChangeKind::CreatePolicy if is_unused && *is_default => self.prepend_policy_name(Vec::new())?,
            ChangeKind::CreateDatabase | ChangeKind::CreatePolicy => {
                let advice = current.advice(database, policy);
                return Err(format!("a second retention policy is not supported; {advice}"));
            }
            ChangeKind::AlterPolicy if *is_default => self.prepend_policy_name(current.without(policy))?,
            ChangeKind::AlterPolicy => return current.check(database, policy).map(|()| None),
            ChangeKind::DropPolicy if has_points && current.0 == [policy.as_str()] => {
                let advice = "each series is a device, which `tidegate device delete` deletes with its points";
                return Err(format!("dropping a database's only retention policy is not supported; {advice}"));
            }
            ChangeKind::DropPolicy => PolicyNames::new(current.without(policy)),
        };
        Ok((names != *current).then_some(names))
    }

    fn prepend_policy_name(&self, mut others: Vec<String>) -> Result<PolicyNames, String> {
        // A slash would make the bucket `database/policy` ambiguous.
        if !(1..=MAX_NAME_CHARS).contains(&self.policy.chars().count()) || self.policy.contains(['/', '\0']) {
            return Err(format!(
                "invalid retention policy: a name has 1 to {MAX_NAME_CHARS} characters, and no slash or U+0000"
            ));
        }
        if others.len() >= MAX_NAMES {
            return Err(format!(
                "a retention policy can have {MAX_NAMES} names; remove one with DROP RETENTION POLICY"
            ));
        }
        others.insert(0, self.policy.clone());
        Ok(PolicyNames(others))
    }
}

fn quote_excerpt(name: &str) -> String {
    quote(&format!("{name:.MAX_NAME_CHARS$}"), '"')
}

/// Says that a policy's duration has no effect, unless the gateway keeps its history just that long.
#[must_use]
pub fn duration_warning(duration_ns: i64, retention_days: u64) -> Option<String> {
    let duration_ns = duration_ns.unsigned_abs();
    if duration_ns == retention_days.saturating_mul(DAY_NS) {
        return None;
    }
    let duration = match duration_ns {
        0 => "INF".to_owned(),
        _ if duration_ns.is_multiple_of(DAY_NS) => format!("{}d", duration_ns / DAY_NS),
        _ => format_duration(duration_ns / SECOND_NS),
    };
    Some(format!(
        "the duration {duration} is not enforced: Tidegate keeps the history of all databases for {retention_days} \
         days; change that with `tidegate retention update DAYS`"
    ))
}

/// In the form of `SHOW RETENTION POLICIES`.
pub(crate) fn format_duration(seconds: u64) -> String {
    format!("{}h{}m{}s", seconds / 3600, seconds / 60 % 60, seconds % 60)
}
