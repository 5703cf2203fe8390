//! The node under seeds of every profile. These are requirements on the node, not on the simulator.

mod mutation;
mod collections;
mod regressions;
mod leaving;
mod load;
mod transactions;
