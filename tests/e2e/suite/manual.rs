//! Tests of the Markdown files: their links, and the shell examples of the README and `docs/guide`.

pub(crate) mod commands;
pub(crate) mod examples;
mod page;
pub(crate) mod references;
mod shell;

use harness::Res;
use harness::poll::ensure;

/// Fails with all problems, one on a line.
fn report(problems: &[String]) -> Res<()> {
    ensure(problems.is_empty(), || problems.join("\n"))
}
