//! The ways in which a node's settings keep strangers out, and the empty settings that leave one of them off.

use crate::Layers;
use crate::security::TlsMode;

/// One kind of protection. A data directory remembers which of them its node had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Safeguard {
    /// The ring's secret, which also encrypts backups.
    Secret,
    /// Clients must log in.
    Login,
    /// The ports accept TLS.
    Tls,
    /// Clients must present a certificate.
    ClientCertificates,
}

/// What the settings say about a safeguard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SafeguardState {
    /// A setting turns it on.
    On,
    /// No setting mentions it.
    Off,
    /// It is off, and this flag, variable or line of the file, which could turn it on, is empty.
    Empty(String),
}

impl Safeguard {
    const ALL: [Safeguard; 4] = [Self::Secret, Self::Login, Self::Tls, Self::ClientCertificates];

    /// Its name in a data directory, which never changes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Login => "login",
            Self::Tls => "tls",
            Self::ClientCertificates => "client-certificates",
        }
    }

    /// Its name in a sentence.
    pub fn description(self) -> &'static str {
        match self {
            Self::Secret => "a secret",
            Self::Login => "a login",
            Self::Tls => "TLS",
            Self::ClientCertificates => "client certificates",
        }
    }

    /// The settings that can turn it on.
    fn settings(self) -> &'static [&'static str] {
        match self {
            Self::Secret => &["secret", "secret-file"],
            Self::Login => &["secret", "secret-file", "root-token", "root-token-file", "users"],
            Self::Tls => &["secret", "secret-file", "cert-file", "key-file", "ca-file"],
            Self::ClientCertificates => &["tls"],
        }
    }

    pub(crate) fn state(self, layers: &Layers) -> SafeguardState {
        let turns_on = |name: &&str| match layers.get(name).0 {
            mode if *name == "tls" => TlsMode::parse(mode) == Ok(TlsMode::ClientCertificates),
            value => !value.is_empty(),
        };
        if self.settings().iter().any(turns_on) {
            return SafeguardState::On;
        }
        let empty = self.settings().iter().find_map(|name| layers.emptied.get(name));
        empty.cloned().map_or(SafeguardState::Off, SafeguardState::Empty)
    }

    pub(crate) fn states(layers: &Layers) -> Vec<(Safeguard, SafeguardState)> {
        Self::ALL.into_iter().map(|safeguard| (safeguard, safeguard.state(layers))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SafeguardState::{Empty, Off, On};
    use std::collections::BTreeMap;

    fn state(safeguard: Safeguard, flags: &[(&'static str, &str)], env: &[(&str, &str)]) -> SafeguardState {
        let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        safeguard.state(&Layers::resolve(&flags, &env, None).expect("valid"))
    }

    #[test]
    fn an_empty_setting_differs_from_a_missing_one() {
        for (safeguard, variable, value) in [
            (Safeguard::Secret, "KVNODE_SECRET", "a"),
            (Safeguard::Secret, "KVNODE_SECRET_FILE", "a"),
            (Safeguard::Login, "KVNODE_SECRET", "a"),
            (Safeguard::Login, "KVNODE_ROOT_TOKEN", "a"),
            (Safeguard::Login, "KVNODE_ROOT_TOKEN_FILE", "a"),
            (Safeguard::Login, "KVNODE_USERS", "a"),
            (Safeguard::Tls, "KVNODE_SECRET_FILE", "a"),
            (Safeguard::Tls, "KVNODE_CERT_FILE", "a"),
            (Safeguard::ClientCertificates, "KVNODE_TLS", "mutual"),
        ] {
            assert_eq!(state(safeguard, &[], &[]), Off);
            assert_eq!(state(safeguard, &[], &[(variable, value)]), On);
            for empty in ["", " \r", "\"\""] {
                assert_eq!(state(safeguard, &[], &[(variable, empty)]), Empty(variable.to_owned()));
            }
        }
    }

    #[test]
    fn a_flag_or_a_line_of_the_file_can_be_empty_too() {
        let overridden = state(Safeguard::Login, &[("users", "")], &[("KVNODE_USERS", "a")]);
        assert_eq!(overridden, Empty("--users".to_owned()));

        let path = std::env::temp_dir().join(format!("kvnode-safeguard-{}.toml", std::process::id()));
        std::fs::write(&path, "secret-file = \"\"").expect("written");
        let layers = Layers::resolve(&BTreeMap::new(), &BTreeMap::new(), Some(&path)).expect("valid");
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(Safeguard::Secret.state(&layers), Empty(format!("{}:1", path.display())));
    }

    #[test]
    fn an_empty_setting_does_not_count_beside_one_that_has_a_value() {
        assert_eq!(state(Safeguard::Login, &[("secret-file", "a")], &[("KVNODE_ROOT_TOKEN", "")]), On);
        assert_eq!(state(Safeguard::ClientCertificates, &[("tls", "required")], &[("KVNODE_TLS", "")]), Off);
    }
}
