//! Counts how often each value occurred, and computes percentiles from the counts.

/// The number of occurrences of each distinct value. To bound its size, round the values before adding them.
#[derive(Clone, Debug, Default)]
pub struct Histogram<T> {
    /// Pairs of a value and its count, in ascending order of the values.
    buckets: Vec<(T, u64)>,
}

impl<T: Copy + PartialOrd> Histogram<T> {
    /// Adds `count` occurrences of `value`, which must not be NaN.
    pub fn add(&mut self, value: T, count: u64) {
        let index = self.buckets.partition_point(|(known, _)| *known < value);
        match self.buckets.get_mut(index) {
            Some((known, total)) if *known == value => *total = total.saturating_add(count),
            _ => self.buckets.insert(index, (value, count)),
        }
    }

    /// Returns the number of occurrences of all values.
    #[must_use]
    pub fn count(&self) -> u64 {
        count(&self.buckets)
    }

    /// Returns the nearest-rank percentile for `percent` from 1 to 100; `None` without values.
    #[must_use]
    pub fn percentile(&self, percent: u64) -> Option<T> {
        percentile(&self.buckets, percent)
    }

    /// Returns the pairs of a value and its count in ascending order, which is how a record stores a histogram.
    pub(crate) fn into_buckets(self) -> Box<[(T, u64)]> {
        self.buckets.into()
    }
}

/// Returns the sum of the counts in `buckets`.
pub(crate) fn count<T>(buckets: &[(T, u64)]) -> u64 {
    buckets.iter().map(|(_, count)| *count).fold(0, u64::saturating_add)
}

/// Returns the lowest value in the ascending `buckets` that at least `percent` % of the occurrences do not exceed.
pub(crate) fn percentile<T: Copy>(buckets: &[(T, u64)], percent: u64) -> Option<T> {
    let rank = count(buckets).saturating_mul(percent).div_ceil(100);
    let mut seen = 0_u64;
    for (value, count) in buckets {
        seen = seen.saturating_add(*count);
        if seen >= rank {
            return Some(*value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_count_every_occurrence_in_any_order() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(50), None);
        for (value, count) in [(5, 9), (1, 40), (700, 1), (1, 50)] {
            histogram.add(value, count);
        }
        assert_eq!(histogram.count(), 100);
        let percentiles = [50, 90, 91, 99, 100].map(|percent| histogram.percentile(percent).unwrap());
        assert_eq!(percentiles, [1, 1, 5, 5, 700]);
        assert_eq!(*histogram.into_buckets(), [(1, 90), (5, 9), (700, 1)]);
    }
}
