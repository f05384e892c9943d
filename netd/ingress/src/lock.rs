//! The crate's one way to lock a mutex.

use std::sync::{Mutex, MutexGuard};

/// Locks, also after a thread panicked while it held the mutex: the data is consistent after every statement, and one failed request must
/// not disable all others.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}
