//! Tasks of the runtimes, all of one type: what a runtime does with a task is compiled once, and not for each of them.

mod seldom;

pub(crate) use seldom::seldom;

use core::pin::Pin;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;
type LocalTask = Pin<Box<dyn Future<Output = ()>>>;

/// Has a task done by the runtime that this is called in.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Task = Box::pin(task);
    tokio::spawn(task)
}

/// Has a task done by another runtime.
pub(crate) fn spawn_on(runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let task: Task = Box::pin(task);
    runtime.spawn(task)
}

/// Has a task done on this thread.
pub(crate) fn spawn_local(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    let task: LocalTask = Box::pin(task);
    tokio::task::spawn_local(task)
}
