//! Questions to a driver, such as a test read.
//!
//! A query waits for the next attempt to connect, so that one right after a change of the input succeeds.

use std::time::Duration;

use hyper::StatusCode;
use parking_lot::Mutex;
use tidegate_core::error::ApiError;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

const MAX_OPEN_QUERIES: usize = 8;
const MAX_REQUEST_BYTES: usize = 16 << 10;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

type Answer = Result<String, ApiError>;

struct OpenQuery {
    id: u32,
    request: String,
    /// Whether the driver has it.
    is_started: bool,
    reply: oneshot::Sender<Answer>,
}

#[derive(Default)]
struct QueryList {
    open: Vec<OpenQuery>,
    last_id: u32,
}

#[derive(Default)]
pub(crate) struct DriverQueries {
    list: Mutex<QueryList>,
    wakeup: Notify,
}

impl DriverQueries {
    pub(super) async fn ask(&self, request: String) -> Answer {
        let answer = self.add(request)?;
        let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, answer).await else {
            return Err(unanswered(&format!("it timed out after {} seconds", ANSWER_TIMEOUT.as_secs())));
        };
        answer
    }

    fn add(&self, request: String) -> Result<oneshot::Receiver<Answer>, ApiError> {
        if request.len() > MAX_REQUEST_BYTES {
            return Err(ApiError::unprocessable(format!("A query can have at most {MAX_REQUEST_BYTES} bytes.")));
        }
        let list = &mut *self.list.lock();
        list.open.retain(|query| !query.reply.is_closed());
        if list.open.len() >= MAX_OPEN_QUERIES {
            let message = format!("The driver already has {MAX_OPEN_QUERIES} queries. Wait for their answers.");
            return Err(Problem::new(ProblemKind::TooManyRequests, message).into());
        }
        let (reply, answer) = oneshot::channel();
        list.last_id = list.last_id.wrapping_add(1);
        list.open.push(OpenQuery { id: list.last_id, request, is_started: false, reply });
        self.wakeup.notify_one();
        Ok(answer)
    }

    /// The id and request of the oldest query that the driver has not seen.
    pub(crate) fn take_new(&self) -> Option<(u32, String)> {
        let mut list = self.list.lock();
        list.open.retain(|query| !query.reply.is_closed());
        let query = list.open.iter_mut().find(|query| !query.is_started)?;
        query.is_started = true;
        Some((query.id, query.request.clone()))
    }

    /// Has the driver's next connection start all queries again.
    pub(crate) fn repeat_started(&self) {
        for query in &mut self.list.lock().open {
            query.is_started = false;
        }
    }

    /// Resolves once there is a query that the driver has not seen.
    pub(crate) async fn wait_for_new(&self) {
        while self.list.lock().open.iter().all(|query| query.is_started) {
            self.wakeup.notified().await;
        }
    }

    pub(crate) fn answer(&self, id: u32, response: Result<String, String>) {
        if let Some(query) = self.list.lock().open.extract_if(.., |query| query.id == id).next() {
            let _ = query.reply.send(response.map_err(ApiError::unprocessable));
        }
    }

    pub(crate) fn fail_all(&self, reason: &str) {
        for query in self.list.lock().open.drain(..) {
            let _ = query.reply.send(Err(unanswered(reason)));
        }
    }

    /// Fails the queries that the driver has seen. The others are left to its successor.
    pub(crate) fn fail_started(&self, reason: &str) {
        for query in self.list.lock().open.extract_if(.., |query| query.is_started) {
            let _ = query.reply.send(Err(unanswered(reason)));
        }
    }
}

fn unanswered(reason: &str) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "input/Conflict", format!("The query has no answer: {reason}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn queries_are_limited_and_abandoned_ones_free_their_slots() {
        let queries = DriverQueries::default();
        let refusal = |request| queries.add(request).err().unwrap().to_string();
        assert!(refusal("x".repeat(MAX_REQUEST_BYTES + 1)).contains("at most 16384 bytes"));
        let open: Vec<_> = (0..MAX_OPEN_QUERIES).map(|_| queries.add("old".into()).ok()).collect();
        assert!(refusal("{}".into()).contains("already has 8"));
        drop(open);
        let mut answer = queries.add("new".into()).unwrap();
        let (id, request) = queries.take_new().unwrap();
        assert_eq!(queries.take_new(), None);
        queries.answer(id - 1, Ok("late".into()));
        queries.answer(id, Ok(request));
        assert_eq!(answer.try_recv().unwrap().unwrap(), "new");
    }
}
