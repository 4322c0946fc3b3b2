//! Lasting sessions, for "Keep me logged in". A session's secret stands in for the password when a client starts a
//! login, and nowhere else. All other requests use that login's tokens, with their restrictions.
//!
//! The console keeps the secret in local storage and not in a cookie. A browser would send a cookie with requests from
//! other sites, and to every other server on the same host, because cookies ignore the port.
//!
//! The table `login_session` is the only state, and has a hash of the secret as its id. Triggers delete the rows of a
//! user who is removed or has a new password, and opening a restored database deletes all rows. Using a session needs
//! no successful write, so that people can still switch equipment while the disk fails.

mod limits;

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::message::Tenant;
use tidegate_server::access::{AuthError, IssuedToken, Principal, SessionLogin};
use tidegate_server::http::problem::Problem;
use tidegate_store::{Statement, Value};

pub(crate) use self::limits::LoginSession;
use tidegate_feature::Gateway;

use self::limits::session_to_evict;

const CLEANUP_INTERVAL: Duration = Duration::from_secs(3_600);

/// Starts a session for a user who has just given the password. Returns it with its secret.
pub(crate) async fn create(app: &Gateway, user: &Principal, name: String) -> Result<(LoginSession, String), Problem> {
    let _guard = app.account_locks.lock(user.tenant.clone()).await;
    // The password may have changed while the request was arriving.
    app.auth.refresh(user).ok_or(AuthError::BadCredentials)?;
    let (id, secret) = app.login_tokens.new_session();
    let now_ms = app.clock.now_ms();
    let session = LoginSession {
        id,
        tenant: user.tenant.clone(),
        user: user.user.to_string(),
        name,
        created_ms: now_ms,
        used_ms: now_ms,
    };
    let existing = load_tenant(app, &user.tenant).await?;
    let evicted = session_to_evict(&existing, &user.user);
    let mut statements = vec![insert_statement(&session)];
    statements.extend(evicted.map(delete_statement));
    app.writer.commit_rows(statements).await?;
    if let Some(evicted) = evicted {
        end_logins(app, evicted);
    }
    Ok((session, secret))
}

/// Starts a login of the session with this id. Returns `None` if the session has ended.
pub(crate) async fn log_in(app: &Gateway, id: &str) -> Result<Option<(Principal, IssuedToken)>, Problem> {
    let Some(session) = find(app, id).await? else { return Ok(None) };
    let Some(user) = app.auth.principal(&session.tenant, &session.user) else { return Ok(None) };
    let Some(login) = SessionLogin::new(&app.auth, user.clone()) else { return Ok(None) };
    let now_ms = app.clock.now_ms();
    let token = app.login_tokens.log_in(&login, Some(session.id.clone()), now_ms);
    // If the session has ended or the password has changed since the first read, that did not revoke this token.
    if find(app, id).await?.is_none() {
        end_logins(app, &session);
        return Ok(None);
    }
    if session.is_use_due(&app.clock) {
        let sql = "UPDATE login_session SET used = ? WHERE id = ?";
        let statement = Statement { sql, values: vec![Value::Int(now_ms), Value::Text(session.id)] };
        if let Err(error) = app.writer.commit_bookkeeping(vec![statement]).await {
            tracing::debug!(%error, "cannot record the use of a session; its next login tries again");
        }
    }
    Ok(Some((user, token)))
}

/// Ends a session and its logins.
pub(crate) async fn end(app: &Gateway, session: &LoginSession) -> Result<(), Problem> {
    let deleted = app.writer.delete_rows(vec![delete_statement(session)]).await;
    end_logins(app, session);
    Ok(deleted?)
}

fn end_logins(app: &Gateway, session: &LoginSession) {
    app.login_tokens.log_out_session(&session.tenant, &session.user, &session.id);
}

/// The session with this id, unless it has expired.
pub(crate) async fn find(app: &Gateway, id: &str) -> sqlx::Result<Option<LoginSession>> {
    let sql = "SELECT id, tenant, user, name, created, used FROM login_session WHERE id = ?";
    let row = sqlx::query_as(sql).bind(id).fetch_optional(&app.store).await?;
    Ok(row.map(from_row).filter(|session| session.remaining_ms(&app.clock) > 0))
}

/// The sessions of a tenant by user, newest first, including expired ones that are not deleted yet.
pub(crate) async fn load_tenant(app: &Gateway, tenant: &Tenant) -> sqlx::Result<Vec<LoginSession>> {
    let sql = "SELECT id, tenant, user, name, created, used FROM login_session WHERE tenant = ?
               ORDER BY user, created DESC";
    let rows = sqlx::query_as(sql).bind(tenant.as_str()).fetch_all(&app.store).await?;
    Ok(rows.into_iter().map(from_row).collect())
}

fn from_row(row: (String, String, String, String, i64, i64)) -> LoginSession {
    let (id, tenant, user, name, created_ms, used_ms) = row;
    LoginSession { id, tenant: tenant.as_str().into(), user, name, created_ms, used_ms }
}

fn insert_statement(session: &LoginSession) -> Statement {
    let text = |text: &str| Value::Text(text.to_owned());
    let values = vec![
        text(&session.id),
        text(session.tenant.as_str()),
        text(&session.user),
        text(&session.name),
        Value::Int(session.created_ms),
        Value::Int(session.used_ms),
    ];
    Statement {
        sql: "INSERT INTO login_session(id, tenant, user, name, created, used) VALUES (?, ?, ?, ?, ?, ?)",
        values,
    }
}

fn delete_statement(session: &LoginSession) -> Statement {
    Statement { sql: "DELETE FROM login_session WHERE id = ?", values: vec![Value::Text(session.id.clone())] }
}

/// Runs [`clean_up`] at the start and then every hour, until the gateway stops.
pub(crate) async fn run_cleanup(app: Arc<Gateway>) {
    loop {
        if let Err(problem) = clean_up(&app).await {
            tracing::debug!(error = %problem.message, "cannot delete expired sessions; will retry");
        }
        if app.stopping.run_until_cancelled(tokio::time::sleep(CLEANUP_INTERVAL)).await.is_none() {
            return;
        }
    }
}

/// Deletes expired sessions, and moves times that lie in the future to the present. Otherwise a session from while the
/// clock was years ahead would last for those years. Writes nothing if there is nothing to do.
async fn clean_up(app: &Gateway) -> Result<(), Problem> {
    let tenants: Vec<String> =
        sqlx::query_scalar("SELECT DISTINCT tenant FROM login_session").fetch_all(&app.store).await?;
    for tenant in tenants {
        for session in load_tenant(app, &tenant.as_str().into()).await? {
            let now_ms = app.clock.now_ms();
            if session.remaining_ms(&app.clock) <= 0 {
                end(app, &session).await?;
            } else if session.created_ms.max(session.used_ms) > now_ms {
                let sql = "UPDATE login_session SET created = min(created, ?), used = min(used, ?) WHERE id = ?";
                let values = vec![Value::Int(now_ms), Value::Int(now_ms), Value::Text(session.id)];
                app.writer.commit_bookkeeping(vec![Statement { sql, values }]).await?;
            }
        }
    }
    Ok(())
}
