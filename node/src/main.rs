//! The program `kvnode`.

use std::process::ExitCode;

/// Nodes often free memory on another thread than the one that allocated it. The system allocator is slow at that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::main(kvnode::serve::serve)
}
