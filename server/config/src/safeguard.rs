//! The *safeguards* by which a node's settings keep strangers out, and the check for empty settings.
//!
//! A shell turns a missing file or variable into an empty value. Such a value is therefore refused if it
//! would leave a safeguard off, or leave the node without its ring or its backups. `Layers::emptied` has the
//! settings that were given but have no value, each with its flag, variable or line.

use crate::security::TlsMode;
use crate::{Layers, parse};
use errors::{Diagnostic, SETTING_INVALID};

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

impl Safeguard {
    /// Every safeguard.
    pub const ALL: [Safeguard; 4] = [Self::Secret, Self::Login, Self::Tls, Self::ClientCertificates];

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

    fn is_on(self, layers: &Layers) -> bool {
        self.settings().iter().any(|name| match layers.get(name).0 {
            mode if *name == "tls" => TlsMode::parse(mode) == Ok(TlsMode::ClientCertificates),
            value => !value.is_empty(),
        })
    }

    pub(crate) fn all_that_are_on(layers: &Layers) -> Vec<Safeguard> {
        Self::ALL.into_iter().filter(|safeguard| safeguard.is_on(layers)).collect()
    }
}

/// Fails if a node would lack a protection, its ring or its backups because a flag, variable or line is
/// empty. The check is not part of parsing the settings, because commands also parse them to find a node that
/// is already running.
pub fn refuse_empty(layers: &Layers) -> Result<(), Diagnostic> {
    let is_set = |name: &&str| !layers.get(name).0.is_empty();
    // `missing` lists what the node would lack, each with the settings of which an empty one is then an
    // error.
    let off = Safeguard::ALL.into_iter().filter(|safeguard| !safeguard.is_on(layers));
    let mut missing: Vec<_> = off.map(|safeguard| (safeguard.description(), safeguard.settings())).collect();
    // The default cookie is public.
    const COOKIE_SETTINGS: &[&str] = &["erlang-cookie", "erlang-cookie-file"];
    if is_set(&"erlang-listen") && !COOKIE_SETTINGS.iter().any(is_set) {
        missing.push(("an Erlang cookie of its own", COOKIE_SETTINGS));
    }
    missing
        .extend([("following the source's backups", &["standby-of"][..]), ("backups", &["backup-to"][..])]);
    if let Some(setting) = layers.emptied.get("join")
        && parse::boolean(layers.get("create").0) != Ok(true)
    {
        let fix = format!(
            "give {setting} the address of a member, and check the file or variable that it comes from; for a ring's first node, \
             give its own address or remove {setting}"
        );
        let cause = "the node would create a new, empty ring";
        return Err(Diagnostic::new(SETTING_INVALID, format!("{setting} is empty"), cause, fix));
    }
    for (what, settings) in missing {
        if let Some(setting) = settings.iter().find_map(|name| layers.emptied.get(name)) {
            let fix = format!(
                "give {setting} its value, and check the file or variable that it comes from; to run without {what} on purpose, \
                 remove {setting}"
            );
            let cause = format!("the node would run without {what}");
            return Err(Diagnostic::new(SETTING_INVALID, format!("{setting} is empty"), cause, fix));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn layers(flags: &[(&'static str, &str)], env: &[(&str, &str)]) -> Layers {
        let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Layers::resolve(&flags, &env, None).expect("valid")
    }

    fn refusal(layers: &Layers) -> Option<String> {
        refuse_empty(layers).err().map(|report| report.message)
    }

    #[test]
    fn an_empty_setting_is_refused_and_a_missing_one_is_not() {
        for (safeguard, variable, value) in [
            (Safeguard::Secret, "KVNODE_SECRET", "a"),
            (Safeguard::Secret, "KVNODE_SECRET_FILE", "a"),
            (Safeguard::Login, "KVNODE_SECRET", "a"),
            (Safeguard::Login, "KVNODE_ROOT_TOKEN", "a"),
            (Safeguard::Login, "KVNODE_ROOT_TOKEN_FILE", "a"),
            (Safeguard::Login, "KVNODE_USERS", "a"),
            (Safeguard::Tls, "KVNODE_SECRET_FILE", "a"),
            (Safeguard::Tls, "KVNODE_CA_FILE", "a"),
            (Safeguard::Tls, "KVNODE_CERT_FILE", "a"),
            (Safeguard::Tls, "KVNODE_KEY_FILE", "a"),
            (Safeguard::ClientCertificates, "KVNODE_TLS", "mutual"),
        ] {
            let (missing, given) = (layers(&[], &[]), layers(&[], &[(variable, value)]));
            assert_eq!((safeguard.is_on(&missing), refusal(&missing)), (false, None));
            assert_eq!((safeguard.is_on(&given), refusal(&given)), (true, None));
            for empty in ["", " \r", "\"\""] {
                assert_eq!(refusal(&layers(&[], &[(variable, empty)])), Some(format!("{variable} is empty")));
            }
        }
    }

    #[test]
    fn an_empty_setting_does_not_leave_a_node_without_its_ring_or_its_backups() {
        for variable in ["JOIN_IP", "KVNODE_JOIN", "KVNODE_STANDBY_OF", "KVNODE_BACKUP_TO"] {
            for empty in ["", " ", "\"\"", ",", "\r"] {
                assert_eq!(refusal(&layers(&[], &[(variable, empty)])), Some(format!("{variable} is empty")));
            }
        }
        assert_eq!(refusal(&layers(&[("join", "")], &[])).as_deref(), Some("--join is empty"));
        assert_eq!(refusal(&layers(&[], &[("JOIN_IP", ""), ("KVNODE_JOIN", "10.2.1.3")])), None);
        assert_eq!(refusal(&layers(&[], &[("JOIN_IP", ""), ("KVNODE_CREATE", "true")])), None);
    }

    #[test]
    fn a_flag_or_a_line_of_the_file_can_be_empty_too() {
        let overridden = layers(&[("users", "")], &[("KVNODE_USERS", "a")]);
        assert_eq!(refusal(&overridden).as_deref(), Some("--users is empty"));

        let path = std::env::temp_dir().join(format!("kvnode-safeguard-{}.toml", std::process::id()));
        std::fs::write(&path, "secret-file = \"\"").expect("written");
        let layers = Layers::resolve(&BTreeMap::new(), &BTreeMap::new(), Some(&path)).expect("valid");
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(refusal(&layers), Some(format!("{}:1 is empty", path.display())));
    }

    #[test]
    fn an_empty_setting_does_not_count_beside_one_that_gives_the_same_protection() {
        assert_eq!(refusal(&layers(&[("secret-file", "a")], &[("KVNODE_ROOT_TOKEN", "")])), None);
        assert_eq!(refusal(&layers(&[("tls", "required")], &[("KVNODE_TLS", "")])), None);
        assert!(refusal(&layers(&[("users", "a")], &[("KVNODE_SECRET", "")])).is_some());
    }

    #[test]
    fn an_empty_cookie_does_not_open_the_erlang_port_with_the_public_one() {
        let listen = ("erlang-listen", "127.0.0.1");
        for variable in ["KVNODE_ERLANG_COOKIE", "KVNODE_ERLANG_COOKIE_FILE"] {
            assert_eq!(refusal(&layers(&[listen], &[(variable, "")])), Some(format!("{variable} is empty")));
            assert_eq!(refusal(&layers(&[], &[(variable, "")])), None);
            assert_eq!(refusal(&layers(&[listen, ("erlang-cookie", "a")], &[(variable, "")])), None);
        }
    }
}
