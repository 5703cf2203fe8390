//! What a node starts from: its settings, and the state that lasts when the process *starts over*, which
//! means that it replaces its node with a new one, for example to join another ring.

use crate::members_file::{MembersFile, MembersPlace};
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
    /// Where the members file is kept. Only `serve` sets this, so the nodes that a test embeds share no file.
    pub(crate) members_place: Option<MembersPlace>,
    /// The file in that place, once the node has its address.
    pub(crate) members_file: Option<Arc<MembersFile>>,
    /// Whether the node starts over in order to join another ring than that of its members file.
    pub(crate) is_changing_ring: bool,
}

impl Setup {
    /// Reads the users file, the root token and the Erlang cookie.
    pub fn new(settings: Settings) -> Result<Setup, Diagnostic> {
        let access = Arc::new(AccessControl::new(&settings)?);
        let cookie = |erlang: &ErlangSettings| {
            // This only checks that `--erlang-user` exists.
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
        Ok(Setup {
            settings,
            access,
            cookie,
            peers,
            log: LogTail::default(),
            members_place: None,
            members_file: None,
            is_changing_ring: false,
        })
    }
}
