//! The allocation bound that the fuzzer asserts, checked with the inputs that expand most.

use decoders::{ALL, GRPC_METHODS, JSON_PATHS};
use proto::peer::put_traced_message;
use scalaris::call::Page;
use store::collection::{Op, Txn};

/// Lengths of the repeated part: below and above the length from which requests are scanned, and a large one.
const BYTES: [usize; 3] = [900, 8 << 10, 256 << 10];

fn check(name: &str, case: &str, input: &[u8]) {
    let (_, decoder) = ALL.iter().find(|(n, _)| *n == name).expect("a decoder of that name");
    decoders::prepare();
    let peak = allocation_counter::measure(|| decoder(input)).bytes_max;
    let bound = decoders::allocation_bytes_max(name, input.len());
    assert!(peak <= bound, "{name}, {case}: {} bytes allocate {peak}, the bound is {bound}", input.len());
}

/// The repeated part at each length. Then the same, padded so that the budget accepts it: that checks the
/// estimates.
fn repeated(part: &[u8]) -> impl Iterator<Item = (Vec<u8>, usize)> {
    let padded =
        [2, 4, 8, 16, 32].map(|factor| (part.repeat((32 << 10) / part.len()), (32 << 10) * (factor - 1)));
    BYTES.map(|bytes| (part.repeat(bytes / part.len()), 0)).into_iter().chain(padded)
}

fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    prost::encode_length_delimiter(content.len(), &mut out).expect("a Vec grows as needed");
    [&out, content].concat()
}

/// `content` inside fields with these numbers, the outermost first.
fn nested(numbers: &[u8], content: &[u8]) -> Vec<u8> {
    numbers.iter().rev().fold(content.to_vec(), |inner, number| field(*number, &inner))
}

#[test]
#[ignore = "slow"]
fn grpc_requests_allocate_within_the_bound() {
    let null = [7 << 3, 0];
    let in_list = |value: &[u8]| field(1, value);
    let object = nested(&[9, 1, 2], &null);
    let stored_objects = [&[7][..], &[4, 8, 0, 1, 0].repeat(40)].concat();
    let delete = nested(&[2, 3, 1], b"k");
    let cases: [(&str, &[u8], Vec<u8>); 17] = [
        ("Batch", &[], field(1, b"")),
        ("Combine", &[], field(1, b"")),
        ("Combine", &[1, 1, 6], field(2, &null)),
        ("Batch", &[1, 6], field(2, &null)),
        ("Batch", &[], nested(&[1, 6, 2], &null)),
        ("Execute", &[], field(2, b"")),
        ("Put", &[2, 8], in_list(b"")),
        ("Put", &[2, 8], in_list(&null)),
        ("Put", &[2, 8], in_list(&object)),
        ("Put", &[2, 8], in_list(&nested(&[8, 1, 8, 1], &null))),
        ("Put", &[2, 8], in_list(&field(10, &stored_objects))),
        ("AddDelOnList", &[], field(3, &null)),
        ("Edit", &[3, 4], field(2, b"")),
        ("Txn", &[], field(2, b"")),
        ("Txn", &[2, 4], field(1, b"")),
        ("Txn", &[], nested(&[2, 4], &nested(&[2, 4], &delete.repeat(10)).repeat(10))),
        ("MemberAdd", &[], field(1, b"x")),
    ];
    for (i, (method, around, part)) in cases.iter().enumerate() {
        let chosen = GRPC_METHODS.iter().position(|(path, _)| path.ends_with(&format!("/{method}")));
        let chosen = u8::try_from(chosen.expect("a method of that name")).expect("there are few");
        for (content, padding) in repeated(part) {
            let input = [vec![chosen], nested(around, &content), field(15, &vec![0; padding])].concat();
            check("grpc", &format!("case {i}"), &input);
        }
    }
}

#[test]
#[ignore = "slow"]
fn json_allocates_within_the_bound() {
    let page = Page::ALL.iter().position(|(_, page)| *page == Page::Tx).expect("the page of transactions");
    let page = char::from(u8::try_from(page).expect("there are few"));
    let write = format!(r#"{page}{{"id":0,"method":"write","params":["k",{{"type":"as_is","value":["#);
    let native = |method: &str| {
        let selector = JSON_PATHS.iter().position(|path| path.ends_with(method));
        char::from(selector.and_then(|i| u8::try_from(i).ok()).expect("a method of that name"))
    };
    let frames = [
        ("jsonrpc", format!("{page}["), "]"),
        ("jsonrpc", write, "]}]}"),
        ("jsonrpc", format!(r#"{page}{{"method":"nop","params":[0],"id":["#), "]}"),
        ("json", "[".to_owned(), "]"),
        ("consul", "[".to_owned(), "]"),
        ("consul", r#"{"Checks":["#.to_owned(), "]}"),
        ("gateway", r#"{"success":["#.to_owned(), "]}"),
        ("gateway", r#"{"unknown":["#.to_owned(), "]}"),
        ("native-json", format!(r#"{}{{"value":["#, native("kv/put")), "]}"),
        ("native-json", format!(r#"{}{{"key":["#, native("kv/put")), "]}"),
        ("native-json", format!(r#"{}{{"add":["#, native("kv/add_del_on_list")), "]}"),
        ("native-json", format!(r#"{}{{"operations":["#, native("transactions/execute")), "]}"),
    ];
    let ten = |operation: &str| format!(r#"{{"request_txn":{{"success":[{}]}}}}"#, [operation; 10].join(","));
    let txn = ten(&ten(r#"{"request_put":{"key":"aw=="}}"#));
    for (name, before, after) in &frames {
        for element in ["0", "{}", "[0]", "[[[[0]]]]", r#"{"":0}"#, r#"{"":{"":{"":0}}}"#, &txn] {
            for (content, padding) in repeated(format!("{element},").as_bytes()) {
                let end = format!("{element}{}{after}", " ".repeat(padding));
                check(
                    name,
                    &format!("{before}{element:.40}"),
                    &[before.as_bytes(), &content, end.as_bytes()].concat(),
                );
            }
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn logs_values_and_peer_messages_allocate_within_the_bound() {
    for bytes in BYTES {
        let count = bytes / 8;
        let keys = (0..count).map(|n| format!("{n:04x}"));
        let log = scalaris::api::log::Log { entries: keys.map(|key| (key, Default::default())).collect() };
        let call = format!(
            r#"{{"id":0,"method":"req_list","params":["{}",[]]}}"#,
            scalaris::token::token_of_log(&log)
        );
        for page in 0..u8::try_from(Page::ALL.len()).expect("there are few") {
            check("jsonrpc", "a log", &[&[page], call.as_bytes()].concat());
        }
        check("tokens", "a log", &log.to_bytes());
        check("values", "objects", &[&[7][..], &[4, 8, 0, 1, 0].repeat(bytes / 5)].concat());

        let txn = Txn { success: vec![Op::Txn(Box::default()); bytes / 4], ..Txn::default() };
        check("messages", "a wide transaction", &attempt(txn));
    }
    // The encoding of a transaction that contains itself, after that of a message which ends in a
    // transaction.
    let mut endless = attempt(Txn::default());
    endless.truncate(endless.len() - 3);
    endless.extend([0, 1, 3].repeat(1 << 18));
    check("messages", "a deep transaction", &endless);
}

#[test]
fn wal_records_allocate_within_the_bound() {
    let record = |content: &[u8]| field(0, content)[1..].to_vec();
    for bytes in BYTES {
        let many = |number| field(number, b"").repeat(bytes / 2);
        let nodes = record(&field(2, b"")).repeat(bytes / 3);
        for (case, records) in [
            ("members", record(&nested(&[2, 6], &many(8)))),
            ("entries", record(&field(3, &many(6)))),
            ("nodes", nodes),
        ] {
            check("wal", case, &[&[0], &records[..]].concat());
        }
    }
}

#[test]
#[ignore = "slow"]
fn imported_files_allocate_within_the_bound() {
    for bytes in BYTES {
        for (before, part, after) in [
            (r#"{"key":"k","value":["#, r#"{"":{"":{"":0}}},"#, "0]}"),
            (r#"{"key":"k","value":"#, "[", ""),
            ("key,value,type\nk,\"[", "[[[[0]]]],", "0]\",list"),
            ("key,value\n", ",", ""),
            ("\"", "a title\n", ""),
            ("key,value\nk,", "\u{1}", ""),
        ] {
            let file = format!("\0{before}{}{after}", part.repeat(bytes / part.len()));
            check("import", part, file.as_bytes());
        }
    }
}

/// A message that ends in `txn`, without the head that it has in a frame.
fn attempt(txn: Txn) -> Vec<u8> {
    let action =
        store::Action::Edit { collection: store::Key::new(b"c"), edit: store::CollectionEdit::Txn(txn) };
    let work = messages::message::PartitionOp::Execute(store::SessionSeq::default(), action);
    let partition = ring::PartitionId(0);
    let message = messages::Message::Attempt {
        partition,
        operation: 0,
        attempt: 0,
        waits_for_locks: false,
        promise_count: 0,
        op: work,
    };
    let mut frame = bytes::BytesMut::new();
    put_traced_message(&mut frame, &message, None);
    frame[5..].to_vec()
}

#[test]
#[ignore = "slow"]
fn erlang_terms_allocate_within_the_bound() {
    let header =
        |tag: u8, count: usize| [&[tag][..], &u32::try_from(count).expect("short").to_be_bytes()].concat();
    let (nil, empty_tuple, object) = (&[106][..], &[104, 0][..], &b"h\x02w\x06structj"[..]);
    for bytes in BYTES {
        for element in [nil, empty_tuple, object, &[97, 0], &[119, 0], &[107, 0, 3, 0, 200, 200]] {
            let count = bytes / element.len();
            let elements = element.repeat(count);
            check("erlang", "a list", &[&header(108, count), &elements, nil].concat());
            check("erlang", "a map", &[header(116, count / 2), elements].concat());
        }
        let member = |n: usize| [&[104, 2, 107, 0, 3], &n.to_le_bytes()[..3], nil].concat();
        let members: Vec<u8> = (0..bytes / 9).flat_map(member).collect();
        check(
            "erlang",
            "an object",
            &[&object[..object.len() - 1], &header(108, bytes / 9), &members, nil].concat(),
        );
    }
    check("erlang", "an announced list", &header(108, 1 << 31));
    check("erlang", "an announced inflation", &[header(109, 6), vec![131], header(80, 60 << 20)].concat());
}
