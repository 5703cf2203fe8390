//! `mv`: renames the keys with a prefix in a collection.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::keys::scope_text;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::v1::MovePrefixResponse;
use errors::{Diagnostic, count_text, key_text};
use serde_json::json;

/// Rename the keys with a prefix in a collection.
#[derive(Debug, Args)]
#[command(after_help = "All keys move in one revision, and keep their values and leases. It changes\n\
    nothing, and exits with 4, if a key already has the new prefix.\n\n\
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
}

impl Mv {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let Mv { from, to, prefix: true, collection: Some(name) } = self else {
            return Err(usage(
                "only the keys of a collection can be moved",
                "plain keys are spread over all partitions, so no transaction can cover a prefix of them",
                "add --collection NAME",
            ));
        };
        let collection = target.connect().await?.collection(&name);
        let MovePrefixResponse { moved, revision } =
            collection.move_prefix(&from, &to).await.map_err(diagnose)?;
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
        let plain =
            format!("moved {} to \"{}\" in revision {revision}", count_text(moved, "key"), key_text(&to));
        let json =
            json!({ "collection": name, "from": from, "to": to, "moved": moved, "revision": revision });
        let table = rows(&["MOVED", "REVISION"], vec![vec![moved.to_string(), revision.to_string()]]);
        Ok(Output { has_changed: true, ..Output::new(plain, json, table) })
    }
}
