//! The private node of `restore --rehearse`, which runs on a thread of the command and ends with it. The
//! backup is restored into that node, to show that it can be restored and how long that takes.
//!
//! Invariants:
//! 1. It takes no setting from the environment except the memory limit. So it has no join address, directory
//!    or destination.
//! 2. It listens only on loopback, and requires a login.
//! 3. Nothing is restored into a node that has another ring name than the random one of this rehearsal.

use crate::Serve;
use crate::backups::report;
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::Output;
use backup::Summary;
use client::{Client, v1};
use config::Settings;
use core::time::Duration;
use errors::Diagnostic;
use formats::health::age_text;
use serde_json::json;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Instant;
use tokio::sync::oneshot;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const START_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct Rehearsal {
    /// The command's options, changed to reach this node.
    pub(super) target: ClientOptions,
    ring_name: String,
    /// The root token, unless the node has the command's secret.
    token: Option<String>,
}

/// The end of the node's thread.
pub(super) struct NodeEnd(oneshot::Receiver<Result<(), Diagnostic>>);

fn cannot_start(cause: impl ToString) -> Diagnostic {
    let fix = "check this machine's loopback interface, and its limits on threads and open files";
    Diagnostic::new(errors::INTERNAL, "cannot start a node for the rehearsal", cause.to_string(), fix)
}

impl NodeEnd {
    /// Waits until the node has stopped. Returns `Ok` if a signal has stopped it.
    pub(super) async fn wait(&mut self) -> Result<(), Diagnostic> {
        (&mut self.0).await.map_err(cannot_start)?
    }
}

impl Rehearsal {
    /// Starts a node whose limits admit the backup.
    pub(super) fn start(
        serve: Serve,
        target: &ClientOptions,
        backup: &Summary,
    ) -> Result<(Rehearsal, NodeEnd), Diagnostic> {
        // This only finds a free port, and releases it for the node to bind.
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|listener| listener.local_addr());
        let endpoint = free.map_err(cannot_start)?.to_string();
        let (ring_name, secret) = (
            format!("rehearsal-{:08x}", rand::random::<u32>()),
            target.secrets.as_ref().map(|all| all.current()),
        );
        let token = match &secret {
            Some(secret) => secret.in_use().root_token().to_owned(),
            None => format!("{:032x}", rand::random::<u128>()),
        };
        let login = secret.as_ref().map_or(("root-token", token.clone()), |secret| ("secret", secret.text()));
        let (env, defaults) = (config::environment()?, Settings::default().core);
        let [key_bytes, value_bytes] = [
            backup.key_bytes_max.max(defaults.key_bytes_max),
            backup.value_bytes_max.max(defaults.value_bytes_max),
        ]
        .map(|bytes| bytes.to_string());
        let mut flags = vec![
            ("listen", "127.0.0.1:0"),
            ("http-listen", endpoint.as_str()),
            ("ring-name", ring_name.as_str()),
            ("replication-factor", "1"),
            ("key-bytes-max", key_bytes.as_str()),
            ("value-bytes-max", value_bytes.as_str()),
            ("log", "error"),
            (login.0, login.1.as_str()),
        ];
        flags.extend(config::env_value(&env, "KVNODE_MAX_MEMORY").map(|limit| ("max-memory", limit)));
        let settings = Settings { is_rehearsal: true, ..Settings::from_flags(&flags)? };
        let (sender, ended) = oneshot::channel();
        let thread = std::thread::Builder::new().name("rehearsal".to_owned());
        thread.spawn(move || _ = sender.send(serve(settings))).map_err(cannot_start)?;

        let mut target = target.clone();
        (target.endpoint, target.local, target.files) = (vec![endpoint], None, tls::Files::default());
        target.replace_token(token.clone());
        Ok((Rehearsal { target, ring_name, token: secret.is_none().then_some(token) }, NodeEnd(ended)))
    }

    /// Waits until the node has created its ring.
    pub(super) async fn connect(&self) -> Result<Client, Diagnostic> {
        let began = Instant::now();
        let attempt = async || {
            let client = self.target.connect().await?;
            let status = client.status().await.map_err(diagnose)?;
            let is_ready = status.ring_name == self.ring_name && status.phase() == v1::Phase::Member;
            is_ready.then_some(client).ok_or_else(|| cannot_start("it has not created its ring"))
        };
        loop {
            match attempt().await {
                Err(_) if began.elapsed() < START_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// The result of a rehearsal that has taken `duration`. If the node keeps running, it says how to reach
    /// it.
    pub(super) fn output(
        &self,
        path: &Path,
        backup: &Summary,
        duration: Duration,
        keeps_running: bool,
    ) -> Output {
        let name = crate::backups::file::name(path);
        let mut output = report::output(&format!("rehearsed the restore of {name}"), path, backup);
        let age_s = backup.header.as_ref().map(|header| auth::now_s().saturating_sub(header.time_ms / 1000));
        output.json["age_seconds"] = json!(age_s);
        output.json["duration_seconds"] = json!(duration.as_secs_f64());
        let mut facts = Vec::from_iter(age_s.map(|age_s| ("age", age_text(age_s))));
        facts.push(("took", format!("{:.1} s", duration.as_secs_f64())));
        if keeps_running {
            let endpoint = self.target.endpoints().concat();
            for (name, text) in [("endpoint", Some(&endpoint)), ("token", self.token.as_ref())] {
                output.json[name] = json!(text);
                facts.extend(text.map(|text| (name, text.clone())));
            }
            let login = if self.token.is_some() { "that token" } else { "the same secret" };
            output.notes.push(format!(
                "the node runs until Ctrl-C; commands reach it with --endpoint {endpoint} and {login}"
            ));
        }
        for (name, text) in facts {
            output.plain.extend(format!("{}\n", report::line(name, &text)).bytes());
            output.table.push(vec![name.to_owned(), text]);
        }
        output
    }
}
