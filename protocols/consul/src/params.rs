//! The query parameters of a request. Unknown ones are ignored, as in Consul.

use crate::diagnostics::{malformed, not_supported};
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use http::header::{ACCEPT, CACHE_CONTROL};
use http::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use runtime::budget::Account;
use service::discovery::STALE_AFTER;

/// Consul's default and limit for `wait`.
const WAIT_DEFAULT: Duration = Duration::from_mins(5);
const WAIT_MAX: Duration = Duration::from_mins(10);
/// How often a waiting query checks that its caller still has access, and that the node still has a quorum if
/// it needs one.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// See `Consistency::index_patience`.
const INDEX_PATIENCE: Duration = Duration::from_secs(5);
const STALE_INDEX_PATIENCE: Duration = Duration::from_secs(1);
/// Each `tag` is compared with every instance.
const TAGS_MAX: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Linearizable, which is more than Consul's default promises.
    #[default]
    Default,
    /// Linearizable too. The client has asked for it with the parameter `consistent`.
    Consistent,
    /// From the node's catalog, or for keys from any replica, if that is no older than this.
    /// `Duration::MAX` accepts any age.
    Stale(Duration),
}

impl Consistency {
    pub(crate) fn is_stale(self) -> bool {
        matches!(self, Consistency::Stale(_))
    }

    /// How long an answer of this age waits for each of the two steps that make its Consul index the same as
    /// at other nodes: reading the collection's history, and raising the index floor. A very stale answer
    /// does not wait, because its age shows that no quorum would reply.
    pub(crate) fn index_patience(self, age: Duration) -> Duration {
        match self {
            Consistency::Stale(_) if age > STALE_AFTER => Duration::ZERO,
            Consistency::Stale(_) => STALE_INDEX_PATIENCE,
            Consistency::Default | Consistency::Consistent => INDEX_PATIENCE,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Params {
    /// The call's account, which holds the memory for the response.
    pub(crate) account: Account,
    /// The query blocks until its index exceeds this one. 0 does not block.
    pub(crate) index: u64,
    pub(crate) wait: Duration,
    pub(crate) consistency: Consistency,
    /// An instance must have all of them.
    pub(crate) tags: Vec<String>,
    /// A node must have all of these names and values.
    pub(crate) node_meta: Vec<(String, String)>,
    /// Only instances whose checks all pass.
    pub(crate) is_passing: bool,
    /// An expression that the elements of a list must match.
    pub(crate) filter: Option<String>,
    /// The node whose elements come first.
    pub(crate) near: Option<String>,
    /// For `agent/members`: lists only the servers, each named with its datacenter.
    pub(crate) is_wan: bool,
    /// For `agent/members`: asks for one network segment, which is not supported.
    pub(crate) names_segment: bool,
    /// The health of a service is one word instead of JSON.
    pub(crate) is_text: bool,
    /// Whether registering an instance removes those of its checks that the request does not name.
    pub(crate) replaces_checks: bool,
    /// Whether maintenance mode is turned on or off.
    pub(crate) enable: Option<bool>,
    /// The output of a heartbeat, or the reason for maintenance.
    pub(crate) note: String,
    pub(crate) datacenter: Option<String>,
    pub(crate) token: Option<String>,
    pub(crate) is_pretty: bool,
    /// The client accepts an answer from the cache of a Consul agent. The catalog is that cache.
    pub(crate) is_cached: bool,
    /// The age up to which the client accepts a cached answer. `None` accepts any age.
    pub(crate) cache_age_max: Option<Duration>,
    pub(crate) kv: KvParams,
}

/// The parameters of `/v1/kv`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct KvParams {
    pub(crate) is_recursive: bool,
    pub(crate) lists_keys: bool,
    /// The response is the bare value instead of JSON.
    pub(crate) is_raw: bool,
    /// With `lists_keys`, the delimiter of folders. Empty if there is none.
    pub(crate) separator: String,
    pub(crate) flags: u64,
    /// The `ModifyIndex` that the key must have. With 0, a put requires that the key does not exist.
    pub(crate) cas: Option<u64>,
    /// The session for which the write takes the key's lock, or with `release` gives it up.
    pub(crate) acquire: Option<String>,
    pub(crate) release: Option<String>,
}

impl Params {
    pub(crate) fn parse(query: &str) -> Result<Params, Diagnostic> {
        let mut params = Params::default();
        let (mut is_stale, mut is_consistent, mut age_max) = (false, false, Duration::ZERO);
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (name, value) = (decode(name), decode(value));
            let invalid = |expected: &str| {
                malformed(format!("{name} is \"{}\", which is not {expected}", abbreviate(&value)))
            };
            let number = || value.parse::<u64>().map_err(|_| invalid("a number"));
            let duration = || parse_duration(&value).ok_or_else(|| invalid("a duration such as 30s"));
            let switch = || parse_switch(&value).ok_or_else(|| invalid("true or false"));
            match (name.as_str(), value.as_str()) {
                // A flag counts whatever its value.
                ("stale", _) => is_stale = true,
                ("consistent", _) => is_consistent = true,
                ("pretty", _) => params.is_pretty = true,
                ("cached", _) => params.is_cached = true,
                ("recurse", _) => params.kv.is_recursive = true,
                ("keys", _) => params.kv.lists_keys = true,
                ("raw", _) => params.kv.is_raw = true,
                ("passing", _) => params.is_passing = switch()?,
                ("replace-existing-checks", _) => params.replaces_checks = switch()?,
                // An empty condition must not make a write unconditional.
                ("cas", _) => params.kv.cas = Some(number()?),
                ("flags", _) => params.kv.flags = number()?,
                ("acquire", _) => params.kv.acquire = Some(value),
                ("release", _) => params.kv.release = Some(value),
                ("tag" | "node-meta", _) if params.tags.len() + params.node_meta.len() == TAGS_MAX => {
                    return Err(invalid(&format!("among the first {TAGS_MAX} tags")));
                }
                ("tag", _) => params.tags.push(value),
                // From here on, a parameter with an empty value is the same as none.
                (_, "") | ("ns" | "partition", "default") => {}
                ("index", _) => params.index = number()?,
                // Consul also accepts this misspelling.
                ("separator" | "seperator", _) => params.kv.separator = value,
                ("wait", _) => params.wait = duration()?.min(WAIT_MAX),
                ("max_stale", _) => age_max = duration()?,
                ("enable", _) => params.enable = Some(switch()?),
                ("note" | "reason", _) => params.note = value,
                ("node-meta", _) => {
                    let (name, value) = value.split_once(':').unwrap_or((&value, ""));
                    params.node_meta.push((name.to_owned(), value.to_owned()));
                }
                ("dc", _) => params.datacenter = Some(value),
                ("token", _) => params.token = Some(value),
                ("filter", _) => params.filter = Some(value),
                ("near", _) => params.near = Some(value),
                ("wan", _) => params.is_wan = true,
                ("format", _) => params.is_text = value == "text",
                ("segment", _) => params.names_segment = value != "_all",
                ("ns" | "partition" | "peer" | "sameness-group", _) => {
                    return Err(not_supported(
                        &format!("the parameter {name}"),
                        "leave it out: a ring has one catalog and one key space",
                    ));
                }
                _ => {}
            }
        }
        if params.wait.is_zero() {
            params.wait = WAIT_DEFAULT;
        }
        params.consistency = match (is_stale || !age_max.is_zero(), is_consistent) {
            (true, true) => return Err(malformed("stale and consistent exclude each other")),
            (false, true) if params.is_cached => {
                return Err(malformed("cached and consistent exclude each other"));
            }
            (true, false) if age_max.is_zero() => Consistency::Stale(Duration::MAX),
            (true, false) => Consistency::Stale(age_max),
            (false, true) => Consistency::Consistent,
            (false, false) => Consistency::Default,
        };
        Ok(params)
    }

    /// Adds what Consul takes from the headers.
    pub(crate) fn with_headers(mut self, headers: &HeaderMap) -> Params {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        self.is_text |= text(ACCEPT).starts_with("text/plain");
        let directives = text(CACHE_CONTROL).split(',').map(str::trim);
        let seconds = |name| directives.clone().find_map(|own| own.strip_prefix(name)?.parse::<u64>().ok());
        let age_max = if directives.clone().any(|own| own == "must-revalidate") {
            Some(0)
        } else {
            seconds("max-age=")
        };
        // `stale-if-error` is the age that the client accepts if the cache cannot be refreshed. The catalog
        // gets old for no other reason, so that age always applies.
        self.cache_age_max =
            age_max.map(|age| Duration::from_secs(age.max(seconds("stale-if-error=").unwrap_or(0))));
        self
    }

    /// The value that replaces the header `Authorization`, if the request has a token in one of Consul's
    /// forms. As in Consul, the parameter `token` wins over `X-Consul-Token`.
    pub(crate) fn bearer(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let header =
            headers.get("x-consul-token").map(HeaderValue::as_bytes).filter(|token| !token.is_empty());
        let token = self.token.as_deref().map(str::as_bytes).or(header)?;
        // A token that is not a valid header value matches no user.
        Some(
            HeaderValue::from_bytes(&[b"Bearer ", token].concat())
                .unwrap_or(HeaderValue::from_static("Bearer ")),
        )
    }

    /// The consistency of a read of the catalog. As in Consul, other routes ignore `cached`.
    pub(crate) fn catalog_consistency(&self) -> Consistency {
        match self.consistency {
            Consistency::Default if self.is_cached => {
                Consistency::Stale(self.cache_age_max.unwrap_or(Duration::MAX))
            }
            Consistency::Default | Consistency::Consistent | Consistency::Stale(_) => self.consistency,
        }
    }
}

/// A duration as Go writes it.
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    match text.strip_suffix("ns") {
        Some(number) => number.parse().ok().map(Duration::from_nanos),
        None => config::duration(text).ok(),
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

/// The spellings that Go accepts. A parameter without a value is true.
fn parse_switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "" | "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_queries_of_real_clients_are_understood() {
        let params =
            Params::parse("index=7&stale=&wait=120000ms&tag=a%3Db+c&tag=d&passing=1&filter=&near=_agent")
                .unwrap();
        assert_eq!((params.index, params.wait), (7, Duration::from_mins(2)));
        assert_eq!(
            (params.consistency, params.tags),
            (Consistency::Stale(Duration::MAX), vec!["a=b c".into(), "d".into()])
        );
        for (query, wait_s) in [
            ("", 300),
            ("wait=0s", 300),
            ("wait=15.0s", 15),
            ("wait=1m30s", 90),
            ("wait=2h", 600),
            ("wait=2000000000ns", 2),
        ] {
            assert_eq!(Params::parse(query).unwrap().wait, Duration::from_secs(wait_s), "{query}");
        }
        assert_eq!(
            Params::parse("max_stale=5s").unwrap().consistency,
            Consistency::Stale(Duration::from_secs(5))
        );
    }

    #[test]
    fn cache_control_limits_the_age_of_a_cached_answer() {
        for (header, age_s) in
            [("max-age=5", 5), ("max-age=5, stale-if-error=60", 60), ("must-revalidate", 0)]
        {
            let headers = HeaderMap::from_iter([(CACHE_CONTROL, header.parse().unwrap())]);
            let params = Params::parse("cached").unwrap().with_headers(&headers);
            assert_eq!(params.catalog_consistency(), Consistency::Stale(Duration::from_secs(age_s)));
        }
    }

    #[test]
    fn invalid_and_unsupported_parameters_are_errors() {
        let status = |query: &str| Params::parse(query).unwrap_err().code.http;
        for query in [
            "index=-1",
            "cas=",
            "flags=18446744073709551616",
            "wait=5",
            "passing=x",
            "stale&consistent",
            "cached&consistent",
            &"tag=a&".repeat(65),
        ] {
            assert_eq!(status(query), 400, "{query}");
        }
        for query in ["ns=team", "peer=other"] {
            assert_eq!(status(query), 501, "{query}");
        }
    }

    proptest! {
        #[test]
        fn any_query_has_a_bounded_wait_or_an_error(query in "((wait|index|max_stale|tag|%|.)=?[0-9a-z%.+-]{0,24}&?){0,4}") {
            prop_assert!(Params::parse(&query).ok().is_none_or(|params| params.wait <= WAIT_MAX));
        }
    }
}
