//! Time series of bounded size. Times are in milliseconds.

use itertools::Itertools;

use crate::millis::{MAX_TIME, safe_integer};

/// Maximum number of entries in a history: the network's validator sets, or one node's versions or voting powers.
const MAX_HISTORY: usize = 200;
/// The longest time without a response, in milliseconds, for which a node still counts as observed.
pub(super) const GAP: i64 = 3000;

/// Appends a value to its history if it has changed. Drops the oldest entry if the history is full.
pub(super) fn push_change<T: Clone + PartialEq>(history: &mut Vec<(i64, T)>, at: i64, value: &T) {
    if history.last().is_none_or(|(_, last)| last != value) {
        history.drain(..history.len().saturating_sub(MAX_HISTORY - 1));
        history.push((at, value.clone()));
    }
}

/// Returns a copy of the (time, value) pairs with `zero` subtracted from each time.
pub(super) fn shifted<T: Clone>(history: &[(i64, T)], zero: i64) -> Vec<(i64, T)> {
    history.iter().map(|(at, value)| (at - zero, value.clone())).collect()
}

/// Shortens `items` if there are more than `max_len`: neighbors whose start times (`begins`) fall into one time bucket
/// are merged with `join`. The bucket width is a power of two, so that a live chart rarely changes.
pub(super) fn merge_to_limit<T>(
    items: &mut Vec<T>,
    max_len: usize,
    begins: impl Fn(&T) -> i64,
    join: impl Fn(&mut T, T),
) {
    if items.len() <= max_len {
        return;
    }
    let mut width = 1;
    // Reduce to half the limit; otherwise every new item would trigger another pass.
    while items.iter().map(|item| begins(item).div_euclid(width)).dedup().count() > max_len / 2 && width < MAX_TIME {
        width *= 2;
    }
    for item in std::mem::take(items) {
        match items.last_mut() {
            Some(last) if begins(last).div_euclid(width) == begins(&item).div_euclid(width) => join(last, item),
            _ => items.push(item),
        }
    }
}

/// Downsamples a curve of (time, height) points to time buckets of `width` milliseconds. Keeps the curve's endpoints,
/// the last point of each bucket, and the points before and after the first drop in height in each bucket.
pub(super) fn downsample(points: &[(i64, u64)], width: i64) -> Vec<(i64, u64)> {
    let mut kept: Vec<(i64, u64)> = Vec::new();
    let mut regression_bucket = None;
    for (at, point) in points.iter().enumerate() {
        let next = points.get(at + 1);
        let bucket = point.0.div_euclid(width);
        let last_in_bucket = next.is_none_or(|next| next.0.div_euclid(width) != bucket);
        let fell = at > 0 && points[at - 1].1 > point.1 && regression_bucket != Some(bucket);
        if fell {
            regression_bucket = Some(bucket);
        }
        let falls =
            fell || next.is_some_and(|next| next.1 < point.1 && regression_bucket != Some(next.0.div_euclid(width)));
        // A flat section needs only its endpoints.
        let is_flat = kept.last().is_some_and(|last| last.1 == point.1) && next.is_some_and(|next| next.1 == point.1);
        if at == 0 || falls || (last_in_bucket && !is_flat) {
            kept.push(*point);
        }
    }
    kept
}

/// Downsamples a curve and flattens it to alternating times and heights, with the times relative to `zero`.
pub(super) fn flatten_curve(points: &[(i64, u64)], width: i64, zero: i64) -> Vec<i64> {
    let points = downsample(points, width).into_iter();
    points
        .flat_map(|(at, height)| [at - zero, safe_integer(height)])
        .collect()
}
