//! Every call and its responses, and the size limits of both.

use super::*;

socket_tests! {
    fn the_dialogs_are_answered_byte_for_byte(t) {
        let (mut page, mut last_request, mut count, mut wrong) = ("", None, 0, String::new());
        for line in include_str!("../data/scalaris-dialogs.txt").lines() {
            if line.starts_with('/') {
                page = line;
            } else if let Some(body) = line.strip_prefix('>') {
                last_request = Some(body.trim_start());
            } else if let Some(expected) = line.strip_prefix('<').map(str::trim_start) {
                let body = last_request.take().unwrap();
                let RawResponse { head, body: got } = t.socket.post(page, body);
                let condition = match expected.strip_suffix("...") {
                    Some(begin) => got.starts_with(begin) && got.ends_with("}\n"),
                    None => got == format!("{expected}\n"),
                };
                if !condition {
                    wrong += &format!("> {body}\n< {got}");
                }
                assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.contains("\r\nDate: "), "{head}");
                assert!(head.contains("\r\nContent-Type: application/json\r\n"), "{head}");
                let length = format!("\r\nContent-Length: {}\r\n", got.len());
                assert!(head.contains(&length) && ["Cookie", "Connection", "Server"].iter().all(|h| !head.contains(h)), "{head}");
                count += 1;
            }
        }
        assert_eq!(wrong, "");
        assert!(last_request.is_none() && count > 130, "{count}");
    }
}

process_tests! {
    fn values_come_back(t) {
        for (sent, expected) in [
            (r#"{"type":"as_bin","value":"AAEC/w=="}"#, None),
            (r#"{"type":"as_bin","value":""}"#, None),
            (r#"{"type":"as_is","value":[1,2,3]}"#, None),
            (r#"{"type":"as_is","value":"ä€𝄞"}"#, None),
            (r#"{"type":"as_is","value":"\u0160"}"#, Some(r#"{"type":"as_is","value":"Š"}"#)),
            (r#"{"type":"as_is","value":100000000000000000000000000000000000000001}"#, None),
            (r#"{"type":"as_is","value":-1}"#, None),
            (r#"{"type":"as_is","value":true}"#, None),
            (r#"{"type":"as_is","value":null}"#, None),
            (r#"{"value":{"b":[],"a":{}},"type":"as_is"}"#, Some(r#"{"type":"as_is","value":{"a":{},"b":[]}}"#)),
            (r#"{"type":"as_is","value":["a",[65,66],null,true,1.5,{"x":[1,"y"]}]}"#, Some(r#"{"type":"as_is","value":["a",[65,66],null,true,1.50000000000000000000e+00,{"x":[1,"y"]}]}"#)),
        ] {
            t.check("write", &format!(r#"["v",{sent}]"#), OK);
            let expected = format!(r#"{{"status":"ok","value":{}}}"#, expected.unwrap_or(sent));
            t.check("read", r#"["v"]"#, &expected);
        }
        for key in ["", "%25", "a?b+c", "Š", "k k"] {
            let params = format!("[\"{key}\"");
            t.check("write", &format!(r#"{params},{{"type":"as_is","value":1}}]"#), OK);
            t.check("read", &format!("{params}]"), r#"{"status":"ok","value":{"type":"as_is","value":1}}"#);
        }
    }

    fn single_operations_answer_as_scalaris_does(t) {
        t.check("add_on_nr", r#"["n",5]"#, OK);
        t.check("add_on_nr", r#"["n",0.5]"#, OK);
        t.check("read", r#"["n"]"#, r#"{"status":"ok","value":{"type":"as_is","value":5.50000000000000000000e+00}}"#);
        t.check("add_on_nr", r#"["zero",0]"#, OK);
        t.check("read", r#"["zero"]"#, r#"{"status":"ok","value":{"type":"as_is","value":0}}"#);
        t.check("add_on_nr", r#"["n","x"]"#, r#"{"status":"fail","reason":"not_a_number"}"#);
        t.check("add_del_on_list", r#"["l",["b","b","c"],["b","zz"]]"#, OK);
        t.check("read", r#"["l"]"#, r#"{"status":"ok","value":{"type":"as_is","value":["b","c"]}}"#);
        t.check("add_on_nr", r#"["l",1]"#, r#"{"status":"fail","reason":"not_a_number"}"#);
        t.check("add_del_on_list", r#"["l",["z"],["b"]]"#, OK);
        t.check("read", r#"["l"]"#, r#"{"status":"ok","value":{"type":"as_is","value":["z","c"]}}"#);
        t.check("add_del_on_list", r#"["l","z",[]]"#, r#"{"status":"fail","reason":"not_a_list"}"#);
        t.check("add_del_on_list", r#"["n",["z"],[]]"#, r#"{"status":"fail","reason":"not_a_list"}"#);
        t.check("add_del_on_list", r#"["empty",[],[]]"#, OK);
        t.check("read", r#"["empty"]"#, r#"{"status":"ok","value":{"type":"as_is","value":[]}}"#);
        t.check("write", r#"["s",{"type":"as_is","value":"hello"}]"#, OK);
        t.check("add_del_on_list", r#"["s",["z"],[]]"#, OK);
        t.check("read", r#"["s"]"#, r#"{"status":"ok","value":{"type":"as_is","value":["z",104,101,108,108,111]}}"#);
        t.check("write", r#"["b",{"type":"as_bin","value":"AAE="}]"#, OK);
        t.check("add_del_on_list", r#"["b",["z"],[]]"#, r#"{"status":"fail","reason":"not_a_list"}"#);
        let tas = |k: &str, old: &str| format!(r#"["{k}",{{"type":"as_is","value":{old}}},{{"type":"as_is","value":9}}]"#);
        t.check("test_and_set", &tas("new", "1"), NOT_FOUND);
        t.check("read", r#"["new"]"#, NOT_FOUND);
        t.check("test_and_set", &tas("zero", "0.0"), r#"{"status":"fail","reason":"key_changed","value":{"type":"as_is","value":0}}"#);
        t.check("test_and_set", &tas("zero", "0"), OK);
        t.check("read", r#"["zero"]"#, r#"{"status":"ok","value":{"type":"as_is","value":9}}"#);
        t.check(
            "req_list_commit_each",
            r#"[[{"read":"zero"},{"write":{"e":{"type":"as_is","value":"e"}}},{"add_on_nr":{"e2":3}},{"read":"nothing"},"dropped"]]"#,
            &format!(r#"[{{"status":"ok","value":{{"type":"as_is","value":9}}}},{OK},{OK},{NOT_FOUND}]"#),
        );
        t.check("req_list_commit_each", "[[]]", "[]");
    }

    fn transactions_answer_as_scalaris_does(t) {
        let empty = "AQ==";
        t.check("req_list", "[[]]", &format!(r#"{{"tlog":"{empty}","results":[]}}"#));
        t.check("req_list", r#"[[{"commit":"commit"}]]"#, &format!(r#"{{"tlog":"{empty}","results":[{OK}]}}"#));
        let write = |k: &str, v: &str| format!(r#"{{"write":{{"{k}":{{"type":"as_is","value":{v}}}}}}}"#);
        t.check(
            "req_list",
            &format!(r#"[[{},{{"commit":""}}]]"#, write("a", "1")),
            &format!(r#"{{"tlog":"{empty}","results":[{OK},{OK}]}}"#),
        );
        // Two transactions read and write the same key: the first to commit wins.
        let begin = format!(r#"[[{{"read":"a"}},{},{{"read":"a"}}]]"#, write("a", "2"));
        let value = |v: &str| format!(r#"{{"status":"ok","value":{{"type":"as_is","value":{v}}}}}"#);
        let step = t.tx("req_list", &begin);
        let log = step.strip_prefix(r#"{"tlog":""#).and_then(|s| s.split_once('"')).unwrap().0.to_owned();
        assert_eq!(step, format!(r#"{{"tlog":"{log}","results":[{},{OK},{}]}}"#, value("1"), value("2")));
        let rival = t.tx("req_list", &begin).split('"').nth(3).unwrap().to_owned();
        let commit = format!(r#"["{log}",[{{"commit":"commit"}}]]"#);
        t.check("req_list", &commit, &format!(r#"{{"tlog":"{empty}","results":[{OK}]}}"#));
        let abort = r#"{"status":"fail","reason":"abort","keys":["a"]}"#;
        t.check("req_list", &commit.replace(&log, &rival), &format!(r#"{{"tlog":"{empty}","results":[{abort}]}}"#));
        t.check("read", r#"["a"]"#, &value("2"));
        // A failed operation dooms its transaction, a missing key does not.
        t.check("req_list", r#"[[{"add_on_nr":{"a":"x"}},{"commit":0}]]"#, &format!(r#"{{"tlog":"{empty}","results":[{{"status":"fail","reason":"not_a_number"}},{abort}]}}"#));
        t.check("req_list", &format!(r#"[[{{"read":"m"}},{},{{"commit":0}}]]"#, write("m", "3")), &format!(r#"{{"tlog":"{empty}","results":[{NOT_FOUND},{OK},{OK}]}}"#));
        let failed = t.tx("req_list", r#"[[{"add_on_nr":{"a":"x"}}]]"#);
        let log = failed.split('"').nth(3).unwrap();
        t.check("req_list", &format!(r#"["{log}",[{{"read":"a"}},{{"commit":0}}]]"#), &format!(r#"{{"tlog":"{empty}","results":[{},{abort}]}}"#, value("2")));
        // A commit before the end.
        let misplaced = t.tx("req_list", &format!(r#"[[{{"read":"a"}},{{"commit":0}},{}]]"#, write("a", "4")));
        assert!(misplaced.ends_with(&format!(r#""results":[{NOT_FOUND},{{"status":"fail","reason":"abort","keys":[]}},{OK}]}}"#)), "{misplaced}");
        let log = misplaced.strip_prefix(r#"{"tlog":""#).and_then(|s| s.split_once('"')).unwrap().0.to_owned();
        t.check("req_list", &format!(r#"["{log}",[{{"commit":0}}]]"#), &format!(r#"{{"tlog":"{empty}","results":[{abort}]}}"#));
        t.check("read", r#"["a"]"#, &value("2"));
    }

    fn rereading_a_changed_key_returns_the_new_value_and_aborts_the_commit(t) {
        let write = |v: u8| format!(r#"["again",{{"type":"as_is","value":{v}}}]"#);
        let value = |v: u8| format!(r#"{{"status":"ok","value":{{"type":"as_is","value":{v}}}}}"#);
        t.check("write", &write(1), OK);
        let log = |step: &str| step.strip_prefix(r#"{"tlog":""#).and_then(|s| s.split_once('"')).unwrap().0.to_owned();
        let first = log(&t.tx("req_list", r#"[[{"read":"again"}]]"#));
        t.check("write", &write(2), OK);
        let second = t.tx("req_list", &format!(r#"["{first}",[{{"read":"again"}}]]"#));
        assert!(second.ends_with(&format!(r#""results":[{}]}}"#, value(2))), "{second}");
        let abort = r#"{"status":"fail","reason":"abort","keys":["again"]}"#;
        t.check("req_list", &format!(r#"["{}",[{{"commit":""}}]]"#, log(&second)), &format!(r#"{{"tlog":"AQ==","results":[{abort}]}}"#));
    }

    fn a_list_that_is_a_whole_transaction_is_retried(t) {
        // The store does not treat a string as a list, so the second list cannot run under its locks.
        let add = r#"{"add_on_nr":{"from":-1}},{"add_on_nr":{"to":1}}"#;
        let text = r#"{"write":{"text":{"type":"as_is","value":"a"}}},{"add_del_on_list":{"key":"text","add":[98],"del":[]}}"#;
        for operations in [add.to_owned(), format!("{add},{text}")] {
            let (addr, list) = (t.node.client_addr(), format!(r#"[[{operations},{{"read":"to"}},{{"commit":""}}]]"#));
            let client = || {
                let mut socket = Socket::open(addr);
                for _ in 0..10 {
                    let result = socket.result("/api/tx.yaws", "req_list", &list);
                    assert!(!result.contains("fail"), "{result}");
                }
            };
            std::thread::scope(|scope| (0..6).for_each(|_| _ = scope.spawn(client)));
        }
        t.check("read", r#"["to"]"#, r#"{"status":"ok","value":{"type":"as_is","value":120}}"#);
    }

    fn a_multi_key_transaction_is_atomic(t) {
        let write = |k: &str, v: u8| format!(r#"{{"write":{{"{k}":{{"type":"as_is","value":{v}}}}}}}"#);
        let value = |v: u8| format!(r#"{{"status":"ok","value":{{"type":"as_is","value":{v}}}}}"#);
        let step = |t: &mut Fixture<_>, first: &str, list: &str| {
            let step = t.tx("req_list", &format!("[{first}{list}]"));
            step.strip_prefix(r#"{"tlog":""#).and_then(|s| s.split_once('"')).unwrap().0.to_owned()
        };
        let reads = r#"[{"read":"m1"},{"read":"m2"}]"#;
        let (one, two) = (step(t, "", reads), step(t, "", reads));
        let one = step(t, &format!("\"{one}\","), &format!("[{},{}]", write("m1", 1), write("m2", 1)));
        let two = step(t, &format!("\"{two}\","), &format!("[{},{}]", write("m2", 2), write("m3", 2)));
        let commit = |log: &str| format!(r#"["{log}",[{{"commit":""}}]]"#);
        t.check("req_list", &commit(&one), &format!(r#"{{"tlog":"AQ==","results":[{OK}]}}"#));
        let abort = r#"{"status":"fail","reason":"abort","keys":["m1","m2"]}"#;
        // The keys have no specified order.
        let aborted = t.tx("req_list", &commit(&two)).replace(r#""m2","m1""#, r#""m1","m2""#);
        assert_eq!(aborted, format!(r#"{{"tlog":"AQ==","results":[{abort}]}}"#));
        t.check("read", r#"["m1"]"#, &value(1));
        t.check("read", r#"["m2"]"#, &value(1));
        t.check("read", r#"["m3"]"#, NOT_FOUND);
        t.check(
            "req_list",
            r#"[[{"read":"m1"},{"add_on_nr":{"m3":5}},{"read":"m3"},{"commit":""}]]"#,
            &format!(r#"{{"tlog":"AQ==","results":[{},{OK},{},{OK}]}}"#, value(1), value(5)),
        );
    }
}

socket_tests! {
    fn unknown_outcomes_are_distinguished_from_unapplied_writes(t) {
        let write = |k: &str| format!(r#"["{k}",{{"type":"as_is","value":1}}]"#);
        let timeout = r#"{"status":"fail","reason":"timeout"}"#;
        t.check("write", &write(LOST_KEY), timeout);
        t.check("write", &write(DEAD_KEY), r#"{"status":"fail","reason":"abort","keys":["dead"]}"#);
        t.check("read", r#"["dead"]"#, timeout);
        t.check("req_list", r#"[[{"read":"dead"},{"commit":0}]]"#, r#"{"tlog":"AQ==","results":[{"status":"fail","reason":"timeout"},{"status":"fail","reason":"abort","keys":["dead"]}]}"#);
        let long = "k".repeat(2000);
        let body = t.on("/api/tx.yaws", "write", &write(&long));
        assert!(body.contains(r#""error":{"code":-32000,"#) && body.contains("KV-KEY-002") && body.contains("not_done"), "{body}");
        assert_eq!(t.result("/api/rdht.yaws", "delete", r#"["dead",100]"#), r#"{"failure":"timeout","ok":0,"results":[]}"#);
    }

    fn the_other_pages_answer(t) {
        t.check("write", r#"["d",{"type":"as_is","value":1}]"#, OK);
        for (path, method, params, expected) in [
            ("/api/rdht.yaws", "delete", r#"["d"]"#, r#"{"ok":3,"results":["ok","ok","ok"]}"#),
            ("/api/rdht.yaws", "delete", r#"["d",5000]"#, r#"{"ok":0,"results":["undef","undef","undef"]}"#),
            ("/jsonrpc.yaws", "delete", r#"["d"]"#, r#"{"ok":0,"results":["undef","undef","undef"]}"#),
            ("/api/rbr.yaws", "read", r#"["d"]"#, NOT_FOUND),
            ("/api/rbr.yaws", "write", r#"["d",[1,"x"]]"#, OK),
            ("/api/rbr.yaws", "read", r#"["d"]"#, r#"{"status":"ok","value":{"type":"as_is","value":[1,"x"]}}"#),
            ("/jsonrpc.yaws", "rbr_write", r#"["d","y"]"#, OK),
            ("/jsonrpc.yaws", "rbr_read", r#"["d"]"#, r#"{"status":"ok","value":{"type":"as_is","value":"y"}}"#),
            ("/api/rt.yaws", "get_replication_factor", "[]", r#"{"status":"ok","value":3}"#),
            ("/jsonrpc.yaws", "get_replication_factor", "[]", r#"{"status":"ok","value":3}"#),
            ("/api/vm.yaws", "get_version", "[]", concat!(r#"{"status":"ok","value":"kvnode "#, env!("CARGO_PKG_VERSION"), r#""}"#)),
            ("/api/vm.yaws", "number_of_nodes", "[]", r#"{"status":"ok","value":1}"#),
            ("/api/vm.yaws", "get_other_vms", "[3]", r#"{"status":"ok","value":[]}"#),
            ("/jsonrpc.yaws", "get_service_info", "[]", r#"{"status":"ok","value":{"total_load":1,"nodes":1}}"#),
            ("/api/autoscale.yaws", "check_config", "[]", r#"{"status":"error"}"#),
            ("/api/autoscale.yaws", "pull_scale_req", "[]", r#"{"status":"error","reason":"autoscale_false"}"#),
            ("/api/autoscale.yaws", "lock_scale_req", "[]", r#"{"status":"error","reason":"autoscale_false"}"#),
            ("/api/autoscale.yaws", "unlock_scale_req", "[]", r#"{"status":"error","reason":"autoscale_false"}"#),
            ("/jsonrpc.yaws", "get_ring_size", "[2000]", "1"),
            ("/jsonrpc.yaws", "wait_for_ring_size", "[1,2000]", "\"ok\""),
            ("/jsonrpc.yaws", "wait_for_ring_size", "[2,150]", "\"failed\""),
            ("/jsonrpc.yaws", "get_info", "[]", r#"{"failure":"unknownreq"}"#),
            ("/api/rt.yaws", "get_replication_factor", "[1]", r#"{"failure":"unknownreq"}"#),
        ] {
            assert_eq!(t.result(path, method, params), expected, "{path} {method} {params}");
        }
        for (path, _) in scalaris::call::Page::ALL {
            assert_eq!(t.result(path, "nop", "[0]"), "\"ok\"", "{path}");
        }
        let node = t.result("/api/monitor.yaws", "get_node_info", "[]");
        assert!(node.starts_with(r#"{"status":"ok","value":{"scalaris_version":"kvnode "#) && node.ends_with(r#","erlang_version":"none","dht_nodes":1}}"#), "{node}");
        let speed = t.result("/api/monitor.yaws", "get_node_performance", "[]");
        assert!(speed.starts_with(r#"{"status":"ok","value":{"latency_avg":{""#) && speed.contains(r#"},"latency_stddev":{""#), "{speed}");
        let nodes = t.result("/api/vm.yaws", "get_nodes", "[]");
        assert!(nodes.starts_with(r#"{"status":"ok","value":[""#) && nodes.ends_with("\"]}"), "{nodes}");
        let refused = t.on("/api/vm.yaws", "add_nodes", "[1]");
        assert!(refused.contains("\"code\":-32000") && refused.contains("KV-REQ-003"), "{refused}");
    }

    fn each_page_has_its_calls_and_no_others(t) {
        use scalaris::call::Page::{Autoscale, DhtRaw, Legacy, Monitor, Rbr, Rdht, Rt, Tx, Vm};
        for (pages, method, params) in [
            (&[Legacy, Tx, Rbr][..], "read", r#"["k"]"#),
            (&[Legacy, Tx, Rbr], "write", r#"["k",{"type":"as_is","value":1}]"#),
            (&[Legacy, Tx], "add_del_on_list", r#"["list",[],[]]"#),
            (&[Legacy, Tx], "add_on_nr", r#"["number",1]"#),
            (&[Legacy, Tx], "test_and_set", r#"["none",{"type":"as_is","value":1},{"type":"as_is","value":1}]"#),
            (&[Legacy, Tx], "req_list", "[[]]"),
            (&[Legacy, Tx], "req_list", r#"["AQ==",[]]"#),
            (&[Legacy, Tx], "req_list_commit_each", "[[]]"),
            (&[Legacy, Rdht], "delete", r#"["none"]"#),
            (&[Legacy, Rdht], "delete", r#"["none",2000]"#),
            (&[Legacy, DhtRaw], "range_read", "[1,2]"),
            (&[Legacy, DhtRaw], "range_read_here", "[1,2]"),
            (&[Legacy], "rbr_read", r#"["k"]"#),
            (&[Legacy], "rbr_write", r#"["k",1]"#),
            (&[Legacy, Rt], "get_replication_factor", "[]"),
            (&[Vm], "get_version", "[]"),
            (&[Vm], "get_info", "[]"),
            (&[Vm], "number_of_nodes", "[]"),
            (&[Vm], "get_nodes", "[]"),
            (&[Vm], "add_nodes", "[0]"),
            (&[Vm], "shutdown_node", r#"["x"]"#),
            (&[Vm], "shutdown_nodes", "[0]"),
            (&[Vm], "shutdown_nodes_by_name", "[[]]"),
            (&[Vm], "kill_node", r#"["x"]"#),
            (&[Vm], "kill_nodes", "[0]"),
            (&[Vm], "kill_nodes_by_name", "[[]]"),
            (&[Vm], "get_other_vms", "[1]"),
            (&[Vm], "shutdown_vm", "[]"),
            (&[Vm], "kill_vm", "[]"),
            (&[Legacy, Monitor], "get_node_info", "[]"),
            (&[Legacy, Monitor], "get_node_performance", "[]"),
            (&[Legacy, Monitor], "get_service_info", "[]"),
            (&[Legacy, Monitor], "get_service_performance", "[]"),
            (&[Autoscale], "check_config", "[]"),
            (&[Autoscale], "pull_scale_req", "[]"),
            (&[Autoscale], "lock_scale_req", "[]"),
            (&[Autoscale], "unlock_scale_req", "[]"),
            (&[Legacy], "get_ring_size", "[]"),
            (&[Legacy], "get_ring_size", "[2000]"),
            (&[Legacy], "wait_for_ring_size", "[1,2000]"),
        ] {
            for (path, page) in scalaris::call::Page::ALL {
                let is_present = !t.on(path, method, params).contains("unknownreq");
                assert_eq!(is_present, pages.contains(&page), "{path} {method} {params}");
                let more = format!("[0,0,0,{}", &params[1..]).replace(",]", "]");
                assert_eq!(t.result(path, method, &more), r#"{"failure":"unknownreq"}"#, "{path} {method} {more}");
            }
        }
    }

    fn invalid_parameters_are_rejected_with_the_cause(t) {
        let (tx, vm) = ("/api/tx.yaws", "/api/vm.yaws");
        for (code, path, method, all) in [
            (-32601, tx, "write", &[r#""k",7"#, r#""k",{"type":"as_bin","value":7}"#, r#""k",{"type":"as_text","value":""}"#][..]),
            (-32602, tx, "write", &[r#""k",{"type":"as_is"}"#, r#"7,{"type":"as_is","value":1}"#]),
            (-32601, tx, "test_and_set", &[r#""k",1,{"type":"as_is","value":1}"#, r#""k",{"type":"as_is","value":1},1"#]),
            (-32602, tx, "add_del_on_list", &["7,[],[]"]),
            (-32602, tx, "add_on_nr", &["null,1"]),
            (-32601, tx, "req_list", &[r#""AQ==""#, "{}", r#"[{"write":{"k":7}}]"#]),
            (-32602, tx, "req_list", &[
                "7,[]", "null,[]", r#""",[]"#, r#""g2o=",[]"#, r#""g2wAAAABaAdhTGsAAWthAWFUYQBhTmFOag==",[]"#,
                r#"[{"read":7}]"#, r#"[{"write":"k"}]"#, r#"[{"write":{}}]"#, r#"[{"add_on_nr":{"a":1,"b":2}}]"#,
                r#"[{"add_del_on_list":{"key":"k","add":[],"remove":[]}}]"#, r#"[{"add_del_on_list":{"key":7,"add":[],"del":[]}}]"#,
                r#"[{"test_and_set":{"key":"k","old":1}}]"#, r#"[{"test_and_set":{"key":"k","old":1,"new":2,"more":3}}]"#,
            ]),
            (-32601, tx, "req_list_commit_each", &["7", r#"{"read":"k"}"#]),
            (-32602, tx, "req_list_commit_each", &[r#"[{"bogus":"k"}]"#]),
            (-32602, "/api/rdht.yaws", "delete", &["7", r#""k","soon""#, r#""k",1.5"#, r#""k",-1"#]),
            (-32602, "/api/dht_raw.yaws", "range_read", &["-1,0", "0,1.5", r#""0",0"#]),
            (-32602, "/api/rbr.yaws", "read", &["7"]),
            (-32602, "/api/rbr.yaws", "write", &["7,7"]),
            (-32602, "/jsonrpc.yaws", "get_ring_size", &["null", "-1"]),
            (-32602, "/jsonrpc.yaws", "wait_for_ring_size", &[r#"1,"soon""#, "1.5,100"]),
            (-32602, vm, "add_nodes", &[r#""1""#, "-1"]),
            (-32602, vm, "kill_nodes", &[r#"["x"]"#]),
            (-32601, vm, "shutdown_node", &["7"]),
            (-32601, vm, "shutdown_nodes_by_name", &[r#""x""#, "[7]"]),
            (-32601, vm, "get_other_vms", &["0"]),
            (-32602, vm, "get_other_vms", &[r#""1""#]),
        ] {
            let message = if code == -32601 { "method not found" } else { "invalid params" };
            let begin = format!(r#"{{"jsonrpc":"2.0","id":0,"error":{{"code":{code},"message":"{message}","data":""#);
            for params in all {
                let answer = t.on(path, method, &format!("[{params}]"));
                assert!(answer.starts_with(&begin), "{method} {params}: {answer}");
            }
        }
        t.check("read", r#"["k"]"#, NOT_FOUND);
    }

    fn process_info_has_the_eight_members(t) {
        let info = t.result("/api/vm.yaws", "get_info", "[]");
        let info: serde_json::Value = serde_json::from_str(&info).unwrap();
        let value = info.get("value").unwrap().as_object().unwrap();
        assert_eq!(value.len(), 8);
        for text in ["scalaris_version", "erlang_version", "erlang_node", "ip"] {
            assert!(value.get(text).unwrap().is_string(), "{text}");
        }
        for number in ["mem_total", "uptime", "port", "yaws_port"] {
            assert!(value.get(number).unwrap().is_u64(), "{number}");
        }
        assert_eq!(value.get("yaws_port").unwrap().as_u64(), Some(u64::from(t.node.addr.port())));
    }

    fn a_range_lists_every_replica(t) {
        t.check("write", r#"["r",{"type":"as_is","value":["x",[1]]}]"#, OK);
        let all = t.result("/api/dht_raw.yaws", "range_read", "[0,0]");
        assert!(all.starts_with(r#"{"status":"ok","value":[{"key":"#), "{all}");
        let read = t.socket.post("/kvnode/v1/kv/get", r#"{"key":"r"}"#).body;
        let read: serde_json::Value = serde_json::from_str(&read).unwrap();
        let replica = format!(r#","value":{{"type":"as_is","value":["x",[1]]}},"version":{}}}"#, read["version"].as_str().unwrap());
        assert_eq!(all.matches(&replica).count(), 3, "{all}");
        let position = all.split("\"key\":").nth(1).unwrap().split(',').next().unwrap().to_owned();
        let next = position.parse::<u128>().unwrap() + 1;
        let one = t.result("/jsonrpc.yaws", "range_read", &format!("[{position},{next}]"));
        assert_eq!(one.matches("\"key\"").count(), 1, "{one}");
        let beyond = t.result("/api/dht_raw.yaws", "range_read", &format!("[{next},{position}]"));
        assert_eq!(beyond.matches("\"key\"").count(), 3, "{beyond}");
        // The ring is this one process.
        for path in ["/api/dht_raw.yaws", "/jsonrpc.yaws"] {
            assert_eq!(t.result(path, "range_read_here", "[0,0]"), all);
            assert_eq!(t.result(path, "range_read_here", &format!("[{position},{next}]")), one);
        }
    }

    fn a_benchmark_runs_and_reports_its_results(t) {
        for method in ["run_benchmark_incr", "run_benchmark_read"] {
            let figures = t.result("/jsonrpc.yaws", method, "[]");
            let figures: serde_json::Value = serde_json::from_str(&figures).unwrap();
            for name in [
                "servers", "threads_per_vm", "iterations", "statistics", "wall_clock_time", "wall_clock_throughput",
                "wall_clock_latency", "min_throughput_overall", "min_throughput_each", "mean_throughput_overall",
                "mean_throughput_each", "max_throughput_overall", "max_throughput_each", "min_latency_each",
                "avg_latency_each", "max_latency_each", "avg_latency_overall", "avg_exec_time", "aborts",
            ] {
                assert!(figures.get(name).is_some(), "{name}");
            }
            assert_eq!(figures["aborts"], serde_json::json!([0]));
        }
    }

    fn a_benchmark_removes_its_keys_after_its_client_disconnects(t) {
        let call = r#"{"method":"run_benchmark_incr","params":[],"id":0}"#;
        let mut socket = Socket::open(t.node.addr);
        socket.send(format!("POST /jsonrpc.yaws HTTP/1.1\r\nContent-Length: {}\r\n\r\n{call}", call.len()).as_bytes());
        let began = std::time::Instant::now();
        let wait = |condition: &mut dyn FnMut() -> bool| {
            while !condition() {
                assert!(began.elapsed() < Duration::from_secs(20));
            }
        };
        wait(&mut || t.node.changes() > 0);
        drop(socket);
        wait(&mut || t.result("/api/dht_raw.yaws", "range_read", "[0,0]") == r#"{"status":"ok","value":[]}"#);
    }

    fn a_text_that_is_deleted_while_it_is_edited_counts_as_the_empty_list(t) {
        t.check("write", &format!(r#"["{VANISHING_KEY}",{{"type":"as_is","value":"hello"}}]"#), OK);
        t.check("add_del_on_list", &format!(r#"["{VANISHING_KEY}",["z"],[]]"#), OK);
        t.check("read", &format!(r#"["{VANISHING_KEY}"]"#), r#"{"status":"ok","value":{"type":"as_is","value":["z"]}}"#);
    }

    #[ignore = "slow"]
    fn response_size_is_bounded(t) {
        let value = format!(r#"{{"type":"as_is","value":"{}"}}"#, "x".repeat(1_000_000));
        t.check("write", &format!(r#"["long",{value}]"#), OK);
        let reads = vec![r#"{"read":"long"}"#; 68].join(",");
        let body = t.on("/api/tx.yaws", "req_list", &format!("[[{reads}]]"));
        assert!(body.contains("KV-REQ-002") && body.contains("not_done"), "{}", body.len());
        let each = t.tx("req_list_commit_each", &format!("[[{reads}]]"));
        assert_eq!(each.matches(r#"{"status":"fail","reason":"not_shown"}"#).count(), 1);
        let call = r#"{"method":"read","params":["long"],"id":0}"#;
        let batch = t.socket.post("/api/tx.yaws", &format!("[{}]", vec![call; 70].join(","))).body;
        assert_eq!(batch.matches("KV-OP-003").count(), 2);
        for key in 0..11 {
            t.check("write", &format!(r#"["{key}",{value}]"#), OK);
        }
        let range = t.on("/api/dht_raw.yaws", "range_read", "[0,0]");
        assert!(range.contains("\"code\":-32000") && range.contains("KV-VAL-001"), "{}", range.len());
    }

    #[ignore = "slow"]
    fn oversized_calls_are_rejected_with_the_reason(t) {
        let refused = |body: String, code: &str| {
            assert!(body.contains("\"code\":-32000") && body.contains(code) && body.contains("not_done"), "{body}");
        };
        let nothing = r#"{"status":"fail","reason":"not_found"}"#;
        let many = vec![r#"{"read":"k"}"#; 1001].join(",");
        for method in ["req_list", "req_list_commit_each"] {
            refused(t.on("/api/tx.yaws", method, &format!("[[{many}]]")), "KV-REQ-002");
        }
        // Converted to a list, a string is three times as large and exceeds the value limit.
        t.check("write", &format!(r#"["text",{{"type":"as_is","value":"{}"}}]"#, "x".repeat(400_000)), OK);
        refused(t.on("/api/tx.yaws", "add_del_on_list", r#"["text",["z"],[]]"#), "KV-VAL-001");
        let edit = r#"{"add_del_on_list":{"key":"text","add":["z"],"del":[]}}"#;
        let abort = r#"{"status":"fail","reason":"abort","keys":["text"]}"#;
        t.check("req_list", &format!(r#"[[{edit},{{"read":"k"}},{{"commit":""}}]]"#), &format!(r#"{{"tlog":"AQ==","results":[{abort},{nothing},{abort}]}}"#));
        t.check("req_list_commit_each", &format!("[[{edit}]]"), &format!("[{abort}]"));
        // A long list that is edited again and again.
        t.check("write", &format!(r#"["list",{{"type":"as_is","value":["{}"]}}]"#, "x".repeat(1_000_000)), OK);
        let edits = vec![r#"{"add_del_on_list":{"key":"list","add":[],"del":[1]}}"#; 68].join(",");
        refused(t.on("/api/tx.yaws", "req_list", &format!("[[{edits}]]")), "KV-REQ-002");
    }

    #[ignore = "slow"]
    fn a_request_list_bounds_bytes_read_but_not_bytes_overwritten(t) {
        let value = "x".repeat(1_000_000);
        for key in 0..68 {
            t.check("write", &format!(r#"["{key}",{{"type":"as_is","value":"{value}"}}]"#), OK);
        }
        let all = |operation: &dyn Fn(u8) -> String| (0..68).map(operation).collect::<Vec<_>>().join(",");
        let read = all(&|key| format!(r#"{{"add_on_nr":{{"{key}":1}}}}"#));
        let body = t.on("/api/tx.yaws", "req_list", &format!("[[{read}]]"));
        assert!(body.contains("KV-REQ-002") && body.contains("not_done"), "{body}");
        let write = all(&|key| format!(r#"{{"write":{{"{key}":{{"type":"as_is","value":1}}}}}}"#));
        let done = vec![OK; 69].join(",");
        t.check("req_list", &format!(r#"[[{write},{{"commit":""}}]]"#), &format!(r#"{{"tlog":"AQ==","results":[{done}]}}"#));
    }

    fn values_have_the_limits_that_the_docs_name(t) {
        let write = |value: &str| format!(r#"["v",{{"type":"as_is","value":{value}}}]"#);
        let nested = |depth: usize| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
        for longest in ["9".repeat(65_536), nested(128)] {
            t.check("write", &write(&longest), OK);
            t.check("read", r#"["v"]"#, &format!(r#"{{"status":"ok","value":{{"type":"as_is","value":{longest}}}}}"#));
        }
        for beyond in ["9".repeat(65_537), nested(129)] {
            let refused = t.on("/api/tx.yaws", "write", &write(&beyond));
            assert!(refused.starts_with(r#"{"jsonrpc":"2.0","id":0,"error":{"code":-32602,"message":"invalid params","data":""#), "{refused}");
        }
        t.check("write", &write(&"9".repeat(65_536)), OK);
        t.check("add_on_nr", &format!(r#"["v",{}]"#, "9".repeat(65_536)), OK);
        for (method, params) in [("read", r#"["v"]"#), ("req_list", r#"[[{"read":"v"},{"write":{"w":{"type":"as_is","value":1}}},{"commit":""}]]"#)] {
            let unrepresentable = t.on("/api/tx.yaws", method, params);
            assert!(unrepresentable.contains("\"code\":-32000") && unrepresentable.contains("KV-VAL-001") && unrepresentable.contains("not_done"), "{unrepresentable}");
        }
        t.check("req_list_commit_each", r#"[[{"read":"v"},{"read":"w"}]]"#, &format!(r#"[{{"status":"fail","reason":"not_shown"}},{NOT_FOUND}]"#));
        // A range read names the key whose value cannot be rendered.
        let unrepresentable = t.on("/api/dht_raw.yaws", "range_read", "[0,0]");
        assert!(unrepresentable.contains(r#""message":"the value of key \"v\" cannot be shown as JSON""#), "{unrepresentable}");
        let refused = t.on("/api/tx.yaws", "write", &write(&nested(500)));
        assert_eq!(refused, "{\"jsonrpc\":\"2.0\",\"id\":null,\"error\":{\"code\":-32700,\"message\":\"parse error\"}}\n");
    }
}
