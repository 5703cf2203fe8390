//! The restore of one collection when its command is stopped or its leader is lost.

use super::{TIMEOUT, connect, done, noise, path};
use crate::common::folder::Folder;
use crate::common::launch::{self, kvnode};
use client::{Client, Value};
use harness::process::Node;
use serde_json::Value as Json;
use std::process::{Child, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A `kvnode restore --overwrite` whose connections have stalled in the middle of its blocks.
struct Stalled {
    command: Child,
    resume: CancellationToken,
    _proxy: JoinSet<()>,
}

async fn forward(client: TcpStream, node: TcpStream, stalled: CancellationToken, resume: CancellationToken) {
    let ((from_client, mut to_client), (mut from_node, mut to_node)) =
        (client.into_split(), node.into_split());
    let requests = async {
        let mut start = from_client.take(100 << 10);
        tokio::io::copy(&mut start, &mut to_node).await?;
        if start.limit() == 0 {
            stalled.cancel();
            resume.cancelled().await;
            tokio::io::copy(&mut start.into_inner(), &mut to_node).await?;
        }
        to_node.shutdown().await
    };
    let _ = tokio::join!(requests, tokio::io::copy(&mut from_node, &mut to_client));
}

impl Stalled {
    async fn start(node: &Node, file: &str) -> Stalled {
        let (listener, node) = (TcpListener::bind((node.ip(), 0)).await.unwrap(), node.client_addr());
        let endpoint = format!("--endpoint={}", listener.local_addr().unwrap());
        let (stalled, resume, mut proxy) =
            (CancellationToken::new(), CancellationToken::new(), JoinSet::new());
        let tokens = (stalled.clone(), resume.clone());
        proxy.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                let node = TcpStream::connect(node).await.unwrap();
                connections.spawn(forward(client, node, tokens.0.clone(), tokens.1.clone()));
            }
        });
        let mut command = kvnode();
        command.args(["restore", file, "--overwrite", "--timeout=30s", "-o", "json", &endpoint]);
        let command =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        timeout(TIMEOUT, stalled.cancelled()).await.unwrap();
        Stalled { command, resume, _proxy: proxy }
    }

    /// Lets the command go on, and returns its result or error.
    async fn finish(self) -> Json {
        self.resume.cancel();
        let command = self.command;
        let out = spawn_blocking(|| command.wait_with_output()).await.unwrap().unwrap();
        serde_json::from_slice(&[out.stdout, out.stderr].concat()).unwrap()
    }
}

/// Saves six keys in three blocks, and then writes a seventh.
async fn save_jobs(kv: &Client, node: &Node, file: &str) {
    for n in 0..6 {
        kv.collection("jobs").put(&format!("k{n}"), &noise(n, 400 << 10)).await.unwrap();
    }
    done(node, &["backup", file, "--collection", "jobs"]);
    kv.collection("jobs").put("later", &Value::int(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_restore_survives_the_loss_of_the_leader_while_it_loads() {
    let (folder, mut nodes) = (Folder::new("collection-leader-lost"), Vec::from(launch::ring::<3>()));
    let (file, kv) = (path(&folder, "jobs.backup"), connect(&nodes[0]).await);
    save_jobs(&kv, &nodes[0], &file).await;
    let leader = kv.describe_collection("jobs").await.unwrap().leader_address;
    let leader =
        nodes.remove(nodes.iter().position(|node| leader == format!("{}:14195", node.ip())).unwrap());
    let restore = Stalled::start(&nodes[0], &file).await;
    assert_eq!(kv.describe_collection("jobs").await.unwrap().keys, 7, "clients see none of the staged copy");
    leader.kill().unwrap();
    let result = restore.finish().await;
    assert_eq!(result["collection"], "jobs", "{result}");
    let kv = connect(&nodes[1]).await;
    assert_eq!(kv.describe_collection("jobs").await.unwrap().keys, 6);
    assert!(kv.collection("jobs").get("k5").await.unwrap().unwrap().value == Some(noise(5, 400 << 10)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_is_stopped_or_superseded_changes_nothing() {
    let (folder, node) = (Folder::new("collection-interrupted"), launch::node());
    let (file, kv) = (path(&folder, "jobs.backup"), connect(&node).await);
    save_jobs(&kv, &node, &file).await;
    let restore = Stalled::start(&node, &file).await;
    harness::daemon::signal("INT", &[restore.command.id()]).unwrap();
    let result = restore.finish().await;
    assert_eq!(result["error"]["code"], "KV-BAK-008", "{result}");

    let restore = Stalled::start(&node, &file).await;
    let begin = client::v1::BeginCollectionRestoreRequest {
        collection: "jobs".into(),
        overwrite: true,
        ..Default::default()
    };
    let rival = kv.begin_collection_restore(begin).await.unwrap();
    let result = restore.finish().await;
    assert_eq!(result["error"]["code"], "KV-BAK-011", "{result}");
    assert_eq!(kv.describe_collection("jobs").await.unwrap().keys, 7);
    // The failed command has cancelled only its own restore.
    let keep_alive = client::v1::LoadCollectionBlockRequest {
        collection: "jobs".into(),
        restore: rival,
        ..Default::default()
    };
    kv.load_collection_block(keep_alive).await.unwrap();
}
