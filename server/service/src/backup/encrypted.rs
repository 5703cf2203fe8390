//! Encrypts a backup for a client that cannot do so itself.

use super::stream::BackupStream;
use crate::Api;
use destination::encryption::BackupKeys;
use errors::Diagnostic;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use proto::error::ApiError;
use proto::v1::BackupChunk;
use std::io::{self, Write};
use std::sync::Arc;

/// What the cipher has written. The cipher gives no access to its output before it ends.
#[derive(Clone, Default)]
struct Ciphertext(Arc<Mutex<Vec<u8>>>);

impl Write for Ciphertext {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Ciphertext {
    fn take(&self) -> BackupChunk {
        BackupChunk { data: core::mem::take(&mut *self.0.lock()).into(), ..BackupChunk::default() }
    }
}

fn failed(error: &io::Error) -> Diagnostic {
    Diagnostic::new(errors::INTERNAL, "cannot encrypt the backup", error.to_string(), "start it again")
}

impl Api {
    /// The same backup, encrypted with the ring's secret if it has one.
    pub fn encrypt_backup(&self, chunks: BackupStream) -> Result<BackupStream, ApiError> {
        let keys = self.info.backup_keys();
        if keys.is_empty() {
            return Ok(chunks);
        }
        let output = Ciphertext::default();
        let cipher = BackupKeys::parse(keys)?.encrypt(output.clone()).map_err(|e| failed(&e))?;
        // The state is `None` once the cipher has been finished.
        let encrypted = stream::try_unfold(Some((chunks, cipher, output)), |state| async {
            let Some((mut chunks, mut cipher, output)) = state else { return Ok::<_, ApiError>(None) };
            let Some(chunk) = chunks.try_next().await? else {
                cipher.finish().map_err(|e| failed(&e))?;
                return Ok(Some((output.take(), None)));
            };
            cipher.write_all(&chunk.data).map_err(|e| failed(&e))?;
            Ok(Some((output.take(), Some((chunks, cipher, output)))))
        });
        Ok(encrypted.try_filter(|chunk| core::future::ready(!chunk.data.is_empty())).boxed())
    }
}
