//! Integration tests of the `kvnode` program, its ports and its protocols, built as one test binary.
//!
//! A test that takes more than a few seconds, or needs a program that POSIX does not specify, is ignored with that reason.
//! `cargo xtask test` runs those too.
#![allow(clippy::disallowed_methods, reason = "tests may use the system's resolver")]

mod agent;
mod allocation;
mod availability;
mod background;
mod backup;
mod buffering;
mod certificates;
mod cli;
mod client_port;
mod client_transactions;
mod collection_limits;
mod collections;
mod common;
mod confirmations;
mod connection_limits;
mod connections;
mod consul;
mod csrf;
mod dashboard;
mod data_commands;
mod dns;
mod documents;
mod draining;
mod durability;
mod encryption;
mod encryption_with_users;
mod erlang;
mod erlang_settings;
mod etcd;
mod event_loop;
mod export_import;
mod fix_lines;
mod grpc;
mod health_check;
mod identity;
mod io_threads;
mod json_api;
mod key_commands;
mod leave;
mod lock_calls;
mod locks;
mod misbehaving_clients;
mod monitoring;
mod networks;
mod outage;
mod peers;
mod plain_keys;
mod processes;
mod register;
mod register_docker;
mod remove_and_upgrade;
mod routing;
mod scalaris;
mod scalaris_bytes;
mod scripts;
mod shutdown;
mod stale_reads;
mod stale_watches;
mod startup_errors;
mod traces;
mod transactions;
mod users;
