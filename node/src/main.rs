//! The program `kvnode`.

use std::process::ExitCode;

/// Nodes often free memory on another thread than the one that allocated it. The system allocator is slow at
/// that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A node that has lost a thread or a task must not go on serving. The profile that is shared with the tests
/// cannot set `panic = "abort"`.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

fn main() -> ExitCode {
    abort_on_panic();
    // Only this crate reads the variable, so a new commit recompiles no library.
    cli::main(kvnode::serve::serve, option_env!("KVNODE_BUILD_COMMIT"))
}
