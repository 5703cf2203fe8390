//! A relay that passes the frames of a group of calls to a node in one write.
//!
//! The gRPC client writes the headers of a group first, and then its messages. A call costs more if the node
//! reads its headers before its message has arrived, so without the relay the counts would depend on that
//! race.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// A group is complete once the client has written nothing for this long.
const GAP: Duration = Duration::from_millis(10);

/// Starts a relay for one connection to a node, and returns its address.
pub(super) async fn start(node: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    // After an error, the client sees its connection close.
    tokio::spawn(relay(listener, node));
    Ok(address)
}

async fn relay(listener: TcpListener, node: SocketAddr) -> io::Result<()> {
    let (mut client, _) = listener.accept().await?;
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let (from_client, mut to_client) = client.split();
    let (mut from_node, to_node) = node.split();
    tokio::select! {
        ended = pass_groups(from_client, to_node) => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_client) => ended.map(drop),
    }
}

async fn pass_groups(mut client: ReadHalf<'_>, mut node: WriteHalf<'_>) -> io::Result<()> {
    let mut group = Vec::new();
    while client.read_buf(&mut group).await? > 0 {
        while let Ok(read) = timeout(GAP, client.read_buf(&mut group)).await {
            if read? == 0 {
                return Ok(());
            }
        }
        node.write_all(&group).await?;
        group.clear();
    }
    Ok(())
}
