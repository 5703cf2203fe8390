//! What S3's documentation allows a server to answer, and a real one seldom does.

use super::*;
use crate::listing::Listing;
use crate::name::BackupName;
use crate::save::SaveJob;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

fn env(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn response(status: u16, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

fn error(status: u16, headers: &str, code: &str) -> String {
    response(
        status,
        headers,
        &format!(" \n<Error><Code>{code}</Code><Message>m</Message><Token-0>hunter2</Token-0></Error>"),
    )
}

/// A server that gives these responses in order, and the heads of the requests that it gets.
fn scripted(responses: Vec<String>) -> (S3, Receiver<String>) {
    let (listener, (heads, received)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for response in responses {
            let (mut stream, mut head) = (BufReader::new(listener.accept().unwrap().0), String::new());
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
            io::copy(&mut stream.by_ref().take(length.unwrap_or(0)), &mut io::sink()).unwrap();
            _ = heads.send(head);
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    let env = env(&[
        ("AWS_ENDPOINT_URL", &url),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "hunter2"),
        ("AWS_SESSION_TOKEN", "hunter2"),
    ]);
    (S3::new("b", "a&b/", &env).unwrap(), received)
}

#[test]
fn a_listing_goes_on_after_an_empty_or_broken_page() {
    let page = |content: &str| {
        response(200, "", &format!("<ListBucketResult xmlns='x'>{content}</ListBucketResult>"))
    };
    let key = |name| format!("<Contents><Key>a&amp;b/{name}</Key><Size>7</Size></Contents>");
    let more = |token| {
        format!("<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>")
    };
    let (s3, heads) = scripted(vec![
        page(&(key("k1") + &more("1"))),
        page(&more("2+=")),
        response(200, "", "<ListBucketResult>"),
        page(&key("k2")),
    ]);
    assert_eq!(s3.list("k").unwrap(), [("k1".to_owned(), 7), ("k2".to_owned(), 7)].into());
    assert!(heads.try_iter().last().unwrap().contains("continuation-token=2%2B%3D"));
}

#[test]
fn an_upload_survives_throttling_an_error_in_a_200_and_a_broken_download() {
    let (s3, heads) = scripted(vec![
        response(200, "", ""),
        response(
            200,
            "",
            "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>",
        ),
        response(200, "ETag: \"1\"\r\n", ""),
        error(503, "", "SlowDown"),
        response(200, "ETag: \"2\"\r\n", ""),
        error(200, "", "InternalError"),
        error(404, "", "NoSuchUpload"),
        "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsto".to_owned(),
        response(206, "Content-Range: bytes 3-5/6\r\n", "red"),
    ]);
    let mut upload = s3.create("k", 0).unwrap();
    upload.write_all(&vec![0; (5 << 20) + 1]).unwrap();
    let (bytes, stored) = upload.finish().unwrap();
    assert_eq!((bytes, io::read_to_string(stored).unwrap().as_str()), ((5 << 20) + 1, "stored"));
    let heads: Vec<String> = heads.try_iter().collect();
    for (index, part) in [
        (0, "k.partial?"),
        (0, "Length: 0\r"),
        (2, "Length: 5242880\r"),
        (2, "Content-Md5: "),
        (4, "partNumber=2"),
        (6, "POST"),
        (8, "bytes=3-"),
    ] {
        assert!(heads[index].contains(part), "{part}: {}", heads[index]);
    }
    assert!(part_bytes(1 << 40) * 10_000 > 1 << 40);
}

#[test]
fn a_wrong_clock_is_corrected_by_the_date_of_the_refusal() {
    let (s3, heads) = scripted(vec![
        error(403, "Date: Mon, 01 Jan 2001 12:30:00 GMT\r\n", "AccessDenied"),
        response(200, "", ""),
    ]);
    s3.touch("k").unwrap();
    assert!(heads.try_iter().last().unwrap().contains("X-Amz-Date=20010101T12"));
}

#[test]
fn a_lasting_refusal_is_not_repeated_and_names_its_fix_but_no_secret() {
    for (refusal, fix) in [
        (error(404, "", "NoSuchBucket"), "create the bucket"),
        (error(403, "", "SignatureDoesNotMatch"), "AWS_SECRET_ACCESS_KEY"),
        (error(400, "", "ExpiredToken"), "AWS_SESSION_TOKEN"),
        (error(301, "x-amz-bucket-region: eu-west-1\r\n", "PermanentRedirect"), "AWS_REGION to eu-west-1"),
        (error(507, "", "XMinioStorageFull"), "free some space"),
        (response(404, "", &"<html>".repeat(1000)), "AWS_ENDPOINT_URL and"),
    ] {
        let refused = scripted(vec![refusal]).0.touch("k").unwrap_err();
        assert!(refused.fix.contains(fix) && !refused.to_string().contains("hunter2"), "{refused}");
    }
}

#[test]
fn uploads_that_cannot_be_removed_do_not_pile_up() {
    let ring = ring::RingId(1);
    let left = [1, 2, 3].map(|sequence| BackupName { ring, sequence, time_s: 0, is_encrypted: false });
    let left = left
        .map(|name| format!("<Contents><Key>a&amp;b/{name}.partial</Key><Size>0</Size></Contents>"))
        .concat();
    let (storage, _) = &scripted(vec![
        response(200, "", &format!("<ListBucketResult>{left}</ListBucketResult>")),
        response(200, "", "<ListBucketResult/>"),
        response(200, "", "<ListMultipartUploadsResult/>"),
        error(403, "", "AccessDenied"),
    ]);
    let (listing, keys, supervision) =
        (&Listing::read(storage, Some(ring)).unwrap(), &Default::default(), &Default::default());
    let job = SaveJob { storage, listing, keys, ring, sequence: 4, bytes_estimate: 0, supervision };
    assert!(
        job.save(&|| panic!("it starts a fourth upload"), None)
            .unwrap_err()
            .message
            .starts_with("cannot delete")
    );
}

#[test]
fn the_variables_select_the_url_and_the_key() {
    let url =
        |name| account::bucket(name, &env(&[("AWS_REGION", "eu-west-1")])).unwrap().base_url().to_string();
    assert_eq!(url("b"), "https://b.s3.eu-west-1.amazonaws.com/");
    assert_eq!(url("b.c"), "https://s3.eu-west-1.amazonaws.com/b.c/");
    assert!(account::bucket("b", &env(&[("AWS_ENDPOINT_URL", "minio:9000")])).is_err());

    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}[default]\r\naws_access_key_id=a\r\n[ring]\r\naws_access_key_id = b # ours\r\naws_secret_access_key = c=\r\n";
    std::fs::write(&file, text).unwrap();
    let path = ("AWS_SHARED_CREDENTIALS_FILE", file.path().to_str().unwrap());
    assert_eq!(
        account::access_key(&env(&[path, ("AWS_PROFILE", "ring")])),
        Ok(rusty_s3::Credentials::new("b", "c="))
    );
    assert!(account::access_key(&env(&[path])).unwrap_err().contains("[default]"));
}
