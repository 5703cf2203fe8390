//! Nodes and addresses in the handshake.

use super::{PeerWireError, wire};
use bytes::Bytes;
use ring::{NodeId, NodeRef};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

pub(super) fn to_wire(n: &NodeRef) -> wire::NodeRef {
    let (ip, scope) = match n.addr {
        SocketAddr::V4(v4) => (Bytes::copy_from_slice(&v4.ip().octets()), 0),
        SocketAddr::V6(v6) => (Bytes::copy_from_slice(&v6.ip().octets()), v6.scope_id()),
    };
    let address = wire::Address { ip, port: u32::from(n.addr.port()), scope };
    wire::NodeRef { id: n.id.0, address: Some(address) }
}

pub(super) fn from_wire(n: Option<wire::NodeRef>) -> Result<NodeRef, PeerWireError> {
    let n = n.ok_or(PeerWireError::Missing("sender"))?;
    let a = n.address.ok_or(PeerWireError::Missing("address"))?;
    let port = u16::try_from(a.port).map_err(|_| PeerWireError::OutOfRange("port"))?;
    if NodeId(n.id) == NodeId::ANY {
        return Err(PeerWireError::OutOfRange("sender"));
    }
    let addr = if let Ok(ip) = <[u8; 4]>::try_from(&a.ip[..]) {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::from(ip)), port)
    } else if let Ok(ip) = <[u8; 16]>::try_from(&a.ip[..]) {
        SocketAddr::V6(SocketAddrV6::new(Ipv6Addr::from(ip), port, 0, a.scope))
    } else {
        return Err(PeerWireError::OutOfRange("ip"));
    };
    Ok(NodeRef { id: NodeId(n.id), addr })
}
