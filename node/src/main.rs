//! The program `kvnode`.

use std::process::ExitCode;

/// Nodes often free memory on another thread than the one that allocated it. The system allocator is slow at that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Only this crate reads the variable, so a new commit recompiles no library.
    cli::main(kvnode::serve::serve, option_env!("KVNODE_BUILD_COMMIT"))
}
