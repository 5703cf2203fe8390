//! An import of a binary key, which goes through etcd's API, behind a proxy that repeats its transactions.

use super::{connect, run};
use crate::common::folder::Folder;
use crate::common::launch::{self, kvnode};
use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;

async fn read_body(body: &mut RecvStream) -> Result<Bytes, h2::Error> {
    let mut all = Vec::new();
    while let Some(data) = body.data().await {
        let data = data?;
        body.flow_control().release_capacity(data.len())?;
        all.extend_from_slice(&data);
    }
    Ok(all.into())
}

/// Sends a request to the node, and waits until its response begins.
async fn forward(
    node: SendRequest<Bytes>,
    head: http::request::Parts,
    message: Bytes,
) -> Result<http::Response<RecvStream>, h2::Error> {
    let mut node = node.ready().await?;
    let (response, mut sending) = node.send_request(http::Request::from_parts(head, ()), false)?;
    sending.send_data(message, true)?;
    response.await
}

/// Passes a unary call on. A transaction of etcd is sent twice, and its first response is dropped.
async fn relay(
    request: http::Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    node: SendRequest<Bytes>,
    repetitions: Arc<AtomicUsize>,
) -> Result<(), h2::Error> {
    let (head, mut body) = request.into_parts();
    if head.uri.path() == proto::packed::EXCHANGE {
        return respond.send_response(Status::unimplemented("a proxy").into_http(), true).map(drop);
    }
    let message = read_body(&mut body).await?;
    if head.uri.path() == "/etcdserverpb.KV/Txn" {
        read_body(forward(node.clone(), head.clone(), message.clone()).await?.body_mut()).await?;
        repetitions.fetch_add(1, Ordering::SeqCst);
    }
    let (head, mut body) = forward(node, head, message).await?.into_parts();
    let message = read_body(&mut body).await?;
    let trailers = body.trailers().await?;
    let mut response = respond.send_response(http::Response::from_parts(head, ()), trailers.is_none())?;
    let Some(trailers) = trailers else { return Ok(()) };
    response.send_data(message, false)?;
    response.send_trailers(trailers)
}

async fn serve(client: TcpStream, node: SocketAddr, repetitions: Arc<AtomicUsize>) -> Result<(), h2::Error> {
    let (node, to_node) = h2::client::handshake(TcpStream::connect(node).await.unwrap()).await?;
    tokio::spawn(to_node);
    let mut connection = h2::server::handshake(client).await?;
    while let Some(Ok((request, respond))) = connection.accept().await {
        tokio::spawn(relay(request, respond, node.clone(), Arc::clone(&repetitions)));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_key_is_imported_once_although_its_transaction_is_repeated() {
    let [source, destination] = [(); 2].map(|()| launch::node());
    let put = PutRequest { key: vec![0xff, 0].into(), value: vec![0xfe].into(), ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put.clone())) }];
    connect(&source).await.etcd_txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
    let folder = Folder::new("import-repeated");
    let path = folder.path("all.jsonl").display().to_string();
    assert_eq!(run(&source, &["export", &path], b"").code, 0);

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, node) = (listener.local_addr().unwrap().to_string(), destination.client_addr());
    let repetitions = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&repetitions);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve(client, node, Arc::clone(&counter)));
        }
    });
    let imported = kvnode().args(["import", &path, "--endpoint", &proxy]).output().unwrap();
    assert!(imported.status.success(), "{imported:?}");
    assert_eq!(repetitions.load(Ordering::SeqCst), 1);

    let range = RangeRequest { key: put.key, ..RangeRequest::default() };
    let found = connect(&destination).await.etcd_range(range).await.unwrap();
    assert_eq!((&found.kvs[0].value, found.kvs[0].version), (&put.value, 1));
}
