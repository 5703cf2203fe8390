//! The four read-only calls of Docker's Engine API that registration needs. Podman serves them too.
//!
//! Paths have no version, so the engine uses its own. Every field that is read here exists since API 1.25 or
//! is optional.

use config::discovery::Networks;
use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use probe::http_client::{self, Response};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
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
    host_config: Option<HostConfig>,
    /// The ports of its image, if the list shows none.
    #[serde(skip)]
    pub(super) unlisted_ports: BTreeSet<u16>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HostConfig {
    #[serde(default)]
    network_mode: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Port {
    private_port: u16,
    /// 0 unless it is published.
    #[serde(default)]
    public_port: u16,
    /// The host's address on which it is published. Podman leaves it empty for all.
    #[serde(rename = "IP", default)]
    ip: String,
    #[serde(default)]
    r#type: String,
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
    #[serde(rename = "IPAM", default)]
    ipam: Json,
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

    /// The running containers with a service label, and whether their health check passes, if they have one.
    ///
    /// Podman has no filter for the containers without a check, so the failing ones are subtracted. They are
    /// listed before and after the others, so that one that starts or ends in between does not pass for
    /// healthy.
    pub(super) async fn containers(&self) -> io::Result<Vec<(Container, bool)>> {
        let running = json!({ "label": [SERVICE], "status": ["running"] });
        let mut failing = running.clone();
        failing["health"] = json!(["unhealthy", "starting"]);
        let mut all = BTreeMap::new();
        for (filters, may_be_healthy) in [(&failing, false), (&running, true), (&failing, false)] {
            for container in self.get_json::<Vec<Container>>(&filtered("/containers/json", filters)).await? {
                all.entry(container.id.clone()).or_insert((container, true)).1 &= may_be_healthy;
            }
        }
        Ok(all.into_values().collect())
    }

    /// The addresses in the engine's bridges, and those in its overlay networks.
    pub(super) async fn subnets(&self) -> io::Result<[Networks; 2]> {
        let networks: Vec<Network> = self.get_json("/networks").await?;
        let of = |driver| {
            let ranges =
                networks.iter().filter(|n| n.driver == driver).filter_map(|n| n.ipam["Config"].as_array());
            let subnets = Vec::from_iter(ranges.flatten().filter_map(|range| range["Subnet"].as_str()));
            Networks::parse(&subnets.join(",")).map_err(io::Error::other)
        };
        Ok([of("bridge")?, of("overlay")?])
    }

    /// The networks that span machines. Swarm's ingress network only carries published ports.
    pub(super) async fn overlay_networks(&self) -> io::Result<BTreeSet<String>> {
        let networks: Vec<Network> = self.get_json("/networks").await?;
        let spans_machines = |n: &Network| !n.ingress && !matches!(&*n.driver, "bridge" | "host" | "null");
        Ok(networks.into_iter().filter(spans_machines).map(|n| n.name).collect())
    }

    /// The signal with which the engine asks a container to stop. `None` if the container is gone or has no
    /// service label.
    pub(super) async fn stop_signal(&self, id: &str) -> io::Result<Option<u8>> {
        let config = self.config(id).await?;
        let signal = signal_number(config["StopSignal"].as_str().unwrap_or_default());
        Ok(signal.filter(|_| !config["Labels"][SERVICE].is_null()))
    }

    /// The ports that a container exposes. The list lacks them in the host's network, and in Podman unless
    /// they are published.
    pub(super) async fn exposed_ports(&self, id: &str) -> io::Result<BTreeSet<u16>> {
        let config = self.config(id).await?;
        let names = config["ExposedPorts"].as_object().into_iter().flat_map(|ports| ports.keys());
        Ok(names.filter_map(|name| name.split('/').next()?.parse().ok()).collect())
    }

    /// It is null if the container is gone.
    async fn config(&self, id: &str) -> io::Result<Json> {
        let path = format!("/containers/{}/json", utf8_percent_encode(id, NON_ALPHANUMERIC));
        match self.get_json::<Json>(&path).await {
            Ok(container) => Ok(container["Config"].clone()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Json::Null),
            Err(e) => Err(e),
        }
    }

    /// Subscribes to events. The filter leaves out those of each run of a health check. In Podman's filter,
    /// `die` is `died`.
    pub(super) async fn events(&self) -> io::Result<Events> {
        let filters = json!({
            "type": ["container", "network"],
            "event": ["start", "die", "died", "kill", "pause", "unpause", "health_status", "connect", "disconnect"],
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
        self.ports.iter().flatten().map(|port| port.private_port).chain(self.unlisted_ports.clone()).collect()
    }

    pub(super) fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(|value| errors::text::trimmed(value))
    }

    /// Podman's list has no network mode, but shows a network of this reserved name.
    fn is_in_host_network(&self) -> bool {
        let networks = self.network_settings.as_ref().and_then(|settings| settings.networks.as_ref());
        self.host_config.as_ref().is_some_and(|config| config.network_mode == "host")
            || networks.is_some_and(|networks| networks.contains_key("host"))
    }

    /// Where other machines reach its `port` on the host, whose address is `host_ip`. That address and TCP
    /// are preferred.
    pub(super) fn published(&self, port: u16, host_ip: Option<IpAddr>) -> Option<SocketAddr> {
        if self.is_in_host_network() {
            return Some(SocketAddr::new(host_ip?, port));
        }
        let bindings = self.ports.iter().flatten().filter(|p| p.private_port == port && p.public_port != 0);
        let ranked = bindings.filter_map(|binding| {
            // A binding to all addresses, or to an empty one, is reached at the host's address.
            let ip = match binding.ip.parse::<IpAddr>() {
                Ok(ip) if ip.is_unspecified() => host_ip.filter(|host| host.is_ipv4() == ip.is_ipv4())?,
                Ok(ip) if ip.is_loopback() && Some(ip) != host_ip => return None,
                Ok(ip) => ip,
                Err(_) => host_ip?,
            };
            Some((binding.r#type != "tcp", Some(ip) != host_ip, SocketAddr::new(ip, binding.public_port)))
        });
        ranked.min().map(|(.., address)| address)
    }

    /// Its address in each network in which it has one. IPv4 is preferred.
    pub(super) fn addresses(&self) -> BTreeMap<&str, IpAddr> {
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

    #[test]
    fn the_network_of_the_host_is_recognised_in_the_lists_of_docker_and_podman() {
        for (member, value, address) in [
            ("HostConfig", json!({ "NetworkMode": "host" }), "10.2.1.7:80"),
            ("NetworkSettings", json!({ "Networks": { "host": { "IPAddress": "" } } }), "10.2.1.7:80"),
            ("NetworkSettings", json!({ "Networks": { "podman": { "IPAddress": "10.88.0.2" } } }), ""),
        ] {
            let container: Container = serde_json::from_value(json!({ "Id": "a", member: value })).unwrap();
            assert_eq!(container.published(80, Some([10, 2, 1, 7].into())), address.parse().ok());
        }
    }
}
