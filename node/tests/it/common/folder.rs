//! A test's working directory, with the certificates and users that commands and nodes in it use.

use super::launch;
use harness::Res;
use harness::http::{Headers, Response, send_over};
use harness::poll::block_on;
use harness::process::Node;
use harness::ring::builder::Builder;
use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// The flags with which a node uses the certificate of its folder.
pub(crate) const TLS_FLAGS: [&str; 6] =
    ["--ca-file", "ca.pem", "--cert-file", "node.pem", "--key-file", "node-key.pem"];

/// A program's exit code and its combined stdout and stderr.
pub(crate) type ExitAndOutput = (Option<i32>, String);

pub(crate) fn run(command: &mut Command) -> ExitAndOutput {
    let out = command.stdin(Stdio::null()).output().unwrap();
    (out.status.code(), String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned())
}

/// Runs the program on a terminal, at which `answer` is typed. It needs the program `script`.
pub(crate) fn on_terminal(arguments: &str, answer: &str) -> ExitAndOutput {
    let line = format!("'{}' {arguments}", env!("CARGO_BIN_EXE_kvnode"));
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut script = script.spawn().unwrap();
    let mut keyboard = script.stdin.take().unwrap();
    keyboard.write_all(answer.as_bytes()).unwrap();
    let out = script.wait_with_output().unwrap();
    (out.status.code(), String::from_utf8_lossy(&out.stdout).into_owned())
}

/// A temporary directory, which is deleted when dropped.
pub(crate) struct Folder(PathBuf);

impl Folder {
    pub(crate) fn new(name: &str) -> Folder {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("kvnode-{name}-{}-{number}", std::process::id()));
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        Folder(dir)
    }

    /// A folder with a CA, one certificate for these nodes, and one for the client `alice`.
    pub(crate) fn of_ring(name: &str, nodes: &[Ipv4Addr]) -> Folder {
        let folder = Folder::new(name);
        folder.makes(&["authority"]);
        let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        folder.makes(&[vec!["node"], names.iter().map(String::as_str).collect()].concat());
        folder.makes(&["client", "alice"]);
        folder
    }

    pub(crate) fn certs(&self, args: &[&str]) -> ExitAndOutput {
        run(self.kvnode().arg("certs").args(args))
    }

    pub(crate) fn makes(&self, args: &[&str]) {
        let (code, text) = self.certs(args);
        assert_eq!(code, Some(0), "{args:?}: {text}");
    }

    /// A `kvnode` command that runs in this folder.
    pub(crate) fn kvnode(&self) -> Command {
        let mut command = launch::kvnode();
        command.current_dir(&self.0);
        command
    }

    /// Runs a command with alice's certificate.
    pub(crate) fn alice(&self, endpoint: &str, args: &[&str]) -> ExitAndOutput {
        let files = ["--ca-file", "ca.pem", "--cert-file", "alice.pem", "--key-file", "alice-key.pem"];
        run(self.kvnode().args(["--endpoint", endpoint, "--timeout", "5s"]).args(files).args(args))
    }

    /// Unpacks an archive of `data/released`, such as `0.8` or `files/0.8`.
    pub(crate) fn unpack(&self, archive: &str) {
        let archive = format!("{}/tests/it/data/released/{archive}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        assert!(
            Command::new("tar").args(["-xzf", &archive]).current_dir(&self.0).status().unwrap().success()
        );
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Runs `kvnode user` on the users file. Returns the new token, if any.
    pub(crate) fn user(&self, args: &[&str]) -> String {
        let ran = self.kvnode().args(["user", "--users", "users.toml"]).args(args).output().unwrap();
        assert!(ran.status.success(), "{args:?}: {ran:?}");
        String::from_utf8_lossy(&ran.stdout).trim_end().to_owned()
    }

    /// Makes these nodes run in this folder.
    pub(crate) fn hosts(&self, nodes: Builder) -> Builder {
        let dir = self.0.clone();
        nodes.command(move || {
            let mut command = launch::kvnode();
            command.current_dir(&dir);
            command
        })
    }

    /// Durable nodes that list each other as join addresses. Each has a data directory in this folder.
    pub(crate) fn durable_nodes(&self, ips: &[Ipv4Addr]) -> Builder {
        self.hosts(launch::nodes_at(ips)).flags(&["--data-dir", "data-{index}"]).seeds(ips.len())
    }

    /// Makes these nodes run another program in this folder.
    pub(crate) fn with_program(&self, nodes: Builder, program: &Path) -> Builder {
        let (program, dir) = (program.to_owned(), self.0.clone());
        nodes.command(move || {
            let mut command = Command::new(&program);
            command.env_clear().current_dir(&dir);
            command
        })
    }

    /// Starts a node with `node.pem` and this `--tls` mode, or without a certificate if `tls` is `None`. It
    /// does not wait.
    pub(crate) fn spawn(&self, ip: Ipv4Addr, join: Ipv4Addr, tls: Option<&str>, flags: &[&str]) -> Node {
        let tls = tls.map_or_else(Vec::new, |mode| [&TLS_FLAGS[..], &["--tls", mode]].concat());
        self.hosts(launch::new_ring_at(&[ip])).flags(flags).flags(&tls).spawn_joining(0, &[join]).unwrap()
    }

    /// Sends a POST over TLS, or a GET if there is no body. `own` names the client's certificate.
    pub(crate) fn https(
        &self,
        node: &Node,
        own: Option<&str>,
        path: &str,
        headers: Headers<'_>,
        body: Option<&str>,
    ) -> Res<Response> {
        let [certificate, key] = ["", "-key"].map(|end| own.map(|own| self.path(&format!("{own}{end}.pem"))));
        let files = tls::Files { ca: Some(self.path("ca.pem")), certificate, key };
        let (addr, config) = (node.client_addr(), files.load().unwrap().to_server(&[]).unwrap());
        let method = if body.is_some() { "POST" } else { "GET" };
        block_on(async {
            let socket = tokio::net::TcpStream::connect(addr).await.map_err(|e| e.to_string())?;
            let stream =
                tls::connect(config, &addr.ip().to_string(), socket).await.map_err(|e| e.to_string())?;
            Response::read(send_over(stream, addr, method, path, headers, body.unwrap_or_default()).await?)
                .await
        })
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// curl, with `--cacert` and these arguments.
pub(crate) fn curl(folder: &Folder, args: &[&str]) -> ExitAndOutput {
    let mut command = Command::new("curl");
    run(command.current_dir(&folder.0).args(["-sS", "--max-time", "10", "--cacert", "ca.pem"]).args(args))
}
