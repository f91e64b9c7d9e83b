//! Runs futures concurrently, as tokio and `futures` do, but boxes them first.
//!
//! The libraries' functions are generic over the future, so each call compiles its own task machinery: hundreds of
//! functions. With a box, calls share it if their output has the same type.

use futures::future::{self, BoxFuture, FutureExt as _};
use tokio::task::JoinHandle;

/// Starts a task, like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Runs blocking code on another thread, like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(task: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let task: Box<dyn FnOnce() -> T + Send> = Box::new(task);
    tokio::task::spawn_blocking(task)
}

/// Resolves to the outputs of all futures in their order, like [`future::join_all`].
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    future::join_all(box_all(futures)).boxed()
}

/// Like [`join_all`], but an error cancels the other futures; see [`future::try_join_all`].
pub fn try_join_all<'a, T: Send + 'a, E: Send + 'a>(
    futures: impl IntoIterator<Item: Future<Output = Result<T, E>> + Send + 'a>,
) -> BoxFuture<'a, Result<Vec<T>, E>> {
    future::try_join_all(box_all(futures)).boxed()
}

fn box_all<'a, T>(futures: impl IntoIterator<Item: Future<Output = T> + Send + 'a>) -> Vec<BoxFuture<'a, T>> {
    let mut boxed = Vec::new();
    for future in futures {
        boxed.push(future.boxed());
    }
    boxed
}
