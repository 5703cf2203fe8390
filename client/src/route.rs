//! Client-side routing: maps a key to the leader of its partition, from one node's recent view of the ring.
//!
//! Routes are only hints. A stale one costs an extra hop, since any node can serve any key.

use crate::pool::Node;
use proto::v1;
use ring::{Partitions, Space};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The leader of each partition.
#[derive(Debug)]
pub(crate) struct Routes {
    partitions: Partitions,
    /// `None` if the leader is unknown, or unreachable from this client.
    leaders: Vec<Option<Arc<Node>>>,
}

impl Routes {
    /// Builds routes from a node's view of the leaders and the reachable nodes, keyed by ID.
    pub(crate) fn new(view: &v1::LeadersResponse, nodes: &BTreeMap<String, Arc<Node>>) -> Option<Routes> {
        let space = Space::new(u8::try_from(view.replication_factor).ok()?)?;
        let partitions = Partitions::new(space, u32::try_from(view.leaders.len()).ok()?)?;
        let node = |index: &u32| nodes.get(view.nodes.get(usize::try_from(*index).ok()?)?).cloned();
        Some(Routes { partitions, leaders: view.leaders.iter().map(node).collect() })
    }

    /// The leader of `key`, if it is known and has not failed recently.
    pub(crate) fn leader_of(&self, key: &str) -> Option<&Arc<Node>> {
        let partition = self.partitions.locate(key.as_bytes()).0;
        self.leaders.get(usize::try_from(partition.0).ok()?)?.as_ref().filter(|node| node.is_healthy())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[&str]) -> BTreeMap<String, Arc<Node>> {
        let node =
            |id: &&str| ((*id).to_owned(), Arc::new(Node::new(id, &crate::Client::builder([*id]), None)));
        ids.iter().map(node).collect()
    }

    /// Node b leads the partition of "apple", and node a all others.
    fn view() -> v1::LeadersResponse {
        let partitions = Partitions::new(Space::new(3).expect("valid"), 1024).expect("valid");
        let leaders = partitions.all().map(|id| u32::from(id == partitions.locate(b"apple").0)).collect();
        v1::LeadersResponse { replication_factor: 3, nodes: vec!["a".into(), "b".into()], leaders }
    }

    #[test]
    fn a_key_is_routed_to_its_leader_while_that_is_reachable() {
        let all = nodes(&["a", "b"]);
        let routes = Routes::new(&view(), &all).expect("valid");
        assert_eq!(routes.leader_of("apple").expect("known").address, "b");
        assert_eq!(routes.leader_of("pear").expect("known").address, "a");
        all["b"].start_cooldown();
        assert!(routes.leader_of("apple").is_none());
        assert!(Routes::new(&view(), &nodes(&["a"])).expect("valid").leader_of("apple").is_none());
    }

    #[test]
    fn a_malformed_view_gives_no_route() {
        let all = nodes(&["a", "b"]);
        assert!(Routes::new(&v1::LeadersResponse::default(), &all).is_none());
        assert!(Routes::new(&v1::LeadersResponse { leaders: vec![0; 3], ..view() }, &all).is_none());
        let routes = Routes::new(&v1::LeadersResponse { leaders: vec![7; 4], ..view() }, &all);
        assert!(routes.expect("valid").leader_of("apple").is_none());
    }
}
