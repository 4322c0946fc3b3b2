#![allow(clippy::unwrap_used, reason = "tests")]
use base64::engine::general_purpose::{STANDARD as PADDED, STANDARD_NO_PAD as UNPADDED};

use super::*;
use crate::access::PasswordVersion;
use crate::access::passwords::cheap_hash;
use crate::access::roles::{Role, Roles};

const ROLES: Roles = Roles::NONE.with(Role::MeasurementAdmin);

fn row(tenant: &str, name: &str, password: &str) -> UserRow {
    UserRow {
        id: AccountId::random(),
        tenant: tenant.into(),
        name: name.into(),
        hash: cheap_hash(password),
        roles: ROLES,
        is_mqtt_only: false,
    }
}

fn authenticator() -> Authenticator {
    let rows = [row("edge", "admin", "secret"), row("t1", "ann", "a:b:c"), row("t1", "zoë", "pässword")];
    Authenticator::new(UserMap::load(rows).unwrap())
}

fn basic(credentials: impl AsRef<[u8]>) -> Vec<u8> {
    format!("Basic {}", PADDED.encode(credentials)).into_bytes()
}

/// A connection from a random address, so that no throttle applies.
fn peer() -> ClientConnection {
    ClientConnection::new(random::<16>().into())
}

async fn check(auth: &Authenticator, header: impl AsRef<[u8]>) -> AuthOutcome {
    let principal = auth.verify_basic(Some(header.as_ref()), &peer()).await?;
    Ok(Principal { password_version: PasswordVersion::default(), ..principal })
}

fn principal(tenant: &str, user: &str) -> Principal {
    let password_version = PasswordVersion::default();
    Principal { tenant: tenant.into(), user: user.into(), roles: ROLES, password_version, uses_token: false }
}

#[tokio::test]
async fn valid_credentials_return_their_principal() {
    let auth = authenticator();
    assert_eq!(check(&auth, basic("edge/admin:secret")).await, Ok(principal("edge", "admin")));
    assert_eq!(check(&auth, basic("admin:secret")).await, Ok(principal("edge", "admin")));
    assert_eq!(check(&auth, basic("t1/ann:a:b:c")).await, Ok(principal("t1", "ann")));
    assert_eq!(check(&auth, basic("t1/zoë:pässword")).await, Ok(principal("t1", "zoë")));
    assert_eq!(check(&auth, basic(b"t1/zo\xeb:p\xe4ssword")).await, Ok(principal("t1", "zoë")), "Latin-1");
}

#[tokio::test]
async fn scheme_case_spaces_and_padding_do_not_matter() {
    let auth = authenticator();
    let padded = PADDED.encode("t1/ann:a:b:c");
    let unpadded = UNPADDED.encode("edge/admin:secret");
    assert_ne!(unpadded.len() % 4, 0);
    for header in [format!("basic {padded}"), format!("BASIC   {padded} "), format!("bAsIc {unpadded}")] {
        assert!(check(&auth, &header).await.is_ok(), "{header}");
    }
}

#[tokio::test]
async fn invalid_headers_are_bad_credentials() {
    let auth = authenticator();
    assert_eq!(auth.verify_basic(None, &peer()).await, Err(AuthError::Missing));
    let mut headers = vec![
        b"".to_vec(),
        b"Basic".to_vec(),
        b"Basic ".to_vec(),
        b"Basic !!!!".to_vec(),
        b"Bearer abc".to_vec(),
        b"\xff\xfe \xff".to_vec(),
        PADDED.encode("admin:secret").into_bytes(),
    ];
    for credentials in [
        "admin",
        "admin:",
        ":secret",
        "/admin:secret",
        "edge/:secret",
        "admin:Secret",
        "admin:secret ",
        "admin: secret",
        "edge/edge/admin:secret",
        "t1/admin:secret",
        "Edge/admin:secret",
        "admin:secret\0",
        "nobody:secret",
        "ann:a:b:c",
    ] {
        headers.push(basic(credentials));
    }
    headers.push(basic(b"adm\xffin:secret"));
    headers.push(basic([b"admin:".as_slice(), &[b'x'; MAX_PASSWORD_BYTES + 1]].concat()));
    headers.push([b"Basic ".as_slice(), &[b'A'; MAX_HEADER_BYTES]].concat());
    for header in headers {
        let outcome = check(&auth, &header).await;
        assert_eq!(outcome, Err(AuthError::BadCredentials), "{}", String::from_utf8_lossy(&header));
    }
}

#[tokio::test]
async fn longest_names_and_password_fit_in_a_header() {
    let (name, password) = ("\u{1F30A}".repeat(MAX_USER_CHARS), "x".repeat(MAX_PASSWORD_BYTES));
    let auth = Authenticator::new(UserMap::load([row(&name, &name, &password)]).unwrap());
    let header = basic(format!("{name}/{name}:{password}"));
    assert!(header.len() <= MAX_HEADER_BYTES);
    assert!(check(&auth, header).await.is_ok());
}

#[tokio::test]
async fn success_and_failure_are_cached() {
    let auth = authenticator();
    for (credentials, outcome) in
        [("admin:secret", Ok(principal("edge", "admin"))), ("admin:wrong", Err(AuthError::BadCredentials))]
    {
        let count_before = auth.verification_count();
        for _ in 0..3 {
            assert_eq!(check(&auth, basic(credentials)).await, outcome);
        }
        assert_eq!(auth.verification_count(), count_before + 1);
    }
}

#[tokio::test]
async fn cache_entry_expires_a_minute_after_last_use() {
    let auth = authenticator();
    let header = basic("admin:secret");
    let before_login = Instant::now();
    check(&auth, &header).await.unwrap();
    let after_login = Instant::now();
    let lookup_at = |now| auth.0.lookup_or_start(&header, now).unwrap();
    assert!(matches!(lookup_at(before_login + CACHE_TTL - Duration::from_millis(1)), CacheLookup::Cached(Ok(_))));
    // The previous lookup renewed the entry.
    assert!(matches!(lookup_at(after_login + CACHE_TTL), CacheLookup::Cached(Ok(_))));
    assert!(matches!(lookup_at(after_login + 3 * CACHE_TTL), CacheLookup::InFlight(_)));
}

#[tokio::test]
async fn argon2_runs_for_unknown_users_but_not_malformed_headers() {
    let auth = authenticator();
    check(&auth, b"Basic !!!!").await.unwrap_err();
    check(&auth, basic("no colon")).await.unwrap_err();
    assert_eq!(auth.verification_count(), 0);
    check(&auth, basic("nobody:secret")).await.unwrap_err();
    assert_eq!(auth.verification_count(), 1);
}

#[tokio::test]
async fn guessing_does_not_evict_a_good_login() {
    let auth = authenticator();
    let mut state = auth.0.state();
    let now = Instant::now();
    state.complete(0, 1, &Ok(principal("edge", "admin")), now);
    for guess in 2..20_000 {
        state.complete(0, guess, &Err(AuthError::BadCredentials), now);
    }
    assert_eq!(state.refused.0.len(), CACHE_CAPACITY.get());
    assert!(matches!(state.cached_outcome(&1, now), Some(Ok(_))));
}

#[test]
fn cache_evicts_the_least_recently_used() {
    let mut cache = OutcomeCache::new();
    let now = Instant::now();
    let id = |i: usize| i as Fingerprint;
    for i in 0..CACHE_CAPACITY.get() {
        cache.insert(id(i), Err(AuthError::BadCredentials), now);
    }
    assert!(cache.get(&id(0), now).is_some());
    cache.insert(id(99_999), Err(AuthError::BadCredentials), now);
    assert_eq!(cache.0.len(), CACHE_CAPACITY.get());
    assert!(cache.get(&id(0), now).is_some());
    assert!(cache.get(&id(1), now).is_none());
}

#[tokio::test]
async fn concurrent_requests_share_one_verification() {
    let auth = authenticator();
    let header = basic("admin:secret");
    let outcomes = futures_util::future::join_all((0..256).map(|_| check(&auth, &header))).await;
    assert!(outcomes.iter().all(Result::is_ok));
    assert_eq!(auth.verification_count(), 1);
}

#[tokio::test]
async fn verification_outlives_its_request() {
    let auth = authenticator();
    let header = basic("admin:secret");
    let argon2_permit = auth.0.argon2_permit.acquire().await.unwrap();
    let mut first = Box::pin(check(&auth, &header));
    assert!(futures_util::poll!(&mut first).is_pending());
    let mut second = Box::pin(check(&auth, &header));
    assert!(futures_util::poll!(&mut second).is_pending());
    drop(first);
    drop(argon2_permit);
    assert!(second.await.is_ok());
    assert_eq!(auth.verification_count(), 1);
}

#[tokio::test]
async fn queue_is_bounded_and_cached_logins_bypass_it() {
    let auth = authenticator();
    check(&auth, basic("admin:secret")).await.unwrap();
    let argon2_permit = auth.0.argon2_permit.acquire().await.unwrap();
    let headers: Vec<_> = (0..=MAX_QUEUED_VERIFICATIONS).map(|i| basic(format!("admin:guess{i}"))).collect();
    // Unconstrained, or tokio's cooperative budget would run out before the last requests have their permits.
    let mut pending: Vec<_> =
        headers.iter().map(|header| Box::pin(tokio::task::unconstrained(check(&auth, header)))).collect();
    for request in &mut pending {
        assert!(futures_util::poll!(request).is_pending());
    }
    assert_eq!(check(&auth, basic("admin:more")).await, Err(AuthError::Busy));
    assert!(check(&auth, basic("admin:secret")).await.is_ok());
    drop(argon2_permit);
    for request in pending {
        assert_eq!(request.await, Err(AuthError::BadCredentials));
    }
    assert_eq!(check(&auth, basic("admin:more")).await, Err(AuthError::BadCredentials), "Busy is not cached");
    assert!(auth.0.state().in_flight.is_empty());
}

#[tokio::test]
async fn changed_user_is_verified_again() {
    let auth = authenticator();
    check(&auth, basic("admin:secret")).await.unwrap();
    check(&auth, basic("admin:fresh")).await.unwrap_err();
    auth.put_user(row("edge", "admin", "fresh")).unwrap();
    assert_eq!(check(&auth, basic("admin:secret")).await, Err(AuthError::BadCredentials));
    assert!(check(&auth, basic("admin:fresh")).await.is_ok());
    assert!(auth.remove_user(&"edge".into(), "admin"));
    assert_eq!(check(&auth, basic("admin:fresh")).await, Err(AuthError::BadCredentials));
}

#[tokio::test]
async fn changing_one_user_keeps_others_cached() {
    let auth = authenticator();
    check(&auth, basic("t1/ann:a:b:c")).await.unwrap();
    check(&auth, basic("admin:secret")).await.unwrap();
    auth.put_user(row("edge", "admin", "fresh")).unwrap();
    auth.put_user(row("edge", "ann", "x")).unwrap();
    auth.remove_user(&"t1".into(), "zoë");
    check(&auth, basic("t1/ann:a:b:c")).await.unwrap();
    assert_eq!(auth.verification_count(), 2);
    auth.remove_tenant(&"t1".into());
    assert!(!auth.has_tenant(&"t1".into()) && auth.has_tenant(&"edge".into()));
    assert_eq!(check(&auth, basic("t1/ann:a:b:c")).await, Err(AuthError::BadCredentials));
}

#[tokio::test]
async fn password_hashing_shares_the_login_queue() {
    let auth = authenticator();
    let argon2_permit = auth.0.argon2_permit.acquire().await.unwrap();
    let mut pending: Vec<_> =
        (0..=MAX_QUEUED_VERIFICATIONS).map(|_| Box::pin(auth.hash_new_password("correct horse".into()))).collect();
    for hash in &mut pending {
        assert!(futures_util::poll!(hash).is_pending());
    }
    assert_eq!(auth.hash_new_password("correct horse".into()).await, Err(AuthError::Busy));
    assert_eq!(check(&auth, basic("admin:secret")).await, Err(AuthError::Busy));
    pending.truncate(1);
    drop(argon2_permit);
    assert!(pending.remove(0).await.unwrap().starts_with("$argon2id$"));
    assert_eq!(auth.hash_new_password("short".into()).await, Err(AuthError::InvalidPasswordLength));
}

#[tokio::test]
async fn outcome_from_before_a_change_is_not_cached() {
    let auth = authenticator();
    let header = basic("admin:secret");
    let argon2_permit = auth.0.argon2_permit.acquire().await.unwrap();
    let mut before = Box::pin(check(&auth, &header));
    assert!(futures_util::poll!(&mut before).is_pending());
    auth.remove_user(&"edge".into(), "admin");
    let mut after = Box::pin(check(&auth, &header));
    assert!(futures_util::poll!(&mut after).is_pending());
    drop(argon2_permit);
    assert!(before.await.is_ok(), "the verification started while the user existed");
    assert_eq!(after.await, Err(AuthError::BadCredentials));
    assert_eq!(check(&auth, &header).await, Err(AuthError::BadCredentials));
}

#[tokio::test]
async fn damaged_row_changes_nothing() {
    let auth = authenticator();
    check(&auth, basic("admin:secret")).await.unwrap();
    let damaged = UserRow { hash: "plain".into(), ..row("edge", "admin", "x") };
    assert!(auth.put_user(damaged).is_err());
    assert!(check(&auth, basic("admin:secret")).await.is_ok());
    assert_eq!(auth.verification_count(), 1);
}

#[tokio::test]
async fn cache_confirms_no_guess_while_throttled() {
    let auth = authenticator();
    let from_one_address = || ClientConnection::new([192, 0, 2, 1].into());
    let (correct_header, other_user) = (basic("admin:secret"), basic("t1/ann:a:b:c"));
    let established = from_one_address();
    auth.verify_basic(Some(&correct_header), &established).await.unwrap();
    check(&auth, &other_user).await.unwrap();

    let argon2_permit = auth.0.argon2_permit.acquire().await.unwrap();
    let guesser = from_one_address();
    let guesses: Vec<_> = (0..2 * MAX_QUEUED_VERIFICATIONS).map(|i| basic(format!("admin:guess{i}"))).collect();
    let mut pending: Vec<_> = guesses.iter().map(|guess| Box::pin(auth.verify_basic(Some(guess), &guesser))).collect();
    for guess in &mut pending {
        assert!(futures_util::poll!(guess).is_pending());
    }
    assert_eq!(
        auth.0.queue_permits.available_permits(),
        MAX_QUEUED_VERIFICATIONS,
        "one address takes one position in the argon2 queue"
    );

    let new_connection = from_one_address();
    let mut queued = Box::pin(auth.verify_basic(Some(&correct_header), &new_connection));
    assert!(futures_util::poll!(&mut queued).is_pending());
    for (header, peer) in [(&correct_header, established), (&correct_header, peer()), (&other_user, from_one_address())]
    {
        let login = futures_util::poll!(Box::pin(auth.verify_basic(Some(header), &peer)));
        assert!(matches!(login, std::task::Poll::Ready(Ok(_))));
    }
    drop((pending, argon2_permit));
    assert!(queued.await.is_ok());
}
