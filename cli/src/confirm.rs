//! Asks the operator before a step that cannot be undone.

use crate::output::print_stderr;
use errors::Diagnostic;
use std::io::{self, IsTerminal};

/// Shows `warning` and waits for "yes". Without a terminal it fails, so that a script never waits.
pub(super) fn confirm(warning: &str) -> Result<(), Diagnostic> {
    let refused = |cause: &str| {
        Diagnostic::new(
            errors::NOT_CONFIRMED,
            "the command was not confirmed; nothing was changed",
            cause,
            "to proceed, add --yes",
        )
    };
    if !io::stdin().is_terminal() {
        return Err(refused(warning));
    }
    print_stderr(format!("{warning}\nType 'yes' to proceed:"));
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    if answer.trim().eq_ignore_ascii_case("yes") { Ok(()) } else { Err(refused("the answer was not 'yes'")) }
}

/// Whether someone can see and answer a question. Commands that scripts have always run without `--yes` ask
/// only then.
pub(super) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}
