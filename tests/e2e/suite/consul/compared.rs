//! The same instances in Consul and in kvnode, and the same requests to both.

use crate::dns::{PORT, TIMEOUT, dig};
use harness::daemon::{Daemon, output};
use harness::network::HOST;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, cli};
use serde_json::{Value as Json, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

pub(super) const CONSUL: &str = "127.0.0.1:8500";
/// By default, the new output of a check takes minutes to reach the catalog.
pub(super) const CONFIG: &str = "disable_update_check = true disable_anonymous_signature = true connect { enabled = false } \
    check_update_interval = \"0s\"";

const PATHS: &[&str] = &[
    "catalog/datacenters",
    "catalog/datacenters?dc=other",
    "catalog/services",
    "catalog/services?cached&consistent",
    "catalog/services?index=1000000&wait=1000ns",
    "catalog/services?stale",
    "catalog/services?consistent&dc=dc1",
    "catalog/services?node-meta=a:b",
    "catalog/services?stale&consistent",
    "catalog/services?dc=other",
    "catalog/services?index=x",
    "catalog/services?wait=5",
    "catalog/service/web",
    "catalog/service/web?tag=v1",
    "catalog/service/db",
    "catalog/service/none",
    "catalog/service/",
    "catalog/nodes",
    "catalog/node/10.2.1.7",
    "catalog/node/none",
    "catalog/node-services/10.2.1.7",
    "catalog/node-services/none",
    "health/service/web",
    "health/service/WEB?passing",
    "health/service/web?passing=x",
    "health/service/web?tag=blue&passing=1&stale=&near=_agent",
    "health/service/web?tag=v1&tag=Blue",
    "health/service/web?tag=rule%3DHost(%60a%60)+b",
    "health/service/web?tag=none",
    "health/service/web?tag=",
    "health/service/web?filter=Service.EnableTagOverride==False",
    "health/service/web?filter=Service.Connect.Native!=0",
    "health/service/web?filter=Service.ID+matches+%60%5CQ.7:%5CE%60",
    "kv?recurse",
    "health/service/none",
    "health/checks/web",
    "health/node/10.2.1.7",
    "health/state/any",
    "health/state/passing",
    "health/state/critical",
    "health/state/",
];

const QUERIES: &[&str] = &[
    "web.service.consul A",
    "web.service.consul AAAA",
    "web.service.dc1.consul A",
    "BLUE.web.service.consul A",
    "a.b.web.service.consul A",
    "green.web.service.consul A",
    "db.service.consul A",
    "none.service.consul A",
    "_http._tcp.web.service.consul SRV",
];

#[derive(Debug)]
struct Response {
    status: String,
    /// In lowercase.
    headers: Vec<String>,
    body: String,
}

impl Response {
    fn index(&self) -> Res<u64> {
        let index = self.headers.iter().find_map(|line| line.strip_prefix("x-consul-index: ")?.parse().ok());
        index.ok_or_else(|| format!("there is no index in {self:?}"))
    }

    /// What both servers must agree on. The texts of errors differ.
    fn comparable(&self) -> Res<Json> {
        if self.status != "200" {
            return Ok(json!(self.status));
        }
        let header = |line: &String| match line.split_once(": ")? {
            (name @ ("x-consul-index" | "x-consul-lastcontact"), _) => Some(name.to_owned()),
            (name, _) => (name.starts_with("x-consul-") || name == "content-type").then(|| line.clone()),
        };
        let body: Json = serde_json::from_str(&self.body).map_err(|e| format!("{e} in {self:?}"))?;
        Ok(normalize(
            json!({ "headers": self.headers.iter().filter_map(header).collect::<Vec<_>>(), "body": [body] }),
        ))
    }
}

fn curl(server: &str, path: &str, args: &[&str]) -> Res<Response> {
    let url = format!("http://{server}/v1/{path}");
    let text =
        output(Command::new("curl").args(["-sSi", "--noproxy", "*", "--max-time", "90", &url]).args(args))?;
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head.split(' ').nth(1).unwrap_or_default().to_owned();
    Ok(Response { status, headers: head.lines().map(str::to_lowercase).collect(), body: body.to_owned() })
}

/// Removes Consul's own node and service, the values of indexes, the order of lists, and the differences
/// between empty objects.
fn normalize(json: Json) -> Json {
    match json {
        Json::Array(items) => {
            let mut items: Vec<Json> =
                items.into_iter().filter(|item| item["Node"] != "agent").map(normalize).collect();
            items.sort_by_key(Json::to_string);
            Json::Array(items)
        }
        Json::Object(members) => {
            let member = |(name, value): (String, Json)| match name.as_str() {
                "consul" => None,
                "CreateIndex" | "ModifyIndex" => Some((name, json!(value.is_u64()))),
                _ => Some((name, normalize(value))),
            };
            let members: serde_json::Map<String, Json> = members.into_iter().filter_map(member).collect();
            if members.values().all(Json::is_null) { Json::Null } else { Json::Object(members) }
        }
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => json,
    }
}

fn edit(node: &str, args: &[&str]) -> Res<()> {
    let out = cli::run(&[args, &["--endpoint", node, "--collection", "services"]].concat())?;
    ensure(out.code == Some(0), || out.stderr)
}

fn put(path: &str, body: &Json) -> Res<()> {
    let response = curl(CONSUL, path, &["-X", "PUT", "-d", &body.to_string()])?;
    ensure(response.status == "200", || format!("{path} got {response:?}"))
}

/// Registers an instance in both.
fn register(node: &str, name: &str, address: &str, tags: &[&str], meta: &Json) -> Res<()> {
    let address: SocketAddr = address.parse().map_err(|_| "not an address")?;
    let (id, ip, url) = (format!("{name}/{address}"), address.ip(), format!("tcp://{address}"));
    edit(node, &["put", &id, "--json", &json!({ "check": url, "tags": tags, "meta": meta }).to_string()])?;
    let service = json!({ "ID": id, "Service": name, "Address": ip, "Port": address.port(), "Tags": tags, "Meta": meta });
    let check = json!({
        "CheckID": format!("service:{id}"), "Name": format!("Service '{name}' check"), "Status": "passing",
        "ServiceID": id, "Notes": url, "Type": "tcp",
    });
    let listed: Json =
        serde_json::from_str(&curl(node, &format!("catalog/node/{ip}"), &["-g"])?.body).unwrap_or_default();
    let uuid = &listed["Node"]["ID"];
    put(
        "catalog/register",
        &json!({ "ID": uuid, "Node": ip, "Address": ip, "Service": service, "Check": check }),
    )
}

fn compare(node: &str) -> Res<()> {
    let requests = PATHS.iter().map(|path| (*path, "GET")).chain([("catalog/services", "POST")]);
    for (path, method) in requests {
        let [theirs, ours] = [CONSUL, node].map(|server| curl(server, path, &["-X", method])?.comparable());
        let (theirs, ours) = (theirs?, ours?);
        ensure(theirs == ours, || format!("{method} {path}:\nConsul {theirs}\nkvnode {ours}"))?;
    }
    for query in QUERIES {
        let (theirs, ours) =
            (dig((Ipv4Addr::LOCALHOST, 8600).into(), query)?, dig((HOST, PORT).into(), query)?);
        ensure(theirs == ours, || format!("{query}: Consul {theirs:?}, kvnode {ours:?}"))?;
    }
    Ok(())
}

/// The values in these responses describe each server, so only their types are compared.
fn compare_status(node: &str) -> Res<()> {
    let fields = ["Datacenter", "NodeName", "NodeID", "Server", "Version"]
        .map(|name| ("agent/self", format!("/Config/{name}")));
    let others = [
        ("agent/self", "/Member/Addr"),
        ("agent/self", "/Member/Port"),
        ("agent/self", "/Stats/consul/leader_addr"),
        ("status/leader", ""),
        ("status/peers", "/0"),
    ];
    for (path, pointer) in fields.into_iter().chain(others.map(|(path, pointer)| (path, pointer.to_owned())))
    {
        let [theirs, ours] = [CONSUL, node].map(|server| {
            let body: Json = serde_json::from_str(&curl(server, path, &[]).ok()?.body).ok()?;
            body.pointer(&pointer).filter(|value| *value != "").map(core::mem::discriminant)
        });
        ensure(theirs.is_some() && theirs == ours, || {
            format!("{path} {pointer}: Consul {theirs:?}, kvnode {ours:?}")
        })?;
    }
    Ok(())
}

/// A query of `web` waits through a change of another service, and ends with a change of its own.
fn compare_blocking(node: &str) -> Res<()> {
    let watch = |server, index: u64, wait| {
        curl(server, &format!("health/service/web?index={index}&wait={wait}"), &[])
    };
    let servers = [(CONSUL, watch(CONSUL, 0, "60s")?.index()?), (node, watch(node, 0, "60s")?.index()?)];
    register(node, "db", "10.2.1.7:5433", &[], &json!({}))?;
    for (server, index) in servers {
        let began = Instant::now();
        let same = watch(server, index, "500ms")?.index()?;
        ensure(same == index && began.elapsed() >= Duration::from_millis(500), || {
            format!("{server} did not wait")
        })?;
    }
    std::thread::scope(|scope| {
        let waiting =
            servers.map(|(server, index)| (index, scope.spawn(move || watch(server, index, "60s"))));
        edit(node, &["del", "web/10.2.1.8:80"])?;
        put("catalog/deregister", &json!({ "Node": "10.2.1.8" }))?;
        waiting.into_iter().try_for_each(|(index, thread)| {
            let response = thread.join().map_err(|_| "a query panicked")??;
            ensure(response.index()? > index && !response.body.contains("10.2.1.8"), || {
                format!("after {index}: {response:?}")
            })
        })
    })
}

pub(super) fn start_both() -> Res<(Daemon, Node)> {
    let args = ["agent", "-dev", "-bind", "127.0.0.1", "-node", "agent", "-hcl", CONFIG];
    let consul = Daemon::start("consul", Command::new("consul").args(args))?;
    let dns = format!("{HOST}:{PORT}");
    let node = Ring::single(HOST).flags(&["--dns-listen", &dns, "--dns-zone", "consul"]).start_node()?;
    until("Consul has registered itself", TIMEOUT, || {
        ensure(curl(CONSUL, "health/service/consul", &[])?.body.contains("serfHealth"), || consul.log())
    })?;
    Ok((consul, node))
}

pub(crate) fn routes() -> Res<()> {
    let (_consul, node) = start_both()?;
    let node = &node.endpoint();
    compare(node)?;
    register(
        node,
        "web",
        "10.2.1.7:80",
        &["v1", "Blue", "a.b", "rule=Host(`a`) b"],
        &json!({ "zone": "ü\"" }),
    )?;
    register(node, "web", "10.2.1.8:80", &["v1"], &json!({}))?;
    register(node, "web", "[fd00::7]:80", &[], &json!({}))?;
    register(node, "db", "10.2.1.7:5432", &[], &json!({}))?;
    compare(node)?;
    compare_status(node)?;
    compare_blocking(node)?;
    compare(node)
}
