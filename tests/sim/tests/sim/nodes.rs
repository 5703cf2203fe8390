//! Scripted tests of real nodes, one operational situation each.

#![allow(clippy::wildcard_enum_match_arm, reason = "a script expects few of the cases")]

mod balancing;
mod bandwidth;
mod bounded_state;
mod collections;
mod coordinator;
mod counts;
mod crowded;
mod cuts;
mod dissolve;
mod expiry;
mod finds;
mod growing;
mod hot;
mod identity;
mod key_queries;
mod key_spaces;
mod key_watches;
mod leases;
mod links;
mod memory;
mod outcomes;
mod overload;
mod patches;
mod placement;
mod random_bootstrap;
mod rejoin;
mod repeated_commits;
mod restarts;
mod rolling_restarts;
mod room;
mod round_trips;
mod routing;
mod rules;
mod slow;
mod split_brain;
mod stale;
mod start;
mod status;
mod sweeps;
mod thrifty_checks;
mod totals;
mod txn_support;
mod wakeups;
