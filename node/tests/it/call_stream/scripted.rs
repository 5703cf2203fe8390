//! The Rust client against a server that treats its streams as a test says, and has memory only for small
//! batches.

use crate::common::faulty::FaultyNode;
use crate::common::launch::eventually;
use bytes::{Bytes, BytesMut};
use client::{Client, Error, Outcome, Value};
use errors::Diagnostic;
use futures_util::future::join_all;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use http_server::unary::ok_trailers;
use parking_lot::Mutex;
use prost::Message;
use proto::error::ApiError;
use proto::framing::{framed, take_message};
use proto::v1::operation_result::Kind as Done;
use proto::v1::{self, CallResult, CallsRequest, CallsResponse, OperationResult, PutResponse};
use proto::{DIRECT_HEADER, TICKET_HEADER, TICKET_USED_HEADER};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tonic::Status;

const WRITTEN: PutResponse = PutResponse { version: 1 };

/// What the server does with a stream.
#[derive(Clone)]
enum Script {
    Answer,
    /// Answers as nginx does, which resets a request of more than 1 MiB. It does not name itself.
    Nginx,
    /// Opens, and answers no call.
    Silent,
    Refuse(Status),
    /// Responds as a proxy does, with this HTTP status and a page.
    Page(u16),
    /// Waits for the end of the request, as a proxy may.
    Buffer,
    /// Sends this response to the first calls, and then ends with this status.
    End(CallsResponse, Status),
}

#[derive(Default)]
struct Server {
    /// For the next streams. The last one stays.
    scripts: VecDeque<Script>,
    /// For the next single writes. Later ones succeed.
    refusals: VecDeque<Status>,
    /// For each stream, the number of calls in each of its messages.
    streams: Vec<Vec<usize>>,
    closed_streams: usize,
    /// How long it takes to begin a response.
    delay: Option<Duration>,
    /// The ticket of each single write.
    tickets: Vec<Option<String>>,
    /// Makes it send GOAWAY.
    drain: Arc<Notify>,
}

type Shared = Arc<Mutex<Server>>;

fn results(numbers: impl IntoIterator<Item = u64>, taken: Option<u64>) -> CallsResponse {
    let result = |call| CallResult { call, response: WRITTEN.encode_to_vec().into(), ..Default::default() };
    CallsResponse { results: numbers.into_iter().map(result).collect(), taken }
}

fn refusal(code: &'static errors::Code) -> Status {
    ApiError::from(Diagnostic::new(code, "refused", "a test", "none")).into()
}

fn send(respond: &mut SendResponse<Bytes>, message: &impl Message) -> SendStream<Bytes> {
    send_with(respond, http::Response::builder(), message)
}

fn send_with(
    respond: &mut SendResponse<Bytes>,
    head: http::response::Builder,
    message: &impl Message,
) -> SendStream<Bytes> {
    let head = head.header("content-type", "application/grpc").body(()).unwrap();
    let mut stream = respond.send_response(head, false).unwrap();
    stream.send_data(framed(message), false).unwrap();
    stream
}

async fn next_message<M: Message + Default>(body: &mut RecvStream, buffer: &mut BytesMut) -> Option<M> {
    loop {
        if let Some(message) = take_message(buffer) {
            return Some(M::decode(message).unwrap());
        }
        let data = body.data().await?.ok()?;
        body.flow_control().release_capacity(data.len()).unwrap();
        buffer.extend_from_slice(&data);
    }
}

async fn serve_stream(mut body: RecvStream, mut respond: SendResponse<Bytes>, server: Shared) {
    let (index, script) = {
        let Server { scripts, streams, .. } = &mut *server.lock();
        streams.push(Vec::new());
        (streams.len() - 1, if scripts.len() > 1 { scripts.pop_front().unwrap() } else { scripts[0].clone() })
    };
    let mut buffer = BytesMut::new();
    assert_eq!(next_message(&mut body, &mut buffer).await, Some(CallsRequest::default()));
    let mut responses = match &script {
        Script::Refuse(status) => return drop(respond.send_response(status.clone().into_http(), true)),
        Script::Page(status) => {
            let head = http::Response::builder().status(*status).body(()).unwrap();
            return respond.send_response(head, false).unwrap().send_data("<html>".into(), true).unwrap();
        }
        Script::Buffer => None,
        Script::Answer => {
            let head = http::Response::builder().header(DIRECT_HEADER, "true");
            Some(send_with(&mut respond, head, &CallsResponse::default()))
        }
        Script::Nginx | Script::Silent | Script::End(..) => {
            Some(send(&mut respond, &CallsResponse::default()))
        }
    };
    let (mut numbers, mut bytes) = (0.., 0);
    while let Some(request) = next_message::<CallsRequest>(&mut body, &mut buffer).await {
        bytes += framed(&request).len();
        if matches!(script, Script::Nginx) && bytes > 1 << 20 {
            return;
        }
        let calls = request.calls;
        server.lock().streams[index].push(calls.len());
        let Some(responses) = &mut responses else { continue };
        if matches!(script, Script::Silent) {
            continue;
        }
        if let Script::End(response, status) = &script {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).unwrap();
            responses.send_data(framed(response), false).unwrap();
            return responses.send_trailers(trailers).unwrap();
        }
        responses.send_data(framed(&results(numbers.by_ref().take(calls.len()), None)), false).unwrap();
    }
    server.lock().closed_streams += 1;
    let mut responses = responses.or_else(|| {
        // The client may have reset the stream.
        let mut late = respond.send_response(http::Response::new(()), false).ok()?;
        late.send_data(framed(&CallsResponse::default()), false).ok().map(|()| late)
    });
    if let Some(responses) = &mut responses {
        _ = responses.send_trailers(ok_trailers());
    }
}

async fn serve(request: http::Request<RecvStream>, mut respond: SendResponse<Bytes>, server: Shared) {
    let (head, mut body) = request.into_parts();
    let delay = server.lock().delay;
    if let Some(delay) = delay {
        tokio::time::sleep(delay).await;
    }
    let mut responses = match head.uri.path() {
        proto::packed::EXCHANGE => return serve_stream(body, respond, server).await,
        // Both responses have only a number.
        "/kvnode.v1.Kv/Put" | "/kvnode.v1.Backups/FinishCollectionRestore" => {
            next_message::<()>(&mut body, &mut BytesMut::new()).await.unwrap();
            let server = &mut *server.lock();
            server.tickets.push(head.headers.get(TICKET_HEADER).map(|t| t.to_str().unwrap().to_owned()));
            match server.refusals.pop_front() {
                Some(status) => return drop(respond.send_response(status.into_http(), true)),
                None => send(&mut respond, &WRITTEN),
            }
        }
        "/kvnode.v1.Users/Apply" => {
            next_message::<()>(&mut body, &mut BytesMut::new()).await.unwrap();
            let ticket = head.headers.get(TICKET_HEADER).map(|t| t.to_str().unwrap().to_owned());
            server.lock().tickets.push(ticket);
            send(&mut respond, &v1::ApplyUsersResponse::default())
        }
        "/kvnode.v1.Transactions/Point" => {
            send(&mut respond, &v1::CommitPoint { point: "point".into(), lifetime_milliseconds: 10_000 })
        }
        "/kvnode.v1.Documents/Page" => {
            let keys = (0..5).map(|n| v1::Document { key: format!("k{n}"), ..Default::default() }).collect();
            send(&mut respond, &v1::PageResponse { documents: keys, ..Default::default() })
        }
        "/kvnode.v1.Kv/Batch" => {
            let batch: v1::BatchRequest = next_message(&mut body, &mut BytesMut::new()).await.unwrap();
            if batch.operations.len() > 2 {
                return drop(
                    respond.send_response(refusal(errors::REQUEST_MEMORY_EXHAUSTED).into_http(), true),
                );
            }
            let deleted = Done::Delete(v1::DeleteResponse { existed: true, ..Default::default() });
            let results = vec![OperationResult { kind: Some(deleted) }; batch.operations.len()];
            send(&mut respond, &v1::BatchResponse { results })
        }
        path => return drop(respond.send_response(Status::unimplemented(path).into_http(), true)),
    };
    responses.send_trailers(ok_trailers()).unwrap();
}

async fn start_with(
    scripts: Vec<Script>,
    configure: fn(client::Builder) -> client::Builder,
) -> (Client, Shared) {
    let server = Arc::new(Mutex::new(Server { scripts: scripts.into(), ..Server::default() }));
    let (listener, shared) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::clone(&server));
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        let drain = Arc::clone(&shared.lock().drain);
        loop {
            tokio::select! {
                () = drain.notified() => connection.graceful_shutdown(),
                accepted = connection.accept() => {
                    let Some(Ok((request, respond))) = accepted else { return };
                    tokio::spawn(serve(request, respond, Arc::clone(&shared)));
                }
            }
        }
    });
    (configure(Client::builder([address]).route_to_leader(false)).connect().await.unwrap(), server)
}

async fn start(scripts: Vec<Script>) -> (Client, Shared) {
    start_with(scripts, |builder| builder).await
}

/// Makes concurrent writes.
async fn burst(kv: &Client, calls: usize, value_bytes: usize) -> Vec<Result<u64, Outcome>> {
    let put =
        async |_| kv.put("k", Value::bytes(&vec![7; value_bytes])).await.map_err(|e: Error| e.outcome());
    join_all((0..calls).map(put)).await
}

/// The calls on each stream, and the number of single writes. Each of those must have a ticket of its own.
fn seen(server: &Shared) -> (Vec<Vec<usize>>, usize) {
    let server = server.lock();
    let tickets = std::collections::BTreeSet::from_iter(server.tickets.iter().flatten());
    assert_eq!(tickets.len(), server.tickets.len());
    (server.streams.clone(), tickets.len())
}

#[tokio::test]
async fn every_write_goes_on_a_stream_and_concurrent_ones_share_a_message() {
    for (calls, value_bytes, streams) in [
        (1, 1, vec![vec![1]]),
        (20, 1, vec![vec![20]]),
        (20, 4000, vec![vec![16, 4]]),
        (2, 40_000, vec![vec![1], vec![1]]),
    ] {
        let (kv, server) = start(vec![Script::Answer]).await;
        assert_eq!(burst(&kv, calls, value_bytes).await, vec![Ok(1); calls]);
        assert_eq!(seen(&server), (streams.clone(), 0));
        drop(kv);
        eventually("the streams are closed", async || server.lock().closed_streams == streams.len()).await;
    }
}

#[tokio::test]
async fn the_last_step_of_a_collections_restore_has_a_ticket() {
    let (kv, server) = start(Vec::new()).await;
    let request = v1::FinishCollectionRestoreRequest { collection: "c".into(), restore: 7, overwrite: true };
    assert_eq!(kv.finish_collection_restore(request).await.unwrap(), 1);
    assert_eq!(seen(&server), (vec![], 1));
}

#[tokio::test]
async fn a_change_of_users_goes_on_a_stream_or_has_a_ticket() {
    let applied = CallsResponse { results: vec![CallResult::default()], taken: Some(1) };
    for (script, expected) in
        [(Script::End(applied, Status::ok("")), (vec![vec![1]], 0)), (Script::Page(404), (vec![vec![]], 1))]
    {
        let (kv, server) = start(vec![script]).await;
        let removal = v1::ApplyUsersRequest { remove_users: vec!["alice".into()], ..Default::default() };
        kv.apply_users(removal).await.unwrap();
        assert_eq!(seen(&server), expected);
    }
}

#[tokio::test]
async fn writes_go_on_their_own_with_tickets_where_no_stream_opens() {
    for script in [
        Script::Refuse(refusal(errors::PATH_UNKNOWN)),
        Script::Refuse(refusal(errors::REQUEST_MEMORY_EXHAUSTED)),
        Script::Refuse(Status::permission_denied("a proxy")),
        Script::Refuse(Status::unavailable("a proxy")),
        Script::Page(200),
        Script::Page(404),
        Script::Page(502),
        Script::Buffer,
    ] {
        let (kv, server) = start(vec![script]).await;
        assert_eq!(burst(&kv, 4, 1).await, [Ok(1); 4]);
        assert_eq!(seen(&server), (vec![vec![]], 4));
    }
    for script in [Script::Page(404), Script::Buffer] {
        let (kv, server) = start(vec![script]).await;
        for value_bytes in [1, 1, 40_000] {
            assert_eq!(burst(&kv, 2, value_bytes).await, [Ok(1); 2]);
        }
        assert_eq!(seen(&server), (vec![vec![]], 6), "the client remembers it");
    }
    let (kv, server) = start_with(Vec::new(), |builder| builder.combine_calls(false)).await;
    assert_eq!((burst(&kv, 2, 1).await, seen(&server)), (vec![Ok(1); 2], (vec![], 2)));
}

#[tokio::test]
async fn a_node_calls_a_stream_direct_only_if_it_comes_from_the_address_that_it_names() {
    let node = FaultyNode::start().await;
    let socket = tokio::net::TcpStream::connect(node.addr).await.unwrap();
    let own = socket.local_addr().unwrap();
    let (sender, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let (other, own) = (format!("{}:{}", own.ip(), own.port() - 1), own.to_string());
    for (headers, is_direct) in [
        (vec![(DIRECT_HEADER, &own)], true),
        (vec![(DIRECT_HEADER, &other)], false),
        (vec![(DIRECT_HEADER, &own), ("x-forwarded-for", &own)], false),
        (vec![], false),
    ] {
        let request = http::Request::post(format!("http://{}{}", node.addr, proto::packed::EXCHANGE));
        let request = request.header("content-type", "application/grpc");
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let mut sender = sender.clone().ready().await.unwrap();
        let (response, mut body) = sender.send_request(request.body(()).unwrap(), false).unwrap();
        body.send_data(framed(&CallsRequest::default()), false).unwrap();
        assert_eq!(response.await.unwrap().headers().contains_key(DIRECT_HEADER), is_direct);
    }
}

#[tokio::test]
async fn a_stream_through_nginx_ends_before_its_limit_on_a_request() {
    for (script, bursts, calls, streams) in
        [(Script::Nginx, 4, 10, 2), (Script::Nginx, 1, 40, 2), (Script::Answer, 4, 10, 1)]
    {
        let (kv, server) = start(vec![script]).await;
        for _ in 0..bursts {
            assert_eq!(burst(&kv, calls, 30_000).await, vec![Ok(1); calls]);
        }
        let (messages, single_writes) = seen(&server);
        assert_eq!((messages.len(), single_writes), (streams, 0));
    }
}

#[tokio::test]
#[ignore = "slow, but in the gate"]
async fn later_calls_leave_a_stream_that_owes_a_response_and_not_one_that_is_idle() {
    let (kv, server) =
        start_with(vec![Script::Silent, Script::Answer], |b| b.deadline(Duration::from_millis(2100))).await;
    assert_eq!(burst(&kv, 1, 1).await, [Err(Outcome::Unknown)]);
    for pause_ms in [500, 2100] {
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        assert_eq!(burst(&kv, 1, 1).await, [Ok(1)]);
    }
    assert_eq!(seen(&server), (vec![vec![1], vec![1, 1]], 0));
}

#[tokio::test]
async fn a_goaway_ends_a_stream_long_before_its_time() {
    let (kv, server) = start(vec![Script::Answer]).await;
    assert_eq!(burst(&kv, 1, 1).await, [Ok(1)]);
    server.lock().drain.notify_one();
    let closed = eventually("the stream is closed", async || server.lock().closed_streams == 1);
    tokio::time::timeout(Duration::from_secs(8), closed).await.unwrap();
}

#[tokio::test]
async fn a_response_after_the_end_of_the_request_makes_no_write_wait_for_a_stream_again() {
    let (kv, server) = start(vec![Script::Buffer]).await;
    for _ in 0..4 {
        assert_eq!(burst(&kv, 1, 40_000).await, [Ok(1)]);
    }
    // Only the first had a stream of its own. The read of its point has opened one to share.
    assert_eq!(seen(&server), (vec![vec![]; 2], 4));
}

#[tokio::test]
async fn a_write_and_the_read_of_its_point_share_one_deadline() {
    let (kv, server) =
        start_with(Vec::new(), |b| b.combine_calls(false).deadline(Duration::from_secs(2))).await;
    server.lock().delay = Some(Duration::from_millis(1100));
    let results = burst(&kv, 1, 1).await;
    assert!(results[0].is_err(), "{results:?}");
}

#[tokio::test]
async fn a_refused_login_is_the_error_of_the_writes_that_waited() {
    let (kv, server) = start(vec![Script::Refuse(refusal(errors::UNAUTHENTICATED))]).await;
    let error = kv.put("k", Value::int(1)).await.unwrap_err();
    assert_eq!(error.detail().unwrap().code, errors::UNAUTHENTICATED.code);
    assert_eq!(seen(&server), (vec![vec![]], 0));
}

#[tokio::test]
async fn only_a_write_that_was_not_taken_is_sent_again() {
    let (unknown, end) = (Err(Outcome::Unknown), Status::ok(""));
    for (response, status, expected, again) in [
        (results([1], None), end.clone(), [unknown, Ok(1), unknown], None),
        (results([1, 1, 7], None), Status::unimplemented(""), [unknown, Ok(1), unknown], None),
        (results([1], None), refusal(errors::NO_QUORUM), [unknown, Ok(1), unknown], None),
        (results([1], Some(2)), end.clone(), [unknown, Ok(1), Ok(1)], Some(vec![1])),
        (results([0], Some(1)), end, [Ok(1); 3], Some(vec![2])),
    ] {
        let (kv, server) = start(vec![Script::End(response, status), Script::Answer]).await;
        assert_eq!(burst(&kv, 3, 1).await, expected);
        assert_eq!(seen(&server), ([vec![3]].into_iter().chain(again).collect(), 0));
    }
    let (kv, server) = start(vec![Script::End(results([], Some(0)), Status::ok(""))]).await;
    assert_eq!(burst(&kv, 1, 1).await, [Ok(1)]);
    let (streams, single_writes) = seen(&server);
    assert_eq!((streams.concat(), single_writes), (vec![1; 3], 1));
}

#[tokio::test]
async fn a_ticket_is_kept_until_it_was_used_and_only_then_is_a_refusal_certain() {
    let used = |code| {
        let mut status = refusal(code);
        status.metadata_mut().insert(TICKET_USED_HEADER, "true".parse().unwrap());
        status
    };
    let (unknown, not_done) = (Err(Outcome::Unknown), Err(Outcome::NotDone));
    for (refusals, expected, is_kept) in [
        (vec![refusal(errors::NO_QUORUM)], Ok(1), Some(true)),
        (vec![used(errors::NO_QUORUM)], Ok(1), Some(false)),
        (vec![refusal(errors::NO_QUORUM), used(errors::MEMORY_FULL)], not_done, Some(true)),
        (vec![refusal(errors::MEMORY_FULL)], unknown, None),
        (vec![refusal(errors::UNAUTHENTICATED)], unknown, None),
        (vec![refusal(errors::COMMIT_UNKNOWN)], unknown, None),
        (vec![refusal(errors::VALUE_TOO_LONG)], not_done, None),
    ] {
        let (kv, server) = start_with(vec![Script::Page(404)], |b| b.deadline(Duration::from_secs(30))).await;
        server.lock().refusals = refusals.into();
        assert_eq!(burst(&kv, 1, 1).await, [expected]);
        let tickets = server.lock().tickets.clone();
        assert_eq!(tickets.get(1).map(|second| *second == tickets[0]), is_kept);
    }
}

#[tokio::test]
async fn a_prefix_is_deleted_in_smaller_batches_if_the_node_is_short_of_memory() {
    let ((kv, _), mut deleted) = (start_with(Vec::new(), |builder| builder.plain_calls(true)).await, 0);
    kv.keys(None).delete_prefix("k", &mut deleted).await.unwrap();
    assert_eq!(deleted, 5);
}
