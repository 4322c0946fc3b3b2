//! Ends a streamed response when its user loses a right.
//!
//! A replay, an export or a backup reads as slowly as its client, and so can outlive the login that the router has
//! checked. The router does not know which roles the handler has asked for, so the loss of any role ends the response.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::Frame;

use crate::access::{Authenticator, Principal};

/// Marks a streamed response whose handler checks the user's current rights before each part.
#[derive(Clone, Copy)]
pub struct ChecksOwnAccess;

/// Ties a streamed response to the rights of `user`. A response that is already complete stays as it is.
pub(super) fn tie_to_user(response: Response, auth: &Authenticator, user: Principal) -> Response {
    let is_complete = response.body().size_hint().exact().is_some();
    if is_complete || user.is_internal() || response.extensions().get::<ChecksOwnAccess>().is_some() {
        return response;
    }
    response.map(|body| Body::new(RevocableBody { body, auth: auth.clone(), user }))
}

struct RevocableBody {
    body: Body,
    auth: Authenticator,
    /// The user at the time of the request.
    user: Principal,
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self { body, auth, user } = self.get_mut();
        let frame = ready!(Pin::new(body).poll_frame(context));
        let has_rights = || auth.refresh(user).is_some_and(|now| user.roles.iter().all(|role| now.allows(role)));
        if frame.is_some() && !has_rights() {
            // An error breaks the connection, so that the client cannot take the response for complete.
            return Poll::Ready(Some(Err(axum::Error::new(io::Error::from(io::ErrorKind::PermissionDenied)))));
        }
        Poll::Ready(frame)
    }
}
