//! The grammar of the statements that create a database or change its retention policy.

use super::lexer::{self, Token};
use super::parser::Parser;
use crate::policy::{ChangeKind, DatabaseChange};
use crate::storage::Result;

impl Parser<'_> {
    /// Reads what follows `CREATE DATABASE`.
    pub(super) fn create_database(&mut self) -> Result<DatabaseChange> {
        let mut change = DatabaseChange::create(self.identifier()?);
        if self.accept("WITH") {
            self.policy_options(&mut change)?;
        }
        Ok(change)
    }

    /// Reads what follows `RETENTION POLICY`.
    pub(super) fn change_policy(&mut self, kind: ChangeKind) -> Result<DatabaseChange> {
        // Before version 1.0, the first policy of a database was called `default`.
        let is_called_default = kind == ChangeKind::AlterPolicy && self.accept("DEFAULT");
        let policy = if is_called_default { "default".to_owned() } else { self.identifier()? };
        self.expect("ON")?;
        let mut change = DatabaseChange { kind, policy, ..DatabaseChange::create(self.identifier()?) };
        if kind != ChangeKind::DropPolicy {
            self.policy_options(&mut change)?;
        }
        Ok(change)
    }

    /// There are neither replicas nor shards, so their options have no effect.
    fn policy_options(&mut self, change: &mut DatabaseChange) -> Result<()> {
        let creates_database = change.kind == ChangeKind::CreateDatabase;
        loop {
            if self.accept("DURATION") {
                change.duration_ns = Some(self.duration()?);
            } else if self.is_at("REPLICATION") {
                self.count_after("REPLICATION")?;
            } else if self.accept("SHARD") {
                self.expect("DURATION")?;
                self.duration()?;
            } else if creates_database && self.accept("NAME") {
                change.policy = self.identifier()?;
            } else if !creates_database && self.accept("DEFAULT") {
                change.is_default = true;
            } else {
                return Ok(());
            }
        }
    }

    fn duration(&mut self) -> Result<i64> {
        if self.accept("INF") {
            return Ok(0);
        }
        let duration = lexer::duration(self.token_text()).filter(|_| self.token == Token::Duration);
        let duration = duration.ok_or_else(|| self.unexpected("duration"))?;
        self.advance();
        Ok(duration)
    }
}
