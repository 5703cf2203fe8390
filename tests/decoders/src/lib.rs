//! Every decoder of untrusted input, listed by name as a fuzz target.
//!
//! `tests/fuzz/` and the allocation test both assert [`allocation_bytes_max`]. Decoders of
//! requests run under a memory budget that is proportional to the input, so one that allocates without
//! reserving exceeds it.

use auth::parse_credentials;
use auth::users_file::UsersFile;
use bytes::{BufMut, Bytes, BytesMut};
use cli::operation;
use config::{Layers, SETTINGS, Settings, parse_file, parse_scalaris_file};
use errors::text::trimmed;
use filter::{Filter, FilterSource};
use formats::json;
use grpc::JsonMethods;
use http::{HeaderMap, HeaderValue, header};
use http_server::transcoder::Transcoder;
use parking_lot::Mutex;
use prost::Message;
use prost_reflect::MessageDescriptor;
use proto::client_api::{list_from_wire, value_from_wire, value_to_wire};
use proto::collections::edit_from_wire;
use proto::etcd::etcdserverpb::{MemberAddRequest, TxnRequest};
use proto::peer::{Hello, PeerWireError, Welcome, decode_frame_within};
use proto::scan::Schema;
use proto::{transaction_log, v1};
use runtime::budget::{Account, Class};
use runtime::json_scan;
use scalaris::body;
use scalaris::call::Page;
use scalaris::envelope::{Calls, Error, Item, answer, batch_answer, body_of, calls_within};
use scalaris::json::Json;
use scalaris::token::{log_of_token, token_of_log};
use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::LazyLock;
use storage::codec;
use store::Value;

/// Accepts any bytes. Panics only if the decoder under test panics or violates its contract.
pub type Decoder = fn(&[u8]);

/// The assumed memory of the machine. Querying the real figure would dominate the run time.
const MEMORY_BYTES: u64 = 1 << 30;
/// How many values of the selector byte choose the config file. Each single setting has one.
const CONFIG_FILE_SELECTORS: usize = 12;

/// The memory budget of a decoder, per byte of input.
const BUDGET_FACTOR: usize = 16;
/// What any decoder may allocate: inputs below 1 KiB are decoded without a reservation.
const ALLOCATION_BYTES_BASE: u64 = 512 << 10;
const FILTER_BYTES_MAX: u64 = 16 << 20;
const HELD_BYTES: usize = 2 << 10;
const OPERATIONS_MAX: usize = 1000;

/// The most memory that a decoder may hold at once for an input of this length.
pub fn allocation_bytes_max(name: &str, input_bytes: usize) -> u64 {
    let factor = match name {
        // A `Vec` that doubles briefly holds its old and its new buffer, which is half as much again as is
        // reserved for it.
        "grpc" | "gateway" | "native-json" | "json" | "jsonrpc" | "erlang" | "consul" => 2 * BUDGET_FACTOR,
        // Only the elements are charged here, and not the spare capacity or the boxes.
        "messages" => 4 * BUDGET_FACTOR,
        // The limit on an expression's automata does not depend on its length.
        "filter" => return FILTER_BYTES_MAX,
        // These read an operator's files and commands, or build trees in order to compare them.
        _ => 1024,
    };
    ALLOCATION_BYTES_BASE + u64::try_from(factor * input_bytes).unwrap_or(u64::MAX)
}

/// Builds the tables that decoders share, so that no input is charged for them.
pub fn prepare() {
    Schema::get();
    LazyLock::force(&TXN_REQUEST);
    LazyLock::force(&NATIVE_METHODS);
    settings(&[0]);
}

/// All fuzz targets, by name.
pub const ALL: [(&str, Decoder); 18] = [
    ("grpc", grpc_request),
    ("gateway", gateway),
    ("native-json", native_json),
    ("json", dashboard_json),
    ("jsonrpc", json_rpc),
    ("values", values),
    ("operations", operations),
    ("tokens", tokens),
    ("messages", messages),
    ("settings", settings),
    ("users", users),
    ("dns", dns::fuzz),
    ("consul", |bytes| consul::fuzz(&account_for(bytes), bytes)),
    ("erlang", |bytes| scalaris::erlang::fuzz(&account_for(bytes), bytes)),
    ("wal", wal_records),
    ("import", cli::transfer::fuzz),
    ("backup", backup_file),
    ("filter", expression),
];

/// The gRPC methods whose requests have repeated fields, each with a function that decodes and converts a
/// request.
pub const GRPC_METHODS: [(&str, Decoder); 9] = [
    ("/kvnode.v1.Kv/Put", |m| drop(v1::PutRequest::decode(m).map(|r| value_from_wire(r.value)))),
    ("/kvnode.v1.Kv/AddDelOnList", |m| {
        drop(v1::AddDelOnListRequest::decode(m).map(|r| list_from_wire(r.remove)))
    }),
    ("/kvnode.v1.Kv/Batch", |m| drop(v1::BatchRequest::decode(m))),
    ("/kvnode.v1.Kv/Combine", |m| drop(v1::CombineRequest::decode(m))),
    ("/kvnode.v1.Transactions/Execute", |m| drop(v1::ExecuteRequest::decode(m))),
    ("/kvnode.v1.Transactions/Commit", |m| {
        drop(v1::CommitRequest::decode(m).map(|r| (proto::tokens::decode_point(&r.point), r.edit.map(edit))))
    }),
    ("/kvnode.v1.Collections/Edit", |m| drop(v1::EditRequest::decode(m).map(edit))),
    ("/etcdserverpb.KV/Txn", |m| drop(TxnRequest::decode(m))),
    ("/etcdserverpb.Cluster/MemberAdd", |m| drop(MemberAddRequest::decode(m))),
];

/// The methods of the native JSON API whose requests have values or lists.
pub const JSON_PATHS: [&str; 5] = [
    "/kvnode/v1/kv/put",
    "/kvnode/v1/kv/add_del_on_list",
    "/kvnode/v1/transactions/execute",
    "/kvnode/v1/transactions/commit",
    "/kvnode/v1/collections/edit",
];

static NATIVE_METHODS: LazyLock<JsonMethods> =
    LazyLock::new(|| JsonMethods::new().expect("the descriptors are generated"));

static TXN_REQUEST: LazyLock<(Transcoder, MessageDescriptor)> = LazyLock::new(|| {
    let transcoder = etcd::transcoder().expect("the descriptors are generated");
    let kind = transcoder.descriptors().get_message_by_name("etcdserverpb.TxnRequest");
    (transcoder, kind.expect("etcd has transactions"))
});

fn account_for(input: &[u8]) -> Account {
    // A connection that holds anything gets half.
    let account = Account::with_limit(2 * (BUDGET_FACTOR * input.len() + HELD_BYTES));
    account.force(Class::Requests, HELD_BYTES).hand_over();
    account
}

/// A gRPC request, preceded by a byte that selects the method.
fn grpc_request(bytes: &[u8]) {
    let Some((selector, message)) = bytes.split_first() else { return };
    let (path, decode) = GRPC_METHODS[usize::from(*selector) % GRPC_METHODS.len()];
    // The node does not scan small requests, but the scan must accept any bytes.
    let _ = Schema::get().scan(path, message);
    // The same bytes as a message of a stream of calls, and as the start of one.
    let mut rest = message;
    while let Ok(Some(_)) = proto::packed::take_call(&mut rest) {}
    let _ = proto::packed::incomplete_call(message, usize::from(*selector));
    let admitted = match path.starts_with("/kvnode.") {
        true => grpc::admit(&account_for(bytes), path, message, OPERATIONS_MAX),
        false => etcd::admit(&account_for(bytes), path, message, OPERATIONS_MAX),
    };
    if admitted.is_ok() {
        decode(message);
    }
}

/// A transaction in the format of etcd's JSON gateway.
fn gateway(bytes: &[u8]) {
    let _ = etcd::encode_json(&account_for(bytes), &TXN_REQUEST.0, bytes, &TXN_REQUEST.1, OPERATIONS_MAX);
}

/// A request of the native API as JSON, preceded by a byte that selects the method.
fn native_json(bytes: &[u8]) {
    let Some((selector, body)) = bytes.split_first() else { return };
    let path = JSON_PATHS[usize::from(*selector) % JSON_PATHS.len()];
    let method = NATIVE_METHODS.get(path).expect("the path names a method");
    let _ = method.encode(&account_for(bytes), body);
}

/// A JSON value as the dashboard accepts it.
fn dashboard_json(bytes: &[u8]) {
    let (tree_bytes, _) = json_scan::measure(bytes, |_| false);
    if let (Ok(()), Ok(text)) =
        (account_for(bytes).hold(Class::Requests, tree_bytes), core::str::from_utf8(bytes))
    {
        let _ = json::parse(text);
    }
}

/// A Scalaris JSON-RPC body, preceded by a byte that selects the endpoint.
fn json_rpc(bytes: &[u8]) {
    let Some((page, text)) = bytes.split_first() else { return };
    let Some((_, page)) = Page::ALL.get(usize::from(*page) % Page::ALL.len()) else { return };
    let one = |item: Item| match item {
        Item::Call { id, .. } => Some(answer(id, Ok(Json::string("done")))),
        Item::Error { id, error } => Some(answer(id, Err(error))),
        Item::Notification => None,
    };
    let account = account_for(bytes);
    let reserve = |bytes| account.hold(Class::Requests, bytes).map_err(Error::from);
    let answers = match calls_within(*page, body::ContentKind::Other, text, &reserve) {
        Calls::One(item) => one(item),
        Calls::Batch(items) => batch_answer(items.into_iter().filter_map(one).collect()),
    };
    let line = body_of(answers);
    assert!(line == "\n" || scalaris::json::parse(line.trim_end()).is_ok(), "{line:?} is not a JSON line");
}

/// Values in their stored, protobuf and text forms.
fn values(bytes: &[u8]) {
    if let Ok(value) = Value::try_from_bytes(bytes) {
        assert_eq!(Value::encode(&value.decode()).as_bytes(), bytes);
        assert_eq!(json::to_text(&value), json::to_json(&value.decode()).to_string());
    }
    if let Ok(wire) = v1::Value::decode(bytes)
        && let Ok(value) = value_from_wire(Some(wire))
    {
        assert_eq!(value_from_wire(Some(value_to_wire(&value))), Ok(value));
    }
    if let Ok(text) = core::str::from_utf8(bytes)
        && let Ok(value) = json::parse(text)
    {
        assert_eq!(json::parse(&json::to_text(&value)), Ok(value));
    }
}

/// The operations of a transaction as text.
fn operations(bytes: &[u8]) {
    let Some((kind, text)) = bytes.split_first() else { return };
    let Ok(text) = core::str::from_utf8(text) else { return };
    if let Ok(all) = operation::parse_lines(text, kind % 2 == 0) {
        assert!(all.iter().all(|o| !o.key.is_empty()));
    }
}

fn edit(edit: v1::EditRequest) -> bool {
    edit_from_wire(edit, &mut |ttl_s| store::LeaseId(ttl_s.into())).is_ok()
}

/// The transaction logs that clients carry between calls.
fn tokens(bytes: &[u8]) {
    if let Ok(entry) = proto::item_log::decode(bytes) {
        assert_eq!(proto::item_log::decode(&proto::item_log::encode(&entry).entry), Ok(entry));
    }
    if let Ok(log) = transaction_log::decode(bytes) {
        assert_eq!(transaction_log::decode(&transaction_log::encode(&log)), Ok(log));
    }
    let _ = proto::tokens::decode_position(bytes, &[]);
    if let Ok(log) = log_of_token(&scalaris::value::base64_of_bytes(bytes)) {
        assert_eq!(log_of_token(&token_of_log(&log)), Ok(log));
    }
    if let Ok(text) = core::str::from_utf8(bytes) {
        let _ = log_of_token(text);
    }
}

/// The peer protocol: handshakes, frames, and a frame's single message.
fn messages(bytes: &[u8]) {
    let _ = Hello::decode(Bytes::copy_from_slice(bytes));
    let _ = Welcome::decode(Bytes::copy_from_slice(bytes));
    let take = |frame| decode_frame_within(frame, (4 << 10) + BUDGET_FACTOR * bytes.len());
    let _ = take(Bytes::copy_from_slice(bytes));
    let mut frame = BytesMut::new();
    frame.put_u64_le(0);
    frame.put_u32_le(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
    frame.put_u8(0);
    frame.put_slice(bytes);
    match take(frame.freeze()) {
        Ok(taken) => assert_eq!(taken.messages.len() + taken.unknown, 1, "the frame holds one message"),
        Err(e) => assert_matches!(e, PeerWireError::TooLarge(_), "{e}"),
    }
}

/// The value of one setting or a whole config file, preceded by a byte that selects which.
fn settings(bytes: &[u8]) {
    /// The default settings, cached because building them takes longer than parsing one.
    static LAYERS: LazyLock<Mutex<Layers>> = LazyLock::new(|| {
        Mutex::new(Layers::resolve(&BTreeMap::new(), &BTreeMap::new(), None).unwrap_or_default())
    });
    let Some((selector, input)) = bytes.split_first() else { return };
    if let Some(setting) = SETTINGS.get(usize::from(*selector) % (SETTINGS.len() + CONFIG_FILE_SELECTORS)) {
        let Ok(text) = core::str::from_utf8(input) else { return };
        let layers = &mut *LAYERS.lock();
        let before = layers.replace(setting.name, trimmed(text).to_owned());
        let _ = Settings::with_memory_limit(layers, MEMORY_BYTES);
        layers.replace(setting.name, before);
        return;
    }
    let scalaris_file = || parse_scalaris_file(input, "file").map(|(values, _)| values);
    let Ok(input) = parse_file(input, "file").or_else(|_| scalaris_file()) else { return };
    let flags: BTreeMap<&'static str, String> =
        input.into_iter().map(|(name, (text, _))| (name, text)).collect();
    if let Ok(layers) = Layers::resolve(&flags, &BTreeMap::new(), None) {
        let _ = Settings::with_memory_limit(&layers, MEMORY_BYTES);
    }
}

/// The users file, and the credentials in a request's headers.
fn users(bytes: &[u8]) {
    if let Ok(file) = UsersFile::parse(bytes, "file")
        && let Ok(text) = file.text()
    {
        assert_eq!(UsersFile::parse(text.as_bytes(), "file").ok(), Some(file));
    }
    for name in [header::AUTHORIZATION, header::COOKIE] {
        let Ok(value) = HeaderValue::from_bytes(bytes) else { return };
        let _ = parse_credentials(&HeaderMap::from_iter([(name, value)]));
    }
}

/// The two sections of a WAL batch, preceded by a byte that gives the length of the chunk section.
fn wal_records(bytes: &[u8]) {
    let Some((chunk_bytes, sections)) = bytes.split_first() else { return };
    let (records, chunks) = sections.split_at(sections.len().saturating_sub(usize::from(*chunk_bytes)));
    let Ok(decoded) = codec::decode(Bytes::copy_from_slice(records), chunks) else { return };
    let encoded = codec::encode(&decoded.records);
    let again = codec::decode(encoded.records.into(), &encoded.chunks).map(|batch| batch.records);
    assert_eq!(again.ok(), Some(decoded.records));
}

/// A backup file or a delta. Random bytes never match a checksum, so they are also tried inside a valid block
/// and a snapshot's line.
fn backup_file(bytes: &[u8]) {
    let verify = |mut file: &[u8]| drop(backup::Reader::open(&mut file, "etcd").and_then(backup::verify));
    verify(bytes);
    drop(backup::Reader::open_link(&mut &*bytes).and_then(backup::verify));
    verify(&[br#"{"create_revision":""#, bytes, b"\n"].concat());
    backup::fuzz_block(bytes);
}

/// An expression and, after a line break, the text of a document.
fn expression(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (expression, document) =
        text.split_once('\n').unwrap_or((&text, r#"{"a": [1, "b"], "b": {"a": "c"}, "c": 1.5}"#));
    let (document, parameters) = (Value::string(document), vec![("a".to_owned(), Value::string(document))]);
    if let Ok(field) = expression.parse::<filter::selector::Fields>() {
        assert_eq!(field.to_string().parse().ok().as_ref(), Some(&field));
        field.terms(&document);
    }
    match Filter::compile(&FilterSource { expression: expression.to_owned(), parameters }) {
        Ok(filter) => drop(filter.matches(&document)),
        Err(error) => assert!(expression.is_char_boundary(error.offset), "{error:?}"),
    }
}
