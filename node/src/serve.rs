//! The server command: from checked settings to the running process.

use crate::members_file::MembersPlace;
use crate::run::{self, RunOutcome};
use crate::run_error::RunError;
use crate::setup::Setup;
use crate::test_hooks;
use config::Settings;
use core::time::Duration;
use errors::{Diagnostic, INTERNAL, SETTING_INVALID};
use runtime::allocator;
use runtime::offload::THREAD_IDLE_TIME_MAX;
use rustix::process::{Resource, getrlimit};
use telemetry::logging::{self, LogFormat};
use tracing_appender::non_blocking::WorkerGuard;

/// How long a node's tasks may take to stop before it is restarted.
const RESTART_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for the node's own conversions, and for the name lookups of health checks.
const BLOCKING_THREADS_MAX: usize = 64;
/// How long flushing the log may take.
const LOG_TIMEOUT: Duration = Duration::from_millis(1200);

/// Flushes the log, with a timeout in case standard error is blocked.
async fn flush_log(log: WorkerGuard) {
    let written = tokio::task::spawn_blocking(move || drop(log));
    if tokio::time::timeout(LOG_TIMEOUT, written).await.is_err() {
        tracing::debug!("timed out flushing the log");
    }
}

/// Minimum open-file limit. A node uses half of this before any client connects.
const FILES_MIN: u64 = 32;
/// Address space that the allocator and the minimum number of threads reserve, used or not.
const ADDRESS_SPACE_BYTES_MIN: u64 = 500 << 20;
/// What each IO thread adds to those two minimums. A thread opens only four files. It needs a higher limit
/// because clients get a part of the limit, and the threads may take only half of the rest.
const IO_THREAD_FILES: u64 = 16;
const IO_THREAD_ADDRESS_SPACE_BYTES: u64 = 128 << 20;

/// Raises the open-file limit, because the common default of 1024 is below
/// `connections-max`. Fails if a resource limit is too low for a node.
fn raise_and_check_limits(io_threads: u64) -> Result<(), Diagnostic> {
    platform::raise_open_files_limit();
    for (resource, min, what, fix) in [
        (
            Resource::Nofile,
            FILES_MIN + io_threads * IO_THREAD_FILES,
            "open files",
            "raise it: 'ulimit -n 1024' in a shell, LimitNOFILE=1024 in a systemd unit, or --ulimit nofile=1024 for docker",
        ),
        (
            Resource::As,
            ADDRESS_SPACE_BYTES_MIN + io_threads * IO_THREAD_ADDRESS_SPACE_BYTES,
            "bytes of address space",
            "remove it ('ulimit -v unlimited', LimitAS=infinity), and limit the data with --max-memory or the service with MemoryMax=",
        ),
    ] {
        if let Some(limit) = getrlimit(resource).current.filter(|limit| *limit < min) {
            let with =
                if io_threads > 0 { format!(" with --io-threads {io_threads}") } else { String::new() };
            let cause =
                format!("this process is limited to {limit} {what}, but a node{with} needs at least {min}");
            return Err(Diagnostic::new(
                SETTING_INVALID,
                "a system resource limit is too low for a node",
                cause,
                fix,
            ));
        }
    }
    Ok(())
}

/// Runs the server until it stops, without waiting for tasks that are left. A node that starts over gets a
/// new runtime. If a stop ends with an exit code other than 0, this exits the process instead of returning.
pub fn serve(settings: Settings) -> Result<(), Diagnostic> {
    raise_and_check_limits(u64::try_from(settings.io_threads).unwrap_or(0))?;
    let (log, written) = logging::init(LogFormat::Auto, &settings.log).map_err(|e| {
        Diagnostic::new(
            SETTING_INVALID,
            "cannot initialize logging",
            e.to_string(),
            "set --log to a level, such as info",
        )
    })?;
    allocator::set_limit(settings.core.memory_bytes_max);
    let members_place = MembersPlace::find(&settings);
    let mut setup = Setup { log, members_place, ..Setup::new(settings)? };
    if let Some(partitions) = test_hooks::partitions() {
        setup.settings.core.partitions = partitions;
    }
    if let Some(retention) = test_hooks::commit_id_retention() {
        setup.settings.core.commit_id_retention = retention;
    }
    if let Some(standby) = &mut setup.settings.standby {
        standby.step_pause = test_hooks::standby_step_pause();
    }
    let audit_log = setup.access.audit_log().cloned();
    loop {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime.max_blocking_threads(BLOCKING_THREADS_MAX).thread_keep_alive(THREAD_IDLE_TIME_MAX);
        let runtime = runtime.enable_all().build().map_err(|e| {
            let fix = "raise the limits on processes and threads ('ulimit -u', TasksMax= in a systemd unit)";
            Diagnostic::new(INTERNAL, "cannot start the async runtime", e.to_string(), fix)
        })?;
        test_hooks::spawn_panic(&runtime);
        let ended = runtime.block_on(run::run(setup));
        audit_log.iter().for_each(|log| log.flush(LOG_TIMEOUT));
        match ended {
            // Release all of the old node's ports, connections and memory.
            Ok(RunOutcome::Restart(restart)) => {
                runtime.shutdown_timeout(RESTART_TIMEOUT);
                setup = *restart;
            }
            Ok(RunOutcome::Exit(code)) => {
                runtime.block_on(flush_log(written));
                runtime.shutdown_background();
                // The log already has the reason for a non-zero code. No cleanup remains.
                return if code == 0 { Ok(()) } else { std::process::exit(i32::from(code)) };
            }
            Err(e) => {
                runtime.shutdown_background();
                return Err(report(&e));
            }
        }
    }
}

fn report(e: &RunError) -> Diagnostic {
    if let RunError::Data(diagnostic) = e {
        return (**diagnostic).clone();
    }
    Diagnostic::new(e.catalogue_entry(), "the node cannot run", e.to_string(), e.fix())
}
