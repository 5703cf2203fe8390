//! `certs`: an authority for a ring, and certificates of it for nodes and clients.
//!
//! Keeps:
//! 1. A new key is readable only by its owner. A key is replaced only with `--force`, and keeps its permissions.
//! 2. A certificate is written after its key, and each file at once, since nodes read them as soon as they change.

use super::output::{Output, rows};
use base::error::{self, Code, Report};
use clap::{Args, Subcommand};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use serde_json::json;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use time::{Duration, OffsetDateTime};

const AUTHORITY: &str = "ca";
const AUTHORITY_DAYS: u32 = 3650;
/// Clocks of other machines may be behind.
const BACKDATED: Duration = Duration::hours(1);
/// By these a node is asked from its own machine.
const NAMES_OF_EACH_NODE: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Certificates for a ring.
#[derive(Debug, Args)]
pub(super) struct Certs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Make the authority of a ring: ca.pem for everybody, and ca-key.pem, which
    /// makes nodes and clients and is best kept elsewhere
    #[command(after_help = "Examples:\n  kvnode certs authority\n  kvnode certs authority --dir /etc/kvnode")]
    Authority {
        #[command(flatten)]
        place: Place,
    },
    /// Make a certificate for a node, or for several: node.pem and node-key.pem
    #[command(after_help = "Examples:\n  kvnode certs node 10.2.1.3 10.2.1.4 10.2.1.5\n  \
        kvnode certs node 10.2.1.3 node1.example --out node1 --days 90")]
    Node {
        /// The addresses and host names at which clients reach it
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// What the files are called
        #[arg(long, default_value = "node", value_name = "FILE")]
        out: String,
        #[command(flatten)]
        leaf: Leaf,
    },
    /// Make a certificate for a client: NAME.pem and NAME-key.pem
    #[command(after_help = "Examples:\n  kvnode certs client alice\n  kvnode certs client backup --days 30")]
    Client {
        /// Who it is
        name: String,
        #[command(flatten)]
        leaf: Leaf,
    },
}

#[derive(Debug, Args)]
struct Place {
    /// The folder of the files
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Replace files that are there
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct Leaf {
    /// For how many days it is valid
    #[arg(long, default_value_t = 365, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=AUTHORITY_DAYS as i64))]
    days: u32,
    #[command(flatten)]
    place: Place,
}

fn failed(code: &'static Code, cause: impl ToString, fix: &str) -> Report {
    Report::new(code, "no certificate was made", cause.to_string(), fix)
}

fn of_rcgen(e: rcgen::Error) -> Report {
    failed(error::INTERNAL, e, "check the names, and the files of the authority")
}

impl Certs {
    pub(super) fn run(self) -> Result<Output, Report> {
        match self.what {
            What::Authority { place } => {
                let params = authority()?;
                let key = KeyPair::generate().map_err(of_rcgen)?;
                let certificate = params.self_signed(&key).map_err(of_rcgen)?;
                place.write(AUTHORITY, &key, &certificate.pem())
            }
            What::Node { names, out, leaf } => {
                let mut all = names.clone();
                all.extend(NAMES_OF_EACH_NODE.iter().map(|n| (*n).to_owned()).filter(|n| !names.contains(n)));
                let mut params = CertificateParams::new(all).map_err(|e| {
                    failed(
                        error::USAGE,
                        format!("a name cannot be in a certificate: {e}"),
                        "write addresses and host names, as 10.2.1.3",
                    )
                })?;
                params.extended_key_usages =
                    vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
                let name = names.first().cloned().unwrap_or_default();
                leaf.make(&out, name, params)
            }
            What::Client { name, leaf } => {
                let mut params = CertificateParams::default();
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
                let file = name.clone();
                leaf.make(&file, name, params)
            }
        }
    }
}

fn named(name: String) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

fn valid(params: &mut CertificateParams, days: u32) -> Result<(), Report> {
    let now = OffsetDateTime::from_unix_timestamp(tls::now());
    let now = now.map_err(|e| failed(error::INTERNAL, e, "set the clock right"))?;
    params.not_before = now - BACKDATED;
    params.not_after = now + Duration::days(i64::from(days));
    Ok(())
}

fn authority() -> Result<CertificateParams, Report> {
    // Its name tells it from others in errors.
    let number = getrandom::u32().map_err(|e| failed(error::INTERNAL, e, "start again"))?;
    let mut params = CertificateParams::default();
    params.distinguished_name = named(format!("kvnode authority {number:08x}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    valid(&mut params, AUTHORITY_DAYS)?;
    Ok(params)
}

impl Leaf {
    fn make(&self, file: &str, name: String, mut params: CertificateParams) -> Result<Output, Report> {
        params.distinguished_name = named(name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        valid(&mut params, self.days)?;
        let read = |path: PathBuf| {
            let fix = "make an authority with 'kvnode certs authority', or name its folder with --dir";
            fs::read_to_string(&path)
                .map_err(|e| failed(error::FILE_UNREADABLE, format!("{}: {e}", path.display()), fix))
        };
        let [certificate, key] = self.place.paths(AUTHORITY);
        let (certificate, key) = (read(certificate)?, KeyPair::from_pem(&read(key)?).map_err(of_rcgen)?);
        let issuer = Issuer::from_ca_cert_pem(&certificate, key).map_err(of_rcgen)?;
        let key = KeyPair::generate().map_err(of_rcgen)?;
        let made = params.signed_by(&key, &issuer).map_err(of_rcgen)?;
        self.place.write(file, &key, &made.pem())
    }
}

impl Place {
    /// Where a certificate is, and its key.
    fn paths(&self, name: &str) -> [PathBuf; 2] {
        [self.dir.join(format!("{name}.pem")), self.dir.join(format!("{name}-key.pem"))]
    }

    fn write(&self, name: &str, key: &KeyPair, certificate: &str) -> Result<Output, Report> {
        if name.is_empty() || name.starts_with('.') || name.contains(['/', '\0']) {
            let cause = format!("\"{}\" cannot be the name of a file", error::short(name));
            return Err(failed(error::USAGE, cause, "take another name, and name the folder with --dir"));
        }
        let [certificate_path, key_path] = self.paths(name);
        if let Some(there) = [&key_path, &certificate_path].into_iter().find(|p| !self.force && p.exists()) {
            let cause = format!("{} is there already", there.display());
            return Err(failed(
                error::FILE_UNREADABLE,
                cause,
                "keep it, name another folder with --dir, or replace it with --force",
            ));
        }
        let written = fs::create_dir_all(&self.dir)
            .and_then(|()| write(&key_path, key.serialize_pem().as_bytes(), 0o600))
            .and_then(|()| write(&certificate_path, certificate.as_bytes(), 0o644));
        written.map_err(|e| {
            let cause = format!("{} cannot be written: {e}", self.dir.display());
            failed(error::FILE_UNREADABLE, cause, "name a folder of your own with --dir")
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

/// Writes a file atomically. One that is replaced keeps its owner, group and mode, and a symlink to it stays a symlink: the node
/// that reads it may run as another user.
fn write(path: &Path, content: &[u8], mode: u32) -> std::io::Result<()> {
    let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let new = path.with_extension(format!("new-{}", std::process::id()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
    let mut replace = || {
        if let Ok(old) = fs::metadata(&path) {
            fchown(&file, Some(old.uid()), Some(old.gid()))?;
            file.set_permissions(old.permissions())?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&new, &path)
    };
    replace().inspect_err(|_| drop(fs::remove_file(&new)))
}
