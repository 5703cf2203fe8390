//! The `Authorization` header of a client's calls, which may follow a file.

use crate::Error;
use core::fmt;
use errors::text::{decode, trimmed};
use http::HeaderValue;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

const REREAD_INTERVAL: Duration = Duration::from_secs(1);

/// Clones share their state.
#[derive(Clone)]
pub(crate) struct Authorization(Arc<Source>);

enum Source {
    Fixed(HeaderValue),
    /// The last valid content of the file, and when it was read.
    File(PathBuf, Mutex<(HeaderValue, Instant)>),
}

impl fmt::Debug for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

fn bearer(token: &str) -> Result<HeaderValue, String> {
    HeaderValue::try_from(format!("Bearer {token}")).map_err(|e| format!("it cannot be sent: {e}"))
}

fn read(path: &Path) -> Result<HeaderValue, String> {
    let bytes = std::fs::read(path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    match trimmed(&decode(&bytes).map_err(|e| e.to_string())?) {
        "" => Err(format!("{} is empty", path.display())),
        token => bearer(token),
    }
}

impl Authorization {
    /// With both a token and a file, the token is used until the file is first read again.
    pub(crate) fn new(token: Option<&str>, file: Option<&Path>) -> Result<Option<Authorization>, Error> {
        let Some(first) = token.map(bearer).or_else(|| file.map(read)) else { return Ok(None) };
        let first =
            first.map_err(|why| Error::CannotConnect { tried: vec![("the token".to_owned(), why)] })?;
        // A pipe can be read only once.
        let source = match file.filter(|path| path.is_file()) {
            Some(path) => Source::File(path.to_owned(), Mutex::new((first, Instant::now()))),
            None => Source::Fixed(first),
        };
        Ok(Some(Authorization(Arc::new(source))))
    }

    pub(crate) fn header(&self) -> HeaderValue {
        self.header_within(REREAD_INTERVAL)
    }

    /// The header of a file as it is now. Repeating a call that was refused can then only help if it differs.
    pub(crate) fn reread(&self) -> HeaderValue {
        self.header_within(Duration::ZERO)
    }

    pub(crate) fn follows_file(&self) -> bool {
        matches!(*self.0, Source::File(..))
    }

    fn header_within(&self, age_max: Duration) -> HeaderValue {
        match &*self.0 {
            Source::Fixed(header) => header.clone(),
            Source::File(path, state) => {
                let (header, read_at) = &mut *state.lock();
                if read_at.elapsed() >= age_max {
                    // The file may be missing or empty while it is replaced.
                    *header = read(path).unwrap_or_else(|_| header.clone());
                    *read_at = Instant::now();
                }
                header.clone()
            }
        }
    }
}
