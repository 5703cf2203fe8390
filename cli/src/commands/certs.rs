//! `certs`: creates a CA for a ring, and issues node and client certificates.
//!
//! Invariants:
//! 1. A new key is readable only by its owner. A key is replaced only with `--force`, and keeps its
//!    permissions.
//! 2. Each file is written atomically, the key before its certificate, since nodes reload them on change.

use crate::output::{Output, rows};
use clap::{Args, Subcommand};
use errors::{Code, Diagnostic};
use platform::atomic_file::{self, PRIVATE_MODE, Readers};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use time::{Duration, OffsetDateTime};

const AUTHORITY: &str = "ca";
const AUTHORITY_DAYS: u32 = 3650;
/// Allows for clock skew on other machines.
const BACKDATED: Duration = Duration::hours(1);
/// Added to every node certificate, for local clients.
const LOOPBACK_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Create a CA, and issue node and client certificates.
#[derive(Debug, Args)]
pub(crate) struct Certs {
    #[command(subcommand)]
    what: CertsCommand,
}

#[derive(Debug, Subcommand)]
enum CertsCommand {
    /// Create the ring's CA: ca.pem for all nodes and clients, and ca-key.pem,
    /// which signs certificates and should be stored separately
    #[command(after_help = "Examples:\n  kvnode certs authority\n  kvnode certs authority --dir /etc/kvnode")]
    Authority {
        #[command(flatten)]
        place: OutputOptions,
    },
    /// Issue a certificate for one or more nodes: node.pem and node-key.pem
    #[command(after_help = "Examples:\n  kvnode certs node 10.2.1.3 10.2.1.4 10.2.1.5\n  \
        kvnode certs node 10.2.1.3 node1.example --out node1 --days 90")]
    Node {
        /// Addresses and host names that clients connect to
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Base name of the output files
        #[arg(long, default_value = "node", value_name = "FILE")]
        out: String,
        #[command(flatten)]
        leaf: LeafOptions,
    },
    /// Issue a client certificate: NAME.pem and NAME-key.pem
    #[command(after_help = "Examples:\n  kvnode certs client alice\n  kvnode certs client backup --days 30")]
    Client {
        /// Client name, used as the certificate's common name
        name: String,
        #[command(flatten)]
        leaf: LeafOptions,
    },
}

#[derive(Debug, Args)]
struct OutputOptions {
    /// Directory for the CA and output files
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct LeafOptions {
    /// Validity in days
    #[arg(long, default_value_t = 365, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=AUTHORITY_DAYS as i64))]
    days: u32,
    #[command(flatten)]
    place: OutputOptions,
}

fn failed(code: &'static Code, cause: impl ToString, fix: &str) -> Diagnostic {
    Diagnostic::new(code, "cannot create the certificate", cause.to_string(), fix)
}

fn rcgen_error(e: rcgen::Error) -> Diagnostic {
    failed(errors::INTERNAL, e, "check the names and the CA files")
}

impl Certs {
    pub(super) fn run(self) -> Result<Output, Diagnostic> {
        match self.what {
            CertsCommand::Authority { place } => {
                let params = authority()?;
                let key = KeyPair::generate().map_err(rcgen_error)?;
                let certificate = params.self_signed(&key).map_err(rcgen_error)?;
                place.write(AUTHORITY, &key, &certificate.pem())
            }
            CertsCommand::Node { names, out, leaf } => {
                let mut all = names.clone();
                all.extend(LOOPBACK_NAMES.iter().map(|n| (*n).to_owned()).filter(|n| !names.contains(n)));
                let mut params = CertificateParams::new(all).map_err(|e| {
                    failed(
                        errors::USAGE,
                        format!("a name is not valid in a certificate: {e}"),
                        "use IP addresses or host names, such as 10.2.1.3",
                    )
                })?;
                params.extended_key_usages =
                    vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
                let name = names.first().cloned().unwrap_or_default();
                leaf.issue(&out, name, params)
            }
            CertsCommand::Client { name, leaf } => {
                let mut params = CertificateParams::default();
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
                let file = name.clone();
                leaf.issue(&file, name, params)
            }
        }
    }
}

fn common_name(name: String) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

fn set_validity(params: &mut CertificateParams, days: u32) -> Result<(), Diagnostic> {
    let now = OffsetDateTime::from_unix_timestamp(tls::now());
    let now = now.map_err(|e| failed(errors::INTERNAL, e, "correct the system clock"))?;
    params.not_before = now - BACKDATED;
    params.not_after = now + Duration::days(i64::from(days));
    Ok(())
}

fn authority() -> Result<CertificateParams, Diagnostic> {
    // A random name distinguishes this CA from others in error messages.
    let number = getrandom::u32().map_err(|e| failed(errors::INTERNAL, e, "retry the command"))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(format!("kvnode authority {number:08x}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, AUTHORITY_DAYS)?;
    Ok(params)
}

impl LeafOptions {
    fn issue(&self, file: &str, name: String, mut params: CertificateParams) -> Result<Output, Diagnostic> {
        if file.eq_ignore_ascii_case(AUTHORITY) && self.place.paths(file).iter().any(|path| path.exists()) {
            let cause = format!("the files for \"{file}\" would replace those of the CA");
            return Err(failed(errors::USAGE, cause, "choose another name"));
        }
        params.distinguished_name = common_name(name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, self.days)?;
        let read = |path: PathBuf| {
            let fix = "create a CA with 'kvnode certs authority', or pass its directory with --dir";
            fs::read(&path)
                .map(|bytes| tls::pem_text(&bytes))
                .map_err(|e| failed(errors::FILE_UNREADABLE, format!("{}: {e}", path.display()), fix))
        };
        let [certificate, key] = self.place.paths(AUTHORITY);
        let (certificate, key) = (read(certificate)?, KeyPair::from_pem(&read(key)?).map_err(rcgen_error)?);
        let issuer = Issuer::from_ca_cert_pem(&certificate, key).map_err(rcgen_error)?;
        let key = KeyPair::generate().map_err(rcgen_error)?;
        let signed = params.signed_by(&key, &issuer).map_err(rcgen_error)?;
        self.place.write(file, &key, &signed.pem())
    }
}

impl OutputOptions {
    /// The paths of a certificate and its key.
    fn paths(&self, name: &str) -> [PathBuf; 2] {
        [self.dir.join(format!("{name}.pem")), self.dir.join(format!("{name}-key.pem"))]
    }

    fn write(&self, name: &str, key: &KeyPair, certificate: &str) -> Result<Output, Diagnostic> {
        if name.is_empty() || name.starts_with('.') || name.contains(['/', '\0']) {
            let cause = format!("\"{}\" is not a valid file name", errors::abbreviate(name));
            return Err(failed(
                errors::USAGE,
                cause,
                "choose another name, and pass the directory with --dir",
            ));
        }
        let [certificate_path, key_path] = self.paths(name);
        if let Some(existing) = [&key_path, &certificate_path].into_iter().find(|p| !self.force && p.exists())
        {
            let cause = format!("{} already exists", existing.display());
            // Without its key, a CA can renew none of the certificates that it has issued.
            let fix = match name {
                AUTHORITY => "keep using this CA, or create another one in a new directory with --dir",
                _ => {
                    "keep it, or pass another directory with --dir; --force replaces the certificate and its key"
                }
            };
            return Err(failed(errors::FILE_UNREADABLE, cause, fix));
        }
        let write = |path, text: &str, new_mode| {
            atomic_file::write(path, text.as_bytes(), Readers::Unchanged { new_mode })
        };
        let written = fs::create_dir_all(&self.dir)
            .and_then(|()| write(&key_path, &key.serialize_pem(), PRIVATE_MODE))
            .and_then(|()| write(&certificate_path, certificate, 0o644));
        written.map_err(|e| {
            let cause = format!("{} cannot be written: {e}", self.dir.display());
            failed(errors::FILE_UNREADABLE, cause, "pass a writable directory with --dir")
        })?;
        let [certificate, key] = [certificate_path, key_path].map(|p| p.display().to_string());
        let table = vec![vec![certificate.clone(), key.clone()]];
        let json = json!({ "certificate": certificate, "key": key });
        let mut output =
            Output::new(format!("{certificate}\n{key}"), json, rows(&["CERTIFICATE", "KEY"], table));
        output.has_changed = true;
        Ok(output)
    }
}
