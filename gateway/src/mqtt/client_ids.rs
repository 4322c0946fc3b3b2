//! Tracks which connection holds each client id. A newer connection takes over from an older one.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::refusal::{Refusal, RefusalCode};

/// How long to wait for the older connection to end.
const TAKE_OVER: Duration = Duration::from_secs(10);

/// The ids in use. Cheap to clone.
#[derive(Clone, Default)]
pub struct ClientIds(Arc<Mutex<HashMap<Box<str>, Holder>>>);

#[derive(Clone, Default)]
struct Holder {
    taken_over: CancellationToken,
    gone: CancellationToken,
}

/// A connection's exclusive hold on its client id, released on drop.
pub struct Place {
    ids: ClientIds,
    id: Box<str>,
    holder: Holder,
}

impl ClientIds {
    /// Acquires `id`, first disconnecting its current holder. The protocol family qualifies the id with its scope, such
    /// as the tenant.
    ///
    /// # Errors
    /// Fails if the current holder does not release the id in time.
    pub async fn take(&self, id: &str) -> Result<Place, Refusal> {
        let take = async {
            loop {
                let holder = {
                    let mut ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
                    match ids.get(id) {
                        Some(holder) => holder.clone(),
                        None => {
                            let holder = Holder::default();
                            ids.insert(id.into(), holder.clone());
                            return Place { ids: self.clone(), id: id.into(), holder };
                        }
                    }
                };
                holder.taken_over.cancel();
                holder.gone.cancelled().await;
            }
        };
        let late = "another connection has this client id and did not close in time";
        timeout(TAKE_OVER, take).await.map_err(|_| Refusal::new(RefusalCode::Unavailable, late))
    }
}

impl Place {
    /// Resolves when a newer connection requests the id.
    pub(super) async fn taken_over(&self) {
        self.holder.taken_over.cancelled().await;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.ids.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.id);
        self.holder.gone.cancel();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[tokio::test]
    async fn the_newer_connection_takes_over_once_the_older_one_has_ended() {
        let ids = ClientIds::default();
        let first = ids.take("edge/a").await.unwrap();
        let _other = ids.take("edge/b").await.unwrap();
        let second = tokio::spawn({
            let ids = ids.clone();
            async move { ids.take("edge/a").await.map(drop) }
        });
        first.taken_over().await;
        assert!(!second.is_finished(), "the second connection waits for the first to release the id");
        drop(first);
        second.await.unwrap().unwrap();
        assert_eq!(ids.0.lock().unwrap().len(), 1, "released ids are removed");
    }
}
