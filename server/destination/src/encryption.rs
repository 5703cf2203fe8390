//! Encrypts and decrypts backups in the `age` format, with X25519 keys, which every release of that tool
//! reads.

use age::stream::StreamWriter;
use age::x25519::Identity;
use age::{DecryptError, Decryptor, Encryptor};
use backup::FileError;
use base64::prelude::{BASE64_STANDARD, Engine};
use errors::Diagnostic;
use sha2::{Digest, Sha256};
use std::io::{self, BufReader, Cursor, ErrorKind, Read, Write};

const MAGIC: &[u8] = b"age-encryption.org/";
/// The library does not limit the header. Ours has a few hundred bytes.
const HEADER_BYTES_MAX: u64 = 16 << 10;
const HEADER_END: &[u8] = b"\n--- ";

/// Whether a file that starts with these bytes is encrypted.
pub fn is_encrypted(start: &[u8]) -> bool {
    start.starts_with(MAGIC)
}

/// The backup keys of a secret. The first one encrypts, and all decrypt. Without any, backups are not
/// encrypted.
#[derive(Clone, Default)]
pub struct BackupKeys(Vec<Identity>);

impl BackupKeys {
    /// Parses keys of the form `AGE-SECRET-KEY-1...`.
    pub fn parse(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Result<BackupKeys, Diagnostic> {
        let keys: Result<_, _> = texts.into_iter().map(|text| text.as_ref().parse::<Identity>()).collect();
        keys.map(BackupKeys).map_err(|cause| {
            let fix = "copy the secret again from where it is kept";
            Diagnostic::new(errors::BACKUP_KEY_MISSING, "a backup key is not valid", cause.to_string(), fix)
        })
    }

    /// A new key, for data that only this process reads again.
    #[expect(deprecated, reason = "a quantum computer would need the public key, which is never written")]
    pub fn random() -> BackupKeys {
        BackupKeys(vec![Identity::generate()])
    }

    /// The public key for which new backups are encrypted.
    pub(crate) fn recipient(&self) -> Option<String> {
        self.0.first().map(|key| key.to_public().to_string())
    }

    /// Identifies all keys together, and reveals none. It is empty if there are none.
    pub(crate) fn digest(&self) -> String {
        let public: String = self.0.iter().map(|key| key.to_public().to_string()).collect();
        if public.is_empty() { public } else { BASE64_STANDARD.encode(Sha256::digest(public)) }
    }

    /// The first `count` keys.
    pub(crate) fn first(&self, count: usize) -> BackupKeys {
        BackupKeys(self.0.iter().take(count).cloned().collect())
    }

    /// Which of the keys decrypts a file, if it is encrypted for any.
    pub(crate) fn position_for(&self, file: &mut dyn Read) -> Result<Option<usize>, FileError> {
        let mut start = Vec::new();
        file.take(HEADER_BYTES_MAX).read_to_end(&mut start)?;
        Ok(self.0.iter().position(|key| {
            let key: &dyn age::Identity = key;
            Decryptor::new_buffered(&start[..]).and_then(|header| header.decrypt([key].into_iter())).is_ok()
        }))
    }

    /// A writer that encrypts into `output`. Without a key, it passes the bytes on.
    pub fn encrypt<W: Write>(&self, output: W) -> io::Result<Encrypting<W>> {
        let Some(key) = self.0.first() else { return Ok(Encrypting::Plain(output)) };
        let recipient: &dyn age::Recipient = &key.to_public();
        let encryptor = Encryptor::with_recipients([recipient].into_iter()).map_err(io::Error::other)?;
        Ok(Encrypting::Age(encryptor.wrap_output(output)?))
    }

    /// The content of a file, whether it is encrypted or not.
    pub fn decrypt<'a>(&self, mut file: Box<dyn Read + 'a>) -> Result<Box<dyn Read + 'a>, FileError> {
        let damaged = || FileError::Damaged { offset: 0, what: "the header of its encryption is not valid" };
        let mut start = Vec::new();
        file.by_ref().take(HEADER_BYTES_MAX).read_to_end(&mut start)?;
        if !is_encrypted(&start) {
            return Ok(Box::new(Cursor::new(start).chain(file)));
        } else if !start.windows(HEADER_END.len()).any(|bytes| bytes == HEADER_END) {
            return Err(damaged());
        }
        let keys = self.0.iter().map(|key| -> &dyn age::Identity { key });
        match Decryptor::new_buffered(BufReader::new(Cursor::new(start).chain(file)))
            .and_then(|d| d.decrypt(keys))
        {
            Ok(content) => Ok(Box::new(Decrypted { content, offset: 0 })),
            Err(DecryptError::NoMatchingKeys) if self.0.is_empty() => Err(FileError::Encrypted),
            Err(DecryptError::NoMatchingKeys) => Err(FileError::OtherKey),
            Err(_) => Err(damaged()),
        }
    }
}

/// The writer of [`BackupKeys::encrypt`].
pub enum Encrypting<W: Write> {
    /// There is no key.
    Plain(W),
    /// There is one.
    Age(StreamWriter<W>),
}

impl<W: Write> Encrypting<W> {
    /// Writes the end, without which the file cannot be decrypted.
    pub fn finish(self) -> io::Result<W> {
        match self {
            Encrypting::Plain(output) => Ok(output),
            Encrypting::Age(writer) => writer.finish(),
        }
    }

    fn writer(&mut self) -> &mut dyn Write {
        match self {
            Encrypting::Plain(output) => output,
            Encrypting::Age(writer) => writer,
        }
    }
}

impl<W: Write> Write for Encrypting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer().flush()
    }
}

/// Reports a chunk that fails its authentication as damage, and not as a failure to read.
struct Decrypted<R> {
    content: R,
    offset: u64,
}

impl<R: Read> Read for Decrypted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.content.read(buffer).map_err(|error| {
            if !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) {
                return error;
            }
            let what = "the encrypted content was altered or cut off";
            io::Error::other(FileError::Damaged { offset: self.offset, what })
        })?;
        self.offset += ring::to_u64(read);
        Ok(read)
    }
}
