//! The limits on the names, the number and the size of tables.

use tidegate_base::config::Profile;
use tidegate_base::json::InvalidInput;

pub(super) const MIB: usize = 1 << 20;
pub(super) const MAX_TABLES_PER_TENANT: usize = 100;
const MAX_NAME_CHARS: usize = 64;

/// Limits on the size of tables. The size of a table is that of its file or its size in memory, whichever is larger.
#[derive(Clone, Copy, Debug)]
pub struct TableLimits {
    /// For one table.
    pub table_bytes: usize,
    /// For the tables of one tenant.
    pub tenant_bytes: usize,
    /// For the tables of all tenants.
    pub total_bytes: usize,
}

/// What the limits apply to.
#[derive(Clone, Copy, Default)]
pub(super) struct TableUsage {
    pub(super) tenant_tables: usize,
    pub(super) tenant_bytes: usize,
    pub(super) total_bytes: usize,
}

impl TableLimits {
    /// The limits of a memory profile.
    #[must_use]
    pub fn for_profile(profile: Profile) -> Self {
        match profile {
            Profile::Standard => Self { table_bytes: 32 * MIB, tenant_bytes: 48 * MIB, total_bytes: 128 * MIB },
            Profile::Small => Self { table_bytes: 16 * MIB, tenant_bytes: 24 * MIB, total_bytes: 32 * MIB },
        }
    }

    /// Names the limit that a change exceeds. A gateway whose profile was lowered can be over a limit already, so a
    /// change that adds nothing is always allowed.
    pub(super) fn check(self, before: TableUsage, after: TableUsage) -> Result<(), String> {
        let grows = after.tenant_bytes > before.tenant_bytes;
        let limit = if after.tenant_tables > MAX_TABLES_PER_TENANT.max(before.tenant_tables) {
            format!("a tenant may have at most {MAX_TABLES_PER_TENANT} tables")
        } else if grows && after.tenant_bytes > self.tenant_bytes {
            format!("the tables of a tenant may have at most {} MiB together", self.tenant_bytes / MIB)
        } else if grows && after.total_bytes > self.total_bytes {
            format!("the tables of all tenants may have at most {} MiB together", self.total_bytes / MIB)
        } else {
            return Ok(());
        };
        Err(format!("{limit}; remove one with `tidegate table delete`"))
    }
}

/// Checks the name of a table, which is also the name of its file in an export.
///
/// # Errors
/// Says which names are allowed.
pub fn check_name(name: &str) -> Result<(), InvalidInput> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    let starts_with_letter = name.starts_with(|first: char| first.is_ascii_lowercase());
    if starts_with_letter && name.len() <= MAX_NAME_CHARS && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let reason = format!(
        "must have 1 to {MAX_NAME_CHARS} lowercase letters, digits, hyphens and underscores, and start with a letter"
    );
    Err(InvalidInput::new("name", reason))
}
