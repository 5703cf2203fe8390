//! The methods of each page (a JSON-RPC endpoint, such as `/api/tx.yaws`) and their parameters.
//!
//! Invariants:
//! 1. An unknown method, or one with the wrong number of parameters, is [`Call::Unknown`]. A method with
//!    invalid parameters is a [`CallError`].
//!
//! The function of each page returns `None` for an unknown method. The choice between `CallError::invalid`
//! and `CallError::wrong_shape` follows the way in which Scalaris fails for that parameter.

use crate::api::executor::DELETE_TIMEOUT_MS;
use crate::api::log::Log;
use crate::api::operation::{Edit, Operation, Request};
use crate::call_error::CallError;
use crate::json::Json;
use crate::token::log_of_token;
use crate::value::{is_typed, kind, value_of_json, value_of_typed};
use auth::Permission;
use store::Value;

/// The default timeout of `get_ring_size`.
const RING_SIZE_TIMEOUT_MS: u64 = 2000;

/// A JSON-RPC endpoint: a URL path with its own set of methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// `/jsonrpc.yaws`.
    Legacy,
    /// `/api/tx.yaws`.
    Tx,
    /// `/api/rdht.yaws`.
    Rdht,
    /// `/api/dht_raw.yaws`.
    DhtRaw,
    /// `/api/rbr.yaws`.
    Rbr,
    /// `/api/rt.yaws`.
    Rt,
    /// `/api/vm.yaws`.
    Vm,
    /// `/api/monitor.yaws`.
    Monitor,
    /// `/api/autoscale.yaws`.
    Autoscale,
}

impl Page {
    /// Every page with its path.
    pub const ALL: [(&'static str, Page); 9] = [
        ("/jsonrpc.yaws", Page::Legacy),
        ("/api/tx.yaws", Page::Tx),
        ("/api/rdht.yaws", Page::Rdht),
        ("/api/dht_raw.yaws", Page::DhtRaw),
        ("/api/rbr.yaws", Page::Rbr),
        ("/api/rt.yaws", Page::Rt),
        ("/api/vm.yaws", Page::Vm),
        ("/api/monitor.yaws", Page::Monitor),
        ("/api/autoscale.yaws", Page::Autoscale),
    ];

    /// The page at this path.
    pub fn at(path: &str) -> Option<Page> {
        Page::ALL.iter().find(|(p, _)| *p == path).map(|(_, page)| *page)
    }

    /// The page's URL path.
    pub fn path(self) -> &'static str {
        Page::ALL.iter().find(|(_, page)| *page == self).map_or("", |(path, _)| path)
    }
}

/// Selects virtual nodes of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeSelector {
    /// The node with this name.
    Name(String),
    /// This many nodes, whichever they are.
    Count(usize),
    /// The nodes with these names.
    Names(Vec<String>),
}

/// A call of the page `vm`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VmCall {
    /// The program's version.
    GetVersion,
    /// Information about the process.
    GetInfo,
    /// The number of nodes in the process.
    NumberOfNodes,
    /// The names of the nodes in the process.
    GetNodes,
    /// Starts this many nodes.
    AddNodes(usize),
    /// Stops nodes gracefully, after they have handed over their data. A request to kill them does the same.
    ShutdownNodes(NodeSelector),
    /// Lists at most this many other processes of the ring.
    GetOtherVms(usize),
    /// Stops the process gracefully, after it has handed over its data.
    ShutdownVm,
    /// Stops the process immediately.
    KillVm,
}

impl VmCall {
    /// What the caller must be permitted to do.
    pub(crate) fn permission(&self) -> Permission<'static> {
        match self {
            VmCall::GetVersion
            | VmCall::GetInfo
            | VmCall::NumberOfNodes
            | VmCall::GetNodes
            | VmCall::GetOtherVms(_) => Permission::Monitor,
            VmCall::AddNodes(_) => Permission::Administer("add nodes"),
            VmCall::ShutdownNodes(_) => Permission::Administer("stop nodes"),
            VmCall::ShutdownVm | VmCall::KillVm => Permission::Administer("stop the process"),
        }
    }
}

/// A call of the page `monitor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonitorCall {
    /// About this process.
    NodeInfo,
    /// About the ring.
    ServiceInfo,
    /// The latencies of this process's operations, even if the client has asked for those of the ring.
    Performance,
}

/// A call of the page `autoscale`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoscaleCall {
    /// Whether it is configured.
    CheckConfig,
    /// Asks how many processes are to be added, or acquires or releases the scaling lock.
    Scale,
}

/// What is measured by a benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BenchmarkCall {
    /// Increments.
    Increment,
    /// Reads.
    Read,
}

/// A call of any page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Does nothing.
    Nop,
    /// One auto-commit operation.
    Single(String, Operation),
    /// A step of a transaction.
    ReqList(Log, Vec<Request>),
    /// Several independent auto-commit operations.
    ReqListCommitEach(Vec<(String, Operation)>),
    /// Deletes a key.
    Delete {
        /// The key.
        key: String,
        /// The timeout.
        timeout_ms: u64,
    },
    /// Lists the contents of all replicas between two ring positions.
    RangeRead {
        /// The first position.
        from: u128,
        /// The last position.
        to: u128,
        /// Whether only this process is listed, which is a kvnode extension.
        is_local: bool,
    },
    /// The replication factor.
    GetReplicationFactor,
    /// A call of the page `vm`.
    Vm(VmCall),
    /// A call of the page `monitor`.
    Monitor(MonitorCall),
    /// A call of the page `autoscale`.
    Autoscale(AutoscaleCall),
    /// The number of nodes in the ring.
    GetRingSize {
        /// The timeout.
        timeout_ms: u64,
    },
    /// Waits until the ring has exactly `size` nodes.
    WaitForRingSize {
        /// The number of nodes to wait for.
        size: usize,
        /// The timeout.
        timeout_ms: u64,
    },
    /// A benchmark of the ring.
    Benchmark(BenchmarkCall),
    /// A method that the page does not have.
    Unknown,
}

/// Parses a method and its parameters into a call of `page`.
pub fn call(page: Page, method: &str, params: &[Json]) -> Result<Call, CallError> {
    if let ("nop", [_]) = (method, params) {
        return Ok(Call::Nop);
    }
    let found = match page {
        Page::Legacy => legacy(method, params)?,
        Page::Tx => tx(method, params)?,
        Page::Rdht => rdht(method, params)?,
        Page::DhtRaw => dht_raw(method, params)?,
        Page::Rbr => rbr(method, params)?,
        Page::Rt => rt(method, params),
        Page::Vm => vm(method, params)?.map(Call::Vm),
        Page::Monitor => monitor(method, params).map(Call::Monitor),
        Page::Autoscale => autoscale(method, params).map(Call::Autoscale),
    };
    Ok(found.unwrap_or(Call::Unknown))
}

/// The page `/jsonrpc.yaws` has methods of its own, and those of most other pages.
fn legacy(method: &str, params: &[Json]) -> Result<Option<Call>, CallError> {
    if let Some(rest) = method.strip_prefix("rbr_") {
        return rbr(rest, params);
    }
    let own = match (method, params) {
        ("get_ring_size", []) => Call::GetRingSize { timeout_ms: RING_SIZE_TIMEOUT_MS },
        ("get_ring_size", [timeout]) => Call::GetRingSize { timeout_ms: natural(timeout, "the timeout")? },
        ("wait_for_ring_size", [size, timeout]) => Call::WaitForRingSize {
            size: count(size, "the size")?,
            timeout_ms: natural(timeout, "the timeout")?,
        },
        ("run_benchmark_incr", []) => Call::Benchmark(BenchmarkCall::Increment),
        ("run_benchmark_read", []) => Call::Benchmark(BenchmarkCall::Read),
        _ => {
            let found = tx(method, params)?.or(rdht(method, params)?).or(dht_raw(method, params)?);
            return Ok(found.or(rt(method, params)).or(monitor(method, params).map(Call::Monitor)));
        }
    };
    Ok(Some(own))
}

fn tx(method: &str, params: &[Json]) -> Result<Option<Call>, CallError> {
    let single = |k, operation| Ok(Some(Call::Single(key(k)?, operation)));
    match (method, params) {
        ("read", [k]) => single(k, Operation::Read),
        ("write", [k, value]) => single(k, Operation::Edit(Edit::Write(value_of_typed(value)?))),
        ("add_del_on_list", [k, add, del]) => single(k, Operation::Edit(add_del(add, del)?)),
        ("add_on_nr", [k, by]) => single(k, Operation::Edit(add_on_nr(by)?)),
        ("test_and_set", [k, old, new]) => {
            let (old, new) = (value_of_typed(old)?, value_of_typed(new)?);
            single(k, Operation::Edit(Edit::TestAndSet { old, new }))
        }
        ("req_list", [list]) => Ok(Some(Call::ReqList(Log::default(), requests(list)?))),
        ("req_list", [log, list]) => {
            let Json::String(token) = log else {
                return Err(CallError::invalid(format!(
                    "the transaction log must be a string, not {}",
                    kind(log)
                )));
            };
            let log = log_of_token(token).map_err(|e| CallError::invalid(e.to_string()))?;
            Ok(Some(Call::ReqList(log, requests(list)?)))
        }
        ("req_list_commit_each", [list]) => {
            let each = requests(list)?.into_iter().map(|r| match r {
                Request::Operation(key, operation) => Ok((key, operation)),
                Request::Commit => {
                    Err(CallError::invalid("\"commit\" is not allowed in req_list_commit_each"))
                }
            });
            Ok(Some(Call::ReqListCommitEach(each.collect::<Result<_, _>>()?)))
        }
        _ => Ok(None),
    }
}

fn rdht(method: &str, params: &[Json]) -> Result<Option<Call>, CallError> {
    let (k, timeout_ms) = match (method, params) {
        ("delete", [k]) => (k, DELETE_TIMEOUT_MS),
        ("delete", [k, timeout]) => (k, natural(timeout, "the timeout")?),
        _ => return Ok(None),
    };
    Ok(Some(Call::Delete { key: key(k)?, timeout_ms }))
}

fn dht_raw(method: &str, params: &[Json]) -> Result<Option<Call>, CallError> {
    let ("range_read" | "range_read_here", [from, to]) = (method, params) else { return Ok(None) };
    Ok(Some(Call::RangeRead {
        from: position(from)?,
        to: position(to)?,
        is_local: method == "range_read_here",
    }))
}

fn rbr(method: &str, params: &[Json]) -> Result<Option<Call>, CallError> {
    match (method, params) {
        ("read", [k]) => Ok(Some(Call::Single(key(k)?, Operation::Read))),
        ("write", [k, value]) => {
            Ok(Some(Call::Single(key(k)?, Operation::Edit(Edit::Write(value_of_json(value)?)))))
        }
        _ => Ok(None),
    }
}

fn rt(method: &str, params: &[Json]) -> Option<Call> {
    matches!((method, params), ("get_replication_factor", [])).then_some(Call::GetReplicationFactor)
}

fn vm(method: &str, params: &[Json]) -> Result<Option<VmCall>, CallError> {
    Ok(Some(match (method, params) {
        ("get_version", []) => VmCall::GetVersion,
        ("get_info", []) => VmCall::GetInfo,
        ("number_of_nodes", []) => VmCall::NumberOfNodes,
        ("get_nodes", []) => VmCall::GetNodes,
        ("add_nodes", [n]) => VmCall::AddNodes(count(n, "the number of nodes")?),
        ("shutdown_node" | "kill_node", [name]) => {
            VmCall::ShutdownNodes(NodeSelector::Name(node_name(name)?))
        }
        ("shutdown_nodes" | "kill_nodes", [n]) => {
            VmCall::ShutdownNodes(NodeSelector::Count(count(n, "the number of nodes")?))
        }
        ("shutdown_nodes_by_name" | "kill_nodes_by_name", [names]) => {
            VmCall::ShutdownNodes(NodeSelector::Names(node_names(names)?))
        }
        ("get_other_vms", [max]) => match count(max, "the number of processes")? {
            0 => return Err(CallError::wrong_shape("the number of processes must be at least 1")),
            max => VmCall::GetOtherVms(max),
        },
        ("shutdown_vm", []) => VmCall::ShutdownVm,
        ("kill_vm", []) => VmCall::KillVm,
        _ => return Ok(None),
    }))
}

pub(crate) fn monitor(method: &str, params: &[Json]) -> Option<MonitorCall> {
    match (method, params) {
        ("get_node_info", []) => Some(MonitorCall::NodeInfo),
        ("get_service_info", []) => Some(MonitorCall::ServiceInfo),
        ("get_node_performance" | "get_service_performance", []) => Some(MonitorCall::Performance),
        _ => None,
    }
}

fn autoscale(method: &str, params: &[Json]) -> Option<AutoscaleCall> {
    match (method, params) {
        ("check_config", []) => Some(AutoscaleCall::CheckConfig),
        ("pull_scale_req" | "lock_scale_req" | "unlock_scale_req", []) => Some(AutoscaleCall::Scale),
        _ => None,
    }
}

fn key(json: &Json) -> Result<String, CallError> {
    let Json::String(text) = json else {
        return Err(CallError::invalid(format!("a key must be a string, not {}", kind(json))));
    };
    Ok(text.clone())
}

/// Parameters that are not lists are no error of the call. The edit then has `None`, and fails when it runs.
/// The same holds in `add_on_nr` for a parameter that is not a number.
fn add_del(add: &Json, del: &Json) -> Result<Edit, CallError> {
    let (Json::Array(_), Json::Array(_)) = (add, del) else { return Ok(Edit::AddDelOnList(None)) };
    Ok(Edit::AddDelOnList(Some((value_of_json(add)?, value_of_json(del)?))))
}

fn add_on_nr(by: &Json) -> Result<Edit, CallError> {
    let Json::Number(_) = by else { return Ok(Edit::AddOnNumber(None)) };
    Ok(Edit::AddOnNumber(Some(value_of_json(by)?)))
}

fn requests(list: &Json) -> Result<Vec<Request>, CallError> {
    let Json::Array(entries) = list else {
        return Err(CallError::wrong_shape(format!("a request list must be an array, not {}", kind(list))));
    };
    // As in Scalaris, anything but an object with exactly one member is silently ignored.
    entries.iter().filter_map(sole_member).map(|(name, inner)| request(name, inner)).collect()
}

fn request(name: &str, inner: &Json) -> Result<Request, CallError> {
    let (k, edit) = match name {
        "read" => return Ok(Request::Operation(key(inner)?, Operation::Read)),
        "commit" => return Ok(Request::Commit),
        "write" => {
            let (k, value) = only_member(name, inner)?;
            (k, Edit::Write(value_of_typed(value)?))
        }
        "add_on_nr" => {
            let (k, by) = only_member(name, inner)?;
            (k, add_on_nr(by)?)
        }
        "add_del_on_list" => {
            let [k, add, del] = members(name, inner, ["key", "add", "del"])?;
            (key(k)?, add_del(add, del)?)
        }
        "test_and_set" => {
            let [k, old, new] = members(name, inner, ["key", "old", "new"])?;
            let (old, new) = (typed_or_raw(old)?, typed_or_raw(new)?);
            (key(k)?, Edit::TestAndSet { old, new })
        }
        other => {
            return Err(CallError::invalid(format!(
                "a request list has no operation \"{}\"; it has read, write, add_del_on_list, add_on_nr, test_and_set \
                 and commit",
                other.chars().take(40).collect::<String>()
            )));
        }
    };
    Ok(Request::Operation(k, Operation::Edit(edit)))
}

/// Accepts both `{"type": ..., "value": ...}` and an untyped value, which Scalaris' Python client sends for
/// `test_and_set` although Scalaris rejects it. Anything shaped like a typed value must be a valid one, so
/// that malformed bytes are not stored as an object.
fn typed_or_raw(json: &Json) -> Result<Value, CallError> {
    if is_typed(json) { value_of_typed(json) } else { value_of_json(json) }
}

fn sole_member(json: &Json) -> Option<&(String, Json)> {
    let Json::Object(members) = json else { return None };
    members.first().filter(|_| members.len() == 1)
}

fn only_member<'a>(name: &str, inner: &'a Json) -> Result<(String, &'a Json), CallError> {
    let member = sole_member(inner).map(|(k, value)| (k.clone(), value));
    member.ok_or_else(|| CallError::invalid(format!("\"{name}\" takes an object with one member, the key")))
}

fn members<'a>(name: &str, inner: &'a Json, names: [&str; 3]) -> Result<[&'a Json; 3], CallError> {
    let wrong = || {
        let [a, b, c] = names;
        CallError::invalid(format!(
            "\"{name}\" takes an object with the three members \"{a}\", \"{b}\" and \"{c}\""
        ))
    };
    if !matches!(inner, Json::Object(all) if all.len() == names.len()) {
        return Err(wrong());
    }
    let find = |name| inner.member(name).ok_or_else(wrong);
    let [a, b, c] = names;
    Ok([find(a)?, find(b)?, find(c)?])
}

fn natural(json: &Json, what: &str) -> Result<u64, CallError> {
    let number = if let Json::Number(text) = json { text.parse().ok() } else { None };
    number.ok_or_else(|| {
        CallError::invalid(format!(
            "{what} must be an integer from 0 to {}, not {}",
            u64::MAX,
            describe(json)
        ))
    })
}

fn count(json: &Json, what: &str) -> Result<usize, CallError> {
    Ok(usize::try_from(natural(json, what)?).unwrap_or(usize::MAX))
}

fn position(json: &Json) -> Result<u128, CallError> {
    let wrong = || CallError::invalid(format!("a position must be an integer >= 0, not {}", describe(json)));
    let Json::Number(text) = json else { return Err(wrong()) };
    if text.contains(['.', 'e', 'E', '-']) {
        return Err(wrong());
    }
    // Positions beyond the ring are clamped to its end.
    Ok(text.parse().unwrap_or(u128::MAX))
}

fn describe(json: &Json) -> String {
    if let Json::Number(text) = json { text.chars().take(40).collect() } else { kind(json).to_owned() }
}

fn node_name(json: &Json) -> Result<String, CallError> {
    let Json::String(text) = json else {
        return Err(CallError::wrong_shape(format!("a node name must be a string, not {}", kind(json))));
    };
    Ok(text.clone())
}

fn node_names(json: &Json) -> Result<Vec<String>, CallError> {
    let Json::Array(names) = json else {
        return Err(CallError::wrong_shape(format!("the names must be an array, not {}", kind(json))));
    };
    names.iter().map(node_name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::parse;

    #[test]
    fn a_test_and_set_in_a_list_takes_values_without_types_but_no_broken_ones() {
        let read = |old: &str| {
            let list = format!(r#"[{{"test_and_set":{{"key":"k","old":{old},"new":1}}}}]"#);
            requests(&parse(&list).expect("JSON"))
        };
        for raw in ["5", r#"{"type":"as_is"}"#, r#"{"type":5,"value":5}"#, r#"{"type":"x","value":1,"a":2}"#]
        {
            assert!(read(raw).is_ok(), "{raw}");
        }
        for broken in [r#"{"type":"as_bin","value":"?"}"#, r#"{"value":1,"type":"as_text"}"#] {
            assert_eq!(read(broken).expect_err(broken).code, -32601);
        }
    }
}
