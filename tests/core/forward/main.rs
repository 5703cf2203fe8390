//! The only test program of each crate whose tests `tests/core` compiles.

fn main() -> std::process::ExitCode {
    core_tests::run_tests_of(env!("CARGO_PKG_NAME"))
}
