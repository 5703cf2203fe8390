//! What a node starts from: its settings, and the state that lasts when it starts over in the same process.

use auth::AccessControl;
use config::Settings;
use config::erlang::{Cookie, ErlangSettings};
use errors::Diagnostic;
use runtime::peer::PeerOptions;
use std::sync::Arc;
use telemetry::logging::LogTail;

/// A node's settings, with what has been loaded or derived from them.
#[derive(Clone, Debug)]
pub struct Setup {
    pub(crate) settings: Settings,
    pub(crate) access: Arc<AccessControl>,
    /// Set if the Erlang interface is enabled.
    pub(crate) cookie: Option<Cookie>,
    pub(crate) peers: PeerOptions,
    pub(crate) log: LogTail,
}

impl Setup {
    /// Reads the users file, the root token and the Erlang cookie.
    pub fn new(settings: Settings) -> Result<Setup, Diagnostic> {
        let access = Arc::new(AccessControl::new(&settings)?);
        let cookie = |erlang: &ErlangSettings| {
            access.caller_named(erlang.user.as_deref())?;
            erlang.cookie()
        };
        let cookie = settings.erlang.as_ref().map(cookie).transpose()?;
        let peers = PeerOptions {
            access: Arc::clone(&access),
            ring_name: settings.ring_name.clone(),
            operation_deadline: settings.core.operation_deadline,
            ..PeerOptions::default().for_memory_limit(settings.core.memory_bytes_max)
        };
        Ok(Setup { settings, access, cookie, peers, log: LogTail::default() })
    }
}
