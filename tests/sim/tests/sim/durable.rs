//! Scripted schedules for durable nodes: crashes, power cuts and disk faults at the step where each rule
//! matters.
//!
//! In a ring of three, `a` is the first leader.

#![allow(clippy::wildcard_enum_match_arm, reason = "a script expects few of the cases")]

mod announcements;
mod backups;
mod bootstrap;
mod catching_up;
mod checkpoints;
mod damage;
mod deltas;
mod disputes;
mod distance;
mod divergence;
mod full_disks;
mod histories;
mod identity;
mod leaving;
mod level_wait;
mod mixed_rings;
mod moves;
mod power_cuts;
mod reboots;
mod recovered;
mod removal;
mod replaced;
mod restarts;
mod restores;
mod returning;
mod rot;
mod shared_logs;
mod sick_nodes;
mod slow_disks;
mod standbys;
mod support;
mod times_of_expiry;
mod transfers;
mod upgrades;
mod votes;
mod witnesses;
