//! Configuration, the error catalogue and text handling, shared by the `kvnode` server and command line.

pub mod config;
pub mod error;
pub mod json;
pub mod load;
pub mod log_filter;
pub mod security;
pub mod services;
pub mod signals;
pub mod status;
pub mod text;
pub mod users;
