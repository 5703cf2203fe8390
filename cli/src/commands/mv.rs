//! `mv`: renames the keys with a prefix in a collection.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::keys::scope_text;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::Collection;
use client::v1::MovePrefixResponse;
use errors::{Diagnostic, count_text, key_text};
use serde_json::json;

/// Rename the keys with a prefix in a collection.
#[derive(Debug, Args)]
#[command(after_help = "All keys move in one revision, and keep their values and leases. It changes\n\
    nothing, and exits with 4, if a key already has the new prefix. More than\n\
    20,000 keys need --in-parts.\n\n\
    Examples:\n  kvnode mv --prefix docs/draft/ docs/final/ --collection acme\n  \
    kvnode mv --prefix user/ann/ former/ann/ --collection acme -o json")]
pub(crate) struct Mv {
    /// The prefix that the keys have
    from: String,
    /// The prefix that replaces it
    to: String,
    /// Move all keys that begin with FROM. It is required
    #[arg(long, required = true)]
    prefix: bool,
    /// The collection of the keys
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Move any number of keys, in several revisions. Other keys may have the new
    /// prefix, but none is overwritten. If it is interrupted, run it again
    #[arg(long)]
    in_parts: bool,
}

/// Moves one part after the other. The result counts the keys of all.
async fn move_in_parts(
    collection: &Collection,
    from: &str,
    to: &str,
) -> Result<MovePrefixResponse, Diagnostic> {
    let mut moved = 0;
    loop {
        match collection.move_prefix_part(from, to).await.map_err(diagnose) {
            Ok(part) if part.has_more => moved += part.moved,
            Ok(last) => return Ok(MovePrefixResponse { moved: moved + last.moved, ..last }),
            Err(report) if moved == 0 => return Err(report),
            Err(Diagnostic { message, cause, fix, .. }) => {
                return Err(Diagnostic::new(
                    errors::OUTCOME_UNKNOWN,
                    format!("the prefix is only partly moved, with at least {}", count_text(moved, "key")),
                    format!("{}: {cause}", message.trim_end_matches("; nothing was applied")),
                    format!("{fix}; the same command moves the rest"),
                ));
            }
        }
    }
}

impl Mv {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let Mv { from, to, prefix: true, collection: Some(name), in_parts } = self else {
            return Err(usage(
                "only the keys of a collection can be moved",
                "plain keys are spread over all partitions, so no transaction can cover a prefix of them",
                "add --collection NAME",
            ));
        };
        let collection = target.connect().await?.collection(&name);
        let MovePrefixResponse { moved, revision, .. } = match in_parts {
            true => move_in_parts(&collection, &from, &to).await?,
            false => collection.move_prefix(&from, &to).await.map_err(diagnose)?,
        };
        if moved == 0 {
            let message = format!("no {}", scope_text("keys", Some(&name), &from));
            let cause = "they were never written, or have been moved or deleted";
            return Err(Diagnostic::new(
                errors::KEY_NOT_FOUND,
                message,
                cause,
                "check the prefix with 'kvnode ls'",
            ));
        }
        let when = if in_parts { "up to" } else { "in" };
        let plain =
            format!("moved {} to \"{}\" {when} revision {revision}", count_text(moved, "key"), key_text(&to));
        let json =
            json!({ "collection": name, "from": from, "to": to, "moved": moved, "revision": revision });
        let table = rows(&["MOVED", "REVISION"], vec![vec![moved.to_string(), revision.to_string()]]);
        Ok(Output { has_changed: true, ..Output::new(plain, json, table) })
    }
}
