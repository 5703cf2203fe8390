//! Sets up what a client command needs from its process: an async runtime and signal handlers.

use errors::Diagnostic;
use runtime::signals::StopSignals;
use std::pin::Pin;

/// Runs `work` to its end, on all cores if `is_parallel`.
pub(super) fn block_on<T>(is_parallel: bool, work: impl Future<Output = T>) -> Result<T, Diagnostic> {
    block_on_erased(is_parallel, Box::pin(work))
}

/// Erasing the future's type avoids compiling tokio's schedulers once for each command.
fn block_on_erased<T>(
    is_parallel: bool,
    work: Pin<Box<dyn Future<Output = T> + '_>>,
) -> Result<T, Diagnostic> {
    let mut builder = if is_parallel {
        tokio::runtime::Builder::new_multi_thread()
    } else {
        tokio::runtime::Builder::new_current_thread()
    };
    let runtime = builder.enable_all().build().map_err(|e| {
        Diagnostic::new(
            errors::INTERNAL,
            "cannot start the runtime",
            e.to_string(),
            "check the limits on threads and files",
        )
    })?;
    let done = runtime.block_on(work);
    // Do not wait for a DNS lookup that has timed out.
    runtime.shutdown_background();
    Ok(done)
}

/// Starts to listen for the signals that stop a command.
pub(super) fn stop_signals() -> Result<StopSignals, Diagnostic> {
    let fix = "check the limit on open files";
    StopSignals::new()
        .map_err(|e| Diagnostic::new(errors::INTERNAL, "cannot handle signals", e.to_string(), fix))
}
