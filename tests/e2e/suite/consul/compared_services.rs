//! The same random registrations in Consul and in kvnode, with a comparison of the agent and the catalog after each.

use super::calls::{Call, Random, send};
use super::compared::{CONSUL, start_both};
use harness::Res;
use harness::poll::ensure;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;

const ROUNDS: u64 = 20;
const CALLS_PER_ROUND: usize = 30;
/// IDs and names.
const SERVICES: [(&str, &str); 3] = [("web", "web"), ("web:2", "web"), ("db/pg1", "db")];
/// IDs, and the IDs of their services.
const CHECKS: [(&str, &str); 5] = [
    ("disk", ""),
    ("extra", "web"),
    ("service:web", "web"),
    ("service:web:2", "web:2"),
    ("service:db/pg1:1", "db/pg1"),
];
/// They have no agent.
const NODES: [&str; 2] = ["east", "west"];
const STATES: [&str; 5] = ["", "passing", "passing", "warning", "critical"];

/// These show the whole state.
const STATE_READS: [&str; 5] =
    ["agent/services", "agent/checks", "health/service/web", "health/service/db", "health/state/any"];
const OTHER_READS: &[&str] = &[
    "agent/service/web",
    "agent/service/db/pg1",
    "catalog/services",
    "catalog/services?node-meta=rack:1",
    "catalog/service/web",
    "catalog/service/db?tag=a",
    "catalog/nodes",
    "catalog/nodes?node-meta=rack:1",
    "catalog/node/agent",
    "catalog/node/east",
    "catalog/node-services/west",
    "health/service/web?passing",
    "health/service/db?passing&tag=b",
    "health/service/web?node-meta=rack:2",
    "health/checks/web",
    "health/node/agent",
    "health/node/east",
    "health/state/warning",
    "health/state/critical",
];

/// Writes that both refuse.
const INVALID: &[(&str, &str)] = &[
    ("agent/service/register", "{"),
    ("agent/service/register", "{}"),
    ("agent/service/register", r#"{"Name":"web","Colour":"red"}"#),
    ("agent/service/register", r#"{"Name":"web","Port":"80"}"#),
    ("agent/service/register", r#"{"Name":"web","Address":"0.0.0.0"}"#),
    ("agent/service/register", r#"{"Name":"web","Meta":{"a b":"c"}}"#),
    ("agent/service/register", r#"{"Name":"web","Weights":{"Passing":0,"Warning":1}}"#),
    ("agent/service/register", r#"{"Name":"web","Check":{"TTL":"1h","Status":"fine"}}"#),
    ("agent/service/maintenance/web", ""),
    ("agent/maintenance?enable=perhaps", ""),
    ("agent/check/register", r#"{"TTL":"1h"}"#),
    ("agent/check/register", r#"{"Name":"disk"}"#),
    ("agent/check/register", r#"{"Name":"disk","TTL":"soon"}"#),
    ("agent/check/register", r#"{"Name":"disk","TCP":"127.0.0.1:8500"}"#),
    ("catalog/register", "{"),
];

fn put(path: &str, body: &Json) -> Call {
    Call {
        method: "PUT",
        path: path.to_owned(),
        body: if body.is_null() { Vec::new() } else { body.to_string().into() },
    }
}

fn service(random: &mut Random, name_member: &str) -> Json {
    let (id, name) = random.pick(&SERVICES);
    json!({
        "ID": if id == name { "" } else { id }, name_member: name,
        "Tags": random.pick(&[&[][..], &["a"], &["b", "a"]]), "port": random.pick(&[0, 80]),
        "Address": random.pick(&["", "10.2.1.7", "fd00::7", "host.example"]),
        "Meta": random.pick(&[&Json::Null, &json!({ "zone": "ü" })]),
        "Weights": random.pick(&[&Json::Null, &json!({ "Passing": 3, "Warning": 0 })]),
    })
}

fn ttl_check(random: &mut Random) -> Json {
    json!({ "TTL": "1h", "Status": random.pick(&STATES), "Notes": random.pick(&["", "notes"]) })
}

fn agent_call(random: &mut Random) -> Call {
    let ((id, _), (check_id, owner)) = (random.pick(&SERVICES), random.pick(&CHECKS));
    let (text, enable) = (random.pick(&["", "one", "two"]), random.pick(&[true, false]));
    let mut body = Json::Null;
    let path = match random.below(15) {
        0..=3 => {
            body = service(random, "Name");
            match random.below(3) {
                0 => body["Check"] = json!({}),
                1 if body["Name"] == "db" => body["Checks"] = json!([ttl_check(random), ttl_check(random)]),
                _ => body["Check"] = ttl_check(random),
            }
            // In Consul, this also ends maintenance mode, so `db` never enters that.
            let replaces = body["Name"] == "db" && random.below(2) == 0;
            format!("service/register{}", if replaces { "?replace-existing-checks=true" } else { "" })
        }
        4 => format!("service/deregister/{id}"),
        5 | 6 => {
            body = ttl_check(random);
            (body["Name"], body["ServiceID"]) = (json!(check_id), json!(owner));
            "check/register".to_owned()
        }
        7 => format!("check/deregister/{check_id}"),
        8..=10 => format!("check/{}/{check_id}?note={text}", random.pick(&["pass", "warn", "fail"])),
        11 => {
            body = json!({ "Status": random.pick(&STATES), "Output": text });
            format!("check/update/{check_id}")
        }
        // Each has one reason, because Consul keeps the first and kvnode the last.
        12 => format!("service/maintenance/web?enable={enable}"),
        13 => format!("service/maintenance/web:2?enable={enable}&reason=repairs"),
        _ => format!("maintenance?enable={enable}"),
    };
    put(&format!("agent/{path}"), &body)
}

fn catalog_call(random: &mut Random) -> Call {
    let (node, (check_id, owner)) = (random.pick(&NODES), random.pick(&CHECKS));
    if random.below(4) == 0 {
        let body = json!({ "Node": node, "ServiceID": random.pick(&["", owner]), "CheckID": random.pick(&["", check_id]) });
        return put("catalog/deregister", &body);
    }
    let check = json!({
        "CheckID": check_id, "Name": "name", "ServiceID": owner, "Status": random.pick(&STATES),
        "Output": random.pick(&["", "output"]), "Type": random.pick(&["", "tcp"]),
    });
    let body = json!({
        "Node": node, "Address": random.pick(&["10.2.1.8", "node.example"]), "SkipNodeUpdate": random.below(4) == 0,
        "NodeMeta": { "rack": random.pick(&["1", "2"]) },
        "Service": (random.below(4) > 0).then(|| service(random, "Service")),
        "Check": (random.below(2) > 0).then_some(check),
    });
    put("catalog/register", &body)
}

/// The calls that remove all that a round can have registered.
fn reset() -> impl Iterator<Item = Call> {
    let paths = SERVICES.iter().map(|(id, _)| format!("agent/service/deregister/{id}"));
    let paths = paths.chain(["disk", "_node_maintenance"].map(|id| format!("agent/check/deregister/{id}")));
    paths
        .map(|path| put(&path, &Json::Null))
        .chain(NODES.map(|node| put("catalog/deregister", &json!({ "Node": node }))))
}

/// Adds a line for each value. It leaves out indexes, the order of lists, what is empty, and what describes Consul's own server.
fn flatten(path: &str, json: &Json, lines: &mut BTreeSet<String>) {
    match json {
        Json::Null => {}
        Json::Array(items) => {
            // Only the proxies of the service mesh wait for a change of the content hash.
            for item in
                items.iter().filter(|item| item["CheckID"] != "serfHealth" && *item != "x-consul-contenthash")
            {
                let ids = ["/Node", "/Node/Node", "/Service/ID", "/ServiceID", "/CheckID"]
                    .map(|at| item.pointer(at));
                let ids = ids.into_iter().chain([item.get("Service").and(item.get("ID"))]);
                let ids: Vec<&str> = ids.filter_map(|id| id?.as_str()).collect();
                flatten(&format!("{path}[{}]", ids.join(" ")), item, lines);
            }
        }
        Json::Object(members) => {
            for (name, value) in members {
                match name.as_str() {
                    "consul" | "CreateIndex" | "ModifyIndex" | "ContentHash" => {}
                    "ID" | "Address" | "TaggedAddresses" | "Meta" | "NodeMeta" if json["Node"] == "agent" => {
                    }
                    // Consul's checks keep the tags that their service had when they were written.
                    "ServiceTags" if members.contains_key("CheckID") => {}
                    _ => flatten(&format!("{path}.{name}"), value, lines),
                }
            }
        }
        Json::Bool(_) | Json::Number(_) | Json::String(_) => {
            lines.insert(format!("{path} = {json}"));
        }
    }
}

/// Sends a call to both, and adds what they agree on to `seen`.
fn compare(node: &str, call: &Call, seen: &mut BTreeSet<String>) -> Res<()> {
    let (mut theirs, mut ours) = (BTreeSet::new(), BTreeSet::new());
    flatten("", &send(CONSUL, call)?, &mut theirs);
    flatten("", &send(node, call)?, &mut ours);
    ensure(theirs == ours, || {
        format!("{}\n  Consul {:?}\n  kvnode {:?}", call.path, &theirs - &ours, &ours - &theirs)
    })?;
    seen.extend(ours);
    Ok(())
}

fn describe(call: &Call) -> String {
    format!("{} {}", call.path, String::from_utf8_lossy(&call.body))
}

fn run_round(node: &str, round: u64, seen: &mut BTreeSet<String>) -> Res<()> {
    reset().try_for_each(|call| compare(node, &call, seen))?;
    let mut random = Random(round);
    for step in 0..CALLS_PER_ROUND {
        let call = if random.below(3) == 0 { catalog_call(&mut random) } else { agent_call(&mut random) };
        let context = format!("round {round}, step {step}, {}", describe(&call));
        let paths = STATE_READS.into_iter().chain([random.pick(OTHER_READS), random.pick(OTHER_READS)]);
        let reads = paths.map(|path| Call { method: "GET", path: path.to_owned(), body: Vec::new() });
        [call]
            .into_iter()
            .chain(reads)
            .try_for_each(|call| compare(node, &call, seen))
            .map_err(|e| format!("{context}: {e}"))?;
    }
    Ok(())
}

pub(crate) fn random_calls() -> Res<()> {
    let (_consul, node) = start_both()?;
    let (node, mut seen, mut differences) = (&node.endpoint(), BTreeSet::new(), Vec::new());
    // kvnode lists an agent's node only while something is registered on it.
    compare(node, &put("agent/service/register", &json!({ "Name": "lasting" })), &mut seen)?;
    for (path, body) in INVALID {
        let call = Call { body: body.as_bytes().to_vec(), ..put(path, &Json::Null) };
        differences.extend(compare(node, &call, &mut seen).err().map(|e| format!("{body}: {e}")));
    }
    differences.extend((0..ROUNDS).filter_map(|round| run_round(node, round, &mut seen).err()));
    ensure(differences.is_empty(), || differences.join("\n"))?;
    let cases = [
        "_service_maintenance",
        "_node_maintenance",
        "service:db/pg1:2",
        "\"warning\"",
        "Output = \"two\"",
        "\"output\"",
        "\"404\"",
        "\"500\"",
    ];
    cases.iter().try_for_each(|case| {
        ensure(seen.iter().any(|line| line.contains(case)), || format!("no response had {case}"))
    })
}
