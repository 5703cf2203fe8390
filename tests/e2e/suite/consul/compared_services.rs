//! The same random registrations in Consul and in kvnode, with a comparison of the agent and the catalog
//! after each.
//!
//! They come from two hosts that run the agents of both, and from a client that calls the servers directly.

use super::calls::{Call, Random, send};
use super::compared::{CONFIG, CONSUL, start_both};
use crate::dns::TIMEOUT;
use harness::Res;
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::process::bare_command;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::process::Command;

const ROUNDS: u64 = 24;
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
/// They have one.
const HOSTS: [(&str, &str); 2] = [("north", "127.0.0.2"), ("south", "127.0.0.3")];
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
    "health/node/north",
    "catalog/node/south",
    "agent/health/service/id/web",
    "agent/health/service/id/db/pg1?format=text",
    "agent/health/service/name/web",
    "agent/health/service/name/db?format=text",
    "agent/services?filter=a+in+Tags+and+Port!=0",
    "agent/checks?filter=Status!=passing",
    "catalog/nodes?filter=Meta.rack==1",
    "catalog/node/north?filter=Service==web",
    "catalog/service/web?filter=zone+not+in+ServiceMeta+or+ServiceWeights.Passing==%223%22",
    "health/service/web?filter=Checks.Status!=passing",
    "health/service/db?filter=Checks.Status==warning+or+Service.Tags+is+empty",
    "health/service/web?filter=Node.Meta.rack!=2+and+Service.Kind==%22%22",
    "health/state/any?filter=CheckID+matches+%22%5Eservice%22",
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

fn get(path: &str) -> Call {
    Call { method: "GET", path: path.to_owned(), body: Vec::new() }
}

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

/// Adds a line for each value. It leaves out indexes, the order of lists, what is empty, and what describes
/// Consul's own server.
fn flatten(path: &str, json: &Json, lines: &mut BTreeSet<String>) {
    match json {
        Json::Null => {}
        Json::Array(items) => {
            // Only the proxies of the service mesh wait for a change of the content hash.
            let is_server_health = |item: &Json| item["CheckID"] == "serfHealth" && item["Node"] == "agent";
            for item in items.iter().filter(|item| !is_server_health(item) && *item != "x-consul-contenthash")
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
                    "consul" | "CreateIndex" | "ModifyIndex" | "ContentHash" | "consul-network-segment" => {}
                    // Only later versions of Consul have it in an agent's services.
                    "Datacenter" if json["Service"].is_string() => {}
                    // Consul chooses the IDs of hosts and sessions at random.
                    "ID" if value.as_str().is_some_and(|id| id.len() == 36) => {}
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

/// The addresses at which one client calls Consul and kvnode.
type Pair = [String; 2];

/// Sends a call to both, and adds what they agree on to `seen`.
fn compare([consul, kvnode]: &Pair, call: &Call, seen: &mut BTreeSet<String>) -> Res<()> {
    let (mut theirs, mut ours) = (BTreeSet::new(), BTreeSet::new());
    flatten("", &send(consul, call)?, &mut theirs);
    flatten("", &send(kvnode, call)?, &mut ours);
    if call.path.starts_with("agent/health/") {
        // On this route, Consul leaves these members of a check blank.
        for lines in [&mut theirs, &mut ours] {
            lines.retain(|line| !line.contains("].Type = ") && !line.contains("].Definition."));
        }
    }
    ensure(theirs == ours, || {
        format!("{}\n  Consul {:?}\n  kvnode {:?}", call.path, &theirs - &ours, &ours - &theirs)
    })?;
    seen.extend(ours);
    Ok(())
}

fn describe(call: &Call) -> String {
    format!("{} {}", call.path, String::from_utf8_lossy(&call.body))
}

fn run_round(clients: &[Pair], round: u64, seen: &mut BTreeSet<String>) -> Res<()> {
    let mut random = Random::new(round);
    for step in 0..CALLS_PER_ROUND {
        let client = &clients[random.below(clients.len())];
        let call = if random.below(3) == 0 { catalog_call(&mut random) } else { agent_call(&mut random) };
        let context = format!("round {round}, step {step} at {client:?}, {}", describe(&call));
        let paths = STATE_READS.into_iter().chain([random.pick(OTHER_READS), random.pick(OTHER_READS)]);
        let reads = paths.map(get);
        [call]
            .into_iter()
            .chain(reads)
            .try_for_each(|call| compare(client, &call, seen))
            .map_err(|e| format!("{context}: {e}"))?;
    }
    Ok(())
}

/// Starts both agents of a host.
fn start_host((name, ip): (&str, &str), node: &str) -> Res<(Pair, [Daemon; 2])> {
    let pair = [8500, 8501].map(|port| format!("{ip}:{port}"));
    let flags =
        format!("agent -node {name} -bind {ip} -client {ip} -data-dir /run/{name} -join 127.0.0.1 -hcl");
    let consul =
        Daemon::start(&format!("consul-{name}"), Command::new("consul").args(flags.split(' ')).arg(CONFIG))?;
    let flags = ["agent", "--name", name, "--advertise", ip, "--http-listen", &pair[1], "--endpoint", node];
    let agents = [consul, Daemon::start(name, bare_command()?.args(flags))?];
    for (address, agent) in pair.iter().zip(&agents) {
        until("the host is in the catalog", TIMEOUT, || {
            let listed =
                send(address, &get(&format!("catalog/node/{name}"))).map_err(|e| agent.explain(&e))?;
            ensure(listed["body"]["Node"]["TaggedAddresses"]["lan"] == ip, || agent.log())
        })?;
    }
    Ok((pair, agents))
}

/// A check of the first host fails, and the second host dies. Both end the same sessions, and show the same
/// health.
fn compare_failures(hosts: &[Pair], second: [Daemon; 2], seen: &mut BTreeSet<String>) -> Res<()> {
    let web = json!({ "Name": "web", "Check": { "TTL": "1h", "Status": "passing" } });
    let sessions = [
        json!({ "Name": "default" }),
        json!({ "Name": "untied", "NodeChecks": [] }),
        json!({ "Name": "tied", "ServiceChecks": [{ "ID": "service:web" }] }),
        json!({ "Name": "refused", "NodeChecks": ["unknown"] }),
        json!({ "Name": "refused", "Node": "unknown" }),
    ];
    for host in hosts {
        compare(host, &put("agent/service/register", &web), seen)?;
        sessions.iter().try_for_each(|session| compare(host, &put("session/create", session), seen))?;
    }
    compare(&hosts[0], &get("session/list"), seen)?;
    compare(&hosts[0], &put("agent/check/fail/service:web", &Json::Null), seen)?;
    drop(second);
    until("both have noticed", TIMEOUT, || {
        let mut lines = BTreeSet::new();
        compare(&hosts[0], &get("health/service/web"), &mut lines)?;
        ensure(lines.iter().any(|line| line.contains("not live")), || format!("{lines:?}"))?;
        compare(&hosts[0], &get("session/list"), seen)
    })
}

pub(crate) fn random_calls() -> Res<()> {
    let (_consul, node) = start_both()?;
    let (north, _north_agents) = start_host(HOSTS[0], &node.endpoint())?;
    let (south, south_agents) = start_host(HOSTS[1], &node.endpoint())?;
    let clients = [north, south, [CONSUL.to_owned(), node.endpoint()]];
    let (hosts, direct) = clients.split_at(HOSTS.len());
    let (node, mut seen, mut differences) = (&direct[0], BTreeSet::new(), Vec::new());
    // kvnode lists a node without an agent only while something is registered on it.
    compare(node, &put("agent/service/register", &json!({ "Name": "lasting" })), &mut seen)?;
    for (path, body) in INVALID {
        let call = Call { body: body.as_bytes().to_vec(), ..put(path, &Json::Null) };
        differences.extend(compare(node, &call, &mut seen).err().map(|e| format!("{body}: {e}")));
    }
    for round in 0..ROUNDS {
        let clients = if round % 2 == 0 { hosts } else { direct };
        differences.extend(run_round(clients, round, &mut seen).err());
        for client in clients {
            reset().try_for_each(|call| compare(client, &call, &mut seen))?;
        }
    }
    differences.extend(compare_failures(hosts, south_agents, &mut seen).err());
    ensure(differences.is_empty(), || differences.join("\n"))?;
    let cases = [
        "_service_maintenance",
        "_node_maintenance",
        "service:db/pg1:2",
        "\"warning\"",
        "Output = \"two\"",
        "\"output\"",
        "\"404\"",
        "\"429\"",
        "AggregatedStatus",
        "\"tied\"",
        "\"500\"",
    ];
    cases.iter().try_for_each(|case| {
        ensure(seen.iter().any(|line| line.contains(case)), || format!("no response had {case}"))
    })
}
