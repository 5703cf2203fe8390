//! The errors that end a copy from etcd.

use errors::Diagnostic;

/// The error for a destination that is not known to equal the source.
pub(super) fn diverged(message: &str, cause: String) -> Diagnostic {
    let fix = "keep clients away from the destination, and run the copy again with --overwrite, which makes it equal to the source";
    Diagnostic::new(errors::COPY_DIVERGED, message, cause, fix)
}

pub(super) fn compacted(revision: i64) -> Diagnostic {
    Diagnostic::new(
        errors::REVISION_COMPACTED,
        "the source has compacted history that the copy still needs",
        format!("the copy is at revision {revision}, which the source no longer has"),
        "compact the source less often while it is copied, and run the copy again with --overwrite",
    )
}

pub(super) fn key_text(key: &[u8]) -> String {
    format!("\"{}\"", errors::key_text(&String::from_utf8_lossy(key)))
}
