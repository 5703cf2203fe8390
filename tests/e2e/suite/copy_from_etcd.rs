//! `kvnode copy --from etcd://`, with a real etcd as the source.

pub(crate) mod programs;

use harness::address::loopback;
use harness::binary::scratch;
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use harness::process::bare_command;
use harness::{Etcd, Res, Ring, cli};
use programs::{Ctl, Follower, TIMEOUT};
use proto::etcd::etcdserverpb::PutRequest;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tonic::transport::Endpoint;

pub(crate) fn missing() -> Option<String> {
    crate::etcd::missing("etcd", "--version").or_else(|| crate::etcd::missing("etcdctl", "version"))
}

/// Writes each pair in a revision of its own. A write that fails is repeated.
fn put_all(address: &str, pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Res<()> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())?;
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|e| e.to_string())?;
    let mut kv = KvClient::new(runtime.block_on(async { endpoint.connect_lazy() }));
    pairs.into_iter().try_for_each(|(key, value)| {
        let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        until("a put", TIMEOUT, || {
            runtime.block_on(kv.put(request.clone())).map(drop).map_err(|e| e.to_string())
        })
    })
}

fn numbered(prefix: &str, n: usize) -> (Vec<u8>, Vec<u8>) {
    (format!("{prefix}/{}", n % 300).into_bytes(), n.to_string().into_bytes())
}

/// Both ends have the same keys, values and leases, and no revision is lower at the destination. Returns the
/// number of keys.
fn compare(source: &Ctl, destination: &Ctl) -> Res<usize> {
    let (a, b) = (source.json(&["get", "", "--from-key"])?, destination.json(&["get", "", "--from-key"])?);
    ensure(a["count"] == b["count"], || {
        format!("{} keys at the source, {} at the destination", a["count"], b["count"])
    })?;
    let keys = |all: &Value| all["kvs"].as_array().cloned().unwrap_or_default();
    for (a, b) in keys(&a).iter().zip(&keys(&b)) {
        let is_equal = ["key", "value", "lease"].iter().all(|field| a[field] == b[field]);
        let is_later = b["mod_revision"].as_i64() > a["mod_revision"].as_i64();
        ensure(is_equal && is_later, || format!("{:.300} became {:.300}", a.to_string(), b.to_string()))?;
    }
    Ok(keys(&a).len())
}

/// A watch that resumes where it was at the source must get a compaction error.
fn old_watch_is_compacted(destination: &Ctl, result: &Value) -> Res<()> {
    let next = result["source_revision"].as_i64().unwrap_or(0) + 1;
    let watch =
        Daemon::start("watch", &mut destination.command(&["watch", "k", "--rev", &next.to_string()]))?;
    until("the watch is canceled", TIMEOUT, || ensure(watch.log().contains("compacted"), || watch.log()))
}

fn lock_queue(end: &Ctl) -> Res<String> {
    end.run(&["get", "--prefix", "lock/", "--sort-by=CREATE", "--keys-only"])
}

/// A copy follows a busy cluster while both ends lose a server, and the cut-over leaves equal data at higher
/// revisions.
pub(crate) fn follow() -> Res<()> {
    let mut etcd = Etcd::start(&[12, 13, 14].map(loopback), &[])?;
    let mut ring = Ring::processes(3).start_nodes()?;
    let (stable, survivor) = (etcd.endpoint(2), ring[2].endpoint());
    let (source, destination) = (Ctl::new(&stable, &[]), Ctl::new(&survivor, &[]));
    let odd =
        [(vec![0xff, 0], vec![0xfe]), (vec![0], Vec::new()), (b"large".to_vec(), vec![b'x'; 1_400_000])];
    put_all(&stable, (0..300).map(|n| numbered("old", n)).chain(odd))?;
    let leases = [source.grant("600")?, source.grant("600")?, source.grant("600")?];
    for lease in [&leases[2], &leases[0], &leases[1]] {
        source.run(&["put", &format!("lock/{lease}"), "", "--lease", lease])?;
    }
    let from: Vec<String> = etcd.client_addrs().iter().map(|member| format!("etcd://{member}")).collect();
    let to: Vec<String> = ring.iter().map(|node| node.endpoint()).collect();
    let copy = Follower::start(&["--from", &from.join(","), "--to", &to.join(",")])?;

    // A lease lives beyond its TTL while its holder renews it at the source, and ends when it does there.
    let short = source.grant("3")?;
    let holder = Daemon::start("holder", &mut source.command(&["lease", "keep-alive", &short]))?;
    source.run(&["put", "held", "yes", "--lease", &short])?;
    destination.wait_for("held", "yes")?;
    std::thread::sleep(Duration::from_secs(4));
    destination.wait_for("held", "yes")?;
    drop(holder);
    destination.wait_for("held", "")?;

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writes = (0..).take_while(|_| !is_done.load(Ordering::Relaxed)).map(|n| numbered("new", n));
        let writer = scope.spawn(|| put_all(&stable, writes));
        let mut faults = || {
            let arrives = |value: &str| {
                put_all(&stable, [(b"step".to_vec(), value.into())])?;
                destination.wait_for("step", value)
            };
            source.run(&["del", "--prefix", "old/"])?;
            arrives("deleted")?;
            etcd.kill(0);
            arrives("without a member")?;
            ring.remove(0).kill()?;
            arrives("without a node")
        };
        let survived = faults();
        is_done.store(true, Ordering::Relaxed);
        survived.and(writer.join().map_err(|_| "the writer panicked")?)
    })?;
    let unused = source.grant("700")?;
    let result = copy.cut_over()?;
    println!("{result}");

    let keys = compare(&source, &destination)?;
    ensure(result["verified"] == keys && result["leases"] == 4, || format!("{keys} keys, but {result}"))?;
    let queues = (lock_queue(&source)?, lock_queue(&destination)?);
    ensure(queues.0 == queues.1, || format!("the waiters changed places: {queues:?}"))?;
    let lease = destination.run(&["lease", "timetolive", &unused])?;
    ensure(lease.contains("granted with TTL(700s)"), || lease.clone())?;
    old_watch_is_compacted(&destination, &result)
}

fn expect_error(result: &Value, code: &str, text: &str) -> Res<()> {
    let is_expected = result["error"]["code"] == code && result["error"].to_string().contains(text);
    ensure(is_expected, || format!("expected {code} with {text:?}, but got {result}"))
}

/// Runs a copy without `--follow` that must have this exit code, and returns its result or its error.
fn copy_once(args: &[&str], code: i32) -> Res<Value> {
    let out = cli::run(&[&["copy", "-o", "json"], args].concat())?;
    ensure(out.code == Some(code), || format!("expected exit code {code}: {out:?}"))?;
    serde_json::from_str(if out.stdout.is_empty() { &out.stderr } else { &out.stdout })
        .map_err(|e| format!("{e}: {out:?}"))
}

/// Other data, another writer and compaction each end the copy, and `--overwrite` repairs it.
pub(crate) fn errors() -> Res<()> {
    let mut etcd = Etcd::start(&[loopback(12)], &[])?;
    let ring = Ring::processes(1).start_nodes()?;
    let (from, to) = (format!("etcd://{}", etcd.endpoint(0)), ring[0].endpoint());
    let (source, destination) = (Ctl::new(&etcd.endpoint(0), &[]), Ctl::new(&to, &[]));
    let ends = ["--from", &from, "--to", &to];
    let overwriting = [&ends[..], &["--overwrite"]].concat();
    put_all(&etcd.endpoint(0), (0..400).map(|n| numbered("k", n)))?;

    destination.run(&["put", "stranger", "x"])?;
    expect_error(&copy_once(&ends, 4)?, "KV-COPY-001", "exists only at the destination")?;
    let untouched = destination.json(&["get", "", "--from-key"])?;
    ensure(untouched["count"] == 1, || format!("a refused copy left {untouched}"))?;
    let misnamed = copy_once(&[&overwriting[..], &["--to-collection", "other"]].concat(), 2)?;
    expect_error(&misnamed, "KV-CFG-001", "--to-collection")?;
    let repaired = copy_once(&overwriting, 0)?;
    ensure(repaired["removed"] == 1 && repaired["verified"] == 300, || repaired.to_string())?;
    destination.run(&["del", "", "--from-key"])?;

    let copy = Follower::start(&ends)?;
    destination.run(&["del", "k/7"])?;
    expect_error(&copy.result()?, "KV-COPY-001", "another writer")?;

    // The restart breaks the watch, so the copy must resume from a revision that is gone by then.
    let copy = Follower::start(&ends)?;
    copy.signal("STOP")?;
    etcd.kill(0);
    etcd.start_missing()?;
    put_all(&etcd.endpoint(0), (0..3).map(|n| numbered("k", n)))?;
    source.run(&["compact", "404"])?;
    copy.signal("CONT")?;
    expect_error(&copy.result()?, "KV-COL-001", "compacted")?;

    expect_error(&copy_once(&ends, 4)?, "KV-COPY-001", "another value")?;
    let repaired = copy_once(&overwriting, 0)?;
    ensure(repaired["copied"] == 3 && repaired["skipped"] == 297, || repaired.to_string())?;
    compare(&source, &destination)?;
    old_watch_is_compacted(&destination, &repaired)?;

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writes = (0..).take_while(|_| !is_done.load(Ordering::Relaxed)).map(|n| numbered("k", n));
        let writer = scope.spawn(|| put_all(&etcd.endpoint(0), writes));
        let busy = until("a writer is noticed", TIMEOUT, || copy_once(&overwriting, 8));
        is_done.store(true, Ordering::Relaxed);
        writer.join().map_err(|_| "the writer panicked")??;
        busy.and_then(|busy| ensure(busy["settled"] == false, || busy.to_string()))
    })?;
    expect_error(&copy_once(&["--from", &format!("etcd://{to}"), "--to", &to], 2)?, "KV-CFG-001", "itself")?;
    let swapped =
        cli::run(&["copy", "--from", &format!("etcd://{to}"), "--to", &etcd.endpoint(0), "--overwrite"])?;
    ensure(swapped.code != Some(0) && swapped.stderr.contains("of a kvnode"), || format!("{swapped:?}"))?;
    expect_error(&copy_once(&["--from", &to, "--to", &to, "--follow"], 2)?, "KV-CFG-001", "etcd://")?;
    expect_error(
        &copy_once(&["--from", &etcd.endpoint(0), "--to", &to], 2)?,
        "KV-CFG-001",
        &format!("--from {from}"),
    )?;
    etcd.kill(0);
    expect_error(&copy_once(&ends, 6)?, "KV-CONN-001", "the source")
}

/// Relays connections to `target`. `largest` becomes the most bytes that it has sent in answer to one gRPC
/// call.
fn relay(listener: &TcpListener, target: &str, largest: &Arc<AtomicUsize>) -> std::io::Result<()> {
    const DATA: u8 = 0;
    loop {
        let (mut client, mut server) = (listener.accept()?.0, TcpStream::connect(target)?);
        let (mut requests, mut upstream, largest) =
            (client.try_clone()?, server.try_clone()?, Arc::clone(largest));
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        std::thread::spawn(move || std::io::copy(&mut requests, &mut upstream));
        std::thread::spawn(move || -> std::io::Result<()> {
            let mut streams = BTreeMap::<_, usize>::new();
            loop {
                // The head of an HTTP/2 frame: length, type, flags and stream.
                let mut head = [0; 9];
                server.read_exact(&mut head)?;
                let [a, b, c, kind, _, stream @ ..] = head;
                let mut payload = vec![0; usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c)];
                server.read_exact(&mut payload)?;
                let bytes = streams.entry(stream).or_default();
                *bytes += if kind == DATA { payload.len() } else { 0 };
                largest.fetch_max(*bytes, Ordering::Relaxed);
                client.write_all(&[&head[..], &payload].concat())?;
            }
        });
    }
}

/// Many small keys do not make the copy ask for all the large ones that follow them at once.
pub(crate) fn pages() -> Res<()> {
    const VALUE_BYTES: usize = 100_000;
    let etcd = Etcd::start(&[loopback(12)], &[])?;
    let ring = Ring::processes(1).start_nodes()?;
    let small = (0..2500).map(|n| (format!("/registry/events/{n}").into_bytes(), Vec::new()));
    let large = (0..300).map(|n| (format!("/registry/secrets/{n}").into_bytes(), vec![b'x'; VALUE_BYTES]));
    put_all(&etcd.endpoint(0), small.chain(large))?;

    let listener = TcpListener::bind((loopback(13), 2379)).map_err(|e| e.to_string())?;
    let (target, largest) = (etcd.endpoint(0), Arc::new(AtomicUsize::new(0)));
    let measured = Arc::clone(&largest);
    std::thread::spawn(move || relay(&listener, &target, &measured));
    let (from, to) = (format!("etcd://{}", loopback(13)), ring[0].endpoint());
    let result = copy_once(&["--from", &from, "--to", &to, "--timeout", "60s"], 0)?;
    let largest = largest.load(Ordering::Relaxed);
    ensure(result["verified"] == 2800 && (VALUE_BYTES..65 * VALUE_BYTES).contains(&largest), || {
        format!("the largest response had {largest} bytes: {result}")
    })
}

/// The source requires a client certificate and a login, and forgets the login when it restarts.
pub(crate) fn secured() -> Res<()> {
    let dir = scratch("certificates")?;
    std::fs::remove_dir_all(&dir).map_err(|e| e.to_string())?;
    let dir = scratch("certificates")?.display().to_string();
    for args in [&["authority"][..], &["node", &loopback(12).to_string()], &["client", "nobody"]] {
        output(bare_command()?.arg("certs").args(args).args(["--dir", &dir]))?;
    }
    let [ca, cert, key, client_cert, client_key, password, wrong] =
        ["ca.pem", "node.pem", "node-key.pem", "nobody.pem", "nobody-key.pem", "password", "wrong"]
            .map(|f| format!("{dir}/{f}"));
    std::fs::write(&password, "se cret\r\n")
        .and(std::fs::write(&wrong, "other"))
        .map_err(|e| e.to_string())?;
    let flags = [
        "--cert-file",
        &cert,
        "--key-file",
        &key,
        "--trusted-ca-file",
        &ca,
        "--client-cert-auth",
        "--bcrypt-cost=4",
    ];
    let mut etcd = Etcd::start(&[loopback(12)], &flags)?;
    let url = format!("https://{}", etcd.endpoint(0));
    let mut source = Ctl::new(&url, &["--cacert", &ca, "--cert", &client_cert, "--key", &client_key]);
    until("etcd is ready", TIMEOUT, || source.run(&["put", "k", "before"]))?;
    for args in [
        &["user", "add", "root:root"][..],
        &["role", "add", "root"],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "reader:se cret"],
        &["role", "add", "all"],
        &["role", "grant-permission", "all", "read", "", "--prefix"],
        &["user", "grant-role", "reader", "all"],
        &["auth", "enable"],
    ] {
        source.run(args)?;
    }
    source.0.push("--user=root:root".to_owned());

    let ring = Ring::processes(1).start_nodes()?;
    let (from, to) = (format!("etcd://{}", etcd.endpoint(0)), ring[0].endpoint());
    let mut args = vec!["--from", &from, "--to", &to, "--from-ca-file", &ca];
    let anonymous = cli::run(&[&["copy", "--timeout", "2s"], &args[..]].concat())?;
    ensure(anonymous.code != Some(0) && anonymous.stderr.contains("--from-cert-file"), || {
        format!("{anonymous:?}")
    })?;
    args.extend(["--from-cert-file", &client_cert, "--from-key-file", &client_key]);
    expect_error(&copy_once(&args, 7)?, "KV-CONN-004", "--from-user")?;
    args.extend(["--from-user", "reader", "--from-password-file"]);
    expect_error(&copy_once(&[&args[..], &[&wrong]].concat(), 7)?, "KV-CONN-004", "authentication failed")?;
    args.push(&password);

    let copy = Follower::start(&args)?;
    etcd.kill(0);
    etcd.start_missing()?;
    let lease = until("etcd is ready again", TIMEOUT, || source.grant("600"))?;
    source.run(&["put", "k", "after", "--lease", &lease])?;
    let destination = Ctl::new(&to, &[]);
    destination.wait_for("k", "after")?;
    copy.cut_over()?;
    compare(&source, &destination).map(drop)
}
