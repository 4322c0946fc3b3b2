//! Translates an [`ObjectFilter`] to SQL, for events, alarms and operations.

use sqlx::{QueryBuilder, Sqlite};

use super::filter::{ObjectFilter, TimeRange};
use super::table_mapping::{StoredObject, id_list};

impl TimeRange {
    pub(crate) fn push_condition(self, column: &str, sql: &mut QueryBuilder<Sqlite>) {
        let end_operator = if self.from_ms == self.to_ms { " <= " } else { " < " };
        for (comparison, ms) in [(" >= ", self.from_ms), (end_operator, self.to_ms)] {
            if let Some(ms) = ms {
                sql.push(" AND ").push(column).push(comparison).push_bind(ms);
            }
        }
    }
}

impl ObjectFilter {
    pub(crate) fn order_by<T: StoredObject>(&self) -> &'static str {
        match (T::is_ordered_by_time(self), T::NEWEST_FIRST != self.revert) {
            (true, false) => " ORDER BY time, id",
            (true, true) => " ORDER BY time DESC, id DESC",
            (false, false) => " ORDER BY id",
            (false, true) => " ORDER BY id DESC",
        }
    }

    /// Appends the FROM and WHERE clauses.
    pub(crate) fn push_where<T: StoredObject>(&self, tenant: &str, sql: &mut QueryBuilder<Sqlite>) {
        sql.push(" FROM ").push(T::TABLE);
        // The unary plus stops SQLite from using the index on tenant and time where it does not help. There are better
        // indexes for the rows of one device and for ordering by id.
        let by_time = T::is_ordered_by_time(self) || self.time.is_set();
        let tenant_column = if by_time && self.source.is_none() { "tenant" } else { "+tenant" };
        sql.push(" WHERE ").push(tenant_column).push(" = ").push_bind(tenant.to_owned());
        sql.push(" AND NOT EXISTS (SELECT 1 FROM gone WHERE gone.source = ").push(T::TABLE).push(".source)");
        self.push_source(sql);
        for (column, values) in [("type", &self.kinds), ("status", &self.statuses), ("severity", &self.severities)] {
            push_any_of(column, values, sql);
        }
        if let Some(resolved) = self.resolved {
            // The unary plus stops SQLite from using an index of open alarms, which would not provide the order.
            sql.push(if resolved { " AND +status = 'CLEARED'" } else { " AND +status <> 'CLEARED'" });
        }
        for (column, range) in [("time", self.time), ("created", self.created), ("updated", self.updated)] {
            range.push_condition(column, sql);
        }
        self.push_fragment(sql);
    }

    fn push_source(&self, sql: &mut QueryBuilder<Sqlite>) {
        match self.source {
            Some(source) if self.descendants.is_empty() => {
                sql.push(" AND source = ").push_bind(source.cast_signed());
            }
            Some(source) => {
                let source_ids = [&[source], &*self.descendants].concat();
                sql.push(" AND source IN (SELECT value FROM json_each(").push_bind(id_list(&source_ids)).push("))");
            }
            None => {}
        }
    }

    fn push_fragment(&self, sql: &mut QueryBuilder<Sqlite>) {
        let Some(fragment) = &self.fragment else { return };
        sql.push(" AND EXISTS (SELECT 1 FROM json_each('{' || body || '}') AS fragment");
        sql.push(" WHERE fragment.key = ").push_bind(fragment.to_string());
        if let Some(value) = &self.fragment_value {
            sql.push(" AND fragment.type = 'text' AND fragment.value = ").push_bind(value.to_string());
        }
        sql.push(")");
    }
}

/// Appends an IN condition, using one bound parameter for any number of values.
pub(crate) fn push_any_of(column: &str, values: &[Box<str>], sql: &mut QueryBuilder<Sqlite>) {
    if !values.is_empty() {
        let list = serde_json::to_string(values).expect("invariant: strings always serialize");
        sql.push(" AND ").push(column).push(" IN (SELECT value FROM json_each(").push_bind(list).push("))");
    }
}
