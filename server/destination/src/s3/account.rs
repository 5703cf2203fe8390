//! The endpoint, region, access key and CAs that AWS's variables select.

use config::env_value;
use http::Uri;
use rustls_native_certs::CertificateResult;
use rusty_s3::{Bucket, Credentials, UrlStyle};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;

pub(super) type Env = BTreeMap<String, String>;

const CREDENTIALS_BYTES_MAX: u64 = 1 << 20;

fn region(env: &Env) -> Result<&str, String> {
    let region =
        env_value(env, "AWS_REGION").or_else(|| env_value(env, "AWS_DEFAULT_REGION")).unwrap_or("us-east-1");
    if !region.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        return Err("AWS_REGION is not the name of a region, such as eu-west-1".to_owned());
    }
    Ok(region)
}

fn given_endpoint<'a>(service: &str, env: &'a Env) -> Option<&'a str> {
    env_value(env, &format!("AWS_ENDPOINT_URL_{}", service.to_uppercase()))
        .or_else(|| env_value(env, "AWS_ENDPOINT_URL"))
}

/// The URL of a service, such as `s3`.
pub(super) fn endpoint(service: &str, env: &Env) -> Result<String, String> {
    let region = region(env)?;
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    Ok(given_endpoint(service, env)
        .map_or_else(|| format!("https://{service}.{region}.{domain}"), str::to_owned))
}

pub(super) fn bucket(name: &str, env: &Env) -> Result<Bucket, String> {
    // By default, the bucket is part of the host name only at Amazon, and only if its name is one DNS label.
    // Amazon's certificate does not cover a dot, and other servers seldom have a host name for each bucket.
    let is_label = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
    let style = match env_value(env, "AWS_S3_ADDRESSING_STYLE").unwrap_or("auto") {
        "auto" if is_label && given_endpoint("s3", env).is_none() => UrlStyle::VirtualHost,
        "virtual" => UrlStyle::VirtualHost,
        "auto" | "path" => UrlStyle::Path,
        _ => return Err("AWS_S3_ADDRESSING_STYLE is not one of auto, path and virtual".to_owned()),
    };
    let (url, region) = (endpoint("s3", env)?, region(env)?);
    let host = url.parse::<Uri>().ok().and_then(|url| url.host().map(str::to_owned)).unwrap_or_default();
    if matches!(style, UrlStyle::VirtualHost) && net::bare_host(&host).parse::<IpAddr>().is_ok() {
        return Err("AWS_S3_ADDRESSING_STYLE=virtual needs a host name in AWS_ENDPOINT_URL, not an address"
            .to_owned());
    }
    let bucket =
        url.parse().ok().and_then(|url| Bucket::new(url, style, name.to_owned(), region.to_owned()).ok());
    bucket.ok_or_else(|| "AWS_ENDPOINT_URL is not a URL such as https://HOST:PORT".to_owned())
}

/// Reads a small text file, such as one with a token.
pub(super) fn read_text(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(CREDENTIALS_BYTES_MAX).read_to_end(&mut bytes));
    let text =
        read.map_err(|e| e.to_string()).and_then(|_| errors::text::decode(&bytes).map_err(|e| e.to_string()));
    text.map_err(|cause| format!("{path} cannot be read: {cause}"))
}

/// Refuses half an access key. Going on to the next source of keys would act as another identity.
pub(super) fn check_key_variables(env: &Env) -> Result<(), &'static str> {
    match (env_value(env, "AWS_ACCESS_KEY_ID"), env_value(env, "AWS_SECRET_ACCESS_KEY")) {
        (Some(_), None) => Err("AWS_ACCESS_KEY_ID is set without AWS_SECRET_ACCESS_KEY"),
        (None, Some(_)) => Err("AWS_SECRET_ACCESS_KEY is set without AWS_ACCESS_KEY_ID"),
        (Some(_), Some(_)) | (None, None) => Ok(()),
    }
}

pub(super) fn access_key(env: &Env) -> Result<Credentials, String> {
    if let Some(key) = key_from(|name| env_value(env, name)) {
        return Ok(key);
    }
    let missing = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not both set";
    let at_home = env_value(env, "HOME").map(|home| format!("{home}/.aws/credentials"));
    let path = env_value(env, "AWS_SHARED_CREDENTIALS_FILE").or(at_home.as_deref()).ok_or(missing)?;
    let text = read_text(path).map_err(|cause| format!("{missing}, and {cause}"))?;
    let profile = env_value(env, "AWS_PROFILE").unwrap_or("default");
    key_from(|name| profile_value(&text, profile, name))
        .ok_or_else(|| format!("{missing}, and {path} has no access key under [{profile}]"))
}

fn key_from<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Option<Credentials> {
    let (id, secret) = (value("AWS_ACCESS_KEY_ID")?, value("AWS_SECRET_ACCESS_KEY")?);
    Some(match value("AWS_SESSION_TOKEN") {
        Some(token) => Credentials::new_with_token(id, secret, token),
        None => Credentials::new(id, secret),
    })
}

fn profile_value<'a>(file: &'a str, profile: &str, name: &str) -> Option<&'a str> {
    let heading = |line: &'a str| Some(line.strip_prefix('[')?.split_once(']')?.0.trim());
    let lines =
        file.split(['\n', '\r']).map(str::trim).skip_while(|line| heading(line) != Some(profile)).skip(1);
    let mut pairs = lines.take_while(|line| heading(line).is_none()).filter_map(|line| line.split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;
    let uncommented =
        [" #", " ;"].iter().filter_map(|start| value.find(*start)).min().map_or(value, |end| &value[..end]);
    Some(errors::text::trimmed(uncommented)).filter(|value| !value.is_empty())
}

/// The CAs of `AWS_CA_BUNDLE`, or else those of the system. The container image has none, and gets Mozilla's.
pub(super) fn trust(env: &Env) -> Result<tls::Credentials, String> {
    if let Some(path) = env_value(env, "AWS_CA_BUNDLE") {
        let files = tls::Files { ca: Some(path.into()), ..tls::Files::default() };
        return files.load().map_err(|e| format!("AWS_CA_BUNDLE: {e}"));
    }
    trust_system(env, rustls_native_certs::load_native_certs())
}

/// Trusts the CAs that were loaded from the system. Mozilla's never replace those that a variable names.
pub(super) fn trust_system(env: &Env, loaded: CertificateResult) -> Result<tls::Credentials, String> {
    let variable = ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().find(|name| env_value(env, name).is_some());
    if loaded.certs.is_empty()
        && let Some(variable) = variable
    {
        let cause = loaded.errors.first().map(|e| format!(": {e}")).unwrap_or_default();
        return Err(format!("{variable} names no certificate{cause}"));
    }
    let of_system = Some(loaded.certs).filter(|all| !all.is_empty());
    let roots = of_system.unwrap_or_else(|| webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec());
    tls::Credentials::anonymous(None, roots).map_err(|e| e.to_string())
}
