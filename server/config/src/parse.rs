//! Parsers for setting values: addresses, durations and sizes. A parameter `port` is the default port, for a
//! text that has none. An error is a sentence for the user.

use core::fmt;
use fundu::{CustomDurationParser, CustomTimeUnit, TimeUnit};
use parse_size::UnitSystem;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::str::FromStr;
use std::time::Duration;

/// The address on which the node listens for peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listen {
    /// A fixed address.
    Addr(SocketAddr),
    /// The source address towards the first join address.
    Auto {
        /// The port to bind.
        port: u16,
    },
}

/// An IP address or host name with a port. A name is resolved again on every attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The address or name.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl From<SocketAddr> for Host {
    fn from(addr: SocketAddr) -> Host {
        Host { host: addr.ip().to_string(), port: addr.port() }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// `ADDR`, `ADDR:PORT`, `[V6]`, `[V6]:PORT`, `auto` or `auto:PORT`.
pub fn listen(text: &str, port: u16) -> Result<Listen, String> {
    if text.eq_ignore_ascii_case("auto") {
        return Ok(Listen::Auto { port });
    }
    if let Some(port) = text.strip_prefix("auto:").and_then(|port| port.parse().ok()) {
        return Ok(Listen::Auto { port });
    }
    socket_addr(text, port).map(Listen::Addr)
}

/// An IP address with or without a port, and with an IPv6 zone (`fe80::3%eth0`) if it has one.
pub fn socket_addr(text: &str, port: u16) -> Result<SocketAddr, String> {
    if let Some((address, rest)) = text.split_once('%') {
        return zoned(text, address, rest, port);
    }
    // An IPv4-mapped IPv6 address is converted to IPv4.
    if let Ok(a) = SocketAddr::from_str(text) {
        return Ok(SocketAddr::new(a.ip().to_canonical(), a.port()));
    }
    reject_service_url(text)?;
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    IpAddr::from_str(bare).map(|ip| SocketAddr::new(ip.to_canonical(), port)).map_err(|_| {
        // A setting without a default port passes 0, which would make a poor example.
        let port = if port == 0 { 8000 } else { port };
        format!("\"{text}\" is not an IP address such as 10.2.1.3, 10.2.1.3:{port} or [fd00::3]:{port}")
    })
}

/// Fails for a URL such as `tcp://10.96.0.7:8000`.
fn reject_service_url(text: &str) -> Result<(), String> {
    let Some(("tcp" | "udp" | "sctp", address)) = text.split_once("://") else { return Ok(()) };
    Err(format!("\"{text}\" is a Kubernetes or Docker service URL, not an address; write {address}"))
}

/// Parses a link-local address whose IPv6 zone is an interface name or index. `address` and `rest` are the
/// parts of `text` before and after its `%`.
fn zoned(text: &str, address: &str, rest: &str, port: u16) -> Result<SocketAddr, String> {
    let wrong =
        || format!("\"{text}\" is not an address with a zone, such as fe80::3%eth0 or [fe80::3%eth0]:{port}");
    let (address, zone, port) = match (address.strip_prefix('['), rest.split_once(']')) {
        (Some(address), Some((zone, ""))) => (address, zone, port),
        (Some(address), Some((zone, p))) => {
            (address, zone, p.strip_prefix(':').and_then(|p| p.parse().ok()).ok_or_else(wrong)?)
        }
        (None, None) => (address, rest, port),
        _ => return Err(wrong()),
    };
    let ip = Ipv6Addr::from_str(address).map_err(|_| wrong())?;
    let is_name = !zone.is_empty() && zone.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.@".contains(&b));
    if !is_name || zone.starts_with('.') {
        return Err(wrong());
    }
    let scope: Option<u32> = zone.parse().ok().or_else(|| platform::interface_index(zone));
    let scope = scope
        .ok_or_else(|| format!("the interface \"{zone}\" in \"{text}\" does not exist on this machine"))?;
    Ok(SocketAddr::V6(SocketAddrV6::new(ip, port, 0, scope)))
}

/// Parses an IP address or host name, with `port` as the default port.
pub fn host(text: &str, port: u16) -> Result<Host, String> {
    // A name has no `%`, so such a text gets the error of an address.
    if text.contains('%') || socket_addr(text, port).is_ok() {
        let a = socket_addr(text, port)?;
        let host = match a {
            SocketAddr::V6(v6) if v6.scope_id() > 0 => format!("{}%{}", v6.ip(), v6.scope_id()),
            SocketAddr::V4(_) | SocketAddr::V6(_) => a.ip().to_string(),
        };
        return Ok(Host { host, port: a.port() });
    }
    reject_service_url(text)?;
    let (name, port) = match text.rsplit_once(':') {
        Some((name, p)) => {
            (name, u16::from_str(p).map_err(|_| format!("\"{p}\" in \"{text}\" is not a port"))?)
        }
        None => (text, port),
    };
    let is_name = !name.is_empty()
        && name.len() <= 253
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_'));
    if is_name {
        Ok(Host { host: name.to_owned(), port })
    } else {
        Err(format!("\"{text}\" is not an address or host name such as 10.2.1.3, node1 or node1:{port}"))
    }
}

/// `250ms`, `1.5s`, `2m`, `1h`, `90d`, or a sum such as `1m30s`. The result is in whole microseconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("\"{text}\" is not a duration such as 250ms, 1.5s or 2m");
    let units = [
        CustomTimeUnit::with_default(TimeUnit::MicroSecond, &["us", "µs"]),
        CustomTimeUnit::with_default(TimeUnit::MilliSecond, &["ms"]),
        CustomTimeUnit::with_default(TimeUnit::Second, &["s", "sec"]),
        CustomTimeUnit::with_default(TimeUnit::Minute, &["m", "min"]),
        CustomTimeUnit::with_default(TimeUnit::Hour, &["h"]),
        CustomTimeUnit::with_default(TimeUnit::Day, &["d"]),
    ];
    let parser = |default_unit| {
        let builder = CustomDurationParser::builder().time_units(&units).default_unit(default_unit);
        builder.allow_time_unit_delimiter().parse_multiple(None).disable_exponent().disable_infinity().build()
    };
    let parse = |default_unit| Duration::try_from(parser(default_unit).parse(text.trim()).ok()?).ok();
    // Only zero may omit its unit, and fundu has no option for that: the default unit must not matter.
    let parsed = parse(TimeUnit::Second).filter(|d| parse(TimeUnit::Hour) == Some(*d)).ok_or_else(wrong)?;
    u64::try_from(parsed.as_micros()).map(Duration::from_micros).map_err(|_| wrong())
}

/// `512MiB`, `512Mi`, `1.5G`, `1000000`, `1GB`; with `whole` also a percentage of it.
pub fn size(text: &str, whole: Option<u64>) -> Result<u64, String> {
    let wrong = || format!("\"{text}\" is not a size such as 512MiB, 2GiB, 1GB or a number of bytes");
    let compact: String = text.split_whitespace().collect();
    if let Some(percent) = compact.strip_suffix('%') {
        let percent = u64::from_str(percent).ok().filter(|p| (1..=100).contains(p)).ok_or_else(wrong)?;
        return Ok(whole.ok_or_else(wrong)? / 100 * percent);
    }
    // `1G` is binary, like `1GiB`. Only `1GB` is decimal.
    let units = if compact.ends_with(['b', 'B']) { UnitSystem::Decimal } else { UnitSystem::Binary };
    parse_size::Config::new().with_unit_system(units).parse_size(compact).map_err(|_| wrong())
}

/// `true` or `false`, also written as `1`/`0`, `yes`/`no` or `on`/`off`.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err(format!("\"{text}\" is neither true nor false")),
    }
}

/// Parses the URL of a trace collector. An empty string disables tracing.
pub(super) fn collector(text: &str) -> Result<Option<String>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let uri: http::Uri = text.parse().map_err(|e| format!("\"{text}\" is not a URL: {e}"))?;
    match uri.scheme_str() {
        Some("http") if uri.host().is_some() => Ok(Some(text.to_owned())),
        Some("https") => {
            Err("spans are exported without TLS; send them through a collector on this machine".to_owned())
        }
        _ => Err(format!("\"{text}\" is not a URL such as http://127.0.0.1:4317")),
    }
}

/// Parses a ratio from 0 to 1 into parts per million.
pub(super) fn per_million(text: &str) -> Result<u32, String> {
    let wrong = || format!("\"{text}\" is not a number from 0 to 1");
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = part.chars().chain("000000".chars()).take(6).collect();
    if part.len() > 6 || !part.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("{}, with at most six decimal places", wrong()));
    }
    let whole: u32 = whole.parse().ok().filter(|w| *w <= 1).ok_or_else(wrong)?;
    let all = whole * 1_000_000 + digits.parse::<u32>().map_err(|_| wrong())?;
    if all > 1_000_000 { Err(wrong()) } else { Ok(all) }
}

/// The name of a failure domain, or `None` for an empty text.
pub(super) fn zone(text: &str) -> Result<Option<ring::Zone>, String> {
    let name = Some(text.to_owned()).filter(|name| !name.is_empty());
    name.map(ring::Zone::try_from).transpose().map_err(|e| format!("\"{text}\" is not valid: {e}"))
}

/// A ring's name, or none for an empty text.
pub(super) fn ring_name(text: &str) -> Result<Option<String>, String> {
    const BYTES_MAX: usize = 253;
    if text.len() > BYTES_MAX || !text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/".contains(c)) {
        return Err(format!("\"{text}\" is not a name of up to {BYTES_MAX} letters, digits and - _ . : /"));
    }
    Ok(Some(text.to_owned()).filter(|name| !name.is_empty()))
}

pub(super) fn unreadable(path: &str, cause: String, fix: &str) -> errors::Diagnostic {
    errors::Diagnostic::new(
        errors::FILE_UNREADABLE,
        format!("cannot use the configuration file {path}"),
        cause,
        fix,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, micros) in [
            ("0", 0),
            ("0s", 0),
            ("7us", 7),
            ("7µs", 7),
            ("1.9us", 1),
            ("250ms", 250_000),
            ("0.001ms", 1),
            ("1.5s", 1_500_000),
            ("1.123456789s", 1_123_456),
            ("007sec", 7_000_000),
            ("2m", 120_000_000),
            ("0.5min", 30_000_000),
            ("1h", 3_600_000_000),
            ("90d", 7_776_000_000_000),
            ("0.333h", 1_198_800_000),
            ("5 s", 5_000_000),
            ("5\ts ", 5_000_000),
            ("0 ", 0),
            ("1m30s", 90_000_000),
            ("30s1m", 90_000_000),
            ("1 m30 s", 90_000_000),
            ("1s1s", 2_000_000),
            ("1s0", 1_000_000),
            ("1.5m0.5s", 90_500_000),
            ("1h0m0.5s", 3_600_500_000),
            ("18446744073709551615us", u64::MAX),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_micros(micros)), "{text}");
        }
        let too_long = "18446744073709551615s";
        for bad in ["", "5", "1m30", "1m10", "5 3s", "ms", "-1s", "1e3s", "inf", "1M", "1 week", too_long] {
            assert!(duration(bad).is_err_and(|cause| cause.contains("such as 250ms")), "{bad}");
        }
    }

    #[test]
    fn sizes() {
        for (text, bytes) in [
            ("0", 0),
            ("1000", 1000),
            ("007b", 7),
            ("1k", 1 << 10),
            ("1Ki", 1 << 10),
            ("1kib", 1 << 10),
            ("512M", 512 << 20),
            ("512Mi", 512 << 20),
            ("512MiB", 512 << 20),
            ("512 MIB", 512 << 20),
            ("1.5G", 3 << 29),
            ("2\tGiB ", 2 << 30),
            ("1T", 1 << 40),
            ("1Ti", 1 << 40),
            ("4.35kB", 4350),
            ("1Mb", 1_000_000),
            ("1GB ", 1_000_000_000),
            ("1.000000001tb", 1_000_000_001_000),
            ("1.1G", 1_181_116_006),
            ("18446744073709551615", u64::MAX),
            ("70%", 700),
            ("100 %", 1000),
        ] {
            assert_eq!(size(text, Some(1000)), Ok(bytes), "{text}");
        }
        for bad in ["", "G", "12X", "-1", "0%", "1.5%", "200%", "70%G", "99999999999999999999", "99999999T"] {
            assert!(size(bad, Some(1)).is_err_and(|cause| cause.contains("such as 512MiB")), "{bad}");
        }
        assert!(size("70%", None).is_err());
    }

    #[test]
    fn addresses_and_names() {
        let a = |t: &str| t.parse().expect("an address");
        assert_eq!(listen("10.2.1.3", 14195), Ok(Listen::Addr(a("10.2.1.3:14195"))));
        assert_eq!(listen("[fd00::3]:5", 14195), Ok(Listen::Addr(a("[fd00::3]:5"))));
        assert_eq!(listen("fd00::3", 14195), Ok(Listen::Addr(a("[fd00::3]:14195"))));
        assert_eq!(listen("auto", 7), Ok(Listen::Auto { port: 7 }));
        assert_eq!(listen("::ffff:10.2.1.3", 14195), Ok(Listen::Addr(a("10.2.1.3:14195"))));
        assert_eq!(host("[::ffff:10.2.1.3]:5", 14195).map(|h| h.to_string()), Ok("10.2.1.3:5".to_owned()));
        assert!(listen("node1", 1).is_err());
        assert_eq!(host("node-1.example:99", 1).map(|h| h.to_string()), Ok("node-1.example:99".to_owned()));
        assert_eq!(host("fd00::3", 14195).map(|h| h.to_string()), Ok("[fd00::3]:14195".to_owned()));
        assert!(host("a b", 1).is_err());
        assert!(host("a:b", 1).is_err());
    }

    #[test]
    fn a_zone_is_kept() {
        for text in ["fe80::3%lo", "[fe80::3%lo]", "[fe80::3%lo]:14195", "fe80::3%1"] {
            assert_eq!(
                socket_addr(text, 14195).map(|a| a.to_string()),
                Ok("[fe80::3%1]:14195".to_owned()),
                "{text}"
            );
            assert_eq!(
                host(text, 14195).map(|h| h.to_string()),
                Ok("[fe80::3%1]:14195".to_owned()),
                "{text}"
            );
        }
        for text in
            ["fe80::3%", "fe80::3%no-such-interface", "10.2.1.3%lo", "[fe80::3%lo", "fe80::3%../lo", "a%b"]
        {
            assert!(socket_addr(text, 1).is_err() && host(text, 1).is_err(), "{text}");
        }
    }

    #[test]
    fn the_address_of_a_service_is_recognised() {
        for wrong in
            [socket_addr("tcp://10.96.0.7:8000", 1).map(drop), host("tcp://10.96.0.7:8000", 1).map(drop)]
        {
            let cause = wrong.expect_err("refused");
            assert!(cause.contains("Kubernetes") && cause.ends_with("write 10.96.0.7:8000"), "{cause}");
        }
    }

    #[test]
    fn a_ratio_is_parsed_to_six_decimals() {
        for (text, millionths) in
            [("1", 1_000_000), ("0", 0), ("0.25", 250_000), ("1.0", 1_000_000), ("0.000001", 1)]
        {
            assert_eq!(per_million(text), Ok(millionths), "{text}");
        }
        for text in ["", "2", "1.1", "-1", "0.x", "0.0000001", "one"] {
            assert!(per_million(text).is_err(), "{text}");
        }
    }
}
