//! The formats on which the server and the command line must agree. Each is a pure conversion, and needs no
//! node.

pub mod discovery;
pub mod health;
pub mod json;
pub mod key_costs;
pub mod lease_ids;
pub mod location;
pub mod locks;
pub mod status;
