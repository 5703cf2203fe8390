//! `user`: manages the users of the ring, or those of a users file.

mod edit;
mod file;
mod list;
mod permissions;
mod ring;

use crate::input::usage;
use crate::options::ClientOptions;
use crate::output::{Output, make_stdout_private, rows};
use crate::process::block_on;
use clap::{Args, Subcommand};
use config::env_value;
use edit::UserEdit;
use errors::Diagnostic;
use permissions::PermissionFlags;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use tls::{CertificateDer, UserCredential};

/// Manage users, tokens and permissions
#[derive(Debug, Args)]
#[command(
    long_about = "Manage users, tokens and permissions.\n\nThe users are those of the ring at --endpoint, whose nodes must require a \
    login. The caller needs to administer the ring and to write all keys, as root does. A change waits until every node has it, and \
    exits with 8 if it is not in force at one.\n\nWith --users or KVNODE_USERS, the command edits that file instead.",
    after_help = "Examples:\n  kvnode user add alice --write '' --monitor --token-file root.token\n  \
    kvnode user add shop --read prices/ --write carts/\n  kvnode user --users users.toml add alice --write ''"
)]
pub(crate) struct User {
    /// Edit this users file instead of the ring; 'add' creates it if needed
    /// [env: KVNODE_USERS]
    #[arg(long = "users", id = "users_file", value_name = "FILE", global = true)]
    file: Option<PathBuf>,
    #[command(subcommand)]
    what: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    #[command(flatten)]
    Edit(UserEdit),
    /// List all users and their permissions
    #[command(after_help = "Examples:\n  kvnode user list\n  kvnode user list -o json")]
    List,
    /// List the ids of a user's tokens, oldest first
    #[command(after_help = "Examples:\n  kvnode user tokens shop\n  kvnode user tokens shop -o json")]
    Tokens {
        /// The user
        name: String,
    },
    /// Copy the users of a users file into the ring, with their tokens
    #[command(
        after_help = "Examples:\n  kvnode user import users.toml\n  kvnode user import users.toml --overwrite"
    )]
    Import {
        /// The users file
        #[arg(value_name = "FILE")]
        source: PathBuf,
        /// Replace the ring's users of the same names, if they differ
        #[arg(long)]
        overwrite: bool,
    },
    /// Manage the ring's roles, which are named sets of permissions
    #[command(
        subcommand,
        after_help = "Examples:\n  kvnode user role set reader --read ''\n  kvnode user role list"
    )]
    Role(RoleCommand),
}

#[derive(Debug, Subcommand)]
enum RoleCommand {
    /// Add a role, or replace all of its permissions
    #[command(after_help = "Examples:\n  kvnode user role set reader --read '' --monitor\n  \
        kvnode user role set shop --collection etcd --write /shop/")]
    Set {
        /// The role
        name: String,
        #[command(flatten)]
        permissions: PermissionFlags,
    },
    /// Remove a role, also from its users
    #[command(
        after_help = "Examples:\n  kvnode user role remove reader\n  kvnode user role remove shop --yes"
    )]
    Remove {
        /// The role
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// List all roles and their permissions
    #[command(after_help = "Examples:\n  kvnode user role list\n  kvnode user role list -o json")]
    List,
}

impl User {
    /// The users file that `KVNODE_USERS` names. `import` ignores the variable, because it always writes to
    /// the ring.
    fn file_of_variable<'a>(&self, env: &'a BTreeMap<String, String>) -> Option<&'a str> {
        env_value(env, "KVNODE_USERS").filter(|_| !matches!(self.what, UserCommand::Import { .. }))
    }

    pub(super) fn edits_file(&self, env: &BTreeMap<String, String>) -> bool {
        self.file.is_some() || self.file_of_variable(env).is_some()
    }

    pub(super) fn run(
        self,
        target: &ClientOptions,
        env: &BTreeMap<String, String>,
    ) -> Result<Output, Diagnostic> {
        let prints_credential = matches!(&self.what, UserCommand::Edit(edit) if edit.prints_credential());
        let authorities = target.ring_authorities();
        if prints_credential && authorities.is_empty() {
            let cause = "a credential holds the CAs of the ring's secret, and this command has neither the secret nor a credential";
            return Err(usage("nothing was changed", cause, "pass --secret-file FILE, or omit --credential"));
        }
        if matches!(&self.what, UserCommand::Edit(edit) if edit.may_print_token()) {
            make_stdout_private()?;
        }
        // `--users` wins over the variable, and `file::run` is told whether the path came from the variable.
        // Without a file, the command runs against the ring, on one thread.
        let output = match (self.file_of_variable(env), self.file) {
            (_, Some(path)) => file::run(self.what, &path, false),
            (Some(path), None) => file::run(self.what, path.as_ref(), true),
            (None, None) => block_on(false, ring::run(self.what, target))?,
        }?;
        Ok(if prints_credential { with_credential(output, authorities) } else { output })
    }
}

/// Replaces an issued token in the output with a *credential*, which is the token together with the ring's
/// CAs. JSON has both.
fn with_credential(mut output: Output, authorities: Vec<CertificateDer<'static>>) -> Output {
    let token = output.json["token"].as_str().map(str::to_owned);
    let Some(line) = token.and_then(|token| UserCredential { token, authorities }.line()) else {
        return output;
    };
    output.json["credential"] = json!(line);
    Output {
        plain: format!("{line}\n").into_bytes(),
        table: rows(&["CREDENTIAL"], vec![vec![line]]),
        ..output
    }
}

fn done() -> Output {
    let mut output =
        Output::new("done", json!({ "done": true }), rows(&["DONE"], vec![vec!["yes".to_owned()]]));
    output.has_changed = true;
    output
}
