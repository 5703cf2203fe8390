//! Messages on a TCP connection, to clients and to recursors.

use runtime::budget::{Account, Class};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// A message behind its length.
pub(super) fn framed(message: &[u8]) -> Option<Vec<u8>> {
    Some([&u16::try_from(message.len()).ok()?.to_be_bytes(), message].concat())
}

pub(super) async fn read_message(
    account: &Account,
    reader: &mut (impl AsyncRead + Unpin),
) -> io::Result<Vec<u8>> {
    let length = reader.read_u16().await?.into();
    let _grant =
        account.reserve(Class::Requests, length).map_err(|report| io::Error::other(report.message))?;
    let mut message = vec![0; length];
    reader.read_exact(&mut message).await?;
    Ok(message)
}
