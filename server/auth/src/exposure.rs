//! A one-sentence summary of who has access to the client port, for the log, `status` and the dashboard.

use super::AccessControl;
use crate::peer_tokens::NO_TOKEN_FIX;
use config::AutoAddress;
use config::sources::{Sources, is_private};
use std::net::SocketAddr;

/// Who has access, and whether that deserves a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exposure {
    pub sentence: String,
    pub is_warning: bool,
}

impl AccessControl {
    /// Describes who has access to a client port that is bound to `at`.
    pub fn exposure(&self, at: SocketAddr) -> Exposure {
        let quiet = |sentence| Exposure { sentence, is_warning: false };
        if let Some(logins) = &self.logins {
            let users = logins.users.read();
            let rest = match users.anonymous() {
                Some(_) => {
                    "clients without credentials act as the user anonymous, unless their address is public"
                }
                None => "clients without credentials see only health and metrics",
            };
            let sources = [
                users.has_root_token.then(|| "root".to_owned()),
                users.file_count.map(|count| format!("{count} in the users file")),
                users.ring_count.filter(|count| *count > 0).map(|count| format!("{count} in the ring")),
            ];
            let sources: Vec<String> = sources.into_iter().flatten().collect();
            let sentence = format!("authentication is on ({}); {rest}", sources.join(", "));
            // Peers prove themselves by a token or by a TLS certificate. With neither, no ring can form.
            let tokens = users.peer_tokens();
            if tokens.is_empty() && tokens.is_required() && !self.has_tls {
                let sentence = format!("{sentence}; nodes need a token to form a ring: {NO_TOKEN_FIX}");
                return Exposure { sentence, is_warning: true };
            }
            return quiet(sentence);
        }
        // A wildcard bind is as exposed as the address of the outgoing interface.
        let ip = if at.ip().is_unspecified() { AutoAddress::without_seed().ip } else { at.ip() };
        if at.ip().to_canonical().is_loopback() {
            return quiet("authentication is off: any local client has full access".to_owned());
        }
        let fix = "--root-token-file FILE or --users FILE turns it on";
        // By default, only private addresses are served. `--trusted-networks` adds others.
        if self.sources != Sources::default() {
            let networks = "a private network or from --trusted-networks";
            return quiet(format!(
                "authentication is off: anyone who can reach {at} from {networks} has full access; {fix}"
            ));
        }
        if is_private(ip) {
            return quiet(format!(
                "authentication is off: anyone who can reach {at} from a private network has full access; {fix}"
            ));
        }
        Exposure {
            sentence: format!(
                "authentication is off, so {at} refuses clients and peers with public addresses; {fix}, and \
                 --trusted-networks admits such addresses without it"
            ),
            is_warning: true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unauthenticated_public_address_is_a_warning() {
        for (ip, part, warns) in [
            ("127.0.0.2", "any local client", false),
            ("::1", "any local client", false),
            ("10.2.1.3", "anyone who can reach 10.2.1.3:8000", false),
            ("100.127.0.1", "anyone who can reach", false),
            ("fd00::3", "anyone who can reach [fd00::3]:8000", false),
            ("203.0.113.3", "refuses clients and peers", true),
            ("100.128.0.1", "refuses clients and peers", true),
            ("2001:db8::3", "refuses clients and peers", true),
        ] {
            let open = AccessControl::default().exposure(SocketAddr::new(ip.parse().unwrap(), 8000));
            assert!(open.sentence.contains(part) && open.is_warning == warns, "{ip}: {open:?}");
        }
    }
}
