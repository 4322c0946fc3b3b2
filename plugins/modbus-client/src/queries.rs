//! Answers queries, such as test reads, in their order. A query can only read.

use std::collections::VecDeque;

use crate::profile::{Profile, QueryStep};
use crate::request::{ReadResult, Request};
use crate::wit::{Answer, Query, Step};

const MAX_QUERIES: usize = 8;

#[derive(Debug, Default)]
pub(crate) struct Queries {
    waiting: VecDeque<Query>,
    /// The reads of the first query.
    done: Vec<ReadResult>,
}

impl Queries {
    pub(crate) fn push(&mut self, query: Query, step: &mut Step) {
        if self.waiting.len() < MAX_QUERIES {
            self.waiting.push_back(query);
        } else {
            let response = Err(format!("{MAX_QUERIES} queries are waiting already; try again later"));
            step.answers.push(Answer { id: query.id, response });
        }
    }

    /// Answers queries until one needs a read.
    pub(crate) fn next_request(&mut self, profile: &impl Profile, step: &mut Step) -> Option<Request> {
        loop {
            let query = self.waiting.front()?;
            let response = match profile.query(&query.request, &self.done) {
                Ok(QueryStep::Read(unit, span)) => return Some(Request::read(unit, span)),
                Ok(QueryStep::Answer(answer)) => Ok(answer.to_string()),
                Err(error) => Err(error),
            };
            step.answers.push(Answer { id: query.id, response });
            self.waiting.pop_front();
            self.done.clear();
        }
    }

    pub(crate) fn complete(&mut self, read: ReadResult) {
        self.done.push(read);
    }
}
