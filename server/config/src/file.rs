//! The TOML configuration file, in the encodings that common editors save.

use super::{FileValues, Origin, SETTINGS, Setting, suggestion};
use crate::parse::unreadable;
use errors::text::{decode, toml_cause, trimmed};
use errors::{Diagnostic, FILE_KEY_UNKNOWN};
use std::path::Path;

/// Reads and parses the file at `path`. A file in Scalaris' format may also yield a warning.
pub(super) fn read(path: &Path) -> Result<(FileValues, Option<String>), Diagnostic> {
    let display_path = path.display().to_string();
    let bytes = std::fs::read(path).map_err(|e| {
        unreadable(&display_path, e.to_string(), "pass a readable file with --config FILE (KVNODE_CONFIG)")
    })?;
    // A TOML file may have this extension too, but never begins with a brace or a percent sign.
    let is_scalaris = |text: &str| text.trim_start().starts_with(['{', '%']);
    if path.extension().is_some_and(|e| e.eq_ignore_ascii_case("cfg"))
        && decode(&bytes).is_ok_and(|text| is_scalaris(&text))
    {
        return crate::scalaris_file::parse(&bytes, &display_path);
    }
    Ok((parse(&bytes, &display_path)?, None))
}

/// Parses a file's contents. The second argument is its path, for messages and origins.
pub fn parse(bytes: &[u8], display_path: &str) -> Result<FileValues, Diagnostic> {
    let text = decode(bytes).map_err(|e| unreadable(display_path, e.to_string(), e.fix()))?;
    let table: toml::Table = text.parse().map_err(|e: toml::de::Error| {
        let cause = toml_cause(&text, e.span(), e.message());
        unreadable(display_path, cause, "use TOML syntax: listen = \"10.2.1.3\"")
    })?;
    let mut values = FileValues::new();
    for (key, value) in &table {
        let name = key.replace('_', "-");
        let line = line_of(&text, key);
        let Some(s) = SETTINGS.iter().find(|s| s.name == name) else {
            let fix = match closest_key(&name) {
                Some(near) => format!("did you mean \"{near}\"? 'kvnode config show' lists all keys"),
                None => "remove it; 'kvnode config show' lists all keys".to_owned(),
            };
            let message = format!("unknown key \"{key}\" in {display_path}:{line}");
            return Err(Diagnostic::new(FILE_KEY_UNKNOWN, message, "no setting has this name", fix));
        };
        let Some(text) = file_text(value) else {
            let cause = format!("line {line}: \"{key}\" is a {}", value.type_str());
            return Err(unreadable(
                display_path,
                cause,
                &format!("write a string, number or list: {key} = \"...\""),
            ));
        };
        values.insert(
            s.name,
            (trimmed(&text).to_owned(), Origin::File { path: display_path.to_owned(), line }),
        );
    }
    Ok(values)
}

/// Suggests a key for an unknown one, which may be the name of the setting's environment variable.
fn closest_key(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    let of_variable = |s: &&Setting| s.env.iter().any(|v| v.to_ascii_lowercase().replace('_', "-") == name);
    let variable = SETTINGS.iter().find(of_variable).map(|s| s.name);
    variable.or_else(|| suggestion(&name, SETTINGS.iter().map(|s| s.name)))
}

fn file_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(s) => Some(s.clone()),
        toml::Value::Integer(i) => Some(i.to_string()),
        toml::Value::Float(f) => Some(f.to_string()),
        toml::Value::Boolean(b) => Some(b.to_string()),
        toml::Value::Array(a) => Some(a.iter().map(file_text).collect::<Option<Vec<_>>>()?.join(",")),
        toml::Value::Datetime(_) | toml::Value::Table(_) => None,
    }
}

fn line_of(text: &str, key: &str) -> usize {
    let is_it = |l: &str| {
        let l = l.trim_start().trim_start_matches('"');
        l.strip_prefix(key)
            .is_some_and(|r| r.trim_start_matches('"').trim_start().starts_with(['=', '.', ']']))
    };
    text.lines().position(is_it).map_or(1, |i| i + 1)
}

#[cfg(test)]
mod tests {
    use super::super::{Layers, Settings};
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn any_bytes_are_a_configuration_or_an_error(
            bytes: Vec<u8>,
            setting in proptest::sample::select(SETTINGS),
            value in "(|.{0,12}|[0-9a-f.:%\\[\\]]{0,20}|[0-9]{1,22}(\\.[0-9]{0,11})?[a-zA-Z%]{0,3})",
        ) {
            let _ = parse(&bytes, "f");
            let line = format!("{} = {}", setting.name, toml::Value::String(value.clone()));
            prop_assert!(parse(line.as_bytes(), "f").expect("a setting").contains_key(setting.name));
            let flags = BTreeMap::from([(setting.name, value)]);
            let layers = Layers::resolve(&flags, &BTreeMap::new(), None).expect("a known flag");
            let _ = Settings::from_layers(&layers);
        }
    }

    #[test]
    fn the_file_is_read_with_lines_and_unknown_keys_are_refused() {
        let path = std::env::temp_dir().join(format!("kvnode-config-{}.toml", std::process::id()));
        std::fs::write(
            &path,
            "# c\nlisten = \"10.0.0.1\"\njoin = [\"a\", \"b:1\"]\nreplication_factor = 5\n",
        )
        .unwrap();
        let (values, _) = read(&path).expect("valid");
        assert_eq!(values["join"].0, "a,b:1");
        let (factor, at) = &values["replication-factor"];
        assert!(factor == "5" && matches!(at, Origin::File { line: 4, .. }), "{at}");
        std::fs::write(&path, "listen = \"10.0.0.1\"\njion = \"a\"\n").unwrap();
        let bad = read(&path).expect_err("refused");
        assert!(bad.message.contains(":2") && bad.fix.contains("\"join\""), "{bad}");
        std::fs::write(&path, "LISTEN_ADDRESS = \"10.0.0.1\"\n").unwrap();
        assert!(read(&path).expect_err("refused").fix.contains("\"listen\""));
        std::fs::write(&path, "log = \"info\"\nlisten = \n").unwrap();
        let bad = read(&path).expect_err("refused");
        assert!(bad.code == errors::FILE_UNREADABLE && bad.cause.starts_with("line 2: "), "{bad}");
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn a_file_is_read_as_windows_saves_it_and_other_encodings_are_named() {
        let path = std::env::temp_dir().join(format!("kvnode-encoded-{}.toml", std::process::id()));
        let text = "# für Köln\r\nlisten = \"10.2.1.4\"\r\njoin = \"10.2.1.3\"\r\n";
        let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", utf_16.as_slice()].concat(),
            text.into(),
        ] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(read(&path).expect("valid").0["join"].0, "10.2.1.3");
        }
        for odd in ["listen =\u{2003}\"10.2.1.4\"\n", "listen = “10.2.1.4”\n"] {
            std::fs::write(&path, odd).unwrap();
            let bad = read(&path).expect_err("refused");
            assert!(bad.cause.contains("found ") && bad.cause.contains("U+"), "{odd}: {bad}");
        }
        std::fs::write(&path, b"listen = \"10.2.1.4\"\nzone = \"K\xf6ln\"\n").unwrap();
        let bad = read(&path).expect_err("refused");
        assert!(bad.cause.contains("line 2") && bad.fix.contains("UTF-8"), "{bad}");
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn text_without_quotes_is_named_as_the_cause() {
        for value in
            ["10.2.1.3", "10.2.1.3:14195", "auto", "2GiB", "5s", "/var/lib/kv", "[10.2.1.3, 10.2.1.4]", "::1"]
        {
            let bad = parse(format!("log = 'info'\nlisten = {value}\n").as_bytes(), "f").expect_err(value);
            assert!(
                bad.cause.starts_with("line 2: ") && bad.cause.ends_with("needs quotes"),
                "{value}: {bad}"
            );
        }
        for file in ["create = true\ncreate = true\n", "listen = \"10.2.1.3\n", "listen =\n"] {
            let bad = parse(file.as_bytes(), "f").expect_err(file);
            assert!(!bad.cause.contains("needs quotes"), "{file}: {bad}");
        }
    }

    #[test]
    fn what_toml_forbids_is_refused_with_its_line_and_cause() {
        let files: [(&[u8], &str, &str); 7] = [
            (b"```toml\nlog = 'info'\n```\n", "line 1: ", "Markdown fence"),
            (b"log = 'info'\n```", "line 2: ", "Markdown fence"),
            ("\nlog\u{a0}= 'info'\n".as_bytes(), "line 2: ", "no-break space"),
            ("\nlog =\u{202f}'info'\n".as_bytes(), "line 2: ", "no-break space"),
            ("\nlog = 'info'\u{a0}\r\n".as_bytes(), "line 2: ", "no-break space"),
            ("log = 'info'\n\u{a0}\n".as_bytes(), "line 2: ", "no-break space"),
            (b"log = 'info'\n# K\xf6ln\n", "line 2: ", "Latin-1"),
        ];
        for (file, line, cause) in files {
            let bad = parse(file, "f").expect_err(cause);
            assert!(bad.cause.starts_with(line) && bad.cause.contains(cause), "{bad}");
        }
    }
}
