//! Many users, large roles, and many calls about them at once.

use crate::common::folder::Folder;
use crate::common::rooted::ROOT_TOKEN;
use auth::ring_users::{RingUser, Role};
use auth::users_file::{UserEntry, hash_of};
use client::Client;
use harness::process::Node;
use proto::etcd::etcdserverpb::auth_client::AuthClient;
use proto::etcd::etcdserverpb::{AuthUserAddRequest, AuthenticateRequest};
use proto::v1;
use std::time::Duration;
use tokio::task::JoinSet;

async fn connect(node: &Node, token: &str) -> Client {
    Client::builder([node.endpoint()]).token(token).deadline(Duration::from_mins(1)).connect().await.unwrap()
}

/// A user whose token and prefix are its name.
fn user(name: &str, role: &str) -> v1::User {
    let entry =
        UserEntry { tokens: vec![hash_of(name)], write: vec![name.to_owned()], ..UserEntry::default() };
    RingUser { roles: vec![role.to_owned()], ..entry.into() }.to_wire(name, 0)
}

fn put_users(put_users: Vec<v1::User>) -> v1::ApplyUsersRequest {
    v1::ApplyUsersRequest { put_users, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_role_is_not_copied_for_each_of_its_users() {
    let folder = Folder::new("large-role");
    let [node] = &folder.rooted_ring(&[]);
    let (root, before) = (connect(node, ROOT_TOKEN).await, node.peak_resident_mib().unwrap());
    let read = (0..200).map(|n| format!("{n:/<1000}")).collect();
    let put_roles =
        vec![Role { permissions: UserEntry { read, ..UserEntry::default() } }.to_wire("large", 0)];
    let users = put_users((0..1000).map(|n| user(&format!("u{n}"), "large")).collect());
    root.apply_users(v1::ApplyUsersRequest { put_roles, ..users }).await.unwrap();
    let grown = node.peak_resident_mib().unwrap().saturating_sub(before);
    assert!(grown < 50, "it took {grown} MiB");

    folder.run_as("u7", node, "put u7 v").ok();
    folder.run_as("u7", node, &format!("get {:/<1000}", 199)).fails(3, "KV-KEY-001");
    folder.root(node, "user role remove large").ok();
    folder.run_as("u7", node, &format!("get {:/<1000}", 199)).fails(7, "KV-ACC-003");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiting_changes_of_a_removed_administrator_are_refused() {
    let folder = Folder::new("waiting-changes");
    let [node] = &folder.rooted_ring(&[]);
    let root = connect(node, ROOT_TOKEN).await;
    root.apply_users(put_users(vec![user("admin", "root")])).await.unwrap();
    let (admin, mut writers) = (connect(node, "admin").await, JoinSet::new());
    let (started, mut has_started) = tokio::sync::watch::channel(());
    for writer in 0..20 {
        let (admin, started) = (admin.clone(), started.clone());
        writers.spawn(async move {
            let mut n = 0;
            while admin.apply_users(put_users(vec![user(&format!("u{writer}-{n}"), "root")])).await.is_ok() {
                started.send_replace(());
                n += 1;
            }
        });
    }
    drop(started);
    has_started.changed().await.unwrap();
    let remove_users = vec!["admin".to_owned()];
    let marker = put_users(vec![user("marker", "root")]);
    root.apply_users(v1::ApplyUsersRequest { remove_users, ..marker }).await.unwrap();
    writers.join_all().await;
    let users = root.list_users(v1::ListUsersRequest::default()).await.unwrap().users;
    assert_eq!(users.iter().max_by_key(|user| user.revision).unwrap().name, "marker");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_thousand_logins_of_one_user_succeed_and_lock_no_one_out() {
    let folder = Folder::new("many-logins");
    let [node] = &folder.rooted_ring(&[]);
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", node.endpoint())).unwrap();
    let clients = [(); 10].map(|()| AuthClient::new(endpoint.connect_lazy()));
    let add = async |name: &str, password: &str| {
        let user = AuthUserAddRequest { name: name.into(), password: password.into(), ..Default::default() };
        let mut request = tonic::Request::new(user);
        request.metadata_mut().insert("token", ROOT_TOKEN.parse().unwrap());
        clients[0].clone().user_add(request).await
    };
    add("busy", "busy").await.unwrap();
    add("quiet", "quiet").await.unwrap();
    let mut logins = JoinSet::new();
    for (n, mut client) in (0..1000).zip(clients.iter().cloned().cycle()) {
        let (name, password) = match n % 400 {
            100 => ("quiet", "quiet"),
            200 => ("quiet", "busy"),
            300 => ("busy", "quiet"),
            _ => ("busy", "busy"),
        };
        let login = AuthenticateRequest { name: name.into(), password: password.into() };
        logins.spawn(async move { client.authenticate(login).await.is_ok() == (name == password) });
    }
    assert_eq!(logins.join_all().await.iter().filter(|is_right| **is_right).count(), 1000);
    assert!(add("long", &"p".repeat(5000)).await.unwrap_err().message().contains("at most 4096 bytes"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn concurrent_confirmations_take_no_thread_each() {
    let folder = Folder::new("many-confirmations");
    let [node] = &folder.rooted_ring(&[]);
    let root = connect(node, ROOT_TOKEN).await;
    root.apply_users(put_users((0..3000).map(|n| user(&format!("u{n}"), "root")).collect())).await.unwrap();
    let threads = || std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap().count();
    let before = threads();
    let sync =
        |client: Client| async move { client.sync_users(v1::SyncUsersRequest::default()).await.unwrap() };
    std::iter::repeat_n(root, 300).map(sync).collect::<JoinSet<_>>().join_all().await;
    assert!(threads() <= before + 4, "{} threads instead of {before}", threads());
}
