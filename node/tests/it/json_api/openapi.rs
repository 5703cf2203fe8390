//! `/openapi.json` describes the routes that a node serves, their requests and their responses.

use super::{assert_error, call_with};
use crate::common::{http_get, http_post, launch};
use harness::http::request;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::net::SocketAddr;

const PREFIX: &str = "/kvnode/v1/";
const JSON: &str = "application/json";

struct Document(Json);

impl Document {
    async fn of(addr: SocketAddr) -> Document {
        let response = http_get(addr, "/openapi.json").await;
        assert_eq!((response.status, response.header("content-type")), (200, JSON));
        Document(serde_json::from_str(&response.body).unwrap())
    }

    fn resolve<'a>(&'a self, schema: &'a Json) -> &'a Json {
        let Some(reference) = schema["$ref"].as_str() else { return schema };
        self.0.pointer(&reference[1..]).unwrap_or_else(|| panic!("{reference} is not defined"))
    }

    /// Each call by its path after the prefix.
    fn calls(&self) -> impl Iterator<Item = (&str, &Json)> {
        let paths = self.0["paths"].as_object().unwrap().iter().filter(|(path, _)| !path.contains('{'));
        paths.map(|(path, item)| (path.strip_prefix(PREFIX).unwrap(), &item["post"]))
    }

    /// A value that fits the schema. An object has its required members, and if `is_filled` at least one.
    fn example(&self, schema: &Json, is_filled: bool) -> Json {
        let schema = self.resolve(schema);
        match (schema["type"].as_str(), schema["format"].as_str()) {
            _ if schema["enum"].is_array() => schema["enum"][0].clone(),
            (Some("string"), Some("int64" | "uint64")) => json!("7"),
            (Some("string"), _) => json!("AAAA"),
            (Some("integer" | "number"), _) => json!(7),
            (Some("boolean"), _) => json!(true),
            (Some("array"), _) => json!([self.example(&schema["items"], false)]),
            (Some(_), _) if schema["properties"].is_null() => {
                json!({ "name": self.example(&schema["additionalProperties"], false) })
            }
            (Some(_), _) => {
                let properties = schema["properties"].as_object().unwrap();
                let is_required = |name: &str| schema["required"].as_array().unwrap().contains(&json!(name));
                let mut members = Vec::from_iter(properties.iter().filter(|(name, _)| is_required(name)));
                members.extend(properties.iter().take(usize::from(is_filled && members.is_empty())));
                members.into_iter().map(|(name, member)| (name.clone(), self.example(member, true))).collect()
            }
            (None, _) => json!({ "any": [1, null] }),
        }
    }

    /// One value for each property of the schema, and of the schemas below it that are not `visited` yet.
    fn examples(&self, schema: &Json, visited: &mut BTreeSet<String>) -> Vec<Json> {
        let (resolved, mut all) = (self.resolve(schema), vec![self.example(schema, true)]);
        if resolved["type"] == "array" {
            return self
                .examples(&resolved["items"], visited)
                .into_iter()
                .map(|item| json!([item]))
                .collect();
        } else if schema["$ref"].as_str().is_some_and(|name| visited.insert(name.to_owned())) {
            for (name, member) in resolved["properties"].as_object().into_iter().flatten() {
                for example in self.examples(member, visited) {
                    let mut object = self.example(schema, false);
                    object[name] = example;
                    all.push(object);
                }
            }
        }
        all
    }

    /// Unlike a validator, this also fails for a member that the schema does not name.
    fn assert_fits(&self, schema: &Json, value: &Json, at: &str) {
        let schema = self.resolve(schema);
        let kind = match value {
            _ if schema["type"].is_null() => return,
            Json::Null => "null",
            Json::Bool(_) => "boolean",
            Json::Number(n) if (n.is_i64() || n.is_u64()) && schema["type"] == "integer" => "integer",
            Json::Number(_) => "number",
            Json::String(_) => "string",
            Json::Array(items) => {
                items.iter().for_each(|item| self.assert_fits(&schema["items"], item, at));
                "array"
            }
            Json::Object(members) => {
                for (name, member) in members {
                    let declared = schema["properties"].get(name).or(schema.get("additionalProperties"));
                    let at = format!("{at}.{name}");
                    self.assert_fits(
                        declared.unwrap_or_else(|| panic!("{at} is not described")),
                        member,
                        &at,
                    );
                }
                let mut required = schema["required"].as_array().into_iter().flatten();
                assert!(required.all(|name| members.contains_key(name.as_str().unwrap())), "{at}: {value}");
                "object"
            }
        };
        assert_eq!(schema["type"], kind, "{at}");
        assert!(schema["enum"].as_array().is_none_or(|names| names.contains(value)), "{at}: {value}");
    }

    fn assert_references_resolve(&self, part: &Json) {
        assert!(!self.resolve(part).is_null());
        let members = part.as_object().into_iter().flat_map(|members| members.values());
        members
            .chain(part.as_array().into_iter().flatten())
            .for_each(|part| self.assert_references_resolve(part));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn it_has_every_route_and_a_route_takes_exactly_the_fields_that_it_describes() {
    let node = launch::node();
    let (addr, document) = (node.client_addr(), Document::of(node.client_addr()).await);
    document.assert_references_resolve(&document.0);
    assert_eq!(http_post(addr, "/openapi.json", &[], "").await.status, 405);
    let unknown = call_with(addr, "none/none", &[], "").await.1;
    let served = unknown["error"]["fix"].as_str().unwrap().split_once("one of ").unwrap().1;
    let described = BTreeSet::from_iter(document.calls().map(|(path, _)| path));
    assert_eq!(described, served.split(", ").collect());

    let (mut visited, mut requests) = (BTreeSet::new(), 0);
    for (path, call) in document.calls() {
        assert!(call["description"].as_str().is_some_and(|text| !text.is_empty()), "{path}");
        let schema = &call["requestBody"]["content"][JSON]["schema"];
        let described = document.resolve(schema)["properties"].as_object().unwrap();
        for mut request in document.examples(schema, &mut visited) {
            // The node reads this member last, so it has accepted the others, and still runs nothing.
            request["zz"] = json!(1);
            let response = call_with(addr, path, &[], &request.to_string()).await;
            let cause = response.1["error"]["cause"].as_str().unwrap_or_default();
            let fields = cause.strip_prefix("zz: unknown field; ").and_then(|rest| rest.split_once(" has "));
            let (_, fields) = fields.unwrap_or_else(|| panic!("{path} {request}: {response:?}"));
            let fields = fields.split([' ', ',']).skip(2).filter(|name| !name.is_empty());
            assert_eq!(BTreeSet::from_iter(fields), described.keys().map(String::as_str).collect(), "{path}");
            requests += 1;
        }
    }
    assert!(requests > 300, "only {requests} requests were tried");
    assert_eq!(document.0["components"]["schemas"]["GetRequest"]["required"], json!(["key"]));
    assert_error(call_with(addr, "kv/get", &[], "{}").await, (400, "KV-REQ-001"));
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_and_errors_have_what_it_describes_and_nothing_else() {
    let node = launch::node();
    let (addr, document) = (node.client_addr(), Document::of(node.client_addr()).await);
    let (put, get) = (json!({ "key": "k", "value": { "a": [1.5] } }), json!({ "key": "k" }));
    let refused = json!({ "key": "k", "value": 1, "condition": { "absent": true } });
    let operations = json!([{ "get": get }, { "put": refused }, { "get": { "key": "none" } }]);
    for (path, request, status) in [
        ("kv/put", put.clone(), 200),
        ("kv/put", refused, 409),
        ("kv/get", json!({ "key": "none" }), 404),
        ("kv/describe", get, 200),
        ("kv/batch", json!({ "operations": operations }), 200),
        ("transactions/execute", json!({ "operations": operations, "commit": true }), 200),
        ("collections/edit", json!({ "collection": "c", "then": [{ "put": put }] }), 200),
        ("documents/page", json!({}), 200),
        ("cluster/status", json!({}), 200),
        ("cluster/members", json!({}), 200),
    ] {
        let (got, response) = call_with(addr, path, &[], &request.to_string()).await;
        assert_eq!(got, status, "{path}: {response}");
        let responses = &document.0["paths"][format!("{PREFIX}{path}")]["post"]["responses"];
        let described = document.resolve(responses.get(status.to_string()).unwrap_or(&responses["default"]));
        let schema = &described["content"][JSON]["schema"];
        assert_eq!(document.resolve(schema)["type"], "object", "{path}");
        document.assert_fits(schema, &response, path);
    }
    let watch = &document.0["paths"][format!("{PREFIX}collections/watch")]["post"]["responses"]["200"];
    let request = json!({ "collection": "c", "span": { "prefix": "" } });
    let line = super::Watch::open(addr, request).await.next().await.unwrap();
    assert!(watch["content"]["application/x-ndjson"].is_object());
    document.assert_fits(&watch["content"]["application/x-ndjson"]["schema"], &line, "watch");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_route_of_raw_values_takes_the_parameters_that_it_describes() {
    let node = launch::node();
    let (addr, document) = (node.client_addr(), Document::of(node.client_addr()).await);
    let item = &document.0["paths"][format!("{PREFIX}values/{{key}}")];
    let queries = |owner: &Json| {
        let parameters = owner["parameters"].as_array().into_iter().flatten().filter(|p| p["in"] == "query");
        let value = |p: &Json| if p["schema"]["type"] == "boolean" { "true" } else { "60000" };
        BTreeSet::from_iter(parameters.map(|p| format!("{}={}", p["name"].as_str().unwrap(), value(p))))
    };
    assert_eq!(queries(&item["put"]).len(), 5);
    for method in ["get", "put", "delete"] {
        for query in queries(&item["put"]) {
            let path = format!("{PREFIX}values/k?{query}&{}", queries(item).pop_first().unwrap());
            let response = request(addr, &method.to_uppercase(), &path, &[], "").await.unwrap();
            let is_described = queries(&item[method]).contains(&query);
            assert_eq!(response.status != 400, is_described, "{method} {path}: {response:?}");
            if response.status == 200 {
                let schema = &item[method]["responses"]["200"]["content"][JSON]["schema"];
                document.assert_fits(schema, &serde_json::from_str(&response.body).unwrap(), method);
            }
        }
    }
}
