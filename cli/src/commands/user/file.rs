//! `user` on a users file, which the command reads, changes and replaces without asking any node.

mod layout;

use super::edit::UserEdit;
use super::{UserCommand, list};
use crate::confirm::{confirm, has_terminal};
use crate::input::usage;
use crate::output::Output;
use auth::ring_users::RingUser;
use auth::users_file::{ANONYMOUS, UsersFile, generate_token};
use errors::Diagnostic;
use platform::atomic_file::{self, PRIVATE_MODE, Readers};
use serde_json::json;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

/// Linux follows no more symlinks in one path either.
const SYMLINKS_MAX: usize = 40;

/// Runs the command on a file, which `KVNODE_USERS` has named if `is_from_variable`, and otherwise `--users`.
pub(super) fn run(what: UserCommand, path: &Path, is_from_variable: bool) -> Result<Output, Diagnostic> {
    let path = resolve(path);
    // The listings take the ring's messages. A file's users have no revision, and no columns for roles and
    // passwords, which the 0 and the `false` below say.
    let message = |(name, entry): (&String, &auth::users_file::UserEntry)| {
        RingUser::from(entry.clone()).to_wire(name, 0)
    };
    let mut output = match what {
        UserCommand::Edit(edit) => change(&edit, &path)?,
        UserCommand::List => {
            list::users(&UsersFile::read(&path)?.users.iter().map(message).collect::<Vec<_>>(), false)
        }
        UserCommand::Tokens { name } => {
            let file = UsersFile::read(&path)?;
            list::tokens(&file.users.get_key_value(&name).map(message).ok_or_else(|| unknown(&file, &name))?)
        }
        UserCommand::Import { .. } => {
            return Err(usage("nothing was imported", "'import' writes to the ring", "omit --users"));
        }
        UserCommand::Role(_) => return Err(only_in_ring()),
    };
    let target = format!("the users file {}", path.display());
    // The note says which file was used. A script that has named the file gets none, because it may take
    // everything that the command prints for the token.
    if is_from_variable || io::stderr().is_terminal() {
        output.notes.push(format!("in {target}"));
    }
    output.json["target"] = json!(target);
    Ok(output)
}

fn only_in_ring() -> Diagnostic {
    let fix = "manage the ring's users instead: omit --users, and unset KVNODE_USERS";
    usage("nothing was changed", "a users file has neither roles nor expiring tokens", fix)
}

fn change(edit: &UserEdit, path: &Path) -> Result<Output, Diagnostic> {
    if let Some(effect) = edit.unconfirmed_effect().filter(|_| has_terminal()) {
        confirm(&format!("This {effect} in {}.", path.display()))?;
    }
    let (_lock, name) = (lock(path), edit.name());
    let former = if edit.is_add() && !path.exists() { Vec::new() } else { UsersFile::read_bytes(path)? };
    let mut file = UsersFile::parse(&former, &path.display().to_string())?;
    // `nodes` is the token with which the nodes query each other.
    if file.nodes.is_empty() {
        file.nodes = generate_token()?;
    }
    if !edit.is_add() && !file.users.contains_key(name) {
        return Err(unknown(&file, name));
    }
    // This is `None` before an addition, and after a removal.
    let mut user = file.users.remove(name).map(RingUser::from);
    let output = edit.apply(&mut user)?;
    if let Some(user) = user {
        if !user.roles.is_empty() || !user.expiries.is_empty() {
            return Err(only_in_ring());
        } else if name != ANONYMOUS && user.credentials().next().is_none() {
            let cause = "a user of a users file needs a token or a certificate";
            return Err(usage(
                "the last token was not revoked",
                cause,
                "first issue another with 'kvnode user token', or remove the user",
            ));
        }
        file.users.insert(name.to_owned(), user.entry);
    }
    write(path, &file, &former)?;
    Ok(output)
}

fn unknown(file: &UsersFile, name: &str) -> Diagnostic {
    let names: Vec<&str> = file.users.keys().map(String::as_str).collect();
    let cause =
        format!("the file has {}", if names.is_empty() { "none".to_owned() } else { names.join(", ") });
    usage(format!("there is no user {name}"), cause, "add one with 'kvnode user add'")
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

/// Serializes concurrent edits, which would otherwise undo each other. The lock is on the directory, since
/// the file is replaced.
fn lock(path: &Path) -> Option<File> {
    let directory = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Some network file systems have no locks on directories; a single edit works there all the same.
    File::open(directory).ok().filter(|directory| directory.lock().is_ok())
}

/// Replaces the file atomically. A new file is readable by its owner only.
fn write(path: &Path, file: &UsersFile, former: &[u8]) -> Result<(), Diagnostic> {
    let text = file.text()?;
    // Never write a file that nodes would reject.
    UsersFile::parse(text.as_bytes(), &path.display().to_string())?;
    // The former comments and layout are kept only if the result parses to the same content.
    let is_same = |kept: &String| UsersFile::parse(kept.as_bytes(), "").is_ok_and(|parsed| parsed == *file);
    let text = layout::keep(former, &text).filter(is_same).unwrap_or(text);
    atomic_file::write(path, text.as_bytes(), Readers::Unchanged { new_mode: PRIVATE_MODE }).map_err(|e| {
        let message = format!("cannot write the users file {}", path.display());
        let fix = "run this as root or as the file's owner, with write access to its directory";
        Diagnostic::new(errors::FILE_UNREADABLE, message, e.to_string(), fix)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{FromArgMatches, Subcommand};

    fn user(path: &Path, line: &str) -> Output {
        let command = UserCommand::augment_subcommands(clap::Command::new("user"));
        let matches = command.try_get_matches_from(["user"].into_iter().chain(line.split(' '))).unwrap();
        run(UserCommand::from_arg_matches(&matches).unwrap(), path, false).unwrap()
    }

    #[test]
    fn the_monitor_flag_writes_the_released_file_format() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("users.toml");
        user(&path, "add alice --monitor");
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains("\nwatch = true\n") && !text.contains("\nmonitor"), "{text}");
        assert_eq!(user(&path, "list").json["users"][0]["watch"], true);
    }

    #[test]
    fn an_edit_keeps_the_comments_and_the_layout_of_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("users.toml");
        let before = "# Ours.\nnodes = 'n'\n\n# The shop.\n[users.shop] # since May\ncertificates = ['shop']\nread = [\n  'a/', # first\n  'b/', # second\n]\n\
                      watch = false # for now\n\n# Everyone.\n[users.anonymous]\n# The end.\n";
        std::fs::write(&path, before).unwrap();
        user(&path, "grant shop --monitor");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), before.replace("false", "true"));
        for line in [
            "grant shop --read c/ --collection etcd",
            "add new --write n/",
            "grant shop --read d/",
            "remove new",
        ] {
            user(&path, line);
            let text = std::fs::read_to_string(&path).unwrap();
            let mut comments = before.lines().filter_map(|line| line.find('#').map(|at| &line[at..]));
            assert!(comments.all(|comment| text.contains(comment)), "{line}: {text}");
        }
    }
}
