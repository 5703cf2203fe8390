//! What S3's documentation allows a server to answer, and a real one seldom does.

use super::temporary_key::Issuer;
use super::*;
use crate::points::StoredChainLink;
use crate::read_ahead::ReadAhead;
use core::sync::atomic::{AtomicUsize, Ordering};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Barrier;
use std::sync::mpsc::{self, Receiver};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn env(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn response(status: u16, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\n{headers}Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn error(status: u16, headers: &str, code: &str) -> String {
    response(
        status,
        headers,
        &format!(" \n<Error><Code>{code}</Code><Message>m</Message><Token-0>hunter2</Token-0></Error>"),
    )
}

/// Reads a request, and returns its head and the start of its body.
fn read_request(stream: &mut BufReader<impl Read>) -> String {
    let (mut head, mut body) = (String::new(), Vec::new());
    while stream.read_line(&mut head).unwrap() > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    stream.by_ref().take(length.unwrap_or(0)).read_to_end(&mut body).unwrap();
    head + &String::from_utf8_lossy(&body[..body.len().min(1000)])
}

/// The URL of a server that gives these responses in order, and the requests that it gets.
fn server(responses: Vec<String>) -> (String, Receiver<String>) {
    let (listener, (requests, received)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for response in responses {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            _ = requests.send(read_request(&mut stream));
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    (url, received)
}

fn with_key(variables: &[(&str, &str)]) -> S3 {
    let key =
        [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hunter2"), ("AWS_SESSION_TOKEN", "hunter2")];
    S3::new("b", "a&b/", &env(&[&key[..], variables].concat())).unwrap()
}

fn scripted(responses: Vec<String>) -> (S3, Receiver<String>) {
    let (url, requests) = server(responses);
    (with_key(&[("AWS_ENDPOINT_URL", &url)]), requests)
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
fn a_listing_of_a_range_starts_and_stops_at_its_ends() {
    let page = |names: &[&str]| {
        let keys =
            names.iter().map(|name| format!("<Contents><Key>a&amp;b/{name}</Key><Size>7</Size></Contents>"));
        let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
        response(200, "", &format!("<ListBucketResult>{}{more}</ListBucketResult>", String::from_iter(keys)))
    };
    // The first page is that of a server which ignores the start.
    let (s3, heads) = scripted(vec![page(&["k1", "k3"]), page(&["k4", "k6"]), page(&["k3", "k4"])]);
    let names = |files_max| Vec::from_iter(s3.list_range("k", "k2".."k5", files_max).unwrap().into_keys());
    assert_eq!([names(5000), names(1)], [&["k3", "k4"][..], &["k3"]]);
    let heads: Vec<String> = heads.try_iter().collect();
    assert!(heads[0].contains("start-after=a%26b%2Fk2") && heads[2].contains("max-keys=1&"), "{heads:?}");
}

#[test]
fn a_small_unmarked_upload_takes_one_request_and_its_reading_another() {
    let (s3, heads) = scripted(vec![response(200, "", ""), response(200, "", "stored")]);
    let mut upload = s3.create_unmarked("k", 0).unwrap();
    upload.write_all(b"stored").unwrap();
    assert_eq!(io::read_to_string(upload.finish().unwrap().1).unwrap(), "stored");
    assert!(heads.try_iter().all(|head| head.contains("/k?")));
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
fn only_the_request_that_creates_an_object_is_conditional_and_its_repetition_succeeds() {
    let begun = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
    let (done, exists) = (response(200, "ETag: 1\r\n", ""), error(412, "", "PreconditionFailed"));
    let (s3, heads) = scripted(vec![
        error(409, "", "ConditionalRequestConflict"),
        exists.clone(),
        done.clone(),
        exists.clone(),
        response(200, "", begun),
        done.clone(),
        done.clone(),
        exists,
        response(200, "", "<ListMultipartUploadsResult/>"),
        done,
    ]);
    for bytes in [1, (5 << 20) + 1] {
        let mut upload = s3.create_unmarked("k", 0).unwrap();
        upload.write_all(&vec![0; bytes]).unwrap();
        upload.finish().unwrap();
    }
    let conditional = Vec::from_iter(heads.try_iter().map(|head| head.contains("If-None-Match: *\r")));
    assert_eq!(conditional, [true, true, false, true, false, false, false, true, false, false]);
}

#[test]
fn a_server_without_conditional_writes_gets_only_one() {
    let (s3, heads) =
        scripted(vec![error(501, "", "NotImplemented"), response(200, "", ""), response(200, "", "")]);
    ["a", "b"].into_iter().for_each(|name| s3.write_empty(name).unwrap());
    assert_eq!(
        Vec::from_iter(heads.try_iter().map(|head| head.contains("If-None-Match"))),
        [true, false, false]
    );
}

#[test]
fn the_links_of_a_chain_are_downloaded_once_and_several_at_a_time_over_kept_connections() {
    const LINKS: usize = 600;
    let (listener, (requests, received)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
    let s3 = with_key(&[("AWS_ENDPOINT_URL", &format!("http://{}", listener.local_addr().unwrap()))]);
    // The first request gets no answer until a second one has arrived.
    let (both, asked) = (Arc::new(Barrier::new(2)), Arc::new(AtomicUsize::new(0)));
    std::thread::spawn(move || {
        for (connection, socket) in listener.incoming().enumerate() {
            let (mut stream, requests) = (BufReader::new(socket.unwrap()), requests.clone());
            let (both, asked) = (Arc::clone(&both), Arc::clone(&asked));
            std::thread::spawn(move || {
                while let Some((path, _)) = read_request(&mut stream).split_once('?') {
                    if asked.fetch_add(1, Ordering::Relaxed) < 2 {
                        both.wait();
                    }
                    let name = &path[path.len() - 3..];
                    requests.send(connection).unwrap();
                    let answer = format!("HTTP/1.1 200 X\r\nContent-Length: 3\r\n\r\n{name}");
                    stream.get_mut().write_all(answer.as_bytes()).unwrap();
                }
            });
        }
    });
    let link = |index| StoredChainLink { name: format!("{index:03}"), time_s: None, bytes: Some(3) };
    let (links, mut ahead) = (Vec::from_iter((0..LINKS).map(link)), ReadAhead::default());
    for index in (0..LINKS).rev().chain((0..LINKS).rev()) {
        assert_eq!(io::read_to_string(ahead.read(&s3, &links, index).unwrap()).unwrap(), links[index].name);
    }
    let connections = Vec::from_iter(received.try_iter());
    assert!(connections.len() == LINKS && connections.iter().all(|connection| *connection < LINKS / 4));
}

#[test]
fn a_wrong_clock_is_corrected_by_the_date_of_the_refusal() {
    let (s3, heads) = scripted(vec![
        error(403, "Date: Mon, 01 Jan 2001 12:30:00 GMT\r\n", "AccessDenied"),
        response(200, "", ""),
    ]);
    s3.write_empty("k").unwrap();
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
        let refused = scripted(vec![refusal]).0.write_empty("k").unwrap_err();
        assert!(refused.fix.contains(fix) && !refused.to_string().contains("hunter2"), "{refused}");
    }
}

#[test]
fn a_locked_object_and_a_bucket_in_the_endpoint_are_recognised() {
    let codes = ["ObjectLockedByBucketPolicy", "RetentionPolicyNotMet", "AccessDenied"];
    let is_locked =
        |code| crate::storage::is_locked(&scripted(vec![error(403, "", code)]).0.delete("k").unwrap_err());
    assert_eq!(codes.map(is_locked), [true, true, false]);
    let refused = scripted(vec![error(404, "", "NoSuchKey")]).0.list("").unwrap_err();
    assert!(refused.fix.contains("remove the bucket's name"), "{refused}");
}

#[test]
fn throttling_is_told_from_an_object_that_the_server_cannot_serve() {
    let s3 = with_key(&[("AWS_ENDPOINT_URL", "http://127.0.0.1:1")]);
    for (status, code, is_throttled) in [
        (503, "SlowDown", true),
        (429, "", true),
        (400, "KMS.ThrottlingException", true),
        (503, "SlowDownRead", false),
        (500, "InternalError", false),
        (403, "InvalidObjectState", false),
        (404, "NoSuchKey", false),
    ] {
        let body = xml::XmlDocument::parse(format!("<Error><Code>{code}</Code></Error>").as_bytes()).unwrap();
        let failure = failure::S3Failure::refused(status.try_into().unwrap(), &body, None);
        let error = s3.client.diagnose(&Call::new(Method::Get, "k", &[]), failure);
        assert_eq!(error.details.contains_key(crate::storage::THROTTLED), is_throttled, "{status} {code}");
    }
}

#[test]
fn a_plain_request_goes_through_the_proxy_with_the_bucket_in_its_host_name() {
    let (proxy, requests) = server(vec![response(200, "", "")]);
    let s3 = with_key(&[
        ("AWS_ENDPOINT_URL", "http://localhost:9000"),
        ("AWS_S3_ADDRESSING_STYLE", "virtual"),
        ("http_proxy", &proxy.replace("//", "//ann:p%40ss@")),
    ]);
    s3.write_empty("k").unwrap();
    let request = requests.recv().unwrap();
    for part in [
        "PUT http://b.localhost:9000/a",
        "Host: b.localhost:9000\r",
        "Proxy-Authorization: Basic YW5uOnBAc3M=\r",
    ] {
        assert!(request.contains(part), "{part}: {request}");
    }
}

#[test]
fn a_refusal_of_the_proxy_is_not_blamed_on_the_server() {
    let refused = |scheme: &str, responses| {
        let (proxy, requests) = server(responses);
        let (url, variable) = (format!("{scheme}://s3.localhost"), format!("{scheme}_proxy"));
        let s3 = with_key(&[("AWS_ENDPOINT_URL", &url), (&variable, &proxy.replace("//", "//ann:hunter2@"))]);
        (s3.write_empty("k").unwrap_err(), proxy.replace("http://", ""), requests.try_iter().count())
    };
    let page = |status| response(status, "", "<html><body>Access denied</body></html>");
    for scheme in ["http", "https"] {
        // Only the 503 is repeated.
        for (statuses, fix) in
            [(&[403][..], "allow the server"), (&[503, 407], "USER:PASSWORD@"), (&[501], "can reach")]
        {
            let (error, proxy, requests) = refused(scheme, statuses.iter().copied().map(page).collect());
            let cause = format!("the proxy {proxy} answered {}", statuses.last().unwrap());
            assert!(error.cause.ends_with(&cause) && requests == statuses.len(), "{error}");
            for part in [fix, &format!("{}_PROXY", scheme.to_uppercase()), "add s3.localhost to NO_PROXY"] {
                assert!(error.fix.contains(part) && !error.to_string().contains("hunter2"), "{error}");
            }
        }
    }
    for of_server in [error(403, "", "AccessDenied"), response(403, "x-amz-request-id: 1\r\n", "")] {
        let (error, ..) = refused("http", vec![of_server]);
        assert!(error.fix.contains("check the access key") && !error.cause.contains("proxy"), "{error}");
    }
}

#[test]
fn the_variables_select_the_proxy() {
    let is_proxied = |host, exempt| {
        let env = env(&[("HTTPS_PROXY", "localhost:3128"), ("no_proxy", exempt)]);
        assert!(proxy::Proxy::select(host, 80, false, &env).unwrap().is_none());
        proxy::Proxy::select(host, 443, true, &env).unwrap().is_some()
    };
    for exempt in ["*", "s3.test", "a, .TEST", "*.test", "test:443"] {
        assert!(!is_proxied("s3.test", exempt), "{exempt}");
    }
    for exempt in ["", ",", "3.test", "test:9000", "10.0.0.0/8"] {
        assert!(is_proxied("s3.test", exempt), "{exempt}");
    }
    let hosts = ["10.2.1.9", "10.3.1.9", "fd00::9", "127.0.0.9", "localhost"];
    assert_eq!(
        hosts.map(|host| is_proxied(host, "10.2.0.0/16,fd00::/8")),
        [false, true, false, false, false]
    );
    for (host, exempt) in [("10.2.1.9", "*"), ("fd00::9", "*"), ("fd00::9", "a [fd00::9]:443")] {
        assert!(!is_proxied(host, exempt), "{host}: {exempt}");
    }
    for url in ["socks5://a:hunter2@localhost", "http://a:1/hunter2@localhost", "a:b@hunter2@localhost"] {
        let unsupported = proxy::Proxy::select("s3.test", 443, true, &env(&[("https_proxy", url)]));
        assert!(unsupported.is_err_and(|cause| !cause.contains("hunter2")), "{url}");
    }
}

/// Writes a file through a proxy that serves the tunnel itself. `AWS_CA_BUNDLE` names a self-signed
/// certificate with CA:TRUE.
fn write_through_tunnel(name: &str, last_year: i32, is_named: bool) -> Result<(), Diagnostic> {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, other] = ["own.pem", "key.pem", "other.pem"].map(|file| folder.path().join(file));
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
    for path in [&other, &certificate] {
        let pair = rcgen::KeyPair::generate().unwrap();
        std::fs::write(path, params.self_signed(&pair).unwrap().pem()).unwrap();
        std::fs::write(&key, pair.serialize_pem()).unwrap();
    }
    let files = tls::Files { ca: None, certificate: Some(certificate.clone()), key: Some(key) };
    let own = files.identity_from(&files.contents().unwrap()).unwrap();
    let roots = tls::Files { ca: Some(other.clone()), ..Default::default() }.load().unwrap();
    let identity = tls::SecretCertificates { authorities: Vec::new(), own };
    let config = roots.with_secret(&identity).unwrap().for_clients(false).unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let tunnel = std::thread::spawn(move || {
        let mut socket = BufReader::new(listener.accept().unwrap().0);
        let request = read_request(&mut socket);
        socket.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        socket.get_ref().set_nonblocking(true).unwrap();
        let serve = async {
            let mut stream =
                tls::accept(config, tokio::net::TcpStream::from_std(socket.into_inner())?).await?;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await?);
            }
            stream.write_all(response(200, "", "").as_bytes()).await?;
            stream.flush().await?;
            stream.read_to_end(&mut Vec::new()).await
        };
        _ = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(serve);
        request
    });
    let bundle = if is_named { certificate } else { other };
    let variables = [
        ("AWS_ENDPOINT_URL", "https://s3.localhost"),
        ("HTTPS_PROXY", &proxy),
        ("AWS_CA_BUNDLE", bundle.to_str().unwrap()),
    ];
    let written = with_key(&variables).write_empty("k");
    assert!(tunnel.join().unwrap().starts_with("CONNECT s3.localhost:443 HTTP/1.1\r\n"));
    written
}

#[test]
fn a_self_signed_certificate_is_accepted_only_if_it_is_named_current_and_for_the_host() {
    write_through_tunnel("s3.localhost", 4000, true).unwrap();
    for (name, last_year, is_named, cause) in [
        ("s3.localhost", 4000, false, "CA"),
        ("s3.localhost", 2001, true, "expired"),
        ("other.localhost", 4000, true, "host name mismatch"),
    ] {
        let refused = write_through_tunnel(name, last_year, is_named).unwrap_err();
        assert!(refused.cause.contains(cause), "{refused}");
    }
}

#[test]
fn a_web_identity_token_is_exchanged_again_when_the_key_has_expired() {
    let key = |id: &str| {
        let fields = format!(
            "<AccessKeyId>{id}</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>of-{id}</SessionToken>\
             <Expiration>2999-01-01T00:00:00Z</Expiration>"
        );
        let result = format!(
            "<AssumeRoleWithWebIdentityResult><Credentials>{fields}</Credentials></AssumeRoleWithWebIdentityResult>"
        );
        response(
            200,
            "",
            &format!("<AssumeRoleWithWebIdentityResponse>{result}</AssumeRoleWithWebIdentityResponse>"),
        )
    };
    let denial = "<ErrorResponse><Error><Code>InvalidIdentityToken</Code><Message>'late' has expired.</Message></Error></ErrorResponse>";
    let (sts, exchanges) = server(vec![key("first"), key("second"), response(400, "", denial)]);
    let (done, expired) = (response(200, "", ""), error(400, "", "ExpiredToken"));
    let (url, requests) = server(vec![done.clone(), expired.clone(), done, expired]);
    let token = tempfile::NamedTempFile::new().unwrap();
    let variables = [
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_ENDPOINT_URL_STS", &sts),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap()),
        ("AWS_ROLE_ARN", "arn:role/ring"),
    ];
    let s3 = S3::new("b", "", &env(&variables)).unwrap();
    for text in ["early", "late"] {
        std::fs::write(&token, format!("{text}\n")).unwrap();
        s3.write_empty("k").unwrap();
        let form = exchanges.try_recv().unwrap();
        assert!(
            form.contains("&RoleArn=arn%3Arole%2Fring&")
                && form.ends_with(&format!("&WebIdentityToken={text}")),
            "{form}"
        );
    }
    let with_first: Vec<bool> =
        requests.try_iter().map(|request| request.contains("Security-Token=of-first")).collect();
    assert_eq!(with_first, [true, true, false]);
    let refused = s3.write_empty("k").unwrap_err().to_string();
    assert!(refused.contains("400 InvalidIdentityToken (TOKEN has expired)"), "{refused}");
}

#[test]
fn a_refusal_of_sts_has_its_message_without_any_part_of_the_token_or_else_names_the_proxy() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "eyJhbGciOiJSUzI1NiJ9.hunter2hunter2hunter2.c2lnbmF0dXJl").unwrap();
    let message = "no role for eyJhbGciOiJSUzI1NiJ9%2Ehunter2hunter2hunter2 or ...hunter2hunter2h... exists";
    let denial = format!(
        "<ErrorResponse><Error><Code>Invalid</Code><Message>{message}</Message></Error></ErrorResponse>"
    );
    let (proxy, _) = server(vec![response(400, "", &denial), response(403, "", "<html>blocked</html>")]);
    let variables = [
        ("AWS_ENDPOINT_URL", "http://aws.localhost"),
        ("HTTP_PROXY", &proxy),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", token.path().to_str().unwrap()),
        ("AWS_ROLE_ARN", "arn:role/ring"),
    ];
    let s3 = S3::new("b", "", &env(&variables)).unwrap();
    let [of_sts, of_proxy] = [(); 2].map(|()| s3.write_empty("k").unwrap_err());
    assert!(of_sts.cause.ends_with("400 Invalid (no role for TOKEN or TOKEN exists)"), "{of_sts}");
    assert!(
        of_proxy.cause.contains("the proxy 127.0.0.1:") && of_proxy.fix.contains("NO_PROXY"),
        "{of_proxy}"
    );
}

#[test]
fn the_key_of_a_container_is_shared_by_all_clients_until_it_expires() {
    let key = |id: &str, year: u32| {
        let fields = format!(
            r#""AccessKeyId": "{id}", "SecretAccessKey": "s", "Token": "t", "Expiration": "{year}-01-01T00:00:00Z""#
        );
        response(200, "", &format!("{{{fields}}}"))
    };
    let (agent, asked) = server(vec![key("brief", 2001), key("lasting", 2999)]);
    let (url, requests) = server(vec![response(200, "", ""); 3]);
    let variables = [
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("{agent}/v1/credentials?a=b")),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "proof"),
    ];
    // The agent answers only twice, so the last client depends on the key of the one before it.
    for id in ["brief", "lasting", "lasting"] {
        S3::new("b", "", &env(&variables)).unwrap().write_empty("k").unwrap();
        assert!(requests.recv().unwrap().contains(&format!("X-Amz-Credential={id}")));
    }
    let request = asked.recv().unwrap();
    assert!(
        request.starts_with("GET /v1/credentials?a=b ") && request.contains("Authorization: proof\r"),
        "{request}"
    );

    let url_for = |variables: &[(&str, &str)]| {
        Issuer::of(&env(variables), &agent).map(|issuer| issuer.map(|issuer| issuer.server.url.to_string()))
    };
    assert_eq!(url_for(&[]), Ok(None));
    assert_eq!(
        url_for(&[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/x")]),
        Ok(Some(format!("{agent}/v2/x")))
    );
    assert!(url_for(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://elsewhere.invalid/")]).is_err());
}

#[test]
fn the_variables_select_the_url_and_the_key() {
    let url =
        |name| account::bucket(name, &env(&[("AWS_REGION", "eu-west-1")])).unwrap().base_url().to_string();
    assert_eq!(url("b"), "https://b.s3.eu-west-1.amazonaws.com/");
    assert_eq!(url("b.c"), "https://s3.eu-west-1.amazonaws.com/b.c/");
    assert!(account::bucket("b", &env(&[("AWS_ENDPOINT_URL", "minio:9000")])).is_err());
    let at_address = [("AWS_ENDPOINT_URL", "http://127.0.0.1:9000"), ("AWS_S3_ADDRESSING_STYLE", "virtual")];
    assert!(account::bucket("b", &env(&at_address)).unwrap_err().contains("needs a host name"));
    let sovereign = account::endpoint("s3", &env(&[("AWS_REGION", "eusc-de-east-1")]));
    assert_eq!(sovereign.unwrap(), "https://s3.eusc-de-east-1.amazonaws.eu");

    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}[default]\r\naws_access_key_id=a\r\n[ring]\r\naws_access_key_id = b # ours\r\naws_secret_access_key = c=\r\n";
    std::fs::write(&file, text).unwrap();
    let path = ("AWS_SHARED_CREDENTIALS_FILE", file.path().to_str().unwrap());
    assert_eq!(
        account::access_key(&env(&[path, ("AWS_PROFILE", "ring")])),
        Ok(rusty_s3::Credentials::new("b", "c="))
    );
    assert!(account::access_key(&env(&[path])).unwrap_err().contains("[default]"));

    let (url, _) = server(Vec::new());
    for half in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
        let variables = [path, ("AWS_PROFILE", "ring"), ("AWS_ENDPOINT_URL", url.as_str()), (half, "x")];
        let refused = S3::new("b", "", &env(&variables)).err().unwrap();
        assert!(refused.cause.contains(&format!("{half} is set without")), "{refused}");
    }
}

#[test]
fn the_cas_of_mozilla_do_not_replace_a_named_file_that_is_missing() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("mistyped.pem");
    let loaded = rustls_native_certs::load_certs_from_paths(Some(path.as_path()), None);
    let named = env(&[("SSL_CERT_FILE", path.to_str().unwrap())]);
    let cause = account::trust_system(&named, loaded).err().unwrap();
    assert!(cause.contains("SSL_CERT_FILE") && cause.contains("mistyped.pem"), "{cause}");
    assert!(account::trust_system(&env(&[]), rustls_native_certs::CertificateResult::default()).is_ok());
}
