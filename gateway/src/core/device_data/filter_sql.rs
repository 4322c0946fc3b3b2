//! Translates an [`ObjectFilter`] to SQL.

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
        let uses_index_views = T::INDEX_VIEWS.is_some();
        match (T::is_ordered_by_time(self), T::NEWEST_FIRST != self.revert) {
            (true, false) if uses_index_views => " ORDER BY placed_time, placed",
            (true, true) if uses_index_views => " ORDER BY placed_time DESC, placed DESC",
            (true, false) => " ORDER BY time, id",
            (true, true) => " ORDER BY time DESC, id DESC",
            (false, false) => " ORDER BY id",
            (false, true) => " ORDER BY id DESC",
        }
    }

    /// Appends the FROM and WHERE clauses.
    pub(crate) fn push_where<T: StoredObject>(&self, tenant: &str, sql: &mut QueryBuilder<Sqlite>) {
        sql.push(" FROM ");
        if let Some(views) = T::INDEX_VIEWS {
            sql.push("(SELECT time AS placed_time, id AS placed FROM ");
            if self.source.is_some() {
                sql.push(views.by_source).push(" WHERE true");
                self.push_source(sql);
            } else {
                sql.push(views.by_tenant).push(" WHERE tenant = ").push_bind(tenant.to_owned());
            }
            self.time.push_condition("time", sql);
            self.push_position::<T>(sql);
            // Without a LIMIT, SQLite would leave the ordering to the outer statement, which would sort all rows of the
            // device.
            sql.push(self.order_by::<T>()).push(" LIMIT -1) CROSS JOIN ").push(T::TABLE).push(" ON id = placed");
        } else {
            sql.push(T::TABLE);
        }
        self.push_conditions::<T>(tenant, sql);
    }

    /// Appends only the WHERE clause. For a table with index views, it omits the condition on the source.
    pub(crate) fn push_conditions<T: StoredObject>(&self, tenant: &str, sql: &mut QueryBuilder<Sqlite>) {
        // The unary plus stops SQLite from using the index on tenant and time where it does not help. There are better
        // indexes for the rows of one device and for ordering by id.
        let by_time = T::is_ordered_by_time(self) || self.time.is_set();
        let tenant_column = if by_time && self.source.is_none() { "tenant" } else { "+tenant" };
        sql.push(" WHERE ").push(tenant_column).push(" = ").push_bind(tenant.to_owned());
        sql.push(" AND NOT EXISTS (SELECT 1 FROM gone WHERE gone.source = ").push(T::TABLE).push(".source)");
        if T::INDEX_VIEWS.is_none() {
            self.push_source(sql);
        }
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
        self.push_fragment::<T>(sql);
    }

    fn push_position<T: StoredObject>(&self, sql: &mut QueryBuilder<Sqlite>) {
        let Some(position) = self.after else { return };
        let follows = if T::NEWEST_FIRST == self.revert { ">" } else { "<" };
        // The first condition lets SQLite seek in the index.
        sql.push(format_args!(" AND time {follows}= ")).push_bind(position.time_ms);
        sql.push(" AND (time <> ").push_bind(position.time_ms);
        sql.push(format_args!(" OR id {follows} ")).push_bind(position.id.cast_signed()).push(")");
    }

    pub(crate) fn push_source(&self, sql: &mut QueryBuilder<Sqlite>) {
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

    pub(crate) fn push_fragment<T: StoredObject>(&self, sql: &mut QueryBuilder<Sqlite>) {
        if self.fragment.is_none() && self.series.is_none() {
            return;
        }
        sql.push(" AND EXISTS (SELECT 1 FROM json_each('{' || body || '}') AS fragment");
        if T::FRAGMENTS_HOLD_SERIES {
            // Only CASE guarantees that values other than objects never reach the JSON functions.
            sql.push(
                ", json_each(CASE fragment.type WHEN 'object' THEN fragment.value ELSE '{}' END) AS series
                 WHERE json_type(CASE series.type WHEN 'object' THEN series.value ELSE '{}' END, '$.value') \
                 IN ('integer', 'real')",
            );
        } else {
            sql.push(" WHERE true");
        }
        if let Some(fragment) = &self.fragment {
            sql.push(" AND fragment.key = ").push_bind(fragment.to_string());
        }
        if let Some(value) = &self.fragment_value {
            sql.push(" AND fragment.type = 'text' AND fragment.value = ").push_bind(value.to_string());
        }
        if let Some(series) = &self.series {
            sql.push(" AND series.key = ").push_bind(series.to_string());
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
