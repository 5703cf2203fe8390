//! `user`: edits the users file.

mod permissions;

use crate::confirm::{confirm, has_terminal};
use crate::input::usage;
use crate::output::{Output, columns, rows};
use auth::grant::{Access, Grant, grant_command};
use auth::users_file::{ANONYMOUS, UserEntry, UsersFile, generate_token, hash_of};
use clap::{Args, Subcommand};
use config::env_value;
use errors::Diagnostic;
use errors::text::shell_word;
use permissions::UserPermissions;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// Linux follows no more symlinks in one path either.
const SYMLINKS_MAX: usize = 40;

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
        after_help = "Examples:\n  kvnode user add alice --write '' --administer\n  kvnode user add anonymous --read public/\n  \
        kvnode user add blue --etcd-key-space blue --certificate blue-apiserver"
    )]
    Add(UserArgs),
    /// Add permissions to a user, and keep its others
    #[command(after_help = "Examples:\n  kvnode user grant shop --write orders/\n  \
        kvnode user grant shop --collection etcd --write /shop/\n  \
        kvnode user grant prometheus --collection services --read ''")]
    Grant(UserPermissions),
    /// Remove permissions from a user, exactly as they were granted
    #[command(after_help = "Examples:\n  kvnode user revoke shop --write orders/\n  \
        kvnode user revoke shop --collection etcd --write /shop/")]
    Revoke(UserPermissions),
    /// Replace all of a user's permissions, and report those that it loses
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
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Remove a user
    #[command(
        after_help = "Examples:\n  kvnode user remove alice\n  kvnode user --users users.toml remove shop"
    )]
    Remove {
        /// The user
        name: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// List all users and their permissions
    #[command(after_help = "Examples:\n  kvnode user list\n  kvnode user list -o json")]
    List,
}

impl UserCommand {
    /// What it destroys, unless `--yes` is given.
    fn unconfirmed_effect(&self) -> Option<String> {
        if let UserCommand::Remove { name, yes: false } = self {
            Some(format!("removes the user {name}"))
        } else if let UserCommand::Token { name, only: true, yes: false } = self {
            Some(format!("revokes all present tokens of the user {name}"))
        } else {
            None
        }
    }
}

/// A user with its permissions and certificates.
#[derive(Debug, Args)]
struct UserArgs {
    #[command(flatten)]
    user: UserPermissions,
    /// Authenticate by this name in a client certificate, and issue no token.
    /// Can be repeated
    #[arg(long, value_name = "NAME")]
    certificate: Vec<String>,
    /// Serve the user's etcd requests from this collection; '' for the default.
    /// Without other permission flags, it grants reading and writing all of it
    #[arg(long, value_name = "COLLECTION")]
    etcd_key_space: Option<String>,
}

impl UserArgs {
    fn key_space(&self) -> Option<&String> {
        self.etcd_key_space.as_ref().filter(|name| !name.is_empty())
    }

    /// The permissions that the flags name, or else the whole key space.
    fn grants(&self) -> Vec<Grant> {
        let named = self.user.grants();
        if named.is_empty() { self.key_space().map(|name| whole(name)).into_iter().collect() } else { named }
    }

    /// Replaces the user's permissions. Its certificates and its key space are kept unless new ones are given.
    fn set(self, entry: &mut UserEntry) -> Output {
        let mut output = self.user.set(entry, &self.grants());
        if !self.certificate.is_empty() {
            let before = std::mem::replace(&mut entry.certificates, self.certificate.clone());
            for name in before.iter().filter(|name| !entry.certificates.contains(name)) {
                report(&mut output, "removed", format!("--certificate {}", shell_word(name)));
            }
        }
        if self.etcd_key_space.is_some() && entry.etcd_key_space.as_ref() != self.key_space() {
            let before = std::mem::replace(&mut entry.etcd_key_space, self.key_space().cloned());
            for (change, name) in [("added", self.key_space()), ("removed", before.as_ref())] {
                if let Some(name) = name {
                    report(&mut output, change, format!("--etcd-key-space {}", shell_word(name)));
                }
            }
        }
        output.notes.extend(key_space_hint(&self.user.name, entry));
        output
    }
}

/// Reports that a flag was `added` or `removed`.
fn report(output: &mut Output, change: &str, flag: String) {
    output.notes.push(format!("{change} {flag}"));
    if let Some(all) = output.json.get_mut(change).and_then(Json::as_array_mut) {
        all.push(flag.into());
    }
}

/// The permission to read and write a whole collection.
fn whole(collection: &str) -> Grant {
    Grant::Keys { collection: Some(collection.to_owned()), access: Access::Write, prefix: String::new() }
}

/// A hint if the user has no permission in the key space that it is bound to.
fn key_space_hint(user: &str, entry: &UserEntry) -> Option<String> {
    let name = entry.etcd_key_space.as_ref()?;
    let has_access = entry.collections.contains_key(name)
        || entry.read.iter().chain(&entry.write).any(|prefix| name.starts_with(prefix));
    (!has_access).then(|| {
        format!(
            "the user has no permission in its key space; to grant all of it: {}",
            grant_command(user, &whole(name))
        )
    })
}

/// Changes the entry of an existing user.
fn edit(
    file: &mut UsersFile,
    name: &str,
    change: impl FnOnce(&mut UserEntry) -> Result<Output, Diagnostic>,
) -> Result<Output, Diagnostic> {
    match file.users.get_mut(name) {
        Some(entry) => change(entry),
        None => Err(unknown(file, name)),
    }
}

fn has_collections(file: &UsersFile) -> bool {
    file.users.values().any(|entry| !entry.collections.is_empty() || entry.etcd_key_space.is_some())
}

fn unknown(file: &UsersFile, name: &str) -> Diagnostic {
    let names: Vec<&str> = file.users.keys().map(String::as_str).collect();
    let cause =
        format!("the file has {}", if names.is_empty() { "none".to_owned() } else { names.join(", ") });
    usage(format!("there is no user {name}"), cause, "add one with 'kvnode user add'")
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
                usage(
                    "no users file was given",
                    "neither --users nor KVNODE_USERS is set",
                    "pass it with --users FILE (KVNODE_USERS)",
                )
            })?;
        let path = resolve(&path);
        if let Some(effect) = self.what.unconfirmed_effect().filter(|_| has_terminal()) {
            confirm(&format!("This {effect} in {}.", path.display()))?;
        }
        let _lock = lock(&path);
        let is_new = matches!(self.what, UserCommand::Add(_)) && !path.exists();
        let mut file = if is_new { UsersFile::default() } else { UsersFile::read(&path)? };
        if file.nodes.is_empty() {
            file.nodes = generate_token()?;
        }
        let had_collections = has_collections(&file);
        let mut output = match self.what {
            UserCommand::List => return Ok(list(&file)),
            UserCommand::Add(args) => add(&mut file, args)?,
            UserCommand::Grant(user) => edit(&mut file, &user.name, |entry| user.grant(entry))?,
            UserCommand::Revoke(user) => edit(&mut file, &user.name, |entry| user.revoke(entry))?,
            UserCommand::Set(args) => edit(&mut file, &args.user.name.clone(), |entry| Ok(args.set(entry)))?,
            UserCommand::Token { name, only, .. } => edit(&mut file, &name, |entry| {
                if only {
                    entry.tokens.clear();
                }
                Ok(with_token(&name, Some(issue_token(entry)?)))
            })?,
            UserCommand::Remove { name, .. } => {
                file.users.remove(&name).ok_or_else(|| unknown(&file, &name))?;
                Output { notes: vec![format!("removed the user {name} from {}", path.display())], ..done() }
            }
        };
        write(&path, &file)?;
        if has_collections(&file) && !had_collections {
            output.notes.push(
                "the file now has permissions inside a collection, which nodes before 0.4 reject".to_owned(),
            );
        }
        Ok(output)
    }
}

fn add(file: &mut UsersFile, args: UserArgs) -> Result<Output, Diagnostic> {
    let (grants, etcd_key_space) = (args.grants(), args.key_space().cloned());
    let UserArgs { user, certificate, .. } = args;
    let name = &user.name;
    if file.users.contains_key(name) {
        return Err(usage(
            format!("the user {name} already exists"),
            "user names must be unique",
            "choose another name, or add permissions with 'kvnode user grant'",
        ));
    }
    let mut entry = UserEntry { certificates: certificate, etcd_key_space, ..UserEntry::default() };
    entry.set_grants(&grants);
    let needs_token = name != ANONYMOUS && entry.certificates.is_empty();
    let mut output = with_token(name, needs_token.then(|| issue_token(&mut entry)).transpose()?);
    output.notes.extend(user.etcd_hint());
    output.notes.extend(key_space_hint(name, &entry));
    file.users.insert(name.clone(), entry);
    Ok(output)
}

fn done() -> Output {
    let mut output =
        Output::new("done", json!({ "done": true }), rows(&["DONE"], vec![vec!["yes".to_owned()]]));
    output.has_changed = true;
    output
}

fn list(file: &UsersFile) -> Output {
    let quoted = |all: &[String]| all.iter().map(|p| format!("'{p}'")).collect::<Vec<_>>().join(" ");
    let inside = |e: &UserEntry| -> Vec<String> {
        let grants = e.grants().into_iter().filter(|g| matches!(g, Grant::Keys { collection: Some(_), .. }));
        grants.map(|grant| grant.to_string()).collect()
    };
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
            inside(e).join(", "),
            if e.checks { "yes" } else { "" }.to_owned(),
            e.etcd_key_space.clone().unwrap_or_default(),
        ]
    };
    let table = rows(
        &[
            "USER",
            "READS",
            "WRITES",
            "RING",
            "TOKENS",
            "CERTIFICATES",
            "IN_COLLECTIONS",
            "CHECKS",
            "ETCD_KEY_SPACE",
        ],
        file.users.iter().map(row).collect(),
    );
    let all: Vec<_> = file
        .users
        .iter()
        .map(|(name, e)| {
            json!({
                "user": name, "read": e.read, "write": e.write, "watch": e.monitor, "administer": e.administer,
                "tokens": e.tokens.len(), "certificates": e.certificates, "collections": e.collections, "checks": e.checks,
                "etcd_key_space": e.etcd_key_space,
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
    platform::copy_acl(old, new)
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
