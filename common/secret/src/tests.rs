//! The files in `golden` pin the released formats. They secure no ring, and must never be regenerated.

use crate::{Holder, Secret, SecretFile, SecretSource};
use proptest::prelude::*;
use tls::{Files, UserCredential, line};

/// Two secrets and a retired backup key.
const FILE: &str = include_str!("golden/v1.secret");
const CREDENTIAL: &str = include_str!("golden/v1.credential");
const CA: &str = include_str!("golden/v1-ca.pem");
const DAY_S: i64 = 86_400;

fn golden() -> SecretFile {
    SecretFile::parse(FILE).unwrap()
}

#[test]
fn the_released_formats_are_read_and_written_unchanged() {
    let (file, fields) = (golden(), Vec::from_iter(FILE.split('.')));
    assert_eq!(file.text(), FILE);
    assert_eq!(
        [file.in_use().id(), file.in_use().root_token(), &file.backup_keys()[0]],
        [1, 4, 5].map(|i| fields[i])
    );
    assert_eq!((file.ids().len(), file.backup_keys().len()), (2, 3));
    assert_eq!(file.authorities().iter().map(|der| tls::certificate_pem(der)).collect::<String>(), CA);
    let credential = UserCredential::parse(CREDENTIAL.trim()).unwrap();
    assert_eq!((credential.token.as_str(), &credential.authorities), ("kvnode_golden", &file.authorities()));
    assert_eq!(UserCredential::token_in(CREDENTIAL), "kvnode_golden");
    assert_eq!(credential.line().unwrap(), CREDENTIAL.trim());
}

#[test]
fn text_around_a_credential_never_makes_it_a_plain_token() {
    let (line, bare) = (CREDENTIAL.trim(), UserCredential::parse(CREDENTIAL).ok());
    for quoted in [format!("\"{line}\""), format!(" '{line}'\r\n"), format!("\u{feff}“{line}”")] {
        assert!(bare.is_some() && UserCredential::parse(&quoted).ok() == bare);
    }
    for (before, after) in
        [("\"", ""), ("", "\""), ("\"'", "'\""), ("Bearer ", ""), ("KVNODE_TOKEN=", ""), ("<", ">")]
    {
        let error = UserCredential::parse(&format!("{before}{line}{after}")).err().expect(before);
        assert!(!error.contains("kvnode_golden"), "{error}");
    }
}

#[test]
fn a_new_secret_has_a_key_on_the_fast_curve() {
    let key = rcgen::KeyPair::try_from(Secret::generate().unwrap().authority.key.as_slice()).unwrap();
    assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
}

#[test]
fn secrets_are_found_however_their_lines_were_joined() {
    let lines: Vec<&str> = FILE.lines().take(2).collect();
    for separator in ["", " ", ",", "\r\n", "\n\n\u{feff}", "\", \"", " # the next\n"] {
        let text = format!("\"{}\"\n{}", lines.join(separator), lines[0]);
        assert_eq!(SecretFile::parse(&text).unwrap().ids(), golden().ids(), "{separator:?}");
    }
}

#[test]
fn what_is_not_a_secret_is_named() {
    for (text, cause) in [
        ("# only a comment", "contains no secret"),
        (FILE.lines().last().unwrap(), "contains no secret"),
        (&FILE[..FILE.len() - 2], "line 4: the backup key is incomplete"),
        (CREDENTIAL, "belongs in --token-file"),
        ("my passphrase", "not a secret"),
        (&line::join(line::SECRET, &["x".to_owned()]), "incomplete"),
        ("kvnode-secret-2.x.9fdc95ee", "newer version"),
    ] {
        assert!(SecretFile::parse(text).unwrap_err().contains(cause), "{cause}");
    }
    assert!(UserCredential::parse(FILE).err().unwrap().contains("belongs in --secret-file"));
    assert!(SecretSource::File("/dev/zero".into()).read().unwrap_err().cause.contains("more than"));
    assert!(SecretSource::new("", "/run/secrets/kvnode-secret-2.txt").is_ok());
}

proptest! {
    #[test]
    fn a_line_that_was_cut_or_changed_is_refused_without_being_shown(at in 60..800usize, other in "[a-z.é]") {
        for (line, is_secret) in [(FILE.lines().next().unwrap(), true), (CREDENTIAL.trim(), false)] {
            let changed = format!("{}{other}{}", &line[..at], &line[at + 1..]);
            for text in [&line[..at], &changed].into_iter().filter(|text| *text != line) {
                let (error, what) = match is_secret {
                    true => (SecretFile::parse(text).err(), "line 1: the secret"),
                    false => (UserCredential::parse(text).err(), "the credential"),
                };
                prop_assert_eq!(error, Some(format!("{what} is incomplete or was changed")));
            }
        }
    }
}

#[test]
fn a_rotation_keeps_every_backup_key_and_comment() {
    let [old, new] = [(); 2].map(|()| Secret::generate().unwrap());
    let mut file = SecretFile::parse(&format!("# from March\n{}", old.line())).unwrap();
    file.add(new.clone()).unwrap();
    assert!(file.retire(old.id()).unwrap_err().contains("in use"));
    file.promote(new.id()).unwrap();
    file.retire(old.id()).unwrap();
    let text = file.text();
    assert!(text.contains("# from March") && !text.contains(old.root_token()));
    assert_eq!(format!("{file:?}"), format!("[Secret({})]", new.id()));
    assert_eq!(SecretFile::parse(&text).unwrap().backup_keys(), [new.backup_key, old.backup_key]);
}

#[test]
fn a_certificate_is_accepted_from_a_clock_that_is_months_off() {
    for (days, is_accepted) in [(0, true), (-170, true), (170, true), (-190, false), (190, false)] {
        let issued = golden().issue(Holder::Node(&[]), tls::now() + days * DAY_S).unwrap();
        assert_eq!(Files::default().load_with(&issued).unwrap().check_node().is_ok(), is_accepted, "{days}");
    }
    assert!(golden().issue(Holder::Node(&[]), 0).is_ok(), "a machine without a clock starts in 1970");
    let of_command = golden().issue(Holder::CommandLine, tls::now()).unwrap();
    assert!(Files::default().load_with(&of_command).unwrap().check_node().is_err());
}

#[test]
fn a_file_that_was_emptied_or_overwritten_changes_nothing() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, FILE).unwrap();
    let loaded = SecretSource::File(file.path().to_owned()).load().unwrap();
    for text in ["", &FILE[..1000], &Secret::generate().unwrap().line()] {
        std::fs::write(&file, text).unwrap();
        assert!(loaded.reload().is_err() && *loaded.current() == golden());
    }
    std::fs::write(&file, FILE.lines().nth(1).unwrap()).unwrap();
    assert_eq!(loaded.reload().unwrap().ids(), golden().ids()[1..]);
}

#[test]
fn a_command_that_has_missed_a_whole_rotation_follows_its_file() {
    let (file, new) = (tempfile::NamedTempFile::new().unwrap(), Secret::generate().unwrap());
    std::fs::write(&file, FILE).unwrap();
    let loaded = SecretSource::File(file.path().to_owned()).load().unwrap();
    for text in [new.line(), String::new()] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(loaded.latest().ids(), [new.id()]);
    }
}
