//! The one node at which an administrative command acts, so that the command can name it.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::print_stderr;
use client::Client;
use errors::Diagnostic;
use formats::status::{id_of, node_text};
use proto::v1;

/// A node, and a client that talks only to it.
pub(super) struct Addressed {
    pub(super) client: Client,
    pub(super) status: v1::StatusResponse,
    pub(super) endpoint: String,
}

impl Addressed {
    /// Connects to the node at `endpoint`.
    pub(super) async fn at(target: &ClientOptions, endpoint: String) -> Result<Addressed, Diagnostic> {
        let client = target.connect_node(&endpoint).await.map_err(diagnose)?;
        let status = client.status().await.map_err(diagnose)?;
        Ok(Addressed { client, status, endpoint })
    }

    /// Connects to the first endpoint, and says so if there are several. Such commands never fail over.
    pub(super) async fn first(target: &ClientOptions) -> Result<Addressed, Diagnostic> {
        let mut endpoints = target.endpoints();
        let count = endpoints.len();
        let first = endpoints.swap_remove(0);
        if count == 1 {
            return Addressed::at(target, first).await;
        }
        let node = Addressed::at(target, first).await.map_err(|report| match report.code {
            code if code == errors::CANNOT_CONNECT => Diagnostic {
                fix: format!("this command uses only the first of {count} endpoints; choose a running node with --endpoint"),
                ..report
            },
            _ => report,
        })?;
        if !target.prints_json {
            print_stderr(format!("warning: acting at {}, the first of {count} endpoints", node.name()));
        }
        Ok(node)
    }

    /// Connects again, because a prompt or a pause may have outlasted the connection, or the process.
    pub(super) async fn again(&self, target: &ClientOptions) -> Result<Addressed, Diagnostic> {
        Addressed::at(target, self.endpoint.clone()).await?.expecting(&self.id())
    }

    /// Fails unless this is the node `id`.
    pub(super) fn expecting(self, id: &str) -> Result<Addressed, Diagnostic> {
        if self.id() == id {
            return Ok(self);
        }
        Err(Diagnostic::new(
            errors::MEMBER_NOT_FOUND,
            "another node has answered; nothing was changed",
            format!("{} is {}, not {id}", self.endpoint, self.name()),
            "pass that node's own address with --endpoint, not that of a load balancer",
        ))
    }

    pub(super) fn id(&self) -> String {
        id_of(self.status.node.as_ref())
    }

    /// The node for a sentence.
    pub(super) fn name(&self) -> String {
        self.status.node.as_ref().map_or_else(|| self.endpoint.clone(), node_text)
    }

    /// A command line that acts at this node, whatever `KVNODE_ENDPOINT` says.
    pub(super) fn command(&self, target: &ClientOptions, arguments: &str) -> String {
        let local = match target.local {
            None => String::new(),
            Some(None) => " --local".to_owned(),
            Some(Some(pid)) => format!(" --local={pid}"),
        };
        format!("kvnode {arguments} --endpoint {}{local}", errors::text::shell_word(&self.endpoint))
    }
}
