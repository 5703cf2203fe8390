//! A stub resolver that behaves like glibc with `hosts: files dns`.
//!
//! It reads its files for each lookup and has no cache, because container engines rewrite both files and
//! records.
//!
//! `hickory-resolver` reads the hosts file and asks each server. The order of names and servers is decided
//! here: hickory would continue the search list after a silent domain, and let a faster second server deny a
//! name that only the first one knows.
//!
//! Source: hosts(5) and resolv.conf(5).

mod name_server;
#[cfg(test)]
mod tests;

use crate::first_success;
use core::time::Duration;
use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RecordType};
use hickory_resolver::Hosts;
use hickory_resolver::net::NetError;
use resolv_conf::Config;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

const DNS_PORT: u16 = 53;
/// The limit that glibc puts on `resolv.conf`.
const SERVERS_MAX: usize = 3;
/// After this long the next server is asked too, so that a dead one does not use up the caller's deadline.
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(1500);

/// The addresses of `host`, IPv4 first.
pub(crate) fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Some(address) = literal(host, port) {
        return Ok(vec![address]);
    }
    let read = |path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
    let mut ips = in_hosts_file(host, &read("/etc/hosts"));
    if ips.is_empty() {
        let mut text = read("/etc/resolv.conf");
        for (keyword, variable) in [("search", "LOCALDOMAIN"), ("options", "RES_OPTIONS")] {
            text.extend(std::env::var(variable).map(|value| format!("\n{keyword} {value}")));
        }
        ips = Resolver::new(&text, &platform::host_name(), DNS_PORT).search(host)?;
    }
    ips.sort_by_key(IpAddr::is_ipv6);
    let mut seen = std::collections::BTreeSet::new();
    Ok(ips.into_iter().filter(|ip| seen.insert(*ip)).map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Parses an IP address, which may have a zone, or be abbreviated like `127.1`.
fn literal(host: &str, port: u16) -> Option<SocketAddr> {
    if let Some((ip, zone)) = host.split_once('%') {
        let scope = zone.parse().ok().or_else(|| platform::interface_index(zone))?;
        return Some(SocketAddrV6::new(ip.parse().ok()?, port, 0, scope).into());
    }
    let (first, last) = host.split_at(host.rfind('.').map_or(0, |dot| dot + 1));
    let zeros = "0.".repeat(3_usize.saturating_sub(first.matches('.').count()));
    let ip = host.parse().or_else(|_| format!("{first}{zeros}{last}").parse()).ok()?;
    Some(SocketAddr::new(ip, port))
}

fn in_hosts_file(host: &str, file: &str) -> Vec<IpAddr> {
    let (mut hosts, mut ips) = (Hosts::default(), Vec::new());
    let (Ok(name), Ok(())) = (Name::from_ascii(host), hosts.read_hosts_conf(file.as_bytes())) else {
        return ips;
    };
    for kind in [RecordType::A, RecordType::AAAA] {
        if let Some(lookup) = hosts.lookup_static_host(&Query::query(name.clone(), kind)) {
            ips.extend(lookup.answers().iter().filter_map(|record| record.data.ip_addr()));
        }
    }
    // RFC 6761, section 6.3. Some systems leave these names to an NSS module.
    if ips.is_empty() && name.is_localhost() {
        return vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    }
    ips
}

struct Resolver {
    config: Config,
    servers: Vec<SocketAddr>,
}

impl Resolver {
    /// Lines of `resolv_conf` that are not understood are ignored.
    fn new(resolv_conf: &str, own_name: &str, port: u16) -> Resolver {
        let (mut config, _) = Config::parse_with_errors(resolv_conf.as_bytes());
        if config.get_last_search_or_domain().next().is_none()
            && let Some((_, domain)) = own_name.split_once('.')
        {
            config.set_domain(domain.to_owned());
        }
        let servers = config.get_nameservers_or_local();
        let servers =
            servers.iter().filter_map(|ip| literal(&ip.to_string(), port)).take(SERVERS_MAX).collect();
        Resolver { config, servers }
    }

    /// The absolute names that `host` may stand for, in the order in which they are tried.
    fn candidates(&self, host: &str) -> Vec<String> {
        if host.ends_with('.') {
            return vec![host.to_owned()];
        }
        let domains = self.config.get_last_search_or_domain().map(|domain| domain.trim_matches('.'));
        let mut names: Vec<_> =
            domains.filter(|domain| !domain.is_empty()).map(|domain| format!("{host}.{domain}.")).collect();
        let is_short = u32::try_from(host.matches('.').count()).is_ok_and(|dots| dots < self.config.ndots);
        names.insert(if is_short { names.len() } else { 0 }, format!("{host}."));
        names
    }

    /// Searches on a thread of its own, because the calling thread may or may not belong to a runtime.
    fn search(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let search = || {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?
                .block_on(self.try_candidates(host))
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, search)?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    async fn try_candidates(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut failure =
            io::Error::new(io::ErrorKind::NotFound, "neither /etc/hosts nor DNS has an address for the name");
        // A timeout for one domain ends the search list, because the next domain may have another host of
        // that name. The name is still tried as it was given.
        let mut has_list_ended = false;
        for candidate in self.candidates(host) {
            let is_from_list = candidate.trim_end_matches('.') != host.trim_end_matches('.');
            if is_from_list && has_list_ended {
                continue;
            }
            let Ok(name) = Name::from_ascii(&candidate) else { continue };
            match self.ask_servers(&name).await {
                Ok(ips) if ips.is_empty() => {}
                Ok(ips) => return Ok(ips),
                Err(error) => {
                    has_list_ended |= is_from_list && error.kind() == io::ErrorKind::TimedOut;
                    failure = error;
                }
            }
        }
        Err(failure)
    }

    /// The first definite answer. If there is none, a server's error outranks another's silence.
    async fn ask_servers(&self, name: &Name) -> io::Result<Vec<IpAddr>> {
        let attempts = self.servers.iter().map(|&address| async move {
            name_server::ask(address, &self.config, name).await.map_err(|error| (address.ip(), error))
        });
        first_success(NEXT_SERVER_DELAY, attempts.collect()).await.map_err(|errors| {
            match errors.iter().find(|(_, error)| !matches!(error, NetError::Timeout)) {
                Some((server, error)) => {
                    io::Error::other(format!("the name server {server} failed: {error}"))
                }
                None => io::Error::new(io::ErrorKind::TimedOut, "no name server of /etc/resolv.conf answers"),
            }
        })
    }
}
