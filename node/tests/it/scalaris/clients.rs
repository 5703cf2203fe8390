//! The quirks of each Scalaris client, and requests that none of them would send.

use super::*;
use serde_json::Value as Json;

/// Whether a body is a call without an id, or a batch of such calls.
fn has_only_notifications(body: &str) -> bool {
    let is_notification = |call: &Json| call["method"].is_string() && call.get("id").is_none();
    match serde_json::from_str(body) {
        Ok(Json::Array(calls)) => !calls.is_empty() && calls.iter().all(is_notification),
        other => other.as_ref().is_ok_and(is_notification),
    }
}

socket_tests! {
    fn the_python_client_encodes_its_whole_body_and_keeps_its_connection(t) {
        let json = r#"{"jsonrpc": "2.0", "params": ["\u0160k", {"type": "as_is", "value": "100% \u00e4"}], "method": "write", "id": 0}"#;
        let quoted = |text: &str| -> String {
            let plain = |b: u8| b.is_ascii_alphanumeric() || b"_.-~/".contains(&b);
            text.bytes().map(|b| if plain(b) { char::from(b).to_string() } else { format!("%{b:02X}") }).collect()
        };
        for (json, expected) in [
            (json, r#"{"result":{"status":"ok"},"id":0,"jsonrpc":"2.0"}"#),
            (r#"{"jsonrpc": "2.0", "params": ["\u0160k"], "method": "read", "id": 0}"#, r#"{"result":{"status":"ok","value":{"type":"as_is","value":"100% ä"}},"id":0,"jsonrpc":"2.0"}"#),
        ] {
            let body = quoted(json);
            t.socket.send(
                format!(
                    "POST /api/tx.yaws HTTP/1.1\r\nHost: localhost:8000\r\nAccept-Encoding: identity\r\nContent-Length: {}\r\n\
                     Content-Type: application/json; charset=utf-8\r\n\r\n{body}",
                    body.len()
                ).as_bytes(),
            );
            assert_eq!(t.socket.answer().body, format!("{expected}\n"));
        }
    }

    fn the_ruby_client_encodes_what_is_unsafe_and_breaks_lines_in_base64(t) {
        // URI::encode leaves these as they are: letters, digits, and -_.!~*'();/?:@&=+$,[]
        let encoded = |text: &str| -> String {
            let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.!~*'();/?:@&=+$,[]".contains(&b);
            text.bytes().map(|b| if plain(b) { char::from(b).to_string() } else { format!("%{b:02X}") }).collect()
        };
        let base64 = format!("{}\\n{}\\n", "QUFB".repeat(15), "QUE=");
        let write = format!(r#"{{"jsonrpc":"2.0","method":"write","params":["rb",{{"value":"{base64}","type":"as_bin"}}],"id":0}}"#);
        let read = r#"{"jsonrpc":"2.0","method":"read","params":["rb"],"id":0}"#;
        let stored = format!("{}QUE=", "QUFB".repeat(15));
        for (json, expected) in [
            (write.as_str(), r#"{"result":{"status":"ok"},"id":0,"jsonrpc":"2.0"}"#.to_owned()),
            (read, format!(r#"{{"result":{{"status":"ok","value":{{"type":"as_bin","value":"{stored}"}}}},"id":0,"jsonrpc":"2.0"}}"#)),
        ] {
            let body = encoded(json);
            t.socket.send(
                format!(
                    "POST /jsonrpc.yaws HTTP/1.1\r\nContent-Type: application/json; charset=utf-8\r\nConnection: keep-alive\r\n\
                     Keep-Alive: 30\r\nAccept: */*\r\nUser-Agent: Ruby\r\nHost: localhost:8000\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                ).as_bytes(),
            );
            assert_eq!(t.socket.answer().body, format!("{expected}\n"));
        }
    }

    fn the_cpp_client_sends_no_version_and_line_ends_after_its_body_and_reads_to_the_line_feed(t) {
        for (body, expected) in [
            (r#"{"id":0,"method":"get_replication_factor","params":[]}"#, r#"{"result":{"status":"ok","value":3},"id":0,"jsonrpc":"2.0"}"#),
            (r#"{"id":0,"method":"req_list","params":[[{"read":"unknown"},{"commit":""}]]}"#, r#"{"result":{"tlog":"AQ==","results":[{"status":"fail","reason":"not_found"},{"status":"ok"}]},"id":0,"jsonrpc":"2.0"}"#),
            (r#"{"id":0,"method":"req_list","params":[[{"write":{"c":{"type":"as_is","value":"v"}}},{"commit":""}]]}"#, r#"{"result":{"tlog":"AQ==","results":[{"status":"ok"},{"status":"ok"}]},"id":0,"jsonrpc":"2.0"}"#),
            (r#"{"id":0,"method":"req_list","params":[[{"read":"c"},{"commit":""}]]}"#, r#"{"result":{"tlog":"AQ==","results":[{"status":"ok","value":{"type":"as_is","value":"v"}},{"status":"ok"}]},"id":0,"jsonrpc":"2.0"}"#),
            (r#"{"id":0,"method":"rbr_write","params":["c2","v"]}"#, r#"{"result":{"status":"ok"},"id":0,"jsonrpc":"2.0"}"#),
            (r#"{"id":0,"method":"rbr_read","params":["c2"]}"#, r#"{"result":{"status":"ok","value":{"type":"as_is","value":"v"}},"id":0,"jsonrpc":"2.0"}"#),
        ] {
            t.socket.send(
                format!(
                    "POST /jsonrpc.yaws HTTP/1.1\r\nHost: localhost:8000\r\nContent-Type: application/json-rpc\r\nContent-Length: {}\r\n\r\n{body}\r\n\r\n",
                    body.len()
                ).as_bytes(),
            );
            let head = t.socket.until(b"\r\n\r\n");
            assert!(head.starts_with(b"HTTP/1.1 200 OK\r\n"));
            assert_eq!(t.socket.until(b"\n"), format!("{expected}\n").into_bytes());
        }
    }

    fn the_go_client_sends_plain_text_without_a_version(t) {
        let answer = t.socket.post("/api/tx.yaws", r#"{"method":"write","params":["go",{"type":"as_is","value":"x"}],"id":1}"#);
        assert_eq!(answer.body, "{\"result\":{\"status\":\"ok\"},\"id\":1,\"jsonrpc\":\"2.0\"}\n");
        let refused = t.socket.post("/api/rdht.yaws", r#"{"method":"delete","params":[{"key":"go"}],"id":1}"#);
        assert!(refused.body.contains("\"error\":{\"code\":-32602"), "{}", refused.body);
        let gone = t.socket.post("/api/pubsub.yaws", r#"{"method":"publish","params":["t","c"],"id":1}"#);
        assert!(gone.head.starts_with("HTTP/1.1 404"), "{}", gone.head);
    }

    fn only_post_is_served(t) {
        let mut socket = Socket::open(t.node.addr);
        socket.send(b"HEAD /jsonrpc.yaws HTTP/1.1\r\n\r\n");
        assert!(socket.until(b"\r\n\r\n").starts_with(b"HTTP/1.1 501 "));
        for (method, code, body, header) in [
            ("GET", "501 ", "\n", "Content-Type: application/json"),
            ("OPTIONS", "200 ", "", "Allow: GET, POST, HEAD, OPTIONS"),
            ("PUT", "405 ", "<!doctype html>", "Connection: close"),
        ] {
            let mut socket = Socket::open(t.node.addr);
            socket.send(format!("{method} /api/tx.yaws HTTP/1.1\r\n\r\n").as_bytes());
            let answer = socket.answer();
            assert!(answer.head.starts_with(&format!("HTTP/1.1 {code}")), "{}", answer.head);
            assert!(answer.head.contains(&format!("\r\n{header}\r\n")), "{}", answer.head);
            assert!(answer.body.starts_with(body), "{}", answer.body);
        }
    }

    fn bodies_are_bounded(t) {
        let padded = |n: usize| {
            let call = r#"{"jsonrpc":"2.0","method":"nop","params":[0],"id":0}"#;
            format!("{call}{}", " ".repeat(n - call.len()))
        };
        assert_eq!(t.socket.post("/api/tx.yaws", &padded(1 << 20)).body, "{\"result\":\"ok\",\"id\":0,\"jsonrpc\":\"2.0\"}\n");
        for announced in [(1 << 20) + 1, 10 << 20] {
            let mut socket = Socket::open(t.node.addr);
            socket.send(format!("POST /api/tx.yaws HTTP/1.1\r\nContent-Length: {announced}\r\n\r\n").as_bytes());
            let answer = socket.answer();
            assert!(answer.head.starts_with("HTTP/1.1 413 "), "{}", answer.head);
            assert_eq!(answer.body, "\n");
        }
        // A client that sends the body anyway gets the same error or a closed connection.
        let mut socket = Socket::open(t.node.addr);
        let body = padded((1 << 20) + 1);
        socket.send(format!("POST /api/tx.yaws HTTP/1.1\r\nContent-Length: {}\r\n\r\n", body.len()).as_bytes());
        let _ = socket.0.write_all(body.as_bytes());
        let mut answer = Vec::new();
        let _ = socket.0.read_to_end(&mut answer);
        assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 413 "), "{}", String::from_utf8_lossy(&answer));
        let mut socket = Socket::open(t.node.addr);
        socket.send(b"POST /api/tx.yaws HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n");
        assert!(socket.answer().head.starts_with("HTTP/1.1 413 "));
        assert!(socket.is_closed());
    }

    fn http_1_0_and_expect_continue_are_supported(t) {
        let call = r#"{"jsonrpc":"2.0","method":"nop","params":[0],"id":0}"#;
        let mut old = Socket::open(t.node.addr);
        old.send(format!("POST /jsonrpc.yaws HTTP/1.0\r\nContent-Length: {}\r\n\r\n{call}", call.len()).as_bytes());
        let answer = old.answer();
        assert!(answer.head.starts_with("HTTP/1.0 200 OK\r\n"), "{}", answer.head);
        assert_eq!(answer.body, "{\"result\":\"ok\",\"id\":0,\"jsonrpc\":\"2.0\"}\n");
        assert!(old.is_closed());
        let mut expecting = Socket::open(t.node.addr);
        expecting.send(format!("POST /jsonrpc.yaws HTTP/1.1\r\nContent-Length: {}\r\nExpect: 100-continue\r\n\r\n", call.len()).as_bytes());
        assert_eq!(expecting.until(b"\r\n\r\n"), b"HTTP/1.1 100 Continue\r\n\r\n");
        expecting.send(call.as_bytes());
        assert_eq!(expecting.answer().body, "{\"result\":\"ok\",\"id\":0,\"jsonrpc\":\"2.0\"}\n");
        expecting.send(b"POST /jsonrpc.yaws HTTP/1.1\r\nContent-Length: 10485760\r\nExpect: 100-continue\r\n\r\n");
        assert!(expecting.answer().head.starts_with("HTTP/1.1 413 "));
        let mut newer = Socket::open(t.node.addr);
        newer.send(format!("POST /jsonrpc.yaws HTTP/1.2\r\nContent-Length: {}\r\n\r\n{call}", call.len()).as_bytes());
        assert!(newer.answer().head.starts_with("HTTP/1.1 400 "));
    }

    fn headers_change_nothing_but_whether_the_connection_stays(t) {
        let call = r#"{"method":"nop","params":[0],"id":0}"#;
        for header in [
            "Content-Type: text/plain", "Content-Type: application/dime", "SOAPAction: nop", "X-Haxe-Remoting: 1",
            "Cookie: a=b", "Authorization: Basic YTpi", "Connection: keep-alive", "Connection: close",
        ] {
            t.socket.send(format!("POST /jsonrpc.yaws HTTP/1.1\r\n{header}\r\nContent-Length: {}\r\n\r\n{call}", call.len()).as_bytes());
            let answer = t.socket.answer();
            assert!(answer.head.starts_with("HTTP/1.1 200 OK\r\n"), "{header}: {}", answer.head);
            assert_eq!(answer.body, "{\"result\":\"ok\",\"id\":0,\"jsonrpc\":\"2.0\"}\n", "{header}");
        }
        assert!(t.socket.is_closed());
    }

    /// More cases: PROPTEST_CASES=100000 cargo test -p kvnode --test it scalaris::clients::any_input
    fn any_input_gets_one_line_of_json(t) {
        let mut config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
        config.max_shrink_iters = 200;
        let socket = RefCell::new(&mut t.socket);
        let answered = TestRunner::new(config).run(&any_request(), |(path, body)| {
            let answer = socket.borrow_mut().post(path, &body);
            prop_assert!(answer.head.starts_with("HTTP/1.1 200 OK\r\n"), "{}", answer.head);
            let line = answer.body.strip_suffix('\n').unwrap();
            let is_json = !line.contains('\n') && serde_json::from_str::<Json>(line).is_ok();
            prop_assert!(is_json || line.is_empty() && has_only_notifications(&body), "{line:?}");
            Ok(())
        });
        answered.unwrap();
    }

    fn batches_are_answered_in_order(t) {
        let call = |id: u8, v: u8| format!(r#"{{"method":"write","params":["o",{{"type":"as_is","value":{v}}}],"id":{id}}}"#);
        let read = r#"{"method":"read","params":["o"],"id":"r"}"#;
        let note = r#"{"method":"write","params":["o",{"type":"as_is","value":9}]}"#;
        let batch = format!("[{},{},{note},{read}]", call(1, 1), call(2, 2));
        let one = |id: u8| format!(r#"{{"result":{{"status":"ok"}},"id":{id},"jsonrpc":"2.0"}}"#);
        let answer = t.socket.post("/api/tx.yaws", &batch);
        assert_eq!(
            answer.body,
            format!("[{},{},{{\"result\":{{\"status\":\"ok\",\"value\":{{\"type\":\"as_is\",\"value\":2}}}},\"id\":\"r\",\"jsonrpc\":\"2.0\"}}]\n", one(1), one(2))
        );
        assert_eq!(t.socket.post("/api/tx.yaws", &format!("[{note}]")).body, "\n");
        let many = |n: usize| format!("[{}]", vec![r#"{"method":"nop","params":[0],"id":0}"#; n].join(","));
        assert_eq!(t.socket.post("/api/tx.yaws", &many(1000)).body.matches("\"ok\"").count(), 1000);
        let refused = t.socket.post("/api/tx.yaws", &many(1001)).body;
        assert!(refused.starts_with(r#"{"jsonrpc":"2.0","id":null,"error":{"code":-32600,"message":"invalid request","data":""#), "{refused}");
    }
}
