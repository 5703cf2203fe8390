//! The kube-apiserver process, and calls to its API through curl.

use harness::daemon::{Daemon, output};
use harness::network::HOST;
use harness::poll::until;
use harness::ring::secured::{CA_FILE, Certificate};
use harness::{Res, Ring};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

/// The limit of calls and waits that are expected to succeed. It allows for a loaded machine.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const START_TIMEOUT: Duration = Duration::from_mins(3);
const PORT: u16 = 6443;
pub(super) const USER: &str = "kube-apiserver";
const SERVING_CERTIFICATE: &str = "serving";
const TOKEN: &str = "test-token";
const TOKEN_FILE: &str = "/run/kube-tokens.csv";

/// A running kube-apiserver. It is killed when dropped.
pub(crate) struct ApiServer(Daemon);

/// Creates the certificates, the ring's user for kube-apiserver, and the API's user for the test.
pub(crate) fn create_credentials(ring: &Ring) -> Res<()> {
    ring.issue_client_certificate(USER)?;
    ring.issue_host_certificate(SERVING_CERTIFICATE)?;
    ring.add_user(USER, &["--collection", "etcd", "--write", "", "--certificate", USER])?;
    std::fs::write(TOKEN_FILE, format!("{TOKEN},test,test,system:masters\n"))
        .map_err(|e| format!("cannot write {TOKEN_FILE}: {e}"))
}

impl ApiServer {
    /// Starts it with the endpoints of all nodes, and waits until it is ready.
    pub(crate) fn start(ring: &Ring) -> Res<ApiServer> {
        ApiServer::start_within(ring, START_TIMEOUT)
    }

    pub(crate) fn start_within(ring: &Ring, timeout: Duration) -> Res<ApiServer> {
        ApiServer::start_on(&ring.endpoints(), timeout)
    }

    /// Starts it with any servers of etcd's API that have certificates of the ring's CA.
    pub(crate) fn start_on(endpoints: &[String], timeout: Duration) -> Res<ApiServer> {
        ApiServer::start_as(Api::DEFAULT, USER, endpoints, &[], timeout)
    }

    /// Starts one of several, with the client certificate of `user` and further flags.
    pub(crate) fn start_as(
        api: Api,
        user: &str,
        endpoints: &[String],
        flags: &[String],
        timeout: Duration,
    ) -> Res<ApiServer> {
        let (client, serving) = (Certificate::named(user), Certificate::named(SERVING_CERTIFICATE));
        let servers: Vec<String> = endpoints.iter().map(|e| format!("https://{e}")).collect();
        let mut command = Command::new("kube-apiserver");
        command.env("no_proxy", "*").env("NO_PROXY", "*").args([
            format!("--etcd-servers={}", servers.join(",")),
            format!("--etcd-cafile={CA_FILE}"),
            format!("--etcd-certfile={}", client.cert_file),
            format!("--etcd-keyfile={}", client.key_file),
            format!("--bind-address={HOST}"),
            format!("--advertise-address={HOST}"),
            format!("--secure-port={}", api.port),
            format!("--tls-cert-file={}", serving.cert_file),
            format!("--tls-private-key-file={}", serving.key_file),
            format!("--token-auth-file={TOKEN_FILE}"),
            format!("--service-account-issuer=https://{HOST}:{PORT}"),
            format!("--service-account-key-file={}", serving.cert_file),
            format!("--service-account-signing-key-file={}", serving.key_file),
            "--service-cluster-ip-range=10.77.1.0/24".to_owned(),
        ]);
        let mut daemon = Daemon::start("kube-apiserver", command.args(flags))?;
        until("kube-apiserver is ready", timeout, || {
            if !daemon.is_running() {
                return Ok(Err("kube-apiserver exited".to_owned()));
            }
            // Polling faster would take the CPU that it needs to start.
            std::thread::sleep(Duration::from_millis(250));
            output(api.curl("/readyz").args(["--max-time", "10"]))?;
            api.list("/api/v1/namespaces/default/configmaps", Read::Cached)?;
            api.call("GET", "/api/v1/namespaces/default", None, TIMEOUT).map(Ok)
        })
        .flatten()
        .map_err(|e| daemon.explain(&e))?;
        Ok(ApiServer(daemon))
    }

    pub(crate) fn log(&self) -> String {
        self.0.log()
    }

    pub(crate) fn explain(&self, error: &str) -> String {
        self.0.explain(error)
    }

    /// The log lines after `offset` that report a failed etcd call or watch, or the reset of a watch cache.
    pub(crate) fn storage_errors(&self, offset: usize) -> Vec<String> {
        const SIGNS: [&str; 5] =
            ["etcdserver:", "rpc error", "watch chan error", "Terminating all watchers", "ListAndWatch"];
        // The etcd client logs every failed attempt. It retries the first kind at another node, and any
        // caller that still fails logs its own line. The second kind polls each endpoint, also one whose node
        // is stopped.
        const HARMLESS: [&str; 2] = ["there is no connection available", "/etcdserverpb.Maintenance/Status"];
        let is_error = |line: &&str| {
            let has_any = |texts: &[&str]| texts.iter().any(|text| line.contains(text));
            has_any(&SIGNS) && !(line.contains("retrying of unary invoker") && has_any(&HARMLESS))
        };
        let log = self.log();
        log.get(offset..).unwrap_or(&log).lines().filter(is_error).map(str::to_owned).collect()
    }
}

/// The configuration with which kubectl and the controllers reach the API.
pub(crate) fn kubeconfig() -> Value {
    let cluster = json!({ "server": format!("https://{HOST}:{PORT}"), "certificate-authority": CA_FILE });
    json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{ "name": "test", "cluster": cluster }],
        "users": [{ "name": "test", "user": { "token": TOKEN } }],
        "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
    })
}

fn json_from(command: &mut Command) -> Res<Value> {
    let text = output(command)?;
    serde_json::from_str(&text).map_err(|e| format!("{e}: {text:.200}"))
}

/// How fresh a list must be.
#[derive(Clone, Copy)]
pub(crate) enum Read {
    /// It reflects every acknowledged write.
    Consistent,
    /// It is whatever the watch cache holds.
    Cached,
}

/// The objects of a resource.
pub(crate) struct List {
    pub(crate) names: BTreeSet<String>,
    pub(crate) resource_version: String,
}

/// The API of one kube-apiserver.
#[derive(Clone, Copy)]
pub(crate) struct Api {
    pub(crate) port: u16,
}

impl Api {
    /// That of a test with only one kube-apiserver.
    pub(crate) const DEFAULT: Api = Api { port: PORT };

    /// A curl command for a path of the API. It fails on an HTTP error.
    pub(crate) fn curl(self, path: &str) -> Command {
        let mut command = Command::new("curl");
        command
            .args(["--disable", "--silent", "--show-error", "--fail-with-body", "--noproxy", "*"])
            .args(["--cacert", CA_FILE, "--oauth2-bearer", TOKEN])
            .arg(format!("https://{HOST}:{}{path}", self.port));
        command
    }

    /// Makes one API call, without retries.
    pub(crate) fn call(
        self,
        method: &str,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Res<Value> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut command = self.curl(&format!("{path}{separator}timeout={}s", timeout.as_secs()));
        command.args(["--request", method, "--max-time", &(timeout + TIMEOUT).as_secs().to_string()]);
        if let Some(body) = body {
            // A secret is too long for an argument.
            let file = format!("/run/kube-request-{:?}.json", std::thread::current().id());
            std::fs::write(&file, body.to_string()).map_err(|e| format!("cannot write {file}: {e}"))?;
            command.args([
                "--header",
                "Content-Type: application/json",
                "--data-binary",
                &format!("@{file}"),
            ]);
        }
        json_from(&mut command).map_err(|e| format!("{method} {path}: {e}"))
    }

    /// Lists a resource, without the objects' data.
    pub(crate) fn list(self, path: &str, read: Read) -> Res<List> {
        let query = match read {
            Read::Consistent => "timeout=10s",
            Read::Cached => "timeout=10s&resourceVersion=0",
        };
        let accept = "Accept: application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        let list =
            json_from(self.curl(&format!("{path}?{query}")).args(["--header", accept, "--max-time", "60"]))?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let items = list["items"].as_array().into_iter().flatten();
        Ok(List {
            names: items.map(|item| text(&item["metadata"]["name"])).collect(),
            resource_version: text(&list["metadata"]["resourceVersion"]),
        })
    }
}

/// [`Api::curl`] on the default API.
pub(crate) fn curl(path: &str) -> Command {
    Api::DEFAULT.curl(path)
}

/// [`Api::call`] on the default API.
pub(crate) fn call(method: &str, path: &str, body: Option<&Value>, timeout: Duration) -> Res<Value> {
    Api::DEFAULT.call(method, path, body, timeout)
}

/// [`Api::list`] on the default API.
pub(crate) fn list(path: &str, read: Read) -> Res<List> {
    Api::DEFAULT.list(path, read)
}
