//! `user`: edits the users file.

use crate::output::{Output, columns, rows};
use auth::users_file::{ANONYMOUS, UserEntry, UsersFile, generate_token, hash_of};
use clap::{Args, Subcommand};
use config::env_value;
use errors::Diagnostic;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// Linux follows no more symlinks in one path either.
const SYMLINKS_MAX: usize = 40;
/// The extended attribute that holds a file's POSIX ACL, and the size limit of such attributes.
const ACL: &str = "system.posix_acl_access";
const ACL_BYTES_MAX: usize = 64 << 10;

/// Manage users, tokens and permissions in the users file
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode user --users users.toml add alice --write '' --monitor\n  \
    kvnode user --users users.toml add shop --read prices/ --write carts/\n  \
    kvnode --listen 10.2.1.3 --users users.toml")]
pub(crate) struct User {
    /// The users file; 'add' creates it if needed [env: KVNODE_USERS]
    #[arg(long = "users", id = "users_file", value_name = "FILE", global = true)]
    file: Option<PathBuf>,
    #[command(subcommand)]
    what: UserCommand,
}

#[derive(Debug, Subcommand)]
enum UserCommand {
    /// Add a user and print its token, which cannot be retrieved later
    #[command(
        after_help = "Examples:\n  kvnode user add alice --write '' --administer\n  kvnode user add anonymous --read public/"
    )]
    Add(UserArgs),
    /// Replace a user's permissions
    #[command(
        after_help = "Examples:\n  kvnode user set alice --read '' --monitor\n  kvnode user set shop --write carts/"
    )]
    Set(UserArgs),
    /// Issue an additional token for a user
    #[command(after_help = "Examples:\n  kvnode user token alice\n  kvnode user token alice --only")]
    Token {
        /// The user
        name: String,
        /// Revoke the user's previous tokens
        #[arg(long)]
        only: bool,
    },
    /// Remove a user
    #[command(
        after_help = "Examples:\n  kvnode user remove alice\n  kvnode user --users users.toml remove shop"
    )]
    Remove {
        /// The user
        name: String,
    },
    /// List all users and their permissions
    #[command(after_help = "Examples:\n  kvnode user list\n  kvnode user list -o json")]
    List,
}

/// A user and its permissions.
#[derive(Debug, Args)]
struct UserArgs {
    /// The user; 'anonymous' applies to clients without a token or certificate
    name: String,
    /// Allow reading keys with this prefix; '' for all keys. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    read: Vec<String>,
    /// Allow reading and writing keys with this prefix; '' for all keys. Can be repeated
    #[arg(long, value_name = "PREFIX")]
    write: Vec<String>,
    /// Allow viewing nodes, load, settings and the dashboard; --watch is its
    /// deprecated name
    #[arg(long, alias = "watch")]
    monitor: bool,
    /// Allow adding, removing and stopping nodes, administering the ring and
    /// running benchmarks; implies --monitor
    #[arg(long)]
    administer: bool,
    /// Authenticate by this name in a client certificate, and issue no token.
    /// Can be repeated
    #[arg(long, value_name = "NAME")]
    certificate: Vec<String>,
}

impl UserArgs {
    /// Builds the user's entry, keeping its existing tokens.
    fn entry(self, before: UserEntry) -> UserEntry {
        let certificates = if self.certificate.is_empty() { before.certificates } else { self.certificate };
        let UserArgs { read, write, monitor, administer, .. } = self;
        UserEntry { tokens: before.tokens, certificates, read, write, monitor, administer }
    }
}

fn unknown(file: &UsersFile, name: &str) -> Diagnostic {
    let names: Vec<&str> = file.users.keys().map(String::as_str).collect();
    let cause =
        format!("the file has {}", if names.is_empty() { "none".to_owned() } else { names.join(", ") });
    Diagnostic::new(
        errors::USAGE,
        format!("there is no user {name}"),
        cause,
        "add one with 'kvnode user add'",
    )
}

/// Generates a token and stores its hash in the entry.
fn issue_token(entry: &mut UserEntry) -> Result<String, Diagnostic> {
    let token = generate_token()?;
    entry.tokens.push(hash_of(&token));
    Ok(token)
}

fn with_token(name: &str, token: Option<String>) -> Output {
    let plain = token.clone().unwrap_or_default();
    let mut output = Output::new(
        plain.clone(),
        json!({ "user": name, "token": token }),
        rows(&["TOKEN"], vec![vec![plain]]),
    );
    output.has_changed = true;
    output
}

impl User {
    pub(super) fn run(self, env: &BTreeMap<String, String>) -> Result<Output, Diagnostic> {
        let path =
            self.file.or_else(|| env_value(env, "KVNODE_USERS").map(PathBuf::from)).ok_or_else(|| {
                Diagnostic::new(
                    errors::USAGE,
                    "no users file was given",
                    "neither --users nor KVNODE_USERS is set",
                    "pass it with --users FILE (KVNODE_USERS)",
                )
            })?;
        let path = resolve(&path);
        let _lock = lock(&path);
        let is_new = matches!(self.what, UserCommand::Add(_)) && !path.exists();
        let mut file = if is_new { UsersFile::default() } else { UsersFile::read(&path)? };
        if file.nodes.is_empty() {
            file.nodes = generate_token()?;
        }
        let output = match self.what {
            UserCommand::List => return Ok(list(&file)),
            UserCommand::Add(named) => {
                let name = named.name.clone();
                if file.users.contains_key(&name) {
                    return Err(Diagnostic::new(
                        errors::USAGE,
                        format!("the user {name} already exists"),
                        "user names must be unique",
                        "change its permissions with 'kvnode user set'",
                    ));
                }
                let mut entry = named.entry(UserEntry::default());
                let needs_token = name != ANONYMOUS && entry.certificates.is_empty();
                let token = needs_token.then(|| issue_token(&mut entry)).transpose()?;
                file.users.insert(name.clone(), entry);
                with_token(&name, token)
            }
            UserCommand::Set(named) => {
                let name = named.name.clone();
                let before = file.users.remove(&name).ok_or_else(|| unknown(&file, &name))?;
                file.users.insert(name, named.entry(before));
                done()
            }
            UserCommand::Token { name, only } => {
                let mut entry = file.users.remove(&name).ok_or_else(|| unknown(&file, &name))?;
                if only {
                    entry.tokens.clear();
                }
                let token = issue_token(&mut entry)?;
                file.users.insert(name.clone(), entry);
                with_token(&name, Some(token))
            }
            UserCommand::Remove { name } => {
                file.users.remove(&name).ok_or_else(|| unknown(&file, &name))?;
                done()
            }
        };
        write(&path, &file)?;
        Ok(output)
    }
}

fn done() -> Output {
    let mut output =
        Output::new("done", json!({ "done": true }), rows(&["DONE"], vec![vec!["yes".to_owned()]]));
    output.has_changed = true;
    output
}

fn list(file: &UsersFile) -> Output {
    let quoted = |all: &[String]| all.iter().map(|p| format!("'{p}'")).collect::<Vec<_>>().join(" ");
    let row = |(name, e): (&String, &UserEntry)| {
        let ring = if e.administer {
            "administer"
        } else if e.monitor {
            "watch"
        } else {
            ""
        };
        vec![
            name.clone(),
            quoted(&e.read),
            quoted(&e.write),
            ring.to_owned(),
            e.tokens.len().to_string(),
            e.certificates.join(" "),
        ]
    };
    let table = rows(
        &["USER", "READS", "WRITES", "RING", "TOKENS", "CERTIFICATES"],
        file.users.iter().map(row).collect(),
    );
    let all: Vec<_> = file
        .users
        .iter()
        .map(|(name, e)| {
            json!({
                "user": name, "read": e.read, "write": e.write, "watch": e.monitor, "administer": e.administer,
                "tokens": e.tokens.len(), "certificates": e.certificates,
            })
        })
        .collect();
    Output::new(columns(&table), json!({ "users": all }), table)
}

/// The file that `path` names once symlinks are followed. It need not exist.
fn resolve(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..SYMLINKS_MAX {
        let Ok(target) = std::fs::read_link(&path) else { break };
        path = path.parent().unwrap_or(Path::new("")).join(target);
    }
    path
}

/// Serializes concurrent edits, which would otherwise undo each other. The lock is on the directory, since the file is replaced.
fn lock(path: &Path) -> Option<File> {
    let directory = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Some network file systems have no locks on directories; a single edit works there all the same.
    File::open(directory).ok().filter(|directory| directory.lock().is_ok())
}

/// Gives `new` the owner, group, mode and ACL of the file that it replaces, so that the node can still read it.
fn copy_permissions(old: &File, new: &File) -> io::Result<()> {
    let metadata = old.metadata()?;
    fchown(new, Some(metadata.uid()), Some(metadata.gid()))?;
    new.set_permissions(metadata.permissions())?;
    let mut acl = vec![0; ACL_BYTES_MAX];
    if let Ok(length) = fgetxattr(old, ACL, acl.as_mut_slice()) {
        acl.truncate(length);
        fsetxattr(new, ACL, &acl, XattrFlags::empty())?;
    }
    Ok(())
}

/// Replaces the file atomically. A new file is readable by its owner only.
fn write(path: &Path, file: &UsersFile) -> Result<(), Diagnostic> {
    let text = file.text()?;
    // Never write a file that nodes would reject.
    UsersFile::parse(text.as_bytes(), &path.display().to_string())?;
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}", std::process::id()));
    let temporary = PathBuf::from(temporary);
    let written =
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary).and_then(|mut f| {
            f.write_all(text.as_bytes())?;
            if path.exists() {
                copy_permissions(&File::open(path)?, &f)?;
            }
            f.sync_all()?;
            std::fs::rename(&temporary, path)
        });
    written.map_err(|e| {
        // The temporary file may not exist.
        let _ = std::fs::remove_file(&temporary);
        let message = format!("cannot write the users file {}", path.display());
        let fix = "run this as root or as the file's owner, with write access to its directory";
        Diagnostic::new(errors::FILE_UNREADABLE, message, e.to_string(), fix)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;

    #[test]
    fn both_names_of_the_monitor_flag_write_the_released_file_format() {
        for flag in ["--monitor", "--watch"] {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("users.toml");
            let run = |words: &[&str]| {
                let args = [&["user", "--users", path.to_str().unwrap()], words].concat();
                let matches =
                    User::augment_args(clap::Command::new("user")).try_get_matches_from(args).unwrap();
                User::from_arg_matches(&matches).unwrap().run(&BTreeMap::new()).unwrap()
            };
            run(&["add", "alice", flag]);
            let text = std::fs::read_to_string(&path).unwrap();
            assert!(text.contains("\nwatch = true\n") && !text.contains("\nmonitor"), "{text}");
            assert_eq!(run(&["list"]).json["users"][0]["watch"], true);
        }
    }
}
