//! Starts the optional port on which Scalaris' Java and Erlang clients speak Erlang's distribution protocol.
//! They authenticate with the *cookie*, a shared secret.

use crate::setup::Setup;
use config::log_filter::STARTUP_TARGET;
use runtime::event_loop::ClientListener;
use service::Api;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// A finding for `status` if Scalaris' well-known default cookie is all that protects a port which other
/// machines can reach.
pub(super) fn finding(setup: &Setup, server: Option<&scalaris::erlang::Server>) -> Option<String> {
    let (cookie, addr) = (setup.cookie.as_ref()?, server?.addr());
    (cookie.is_default() && !addr.ip().is_loopback()).then(|| {
        format!(
            "the Erlang port {addr} accepts Scalaris' default cookie, which is public: anyone who can reach it has full access; \
             set --erlang-cookie-file (KVNODE_ERLANG_COOKIE_FILE)"
        )
    })
}

/// Logs the name to dial, and any finding.
pub(super) fn announce(setup: &Setup, server: Option<&scalaris::erlang::Server>) {
    if let Some(server) = server {
        info!(target: STARTUP_TARGET, name = %server.name(), address = %server.addr(), "serving Scalaris' Java and Erlang clients");
    }
    if let Some(finding) = finding(setup, server) {
        warn!("{finding}");
    }
}

/// The lifecycle of the client ports.
pub(super) struct ClientPorts<'a> {
    /// Cancelled when clients are to be served.
    pub(super) opened: &'a CancellationToken,
    pub(super) shutdown: &'a CancellationToken,
    /// Each task ends when its port has closed.
    pub(super) tasks: &'a mut JoinSet<()>,
}

/// Returns a listener that makes the event loop run `http` and also `server`, if there is one.
pub(super) fn listen_beside(
    http: ClientListener,
    server: Option<scalaris::erlang::Server>,
    setup: &Setup,
    api: Api,
    ports: ClientPorts<'_>,
) -> ClientListener {
    let (Some(server), Some(configured), Some(cookie)) = (server, &setup.settings.erlang, &setup.cookie)
    else {
        return http;
    };
    let (listen, ended) = server.start(scalaris::erlang::ServerSetup {
        api,
        cookie: cookie.clone(),
        user: configured.user.clone(),
        opened: ports.opened.clone(),
        shutdown: ports.shutdown.clone(),
    });
    ports.tasks.spawn(ended);
    Box::new(move |threads| listen(threads.clone()).and_then(|()| http(threads)))
}
