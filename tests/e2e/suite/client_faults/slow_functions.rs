//! Transactions whose functions take longer than a busy ring keeps commit ids, with the default retention.

use super::driver::{Driver, Language, Reply};
use super::effects::{COLLECTION, Form, Space};
use super::load::{self, Client, Write};
use super::site::{Site, TIMEOUT};
use harness::poll::{ensure, until};
use harness::{Res, http};
use serde_json::{Value, json};
use std::panic::resume_unwind;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

const FUNCTION_TIME: Duration = Duration::from_mins(3);
/// By then the slow calls have begun, and an id that is recorded then is forgotten before they end.
const RECORD_AFTER: Duration = Duration::from_secs(20);

fn post(site: &Site, method: &str, request: &Value) -> Res<Value> {
    let path = format!("/kvnode/v1/transactions/{method}");
    let (_, body) = http::post(site.node(0)?.client_addr(), &path, &request.to_string())?;
    serde_json::from_str(&body).map_err(|e| format!("{method} gave {body}: {e}"))
}

/// A commit that the partition of a slow call refuses once it has forgotten an id that is recorded from now
/// on.
fn probe(site: &Site, key: &str, space: Space) -> Res<Value> {
    let (id, put) =
        (format!("{:032x}", rand::random::<u128>()), json!([{"put": {"key": "probe", "value": 1}}]));
    let id = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-");
    let (decider, mut commit) = if space == Space::Plain {
        (json!({"key": key}), json!({"commit_id": id, "operations": put}))
    } else {
        let commit = json!({"commit_id": id, "collection": COLLECTION, "edit": {"then": put}});
        (json!({"collection": COLLECTION}), commit)
    };
    commit["point"] = post(site, "point", &decider)?["point"].take();
    Ok(commit)
}

/// Has the partition of a slow call record an id. The other clients spread their commits over all partitions,
/// and may miss it.
fn record_id(site: &Site, key: &str, space: Space) -> Res<()> {
    sleep(RECORD_AFTER);
    until("the partition records an id", TIMEOUT, || {
        let answer = post(site, "commit", &probe(site, key, space)?)?;
        ensure(answer["committed"] == true, || answer.to_string())
    })
}

fn call_slowly(site: &Site, client: &mut Client, space: Space) -> Res<()> {
    let write = Write::Counted(space, Form::Function);
    let (key, began) = (client.next_key(write), Instant::now());
    let probe = probe(site, &key, space)?;
    let reply = scope(|scope| {
        let recording = scope.spawn(|| record_id(site, &key, space));
        let reply = client.write(write, None);
        recording.join().unwrap_or_else(|e| resume_unwind(e)).and(reply)
    })?;
    println!("{key} gave {reply:?} after {} s", began.elapsed().as_secs());
    // A second run would take as long again, which the driver does not wait for.
    ensure(matches!(reply, Reply::Done(_)) && began.elapsed() >= FUNCTION_TIME, || {
        format!("{key}: {reply:?}")
    })?;
    let answer = post(site, "commit", &probe)?;
    ensure(answer["error"]["code"] == "KV-TX-005", || {
        format!("the partition of {key} was not busy: {answer}")
    })
}

/// All slow calls run at once, while other clients keep committing in the same partitions and in the same
/// collection.
pub(crate) fn run() -> Res<()> {
    let site = Site::start(&[])?;
    let current =
        Language::ALL.map(|language| [Space::Plain, Space::Collection, Space::Mixed].map(|s| (language, s)));
    let previous = Language::OF_PREVIOUS_RELEASE.map(|language| (language, Space::Plain));
    let mut slow = Vec::new();
    for (language, space) in current.into_iter().flatten().chain(previous) {
        let mut client = Client::new(Driver::start(language, &site.endpoints(), None)?);
        (client.name, client.function_time) = (format!("Slow{language:?}"), FUNCTION_TIME);
        slow.push((client, space));
    }
    let mut clients = Client::all(&site, |_| site.endpoints())?;
    load::during(&mut clients, &Write::all(), |load| {
        load.advance(&site)?;
        scope(|scope| {
            let calls =
                slow.iter_mut().map(|(client, space)| scope.spawn(|| call_slowly(&site, client, *space)));
            let results = Vec::from_iter(calls)
                .into_iter()
                .map(|call| call.join().unwrap_or_else(|e| resume_unwind(e)));
            let failures = Vec::from_iter(results.filter_map(Result::err));
            ensure(failures.is_empty(), || failures.join("\n"))
        })
    })?;
    clients.extend(slow.into_iter().map(|(client, _)| client));
    load::check_ledgers(&site, &clients)
}
