//! Lets the runs of one process share the result of a slow query, such as one to the container engine.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use trialnet_model::sync::lock;

/// How long a result is reused. It is short, because a suite can outlast any fact about a cluster.
const LIFETIME: Duration = Duration::from_secs(30);

/// A result and the time at which it was obtained. The lock is held during the query.
type Slot<V> = Arc<tokio::sync::Mutex<Option<(V, Instant)>>>;

/// The recent results of a query, by its arguments.
pub(crate) struct Recent<K, V>(Mutex<Vec<(K, Slot<V>)>>);

impl<K: PartialEq, V: Clone> Recent<K, V> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the recent result for `key`, or else that of `query`. Callers with the same key wait for one another,
    /// and an error is not kept. Cancel safe.
    pub(crate) async fn get_or_query<E>(&self, key: K, query: impl Future<Output = Result<V, E>>) -> Result<V, E> {
        let slot = self.slot(key);
        let mut slot = slot.lock().await;
        if let Some((value, obtained)) = &*slot
            && obtained.elapsed() < LIFETIME
        {
            return Ok(value.clone());
        }
        let value = query.await?;
        *slot = Some((value.clone(), Instant::now()));
        Ok(value)
    }

    fn slot(&self, key: K) -> Slot<V> {
        let mut slots = lock(&self.0);
        if let Some((_, slot)) = slots.iter().find(|(known, _)| *known == key) {
            return Arc::clone(slot);
        }
        let slot = Slot::default();
        slots.push((key, Arc::clone(&slot)));
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn slowly(result: Result<u8, u8>) -> Result<u8, u8> {
        tokio::time::sleep(Duration::from_secs(1)).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_success_is_shared_and_only_for_a_while() {
        let recent = Recent::new();
        let results = tokio::join!(
            biased;
            recent.get_or_query("a", slowly(Err(1))),
            recent.get_or_query("a", slowly(Ok(2))),
            recent.get_or_query("a", slowly(Ok(3))),
            recent.get_or_query("b", slowly(Ok(4))),
        );
        assert_eq!(results, (Err(1), Ok(2), Ok(2), Ok(4)));
        tokio::time::sleep(LIFETIME).await;
        assert_eq!(recent.get_or_query("a", slowly(Ok(5))).await, Ok(5));
    }
}
