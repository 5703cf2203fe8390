//! TLS and users for a ring in the fault network.

use super::{DIR, Ring, command};
use crate::Res;
use crate::network::HOST;

/// The CA certificate of a secured ring. `/run` is private to the test's network.
pub const CA_FILE: &str = "/run/ring/ca.pem";
const USERS_FILE: &str = "/run/ring/users.toml";

/// The PEM files of a certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// The certificate.
    pub cert_file: String,
    /// Its private key.
    pub key_file: String,
}

impl Certificate {
    /// The files of the certificate that was issued under this name.
    pub fn named(name: &str) -> Certificate {
        Certificate { cert_file: format!("{DIR}/{name}.pem"), key_file: format!("{DIR}/{name}-key.pem") }
    }
}

impl Ring {
    /// Makes the nodes require TLS and a user. Call it before the first node starts.
    pub fn secure(&mut self) -> Res<()> {
        std::fs::create_dir_all(DIR).map_err(|e| format!("cannot create {DIR}: {e}"))?;
        command(&["certs", "authority", "--dir", DIR])?;
        let addresses: Vec<String> = (0..self.nodes.len()).map(|index| self.ip(index).to_string()).collect();
        let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
        command(&[&["certs", "node", "--dir", DIR], addresses.as_slice()].concat())?;
        self.admin_token = Some(self.add_user("admin", &["--write", "", "--administer"])?);
        let Certificate { cert_file, key_file } = Certificate::named("node");
        let flags =
            ["--ca-file", CA_FILE, "--cert-file", &cert_file, "--key-file", &key_file, "--users", USERS_FILE];
        self.plan.flags.extend(flags.map(str::to_owned));
        Ok(())
    }

    /// Adds a user to a secured ring, with these flags of `kvnode user add`, and returns its token.
    pub fn add_user(&self, name: &str, permissions: &[&str]) -> Res<String> {
        command(&[&["user", "--users", USERS_FILE, "add", name], permissions].concat())
    }

    /// Gives a user further permissions, with these flags of `kvnode user grant`.
    pub fn grant(&self, name: &str, permissions: &[&str]) -> Res<()> {
        command(&[&["user", "--users", USERS_FILE, "grant", name], permissions].concat()).map(drop)
    }

    /// Issues a client certificate from the CA of a secured ring.
    pub fn issue_client_certificate(&self, name: &str) -> Res<()> {
        command(&["certs", "client", "--dir", DIR, name]).map(drop)
    }

    /// Issues a certificate for a server at [`HOST`] from the CA of a secured ring.
    pub fn issue_host_certificate(&self, name: &str) -> Res<()> {
        command(&["certs", "node", "--dir", DIR, "--out", name, &HOST.to_string()]).map(drop)
    }
}
