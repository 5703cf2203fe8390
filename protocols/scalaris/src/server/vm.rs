//! Scalaris' JSON-RPC endpoint (*page*) `vm`: the nodes of this process, and the other processes of the ring.
//!
//! The names in the responses are Scalaris' own: a *VM* is a process, and `yaws_port` is its client port.

use super::{Server, ok};
use crate::api::process::{
    ERLANG_VERSION, has_partner, members_alive, node_status, other_processes, resident_bytes, version,
    virtual_nodes,
};
use crate::call::{NodeSelector, VmCall};
use crate::envelope::Error;
use crate::error::refused;
use crate::json::Json;
use std::net::SocketAddr;

fn names(names: Vec<String>) -> Json {
    Json::Array(names.into_iter().map(Json::String).collect())
}

fn status(word: &str) -> Json {
    Json::object([("status", Json::string(word))])
}

/// Formats a process name like an Erlang node name, from the overlay address.
fn process_name(overlay: SocketAddr) -> Json {
    Json::String(format!("kvnode_{}@{}", overlay.port(), overlay.ip()))
}

impl Server {
    pub(super) async fn vm(&self, call: VmCall) -> Result<Json, Error> {
        match call {
            VmCall::GetVersion => Ok(ok(Json::String(version(self.info())))),
            VmCall::GetInfo => Ok(ok(self.process_info())),
            VmCall::NumberOfNodes => Ok(ok(Json::integer(self.nodes_here()))),
            VmCall::GetNodes => {
                let mut all = vec![node_status(&self.api).await?.node.id.to_string()];
                all.extend(self.info().virtual_nodes.as_ref().into_iter().flat_map(|p| p.names()));
                Ok(ok(names(all)))
            }
            VmCall::AddNodes(n) => {
                let (added, failed) = virtual_nodes(self.info())?.add(n).await;
                Ok(Json::object([
                    ("status", Json::string("ok")),
                    ("ok", names(added)),
                    ("failed", names(failed)),
                ]))
            }
            VmCall::ShutdownNodes(which) => self.end_nodes(which).await,
            VmCall::GetOtherVms(max) => self.other_processes(max).await,
            // No other process could take over the data.
            VmCall::ShutdownVm if !has_partner(&self.api).await? => Ok(status("no_partner_found")),
            VmCall::ShutdownVm => {
                virtual_nodes(self.info())?.shut_down();
                Ok(status("ok"))
            }
            VmCall::KillVm => {
                virtual_nodes(self.info())?.kill();
                Ok(status("ok"))
            }
        }
    }

    fn process_info(&self) -> Json {
        let (overlay, client) = (self.info().overlay_addr, self.info().client_addr);
        let uptime = self.info().started.elapsed().as_millis();
        Json::object([
            ("scalaris_version", Json::String(version(self.info()))),
            ("erlang_version", Json::string(ERLANG_VERSION)),
            ("mem_total", Json::integer(resident_bytes())),
            ("uptime", Json::integer(uptime)),
            ("erlang_node", process_name(overlay)),
            ("ip", Json::String(overlay.ip().to_string())),
            ("port", Json::integer(overlay.port())),
            ("yaws_port", Json::integer(client.port())),
        ])
    }

    async fn other_processes(&self, max: usize) -> Result<Json, Error> {
        let members = members_alive(&self.api).await?;
        let others = other_processes(&members, self.info().client_addr).into_iter().take(max).map(|other| {
            Json::object([
                ("erlang_node", process_name(other.overlay_addr)),
                ("ip", Json::String(other.client_addr.ip().to_string())),
                ("port", Json::integer(other.overlay_addr.port())),
                ("yaws_port", Json::integer(other.client_addr.port())),
            ])
        });
        Ok(ok(Json::Array(others.collect())))
    }

    /// Stops virtual nodes. The response has another form for each way of selecting them.
    async fn end_nodes(&self, which: NodeSelector) -> Result<Json, Error> {
        let nodes = virtual_nodes(self.info())?;
        let own = node_status(&self.api).await?.node.id.to_string();
        let selected = match which {
            NodeSelector::Name(name) if name == own => return Err(own_node(&name)),
            NodeSelector::Name(name) => {
                let ended = nodes.stop_nodes(vec![name]).await;
                return Ok(status(if ended.is_empty() { "not_found" } else { "ok" }));
            }
            NodeSelector::Count(n) => {
                let ended = nodes.stop_any_nodes(n).await;
                return Ok(Json::object([("status", Json::string("ok")), ("ok", names(ended))]));
            }
            NodeSelector::Names(selected) => selected,
        };
        if selected.contains(&own) {
            return Err(own_node(&own));
        }
        let ended = nodes.stop_nodes(selected).await;
        Ok(Json::object([
            ("status", Json::string("ok")),
            ("ok", names(ended)),
            ("not_found", Json::Array(Vec::new())),
        ]))
    }
}

/// A process serves clients through its first node, which therefore cannot be stopped alone.
fn own_node(name: &str) -> Error {
    refused(
        errors::NOT_IMPLEMENTED,
        "the main node of a process ends with the process; nothing was changed",
        &format!("{name} is the node through which this process serves clients"),
        "stop the process: shutdown_vm, kill_vm, 'kvnode leave --endpoint HOST:PORT' or SIGTERM",
    )
}
