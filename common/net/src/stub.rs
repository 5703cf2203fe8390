//! A stub resolver that behaves like glibc with `hosts: files dns`.
//!
//! It reads its files for each lookup and has no cache, because container engines rewrite both files and records.
//!
//! Source: hosts(5) and resolv.conf(5).

mod exchange;
#[cfg(test)]
mod tests;

use core::time::Duration;
use hickory_proto::rr::{Name, RecordType};
use resolv_conf::Config;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

const DNS_PORT: u16 = 53;
/// The limits that glibc puts on `resolv.conf`.
const SERVERS_MAX: usize = 3;
const ATTEMPTS_MAX: u32 = 5;
const TIMEOUT_MAX_S: u32 = 30;
/// The first of several attempts is short, so that a lost packet or a dead server does not use up the caller's deadline.
const FIRST_TIMEOUT_MAX: Duration = Duration::from_millis(1500);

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
    let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    let of_line = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        let ip = words.next()?.parse().ok()?;
        words.any(|name| name.eq_ignore_ascii_case(&host)).then_some(ip)
    };
    let ips: Vec<IpAddr> = file.lines().filter_map(of_line).collect();
    // RFC 6761, section 6.3. Some systems leave these names to an NSS module.
    if ips.is_empty() && host.rsplit('.').next() == Some("localhost") {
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

    fn search(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let mut failure =
            io::Error::new(io::ErrorKind::NotFound, "neither /etc/hosts nor DNS has an address for the name");
        for name in self.candidates(host).iter().filter_map(|name| Name::from_ascii(name).ok()) {
            match self.ask_servers(&name) {
                Ok(ips) if ips.is_empty() => {}
                Ok(ips) => return Ok(ips),
                // Each further name would take as long, and may belong to another host.
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// The first definite answer. If there is none, a server's error outranks another's silence.
    fn ask_servers(&self, name: &Name) -> io::Result<Vec<IpAddr>> {
        let types: &[_] =
            if self.config.no_aaaa { &[RecordType::A] } else { &[RecordType::A, RecordType::AAAA] };
        let timeout = Duration::from_secs(self.config.timeout.clamp(1, TIMEOUT_MAX_S).into());
        let attempts = self.config.attempts.clamp(1, ATTEMPTS_MAX);
        let mut failure =
            io::Error::new(io::ErrorKind::TimedOut, "no name server of /etc/resolv.conf answers");
        for attempt in 0..attempts {
            let timeout = if attempt == 0 && attempts > 1 { timeout.min(FIRST_TIMEOUT_MAX) } else { timeout };
            for &address in &self.servers {
                let server = exchange::Server { address, timeout, uses_only_tcp: self.config.use_vc };
                match server.ask(name, types) {
                    Ok(ips) => return Ok(ips),
                    Err(e) if matches!(e.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock) => {}
                    Err(e) => {
                        failure = io::Error::other(format!("the name server {} failed: {e}", address.ip()))
                    }
                }
            }
        }
        Err(failure)
    }
}
