//! Back-pressure for reading many items from one node.

use std::time::Duration;

/// A batch that takes longer is followed by a smaller one. This is a quarter of the timeout of a status poll.
const MAX_BATCH_TIME: Duration = Duration::from_millis(500);

/// How many items trialnet requests from a node at once. The size starts at 1, and grows only while the node responds
/// quickly, so that the status polls never wait for long behind other requests.
#[derive(Clone, Copy, Debug)]
pub struct BatchSize {
    current: usize,
    max: usize,
}

impl BatchSize {
    /// Creates a size that never exceeds `max`.
    #[must_use]
    pub const fn up_to(max: usize) -> Self {
        Self { current: 1, max }
    }

    /// Returns the next batch: the first of the `remaining` items.
    #[must_use]
    pub fn select<T>(self, remaining: &[T]) -> &[T] {
        &remaining[..self.current.min(remaining.len())]
    }

    /// Chooses the size of the next batch from the time that the last one `took`.
    pub fn adapt(&mut self, took: Duration) {
        let size = if took > MAX_BATCH_TIME {
            self.current / 2
        } else {
            self.current * 2
        };
        self.current = size.clamp(1, self.max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_grow_while_they_are_fast_and_shrink_to_single_items() {
        let mut size = BatchSize::up_to(6);
        let sizes = [0, 0, 0, 0, 1, 1, 1, 0].map(|seconds| {
            let selected = size.select(&[(); 9]).len();
            size.adapt(Duration::from_secs(seconds));
            selected
        });
        assert_eq!(sizes, [1, 2, 4, 6, 6, 3, 1, 1]);
    }
}
