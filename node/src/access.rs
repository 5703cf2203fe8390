//! The doors of the client port: who may ask for what.
//!
//! A request passes two questions at the edge, and none inside:
//! 1. Whether a browser sent it for a page that is not the node's ([`Access::check_page`]); always asked, but of plain gRPC over
//!    HTTP/2, which no browser sends.
//! 2. Who sent it ([`Access::caller`]), where there is a users' file. What the [`Caller`] may do is asked when a request is
//!    handed to the core ([`crate::handle::NodeHandle`]), and with [`Caller::may`] by whatever does not go there.

mod credentials;
mod foreign;
mod names;
mod openness;
mod rights;
pub(crate) mod users;

pub(crate) use credentials::{presented, set_cookie};
pub(crate) use foreign::may_be_of_page;
pub use rights::{Caller, Right};

use crate::error::{self, Report};
use crate::identity::CertificateNames;
use core::time::Duration;
use http::{Extensions, HeaderMap, Request};
use names::Names;
use parking_lot::RwLock;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use users::{Users, UsersFile};

/// How often it is looked whether the users' file has changed. Secrets of containers are replaced without a word.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// What is asked of whoever wants something.
#[derive(Debug, Default)]
pub struct Access {
    names: Names,
    /// None if nobody is asked for a name.
    users: Option<Known>,
}

/// The users' file, as it was read last.
#[derive(Debug)]
struct Known {
    path: PathBuf,
    users: RwLock<Arc<Users>>,
    /// Why the file on disk is not the one in force.
    error: RwLock<Option<Report>>,
}

impl Access {
    /// `names` are further ones under which browsers open this node's pages; `users` is the users' file.
    pub fn new(names: &[String], users: Option<&Path>) -> Result<Access, Report> {
        let known = |path: &Path| {
            let users = Users::new(UsersFile::read(path)?, &Users::default());
            Ok(Known { path: path.to_owned(), users: RwLock::new(Arc::new(users)), error: RwLock::default() })
        };
        Ok(Access { names: Names::new(names), users: users.map(known).transpose()? })
    }

    /// Whether callers are asked who they are.
    pub(crate) fn has_users(&self) -> bool {
        self.users.is_some()
    }

    /// Refuses what a browser sent for a page that is not the node's own.
    pub(crate) fn check_page<B>(&self, request: &Request<B>) -> Result<(), Report> {
        foreign::check(&self.names, request.method(), request.uri(), request.headers())
    }

    /// On whose behalf a request is.
    pub(crate) fn caller(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Caller, Report> {
        let Some(known) = &self.users else { return Ok(Caller::ANYBODY) };
        let users = known.users.read();
        let refused = |cause: &str| Err(not_known(cause));
        match presented(headers) {
            Err(cause) => refused(cause),
            Ok(Some(said)) => match users.of_token(&said.token) {
                Some(user) if said.name.as_ref().is_none_or(|n| *n == user.name || n.is_empty()) => {
                    Ok(Caller::user(user, Some(&said.token)))
                }
                Some(_) => refused("its token belongs to another name than the one given with it"),
                None => refused("its token is not one of the users' file"),
            },
            Ok(None) => {
                let certificate = extensions.get::<CertificateNames>();
                let user = certificate.and_then(|c| users.of_certificate(c)).or_else(|| users.anonymous());
                match user {
                    Some(user) => Ok(Caller::user(user, None)),
                    None if certificate.is_some() => {
                        refused("no name in its certificate is in the users' file")
                    }
                    None => refused("it says nothing of who sent it"),
                }
            }
        }
    }

    /// The token by which this node asks others for what they watch, if they know it.
    pub(crate) fn nodes_token(&self) -> Option<String> {
        self.users.as_ref().and_then(|known| known.users.read().nodes_token())
    }

    /// A finding for `status` while the users file is unreadable or invalid: a removed user still has access then.
    pub(crate) fn finding(&self) -> Option<String> {
        let error = self.users.as_ref()?.error.read();
        let report = error.as_ref()?;
        Some(format!("{} ({}): its last valid version stays in force", report.message, report.cause))
    }

    /// Takes each new version of the users' file until `shutdown`. One that cannot be used changes nothing.
    pub(crate) async fn keep_current(self: Arc<Self>, shutdown: CancellationToken) {
        let Some(known) = &self.users else { return };
        let mut last = None;
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(LOOK_INTERVAL) => {}
            }
            let path = known.path.clone();
            let Ok(read) = tokio::task::spawn_blocking(move || UsersFile::read(&path)).await else { return };
            if last.as_ref() == Some(&read) {
                continue;
            }
            match &read {
                Ok(file) => known.replace(file.clone(), last.is_some()),
                Err(report) => {
                    tracing::warn!(
                        cause = report.cause,
                        fix = report.fix,
                        "{}; the one before holds",
                        report.message
                    );
                }
            }
            *known.error.write() = read.as_ref().err().cloned();
            last = Some(read);
        }
    }
}

impl Known {
    fn replace(&self, file: UsersFile, is_new: bool) {
        let before = Arc::clone(&self.users.read());
        let users = Users::new(file, &before);
        if is_new {
            tracing::info!(users = users.count(), file = %self.path.display(), "took the new users' file");
        }
        *self.users.write() = Arc::new(users);
    }
}

fn not_known(cause: &str) -> Report {
    Report::new(
        error::NOT_KNOWN,
        "this node answers only those it knows; nothing was done",
        cause,
        "say who you are: --token TOKEN (KVNODE_TOKEN), 'Authorization: Bearer TOKEN', or log in on the dashboard; \
         'kvnode user' makes tokens",
    )
}
