//! `secret`: creates a ring's secret, prints its parts, and edits its file for a rotation. It talks to no
//! node.

use crate::input::usage;
use crate::options::{ClientOptions, parse_token, read_token};
use crate::output::{Output, columns, make_stdout_private, rows};
use clap::{Args, Subcommand};
use errors::{Diagnostic, count_text};
use platform::atomic_file::{self, PRIVATE_MODE, Readers};
use secret::{Secret, SecretFile, SecretSource};
use serde_json::json;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tls::UserCredential;

const DISTRIBUTE: &str =
    "copy the file to every node, and wait until 'kvnode status' shows the change at all of them";

/// Create or rotate the one secret that secures a ring
#[derive(Debug, Args)]
#[command(
    long_about = "Create or rotate the one secret that secures a ring.\n\nA secret holds a CA, the token of the user root, and the \
    key of the backups. These commands work on --secret-file, and talk to no node. A rotation has the steps add, credential, promote \
    and retire. Copy the file to every node after each change."
)]
pub(crate) struct SecretArgs {
    #[command(subcommand)]
    what: SecretCommand,
}

#[derive(Debug, Subcommand)]
enum SecretCommand {
    /// Create a secret. Keep a copy in a safe place, because backups need it
    #[command(
        after_help = "Examples:\n  kvnode secret new ring.secret\n  kvnode secret new | docker secret create kvnode-secret -"
    )]
    New {
        /// Write it to this new file, which only you can read, instead of printing it
        file: Option<PathBuf>,
    },
    /// List the ids of the secrets in the file
    #[command(
        after_help = "Examples:\n  kvnode secret list --secret-file ring.secret\n  kvnode secret list -o json"
    )]
    List,
    /// Print the CA certificates (PEM), for clients that take no credential
    #[command(
        after_help = "Examples:\n  kvnode secret ca --secret-file ring.secret >ca.pem\n  kvnode secret ca --token-file shop.credential >ca.pem"
    )]
    Ca,
    /// Print the token of the user root, for the dashboard and other clients
    #[command(
        after_help = "Examples:\n  kvnode secret root-token --secret-file ring.secret\n  kvnode secret root-token -o json"
    )]
    RootToken,
    /// Print all backup keys, as an identity file for the program age
    #[command(
        after_help = "Examples:\n  kvnode secret backup-keys --secret-file ring.secret >keys.txt\n  kvnode secret backup-keys | age -d -i - -o plain.backup BACKUP"
    )]
    BackupKeys,
    /// Start a rotation: add a secret that is trusted but not used, and print its id
    #[command(
        after_help = "Examples:\n  kvnode secret add --secret-file ring.secret\n  kvnode secret add -o json"
    )]
    Add,
    /// Turn a token or an older credential into a credential with the current CAs
    #[command(
        after_help = "Examples:\n  kvnode secret credential shop.credential agent.credential\n  kvnode secret credential --token-file shop.token >shop.credential"
    )]
    Credential {
        /// Replace the content of these files, instead of printing a credential for --token
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Use a secret that all nodes and clients trust by now
    #[command(
        after_help = "Examples:\n  kvnode secret promote 5c1d90e2 --secret-file ring.secret\n  kvnode secret promote 5c1d90e2 -o json"
    )]
    Promote {
        /// The secret's id
        id: String,
    },
    /// Stop trusting a secret that no node uses any more, and keep its backup key
    #[command(
        after_help = "Examples:\n  kvnode secret retire 9b07a3f4 --secret-file ring.secret\n  kvnode secret retire 9b07a3f4 -o json"
    )]
    Retire {
        /// The secret's id
        id: String,
    },
}

impl SecretArgs {
    pub(super) fn is_new(&self) -> bool {
        matches!(self.what, SecretCommand::New { .. })
    }

    fn prints_secret(&self) -> bool {
        match &self.what {
            SecretCommand::New { file } => file.as_ref().is_none_or(|path| path == Path::new("-")),
            SecretCommand::Credential { files } => files.is_empty(),
            SecretCommand::RootToken | SecretCommand::BackupKeys => true,
            SecretCommand::List
            | SecretCommand::Ca
            | SecretCommand::Add
            | SecretCommand::Promote { .. }
            | SecretCommand::Retire { .. } => false,
        }
    }

    pub(super) fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        if self.prints_secret() {
            make_stdout_private()?;
        }
        match self.what {
            SecretCommand::New { file: Some(path) } if path != Path::new("-") => create(&path),
            SecretCommand::New { .. } => print_new(),
            SecretCommand::List => Ok(list(&*given(target)?)),
            SecretCommand::Ca => {
                let pem: String =
                    target.ring_authorities().iter().map(|der| tls::certificate_pem(der)).collect();
                if pem.is_empty() { Err(no_secret()) } else { Ok(text("ca", &pem)) }
            }
            SecretCommand::RootToken => Ok(text("token", given(target)?.in_use().root_token())),
            SecretCommand::BackupKeys => {
                let keys =
                    Some(target.backup_keys()).filter(|keys| !keys.is_empty()).ok_or_else(no_secret)?;
                Ok(Output { json: json!({ "keys": keys }), ..text("key", &keys.join("\n")) })
            }
            SecretCommand::Credential { files } => credentials(target, &files),
            SecretCommand::Add => {
                let secret = Secret::generate()?;
                edit(target, |file| file.add(secret.clone()))?;
                let next = format!(
                    "then renew the clients' credentials and CA files, and run 'kvnode secret promote {}'",
                    secret.id()
                );
                Ok(changed(text("id", secret.id()), &[DISTRIBUTE, &next]))
            }
            SecretCommand::Promote { id } => {
                let next = "also replace the copy that you keep elsewhere, because it cannot read new backups; then take a backup, and remove \
                            the former secret with 'kvnode secret retire ID'";
                Ok(changed(list(&edit(target, |file| file.promote(&id))?), &[DISTRIBUTE, next]))
            }
            SecretCommand::Retire { id } => {
                let next =
                    "clients trust the retired CA until you renew their credentials and CA files again";
                Ok(changed(list(&edit(target, |file| file.retire(&id))?), &[DISTRIBUTE, next]))
            }
        }
    }
}

fn no_secret() -> Diagnostic {
    usage(
        "this command needs the ring's secret",
        "none was given",
        "pass --secret-file FILE (KVNODE_SECRET_FILE)",
    )
}

fn given(target: &ClientOptions) -> Result<Arc<SecretFile>, Diagnostic> {
    target.secrets.as_ref().map(|secrets| secrets.current()).ok_or_else(no_secret)
}

fn unwritable(path: &Path, e: &io::Error) -> Diagnostic {
    let fix = match e.kind() == io::ErrorKind::AlreadyExists {
        true => {
            "keep that file, since backups may need it; choose another name, or rotate with 'kvnode secret add'"
        }
        false => "run the command as the file's owner, in a writable directory with free space",
    };
    Diagnostic::new(errors::FILE_UNREADABLE, format!("cannot write {}", path.display()), e.to_string(), fix)
}

fn replace(path: &Path, text: &str) -> Result<(), Diagnostic> {
    atomic_file::write(path, text.as_bytes(), Readers::Unchanged { new_mode: PRIVATE_MODE })
        .map_err(|e| unwritable(path, &e))
}

fn text(name: &str, value: &str) -> Output {
    let lines = value.lines().map(|line| vec![line.to_owned()]).collect();
    Output::new(value, json!({ name: value }), rows(&[&name.to_uppercase()], lines))
}

fn changed(output: Output, notes: &[&str]) -> Output {
    Output { has_changed: true, notes: notes.iter().map(|note| (*note).to_owned()).collect(), ..output }
}

fn print_new() -> Result<Output, Diagnostic> {
    let secret = Secret::generate()?;
    let mut output = text("secret", &secret.line());
    output.json["id"] = json!(secret.id());
    Ok(output)
}

fn create(path: &Path) -> Result<Output, Diagnostic> {
    let secret = Secret::generate()?;
    let created = OpenOptions::new().write(true).create_new(true).mode(PRIVATE_MODE).open(path);
    let mut file = created.map_err(|e| unwritable(path, &e))?;
    let written = writeln!(file, "{}", secret.line())
        .and_then(|()| file.sync_all())
        .and_then(|()| atomic_file::sync_name(path));
    written.inspect_err(|_| drop(fs::remove_file(path))).map_err(|e| unwritable(path, &e))?;
    let mut output = changed(text("file", &path.display().to_string()), &[]);
    output.json["id"] = json!(secret.id());
    Ok(output)
}

fn list(file: &SecretFile) -> Output {
    let ids = file.ids();
    let row = |id: &String| {
        vec![id.clone(), if id == file.in_use().id() { "in use" } else { "trusted" }.to_owned()]
    };
    let table: Vec<_> = ids.iter().map(row).collect();
    let retired = file.backup_keys().len() - ids.len();
    let json = json!({ "ids": ids, "retired_backup_keys": retired });
    let mut output = Output::new(columns(&table), json, rows(&["ID", "STATE"], table));
    output.notes.extend(
        (retired > 0).then(|| format!("the file also has {}", count_text(retired, "retired backup key"))),
    );
    output
}

fn edit(
    target: &ClientOptions,
    change: impl FnOnce(&mut SecretFile) -> Result<(), String>,
) -> Result<SecretFile, Diagnostic> {
    let mut file = Arc::unwrap_or_clone(given(target)?);
    let path = target.secret_source.as_ref().and_then(SecretSource::path).filter(|path| path.is_file());
    let path = path.ok_or_else(|| {
        usage(
            "nothing was changed",
            "the secret is not in a file",
            "save it in one, and pass --secret-file FILE",
        )
    })?;
    change(&mut file).map_err(|cause| {
        usage("nothing was changed", cause, "'kvnode secret list' shows the secrets and their ids")
    })?;
    replace(path, &file.text())?;
    Ok(file)
}

/// Writes no file unless all of them hold a token.
fn credentials(target: &ClientOptions, files: &[PathBuf]) -> Result<Output, Diagnostic> {
    let secrets = given(target)?;
    let renew = |former: &str, source: &str| {
        UserCredential { authorities: secrets.authorities(), ..parse_token(former)? }.line().ok_or_else(|| {
            let cause = format!("{source} holds no token that 'kvnode user' has issued");
            usage("no credential was issued", cause, "pass a user's token or credential, or issue one with 'kvnode user token NAME --credential'")
        })
    };
    if files.is_empty() {
        return Ok(text(
            "credential",
            &renew(target.token.as_deref().unwrap_or_default(), "--token or --token-file")?,
        ));
    }
    let names: Vec<String> = files.iter().map(|path| path.display().to_string()).collect();
    let lines = files.iter().zip(&names).map(|(path, name)| renew(&read_token(path)?, name));
    for (path, line) in files.iter().zip(lines.collect::<Result<Vec<_>, _>>()?) {
        replace(path, &(line + "\n"))?;
    }
    Ok(changed(Output { json: json!({ "files": names }), ..text("file", &names.join("\n")) }, &[]))
}
