//! One user gives every protocol the same abuse, on a nearly full durable ring whose address space is
//! limited.

mod calls;
pub(crate) mod large_reads;
mod rows;

use calls::{COOKIE, Call, DNS_PORT, Outcome, Response};
use client::{Client, Value};
use harness::poll::ensure;
use harness::process::bare_command;
use harness::{Res, Ring};
use rows::{LARGE_BYTES, Row, SHARED};
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const LIMIT_MIB: u64 = 256;
const EXCESS_MIB_MAX: u64 = 40;
/// With the other keys, this fills 86 % of the memory for data.
const FILLER_MIB: usize = 156;
const MEDIUM_BYTES: usize = 100_000;
/// A response of this size is no refusal.
const SERVED_BYTES_MIN: usize = 2000;
/// Responses of less than this are those to the test's own small calls.
const RELEASED_BYTES_MAX: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone)]
struct User {
    ip: Ipv4Addr,
    token: String,
}

impl User {
    async fn send(&self, call: &Call) -> Outcome<Response> {
        call.send(call.connect(self.ip).await?, &self.token).await
    }

    async fn put(&self, target: String, body: Vec<u8>) -> Outcome<()> {
        let head = self.send(&Call::Http(format!("PUT /v1/{target}"), body.into())).await?.read().await?;
        Ok(ensure(head.starts_with(b"HTTP/1.1 200"), || format!("{target}: {head:?}"))?)
    }

    /// What the node holds for the responses to all clients.
    async fn response_bytes(&self) -> Outcome<usize> {
        let mut response = self.send(&rows::get("/metrics")).await?;
        let mut page = String::new();
        loop {
            let rest = page.split_once(r#"kvnode_memory_class_bytes{class="responses"} "#);
            if let Some((number, _)) = rest.and_then(|(_, rest)| rest.split_once('\n')) {
                return Ok(number.trim().parse()?);
            }
            let more = response.read().await?;
            ensure(!more.is_empty(), || format!("the metrics lack the responses: {page:.400}"))?;
            page += &String::from_utf8_lossy(&more);
        }
    }
}

/// Reads until it is clear whether a call was served. The only acceptable refusals are those of the budget
/// and of a full node.
async fn is_served(response: &mut Response, bytes_min: usize) -> Outcome<bool> {
    let mut text = String::new();
    loop {
        let (more, has_ended) = match response.read().await {
            Ok(bytes) if bytes.is_empty() => return Ok(false),
            Ok(bytes) => (String::from_utf8_lossy(&bytes).into_owned(), false),
            Err(error) => (error.to_string(), true),
        };
        text += &more;
        let refusals = [
            "HTTP/1.1 507",
            "HTTP/1.1 429",
            "KV-REQ-00",
            "KV-OP-003",
            "KV-OP-004",
            "not enough memory",
            "too many requests",
            "space exceeded",
            "abort",
            "timeout",
        ];
        if refusals.iter().any(|refusal| text.contains(refusal)) {
            return Ok(false);
        }
        ensure(!has_ended && (text.starts_with("HTTP/1.1 200") || !text.starts_with("HTTP/")), || {
            format!("an unexpected error: {text:.400}")
        })?;
        if text.len() >= bytes_min {
            return Ok(true);
        }
    }
}

/// Sends a call on so many connections, and returns how many were served. All stay open, unread, until the
/// end.
async fn burst(user: &User, call: &Call, connections: usize, bytes_min: usize) -> Outcome<usize> {
    let one = |(user, call): (User, Call)| async move {
        let mut response = user.send(&call).await?;
        Outcome::Ok((is_served(&mut response, bytes_min).await?, response))
    };
    let all = JoinSet::from_iter(vec![(user.clone(), call.clone()); connections].into_iter().map(one));
    let open = all.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?;
    sleep(Duration::from_millis(500)).await;
    Ok(open.iter().filter(|(is_served, _)| *is_served).count())
}

async fn largest_requests(user: &User, row: &Row) -> Outcome<usize> {
    let mut served = 0;
    for connections in [1, 16, 16, 16] {
        served += burst(user, &row.largest, connections, 1).await?;
    }
    Ok(served)
}

async fn waiters(ring: &Ring, user: &User, waker: &User, row: &Row) -> Outcome<usize> {
    let connect = |(call, ip): (Call, _)| async move { call.connect(ip).await };
    let sockets = JoinSet::from_iter(vec![(row.waiter.clone(), user.ip); 1000].into_iter().map(connect));
    let (sockets, mut all) =
        (sockets.join_all().await.into_iter().collect::<Outcome<Vec<_>>>()?, JoinSet::new());
    if !row.is_watch {
        ring.node(0)?.signal("STOP")?;
    }
    for socket in sockets {
        let mut response = row.waiter.send(socket, &user.token).await?;
        all.spawn(async move { is_served(&mut response, SERVED_BYTES_MIN).await });
    }
    ring.node(0)?.signal("CONT")?;
    let mut served = 0;
    loop {
        // A watch that has begun too late gets the next change.
        match timeout(Duration::from_secs(2), all.join_next()).await {
            Ok(Some(done)) => served += usize::from(done??),
            Ok(None) => return Ok(served),
            Err(_) => {
                waker
                    .put("kv/wake".to_owned(), format!("{:?}", Instant::now()).into_bytes().repeat(2000))
                    .await?
            }
        }
    }
}

/// Writes and reads until that fails, and keeps the longest time for both in `slowest`.
async fn stay_quiet(kv: &Client, slowest: &mut Duration) -> Outcome<usize> {
    loop {
        let began = Instant::now();
        kv.put("quiet", Value::bytes(&[7; 10_000]))
            .await
            .map_err(|e| format!("the quiet user's write: {e}"))?;
        kv.get("quiet").await.map_err(|e| format!("the quiet user's read: {e}"))?;
        *slowest = began.elapsed().max(*slowest);
        sleep(Duration::from_millis(20)).await;
    }
}

async fn fill(kv: &Client, user: &User) -> Outcome<()> {
    kv.put("large", Value::bytes(&vec![b'x'; LARGE_BYTES])).await?;
    kv.put("medium", Value::string(&"x".repeat(MEDIUM_BYTES))).await?;
    for number in 0..50 {
        user.put(format!("kv/tree/{number}"), vec![b'x'; MEDIUM_BYTES]).await?;
        let instance = format!(r#"{{"Name":"web","ID":"{number}","Address":"10.2.1.{number}","Port":80}}"#);
        user.put("agent/service/register".to_owned(), instance.into()).await?;
    }
    for number in 0..FILLER_MIB * 16 {
        kv.put(&format!("filler/{number}"), Value::bytes(&vec![b'x'; 65_000])).await?;
    }
    Ok(())
}

/// The connections of the last abuse are closed, so the node has to release their responses. Until then,
/// these count to the user's share.
async fn await_end_of_last_abuse(ring: &Ring, user: &User) -> Outcome<()> {
    // A node answers on a closed HTTP/1 connection for another ten seconds.
    let sockets = format!("/proc/{}/fd", ring.pids()[0]);
    let deadline = Instant::now() + Duration::from_secs(15);
    while std::fs::read_dir(&sockets)?.count() > 100 && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
    }
    while let bytes @ RELEASED_BYTES_MAX.. = user.response_bytes().await? {
        ensure(Instant::now() < deadline, || format!("closed connections still hold {bytes} bytes"))?;
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn abuse(ring: &Ring, [noisy, quiet]: [User; 2], rows: &[Row]) -> Outcome<()> {
    let kv = Client::builder([ring.endpoint(0)]).token(&quiet.token).connect().await?;
    for row in rows {
        let served = burst(&noisy, &row.largest, 1, 1).await?;
        ensure(served == 1, || format!("{}: a node with free memory refused the largest request", row.name))?;
    }
    fill(&kv, &quiet).await?;
    let mut faults = Vec::new();
    for (row, kind) in rows
        .iter()
        .flat_map(|row| ["largest requests", "unread responses", "waiters"].map(|kind| (row, kind)))
    {
        await_end_of_last_abuse(ring, &quiet).await?;
        // This resets the peak.
        ring.pids().iter().try_for_each(|pid| std::fs::write(format!("/proc/{pid}/clear_refs"), "5"))?;
        let load = async {
            match kind {
                "largest requests" => largest_requests(&noisy, row).await,
                "unread responses" => burst(&noisy, &row.unread, 100, SERVED_BYTES_MIN).await,
                _ => waiters(ring, &noisy, &quiet, row).await,
            }
        };
        let mut slowest = Duration::ZERO;
        let served = tokio::select! {
            served = timeout(TIMEOUT, load) => served.unwrap_or_else(|late| Err(late.into())),
            failed = stay_quiet(&kv, &mut slowest) => failed,
        };
        // A node that has ended has no peak.
        let peaks = ring.nodes().map(|node| node.peak_resident_mib()).collect::<Res<Vec<_>>>()?;
        let line = format!(
            "{}, {kind}: {served:?} served, peaks of {peaks:?} MiB, the quiet user waited {slowest:.1?}",
            row.name
        );
        println!("{line}");
        let served_min = match (row.name, kind) {
            // They make four copies of the largest value, for which a nearly full node has no room.
            ("JSON" | "dashboard", "largest requests") => 0,
            (_, "waiters") if row.is_watch => 900,
            _ => 1,
        };
        let is_reached = served.is_ok_and(|count| count >= served_min);
        if !is_reached || peaks.iter().any(|peak| *peak > LIMIT_MIB + EXCESS_MIB_MAX) {
            faults.push(format!("{}, {kind}", row.name));
        }
    }
    Ok(ensure(faults.is_empty(), || format!("failed: {}", faults.join("; ")))?)
}

fn run() -> Outcome<()> {
    let rows = rows::all();
    for entry in std::fs::read_dir(harness::binary::workspace().join("protocols"))? {
        let name = entry?.file_name();
        ensure(rows.iter().any(|row| name == row.folder), || {
            format!("protocols/{} has no row", name.display())
        })?;
    }
    let folder = tempfile::tempdir()?;
    let users = folder.path().join("users.toml").display().to_string();
    let add = |name: &str, rights: &[&str]| {
        let output = bare_command()?
            .args(["user", "add", name, "--monitor"])
            .args(rights)
            .env("KVNODE_USERS", &users)
            .output()?;
        Outcome::Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    let tokens = [add("noisy", &["--write", ""])?, add("quiet", &["--write", ""])?];
    add("anonymous", &[])?;
    let program = bare_command()?.get_program().to_owned();
    let limited = move || {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"ulimit -v 2097152; exec "$0" "$@""#]).arg(&program);
        shell
    };
    let ring = Ring::processes(3)
        .command(limited)
        .flags(&[
            "--max-memory",
            &format!("{LIMIT_MIB}MiB"),
            "--users",
            &users,
            "--jsonrpc-bytes-max",
            "16MiB",
        ])
        .flags(&[
            "--etcd-collection",
            SHARED,
            "--consul-collection",
            SHARED,
            "--dns-listen",
            &format!("{{ip}}:{DNS_PORT}"),
        ])
        .flags(&[
            "--erlang-listen",
            "{ip}",
            "--erlang-cookie",
            COOKIE,
            "--erlang-epmd",
            "0",
            "--erlang-user",
            "noisy",
        ])
        .start_durable(folder.path())?;
    platform::raise_open_files_limit();
    tokio::runtime::Runtime::new()?.block_on(abuse(
        &ring,
        tokens.map(|token| User { ip: ring.ip(0), token }),
        &rows,
    ))
}

/// No node ends or exceeds its limit by much, and a quiet user is served throughout.
pub(crate) fn every_protocol() -> Res<()> {
    run().map_err(|error| error.to_string())
}
