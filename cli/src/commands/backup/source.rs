//! The ring that `kvnode backup` saves, and the keys that protect its backup.
//!
//! Invariant: a ring with a secret is saved unencrypted only on request.

use super::download::{Download, Extent};
use super::output_file::usage;
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::Format;
use client::Client;
use destination::encryption::BackupKeys;
use errors::Diagnostic;

pub(super) struct Source<'a> {
    pub(super) target: &'a ClientOptions,
    /// The keys of the command's secret. They also open the earlier backups.
    pub(super) keys: BackupKeys,
    pub(super) is_encrypted: bool,
    wants_unencrypted: bool,
}

impl<'a> Source<'a> {
    pub(super) fn new(target: &'a ClientOptions, wants_unencrypted: bool) -> Result<Source<'a>, Diagnostic> {
        let texts = target.backup_keys();
        let is_encrypted = !wants_unencrypted && !texts.is_empty();
        Ok(Source { target, keys: BackupKeys::parse(texts)?, is_encrypted, wants_unencrypted })
    }

    /// The keys for the new backup, which are none if it is not encrypted.
    pub(super) fn encrypting_keys(&self) -> BackupKeys {
        if self.is_encrypted { self.keys.clone() } else { BackupKeys::default() }
    }

    /// Starts a backup. It fails before the first byte if the ring has a secret that the command lacks.
    pub(super) async fn download(
        &self,
        client: &Client,
        extent: Extent<'_>,
        format: Format,
    ) -> Result<Download, Diagnostic> {
        let download = Download::start(client, extent, format).await?;
        if self.is_encrypted || self.wants_unencrypted {
            return Ok(download);
        }
        let has_secret = match client.status().await.map_err(diagnose) {
            Ok(status) => !status.secrets.is_empty(),
            // Only a ring with a secret issues credentials that name its authority.
            Err(denied) if denied.code == errors::PERMISSION_DENIED => {
                !self.target.ring_authorities().is_empty()
            }
            Err(error) => return Err(error),
        };
        if has_secret {
            return Err(usage(
                "the ring has a secret, and the command needs it to encrypt the backup",
                "pass --secret-file FILE (KVNODE_SECRET_FILE), or let the ring save itself with --now; for a file that anybody can \
                 read, pass --unencrypted",
            ));
        }
        Ok(download)
    }
}
