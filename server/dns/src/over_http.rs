//! How an agent passes a query to the client port of a node: as in RFC 8484, with two more headers.

/// The path of the POST request.
pub const PATH: &str = "/dns-query";
/// The type of the request and of the response.
pub const CONTENT_TYPE: &str = "application/dns-message";
/// The name under which the agent serves the zone.
pub const ZONE_HEADER: &str = "x-kvnode-dns-zone";
/// The address at which the query has reached the agent.
pub const SERVER_HEADER: &str = "x-kvnode-dns-server";
