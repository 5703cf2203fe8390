//! Asks for a case through each call that can express it, and compares the answers with the model.

use super::model::{At, Case, Documents, Entry};
use crate::json_api::call_with;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use proto::tokens::PageToken;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

pub(super) const COLLECTION: &str = "c";

/// A node, and what its ring holds.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    pub(super) addr: SocketAddr,
    /// The tokens of a user who may read all, and of the restricted one.
    pub(super) tokens: [String; 2],
    pub(super) snapshot: String,
    /// The collection's revision in the snapshot.
    pub(super) revision: u64,
    /// Both kinds of keys, in the snapshot and now.
    pub(super) earlier: Documents,
    pub(super) current: Documents,
    /// The plain keys of the partitions that cannot be read.
    pub(super) lost: BTreeSet<String>,
}

fn list<'a>(response: &'a Json, field: &str) -> &'a [Json] {
    response[field].as_array().map_or(&[], Vec::as_slice)
}

fn text(json: &Json) -> String {
    json.as_str().unwrap().to_owned()
}

/// A number of 64 bits, which JSON may carry as text.
pub(super) fn number(json: &Json) -> u64 {
    json.as_u64().unwrap_or_else(|| text(json).parse().unwrap())
}

fn entries(case: &Case, response: &Json) -> Vec<Entry> {
    let keys = ["documents", "keys", "items"].into_iter().flat_map(|field| list(response, field));
    let keys: Vec<Entry> = keys.map(|found| (text(&found["key"]), found["value"]["n"].as_u64())).collect();
    let folders: Vec<Entry> = list(response, "folders").iter().map(|name| (text(name), None)).collect();
    assert!(case.in_order(keys.clone()) == keys && case.in_order(folders.clone()) == folders, "{response}");
    case.in_order([keys, folders].concat())
}

impl Subject {
    pub(super) async fn try_call(&self, is_restricted: bool, method: &str, request: &Json) -> (u16, Json) {
        let token = &self.tokens[usize::from(is_restricted)];
        let bearer = format!("Bearer {token}");
        let headers = Vec::from_iter((!token.is_empty()).then_some(("authorization", bearer.as_str())));
        call_with(self.addr, method, &headers, &request.to_string()).await
    }

    pub(super) async fn call(&self, is_restricted: bool, method: &str, request: &Json) -> Json {
        let (status, response) = self.try_call(is_restricted, method, request).await;
        assert_eq!(status, 200, "{method} {request}: {response}");
        response
    }

    /// The request for `Documents.Page`. It has only the fields that are set, and so has those of any other
    /// call that can express the case.
    pub(super) fn request(&self, case: &Case) -> Json {
        let fields = [
            ("prefix", true, json!(case.prefix)),
            ("limit", true, json!(case.limit)),
            ("collection", case.is_in_collection, json!(COLLECTION)),
            ("after", !case.after.is_empty(), json!(case.after)),
            ("before", !case.before.is_empty(), json!(case.before)),
            ("delimiter", !case.delimiter.is_empty(), json!(case.delimiter)),
            ("filter", case.filter.is_some(), json!({ "expression": case.expression() })),
            ("reverse", case.is_reversed, json!(true)),
            ("stale", case.is_stale(), json!({})),
            ("partial", case.is_partial(), json!(true)),
            ("revision", case.is_at_revision(), json!(self.revision)),
            ("snapshot", case.at == At::Snapshot, json!(self.snapshot)),
        ];
        fields.into_iter().filter_map(|(name, is_set, value)| is_set.then_some((name, value))).collect()
    }

    pub(super) fn expected(&self, case: &Case) -> Vec<Entry> {
        let mut documents =
            if case.at == At::Snapshot || case.is_at_revision() { &self.earlier } else { &self.current }
                .clone();
        documents.retain(|key, _| case.is_in_collection || !self.lost.contains(key));
        case.expected(&documents)
    }

    /// All responses of a call that continues at a token, or after the last key.
    async fn pages(&self, case: &Case, method: &str, mut request: Json) -> Vec<Json> {
        let mut all = Vec::new();
        loop {
            let response = self.call(case.is_restricted, method, &request).await;
            let found = entries(case, &response);
            assert!(found.len() <= case.limit && all.len() < 1000, "{method} {request}: {response}");
            assert_eq!(
                list(&response, "missing_partitions").is_empty(),
                self.lost.is_empty(),
                "{request}: {response}"
            );
            all.push(response.clone());
            if let Some(token) = response["next_page"].as_str().filter(|token| !token.is_empty()) {
                request["page"] = json!(token);
                let bytes = BASE64_STANDARD.decode(token).unwrap();
                let seal_bytes = if method == "documents/page" { 8 } else { 0 };
                let bound = PageToken::decode(&bytes[..bytes.len() - seal_bytes]).unwrap().from;
                let bound = String::from_utf8_lossy(bound.as_bytes());
                // A bound may extend a key by a zero byte, or be the end of a prefix or a folder.
                let is_secret =
                    |key: &String| !case.may_read(key) && key.len() > 4 && bound.starts_with(key.as_str());
                assert!(!self.current.keys().any(is_secret), "{request} reveals {bound}");
            } else if response["is_more"] == true {
                request["after"] = json!(found.last().expect("a page with more is not empty").0);
            } else {
                return all;
            }
        }
    }

    async fn check_call(&self, case: &Case, method: &str, request: Json) -> Vec<Json> {
        let pages = self.pages(case, method, request.clone()).await;
        let found: Vec<Entry> = pages.iter().flat_map(|page| entries(case, page)).collect();
        assert_eq!(found, self.expected(case), "{method} {request}, as {case:?}");
        pages
    }

    /// Checks the usage of a case's keys and folders.
    pub(super) async fn check_usage(&self, case: &Case) {
        let mut case = case.clone();
        if case.is_reversed {
            (case.is_reversed, case.after, case.before) = (false, case.before, case.after);
        }
        case.limit = case.limit.min(2 + case.limit / 100);
        let (listed, mut expected) = (self.expected(&case), BTreeMap::<String, [u64; 2]>::new());
        let all = Case {
            after: String::new(),
            before: String::new(),
            delimiter: "",
            has_values: true,
            ..case.clone()
        };
        for (key, number) in self.expected(&all) {
            let folder = case.folder_of(&key);
            if listed.iter().any(|(name, _)| name == folder.unwrap_or(&key)) {
                let value = crate::documents::document(json!({ "n": number }));
                let [keys, bytes] = expected.entry(folder.unwrap_or_default().to_owned()).or_default();
                (*keys, *bytes) =
                    (*keys + 1, *bytes + ring::to_u64(148 + key.len() + value.as_bytes().len()));
            }
        }
        let (mut request, mut found) = (self.request(&case), BTreeMap::<String, [u64; 2]>::new());
        request["usage"] = json!(true);
        for page in self.pages(&case, "documents/page", request.clone()).await {
            for part in list(&page, "usage") {
                let [keys, bytes] = found.entry(text(&part["folder"])).or_default();
                (*keys, *bytes) = (*keys + number(&part["keys"]), *bytes + number(&part["bytes"]));
            }
        }
        assert_eq!(found, expected, "{request}, as {case:?}");
    }

    /// Checks the keys of a case in the order of their numbers, of which an index must be defined.
    pub(super) async fn check_order(&self, case: &Case) {
        let (after, before) = (String::new(), String::new());
        let case = Case {
            after,
            before,
            delimiter: "",
            has_values: true,
            limit: case.limit.max(20),
            ..case.clone()
        };
        let (mut request, mut found) = (self.request(&case), Vec::new());
        request["order_by"] = json!("n");
        if !case.may_read(&case.prefix) {
            return assert_eq!(self.try_call(true, "documents/page", &request).await.0, 403, "{request}");
        }
        while request["page"] != "" {
            let page = self.call(case.is_restricted, "documents/page", &request).await;
            found
                .extend(list(&page, "documents").iter().map(|d| (text(&d["key"]), d["value"]["n"].as_u64())));
            request["page"] = page["next_page"].clone();
        }
        let mut expected = self.expected(&case);
        expected.sort_by(|(_, a), (_, b)| if case.is_reversed { b.cmp(a) } else { a.cmp(b) });
        assert_eq!(found, expected, "{request}, as {case:?}");
    }

    /// Checks all calls. Returns those that it has made, and "index" if one was used.
    pub(super) async fn check(&self, case: &Case) -> BTreeSet<&'static str> {
        let (request, mut reached) = (self.request(case), BTreeSet::new());
        let has_only = |fields: &str| {
            request.as_object().unwrap().keys().all(|name| fields.split(' ').any(|field| field == name))
        };
        let with = |field: &str, value: Json| {
            let mut request = request.clone();
            request[field] = value;
            request
        };
        let shown = with("shows", json!(if case.has_values { "SHOWS_ALL" } else { "SHOWS_KEYS" }));
        let pages = self.check_call(case, "documents/page", shown.clone()).await;
        let entries = self.expected(case).len();
        // On a busy machine, a page may run out of time.
        assert!(
            !self.lost.is_empty() || pages.len() <= entries.div_ceil(case.limit) + 2,
            "{request}: {pages:?}"
        );
        reached
            .extend(pages.iter().any(|page| number(&page["plan"]["indexed_reads"]) > 0).then_some("index"));
        let parts = self.pages(case, "documents/page", with("shows", json!("SHOWS_COUNT"))).await;
        assert_eq!(
            parts.iter().map(|part| number(&part["count"])).sum::<u64>(),
            ring::to_u64(entries),
            "{request}"
        );

        let is_in_snapshot = case.at == At::Snapshot;
        let mut range = shown;
        let prefix = range.as_object_mut().unwrap().remove("prefix");
        range["span"] = json!({ "prefix": prefix });
        let find = with("keys_only", json!(!case.has_values));
        let others = [
            ("documents/find", has_only("prefix limit collection filter revision"), find.clone()),
            ("snapshots/find", is_in_snapshot && has_only("prefix limit snapshot filter"), find),
            (
                "kv/list_keys",
                !case.has_values && has_only("prefix limit after reverse stale partial"),
                request.clone(),
            ),
            (
                "snapshots/list_keys",
                !case.has_values && is_in_snapshot && has_only("prefix limit snapshot after"),
                request.clone(),
            ),
            (
                "collections/range",
                case.is_in_collection
                    && (case.after.is_empty() || case.after.starts_with(&case.prefix))
                    && has_only("prefix limit collection after reverse stale revision"),
                range,
            ),
        ];
        for (method, can_express, request) in others {
            if can_express {
                self.check_call(case, method, request).await;
                reached.insert(method);
            }
        }
        reached
    }
}
