//! Helpers for `std::sync`.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks; one whose holder panicked still guards plain data that is whole.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
