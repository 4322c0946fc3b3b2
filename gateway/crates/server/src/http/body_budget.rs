//! A shared memory budget for large request bodies. A request holds its share while it keeps the body or data derived
//! from it, because that data can be several times the size of the body.
//!
//! The reader calls [`BodyBudget::reserve`] as data arrives. If the budget is exhausted, the request waits, and gets
//! 503 after a timeout. One body at a time may overdraw the budget, so that partly received bodies cannot deadlock.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::problem::Problem;

/// Bodies up to this size do not count against the budget.
pub(crate) const SMALL_BODY_BYTES: usize = 64 << 10;

/// The memory budget for request bodies beyond their first [`SMALL_BODY_BYTES`].
pub struct BodyBudget {
    /// One permit per chunk of [`SMALL_BODY_BYTES`].
    chunks: Arc<Semaphore>,
    /// A single permit, whose holder may exceed the budget.
    overdraft: Arc<Semaphore>,
    /// How long a body waits for a permit.
    timeout: Duration,
}

/// A body's share of the budget, released on drop.
#[derive(Default)]
pub struct BodyReservation {
    chunks: Option<OwnedSemaphorePermit>,
    overdraft: Option<OwnedSemaphorePermit>,
}

impl BodyBudget {
    /// Creates a budget of `bytes`.
    #[must_use]
    pub fn new(bytes: usize, timeout: Duration) -> Self {
        Self {
            chunks: Arc::new(Semaphore::new(bytes / SMALL_BODY_BYTES)),
            overdraft: Arc::new(Semaphore::new(1)),
            timeout,
        }
    }

    /// Grows `reservation` to cover a body of which `bytes` have arrived.
    pub async fn reserve(&self, reservation: &mut BodyReservation, bytes: usize) -> Result<(), Problem> {
        while reservation.overdraft.is_none() && bytes > SMALL_BODY_BYTES * (reservation.chunk_count() + 1) {
            tokio::select! {
                biased;
                Ok(chunk) = self.chunks.clone().acquire_owned() => match &mut reservation.chunks {
                    Some(chunks) => chunks.merge(chunk),
                    empty_slot => *empty_slot = Some(chunk),
                },
                Ok(permit) = self.overdraft.clone().acquire_owned() => reservation.overdraft = Some(permit),
                () = tokio::time::sleep(self.timeout) => {
                    return Err(Problem::unavailable("Too many large bodies are being processed."));
                }
            }
        }
        Ok(())
    }
}

impl BodyReservation {
    fn chunk_count(&self) -> usize {
        self.chunks.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Whether nothing is reserved, as for a small body.
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_none() && self.overdraft.is_none()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const CHUNK: usize = SMALL_BODY_BYTES;

    #[tokio::test]
    async fn partly_received_bodies_do_not_deadlock() {
        let budget = Arc::new(BodyBudget::new(4 * CHUNK, Duration::from_secs(60)));
        let mut reservations: Vec<BodyReservation> = (0..4).map(|_| BodyReservation::default()).collect();
        for reservation in &mut reservations {
            budget.reserve(reservation, 2 * CHUNK).await.unwrap();
        }
        assert_eq!(budget.chunks.available_permits(), 0);
        let tasks = reservations.into_iter().map(|mut reservation| {
            let budget = budget.clone();
            tokio::spawn(async move {
                budget.reserve(&mut reservation, 5 * CHUNK).await.unwrap();
                tokio::task::yield_now().await;
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await.unwrap();
        }
        assert_eq!((budget.chunks.available_permits(), budget.overdraft.available_permits()), (4, 1));
    }

    #[tokio::test]
    async fn exhausted_budget_times_out_with_503() {
        let budget = BodyBudget::new(CHUNK, Duration::from_millis(20));
        let mut first = BodyReservation::default();
        let mut second = BodyReservation::default();
        let mut third = BodyReservation::default();
        budget.reserve(&mut first, 2 * CHUNK).await.unwrap();
        budget.reserve(&mut second, 9 * CHUNK).await.unwrap();
        budget.reserve(&mut third, CHUNK).await.unwrap();
        assert!(third.is_empty(), "small bodies need no reservation");
        let problem = budget.reserve(&mut third, CHUNK + 1).await.unwrap_err();
        assert_eq!(problem.header, Some(("retry-after", "1")));
        drop(first);
        budget.reserve(&mut third, CHUNK + 1).await.unwrap();
    }
}
