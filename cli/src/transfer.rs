//! The file formats of `kvnode export` and `kvnode import`: JSON Lines, CSV, and Consul's export.
//!
//! Invariants:
//! 1. Reading what was written gives the same records, whatever their keys and values.
//! 2. A reader holds one record at a time, and refuses an oversized or deeply nested one before parsing it.
//! 3. Input that could have two meanings is never guessed at. An error names the line and the cause.

mod bounds;
mod csv;
mod json;
mod record;
mod text;
mod value;

pub(crate) use bounds::{Bounds, Place};
pub(crate) use record::{FileFormat, ReadError, Record, TTL_MS_MAX};

use client::Value;
use std::io::{self, Read};
use text::Text;

/// The highest `--value-bytes-max` of a node.
const VALUE_BYTES_MAX: usize = 30 << 20;

/// Reads the records of a file.
pub(crate) struct RecordReader<R> {
    text: Text<R>,
    parser: Parser,
    bounds: Bounds,
}

enum Parser {
    Csv(csv::Parser),
    Json(json::Parser),
}

impl<R: Read> RecordReader<R> {
    /// Without a format, input that starts like JSON is JSON Lines or Consul's export, and anything else is
    /// CSV.
    pub(crate) fn new(input: R, format: Option<FileFormat>) -> Result<RecordReader<R>, ReadError> {
        let mut text = Text::new(input)?;
        let is_json = match format {
            Some(format) => format != FileFormat::Csv,
            None => json::starts_like_json(json::without_comments(text.peek()?)),
        };
        let mut bounds = Bounds::default();
        let parser = match is_json {
            true => Parser::Json(json::Parser::new(format)),
            false => Parser::Csv(csv::Parser::new(&mut text, &mut bounds)?),
        };
        Ok(RecordReader { text, parser, bounds })
    }

    /// The next record, and the line on which it starts.
    pub(crate) fn read(&mut self) -> Result<Option<(u64, Record)>, ReadError> {
        let next = match &mut self.parser {
            Parser::Csv(parser) => parser.read(&mut self.text, &mut self.bounds)?,
            Parser::Json(parser) => parser.read(&mut self.text, &mut self.bounds)?,
        };
        if let Some((line, record)) = &next
            && record.value.as_bytes().len() > VALUE_BYTES_MAX
        {
            let cause = format!("the value is larger than {} MiB", VALUE_BYTES_MAX >> 20);
            return Err(ReadError::new(*line, cause, "split the value over several keys"));
        }
        Ok(next)
    }

    /// The marks that were read so far. An export marks its first and its last record, so that an import can
    /// tell whether the file was cut short.
    pub(crate) fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    /// Describes what the input had so far that records cannot carry.
    pub(crate) fn warnings(&self) -> Vec<String> {
        match &self.parser {
            Parser::Csv(parser) => parser.warnings(),
            Parser::Json(parser) => parser.warnings(),
        }
    }
}

/// How an export writes records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordLayout {
    Jsonl,
    /// CSV for programs, in which only cells that look like formulas get a protecting apostrophe.
    Csv,
    /// CSV that a spreadsheet can open and save.
    Spreadsheet,
}

impl RecordLayout {
    /// What a file starts with. A `Place` says whether a record is an export's first or last, and of which
    /// ring.
    pub(crate) fn header(self, first: Place<'_>) -> String {
        if self == RecordLayout::Jsonl { String::new() } else { csv::header_row(first) }
    }

    /// A record with its line end.
    pub(crate) fn format(self, record: &Record, place: Place<'_>) -> String {
        match self {
            RecordLayout::Jsonl => json::format(record, place),
            RecordLayout::Csv | RecordLayout::Spreadsheet => {
                csv::format(record, self == RecordLayout::Spreadsheet, place)
            }
        }
    }
}

/// The fuzz target: [`round_trip`] of any input.
pub fn fuzz(bytes: &[u8]) {
    round_trip(bytes, &mut |_, _| ());
}

/// Reads a file, preceded by a byte that selects its format, and visits each key and value up to the first
/// error.
///
/// # Panics
///
/// If a record changes when it is written in some layout and read again.
pub fn round_trip(bytes: &[u8], visit: &mut dyn FnMut(&[u8], &Value)) {
    const FORMATS: [Option<FileFormat>; 4] =
        [None, Some(FileFormat::Jsonl), Some(FileFormat::Csv), Some(FileFormat::Consul)];
    let Some((selector, file)) = bytes.split_first() else { return };
    let Ok(mut reader) = RecordReader::new(file, FORMATS[usize::from(*selector) % FORMATS.len()]) else {
        return;
    };
    while let Ok(Some((_, record))) = reader.read() {
        // Only Consul's export has flags, and no layout writes them.
        let record = Record { flags: None, ..record };
        visit(&record.key, &record.value);
        for layout in [RecordLayout::Jsonl, RecordLayout::Csv, RecordLayout::Spreadsheet] {
            let only = Place { is_first: true, is_last: true, ring: Some("r-1") };
            let written = format!("{}{}", layout.header(only), layout.format(&record, only));
            let again = RecordReader::new(io::Cursor::new(&written), None).and_then(|mut r| r.read());
            assert_eq!(again.ok().flatten().map(|(_, r)| r).as_ref(), Some(&record), "{written}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &str) -> Result<(String, Vec<String>), String> {
        let mut reader = RecordReader::new(file.as_bytes(), None).map_err(|e| e.cause)?;
        let mut values = Vec::new();
        while let Some((_, record)) = reader.read().map_err(|e| e.cause)? {
            values.push(value::to_text(&record.value));
        }
        Ok((values.join(" "), reader.warnings()))
    }

    fn export(layout: RecordLayout, ring: Option<&str>) -> String {
        let ttl = Some(std::time::Duration::from_millis(29_500));
        let row = |(n, key): (usize, &str)| {
            let (collection, value) = (Some("jobs".to_owned()), Value::string("x"));
            let record = Record { collection, key: key.into(), value, ttl, expires_at_ms: None, flags: None }
                .timed(1_800_000_000_000);
            layout.format(&record, Place { is_first: n == 0, is_last: n == 2, ring })
        };
        let rows: String = ["a", "b", "c"].into_iter().enumerate().map(row).collect();
        layout.header(Place { is_first: true, is_last: false, ring }) + &rows
    }

    /// The records and the ring of a file that counts as whole.
    fn whole(file: &str) -> Option<(Vec<Record>, Option<String>)> {
        let (mut reader, mut records) = (RecordReader::new(file.as_bytes(), None).ok()?, Vec::new());
        while let Some((_, record)) = reader.read().ok()? {
            records.push(record);
        }
        let is_whole = !reader.bounds().is_open() && !records.is_empty() && reader.warnings().is_empty();
        is_whole.then(|| (records, reader.bounds().ring.clone()))
    }

    #[test]
    fn exports_keep_their_bytes_and_name_their_ring() {
        for (layout, golden) in [
            (RecordLayout::Jsonl, include_str!("transfer/golden/export-timed.jsonl")),
            (RecordLayout::Csv, include_str!("transfer/golden/export-timed.csv")),
        ] {
            assert_eq!(export(layout, Some("r-1")), golden);
            assert_eq!(whole(golden).map(|(all, ring)| (all.len(), ring)), Some((3, Some("r-1".to_owned()))));
        }
    }

    #[test]
    fn the_exports_of_release_0_9_are_whole_and_have_no_times_of_expiry() {
        let (timed, ring) = whole(&export(RecordLayout::Jsonl, Some("r-1"))).unwrap();
        let untimed = timed.into_iter().map(|record| Record { expires_at_ms: None, ..record }).collect();
        let expected = Some((untimed, ring));
        assert_eq!(whole(include_str!("transfer/golden/export.jsonl")), expected);
        assert_eq!(whole(include_str!("transfer/golden/export.csv")), expected);
    }

    #[test]
    fn times_are_read_as_other_programs_save_them() {
        for file in [
            r#"{"key":"a","value":1,"ttl_ms":86400000.0,"expires_at":"2027-01-15T09:00:00+01:00"}"#,
            r#"{"key":"a","value":1,"ttl_ms":"86400000","expires_at":1800000000000}"#,
            "key,value,ttl_ms,Expires At\na,1,86400000.0,2027-01-15 08:00:00.000000+00:00",
        ] {
            let (_, record) = RecordReader::new(file.as_bytes(), None).unwrap().read().unwrap().unwrap();
            assert_eq!((record.ttl_ms(), record.expires_at_ms), (Some(86_400_000), Some(1_800_000_000_000)));
        }
    }

    #[test]
    fn an_export_that_is_cut_at_any_byte_counts_as_whole_only_if_it_has_lost_nothing() {
        for layout in [RecordLayout::Jsonl, RecordLayout::Csv] {
            let file = export(layout, None);
            let all = whole(&file);
            assert!(all.is_some() && whole(&file.replace('\n', "\r\n")) == all);
            for cut in (0..file.len()).map(|end| &file[..end]) {
                assert!(whole(cut).is_none() || whole(cut) == all, "{cut:?}");
            }
            let first_two: String = file.split_inclusive('\n').take(2).collect();
            assert!(whole(&file.repeat(2)).is_some() && whole(&(first_two + &file)).is_none());
        }
    }

    #[test]
    fn a_file_with_one_meaning_is_read_and_one_with_two_is_refused() {
        for (file, values) in [
            ("key;value;type\np;1,5;double\nq;-0,125;double", "1.5 -0.125"),
            ("```csv\nkey,value\na,1\n```\n", r#""1""#),
            ("# first\n{\"key\":\"a\",\"value\":1}\n// last", "1"),
            (r#"[{"key":"a","flags":"0","value":"eA=="},{"key":"b","flags":0.0,"value":""}]"#, r#""x" """#),
            (r#"[{"Key":"a","Flags":0,"Value":"eA==","ModifyIndex":1}]"#, r#""x""#),
        ] {
            assert_eq!(read(file), Ok((values.to_owned(), Vec::new())), "{file}");
        }
        let warning = "the member \"note\" is not imported".to_owned();
        assert_eq!(read(r#"{"note":[1.5],"key":"a","value":1.0}"#), Ok(("1.0".to_owned(), vec![warning])));
        for (file, cause) in [
            ("key;value;type\np;1,500;double", "is not a number"),
            ("```json\n{\"key\":\"a\",\"value\":1}\n```", "\"```json\" precedes the JSON on line 2"),
            (r#"{"key":"a","value":[2, ]}"#, "trailing comma"),
            (r#"{"key":"a","value":2,}"#, "trailing comma"),
            (r#"{"key":"a","value":NaN}"#, r#"finite numbers, so write {"$double":"NaN"}"#),
            (r#"{"key":"a","value":[-Infinity]}"#, "finite numbers"),
            (r#"{"key":"a","value":[,]}"#, "expected value"),
            (r#"{"key":"a","value":1,"Collection":"c"}"#, "did you mean `collection`"),
            (r#"{"key":"a","value":1,"ttl_seconds":5}"#, "did you mean `ttl_ms`"),
            (r#"{"key":"a","value":1,"ttl_ms":1.5}"#, "\"ttl_ms\" is 1.5"),
            (r#"{"key":"a","value":1,"ttl_ms":[]}"#, "\"ttl_ms\" is []"),
            (r#"{"key":7,"value":1}"#, "\"key\" is 7, not a string"),
            (r#"{"key":"a","value":1,"collection":true}"#, "\"collection\" is true"),
            (r#"{"key":"a","value":1,"expires":"2030-01-01T00:00:00Z"}"#, "did you mean `expires_at`"),
            (r#"{"key":"a","value":1,"expires_at":1800000000}"#, "not a time with a zone"),
            ("key,value,expires_at\na,1,2030-01-01 12:00", "not a time with a zone"),
            (r#"[{"key":"a","flags":1.5,"value":""}]"#, "\"flags\" is 1.5"),
        ] {
            assert!(read(file).is_err_and(|found| found.contains(cause)), "{file}: {:?}", read(file));
        }
    }
}
