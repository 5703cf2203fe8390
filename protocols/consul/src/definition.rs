//! Decodes the definitions of services, checks and nodes from the JSON bodies of registrations.
//!
//! A *member* is here a field of a JSON object. A *probe* is the part of a check that says how to run it.
//! `Agent` describes the sender of the request, which has a `process` only if it is a `kvnode agent`.
//!
//! Invariant: a member that a Consul agent would act on is either honoured or refused.

mod http_url;

use crate::body::{Members, is_zero, refuse, refuse_other_catalog};
use crate::diagnostics::{malformed, not_supported};
use crate::identity::Agent;
use crate::params::parse_duration;
use crate::registrar::change::{Additions, MAINTENANCE, NewCheck, too_many_checks};
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use formats::discovery::instance::{check_type, default_check_id, default_check_name};
use formats::discovery::parse_meta;
use formats::discovery::records::{
    CHECKS_MAX, CheckRecord, NodeRecord, OUTPUT_BYTES_MAX, ProbeDefinition, ProbeRecord, ProbeThresholds,
    ServiceRecord, Status, truncate_output,
};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

const ID_BYTES_MAX: usize = 512;
/// Responses repeat the notes of a node's check for each of its instances.
const NOTES_BYTES_MAX: usize = 2 << 10;
const HEADERS_MAX: usize = 100;
const DURATION_MAX: Duration = Duration::from_hours(3660 * 24);
/// As in Consul. A new check is critical, so a shorter time could deregister an instance that is only
/// starting.
const DEREGISTER_AFTER_MIN: Duration = Duration::from_mins(1);
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
const SCRIPT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

const SERVICE_MEMBERS: &[&str] = &[
    "ID",
    "Name",
    "Tags",
    "Address",
    "TaggedAddresses",
    "Port",
    "Ports",
    "SocketPath",
    "Meta",
    "Weights",
    // Only the service mesh acts on it.
    "Locality",
    "EnableTagOverride",
    "Check",
    "Checks",
    "Token",
    "Namespace",
    "Partition",
];
const CHECK_MEMBERS: &[&str] = &[
    "ID",
    "CheckID",
    "Name",
    "ServiceID",
    "Notes",
    "Status",
    "TTL",
    "Args",
    "ScriptArgs",
    // Only Docker checks use it, but some clients send it with every script.
    "Shell",
    "HTTP",
    "TCP",
    "GRPC",
    "GRPCUseTLS",
    "Interval",
    "Timeout",
    "Method",
    "Header",
    "Body",
    "TLSServerName",
    "TLSSkipVerify",
    "DisableRedirects",
    "OutputMaxSize",
    "SuccessBeforePassing",
    "FailuresBeforeWarning",
    "FailuresBeforeCritical",
    "DeregisterCriticalServiceAfter",
    "Token",
    "Namespace",
    "Partition",
];

type Decoded<T> = Result<T, Diagnostic>;

/// The body of `agent/service/register`.
pub(crate) fn agent_service(members: Members<'_>, agent: &Agent) -> Decoded<Additions> {
    let (id, record) = service(members, "Name")?;
    refuse_unknown(members, SERVICE_MEMBERS)?;
    if record.address.is_empty() && agent.address.is_none() {
        return Err(malformed("the service has no Address, and the proxy has not sent that of its client"));
    }
    let checks = embedded_checks(members, |check, position, count| {
        let check_id = first_text(check, &["CheckID"])?
            .map_or_else(|| default_check_id(&id, position, count), str::to_owned);
        let name =
            first_text(check, &["Name"])?.map_or_else(|| default_check_name(&record.name), str::to_owned);
        managed_check(
            check,
            check_id,
            CheckRecord { service_id: id.clone(), name, ..CheckRecord::default() },
            agent,
        )
    })?;
    Ok(Additions {
        service: Some((id, ServiceRecord { agent_address: agent.address, ..record })),
        checks,
        ..Additions::default()
    })
}

/// The body of `agent/check/register`.
pub(crate) fn agent_check(members: Members<'_>, agent: &Agent) -> Decoded<NewCheck> {
    let (name, service_id) = (required(members, &["Name"])?, members.text("ServiceID")?.to_owned());
    let id = required(members, &["ID", "CheckID", "Name"])?;
    managed_check(members, id, CheckRecord { service_id, name, ..CheckRecord::default() }, agent)
}

/// The body of `catalog/register`. As in Consul, its checks only have the state that the client gives them.
pub(crate) fn catalog_entry(members: Members<'_>) -> Decoded<Additions> {
    let keeps_node = members.flag("SkipNodeUpdate")?;
    let node = NodeRecord {
        uuid: members.text("ID")?.to_owned(),
        address: if keeps_node {
            members.text("Address")?.to_owned()
        } else {
            required(members, &["Address"])?
        },
        tagged_addresses: text_map(members, "TaggedAddresses")?,
        meta: text_map(members, "NodeMeta")?,
    };
    let checks = embedded_checks(members, |check, _, _| {
        refuse_other_catalog(check)?;
        let node = members.text("Node")?;
        if first_text(check, &["Node"])?.is_some_and(|own| !own.eq_ignore_ascii_case(node)) {
            return Err(malformed("the Node of a check is not that of the request"));
        }
        let record = CheckRecord {
            service_id: check.text("ServiceID")?.to_owned(),
            name: check.text("Name")?.to_owned(),
            notes: notes(check)?,
            // Maintenance mode is exempt from limits, so only its own routes create that type.
            r#type: first_text(check, &["Type"])?
                .filter(|name| *name != MAINTENANCE)
                .unwrap_or_default()
                .to_owned(),
            status: status(check)?.unwrap_or_default(),
            output: truncate_output(check.text("Output")?),
            definition: check.object("Definition")?.map(external_definition).transpose()?.unwrap_or_default(),
            ..CheckRecord::default()
        };
        Ok(NewCheck { id: required(check, &["CheckID", "Name"])?, record, probe: None })
    })?;
    let service = members.object("Service")?.map(|members| service(members, "Service")).transpose()?;
    Ok(Additions { node: Some(node), keeps_node, service, checks, replaces_checks: false })
}

/// The `Definition` of a check that an outside program such as consul-esm runs. Only members of the right
/// type are stored, because Go's clients fail on a whole response in which one member has the wrong type.
fn external_definition(members: Members<'_>) -> Decoded<BTreeMap<String, Json>> {
    let mut kept = BTreeMap::new();
    for name in ["HTTP", "Method", "Body", "TLSServerName", "TCP", "UDP", "GRPC", "H2PING", "OSService"] {
        kept.insert(name, Json::from(members.text(name)?));
    }
    for name in ["TLSSkipVerify", "DisableRedirects", "TCPUseTLS", "GRPCUseTLS", "H2PingUseTLS"] {
        kept.insert(name, members.flag(name)?.into());
    }
    for name in ["Interval", "Timeout", "DeregisterCriticalServiceAfter"] {
        kept.insert(name, duration(members, name)?.map(|time| format!("{time:?}")).into());
    }
    if !headers(members)?.is_empty() {
        kept.insert("Header", members.get("Header").cloned().into());
    }
    Ok(kept
        .into_iter()
        .filter(|(_, value)| !is_zero(value))
        .map(|(name, value)| (name.to_owned(), value))
        .collect())
}

pub(crate) fn status(members: Members<'_>) -> Decoded<Option<Status>> {
    let invalid = || malformed("Status is not passing, warning or critical");
    first_text(members, &["Status"])?.map(|text| Status::parse(text).ok_or_else(invalid)).transpose()
}

fn service(members: Members<'_>, name_member: &str) -> Decoded<(String, ServiceRecord)> {
    let fix = "register the service without the service mesh";
    refuse(members, &["Kind", "Proxy", "Connect"], fix)?;
    refuse_other_catalog(members)?;
    // An empty object asks for a sidecar with the default settings.
    if members.object("Connect")?.is_some_and(|connect| connect.get("SidecarService").is_some()) {
        return Err(not_supported("the member SidecarService", fix));
    }
    let address = members.text("Address")?;
    if ["0.0.0.0", "::", "[::]"].contains(&address) {
        return Err(malformed(format!("no client can reach the Address {address}")));
    }
    let meta = text_map(members, "Meta")?;
    check_meta(&meta)?;
    let tagged = |(name, json): (&String, &Json)| -> Decoded<_> {
        if json.is_null() {
            return Ok((name.clone(), (String::new(), 0)));
        }
        let address = Members::of(json, "a tagged address")?;
        Ok((name.clone(), (address.text("Address")?.to_owned(), short(address, "Port")?)))
    };
    let weights = |weights| -> Decoded<_> { Ok((short(weights, "Passing")?, short(weights, "Warning")?)) };
    let ports: Vec<_> =
        members.list("Ports")?.into_iter().flatten().map(named_port).collect::<Decoded<_>>()?;
    let default_port = ports.iter().find_map(|(_, port, is_default)| is_default.then_some(*port));
    let record = ServiceRecord {
        name: required(members, &[name_member])?,
        address: address.to_owned(),
        port: Some(short(members, "Port")?).filter(|port| *port > 0).or(default_port).unwrap_or(0),
        ports,
        socket_path: members.text("SocketPath")?.to_owned(),
        agent_address: None,
        tags: members
            .list("Tags")?
            .into_iter()
            .flatten()
            .map(|tag| text(tag, "Tags"))
            .collect::<Decoded<_>>()?,
        meta,
        tagged_addresses: entries(members, "TaggedAddresses")?.map(tagged).collect::<Decoded<_>>()?,
        // Go's clients send two zeros if the weights are not set.
        weights: members.object("Weights")?.map(weights).transpose()?.filter(|weights| *weights != (0, 0)),
        tag_override: members.flag("EnableTagOverride")?,
    };
    if matches!(record.weights, Some((0, _))) {
        return Err(malformed("the weight for Passing is 0, but must be at least 1"));
    }
    Ok((required(members, &["ID", name_member])?, record))
}

/// The name, the number, and whether it is the service's default port.
fn named_port(json: &Json) -> Decoded<(String, u16, bool)> {
    let members = Members::of(json, "an element of Ports")?;
    Ok((members.text("Name")?.to_owned(), short(members, "Port")?, members.flag("Default")?))
}

pub(crate) fn check_meta(meta: &BTreeMap<String, String>) -> Decoded<()> {
    for (name, value) in meta {
        parse_meta(&format!("{name}={value}"))
            .map_err(|cause| malformed(format!("Meta has \"{}\": {cause}", abbreviate(name))))?;
    }
    Ok(())
}

/// `Check` and the elements of `Checks`.
pub(crate) fn listed_checks(members: Members<'_>) -> Decoded<Vec<&Json>> {
    let all = members.get("Check").into_iter().chain(members.list("Checks")?.into_iter().flatten());
    Ok(all.filter(|check| !is_zero(check)).collect())
}

/// Decodes `Check` and `Checks`. `decode` gets each check, its position and the number of checks.
fn embedded_checks(
    members: Members<'_>,
    decode: impl Fn(Members<'_>, usize, usize) -> Decoded<NewCheck>,
) -> Decoded<Vec<NewCheck>> {
    let all = listed_checks(members)?;
    if all.len() >= CHECKS_MAX {
        return Err(too_many_checks());
    }
    let checks = all
        .iter()
        .enumerate()
        .map(|(position, json)| decode(Members::of(json, "a check")?, position, all.len()));
    let mut checks: Vec<NewCheck> = checks.rev().collect::<Decoded<_>>()?;
    // Of two with the same ID, the later one counts.
    let mut ids = BTreeSet::new();
    checks.retain(|check| ids.insert(check.id.clone()));
    Ok(checks)
}

/// A check with a TTL, or one that the ring or an agent runs. `base` has its name and its instance.
fn managed_check(members: Members<'_>, id: String, base: CheckRecord, agent: &Agent) -> Decoded<NewCheck> {
    if agent.process.is_none() {
        refuse(
            members,
            &["Args", "ScriptArgs"],
            "register it through a 'kvnode agent' that has --script-checks",
        )?;
    }
    refuse(members, &["Script", "DockerContainerID"], "give the whole command as Args")?;
    let other_types = ["AliasNode", "AliasService", "H2PING", "UDP", "OSService", "TCPUseTLS"];
    refuse(members, &other_types, "use an HTTP, TCP, gRPC or TTL check")?;
    refuse_unknown(members, CHECK_MEMBERS)?;
    let (ttl, probe) = (duration(members, "TTL")?, probe(members, agent)?);
    if ttl.is_some() == probe.is_some() {
        return Err(malformed(
            "a check needs either a TTL, or an Interval and one of Args, HTTP, TCP and GRPC",
        ));
    }
    let seconds = |time: Duration| time.as_secs() + u64::from(time.subsec_nanos() > 0);
    let record = CheckRecord {
        notes: notes(members)?,
        r#type: probe
            .as_ref()
            .map_or("ttl", |probe| if probe.url.is_empty() { "script" } else { check_type(&probe.url) })
            .to_owned(),
        status: status(members)?.unwrap_or_default(),
        ttl_s: ttl.map(seconds),
        // Leases count whole seconds, so `registrar::short_ttl` enforces a shorter TTL.
        short_ttl_ms: ttl
            .filter(|ttl| ttl.as_secs() == 0 && agent.process.is_some())
            .map(|ttl| ttl.subsec_millis()),
        // A client can only lower the limit, and 0 means that it has set none.
        output_bytes_max: usize::try_from(members.number("OutputMaxSize")?)
            .ok()
            .filter(|bytes| (1..OUTPUT_BYTES_MAX).contains(bytes)),
        deregister_after_s: duration(members, "DeregisterCriticalServiceAfter")?
            .map(|time| seconds(time.max(DEREGISTER_AFTER_MIN))),
        ..base
    };
    let agent_process = agent.process.clone();
    let probe = probe.map(|definition| ProbeRecord { definition, agent_process, ..ProbeRecord::default() });
    Ok(NewCheck { id, record, probe })
}

/// How a check is run. `None` if it has no target, as a TTL check has none. A script has an empty URL.
fn probe(members: Members<'_>, agent: &Agent) -> Decoded<Option<ProbeDefinition>> {
    // Go takes an address without a host for the local machine.
    let url_of = |scheme, address: &str| {
        format!("{scheme}://{}{address}", if address.starts_with(':') { "localhost" } else { "" })
    };
    let (command, mut headers) = (command(members)?, headers(members)?);
    let url = match [members.text("HTTP")?, members.text("TCP")?, members.text("GRPC")?] {
        ["", "", ""] if command.is_empty() => return Ok(None),
        ["", "", ""] => String::new(),
        _ if !command.is_empty() => return Err(malformed("a check with Args can have no other target")),
        [url, "", ""] if check_type(url) == "http" => http_url::normalize(url, &mut headers),
        [_, "", ""] => return Err(malformed("HTTP does not begin with http:// or https://")),
        ["", address, ""] => url_of("tcp", address),
        ["", "", address] => url_of(if members.flag("GRPCUseTLS")? { "grpcs" } else { "grpc" }, address),
        _ => return Err(malformed("a check can have only one of HTTP, TCP and GRPC")),
    };
    let critical = members.number("FailuresBeforeCritical")?;
    let warning =
        Some(members.number("FailuresBeforeWarning")?).filter(|count| *count > 0).unwrap_or(critical);
    let thresholds = ProbeThresholds { passing: members.number("SuccessBeforePassing")?, warning, critical };
    let interval = duration(members, "Interval")?.ok_or_else(|| malformed("the check has no Interval"))?;
    let milliseconds = |time: Duration| time.as_secs() * 1000 + u64::from(time.subsec_millis());
    let timeout_default = if command.is_empty() { TIMEOUT_DEFAULT } else { SCRIPT_TIMEOUT_DEFAULT };
    let definition = ProbeDefinition {
        command,
        url,
        agent_address: agent.origin,
        interval_ms: milliseconds(interval),
        timeout_ms: milliseconds(duration(members, "Timeout")?.unwrap_or(timeout_default)),
        method: members.text("Method")?.to_owned(),
        headers,
        body: members.text("Body")?.to_owned(),
        tls_server_name: members.text("TLSServerName")?.to_owned(),
        tls_skip_verify: members.flag("TLSSkipVerify")?,
        refuses_redirects: members.flag("DisableRedirects")?,
        thresholds: Some(thresholds).filter(|thresholds| *thresholds != ProbeThresholds::default()),
    };
    if definition.command.is_empty() {
        probe::dialer::validate(&definition)
            .map_err(|cause| malformed(format!("the target of the check is refused: {cause}")))?;
    }
    Ok(Some(definition))
}

fn command(members: Members<'_>) -> Decoded<Vec<String>> {
    let args = members.list("Args")?.filter(|args| !args.is_empty()).or(members.list("ScriptArgs")?);
    args.into_iter().flatten().map(|arg| text(arg, "Args")).collect()
}

fn headers(members: Members<'_>) -> Decoded<Vec<(String, String)>> {
    let mut headers = Vec::new();
    for (name, values) in entries(members, "Header")?.filter(|(_, values)| !values.is_null()) {
        for value in values.as_array().ok_or_else(|| malformed("a member of Header is not a list"))? {
            if name.len() > ID_BYTES_MAX || headers.len() == HEADERS_MAX {
                return Err(malformed(format!(
                    "Header has more than {HEADERS_MAX} values, or a name of more than {ID_BYTES_MAX} bytes"
                )));
            }
            headers.push((name.clone(), text(value, "Header")?));
        }
    }
    Ok(headers)
}

fn refuse_unknown(members: Members<'_>, known: &[&str]) -> Decoded<()> {
    refuse_other_catalog(members)?;
    members
        .other_than(known)
        .map_or(Ok(()), |name| Err(malformed(format!("unknown field \"{}\"", abbreviate(name)))))
}

/// The first of these names or IDs that is not empty.
fn first_text<'a>(members: Members<'a>, names: &[&str]) -> Decoded<Option<&'a str>> {
    for name in names {
        match members.text(name)? {
            "" => {}
            text if text.len() > ID_BYTES_MAX || text.contains(char::is_control) => {
                return Err(malformed(format!(
                    "{name} has more than {ID_BYTES_MAX} bytes, or a control character"
                )));
            }
            text => return Ok(Some(text)),
        }
    }
    Ok(None)
}

fn notes(members: Members<'_>) -> Decoded<String> {
    let notes = Some(members.text("Notes")?).filter(|notes| notes.len() <= NOTES_BYTES_MAX);
    notes.map(str::to_owned).ok_or_else(|| malformed(format!("Notes has more than {NOTES_BYTES_MAX} bytes")))
}

fn required(members: Members<'_>, names: &[&str]) -> Decoded<String> {
    first_text(members, names)?
        .map(str::to_owned)
        .ok_or_else(|| malformed(format!("{} is missing", names.join(" or "))))
}

/// An element of a list or a map. As in Go, `null` is the empty string.
fn text(json: &Json, parent: &str) -> Decoded<String> {
    json.as_str()
        .or(json.is_null().then_some(""))
        .map(str::to_owned)
        .ok_or_else(|| malformed(format!("{parent} has something other than a string")))
}

fn entries<'a>(members: Members<'a>, name: &str) -> Decoded<impl Iterator<Item = (&'a String, &'a Json)>> {
    Ok(members.object(name)?.into_iter().flat_map(Members::iter))
}

fn text_map(members: Members<'_>, name: &str) -> Decoded<BTreeMap<String, String>> {
    entries(members, name)?.map(|(key, value)| Ok((key.clone(), text(value, name)?))).collect()
}

/// A number of 16 bits, such as a port or a weight.
fn short(members: Members<'_>, name: &str) -> Decoded<u16> {
    u16::try_from(members.number(name)?).map_err(|_| malformed(format!("{name} is above 65535")))
}

/// A duration as text or in nanoseconds. `None` if it is zero.
fn duration(members: Members<'_>, name: &str) -> Decoded<Option<Duration>> {
    let Some(json) = members.get(name).filter(|json| !is_zero(json)) else { return Ok(None) };
    let time = json.as_str().map_or_else(|| json.as_u64().map(Duration::from_nanos), parse_duration);
    let time = time.ok_or_else(|| malformed(format!("{name} is not a duration such as \"10s\"")))?;
    Ok(Some(time.min(DURATION_MAX)).filter(|time| !time.is_zero()))
}
