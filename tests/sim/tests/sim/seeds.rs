//! The node under seeds of every profile. These are requirements on the node, not on the simulator.

mod autoscaler;
mod availability;
mod collections;
mod commits;
mod consul_locks;
mod consumers;
mod deltas;
mod durable;
mod key_spaces;
mod leaving;
mod listings;
mod load;
mod mutation;
mod stale;
mod storage_rules;
mod transactions;
mod watchers;
