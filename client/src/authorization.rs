//! The `Authorization` header of a client's calls. It comes from a token or a *credential*, which is a token
//! together with the CAs of its ring. If that is in a file, the client follows the file's changes.

use crate::Error;
use crate::provider::Provider;
use core::fmt;
use errors::text::{decode, trimmed};
use http::HeaderValue;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tls::{CertificateDer, UserCredential};

const REREAD_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the current token or credential.
pub(crate) type TokenProvider = Provider<Result<String, String>>;

/// Clones share their state.
#[derive(Clone)]
pub(crate) struct Authorization(Arc<Source>);

enum Source {
    Fixed(Login),
    /// A token that can change, as in a file: its last valid value, and when it was last read.
    File(TokenProvider, Mutex<(Login, Instant)>),
}

/// A parsed token or credential.
struct Login {
    header: HeaderValue,
    authorities: Vec<CertificateDer<'static>>,
}

impl fmt::Debug for Authorization {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

fn parse(text: String) -> Result<Login, String> {
    let UserCredential { token, authorities } = UserCredential::parse(&text)?;
    let header =
        HeaderValue::try_from(format!("Bearer {token}")).map_err(|e| format!("it cannot be sent: {e}"))?;
    Ok(Login { header, authorities })
}

fn read(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    match trimmed(&decode(&bytes).map_err(|e| e.to_string())?) {
        "" => Err(format!("{} is empty", path.display())),
        token => Ok(token.to_owned()),
    }
}

impl Authorization {
    /// Returns `None` if there is no login. With both a token and a file, the token is used until the file is
    /// first read again. Without either, `fallback` is asked for the token, and is followed like a file.
    pub(crate) fn new(
        token: Option<&str>,
        file: Option<&Path>,
        fallback: Option<TokenProvider>,
    ) -> Result<Option<Authorization>, Error> {
        let given = token.map(|token| Ok(token.to_owned())).or_else(|| file.map(read));
        // A pipe can be read only once.
        let file = file.filter(|path| path.is_file()).map(Path::to_owned);
        let (first, provider) = match (given, fallback) {
            (Some(first), _) => (first, file.map(|path| Provider::new(move || read(&path)))),
            (None, Some(provider)) => (provider.get(), Some(provider)),
            (None, None) => return Ok(None),
        };
        let first = first
            .and_then(parse)
            .map_err(|why| Error::CannotConnect { tried: vec![("the token".to_owned(), why)] })?;
        let source = match provider {
            Some(provider) => Source::File(provider, Mutex::new((first, Instant::now()))),
            None => Source::Fixed(first),
        };
        Ok(Some(Authorization(Arc::new(source))))
    }

    /// The CAs of the credential. A plain token has none.
    pub(crate) fn authorities(&self) -> Vec<CertificateDer<'static>> {
        self.read_within(REREAD_INTERVAL, |login| login.authorities.clone())
    }

    pub(crate) fn header(&self) -> HeaderValue {
        self.read_within(REREAD_INTERVAL, |login| login.header.clone())
    }

    /// Reads the file again at once, and returns the header. A refused call is worth repeating only if the
    /// header has changed.
    pub(crate) fn reread(&self) -> HeaderValue {
        self.read_within(Duration::ZERO, |login| login.header.clone())
    }

    pub(crate) fn follows_file(&self) -> bool {
        matches!(*self.0, Source::File(..))
    }

    fn read_within<T>(&self, age_max: Duration, part: impl Fn(&Login) -> T) -> T {
        match &*self.0 {
            Source::Fixed(login) => part(login),
            Source::File(provider, state) => {
                let (login, read_at) = &mut *state.lock();
                if read_at.elapsed() >= age_max {
                    // The file may be missing or empty while it is replaced.
                    if let Ok(new) = provider.get().and_then(parse) {
                        *login = new;
                    }
                    *read_at = Instant::now();
                }
                part(login)
            }
        }
    }
}
