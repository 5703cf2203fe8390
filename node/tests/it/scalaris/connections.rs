//! Fast-path and other calls on one connection: each is applied once and answered in order, however its
//! bytes are split.

use super::*;

const PAGE: &str = "/api/tx.yaws";

fn count(id: usize, headers: &str) -> String {
    let body = format!(r#"{{"method":"add_on_nr","params":["n",1],"id":{id}}}"#);
    format!("POST {PAGE} HTTP/1.1\r\nHost: n\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

fn done(id: usize) -> String {
    format!("{{\"result\":{{\"status\":\"ok\"}},\"id\":{id},\"jsonrpc\":\"2.0\"}}\n")
}

/// A write. If the connection's task is idle, the response is sent without waking it.
fn write(id: &str, headers: &str) -> String {
    let body = format!(r#"{{"method":"write","params":["k",{{"type":"as_is","value":"v"}}],"id":"{id}"}}"#);
    format!("POST {PAGE} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

fn written(id: &str) -> String {
    format!("{{\"result\":{OK},\"id\":\"{id}\",\"jsonrpc\":\"2.0\"}}\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_closed_connection_is_released_even_if_the_core_never_replies() {
    let node = FaultyNode::start().await;
    node.inject(|_| Some(Fault::Hold));
    let mut stream = tokio::net::TcpStream::connect(node.addr).await.unwrap();
    stream.write_all(write("", "").as_bytes()).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    stream.shutdown().await.unwrap();
    let end = tokio::time::timeout(Duration::from_mins(1), stream.read(&mut [0])).await;
    assert_eq!(end.unwrap().unwrap(), 0);
}

socket_tests! {
    fn pipelined_writes_are_answered_in_order(t) {
        let all: String = (0..300).map(|id| write(&id.to_string(), "")).collect();
        t.socket.send(all.as_bytes());
        (0..300).for_each(|id| assert_eq!(t.socket.answer().body, written(&id.to_string())));
        t.socket.send(write("last", "Connection: close\r\n").as_bytes());
        assert!(t.socket.answer().head.contains("Connection: close"));
        assert_eq!(t.socket.0.read(&mut [0]).unwrap(), 0);
    }

    fn a_partially_written_response_completes_before_the_next_call(t) {
        t.socket.0.set_nodelay(true).unwrap();
        let id = |n: u64| format!("{n:015000}");
        let is_done = |n: u64| (0..1000).any(|_| {
            std::thread::sleep(Duration::from_millis(1));
            t.node.changes() == n
        });
        let held_up = (1..10_000).find(|n| {
            t.socket.send(write(&id(*n), "").as_bytes());
            !is_done(*n)
        });
        (1..=held_up.unwrap()).for_each(|n| assert!(t.socket.answer().body == written(&id(n)), "{n}"));
    }

    fn an_idle_connection_is_closed_at_shutdown(t) {
        t.socket.send(write("", "").as_bytes());
        assert_eq!(t.socket.answer().body, written(""));
        t.node.stop.cancel();
        assert_eq!(t.socket.0.read(&mut [0]).unwrap(), 0);
    }

    fn pipelined_calls_survive_leaving_the_fast_path(t) {
        let all: String = (0..100).map(|id| count(id, if id == 70 { "Connection: TE\r\n" } else { "" })).collect();
        t.socket.send(all.as_bytes());
        (0..100).for_each(|id| assert_eq!(t.socket.answer().body, done(id)));
        assert!(t.tx("read", r#"["n"]"#).contains(r#""value":100}"#));
    }

    fn a_call_may_be_split_at_any_byte(t) {
        t.socket.0.set_nodelay(true).unwrap();
        let call = count(1, "");
        let cuts = (1..call.len()).rev().map(|at| (at, 1)).chain([(call.len() - 3, 1200)]);
        for (at, pause) in cuts {
            t.socket.send(&call.as_bytes()[..at]);
            std::thread::sleep(Duration::from_millis(pause));
            t.socket.send(&call.as_bytes()[at..]);
            assert_eq!(t.socket.answer().body, done(1), "cut at {at}");
        }
        assert!(t.tx("read", r#"["n"]"#).contains(&format!(r#""value":{}}}"#, call.len())));
    }

    fn responses_are_the_same_on_and_off_the_fast_path(t) {
        let mut other = Socket::open(t.node.addr);
        other.send(count(1, "Connection: TE\r\n").as_bytes());
        other.answer();
        let seen = |a: RawResponse| (a.head.split("Date: ").next().map(str::to_owned), a.body);
        for key in ["k", DEAD_KEY, LOST_KEY, LOCKED_KEY] {
            for value in ["7".to_owned(), r#""a\"\nü""#.to_owned(), format!("\"{}\"", "v".repeat(20_000))] {
                let write = format!(r#""write","params":["{key}",{{"type":"as_is","value":{value}}}]"#);
                for call in [write, format!(r#""read","params":["{key}"]"#)] {
                    let body = format!(r#"{{"method":{call},"id":"x"}}"#);
                    assert_eq!(seen(t.socket.post(PAGE, &body)), seen(other.post(PAGE, &body)));
                }
            }
        }
    }

    fn random_calls_get_the_same_response_on_and_off_the_fast_path(t) {
        let mut slow = Socket::open(t.node.addr);
        slow.send(count(1, "Connection: TE\r\n").as_bytes());
        slow.answer();
        let header = prop::sample::select(vec![
            "Host: n\r\n",
            "content-type: application/json\r\n",
            "Content-Type:text/plain\r\n",
            "CONNECTION: Keep-Alive\r\n",
            "Accept-Encoding:  identity \r\n",
        ]);
        let calls = ("(?s).{0,8}", "(?s).{0,40}", any::<i64>(), prop::collection::vec(header, 0..4));
        let sockets = RefCell::new([&mut t.socket, &mut slow]);
        let config = ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() };
        let compared = TestRunner::new(config).run(&calls, |(key, value, id, headers)| {
            let write = serde_json::json!([key, { "type": "as_is", "value": value }]);
            for (method, params) in [("write", write), ("read", serde_json::json!([key]))] {
                let body = serde_json::json!({ "method": method, "params": params, "id": id }).to_string();
                let head = format!("POST {PAGE} HTTP/1.1\r\n{}Content-Length: {}\r\n\r\n", headers.concat(), body.len());
                let [fast, slow] = sockets.borrow_mut().each_mut().map(|socket| {
                    socket.send(format!("{head}{body}").as_bytes());
                    let response = socket.answer();
                    (response.head.split("Date: ").next().map(str::to_owned), response.body)
                });
                prop_assert_eq!(fast, slow);
            }
            Ok(())
        });
        compared.unwrap();
    }
}
