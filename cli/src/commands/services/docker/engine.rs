//! The four read-only calls of Docker's Engine API that registration needs.
//!
//! Paths have no version, so the engine uses its own. Every field that is read here exists since API 1.25 or is optional.

use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use probe::http_client::{self, Response};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};
use tokio::net::UnixStream;
use tokio::time::timeout;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A container takes a few KiB in a list.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
const EVENT_BYTES_MAX: usize = 4 << 20;
/// How much of an error response is shown.
const ERROR_BYTES_MAX: usize = 1024;
const ENGINE_PORT: u16 = 2375;
/// The label that selects the containers to register.
pub(super) const SERVICE: &str = "kvnode.service";

/// The address of an engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Engine {
    Socket(PathBuf),
    /// Plain TCP, as a proxy that restricts the socket to reads serves it.
    Tcp(String),
}

/// A container in the engine's list.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Container {
    pub(super) id: String,
    names: Option<Vec<String>>,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    ports: Option<Vec<Port>>,
    network_settings: Option<NetworkSettings>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Port {
    private_port: u16,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    networks: Option<BTreeMap<String, Attachment>>,
}

#[derive(Debug, Deserialize)]
struct Attachment {
    #[serde(rename = "IPAddress", default)]
    ipv4: String,
    #[serde(rename = "GlobalIPv6Address", default)]
    ipv6: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Network {
    name: String,
    driver: String,
    #[serde(default)]
    ingress: bool,
}

/// Something that may have changed the list of containers.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Signalled { container: String, signal: u8 },
    StartedOrEnded { container: String },
    Other,
}

/// The engine's stream of events, one JSON object per line.
pub(super) struct Events {
    response: Response,
    buffer: Vec<u8>,
}

impl Engine {
    /// Parses an address in the form of `DOCKER_HOST`, or the path of a socket.
    pub(crate) fn parse(address: &str) -> Result<Engine, String> {
        let address = errors::text::trimmed(address);
        match address.split_once("://") {
            Some(("unix", path)) => Ok(Engine::Socket(path.into())),
            Some(("tcp", host)) => {
                config::host(host.trim_end_matches('/'), ENGINE_PORT).map(|h| Engine::Tcp(h.to_string()))
            }
            None if address.is_empty() => Ok(Engine::default()),
            None if address.starts_with(['/', '.']) => Ok(Engine::Socket(address.into())),
            _ => Err("it must have the form unix://PATH or tcp://HOST:PORT".to_owned()),
        }
    }

    /// The running containers with a service label whose health check, if they have one, passes; or else those whose check does not.
    pub(super) async fn containers(&self, are_healthy: bool) -> io::Result<Vec<Container>> {
        let health = if are_healthy { ["healthy", "none"] } else { ["unhealthy", "starting"] };
        let filters = json!({ "label": [SERVICE], "status": ["running"], "health": health });
        self.get_json(&filtered("/containers/json", &filters)).await
    }

    /// The networks that span machines. Swarm's ingress network only carries published ports.
    pub(super) async fn overlay_networks(&self) -> io::Result<BTreeSet<String>> {
        let networks: Vec<Network> = self.get_json("/networks").await?;
        let spans_machines = |n: &Network| !n.ingress && !matches!(&*n.driver, "bridge" | "host" | "null");
        Ok(networks.into_iter().filter(spans_machines).map(|n| n.name).collect())
    }

    /// The signal with which the engine asks a container to stop. `None` if the container is gone or has no service label.
    pub(super) async fn stop_signal(&self, id: &str) -> io::Result<Option<u8>> {
        let path = format!("/containers/{}/json", utf8_percent_encode(id, NON_ALPHANUMERIC));
        match self.get_json::<Json>(&path).await {
            Ok(container) if container["Config"]["Labels"][SERVICE].is_null() => Ok(None),
            Ok(container) => {
                Ok(signal_number(container["Config"]["StopSignal"].as_str().unwrap_or_default()))
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Subscribes to events. The filter leaves out those of each run of a health check.
    pub(super) async fn events(&self) -> io::Result<Events> {
        let filters = json!({
            "type": ["container", "network"],
            "event": ["start", "die", "kill", "pause", "unpause", "health_status", "connect", "disconnect"],
        });
        let response = within_timeout(self.get(&filtered("/events", &filters))).await?;
        Ok(Events { response, buffer: Vec::new() })
    }

    async fn get_json<T: DeserializeOwned>(&self, path: &str) -> io::Result<T> {
        let body = within_timeout(async {
            let (mut response, mut body) = (self.get(path).await?, Vec::new());
            while response.read_into(&mut body).await? {
                if body.len() > RESPONSE_BYTES_MAX {
                    return Err(too_large("a response", RESPONSE_BYTES_MAX));
                }
            }
            Ok(body)
        });
        serde_json::from_slice(&body.await?).map_err(not_docker)
    }

    async fn get(&self, path: &str) -> io::Result<Response> {
        let response = match self {
            Engine::Socket(file) => {
                http_client::get(UnixStream::connect(file).await?, "docker", path).await?
            }
            Engine::Tcp(host) => {
                let (name, port) = net::split_port(host)?;
                http_client::get(net::connect(name, port).await?, host, path).await?
            }
        };
        let status = response.status;
        if status.is_success() {
            return Ok(response);
        }
        let body = response.body(ERROR_BYTES_MAX).await?;
        let path = path.split('?').next().unwrap_or(path);
        let text = errors::key_text(String::from_utf8_lossy(&body).trim());
        let kind =
            if status == StatusCode::NOT_FOUND { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
        Err(io::Error::new(kind, format!("GET {path} was answered with {status}: {text}")))
    }
}

impl Default for Engine {
    fn default() -> Engine {
        Engine::Socket("/var/run/docker.sock".into())
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Engine::Socket(path) => write!(f, "unix://{}", path.display()),
            Engine::Tcp(host) => write!(f, "tcp://{host}"),
        }
    }
}

impl Container {
    pub(super) fn name(&self) -> &str {
        self.names.iter().flatten().next().map_or(&self.id, |name| name.trim_start_matches('/'))
    }

    /// The ports that it exposes.
    pub(super) fn ports(&self) -> BTreeSet<u16> {
        self.ports.iter().flatten().map(|port| port.private_port).collect()
    }

    /// Its address in each network in which it has one. IPv4 is preferred.
    pub(super) fn addresses(&self) -> BTreeMap<&str, std::net::IpAddr> {
        let networks = self.network_settings.iter().flat_map(|settings| settings.networks.iter().flatten());
        networks
            .filter_map(|(name, a)| Some((name.as_str(), a.ipv4.parse().or_else(|_| a.ipv6.parse()).ok()?)))
            .collect()
    }
}

impl Events {
    /// The next event. The end of the stream is an error. Cancel safe.
    pub(super) async fn next(&mut self) -> io::Result<Event> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let event = serde_json::from_slice(&self.buffer[..end]).map_err(not_docker)?;
                self.buffer.drain(..=end);
                return Ok(Event::of(&event));
            }
            if self.buffer.len() > EVENT_BYTES_MAX {
                return Err(too_large("an event", EVENT_BYTES_MAX));
            }
            if !self.response.read_into(&mut self.buffer).await? {
                return Err(io::Error::other("it has ended the stream of events"));
            }
        }
    }
}

impl Event {
    fn of(event: &Json) -> Event {
        let actor = &event["Actor"];
        let container = actor["ID"].as_str().unwrap_or_default().to_owned();
        let signal = actor["Attributes"]["signal"].as_str().and_then(signal_number);
        match (event["Action"].as_str(), signal) {
            (Some("kill"), Some(signal)) => Event::Signalled { container, signal },
            (Some("start" | "die"), _) => Event::StartedOrEnded { container },
            _ => Event::Other,
        }
    }
}

/// The number on Linux of a signal that images use to stop. An image that names none gets SIGTERM.
fn signal_number(name: &str) -> Option<u8> {
    match name.to_ascii_uppercase().trim_start_matches("SIG") {
        "HUP" => Some(1),
        "INT" => Some(2),
        "QUIT" => Some(3),
        "USR1" => Some(10),
        "USR2" => Some(12),
        "TERM" | "" => Some(15),
        "WINCH" => Some(28),
        "RTMIN+3" => Some(37),
        number => number.parse().ok(),
    }
}

fn filtered(path: &str, filters: &Json) -> String {
    format!("{path}?filters={}", utf8_percent_encode(&filters.to_string(), NON_ALPHANUMERIC))
}

async fn within_timeout<T>(call: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let silent =
        || io::Error::other(format!("it did not answer within {}", errors::duration_text(CALL_TIMEOUT)));
    timeout(CALL_TIMEOUT, call).await.map_err(|_| silent())?
}

fn too_large(what: &str, bytes_max: usize) -> io::Error {
    io::Error::other(format!("it has sent {what} of more than {} MiB", bytes_max >> 20))
}

fn not_docker(e: serde_json::Error) -> io::Error {
    io::Error::other(format!("its response is not one of Docker's API: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_the_form_of_docker_host() {
        for (text, engine) in [
            ("", "unix:///var/run/docker.sock"),
            ("/run/d.sock", "unix:///run/d.sock"),
            ("unix:///run/d.sock", "unix:///run/d.sock"),
            ("tcp://proxy", "tcp://proxy:2375"),
        ] {
            assert_eq!(Engine::parse(text).unwrap().to_string(), engine);
        }
        assert!(Engine::parse("ssh://host").is_err() && Engine::parse("host").is_err());
    }

    #[test]
    fn stop_signals_are_read_by_name_or_number() {
        assert_eq!(
            ["", "SIGQUIT", "winch", "9", "SIGFOO"].map(signal_number),
            [Some(15), Some(3), Some(28), Some(9), None]
        );
    }
}
