//! Spawns tasks, and threads that run them. Tasks are boxed, so that tokio's task machinery is compiled once
//! instead of once per future type.

mod wake_filter;

pub use wake_filter::poll_when_woken;

use crate::{allocator, offload};
use core::pin::Pin;
use std::{io, thread};
use tokio::runtime::{Builder, Handle, LocalOptions, LocalRuntime};
use tokio::task::JoinHandle;

const PEER_CONVERSIONS_MAX: usize = 2;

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

/// Starts a thread that runs the future which `prepare` returns in its runtime. Waits until that has
/// succeeded.
pub(crate) fn spawn_thread<F: Future>(
    name: String,
    prepare: impl FnOnce() -> io::Result<F> + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    let (report, started) = std::sync::mpsc::channel();
    let handle = thread::Builder::new().name(name).spawn(move || {
        match local_runtime().and_then(|runtime| Ok((runtime.block_on(async { prepare() })?, runtime))) {
            Ok((run, runtime)) => {
                _ = report.send(Ok(()));
                runtime.block_on(run);
                runtime.shutdown_background();
            }
            Err(error) => drop(report.send(Err(error))),
        }
    })?;
    started.recv().map_err(io::Error::other)?.map(|()| handle)
}

/// The runtime of a thread that serves sockets. Its blocking threads convert large peer messages.
pub(crate) fn local_runtime() -> io::Result<LocalRuntime> {
    let mut runtime = Builder::new_current_thread();
    runtime
        .max_blocking_threads(PEER_CONVERSIONS_MAX)
        .thread_keep_alive(offload::THREAD_IDLE_TIME_MAX)
        .on_thread_park(allocator::trim)
        .enable_all()
        .build_local(LocalOptions::default())
}
