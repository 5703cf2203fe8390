//! A real S3 server: SeaweedFS, with one access key and one bucket.

use crate::Res;
use crate::binary::{scratch, temporary_in};
use crate::daemon::{Daemon, output};
use crate::place::Place;
use crate::poll::until;
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// The bucket that exists from the start.
pub const BUCKET: &str = "backups";
const KEY_ID: &str = "test-key-id";
const SECRET_KEY: &str = "test-secret-key";
const PORT_FLAGS: [&str; 8] = [
    "s3.port",
    "s3.port.grpc",
    "master.port",
    "master.port.grpc",
    "volume.port",
    "volume.port.grpc",
    "filer.port",
    "filer.port.grpc",
];

/// Why the server cannot run here, if it cannot.
pub fn missing() -> Option<String> {
    output(Command::new("weed").arg("version"))
        .and_then(|_| output(Command::new("curl").arg("--version")))
        .err()
}

/// A running server. Dropping it stops the server and deletes its data.
#[derive(Debug)]
pub struct S3 {
    daemon: Daemon,
    place: Place,
    addr: SocketAddr,
    url: String,
    _data: TempDir,
}

/// SeaweedFS names its Unix sockets after its ports, so two servers need different ports even at different
/// addresses.
fn free_ports() -> std::io::Result<Vec<u16>> {
    let listeners = PORT_FLAGS.map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
    listeners.into_iter().map(|listener| Ok(listener?.local_addr()?.port())).collect()
}

impl S3 {
    /// Starts a server at an address of the test's own network namespace.
    pub fn start(ip: Ipv4Addr) -> Res<S3> {
        S3::start_in(Place::Local(ip))
    }

    /// Starts a server that listens only at the address of `place`, and waits until it stores objects.
    pub fn start_in(place: Place) -> Res<S3> {
        let (data, ip, ports) =
            (temporary_in(&scratch("s3")?)?, place.ip(), free_ports().map_err(|e| e.to_string())?);
        let key = json!({ "accessKey": KEY_ID, "secretKey": SECRET_KEY });
        let users = json!({ "identities": [{ "name": "test", "credentials": [key], "actions": ["Admin"] }] });
        let users_file = data.path().join("users.json");
        std::fs::write(&users_file, users.to_string()).map_err(|e| e.to_string())?;
        let mut weed = place.command("weed");
        weed.args(["-logtostderr=true", "server", "-s3", "-master.telemetry=false", "-s3.port.iceberg=0"])
            .args(["-master.raftHashicorp", "-volume.max=100", "-volume.minFreeSpace=0"])
            .args([format!("-ip={ip}"), format!("-ip.bind={ip}"), format!("-s3.ip.bind={ip}")])
            .args([format!("-dir={}", data.path().display()), format!("-s3.config={}", users_file.display())])
            .args(PORT_FLAGS.iter().zip(&ports).map(|(flag, port)| format!("-{flag}={port}")));
        let addr = SocketAddr::from((ip, ports[0]));
        let s3 = S3 {
            daemon: Daemon::start("weed", &mut weed)?,
            place,
            addr,
            url: format!("http://{addr}"),
            _data: data,
        };
        until("SeaweedFS stores an object", Duration::from_mins(2), || {
            std::thread::sleep(Duration::from_millis(500));
            _ = s3.curl(BUCKET, &["-X", "PUT"]);
            s3.curl(&format!("{BUCKET}/ready"), &["-T", &users_file.to_string_lossy()])
        })
        .map_err(|e| s3.daemon.explain(&e))?;
        s3.curl(&format!("{BUCKET}/ready"), &["-X", "DELETE"]).map(|_| s3)
    }

    /// The address of its API.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The variables with which kvnode uses it.
    pub fn env(&self) -> [(&str, &str); 3] {
        [
            ("AWS_ENDPOINT_URL", &self.url),
            ("AWS_ACCESS_KEY_ID", KEY_ID),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ]
    }

    /// Sends a request that `curl` signs, and so does not depend on kvnode's client.
    pub fn curl(&self, path: &str, args: &[&str]) -> Res<String> {
        let mut curl = self.place.command("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--max-time",
            "60",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
        ])
        .args([
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "--user",
            &format!("{KEY_ID}:{SECRET_KEY}"),
        ]);
        output(curl.args(args).arg(format!("{}/{path}", self.url)))
    }

    /// The first 1000 keys in [`BUCKET`].
    pub fn objects(&self) -> Res<Vec<String>> {
        self.keys("list-type=2")
    }

    /// The keys of its multipart uploads that were neither completed nor aborted.
    pub fn open_uploads(&self) -> Res<Vec<String>> {
        self.keys("uploads=")
    }

    fn keys(&self, query: &str) -> Res<Vec<String>> {
        let listing = self.curl(&format!("{BUCKET}?{query}"), &[])?;
        Ok(listing.split("<Key>").filter_map(|rest| Some(rest.split_once("</Key>")?.0.to_owned())).collect())
    }
}
