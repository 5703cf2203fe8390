//! Exports into a pipe, during which the node restarts.

use super::{Ran, connect, run};
use crate::common::folder::Folder;
use crate::common::launch::{self, kvnode};
use client::Value;
use harness::address::addresses;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::block_in_place;

const KEYS: usize = 150;
const VALUE_BYTES: usize = 60_000;
/// More than an export keeps in memory, and less than all keys.
const PAUSE_AFTER_BYTES: usize = 7 << 20;

/// Relays connections to `node`. Once, after `PAUSE_AFTER_BYTES`, it sets `is_paused` and waits until that is
/// cleared.
async fn relay(listener: TcpListener, node: SocketAddr, is_paused: watch::Sender<bool>) {
    let total = Arc::new(AtomicUsize::new(0));
    while let Ok((client, _)) = listener.accept().await {
        let (total, is_paused) = (Arc::clone(&total), is_paused.clone());
        tokio::spawn(async move {
            let mut pause = is_paused.subscribe();
            pause.wait_for(|is_paused| !is_paused).await.map(drop).unwrap();
            let (mut from_client, mut to_client) = client.into_split();
            let (mut from_node, mut to_node) = TcpStream::connect(node).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_node).await });
            let mut buffer = vec![0; 64 << 10];
            while let Ok(bytes @ 1..) = from_node.read(&mut buffer).await {
                let before = total.fetch_add(bytes, Ordering::SeqCst);
                if (before..before + bytes).contains(&PAUSE_AFTER_BYTES) {
                    is_paused.send_replace(true);
                }
                pause.wait_for(|is_paused| !is_paused).await.map(drop).unwrap();
                if to_client.write_all(&buffer[..bytes]).await.is_err() {
                    return;
                }
            }
        });
    }
}

/// Exports keys whose values start with "old". In the middle, the node restarts and all of them become "new".
async fn export_through_restart(folder: &Folder, temporary: &str) -> Ran {
    let mut ring =
        block_in_place(|| launch::new_ring_at(&addresses::<1>()).start_durable(&folder.path("")).unwrap());
    let kv = connect(ring.node(0).unwrap()).await;
    for n in 0..KEYS {
        kv.put(&format!("k{n}"), Value::string(&format!("old{}", "x".repeat(VALUE_BYTES)))).await.unwrap();
    }
    let (listener, is_paused) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), watch::Sender::new(false));
    let mut command = kvnode();
    command.args(["export", "--timeout", "60s", "--endpoint", &listener.local_addr().unwrap().to_string()]);
    command.env("TMPDIR", folder.path(temporary));
    tokio::spawn(relay(listener, ring.client_addrs()[0], is_paused.clone()));
    let mut export = tokio::task::spawn_blocking(move || command.output().unwrap());
    let mut pause = is_paused.subscribe();
    tokio::select! {
        () = async { pause.wait_for(|is_paused| *is_paused).await.map(drop).unwrap() } => {}
        ended = &mut export => panic!("it ended early: {}", String::from_utf8_lossy(&ended.unwrap().stderr)),
    }

    block_in_place(|| ring.stop(0).and_then(|()| ring.start_node(0)).unwrap());
    let rows: String = (0..KEYS).map(|n| format!("k{n},new\n")).collect();
    let csv = format!("key,value\n{rows}");
    assert_eq!(run(ring.node(0).unwrap(), &["import", "-", "--overwrite"], csv.as_bytes()).code, 0);
    is_paused.send_replace(false);
    let output = export.await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { code: output.status.code().unwrap(), out: text(output.stdout), err: text(output.stderr) }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, but in the gate"]
async fn a_pipe_gets_one_instant_although_the_node_restarts() {
    let Ran { code, out, err } = export_through_restart(&Folder::new("export-restart"), "").await;
    assert!(code == 0 && err.contains("attempt 1 of"), "{code}: {err}");
    assert_eq!((out.lines().count(), out.matches(r#""new""#).count()), (KEYS, KEYS));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn without_a_temporary_file_a_pipe_gets_no_second_instant_and_no_mark_of_an_end() {
    let Ran { code, out, err } = export_through_restart(&Folder::new("export-no-room"), "missing").await;
    assert!(code == 4 && err.contains("KV-SNAP-001") && err.contains("TMPDIR"), "{code}: {err}");
    assert!(out.contains(r#""old"#) && !out.contains(r#""new""#) && !out.contains("\t \t"));
}
