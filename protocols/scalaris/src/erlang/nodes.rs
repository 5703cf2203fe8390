//! Lists and stops the nodes of this process.
//!
//! The first node, which is the process's main node, serves the clients and cannot stop alone. Scalaris has
//! no such node, so its clients may name any node to stop. When they name the first, a virtual node stops
//! instead, and the first takes over that node's name.

use crate::api::process::{node_status, virtual_nodes};
use crate::call::NodeSelector;
use crate::erlang::term::Writer;
use errors::{Diagnostic, NOT_IMPLEMENTED};
use parking_lot::Mutex;
use proto::error::ApiError;
use service::Api;

/// The nodes of this process, as Erlang clients know them.
#[derive(Debug, Default)]
pub(crate) struct ProcessNodes {
    /// The name that the first node has taken over, if any.
    first_name: Mutex<Option<String>>,
    /// Serializes stops by name.
    stopping: tokio::sync::Mutex<()>,
}

impl ProcessNodes {
    /// The names of all nodes.
    pub(crate) async fn names(&self, api: &Api) -> Result<Vec<String>, ApiError> {
        let added = api.info().virtual_nodes.iter().flat_map(|nodes| nodes.names());
        Ok(core::iter::once(self.first_name(api).await?).chain(added).collect())
    }

    /// Stops nodes after they have handed over their replicas, and appends the result.
    pub(crate) async fn stop(
        &self,
        api: &Api,
        selection: NodeSelector,
        out: &mut Writer,
    ) -> Result<(), ApiError> {
        match selection {
            NodeSelector::Count(count) => {
                out.strings(&virtual_nodes(api.info())?.stop_any_nodes(count).await)
            }
            NodeSelector::Name(name) => {
                out.atom(if self.stop_named(api, &[name]).await?.is_empty() { "not_found" } else { "ok" })
            }
            NodeSelector::Names(mut names) => {
                let stopped = self.stop_named(api, &names).await?;
                names.retain(|name| !stopped.contains(name));
                out.tuple(2).strings(&stopped).strings(&names)
            }
        };
        Ok(())
    }

    async fn first_name(&self, api: &Api) -> Result<String, ApiError> {
        let id = node_status(api).await?.node.id;
        Ok(self.first_name.lock().clone().unwrap_or_else(|| id.to_string()))
    }

    /// Returns the names that are gone.
    async fn stop_named(&self, api: &Api, names: &[String]) -> Result<Vec<String>, ApiError> {
        let _stopping = self.stopping.lock().await;
        let (nodes, first) = (virtual_nodes(api.info())?, self.first_name(api).await?);
        if !names.contains(&first) {
            return Ok(nodes.stop_nodes(names.to_vec()).await);
        }
        let Some(substitute) = nodes.names().into_iter().find(|name| !names.contains(name)) else {
            return Err(Diagnostic::new(
                NOT_IMPLEMENTED,
                "the last node of a process ends with the process; nothing was changed",
                "no node would be left to serve clients",
                "stop the process: shutdown_vm, kill_vm, 'kvnode leave --endpoint HOST:PORT' or SIGTERM",
            )
            .into());
        };
        let mut stopped = nodes.stop_nodes([names, core::slice::from_ref(&substitute)].concat()).await;
        if let Some(name) = stopped.iter_mut().find(|name| **name == substitute) {
            *self.first_name.lock() = Some(core::mem::replace(name, first));
        }
        Ok(stopped)
    }
}
