//! Connects to every live node of a ring.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use client::v1::Member;
use client::v1::member::State;
use client::{Client, Error};
use errors::Diagnostic;
use std::collections::BTreeMap;

/// How to reach the nodes of one ring.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    pub(super) client: Client,
    pub(super) target: ClientOptions,
    /// The flag that gave the endpoints.
    flag: &'static str,
    given: Vec<String>,
}

impl Nodes {
    pub(crate) fn new(
        client: &Client,
        flag: &'static str,
        given: &[String],
        target: &ClientOptions,
    ) -> Nodes {
        Nodes { client: client.clone(), target: target.clone(), flag, given: given.to_vec() }
    }

    /// A client for each live node, at a given endpoint or else at the node's advertised client address.
    pub(super) async fn connect(&self) -> Result<Vec<Client>, Diagnostic> {
        let members = self.client.members().await.map_err(diagnose)?;
        let mut given = BTreeMap::new();
        for endpoint in &self.given {
            if let Ok(client) = self.target.connect_node(endpoint).await
                && let Ok(members) = client.members().await
                && let Some(node) = members.into_iter().find(|m| m.is_self).and_then(|m| m.node)
            {
                given.insert(node.id, client);
            }
        }
        let is_in_ring = |m: &&Member| matches!(m.state(), State::Alive | State::Leaving | State::Suspected);
        let mut nodes: BTreeMap<String, Client> = BTreeMap::new();
        for m in members.iter().filter(is_in_ring) {
            let id = m.node.as_ref().map_or("", |n| n.id.as_str());
            if nodes.contains_key(&m.client_address) && !given.contains_key(id) {
                continue;
            }
            let client = match given.remove(id) {
                Some(client) => client,
                None => self
                    .target
                    .connect_node(&self.with_given_scheme(&m.client_address))
                    .await
                    .map_err(|e| unreachable_node(m, self.flag, e))?,
            };
            nodes.insert(m.client_address.clone(), client);
        }
        Ok(nodes.into_values().collect())
    }

    /// The address of a member, with the scheme of the endpoints that were given.
    fn with_given_scheme(&self, address: &str) -> String {
        let scheme = self.given.first().and_then(|g| g.split_once("://"));
        scheme.map_or_else(|| address.to_owned(), |(scheme, _)| format!("{scheme}://{address}"))
    }
}

fn unreachable_node(m: &Member, flag: &str, e: Error) -> Diagnostic {
    let address = m.node.as_ref().map_or("", |n| n.overlay_address.as_str());
    let why = diagnose(e);
    Diagnostic::new(
        errors::CANNOT_CONNECT,
        format!("cannot list the keys of the node at {address}"),
        format!("it advertises the client address \"{}\": {}", m.client_address, why.cause),
        format!("pass an address for every node: {flag} HOST:PORT,HOST:PORT,..."),
    )
}
