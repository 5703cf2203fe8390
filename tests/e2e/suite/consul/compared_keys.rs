//! The same random calls of `kv`, `session` and `txn` to Consul and to kvnode, with a comparison of all keys
//! after each.

use super::calls::{Call, Random, send};
use super::compared::{CONSUL, start_both};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use harness::Res;
use harness::poll::ensure;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

/// Each round has its own keys, so that it ends long before the lock delays that it starts.
const ROUNDS: u64 = 20;
const CALLS_PER_ROUND: usize = 60;
const KEYS: [&str; 5] = ["a", "a/", "a/b", "a/b/ü", "ab"];
const PREFIXES: [&str; 4] = ["", "a", "a/", "none"];
const FLAGS: [u64; 4] = [0, 0, 7, 16_210_313_421_097_356_768];
const SESSIONS: usize = 3;
const NO_SESSION: &str = "00000000-0000-0000-0000-000000000000";

/// Requests whose answers do not depend on the state.
const FIXED: &[(&str, &str, &str)] = &[
    ("GET", "kv/?keys", ""),
    ("GET", "kv/?recurse", ""),
    ("GET", "kv/", ""),
    ("GET", "kv/a//b", ""),
    ("PUT", "kv/", ""),
    ("DELETE", "kv/", ""),
    ("POST", "kv/a", ""),
    ("PUT", "kv/a?cas=0&acquire=x", ""),
    ("PUT", "kv/a?acquire=", ""),
    ("PUT", "kv/a?release=", ""),
    ("PUT", "kv/a?dc=other", ""),
    ("DELETE", "kv/a?cas=1&recurse", ""),
    ("DELETE", "kv/?recurse", ""),
    ("GET", "session/list", ""),
    ("GET", "session/node/none", ""),
    ("GET", "session/create", ""),
    ("PUT", "session/renew/", ""),
    ("PUT", "session/create", "{"),
    ("PUT", "session/create", r#"{"TTL":"9s"}"#),
    ("PUT", "session/create", r#"{"TTL":"soon"}"#),
    ("PUT", "session/create", r#"{"Behavior":"keep"}"#),
    ("PUT", "session/create", r#"{"Checks":["unknown"]}"#),
    ("GET", "txn", ""),
    ("PUT", "txn", "{}"),
    ("PUT", "txn", "[]"),
    ("PUT", "txn", r#"[{"KV":{"Verb":"set","Key":""}}]"#),
];

/// One server during a round, with the IDs and indexes that it has chosen.
struct Server<'a> {
    address: &'a str,
    prefix: String,
    random: Random,
    sessions: Vec<String>,
    /// The current and the previous `ModifyIndex` of each key that has existed.
    indexes: BTreeMap<String, (u64, u64)>,
}

impl Server<'_> {
    fn key(&mut self, from: &[&str]) -> String {
        format!("{}{}", self.prefix, self.random.pick(from))
    }

    /// One of the latest sessions, which may have ended.
    fn session(&mut self) -> String {
        self.sessions.iter().rev().nth(self.random.below(SESSIONS)).map_or(NO_SESSION, |id| id).to_owned()
    }

    fn index(&mut self, key: &str) -> u64 {
        let (current, previous) = self.indexes.get(key).copied().unwrap_or((1, 1));
        self.random.pick(&[current, current, previous, 0])
    }

    fn value(&mut self) -> Vec<u8> {
        self.random.pick(&[&b""[..], b"x", b"x", b"\xff\0"]).to_vec()
    }

    fn next_call(&mut self) -> Call {
        let (key, tree, session) = (self.key(&KEYS), self.key(&PREFIXES), self.session());
        let (index, flags) = (self.index(&key), self.random.pick(&FLAGS));
        let kv = |query: &str| format!("kv/{}?{query}", key.replace('ü', "%C3%BC"));
        let (method, path) = match if self.sessions.len() < 2 { 0 } else { self.random.below(24) } {
            0 | 1 => return self.create_session(),
            2..=7 => {
                let operations: Vec<Json> = (0..=self.random.below(4)).map(|_| self.operation()).collect();
                return Call {
                    method: "PUT",
                    path: "txn".to_owned(),
                    body: json!(operations).to_string().into(),
                };
            }
            8 | 9 => ("PUT", kv(&format!("flags={flags}"))),
            10 => ("PUT", kv(&format!("cas={index}"))),
            11..=15 => ("PUT", kv(&format!("acquire={session}&flags={flags}"))),
            16 | 17 => ("PUT", kv(&format!("release={session}"))),
            18 => (
                "DELETE",
                [kv(""), kv(&format!("cas={index}")), format!("kv/{tree}?recurse")][self.random.below(3)]
                    .clone(),
            ),
            19 => ("GET", kv(self.random.pick(&["", "raw", "consistent"]))),
            20 => {
                ("GET", format!("kv/{tree}?{}", self.random.pick(&["recurse", "keys", "keys&separator=/"])))
            }
            21 => {
                let (method, route) = self.random.pick(&[("GET", "info"), ("PUT", "renew")]);
                (method, format!("session/{route}/{session}"))
            }
            _ => ("PUT", format!("session/destroy/{session}")),
        };
        let body = if method == "PUT" && path.starts_with("kv/") { self.value() } else { Vec::new() };
        Call { method, path, body }
    }

    fn create_session(&mut self) -> Call {
        let body = json!({
            "Name": "name", "Node": "agent", "ttl": self.random.pick(&["", "1h", "600.0s"]),
            "Behavior": self.random.pick(&["", "release", "delete"]), "LockDelay": self.random.pick(&["0s", "60s"]),
        });
        Call { method: "PUT", path: "session/create".to_owned(), body: body.to_string().into() }
    }

    fn operation(&mut self) -> Json {
        let verb = self.random.pick(&[
            "set",
            "set",
            "set",
            "set",
            "cas",
            "lock",
            "lock",
            "unlock",
            "delete",
            "delete-cas",
            "delete-tree",
            "get",
            "get-tree",
            "get-tree",
            "check-index",
            "check-session",
            "check-not-exists",
        ]);
        let key = self.key(if verb.ends_with("-tree") { &PREFIXES } else { &KEYS });
        json!({ "KV": {
            "Verb": verb, "Key": key, "Value": STANDARD.encode(self.value()), "Flags": self.random.pick(&FLAGS),
            "Index": self.index(&key), "Session": self.session(),
        }})
    }

    /// Makes the next call. Returns it, and its response with the keys that it leaves.
    fn step(&mut self) -> Res<(String, Json)> {
        let call = self.next_call();
        let mut response = send(self.address, &call)?;
        if call.path == "session/create" {
            self.sessions
                .push(response["body"]["ID"].as_str().ok_or_else(|| response.to_string())?.to_owned());
        }
        let list = Call { method: "GET", path: format!("kv/{}?recurse", self.prefix), body: Vec::new() };
        let keys = send(self.address, &list)?["body"].take();
        self.hide_indexes_of_idle_writes(&mut response, &keys);
        response["keys"] = keys.clone();
        self.normalize(&mut response);
        for entry in keys.as_array().into_iter().flatten() {
            let (key, index) =
                (entry["Key"].as_str().unwrap_or_default(), entry["ModifyIndex"].as_u64().unwrap_or(0));
            let known = self.indexes.entry(key.to_owned()).or_insert((1, 1));
            ensure(index >= known.0, || format!("the index of {key} has gone back at {}", self.address))?;
            if index > known.0 {
                *known = (index, known.0);
            }
        }
        Ok((format!("{} {} {}", call.method, call.path, String::from_utf8_lossy(&call.body)), response))
    }

    /// For a write in a transaction that changes nothing, Consul 1.7.3 reports a new index that the key does
    /// not get. The index of a write is therefore compared only if it is the one result, and its key has
    /// changed.
    fn hide_indexes_of_idle_writes(&self, response: &mut Json, keys: &Json) {
        let Some(results) = response.pointer_mut("/body/results").and_then(Json::as_array_mut) else {
            return;
        };
        let is_single = results.len() == 1;
        for result in results.iter_mut().map(|result| &mut result["KV"]).filter(|kv| kv["Value"].is_null()) {
            let stored = keys.as_array().into_iter().flatten().find(|entry| entry["Key"] == result["Key"]);
            let before = result["Key"].as_str().and_then(|key| self.indexes.get(key)).map(|known| known.0);
            if !is_single || stored.is_none_or(|entry| entry["ModifyIndex"].as_u64() == before) {
                (result["ModifyIndex"], result["CreateIndex"]) = (Json::Null, Json::Null);
            }
        }
    }

    /// Replaces a session's ID by its number, and a `ModifyIndex` by whether it is new.
    fn normalize(&self, json: &mut Json) {
        if let Some(number) = self.sessions.iter().position(|id| json == id) {
            *json = json!(format!("session {number}"));
        } else if let Some(index) = json.get("ModifyIndex").and_then(Json::as_u64) {
            let known = json.get("Key").and_then(|key| self.indexes.get(key.as_str()?));
            json["ModifyIndex"] =
                json!(if known.is_some_and(|known| known.0 == index) { "same" } else { "new" });
            json["CreateIndex"] =
                json!(json["CreateIndex"].as_u64().is_some_and(|created| (1..=index).contains(&created)));
        }
        json.as_array_mut().into_iter().flatten().for_each(|item| self.normalize(item));
        json.as_object_mut()
            .into_iter()
            .flat_map(|members| members.values_mut())
            .for_each(|m| self.normalize(m));
    }
}

pub(crate) fn random_calls() -> Res<()> {
    let (_consul, node) = start_both()?;
    let addresses = [CONSUL, &node.endpoint()];
    let mut differences = Vec::new();
    for (method, path, body) in FIXED {
        let call = Call { method, path: (*path).to_owned(), body: body.as_bytes().to_vec() };
        let (theirs, ours) = (send(addresses[0], &call)?, send(addresses[1], &call)?);
        differences.extend(
            (theirs != ours).then(|| format!("{method} {path} {body}:\nConsul {theirs}\nkvnode {ours}")),
        );
    }
    let mut seen = String::new();
    for round in 0..ROUNDS {
        let (sessions, indexes) = (Vec::new, BTreeMap::new);
        let [mut consul, mut kvnode] = addresses.map(|address| Server {
            address,
            prefix: format!("round-{round}/"),
            random: Random::new(round),
            sessions: sessions(),
            indexes: indexes(),
        });
        for step in 0..CALLS_PER_ROUND {
            let ((_, theirs), (call, ours)) = (consul.step()?, kvnode.step()?);
            if theirs != ours {
                differences
                    .push(format!("round {round}, step {step}, {call}:\nConsul {theirs}\nkvnode {ours}"));
                break;
            }
            seen.push_str(&ours["body"].to_string());
        }
    }
    ensure(differences.is_empty(), || differences.join("\n"))?;
    let cases =
        ["failed to lock key", "failed session check", "invalid session", r#""LockIndex":2"#, r#""same""#];
    cases.iter().try_for_each(|case| ensure(seen.contains(case), || format!("no response had {case}")))
}
