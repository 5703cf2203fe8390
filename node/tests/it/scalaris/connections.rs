//! Usual calls and others on one connection: each is done once and answered in its order, however its bytes come.

use super::*;

const PAGE: &str = "/api/tx.yaws";

fn count(id: usize, headers: &str) -> String {
    let body = format!(r#"{{"method":"add_on_nr","params":["n",1],"id":{id}}}"#);
    format!("POST {PAGE} HTTP/1.1\r\nHost: n\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

fn done(id: usize) -> String {
    format!("{{\"result\":{{\"status\":\"ok\"}},\"id\":{id},\"jsonrpc\":\"2.0\"}}\n")
}

socket_tests! {
    fn calls_behind_an_unusual_one_are_not_lost(t) {
        let all: String = (0..100).map(|id| count(id, if id == 70 { "Connection: TE\r\n" } else { "" })).collect();
        t.socket.send(all.as_bytes());
        (0..100).for_each(|id| assert_eq!(t.socket.answer().body, done(id)));
        assert!(t.tx("read", r#"["n"]"#).contains(r#""value":100}"#));
    }

    fn a_call_may_be_cut_anywhere_and_pause(t) {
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

    fn answers_are_the_same_after_an_unusual_call(t) {
        let mut other = Socket::open(t.node.addr);
        other.send(count(1, "Connection: TE\r\n").as_bytes());
        other.answer();
        let seen = |a: Answer| (a.head.split("Date: ").next().map(str::to_owned), a.body);
        for key in ["k", DEAD_KEY, LOST_KEY, crate::common::LOCKED_KEY] {
            for value in ["7".to_owned(), r#""a\"\nü""#.to_owned(), format!("\"{}\"", "v".repeat(20_000))] {
                let write = format!(r#""write","params":["{key}",{{"type":"as_is","value":{value}}}]"#);
                for call in [write, format!(r#""read","params":["{key}"]"#)] {
                    let body = format!(r#"{{"method":{call},"id":"x"}}"#);
                    assert_eq!(seen(t.socket.post(PAGE, &body)), seen(other.post(PAGE, &body)));
                }
            }
        }
    }
}
