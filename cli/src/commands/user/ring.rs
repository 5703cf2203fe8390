//! `user` on the ring. A change reads a user, and writes it back on the condition that it has not changed.

use super::edit::UserEdit;
use super::{RoleCommand, UserCommand, done, list};
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::input::usage;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::ring_name::ring_name;
use crate::user_change::report_where_not_in_force;
use crate::user_records::{roles, users};
use auth::ring_users::{RingUser, Role, check_collection_prefixes};
use auth::users_file::UsersFile;
use client::Client;
use errors::{Diagnostic, Exit, count_text, key_text};
use messages::compat::Level;
use prost::Message;
use proto::v1;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;

/// How often a change starts again because another came first.
const ATTEMPTS_MAX: usize = 20;
/// The size of one request of an import.
const BATCH_BYTES: usize = 100 << 10;

struct Ring {
    client: Client,
    name: String,
}

pub(super) async fn run(what: UserCommand, target: &ClientOptions) -> Result<Output, Diagnostic> {
    let client = target.connect().await.map_err(|report| {
        let fix = format!("{}; to edit a users file, pass --users FILE (KVNODE_USERS)", report.fix);
        Diagnostic { fix, ..report }
    })?;
    let ring = Ring { name: ring_name(&client, target).await, client };
    let mut output = match what {
        UserCommand::Edit(edit) => {
            ring.confirm(edit.unconfirmed_effect())?;
            retried(async || ring.edit(&edit).await).await?
        }
        // The empty name selects all. `true` adds the columns that only the ring's users have.
        UserCommand::List => list::users(&users(&ring.client, "").await?, true),
        UserCommand::Tokens { name } => {
            list::tokens(&ring.user(&name).await?.ok_or_else(|| ring.unknown(&name))?)
        }
        UserCommand::Import { source, overwrite } => ring.import(&source, overwrite).await?,
        UserCommand::Role(RoleCommand::List) => list::roles(&roles(&ring.client, "").await?),
        UserCommand::Role(RoleCommand::Set { name, permissions }) => {
            let set = async || {
                let former = roles(&ring.client, &name)
                    .await?
                    .into_iter()
                    .find(|role| role.name == name)
                    .unwrap_or_default();
                let mut role = RingUser::from(Role::from_wire(&former).permissions);
                let output = permissions.set_role(&mut role);
                let put_roles = vec![Role { permissions: role.entry }.to_wire(&name, former.revision)];
                ring.apply(v1::ApplyUsersRequest { put_roles, ..Default::default() }, output).await
            };
            retried(set).await?
        }
        UserCommand::Role(RoleCommand::Remove { name, yes }) => {
            ring.confirm((!yes).then(|| format!("removes the role {name} from all its users")))?;
            let output = Output { notes: vec![format!("removed the role {name}")], ..done() };
            ring.apply(v1::ApplyUsersRequest { remove_roles: vec![name], ..Default::default() }, output)
                .await?
        }
    };
    output.notes.push(format!("in {}", ring.name));
    output.json["target"] = json!(ring.name);
    Ok(output)
}

/// Repeats a change whose write has failed because the user or role was changed after it was read.
async fn retried(change: impl AsyncFn() -> Result<Output, Diagnostic>) -> Result<Output, Diagnostic> {
    for _ in 1..ATTEMPTS_MAX {
        match change().await {
            Err(report) if report.code == errors::VERSION_DIFFERS => {}
            result => return result,
        }
    }
    change().await
}

impl Ring {
    /// Asks on a terminal before a change with this effect. `None` needs no question, and scripts get none.
    fn confirm(&self, effect: Option<String>) -> Result<(), Diagnostic> {
        effect
            .filter(|_| has_terminal())
            .map_or(Ok(()), |effect| confirm(&format!("This {effect} in {}.", self.name)))
    }

    fn unknown(&self, name: &str) -> Diagnostic {
        let fix = "add one with 'kvnode user add'; for a user of a users file, pass --users FILE";
        usage(format!("there is no user {name}"), format!("{} has none of this name", self.name), fix)
    }

    async fn user(&self, name: &str) -> Result<Option<v1::User>, Diagnostic> {
        Ok(users(&self.client, name).await?.into_iter().find(|user| user.name == name))
    }

    /// Refuses a grant of `--collections` below the feature level for it, because an older node would drop
    /// that grant and report success.
    async fn check_level(&self, request: &v1::ApplyUsersRequest) -> Result<(), Diagnostic> {
        let of_users = request.put_users.iter().flat_map(|user| &user.permissions);
        let mut all = of_users.chain(request.put_roles.iter().flat_map(|role| &role.permissions));
        if all.all(|permissions| permissions.collection_prefixes.is_empty()) {
            return Ok(());
        }
        let durability = self.client.status().await.map_err(diagnose)?.durability.unwrap_or_default();
        check_collection_prefixes(Level::from_number(durability.feature_level))
    }

    async fn send(&self, request: v1::ApplyUsersRequest) -> Result<v1::ApplyUsersResponse, Diagnostic> {
        self.check_level(&request).await?;
        self.client.apply_users(request).await.map_err(diagnose).map_err(|report| match report.code.outcome {
            errors::Outcome::NotDone => report,
            errors::Outcome::Unknown => {
                let fix = "check with 'kvnode user list' before you retry; a token that was not printed must be issued again".to_owned();
                Diagnostic { fix, ..report }
            }
        })
    }

    async fn apply(&self, request: v1::ApplyUsersRequest, mut output: Output) -> Result<Output, Diagnostic> {
        report_where_not_in_force(&self.send(request).await?, &mut output);
        Ok(output)
    }

    async fn edit(&self, edit: &UserEdit) -> Result<Output, Diagnostic> {
        let (name, mut request) = (edit.name(), v1::ApplyUsersRequest::default());
        let former = self.user(name).await?;
        if former.is_none() && !edit.is_add() {
            return Err(self.unknown(name));
        }
        let mut user = former.as_ref().map(RingUser::from_wire);
        let mut output = edit.apply(&mut user)?;
        // The write keeps the user's etcd password only if it has `has_password` set. A new user has the
        // revision 0.
        let v1::User { revision, mut has_password, .. } = former.unwrap_or_default();
        // `only` asks for the new token to be the user's only one.
        if has_password && let UserEdit::Token { only: true, remove_password, .. } = edit {
            has_password = !remove_password;
            // The token of a login is derived from the password, so it can only be revoked together with
            // that.
            let note = if has_password {
                "warning: the user's etcd password and its logins stay valid; to end them, add --remove-password"
            } else {
                "removed the password and its logins; give etcd's clients the token, or run 'etcdctl user passwd'"
            };
            output.notes.push(note.to_owned());
        }
        match user {
            Some(user) => request.put_users.push(v1::User { has_password, ..user.to_wire(name, revision) }),
            None => request.remove_users.push(name.to_owned()),
        }
        self.apply(request, output).await
    }

    /// Adds the users of a users file. It can be repeated after an interruption, because users that are
    /// already the same are skipped.
    async fn import(&self, path: &Path, may_overwrite: bool) -> Result<Output, Diagnostic> {
        let file = UsersFile::read(path)?;
        let present: BTreeMap<String, v1::User> =
            users(&self.client, "").await?.into_iter().map(|u| (u.name.clone(), u)).collect();
        let (mut batches, mut batch_bytes, mut unchanged) = (vec![Vec::new()], 0, 0);
        for (name, entry) in file.users {
            let user =
                RingUser::from(entry).to_wire(&name, present.get(&name).map_or(0, |former| former.revision));
            if present.get(&name) == Some(&user) {
                unchanged += 1;
                continue;
            } else if user.revision > 0 && !may_overwrite {
                let cause = format!("{} already has another user \"{}\"", self.name, key_text(&name));
                return Err(usage(
                    "nothing was imported",
                    cause,
                    "remove it from the file, or replace the ring's with --overwrite",
                ));
            }
            if batch_bytes > BATCH_BYTES {
                batches.push(Vec::new());
                batch_bytes = 0;
            }
            batch_bytes += user.encoded_len();
            batches.last_mut().expect("there is a batch").push(user);
        }
        let (imported, mut applied) =
            (batches.iter().map(Vec::len).sum::<usize>(), v1::ApplyUsersResponse::default());
        for put_users in batches.into_iter().filter(|batch| !batch.is_empty()) {
            applied = self.send(v1::ApplyUsersRequest { put_users, ..Default::default() }).await?;
        }
        let rest =
            if unchanged > 0 { format!("; {unchanged} were in the ring already") } else { String::new() };
        let table = rows(&["IMPORTED", "UNCHANGED"], vec![vec![imported.to_string(), unchanged.to_string()]]);
        let json = json!({ "imported": imported, "unchanged": unchanged });
        let mut output = Output {
            has_changed: true,
            ..Output::new(format!("imported {}{rest}", count_text(imported, "user")), json, table)
        };
        report_where_not_in_force(&applied, &mut output);
        // That the nodes' users file still shadows these users is no finding. It is expected until the nodes
        // are restarted without the file.
        if applied.unconfirmed.is_empty() && applied.without_login.is_empty() {
            output.exit = Exit::Done;
        }
        Ok(output)
    }
}
