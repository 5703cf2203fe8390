//! Runs the health checks that users have registered, by calling their URLs. A user chooses the URL, so this
//! module limits what a check can reach.
//!
//! Invariants:
//! 1. No connection goes to a link-local address, where clouds serve a machine's credentials. A name is
//!    resolved once, and the addresses that were judged are those that are called.
//! 2. A loopback address means the machine that registered the check, as it does for a Consul agent.
//! 3. The node's certificate is never presented, because it would let the check act as a node.
//! 4. The wait for other checks' name lookups does not count towards a check's timeout.

use crate::check::{HealthCheck, Outcome};
use core::time::Duration;
use formats::discovery::records::{ProbeDefinition, Status};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use tls::{Credentials, MaybeTlsStream};
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// A longer timeout of a check is cut to this.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// The most requests of one run, as in Consul.
const REQUESTS_MAX: usize = 10;
/// How long the trusted CAs are used before their files are read again.
const TRUST_AGE_MAX: Duration = Duration::from_mins(1);
/// The metadata services of AWS over IPv6 and of Alibaba Cloud, which are not link-local.
const METADATA_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
const METADATA_V4: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 200);

/// The check that a definition describes, or why it cannot be run.
pub fn validate(definition: &ProbeDefinition) -> Result<HealthCheck, String> {
    let check = HealthCheck::parse(&definition.url)?;
    check.host().parse().map_or(Ok(()), refuse_link_local)?;
    check.with_request(&definition.method, &definition.headers, &definition.body)
}

fn refuse_link_local(ip: IpAddr) -> Result<(), String> {
    let is_refused_v4 = |ip: Ipv4Addr| ip.is_link_local() || ip == METADATA_V4;
    let is_refused = match ip {
        IpAddr::V4(ip) => is_refused_v4(ip),
        // NAT64, RFC 6052.
        IpAddr::V6(ip) if ip.segments().starts_with(&[0x64, 0xff9b]) => {
            let [.., a, b, c, d] = ip.octets();
            is_refused_v4([a, b, c, d].into())
        }
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local() || ip == METADATA_V6 || ip.to_ipv4().is_some_and(is_refused_v4)
        }
    };
    if is_refused {
        Err(format!("{ip} is a link-local or metadata address, which checks may not call"))
    } else {
        Ok(())
    }
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback() || ip.to_canonical().is_unspecified()
}

/// The machine that a check's loopback address stands for (invariant 2). `None` if it names no such address,
/// or if the machine from which it was registered is unknown or has only a loopback address itself.
pub fn local_to(definition: &ProbeDefinition) -> Option<IpAddr> {
    let agent = definition.agent_address.filter(|ip| !ip.is_loopback())?;
    let check = HealthCheck::parse(&definition.url).ok()?;
    (check.host().eq_ignore_ascii_case("localhost") || check.host().parse().is_ok_and(is_loopback))
        .then_some(agent)
}

/// The address to call in place of `resolved`, for a process on the machine `own` and a check that was
/// registered from the machine `agent`. A loopback address stays if those are the same machine, and otherwise
/// becomes `agent` (invariant 2). It is refused if `agent` is unknown, or is a loopback address while `own`
/// is not, because that could be any machine.
fn destination(resolved: IpAddr, agent: Option<IpAddr>, own: IpAddr) -> Result<IpAddr, String> {
    let ip = match agent {
        _ if !is_loopback(resolved) => resolved,
        Some(agent) if agent == own || is_loopback(agent) && own.is_loopback() => resolved,
        Some(agent) if !is_loopback(agent) => agent,
        Some(_) | None => {
            return Err(
                "it names a loopback address, but is not known to have been registered from that machine"
                    .to_owned(),
            );
        }
    };
    refuse_link_local(ip).map(|()| ip)
}

/// Runs registered checks.
#[derive(Debug)]
pub struct Dialer {
    own_ip: IpAddr,
    ca_file: Option<PathBuf>,
    trust: Mutex<Option<(Instant, Credentials)>>,
}

impl Dialer {
    /// For the machine at `own_ip`. It trusts the system's CAs and those in `ca_file`.
    pub fn new(own_ip: IpAddr, ca_file: Option<PathBuf>) -> Dialer {
        Dialer { own_ip, ca_file, trust: Mutex::default() }
    }

    /// Runs a check once, and follows its redirects, all within one timeout. If a host is a name, it first
    /// waits for one of the permits in `lookups`, which limit the concurrent name lookups.
    pub async fn run(&self, definition: &ProbeDefinition, lookups: &Arc<Semaphore>) -> Outcome {
        let mut check = match validate(definition) {
            Ok(check) => check,
            Err(cause) => return Outcome::no_response(&cause),
        };
        let mut timeout = Duration::from_millis(definition.timeout_ms).min(TIMEOUT_MAX);
        for _ in 0..REQUESTS_MAX {
            let lookup = match check.host().parse::<IpAddr>() {
                Ok(_) => None,
                Err(_) => Arc::clone(lookups).acquire_owned().await.ok(),
            };
            let began = Instant::now();
            let outcome = check.run(self.connect(&check, definition, lookup), timeout).await;
            match outcome.redirect {
                Some(next) if !definition.refuses_redirects => check = *next,
                Some(_) | None => return outcome,
            }
            timeout = timeout.saturating_sub(began.elapsed());
        }
        Outcome::response(Status::Critical, &format!("it still redirects after {REQUESTS_MAX} requests"))
    }

    async fn connect(
        &self,
        check: &HealthCheck,
        definition: &ProbeDefinition,
        lookup: Option<OwnedSemaphorePermit>,
    ) -> io::Result<MaybeTlsStream> {
        let mut addresses = resolve(check.host(), check.port(), lookup).await?;
        for address in &mut addresses {
            address.set_ip(
                destination(address.ip(), definition.agent_address, self.own_ip).map_err(io::Error::other)?,
            );
        }
        let socket = net::connect_any(&addresses).await?;
        // Only a check that uses TLS has a protocol to offer.
        let Some(alpn) = check.alpn() else { return Ok(MaybeTlsStream::Plain(socket)) };
        let config = match definition.tls_skip_verify {
            true => Credentials::danger_to_any_server(&[alpn]),
            false => self.trust().await?.to_server(&[alpn]),
        };
        let name = Some(definition.tls_server_name.as_str()).filter(|name| !name.is_empty());
        tls::connect(config.map_err(io::Error::other)?, name.unwrap_or(check.host()), socket).await
    }

    /// The CAs of the system and of the ring. The lock is held while they load, so that concurrent checks
    /// read the files only once.
    async fn trust(&self) -> io::Result<Credentials> {
        let mut cached = self.trust.lock().await;
        if let Some((_, trust)) = cached.as_ref().filter(|(read_at, _)| read_at.elapsed() < TRUST_AGE_MAX) {
            return Ok(trust.clone());
        }
        let ca_file = self.ca_file.clone();
        let load = move || {
            let ring =
                ca_file.map(|ca| tls::Files { ca: Some(ca), ..tls::Files::default() }.load()).transpose()?;
            Credentials::anonymous(ring.as_ref(), rustls_native_certs::load_native_certs().certs)
        };
        let trust = spawn_blocking(load).await?.map_err(io::Error::other)?;
        *cached = Some((Instant::now(), trust.clone()));
        Ok(trust)
    }
}

/// The addresses of a host. A lookup cannot be cancelled, so it keeps its thread and its permit even after
/// the check has timed out.
async fn resolve(host: &str, port: u16, permit: Option<OwnedSemaphorePermit>) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let host = host.to_owned();
    spawn_blocking(move || {
        let _permit = permit;
        net::resolve_blocking(&host, port)
    })
    .await?
}

/// These tests call no address but that of their own listener.
#[cfg(test)]
mod tests {
    use super::*;

    fn called(resolved: &str, agent: &str) -> Option<String> {
        destination(resolved.parse().unwrap(), agent.parse().ok(), [10, 2, 1, 3].into())
            .ok()
            .map(|ip| ip.to_string())
    }

    #[test]
    fn link_local_targets_are_refused_as_literals_as_results_of_a_lookup_and_as_agents() {
        for ip in ["169.254.0.7", "::ffff:169.254.0.7", "::169.254.0.7", "64:ff9b::a9fe:7", "fe80::7"] {
            let url = format!("tcp://{}", SocketAddr::new(ip.parse().unwrap(), 80));
            assert!(
                validate(&ProbeDefinition { url, ..ProbeDefinition::default() })
                    .unwrap_err()
                    .contains("link-local")
            );
            assert_eq!((called(ip, "10.2.1.7"), called("127.0.0.1", ip)), (None, None), "{ip}");
        }
        assert_eq!(called("fd00::7", "").unwrap(), "fd00::7");
    }

    #[tokio::test]
    async fn a_check_that_waits_for_the_lookups_of_others_does_not_time_out() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap();
        let definition = ProbeDefinition {
            url: format!("tcp://localhost:{}", own.port()),
            timeout_ms: 2000,
            agent_address: Some(own.ip()),
            ..ProbeDefinition::default()
        };
        let (dialer, lookups) = (Dialer::new(own.ip(), None), Arc::new(Semaphore::new(0)));
        let end_of_other_lookups = async {
            tokio::time::sleep(Duration::from_millis(definition.timeout_ms + 100)).await;
            lookups.add_permits(1);
        };
        let (outcome, ()) = tokio::join!(dialer.run(&definition, &lookups), end_of_other_lookups);
        assert!(outcome.has_response, "{outcome:?}");
    }

    #[test]
    fn a_loopback_address_means_the_machine_of_the_agent() {
        for loopback in ["127.0.0.1", "::1", "0.0.0.0", "::ffff:127.0.0.9"] {
            assert_eq!(called(loopback, "10.2.1.7").unwrap(), "10.2.1.7");
            assert_eq!(called(loopback, "10.2.1.3").unwrap(), loopback);
            assert_eq!((called(loopback, ""), called(loopback, "127.0.0.1")), (None, None));
        }
    }
}
