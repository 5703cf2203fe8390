//! The resident memory of nodes while clients write more than fits, and after they have deleted it.

pub(crate) mod churn;
mod filler;

use filler::Filler;
use harness::grpc::Grpc;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring};
use proto::v1::Value;
use proto::v1::value::Kind;
use std::time::{Duration, Instant};

pub(crate) const LIMIT: &str = "200MiB";
/// The container memory size that corresponds to this limit.
pub(crate) const CONTAINER_KIB: u64 = 286 << 10;
/// What a process may take in addition to its limit.
const PROGRAM_MIB: u64 = 40;
const CLIENTS: usize = 6;
const VALUE_BYTES: usize = 8 << 20;
/// By then the memory has been full for a while.
const WRITES_FOR: Duration = Duration::from_secs(20);

/// The node's peak resident set size.
pub(crate) fn peak_kib(node: &Node) -> Res<u64> {
    let path = format!("/proc/{}/status", node.pid());
    let text = std::fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
    let peak = text.lines().find_map(|l| l.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    peak.ok_or_else(|| format!("{path} reports no peak"))
}

/// Writes values sequentially. Returns the written keys and the number of refused writes.
fn write(client: usize, endpoints: &[String]) -> Res<(Vec<String>, u32)> {
    let nodes: Vec<Grpc> = endpoints.iter().map(|e| Grpc::new(e)).collect::<Res<_>>()?;
    let (began, mut written, mut refused) = (Instant::now(), Vec::new(), 0);
    for n in 0.. {
        if began.elapsed() > WRITES_FOR {
            break;
        }
        let (key, value) =
            (format!("{client}/{n}"), vec![b'0' + u8::try_from(client).unwrap_or(0); VALUE_BYTES]);
        let value = Value { kind: Some(Kind::BytesValue(value.into())) };
        match nodes[(client + n) % nodes.len()].put_value(&key, value) {
            Ok(_) => written.push(key),
            Err(status) if status.code() == tonic::Code::ResourceExhausted => refused += 1,
            Err(status) => return Err(format!("{key}: {:?}: {}", status.code(), status.message())),
        }
    }
    Ok((written, refused))
}

/// Six clients write 8 MiB values to three nodes and continue after the memory is full. Reads and deletes
/// still work, and deleting frees memory.
pub(crate) fn small_containers() -> Res<()> {
    let nodes = Ring::processes(3).env(&[("KVNODE_MAX_MEMORY", LIMIT)]).start_nodes()?;
    let endpoints: Vec<String> = nodes.iter().map(Node::endpoint).collect();
    let done: Vec<Res<(Vec<String>, u32)>> = std::thread::scope(|s| {
        let clients: Vec<_> =
            (0..CLIENTS).map(|c| (c, &endpoints)).map(|(c, e)| s.spawn(move || write(c, e))).collect();
        clients.into_iter().map(|t| t.join().map_err(|_| "a client panicked".to_owned())?).collect()
    });
    let (mut written, mut refused) = (Vec::new(), 0);
    for one in done {
        let (keys, n) = one?;
        written.extend(keys);
        refused += n;
    }
    let reader = Grpc::new(&endpoints[0])?;
    for key in &written {
        let value = reader.value(key)?;
        let is_complete = matches!(&value, Some(Kind::BytesValue(b)) if b.len() == VALUE_BYTES);
        ensure(is_complete, || format!("{key} was written and is missing"))?;
    }
    let peaks: Vec<u64> = nodes.iter().map(peak_kib).collect::<Res<_>>()?;
    println!("{} values written, {refused} refused, peaks of {peaks:?} KiB", written.len());
    ensure(written.len() >= 15 && refused > 0, || format!("{} written, {refused} refused", written.len()))?;
    ensure(peaks.iter().all(|p| *p <= CONTAINER_KIB), || {
        format!("{peaks:?} KiB are more than {CONTAINER_KIB}")
    })?;
    for key in &written {
        reader.delete(key)?;
    }
    let value = || Value { kind: Some(Kind::BytesValue(vec![1; VALUE_BYTES].into())) };
    until("writes are accepted again", Duration::from_secs(20), || {
        reader.put_value("again", value()).map(|_| ()).map_err(|s| s.message().to_owned())
    })
}

/// A node far below its limit gets no further request after its keys were deleted.
pub(crate) fn mass_deletion() -> Res<()> {
    let node = Ring::processes(1).start_node()?;
    let (kv, empty_mib) = (Grpc::new(&node.endpoint())?, node.resident_mib()?);
    let keys: Vec<String> = (0..2000).map(|n| n.to_string()).collect();
    for key in &keys {
        let value = Value { kind: Some(Kind::BytesValue(vec![b'v'; 64 << 10].into())) };
        kv.put_value(key, value).map_err(|status| status.to_string())?;
    }
    let added_mib = || Res::Ok(node.resident_mib()?.saturating_sub(empty_mib));
    ensure(added_mib()? > 100, || "the values take no memory".to_owned())?;
    keys.iter().try_for_each(|key| kv.delete(key))?;
    until("the memory returns", Duration::from_secs(30), || {
        let mib = added_mib()?;
        ensure(mib < 25, || format!("{mib} MiB are left"))
    })
}

/// A node is filled with values of one size after the other. Every fourth key stays, and so keeps the
/// allocator's pages for its size.
pub(crate) fn changing_sizes() -> Res<()> {
    const LIMIT_MIB: u64 = 128;
    /// Nine tenths of the memory for data. A value takes at most a third more than its size.
    const FULL_BYTES_MIN: usize = (96 << 20) / 10 * 9 / 4 * 3;
    let node = Ring::processes(1).flags(&["--max-memory", &format!("{LIMIT_MIB}MiB")]).start_node()?;
    let mut filler = Filler::connect(&[node.endpoint()])?;
    for value_bytes in [4000, 500, 40_000, 10_000, 200_000, 2000] {
        filler.fill(value_bytes)?;
        let (stored_bytes, peak_mib) = (filler.stored_bytes(), node.peak_resident_mib()?);
        println!(
            "values of {value_bytes} bytes: {} MiB are stored, with a peak of {peak_mib} MiB",
            stored_bytes >> 20
        );
        ensure(stored_bytes >= FULL_BYTES_MIN, || format!("only {stored_bytes} bytes fit"))?;
        ensure(peak_mib <= LIMIT_MIB + PROGRAM_MIB, || format!("the node took {peak_mib} MiB"))?;
        filler.verify()?;
        filler.thin_out()?;
    }
    Ok(())
}
