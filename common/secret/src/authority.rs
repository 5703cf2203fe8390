//! The CA of a secret, and the certificates that its holders issue to themselves.
//!
//! A certificate's key is only ever in the memory of a process that also has the CA's key, so a short
//! validity would protect nothing. The dates are chosen to tolerate wrong clocks instead.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use time::OffsetDateTime;
use tls::{CertificateDer, Error, Identity, SECRET_AUTHORITY_PREFIX};

/// A certificate is valid for this long before and after it is issued. Some clients refuse a validity of much
/// more than a year.
const VALIDITY_S: i64 = 180 * 86_400;

/// Who presents a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// A node with these addresses and host names.
    Node(&'a [String]),
    /// The command line, which needs a certificate only for `--tls mutual`.
    CommandLine,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Authority {
    pub(crate) certificate: CertificateDer<'static>,
    /// In PKCS#8.
    pub(crate) key: Vec<u8>,
}

fn common_name(name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    subject
}

/// The library's default is P-384, whose handshakes are several times slower on both sides.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn failed(cause: impl core::fmt::Display) -> Error {
    Error::Other(format!("cannot issue a certificate from the secret: {cause}"))
}

impl Authority {
    /// A CA that does not expire, and whose dates do not depend on this machine's clock.
    pub(crate) fn generate(id: &str) -> Result<Authority, rcgen::Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = common_name(&format!("{SECRET_AUTHORITY_PREFIX}{id}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        (params.not_before, params.not_after) = (date_time_ymd(1975, 1, 1), date_time_ymd(4096, 1, 1));
        let key = generate_key()?;
        Ok(Authority { certificate: params.self_signed(&key)?.der().clone(), key: key.serialize_der() })
    }

    /// Whether the certificate is that of the secret `id`, and matches the key.
    pub(crate) fn belongs_to(&self, id: &str) -> bool {
        let pair = Identity::from_der(self.certificate.clone(), self.key.clone());
        pair.is_ok_and(|pair| pair.certificate().names == [format!("{SECRET_AUTHORITY_PREFIX}{id}")])
    }

    pub(crate) fn issue(&self, holder: Holder<'_>, now_s: i64) -> Result<Identity, Error> {
        let (name, hosts, usages) = match holder {
            Holder::Node(hosts) => ("kvnode node", hosts.to_vec(), vec![ServerAuth, ClientAuth]),
            Holder::CommandLine => ("kvnode command line", Vec::new(), vec![ClientAuth]),
        };
        let date = |offset_s| {
            OffsetDateTime::from_unix_timestamp(now_s.saturating_add(offset_s).max(0)).map_err(failed)
        };
        let mut params = CertificateParams::new(hosts).map_err(failed)?;
        params.distinguished_name = common_name(name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        (params.not_before, params.not_after) = (date(-VALIDITY_S)?, date(VALIDITY_S)?);
        let signer = KeyPair::try_from(self.key.as_slice()).map_err(failed)?;
        let issuer = Issuer::from_ca_cert_der(&self.certificate, signer).map_err(failed)?;
        let key = generate_key().map_err(failed)?;
        Identity::from_der(
            params.signed_by(&key, &issuer).map_err(failed)?.der().clone(),
            key.serialize_der(),
        )
    }
}
