//! Restores the index definitions, rules of the history, users and roles in a backup's header.

use super::{Job, prefixes};
use crate::backups::file;
use crate::backups::retry::retried;
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::input::usage;
use crate::left_behind;
use crate::output::Output;
use crate::ring_name::ring_name;
use crate::user_change::{report_converted, report_where_not_in_force};
use auth::ring_users::{self, Record, RingUser};
use backup::ring_records::{self, HISTORY_PREFIX, INDEX_PREFIX, SavedRecord};
use errors::{Diagnostic, count_text};
use proto::v1;
use serde_json::json;

impl Job<'_> {
    fn wants_users(&self) -> bool {
        self.flags.with_users || self.flags.only_users
    }

    /// Fails before anything has changed if the users that were asked for cannot be restored.
    pub(super) async fn check_users(&self) -> Result<(), Diagnostic> {
        if !self.wants_users() {
            return Ok(());
        } else if self.summary.ring_records(ring_users::PREFIX.as_bytes()) == 0 {
            let cause = format!(
                "{} holds no users; those of a users file are never saved",
                file::name(&self.flags.file)
            );
            return Err(usage("nothing was restored", cause, "omit --with-users and --only-users"));
        }
        // This call only tests whether the ring requires a login, and whether the caller may manage its
        // users.
        let request = v1::ListUsersRequest { name: ring_users::ROOT.to_owned(), ..Default::default() };
        self.client.list_users(request).await.map(drop).map_err(diagnose).map_err(|mut report| {
            if !self.flags.only_users {
                report.fix += "; --without-users restores only the keys";
            }
            report
        })
    }

    fn saved_records(&self, prefix: &[u8]) -> Vec<SavedRecord> {
        let all =
            self.summary.header.iter().flat_map(|header| ring_records::decode(header.ring_records.clone()));
        all.flatten().filter(|record| record.key.starts_with(prefix)).collect()
    }

    /// Loads the users and roles if `users` is true, and otherwise the indexes and the rules of the history.
    async fn load_records(&self, users: bool) -> Result<v1::LoadRingRecordsResponse, Diagnostic> {
        let kinds: &[&[u8]] =
            if users { &[ring_users::PREFIX.as_bytes()] } else { &[INDEX_PREFIX, HISTORY_PREFIX] };
        let mut wanted: Vec<_> = kinds.iter().flat_map(|prefix| self.saved_records(prefix)).collect();
        // Below feature level 7, a user's prefixes also covered the names of collections, which now need
        // grants.
        prefixes::convert(&self.summary, &mut wanted);
        if wanted.is_empty() {
            return Ok(v1::LoadRingRecordsResponse::default());
        }
        let records = ring_records::encode(wanted.iter().map(|record| (&record.key[..], &record.value[..])));
        let request = v1::LoadRingRecordsRequest { records, users };
        retried(self.format, || self.client.load_ring_records(request.clone())).await
    }

    pub(super) async fn restore_definitions(&self) -> Result<(), Diagnostic> {
        self.load_records(false).await.map(drop)
    }

    /// Loads the users into a ring that is still closed, so that no waiting client finds its token unknown.
    /// `None` if none were loaded: they are unwanted or absent, or the ring requires no login.
    pub(super) async fn load_awaited_users(&self) -> Result<Option<v1::LoadRingRecordsResponse>, Diagnostic> {
        if self.flags.without_users || self.summary.ring_records(ring_users::PREFIX.as_bytes()) == 0 {
            return Ok(None);
        }
        match self.load_records(true).await {
            Err(report) if report.code == errors::LOGIN_NOT_REQUIRED => Ok(None),
            loaded => loaded.map(Some),
        }
    }

    fn users_text(&self) -> String {
        count_text(self.summary.ring_records(RingUser::PREFIX.as_bytes()), "user")
    }

    pub(super) fn report_users(&self, loaded: v1::LoadRingRecordsResponse, output: &mut Output) {
        let users = self.users_text();
        output.json["users_restored"] = json!(true);
        output
            .notes
            .push(format!("restored {users}; revoke again the tokens that were revoked after the backup"));
        // The conversion is repeated on a copy, only to report the grants that it has added.
        let mut saved = self.saved_records(ring_users::PREFIX.as_bytes());
        report_converted(&prefixes::convert(&self.summary, &mut saved), output);
        output.warnings.extend(prefixes::warning(&self.summary));
        report_where_not_in_force(&loaded.applied.unwrap_or_default(), output);
    }

    /// Gives the collection `name` the indexes of the file's collection `source`, and says what else the file
    /// has.
    pub(super) async fn restore_indexes_of(&self, source: &str, name: &str, output: &mut Output) {
        let indexes = left_behind::saved_indexes(self.summary.header.as_ref(), source, name);
        let note = left_behind::add_indexes(&self.client, &indexes).await;
        left_behind::report(output, note.into_iter().chain(self.users_note()));
    }

    fn users_note(&self) -> Option<String> {
        let users = self.users_text();
        (self.summary.ring_records(ring_users::PREFIX.as_bytes()) > 0).then(|| {
            format!("the backup also has {users}; to bring them back, restore again with --only-users")
        })
    }

    /// Restores the users if they were asked for, and otherwise says that the backup has some.
    pub(super) async fn restore_users(&self, output: &mut Output) -> Result<(), Diagnostic> {
        output.json["users_restored"] = json!(false);
        if self.wants_users() {
            let loaded = self.load_records(true).await.map_err(|report| match self.flags.only_users {
                true => report,
                false => Diagnostic {
                    message: "the keys are restored, but not the users".to_owned(),
                    cause: format!("{}: {}", report.message, report.cause),
                    fix: format!("{}; then restore again with --only-users", report.fix),
                    ..report
                },
            })?;
            self.report_users(loaded, output);
        }
        left_behind::report(output, self.users_note().filter(|_| !self.wants_users()));
        Ok(())
    }

    pub(super) async fn restore_only_users(&self) -> Result<Output, Diagnostic> {
        if !self.flags.yes && has_terminal() {
            let ring = ring_name(&self.client, self.target).await;
            confirm(&format!(
                "This replaces users and roles in {ring} with the backup's, and revives tokens that were revoked since."
            ))?;
        }
        let mut output =
            self.output(&format!("restored the users of {}", file::name(&self.flags.file))).await;
        self.restore_users(&mut output).await?;
        Ok(output)
    }
}
