//! A shared memory budget for large request bodies. A body holds its share until the response is sent, because the data
//! derived from it takes several times its size.
//!
//! The reader calls [`BodyBudget::reserve`] as data arrives. If the budget is exhausted, the request waits, and gets
//! 503 after a timeout. One body at a time may overdraw the budget, so that partly received bodies cannot deadlock.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::problem::Problem;

/// Bodies up to this size do not count against the budget.
pub(crate) const SMALL_BODY: usize = 64 << 10;

/// The memory budget for request bodies beyond their first [`SMALL_BODY_BYTES`].
pub struct BodyRoom {
    /// One permit per chunk of [`SMALL_BODY_BYTES`].
    parts: Arc<Semaphore>,
    /// A single permit, whose holder may exceed the budget.
    beyond: Arc<Semaphore>,
    /// How long a body waits for a permit.
    patience: Duration,
}

/// A body's share of the budget, released on drop.
#[derive(Default)]
pub(crate) struct Taken {
    parts: Option<OwnedSemaphorePermit>,
    beyond: Option<OwnedSemaphorePermit>,
}

impl BodyRoom {
    /// Creates a budget of `bytes`.
    #[must_use]
    pub fn new(bytes: usize, patience: Duration) -> Self {
        Self { parts: Arc::new(Semaphore::new(bytes / SMALL_BODY)), beyond: Arc::new(Semaphore::new(1)), patience }
    }

    /// Grows `reservation` to cover a body of which `bytes` have arrived.
    pub(crate) async fn extend(&self, taken: &mut Taken, bytes: usize) -> Result<(), Problem> {
        while taken.beyond.is_none() && bytes > SMALL_BODY * (taken.count() + 1) {
            tokio::select! {
                biased;
                Ok(part) = self.parts.clone().acquire_owned() => match &mut taken.parts {
                    Some(parts) => parts.merge(part),
                    none => *none = Some(part),
                },
                Ok(turn) = self.beyond.clone().acquire_owned() => taken.beyond = Some(turn),
                () = tokio::time::sleep(self.patience) => {
                    return Err(Problem::unavailable("Too many large bodies are being processed."));
                }
            }
        }
        Ok(())
    }
}

impl Taken {
    fn count(&self) -> usize {
        self.parts.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Whether nothing is reserved, as for a small body.
    pub(crate) fn is_nothing(&self) -> bool {
        self.parts.is_none() && self.beyond.is_none()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const PART: usize = SMALL_BODY;

    #[tokio::test]
    async fn bodies_that_are_half_there_end_one_after_the_other() {
        let room = Arc::new(BodyRoom::new(4 * PART, Duration::from_secs(60)));
        let mut taken: Vec<Taken> = (0..4).map(|_| Taken::default()).collect();
        for one in &mut taken {
            room.extend(one, 2 * PART).await.unwrap();
        }
        assert_eq!(room.parts.available_permits(), 0);
        let ends = taken.into_iter().map(|mut one| {
            let room = room.clone();
            tokio::spawn(async move {
                room.extend(&mut one, 5 * PART).await.unwrap();
                tokio::task::yield_now().await;
            })
        });
        for end in ends.collect::<Vec<_>>() {
            end.await.unwrap();
        }
        assert_eq!((room.parts.available_permits(), room.beyond.available_permits()), (4, 1));
    }

    #[tokio::test]
    async fn who_comes_late_waits_and_is_refused() {
        let room = BodyRoom::new(PART, Duration::from_millis(20));
        let (mut first, mut second, mut third) = (Taken::default(), Taken::default(), Taken::default());
        room.extend(&mut first, 2 * PART).await.unwrap();
        room.extend(&mut second, 9 * PART).await.unwrap();
        room.extend(&mut third, PART).await.unwrap();
        assert!(third.is_nothing(), "small bodies need no reservation");
        let refused = room.extend(&mut third, PART + 1).await.unwrap_err();
        assert_eq!(refused.header, Some(("retry-after", "1")));
        drop(first);
        room.extend(&mut third, PART + 1).await.unwrap();
    }
}
