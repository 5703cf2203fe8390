//! Parses the calls of Scalaris' Erlang API that inspect or manage the process and its ring. Scalaris calls a
//! process a *VM*, and the nodes of a VM are the process's main node and its virtual nodes.

use super::{natural, text};
use crate::api::executor::check_length;
use crate::call::{MonitorCall, NodeSelector, VmCall, monitor};
use crate::erlang::error::malformed;
use crate::erlang::term::Term;
use crate::erlang::value::Decoder;
use auth::Permission;
use proto::error::ApiError;
use ring::Position;
use runtime::budget::Account;
use store::Value;

/// A call that names no keys.
#[derive(Debug)]
pub(crate) enum AdminCall {
    ReplicationFactor,
    Vm(VmCall),
    /// Stops the process gracefully, even if no other can take its data.
    Stop,
    Monitor(MonitorCall),
    RingSize,
    CheckRing,
    /// Reads the plain keys between two positions on the hash ring.
    RangeRead {
        from: Position,
        to: Position,
    },
    /// `lists:sum`, with which the Java client tests a connection.
    Sum(Vec<Value>),
}

impl AdminCall {
    /// What the caller must be permitted to do, or `None` if any caller may make the call.
    pub(crate) fn permission(&self) -> Option<Permission<'static>> {
        Some(match self {
            AdminCall::Sum(_) => return None,
            // Any key can hash into the range. The empty prefix stands for all plain keys.
            AdminCall::RangeRead { .. } => Permission::Read(&[]),
            AdminCall::Vm(call) => call.permission(),
            AdminCall::Stop => VmCall::ShutdownVm.permission(),
            AdminCall::ReplicationFactor
            | AdminCall::Monitor(_)
            | AdminCall::RingSize
            | AdminCall::CheckRing => Permission::Monitor,
        })
    }
}

/// `None` if the function is not served. A list argument has at most `length_max` elements.
pub(super) fn parse(
    account: &Account,
    module: &str,
    function: &str,
    arguments: &[Term<'_>],
    length_max: usize,
) -> Result<Option<AdminCall>, ApiError> {
    let count = |term: &Term<'_>| natural(*term, "the number", usize::MAX);
    let position = |term: &Term<'_>| natural(*term, "a position", Position::MAX);
    let stop = |selector| AdminCall::Vm(VmCall::ShutdownNodes(selector));
    Ok(Some(match (module, function, arguments) {
        ("api_rt", "get_replication_factor", []) => AdminCall::ReplicationFactor,
        ("api_vm", "get_version", []) => AdminCall::Vm(VmCall::GetVersion),
        ("api_vm", "get_info", []) => AdminCall::Vm(VmCall::GetInfo),
        ("api_vm", "number_of_nodes", []) => AdminCall::Vm(VmCall::NumberOfNodes),
        ("api_vm", "get_nodes", []) => AdminCall::Vm(VmCall::GetNodes),
        ("api_vm", "add_nodes", [n]) => AdminCall::Vm(VmCall::AddNodes(count(n)?)),
        ("api_vm", "shutdown_node" | "kill_node", [name]) => stop(NodeSelector::Name(node_name(*name)?)),
        ("api_vm", "shutdown_nodes" | "kill_nodes", [n]) => stop(NodeSelector::Count(count(n)?)),
        ("api_vm", "shutdown_nodes_by_name" | "kill_nodes_by_name", [names]) => {
            stop(NodeSelector::Names(each(*names, length_max, node_name)?))
        }
        ("api_vm", "get_other_vms", [max]) => AdminCall::Vm(VmCall::GetOtherVms(count(max)?)),
        ("api_vm", "shutdown_vm", []) => AdminCall::Vm(VmCall::ShutdownVm),
        ("api_vm", "kill_vm", []) => AdminCall::Vm(VmCall::KillVm),
        ("api_monitor", _, []) => return Ok(monitor(function, &[]).map(AdminCall::Monitor)),
        ("api_ring", "get_ring_size", [_]) | ("admin", "number_of_nodes", []) => AdminCall::RingSize,
        ("admin", "check_ring" | "check_ring_deep", []) => AdminCall::CheckRing,
        ("api_dht_raw", "range_read", [from, to]) => {
            AdminCall::RangeRead { from: position(from)?, to: position(to)? }
        }
        ("scalaris", "process", [words]) if is_stop(*words) => AdminCall::Stop,
        ("lists", "sum", [numbers]) => {
            // The 0 allows no compressed values.
            let mut decoder = Decoder::new(account.clone(), 0);
            AdminCall::Sum(each(*numbers, length_max, |number| decoder.value(number))?)
        }
        _ => return Ok(None),
    }))
}

/// `scalarisctl stop` passes its command as a list of one word.
fn is_stop(words: Term<'_>) -> bool {
    let word = words.list().and_then(|words| words.exactly()).map_or(words, |[word]| word);
    text(word, "a command").is_ok_and(|word| word == "stop")
}

/// A node's name is a string. An atom is accepted too, because Scalaris names its nodes by atoms: such a name
/// is then not found, instead of malformed.
fn node_name(name: Term<'_>) -> Result<String, ApiError> {
    name.atom().map_or_else(|| text(name, "a node name"), |atom| Ok(atom.into_owned()))
}

fn each<T>(
    list: Term<'_>,
    length_max: usize,
    parse: impl FnMut(Term<'_>) -> Result<T, ApiError>,
) -> Result<Vec<T>, ApiError> {
    let elements = list.list().ok_or_else(|| malformed("the argument must be a list"))?;
    check_length(elements.len(), length_max)?;
    elements.map(parse).collect()
}
