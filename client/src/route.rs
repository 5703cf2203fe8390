//! Client-side routing: chooses a call's first node, from one node's recent view of the ring.
//!
//! Routes are only hints. A stale one costs an extra hop, since any node of the ring can serve any key. A
//! node of another ring refuses the call.

use crate::pool::Node;
use proto::v1;
use ring::{PartitionId, Partitions, Space};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// A member is *near* if its calls take at most 1.5 times as long as those of the nearest node, plus this
/// margin. The margin covers the distance between the zones of a region.
const NEAR_MARGIN: Duration = Duration::from_millis(2);
/// So many consecutive reads go to the same node. Alternating after each would split every message into
/// smaller ones.
const READS_PER_TURN: usize = 128;

/// Where a call goes first. Without a route, it goes to the endpoints in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target<'a> {
    /// The leader of this key or collection, or else a near member.
    Leader(&'a str),
    /// For a read of this plain key. It is like `Leader`, unless one node leads all partitions. The nodes
    /// that the ring names as readers then take turns.
    Reader(&'a str),
    /// Any of the nearest members.
    Near,
    /// The endpoints, for a call whose result depends on the node.
    Endpoint,
}

impl<'a> Target<'a> {
    /// For a read of several plain keys, of which this is the first.
    pub(crate) fn of(first_key: Option<&'a str>) -> Target<'a> {
        first_key.map_or(Target::Near, Target::Reader)
    }
}

/// The reachable members, and the leader of each partition.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// `None` without a usable view.
    partitions: Option<Partitions>,
    /// `None` if the leader is unknown, or unreachable from this client.
    leaders: Vec<Option<Arc<Node>>>,
    members: Vec<Arc<Node>>,
    /// The nodes that take turns at reads, and the number of those reads.
    readers: Vec<Arc<Node>>,
    reads: AtomicUsize,
    /// The node that gave the view. It may be a proxy that is nearer than every reachable member.
    source: Option<Arc<Node>>,
}

fn partitions_of(view: &v1::LeadersResponse) -> Option<Partitions> {
    let space = Space::new(u8::try_from(view.replication_factor).ok()?)?;
    Partitions::new(space, u32::try_from(view.leaders.len()).ok()?)
}

impl Routes {
    /// Builds routes from the view of `source` and the reachable members, keyed by ID.
    pub(crate) fn new(
        view: Option<&v1::LeadersResponse>,
        members: &BTreeMap<String, Arc<Node>>,
        source: &Arc<Node>,
    ) -> Routes {
        let node = |index: &u32| members.get(view?.nodes.get(usize::try_from(*index).ok()?)?).cloned();
        let readers = view.iter().flat_map(|view| &view.readers);
        Routes {
            partitions: view.and_then(partitions_of),
            leaders: view.iter().flat_map(|view| &view.leaders).map(node).collect(),
            members: members.values().cloned().collect(),
            readers: readers.filter_map(|id| members.get(id).cloned()).collect(),
            // Clients with few calls must not all choose the same node.
            reads: AtomicUsize::new(usize::from(rand::random::<u16>())),
            source: Some(Arc::clone(source)),
        }
    }

    /// The member for a call's first attempt, if a suitable one has not failed recently.
    pub(crate) fn node_for(&self, target: Target<'_>) -> Option<Arc<Node>> {
        let node = match target {
            Target::Leader(key) => self.leader_of(key).or_else(|| self.any_near()),
            Target::Reader(key) => self.reader().or_else(|| self.leader_of(key)).or_else(|| self.any_near()),
            Target::Near => self.any_near(),
            Target::Endpoint => None,
        };
        node.cloned()
    }

    /// The partition of a key, if the client has a view of the ring.
    pub(crate) fn partition_of(&self, key: &str) -> Option<PartitionId> {
        Some(self.partitions.as_ref()?.locate(key.as_bytes()).0)
    }

    fn reader(&self) -> Option<&Arc<Node>> {
        if self.readers.is_empty() {
            return None;
        }
        let turn = self.reads.fetch_add(1, Ordering::Relaxed) / READS_PER_TURN;
        let node = &self.readers[turn % self.readers.len()];
        node.is_healthy().then_some(node)
    }

    fn leader_of(&self, key: &str) -> Option<&Arc<Node>> {
        let partition = self.partition_of(key)?;
        self.leaders.get(usize::try_from(partition.0).ok()?)?.as_ref().filter(|node| node.is_healthy())
    }

    /// A random near member. `None` if no distance is known yet, or if only `source` is near.
    fn any_near(&self) -> Option<&Arc<Node>> {
        let distance = |node: &Arc<Node>| node.link().distance().filter(|_| node.is_healthy());
        let nearest = self.members.iter().chain(&self.source).filter_map(distance).min()?;
        let is_near =
            |node: &&Arc<Node>| distance(node).is_some_and(|took| took <= nearest * 3 / 2 + NEAR_MARGIN);
        let near: Vec<_> = self.members.iter().filter(is_near).collect();
        near.get(usize::from(rand::random::<u16>()).checked_rem(near.len())?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn node(address: &str) -> Arc<Node> {
        Arc::new(Node::new(address, &crate::Client::builder([address]), None))
    }

    fn nodes(ids: &[&str]) -> BTreeMap<String, Arc<Node>> {
        ids.iter().map(|id| ((*id).to_owned(), node(id))).collect()
    }

    /// Node b leads the partition of "apple", and node a all others.
    fn view() -> v1::LeadersResponse {
        let partitions = Partitions::new(Space::new(3).expect("valid"), 1024).expect("valid");
        let leaders = partitions.all().map(|id| u32::from(id == partitions.locate(b"apple").0)).collect();
        v1::LeadersResponse {
            replication_factor: 3,
            nodes: vec!["a".into(), "b".into()],
            leaders,
            ..Default::default()
        }
    }

    /// The nodes that many calls are routed to.
    fn used(routes: &Routes, target: Target<'_>) -> String {
        let all = (0..200).filter_map(|_| routes.node_for(target)).map(|node| node.address.clone());
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    #[test]
    fn a_key_is_routed_to_its_leader_while_that_is_reachable() {
        let all = nodes(&["a", "b"]);
        let routes = Routes::new(Some(&view()), &all, &all["a"]);
        assert_eq!(used(&routes, Target::Leader("apple")), "b");
        assert_eq!(used(&routes, Target::Leader("pear")), "a");
        all["b"].start_cooldown();
        assert_eq!(used(&routes, Target::Leader("apple")), "");
        assert_eq!(used(&Routes::new(Some(&view()), &nodes(&["a"]), &all["a"]), Target::Leader("apple")), "");
    }

    #[test]
    fn readers_take_long_turns_at_reads_while_they_are_healthy() {
        let all = nodes(&["a", "b", "c"]);
        let view = v1::LeadersResponse { readers: vec!["a".into(), "c".into()], ..view() };
        let routes = Routes::new(Some(&view), &all, &all["a"]);
        let chosen =
            Vec::from_iter((0..4 * READS_PER_TURN).filter_map(|_| routes.node_for(Target::Reader("k"))));
        assert!(chosen.chunk_by(Arc::ptr_eq).count() <= 5);
        assert_eq!(chosen.iter().filter(|node| node.address == "c").count(), 2 * READS_PER_TURN);
        assert_eq!(used(&routes, Target::Leader("pear")), "a");
        all["c"].start_cooldown();
        assert_eq!(used(&routes, Target::Reader("pear")), "a");
    }

    #[test]
    fn a_malformed_view_gives_no_route() {
        let all = nodes(&["a", "b"]);
        for leaders in [vec![], vec![0; 3], vec![7; 4]] {
            let routes = Routes::new(Some(&v1::LeadersResponse { leaders, ..view() }), &all, &all["a"]);
            assert_eq!(used(&routes, Target::Leader("apple")), "");
        }
    }

    #[test]
    fn other_calls_are_spread_over_the_nearest_members() {
        let (all, proxy) = (nodes(&["a", "b", "c", "d", "e"]), node("proxy"));
        for (id, took_ms) in [("a", 10), ("a", 90), ("b", 16), ("c", 60), ("d", 70)] {
            all[id].link().record_call(Duration::from_millis(took_ms));
        }
        let routes = Routes::new(None, &all, &proxy);
        assert_eq!(
            [Target::Near, Target::Leader("k"), Target::Endpoint].map(|t| used(&routes, t)),
            ["ab", "ab", ""]
        );
        all["a"].start_cooldown();
        all["b"].start_cooldown();
        assert_eq!(used(&routes, Target::Near), "cd");
        proxy.link().record_call(Duration::from_millis(1));
        assert_eq!(used(&routes, Target::Near), "");
    }
}
