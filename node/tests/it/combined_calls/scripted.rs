//! The Rust client against a server that answers `Kv.Combine` as a test says, and has memory only for small batches.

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
use proto::v1::{self, CombineRequest, CombineResponse, CombinedResult, OperationResult, PutResponse};
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::Status;

const WRITTEN: PutResponse = PutResponse { version: 1 };

/// What the server does with a request of combined calls.
#[derive(Clone)]
enum Script {
    Answer,
    Refuse(Status),
    /// Responds as a proxy does, with this HTTP status and a page.
    Page(u16),
    /// Sends this response, and then ends with this status.
    End(CombineResponse, Status),
    Silence,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Seen {
    single_puts: usize,
    /// The number of calls in each combined request.
    combined: Vec<usize>,
    cancelled: usize,
}

fn results(indexes: impl IntoIterator<Item = u32>) -> CombineResponse {
    let result =
        |index| CombinedResult { index, result: Some(OperationResult { kind: Some(Done::Put(WRITTEN)) }) };
    CombineResponse { results: indexes.into_iter().map(result).collect(), declined: Vec::new() }
}

fn refusal(code: &'static errors::Code) -> Status {
    ApiError::from(Diagnostic::new(code, "refused", "a test", "none")).into()
}

fn send(respond: &mut SendResponse<Bytes>, message: &impl Message) -> SendStream<Bytes> {
    let head = http::Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    let mut stream = respond.send_response(head, false).unwrap();
    stream.send_data(framed(message), false).unwrap();
    stream
}

async fn serve(
    mut request: http::Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    script: Script,
    seen: Arc<Mutex<Seen>>,
) {
    let mut body = BytesMut::new();
    while let Some(Ok(data)) = request.body_mut().data().await {
        request.body_mut().flow_control().release_capacity(data.len()).unwrap();
        body.extend_from_slice(&data);
    }
    let script = match request.uri().path() {
        "/kvnode.v1.Kv/Put" => {
            seen.lock().single_puts += 1;
            return send(&mut respond, &WRITTEN).send_trailers(ok_trailers()).unwrap();
        }
        "/kvnode.v1.Kv/ListKeys" => {
            let keys = (0..5).map(|n| v1::ListedKey { key: format!("k{n}"), ..Default::default() }).collect();
            let page = v1::ListKeysResponse { keys, ..Default::default() };
            return send(&mut respond, &page).send_trailers(ok_trailers()).unwrap();
        }
        "/kvnode.v1.Kv/Batch" => {
            let count = v1::BatchRequest::decode(take_message(&mut body).unwrap()).unwrap().operations.len();
            if count > 2 {
                return drop(
                    respond.send_response(refusal(errors::REQUEST_MEMORY_EXHAUSTED).into_http(), true),
                );
            }
            let deleted = Done::Delete(v1::DeleteResponse { existed: true, ..Default::default() });
            let results = vec![OperationResult { kind: Some(deleted) }; count];
            return send(&mut respond, &v1::BatchResponse { results }).send_trailers(ok_trailers()).unwrap();
        }
        "/kvnode.v1.Kv/Combine" => script,
        path => return drop(respond.send_response(Status::unimplemented(path).into_http(), true)),
    };
    let calls = CombineRequest::decode(take_message(&mut body).unwrap()).unwrap().calls.len();
    seen.lock().combined.push(calls);
    match script {
        Script::Answer => {
            send(&mut respond, &results((0..).take(calls))).send_trailers(ok_trailers()).unwrap()
        }
        Script::Refuse(status) => drop(respond.send_response(status.into_http(), true)),
        Script::Page(status) => {
            let head = http::Response::builder().status(status).body(()).unwrap();
            respond.send_response(head, false).unwrap().send_data("<html>".into(), true).unwrap();
        }
        Script::End(response, status) => {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).unwrap();
            send(&mut respond, &response).send_trailers(trailers).unwrap();
        }
        Script::Silence => {
            _ = poll_fn(|context| respond.poll_reset(context)).await;
            seen.lock().cancelled += 1;
        }
    }
}

async fn start(script: Script, combines: bool) -> (Client, Arc<Mutex<Seen>>) {
    let (listener, seen) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<Mutex<Seen>>::default());
    let (address, shared) = (listener.local_addr().unwrap().to_string(), Arc::clone(&seen));
    tokio::spawn(async move {
        let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok((request, respond))) = connection.accept().await {
            tokio::spawn(serve(request, respond, script.clone(), Arc::clone(&shared)));
        }
    });
    let builder = Client::builder([address]).route_to_leader(false).combine_calls(combines);
    (builder.connect().await.unwrap(), seen)
}

/// Makes concurrent writes. The first finds no other in flight, and so goes on its own.
async fn burst(kv: &Client, calls: usize, value_bytes: usize) -> Vec<Result<u64, Outcome>> {
    let put =
        async |_| kv.put("k", Value::bytes(&vec![7; value_bytes])).await.map_err(|e: Error| e.outcome());
    join_all((0..calls).map(put)).await
}

#[tokio::test]
async fn only_small_concurrent_calls_are_combined_and_a_request_has_limits() {
    for (combines, calls, value_bytes, single_puts, combined) in [
        (true, 1, 1, 1, &[][..]),
        (true, 2, 1, 2, &[]),
        (true, 5, 1, 1, &[4]),
        (false, 5, 1, 5, &[]),
        (true, 5, 5000, 5, &[]),
        (true, 21, 4000, 1, &[4, 16]),
    ] {
        let (kv, seen) = start(Script::Answer, combines).await;
        assert_eq!(burst(&kv, calls, value_bytes).await, vec![Ok(1); calls]);
        seen.lock().combined.sort();
        assert_eq!(*seen.lock(), Seen { single_puts, combined: combined.to_vec(), cancelled: 0 });
    }
    let (kv, seen) = start(Script::Answer, true).await;
    assert_eq!(burst(&kv, 1000, 1).await, vec![Ok(1); 1000]);
    assert_eq!(seen.lock().combined.iter().max(), Some(&256));
}

#[tokio::test]
async fn calls_go_on_their_own_after_a_refusal_that_they_would_not_meet() {
    for script in [
        Script::Refuse(Status::unimplemented("an older node")),
        Script::Refuse(Status::permission_denied("a proxy")),
        Script::Page(403),
        Script::Page(404),
        Script::Refuse(refusal(errors::REQUEST_MEMORY_EXHAUSTED)),
        Script::End(CombineResponse { results: Vec::new(), declined: vec![0, 1, 2] }, Status::ok("")),
    ] {
        let (kv, seen) = start(script, true).await;
        assert_eq!(burst(&kv, 4, 1).await, [Ok(1); 4]);
        assert_eq!(*seen.lock(), Seen { single_puts: 4, combined: vec![3], cancelled: 0 });
    }
    let (kv, seen) = start(Script::Refuse(Status::unimplemented("an older node")), true).await;
    for _ in 0..3 {
        assert_eq!(burst(&kv, 4, 1).await, [Ok(1); 4]);
    }
    assert_eq!(seen.lock().combined, [3], "the client remembers the refusal");
}

#[tokio::test]
async fn an_unanswered_write_has_an_unknown_outcome_and_is_not_sent_again() {
    let unknown = Err(Outcome::Unknown);
    let empty =
        CombineResponse { results: vec![CombinedResult { index: 0, result: None }], declined: Vec::new() };
    for (script, expected) in [
        (Script::End(results([1]), Status::ok("")), [unknown, Ok(1), unknown]),
        (Script::End(results([1, 1, 7]), Status::unimplemented("")), [unknown, Ok(1), unknown]),
        (Script::End(results([1]), refusal(errors::NO_QUORUM)), [unknown, Ok(1), unknown]),
        (Script::End(empty, Status::ok("")), [unknown; 3]),
        (Script::Page(502), [unknown; 3]),
        (Script::Refuse(Status::unavailable("a proxy has lost the node")), [unknown; 3]),
        (Script::Refuse(Status::resource_exhausted("a proxy has dropped the response")), [unknown; 3]),
        (Script::Refuse(refusal(errors::REQUEST_MALFORMED)), [Err(Outcome::NotDone); 3]),
    ] {
        let (kv, seen) = start(script, true).await;
        assert_eq!(burst(&kv, 4, 1).await[1..], expected);
        assert_eq!(*seen.lock(), Seen { single_puts: 1, combined: vec![3], cancelled: 0 });
    }
}

#[tokio::test]
async fn a_request_is_cancelled_when_its_callers_have_gone() {
    let (kv, seen) = start(Script::Silence, true).await;
    let is_sent = crate::common::launch::eventually("it is sent", async || !seen.lock().combined.is_empty());
    tokio::select! {
        results = burst(&kv, 4, 1) => panic!("{results:?}"),
        () = is_sent => {}
    }
    crate::common::launch::eventually("it is cancelled", async || seen.lock().cancelled == 1).await;
}

#[tokio::test]
async fn a_call_that_is_cancelled_while_it_gathers_is_not_sent() {
    let (kv, seen) = start(Script::Answer, true).await;
    let put = || kv.put("k", Value::int(1));
    let cancelled = async { futures_util::FutureExt::now_or_never(put()) };
    let (first, cancelled, third, fourth) = tokio::join!(biased; put(), cancelled, put(), put());
    assert_eq!((first, cancelled, third, fourth), (Ok(1), None, Ok(1), Ok(1)));
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert_eq!(*seen.lock(), Seen { single_puts: 1, combined: vec![2], cancelled: 0 });
}

#[tokio::test]
async fn a_prefix_is_deleted_in_smaller_batches_if_the_node_is_short_of_memory() {
    let ((kv, _), mut deleted) = (start(Script::Answer, false).await, 0);
    kv.keys(None).delete_prefix("k", &mut deleted).await.unwrap();
    assert_eq!(deleted, 5);
}
