//! Spawns boxed tasks, so that tokio's task machinery is compiled once instead of once per future type.

mod wake_filter;

pub use wake_filter::poll_when_woken;

use core::pin::Pin;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
type LocalTask = Pin<Box<dyn Future<Output = ()>>>;

/// Spawns a task on the current runtime.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Task = Box::pin(task);
    tokio::spawn(task)
}

/// Spawns a task on `runtime`.
pub fn spawn_on(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Task = Box::pin(task);
    runtime.spawn(task)
}

/// Spawns a task on the current thread.
pub fn spawn_local(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    let task: LocalTask = Box::pin(task);
    tokio::task::spawn_local(task)
}
