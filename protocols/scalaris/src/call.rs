//! The methods of each page (a JSON-RPC endpoint, such as `/api/tx.yaws`) and their parameters.
//!
//! Invariants:
//! 1. An unknown method, or one with the wrong number of parameters, is [`Call::Unknown`]. A method with invalid
//!    parameters is a [`CallError`].

use crate::json::Json;
use crate::log::Log;
use crate::parameters::{add_del, add_on_nr, count, key, natural, node_name, node_names, position, requests};
use crate::value::{kind, value_of_json, value_of_typed};
use store::Value;

/// The default timeout of `delete`.
const DELETE_TIMEOUT_MS: u64 = 2000;
/// The default timeout of `get_ring_size`.
const RING_SIZE_TIMEOUT_MS: u64 = 2000;

/// Why a call's parameters were rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// The JSON-RPC error code.
    pub code: i32,
    /// The human-readable cause.
    pub cause: String,
}

impl CallError {
    /// A parameter of the wrong shape. Scalaris returns this code when no function clause matches.
    pub fn wrong_shape(cause: impl Into<String>) -> CallError {
        CallError { code: -32601, cause: cause.into() }
    }

    /// Invalid parameters, for which Scalaris returns HTTP 500.
    pub fn invalid(cause: impl Into<String>) -> CallError {
        CallError { code: -32602, cause: cause.into() }
    }
}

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

/// An operation on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads the key.
    Read,
    /// Modifies the key.
    Edit(Edit),
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Writes a value.
    Write(Value),
    /// Adds and removes list elements. `None` if a parameter is not a list.
    AddDelOnList(Option<(Value, Value)>),
    /// Adds a number. `None` if the parameter is not a number.
    AddOnNumber(Option<Value>),
    /// Compare-and-swap.
    TestAndSet {
        /// The expected value.
        old: Value,
        /// The new value.
        new: Value,
    },
}

/// An entry of a request list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// An operation on a key.
    Operation(String, Operation),
    /// Commits the transaction.
    Commit,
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
    /// Stops nodes gracefully, after they have handed over their data.
    ShutdownNodes(NodeSelector),
    /// Asks for nodes to be stopped immediately. The server treats it like `ShutdownNodes`.
    KillNodes(NodeSelector),
    /// Lists at most this many other processes of the ring.
    GetOtherVms(usize),
    /// Stops the process gracefully, after it has handed over its data.
    ShutdownVm,
    /// Stops the process immediately.
    KillVm,
}

/// A call of the page `monitor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonitorCall {
    /// About this process.
    NodeInfo,
    /// Latencies of operations here.
    NodePerformance,
    /// About the ring.
    ServiceInfo,
    /// Latencies of operations of the ring.
    ServicePerformance,
}

/// A call of the page `autoscale`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoscaleCall {
    /// Whether it is configured.
    CheckConfig,
    /// How many processes are to be added.
    PullScaleReq,
    /// Acquires the scaling lock.
    LockScaleReq,
    /// Releases the scaling lock.
    UnlockScaleReq,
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
    },
    /// Like `RangeRead`, for the local process only. This is a kvnode extension.
    RangeReadHere {
        /// The first position.
        from: u128,
        /// The last position.
        to: u128,
    },
    /// Writes an untyped value, which [`Operation::Read`] reads back.
    RbrWrite(String, Value),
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
            return Ok(match tx(method, params)? {
                Some(call) => Some(call),
                None => match rdht(method, params)? {
                    Some(call) => Some(call),
                    None => dht_raw(method, params)?
                        .or_else(|| rt(method, params))
                        .or_else(|| monitor(method, params).map(Call::Monitor)),
                },
            });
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
            let log = Log::from_token(token).map_err(|e| CallError::invalid(e.to_string()))?;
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
    match (method, params) {
        ("range_read", [from, to]) => Ok(Some(Call::RangeRead { from: position(from)?, to: position(to)? })),
        ("range_read_here", [from, to]) => {
            Ok(Some(Call::RangeReadHere { from: position(from)?, to: position(to)? }))
        }
        _ => Ok(None),
    }
}

fn rbr(method: &str, params: &[Json]) -> Result<Option<Call>, CallError> {
    match (method, params) {
        ("read", [k]) => Ok(Some(Call::Single(key(k)?, Operation::Read))),
        ("write", [k, value]) => Ok(Some(Call::RbrWrite(key(k)?, value_of_json(value)?))),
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
        ("shutdown_node", [name]) => VmCall::ShutdownNodes(NodeSelector::Name(node_name(name)?)),
        ("shutdown_nodes", [n]) => {
            VmCall::ShutdownNodes(NodeSelector::Count(count(n, "the number of nodes")?))
        }
        ("shutdown_nodes_by_name", [names]) => VmCall::ShutdownNodes(NodeSelector::Names(node_names(names)?)),
        ("kill_node", [name]) => VmCall::KillNodes(NodeSelector::Name(node_name(name)?)),
        ("kill_nodes", [n]) => VmCall::KillNodes(NodeSelector::Count(count(n, "the number of nodes")?)),
        ("kill_nodes_by_name", [names]) => VmCall::KillNodes(NodeSelector::Names(node_names(names)?)),
        ("get_other_vms", [max]) => match count(max, "the number of processes")? {
            0 => return Err(CallError::wrong_shape("the number of processes must be at least 1")),
            max => VmCall::GetOtherVms(max),
        },
        ("shutdown_vm", []) => VmCall::ShutdownVm,
        ("kill_vm", []) => VmCall::KillVm,
        _ => return Ok(None),
    }))
}

fn monitor(method: &str, params: &[Json]) -> Option<MonitorCall> {
    match (method, params) {
        ("get_node_info", []) => Some(MonitorCall::NodeInfo),
        ("get_node_performance", []) => Some(MonitorCall::NodePerformance),
        ("get_service_info", []) => Some(MonitorCall::ServiceInfo),
        ("get_service_performance", []) => Some(MonitorCall::ServicePerformance),
        _ => None,
    }
}

fn autoscale(method: &str, params: &[Json]) -> Option<AutoscaleCall> {
    match (method, params) {
        ("check_config", []) => Some(AutoscaleCall::CheckConfig),
        ("pull_scale_req", []) => Some(AutoscaleCall::PullScaleReq),
        ("lock_scale_req", []) => Some(AutoscaleCall::LockScaleReq),
        ("unlock_scale_req", []) => Some(AutoscaleCall::UnlockScaleReq),
        _ => None,
    }
}
