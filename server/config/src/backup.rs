//! The settings of scheduled backups, and of a standby that follows them.

use crate::validation::checked;
use crate::{Layers, Origin, parse};
use core::fmt;
use core::time::Duration;
use errors::Diagnostic;
use ring::RingId;
use std::path::PathBuf;

const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_hours(365 * 24);
const DELTA_INTERVAL: Duration = Duration::from_secs(10);
/// S3 allows keys of 1024 bytes, which include the name of the file.
const PATH_BYTES_MAX: usize = 900;

/// Where backups are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A directory that all nodes share.
    Directory(PathBuf),
    /// A path in a bucket.
    S3 {
        /// The bucket's name.
        bucket: String,
        /// The start of the keys. It is empty or ends with a slash.
        prefix: String,
    },
}

impl Location {
    /// Parses `s3://BUCKET/PATH` or the path of a directory. An error does not repeat the text, which may
    /// contain a password.
    pub fn parse(text: &str) -> Result<Location, String> {
        let url = text.split_once(':').filter(|(scheme, rest)| {
            scheme.eq_ignore_ascii_case("s3") || rest.starts_with("//") && !scheme.contains('/')
        });
        let Some((scheme, rest)) = url else { return Ok(Location::Directory(text.into())) };
        let Some(rest) = rest.strip_prefix("//").filter(|_| scheme.eq_ignore_ascii_case("s3")) else {
            return Err(
                "it is neither s3://BUCKET/PATH nor a directory; set the server in AWS_ENDPOINT_URL".into()
            );
        };
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        {
            return Err("s3:// must be followed by the name of a bucket; set the server in AWS_ENDPOINT_URL, and the \
                        key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into());
        }
        let parts = path.split('/').filter(|part| !part.is_empty());
        if parts.clone().any(|part| matches!(part, "." | "..") || part.contains(char::is_control)) {
            return Err("the path in the bucket contains '.', '..' or a control character".into());
        } else if path.len() > PATH_BYTES_MAX {
            return Err(format!("the path in the bucket is longer than {PATH_BYTES_MAX} bytes"));
        }
        Ok(Location::S3 { bucket: bucket.to_owned(), prefix: parts.flat_map(|part| [part, "/"]).collect() })
    }

    /// The path or URL of a file at this location.
    pub fn file(&self, name: &str) -> String {
        format!("{}/{name}", self.to_string().trim_end_matches('/'))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Directory(path) => path.components().as_path().display().fmt(f),
            Location::S3 { bucket, prefix } => format!("s3://{bucket}/{prefix}").trim_end_matches('/').fmt(f),
        }
    }
}

/// Where and how often the ring saves itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSettings {
    /// The destination.
    pub location: Location,
    /// The time between two full backups. In a continuous backup, it is the shortest such time.
    pub interval: Duration,
    /// Whether the ring also saves its changes, in between full backups.
    pub is_continuous: bool,
}

impl BackupSettings {
    pub(crate) fn from_layers(layers: &Layers) -> Result<Option<BackupSettings>, Diagnostic> {
        let interval = checked(layers, "backup-every", |text| {
            Some(parse::duration(text)?)
                .filter(|interval| (INTERVAL_MIN..=INTERVAL_MAX).contains(interval))
                .ok_or_else(|| format!("\"{text}\" is not between 1s and 365d"))
        })?;
        let location = |text: &str| (!text.is_empty()).then(|| Location::parse(text)).transpose();
        let location = checked(layers, "backup-to", location)?;
        let is_continuous = checked(layers, "backup-continuous", parse::boolean)?;
        let (_, origin) = layers.get("backup-continuous");
        if is_continuous && location.is_none() && *origin != Origin::Default {
            return Err(Diagnostic::new(
                errors::SETTING_INVALID,
                format!("the setting backup-continuous (from {origin}) needs a destination"),
                "this node has no --backup-to",
                "also set --backup-to (KVNODE_BACKUP_TO)",
            ));
        }
        Ok(location.map(|location| BackupSettings { location, interval, is_continuous }))
    }

    /// The time between two deltas of a continuous backup.
    pub fn delta_interval(&self) -> Duration {
        self.interval.min(DELTA_INTERVAL)
    }

    pub(crate) fn warning(layers: &Layers) -> Option<String> {
        let (_, origin) = layers.get("backup-every");
        (*origin != Origin::Default && layers.get("backup-to").0.is_empty()).then(|| {
            format!("backup-every is set (from {origin}), but this node takes no backups: also set --backup-to (KVNODE_BACKUP_TO)")
        })
    }
}

/// Whose backups a standby follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbySettings {
    /// The source's destination.
    pub location: Location,
    /// The source, if the user has named it.
    pub ring: Option<RingId>,
    /// A pause before each step of the standby, in which a test can inject a fault. No flag sets this.
    pub step_pause: Option<Duration>,
}

impl StandbySettings {
    pub(crate) fn from_layers(layers: &Layers) -> Result<Option<StandbySettings>, Diagnostic> {
        let location = |text: &str| (!text.is_empty()).then(|| Location::parse(text)).transpose();
        let location = checked(layers, "standby-of", location)?;
        let ring = checked(layers, "standby-ring", |text| match (text, &location) {
            ("", _) => Ok(None),
            (_, None) => Err("it needs --standby-of".to_owned()),
            (_, Some(_)) => text
                .parse::<RingId>()
                .map(Some)
                .map_err(|_| format!("\"{text}\" is not an id like r-3f9a6c01d27be845")),
        })?;
        Ok(location.map(|location| StandbySettings { location, ring, step_pause: None }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_has_one_spelling() {
        for (text, file) in
            [("s3://b", "s3://b/f"), ("S3://b//x y/z/", "s3://b/x y/z/f"), ("/a:b/", "/a:b/f")]
        {
            assert_eq!(Location::parse(text).unwrap().file("f"), file);
        }
    }

    #[test]
    fn an_interval_without_a_destination_is_a_warning() {
        let warnings = |flags: &[_]| crate::Settings::from_flags(flags).unwrap().log.warnings.len();
        let (every, to) = (("backup-every", "1h"), ("backup-to", "s3://b"));
        assert_eq!([warnings(&[]), warnings(&[every]), warnings(&[every, to])], [0, 1, 0]);
    }

    #[test]
    fn a_continuous_backup_is_the_default_needs_a_destination_and_has_a_delta_at_least_every_ten_seconds() {
        let (continuous, to) = (("backup-continuous", "true"), ("backup-to", "s3://b"));
        let read = |flags: &[_]| crate::Settings::from_flags(flags).map(|settings| settings.backup.unwrap());
        assert!(read(&[continuous]).unwrap_err().fix.contains("--backup-to"));
        assert!(read(&[to]).unwrap().is_continuous);
        assert!(!read(&[to, ("backup-continuous", "false")]).unwrap().is_continuous);
        let delta_s =
            |every| read(&[continuous, to, ("backup-every", every)]).unwrap().delta_interval().as_secs();
        assert_eq!([delta_s("1h"), delta_s("2s")], [10, 2]);
    }

    #[test]
    fn a_standby_keeps_its_new_ring_closed() {
        let (of, ring) = (("standby-of", "s3://b"), ("standby-ring", "r-ab"));
        let settings = crate::Settings::from_flags(&[of, ring]).unwrap();
        assert!(settings.core.awaits_restore && settings.standby.unwrap().ring == Some(RingId(0xab)));
        assert!(crate::Settings::from_flags(&[ring]).is_err());
        assert!(crate::Settings::from_flags(&[of, ("standby-ring", "production")]).is_err());
    }

    #[test]
    fn a_mistyped_url_is_not_taken_for_a_directory() {
        for text in [
            "s3:/b",
            "s3://",
            "gs://b",
            "https://host/b",
            "s3://host:9000/b",
            "s3://id:hunter2@b",
            "s3://b/../c",
        ] {
            assert!(!Location::parse(text).unwrap_err().contains("hunter2"), "{text}");
        }
    }
}
