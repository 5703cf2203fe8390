//! The program around its core: processes of it, its ports, and what is behind them, as one program of tests.

mod certificates;
mod cli;
mod collections;
mod common;
mod connections;
mod crowds;
mod doors;
mod draining;
mod ending;
mod excess;
mod grpc;
mod manual;
mod monitoring;
mod peers;
mod port;
mod processes;
mod scalaris;
mod scalaris_bytes;
mod secure;
mod secure_users;
mod start;
mod strangers;
mod traces;
mod transactions;
mod turns;
mod users;
