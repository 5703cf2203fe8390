//! The host names under which a browser may send changes to this node: the defence against DNS rebinding.
//!
//! A page of `evil.example` can point its name at a node's address, and the browser then treats the node as
//! the same origin. That is impossible with an IP address, or with a name that no outsider can register.
//!
//! Source: RFC 6761 (`localhost`), RFC 6762 (`local`), RFC 8375 (`home.arpa`); ICANN, resolution of 29 July
//! 2024 (`internal`).

use errors::text::trimmed;
use std::path::Path;

/// Suffixes that cannot be registered in public DNS.
const PRIVATE_SUFFIXES: [&str; 4] = ["localhost", "local", "home.arpa", "internal"];

/// Host names that are trusted to belong to this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrustedHosts {
    /// Names that must match exactly.
    exact: Vec<String>,
    /// Domains that are trusted with all their subdomains.
    domains: Vec<String>,
}

fn normalize(name: &str) -> String {
    trimmed(name).trim_end_matches('.').to_ascii_lowercase()
}

/// The search domains in the text of `/etc/resolv.conf`.
fn search_domains(text: &str) -> Vec<String> {
    let words = text.lines().filter_map(|l| {
        let (word, rest) = l.trim().split_once(char::is_whitespace)?;
        matches!(word, "search" | "domain").then_some(rest)
    });
    words.flat_map(str::split_whitespace).map(normalize).filter(|d| !d.is_empty()).collect()
}

impl TrustedHosts {
    /// Trusts the configured names, this machine's host name and its DNS search domains.
    pub(crate) fn new(configured: &[String]) -> TrustedHosts {
        let read = |path: &str| std::fs::read_to_string(Path::new(path)).unwrap_or_default();
        let own = normalize(&platform::host_name());
        let exact = configured.iter().map(|n| normalize(n)).chain([own]).filter(|n| !n.is_empty()).collect();
        TrustedHosts { exact, domains: search_domains(&read("/etc/resolv.conf")) }
    }

    /// Whether a host, without its port, is an IP address or a trusted name.
    pub(crate) fn contains(&self, host: &str) -> bool {
        let host = normalize(host);
        // Browsers normalize every IPv4 address to four numbers, and no public name ends in a number.
        let last = host.rsplit('.').next().unwrap_or_default();
        let is_v4 = !last.is_empty() && last.bytes().all(|b| b.is_ascii_digit());
        let is_below = |domain: &str| {
            host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        // Single-label names, and also IPv6 addresses, contain no dot.
        let is_single = !host.is_empty() && !host.contains('.');
        is_v4
            || is_single
            || PRIVATE_SUFFIXES.into_iter().any(is_below)
            || self.exact.contains(&host)
            || self.domains.iter().any(|d| is_below(d))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publicly_registrable_names_are_not_trusted() {
        let names = TrustedHosts {
            exact: vec!["kv.example".to_owned()],
            domains: search_domains(
                "# x\nnameserver 10.0.0.2\nsearch default.svc.cluster.test  corp.test.\n",
            ),
        };
        for own in [
            "127.0.0.1",
            "[::1]",
            "[fd00::3]",
            "node1",
            "localhost",
            "a.localhost",
            "nas.local",
            "KV.example.",
            "kvnode.default.svc.cluster.test",
            "corp.test",
        ] {
            assert!(names.contains(own), "{own}");
        }
        for other in ["evil.example", "kv.example.evil.example", "evilcorp.test", "notlocal.example", ""] {
            assert!(!names.contains(other), "{other}");
        }
    }
}
