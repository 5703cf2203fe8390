//! `patch`: changes a part of a JSON document. A merge patch that looks like a mistake needs a confirmation.

use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::input::read_text;
use crate::options::ClientOptions;
use crate::output::{Output, written};
use crate::patch_text::{PatchFormat, is_operation, parse};
use clap::Args;
use client::{Condition, Error, Keys, Operation, Patch as DocumentPatch, Value};
use errors::Diagnostic;
use std::path::PathBuf;
use store::value::View;

/// Change a part of a JSON document.
#[derive(Debug, Args)]
#[command(after_help = "An object is a JSON Merge Patch: its members are set, and null removes one.\n\
    A list is a JSON Patch. Concurrent patches of different fields never conflict.\n\
    Without --type merge, an object is refused if it looks like an operation of a\n\
    JSON Patch, or would replace a value that is not an object. A terminal asks.\n\n\
    Examples:\n  kvnode patch user/7 '{\"city\": \"Oslo\", \"phone\": null}'\n  \
    kvnode patch user/7 '[{\"op\": \"add\", \"path\": \"/tags/-\", \"value\": \"admin\"}]'\n  \
    kvnode patch job/7 '{\"state\": \"done\"}' --collection jobs\n  \
    kvnode patch user/7 --file change.json --if-version 12")]
pub(crate) struct Patch {
    /// The key
    key: String,
    /// The patch, as JSON
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    patch: Option<String>,
    /// Read the patch from a file; '-' is stdin
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The patch's format [default: merge for an object, json for a list]
    #[arg(long = "type", value_enum, value_name = "TYPE")]
    format: Option<PatchFormat>,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Only if the key has this version
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
    /// Keep the time of expiry, which is the default
    #[arg(long)]
    keep_ttl: bool,
    /// Apply a merge patch even if it looks like a mistake
    #[arg(long)]
    yes: bool,
}

/// Why a merge patch is probably a mistake, if it is. The node itself refuses to replace strings and bytes.
///
/// The patch is not made conditional on this read, because concurrent patches would then conflict.
pub(super) async fn doubt(keys: &Keys, key: &str, patch: &Value) -> Result<Option<String>, Diagnostic> {
    if is_operation(patch) {
        let doubt = "the patch sets members named \"op\" and \"path\"; a JSON Patch needs [ and ] around its operations";
        return Ok(Some(doubt.to_owned()));
    }
    let stored = match keys.get(key).await.map_err(diagnose) {
        Ok(Some(stored)) => stored.value,
        Ok(None) => return Ok(None),
        // The patch's own refusal names the permission that is missing.
        Err(e) if e.code == errors::PERMISSION_DENIED => return Ok(None),
        Err(e) => return Err(e),
    };
    let kind = match stored.view() {
        View::Int(_) | View::Double(_) => "a number",
        View::List(_) => "a list",
        View::Bool(_) => "a boolean",
        View::Null | View::Object(_) | View::String(_) | View::Bytes(_) => return Ok(None),
    };
    Ok(Some(format!("the patch replaces {kind} in key \"{}\" with an object", errors::key_text(key))))
}

impl Patch {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let text = match &self.file {
            Some(path) => read_text(path)?,
            None => self.patch.clone().unwrap_or_default(),
        };
        let patch = parse(&text, self.format)?;
        let mut keys = target.connect().await?.keys(self.collection.as_deref());
        if let (DocumentPatch::Merge(value), None, false) = (&patch, self.format, self.yes)
            && let Some(doubt) = doubt(&keys, &self.key, value).await?
        {
            let fix = "correct the patch; if this merge is intended, add --type merge";
            if !has_terminal() {
                let message = "the patch looks like a mistake; nothing was changed";
                return Err(Diagnostic::new(errors::NOT_CONFIRMED, message, doubt, fix));
            }
            confirm(&doubt).map_err(|refusal| Diagnostic { fix: fix.to_owned(), ..refusal })?;
            // The connection was not served while the question waited.
            keys = target.connect().await?.keys(self.collection.as_deref());
        }
        let condition = self.if_version.map_or(Condition::Always, Condition::Version);
        // A patch keeps the time of expiry without the flag too. The flag only asks for that explicitly.
        let patched = match self.keep_ttl {
            true => keys
                .write_keeping_ttl(Operation::patch(&self.key, &patch, condition))
                .await
                .map(|done| done.version),
            false => keys.patch(&self.key, &patch, condition).await,
        };
        match patched {
            Ok(version) => Ok(written("patched", &self.key, version)),
            Err(Error::WrongType(detail)) if detail.code == errors::VALUE_WRONG_TYPE.code => {
                let fix = "store the document with 'kvnode put KEY --json'; without --json it is only text"
                    .to_owned();
                Err(Diagnostic { fix, ..diagnose(Error::WrongType(detail)) })
            }
            Err(e) => Err(diagnose(e)),
        }
    }
}
