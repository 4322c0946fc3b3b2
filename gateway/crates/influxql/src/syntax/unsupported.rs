//! The errors for statements that are not supported. Each names Tidegate's way to do the job.

use crate::storage::QueryError;

/// The error for a query in Flux.
pub const FLUX_REFUSAL: &str =
    "Flux is not supported; send InfluxQL to /query, and choose InfluxQL or version 1 in the client's settings";

/// `words` are the keywords that start the statement. The rest stays out of the error, as it may include a password.
pub(super) fn refusal(words: &[&str]) -> QueryError {
    QueryError(format!("{} is not supported; {}", words.join(" "), alternative(words)))
}

fn alternative(words: &[&str]) -> &'static str {
    match words {
        ["EXPLAIN", ..] => "there is no query plan to show, so send the SELECT itself",
        [_, "CONTINUOUS", ..] | ["SELECT", "INTO"] => {
            "the raw points are kept, so use GROUP BY time() when you read them. To save computed values, create a \
             rule with a `store` action (`tidegate rule`)"
        }
        [_, "SUBSCRIPTION" | "SUBSCRIPTIONS", ..] => {
            "outputs forward data: see `tidegate output list` and `tidegate output create --format influx`"
        }
        ["GRANT" | "REVOKE", ..] | [_, "USER" | "USERS" | "GRANTS" | "PASSWORD", ..] => {
            "manage users with `tidegate user`. ROLE_TIDEGATE_POINT_WRITE writes to all databases of a tenant, and \
             ROLE_MEASUREMENT_READ reads them"
        }
        ["DELETE", ..] => "each series is a device, so delete its points with `tidegate device delete-readings`",
        ["DROP", "SERIES" | "MEASUREMENT", ..] => {
            "each series is a device, which `tidegate device delete` deletes with its points"
        }
        ["DROP", "DATABASE", ..] => {
            "each series is a device, which `tidegate device delete` deletes with its points. The empty database stays"
        }
        [_, "SHARD" | "SHARDS", ..] => {
            "there are no shards; `tidegate retention` shows the size of the history, and sets how long it is kept"
        }
        [.., "CARDINALITY"] => {
            "count the rows of SHOW SERIES, SHOW MEASUREMENTS, SHOW FIELD KEYS, SHOW TAG KEYS or SHOW TAG VALUES"
        }
        ["SHOW", "STATS" | "DIAGNOSTICS", ..] => "use `tidegate status`, or the gateway's /metrics",
        ["KILL", ..] | ["SHOW", "QUERIES", ..] => {
            "a query ends when its client disconnects, or after the setting influx.query_seconds"
        }
        _ => "the supported statements are SELECT, SHOW, CREATE DATABASE, and CREATE, ALTER and DROP RETENTION POLICY",
    }
}
