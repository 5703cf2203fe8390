//! The [driver](super::driver) of the Rust client. It cancels a call by dropping its future.

use super::bursts;
use super::effects::COLLECTION;
use super::values::{from_words, to_words};
use client::{
    Client, Condition, Data, Entry, Error, Lock, Operation, Outcome, Span, Transaction, Value, Watch,
};
use futures_util::future::join_all;
use harness::Res;
use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The result of a counted call that has written nothing.
const BLOCKED: &str = "a counter is no number";

struct State {
    kv: Client,
    lock: Option<Lock>,
    watch: Option<Watch>,
}

fn number(entry: Option<&Entry>) -> i64 {
    let Some(Data::Int(number)) = entry.map(|entry| entry.value.decode()) else { return 0 };
    i64::try_from(number).unwrap_or(0)
}

fn whole(text: &str) -> u64 {
    text.parse().expect("the scenarios send numbers")
}

/// The transaction's part for each kind of keys.
fn parts(tx: Transaction, space: &str) -> Vec<Transaction> {
    let in_collection = (space == "Mixed").then(|| tx.collection(COLLECTION));
    [tx].into_iter().chain(in_collection).collect()
}

/// Returns whether the counters were numbers.
async fn raise_counters(parts: Vec<Transaction>, key: &str, wait: Duration) -> Result<bool, Error> {
    let mut counters = Vec::new();
    for part in &parts {
        counters.push(part.get_many(["other", key]).await?.remove(1));
    }
    sleep(wait).await;
    if counters.iter().flatten().any(|entry| !matches!(entry.value.decode(), Data::Int(_))) {
        return Ok(false);
    }
    for (part, counter) in parts.iter().zip(counters) {
        part.put(key, &Value::int(number(counter.as_ref()) + 1)).await?;
    }
    Ok(true)
}

/// Returns whether the call has written.
async fn count(kv: &Client, space: &str, form: &str, key: &str, wait: Duration) -> Result<bool, Error> {
    let (collection, add) = (kv.collection(COLLECTION), || Operation::add_on_number(key, &Value::int(1)));
    let mut operations = vec![Operation::get("other"), add()];
    if space == "Mixed" {
        operations.push(add().in_collection(COLLECTION));
    }
    let raise = |tx| raise_counters(parts(tx, space), key, wait);
    match (space, form) {
        ("Collection", "OneCall") => collection.commit(&operations).await.map(|_| true),
        (_, "OneCall") => kv.commit(&operations).await.map(|_| true),
        ("Collection", _) => collection.transaction(raise).await,
        _ => kv.transaction(raise).await,
    }
}

impl State {
    async fn execute(&mut self, words: &[&str]) -> Result<String, Error> {
        let (kv, locks) = (&self.kv, self.kv.collection("locks"));
        match *words {
            ["get", key] => return Ok(number(kv.get(key).await?.as_ref()).to_string()),
            ["put", key, ref words @ ..] => {
                let data = from_words(&mut words.iter()).expect("the scenario sends a value");
                kv.put(key, Value::encode(&data)).await?;
            }
            ["value", key] => {
                return Ok(to_words(&kv.get(key).await?.expect("it was written").value.decode()));
            }
            ["add", key] => drop(kv.add_on_number(key, Value::int(1)).await?),
            ["burst", prefix, calls] => {
                let add =
                    async |index| match kv.add_on_number(&format!("{prefix}/{index}"), Value::int(1)).await {
                        Ok(_) => bursts::DONE,
                        Err(error) if error.outcome() == Outcome::NotDone => bursts::NOT_APPLIED,
                        Err(_) => bursts::UNKNOWN,
                    };
                return Ok(join_all((0..whole(calls)).map(add)).await.into_iter().collect());
            }
            ["transfer", from, to] => {
                kv.transaction(|tx| async move {
                    let read = tx.get_many([from, to]).await?;
                    tx.put(from, &Value::int(number(read[0].as_ref()) - 1)).await?;
                    tx.put(to, &Value::int(number(read[1].as_ref()) + 1)).await
                })
                .await?;
            }
            ["commit", from, to, receipt] => {
                let operations = [
                    Operation::put(receipt, &Value::int(1), Condition::Absent),
                    Operation::add_on_number(from, &Value::int(-1)),
                    Operation::add_on_number(to, &Value::int(1)),
                ];
                kv.commit(&operations).await?;
            }
            ["count", space, form, key, seconds] => {
                if !count(kv, space, form, key, Duration::from_secs(whole(seconds))).await? {
                    return Ok(BLOCKED.to_owned());
                }
            }
            ["locked", name] => locks.lock(name, Duration::from_hours(1)).await?.unlock().await?,
            ["lock", name, ttl] => self.lock = Some(locks.lock(name, Duration::from_secs(whole(ttl))).await?),
            ["held"] => {
                let lost = self.lock.as_ref().expect("it has a lock").lost();
                return Ok(timeout(Duration::from_millis(10), lost).await.is_err().to_string());
            }
            ["watch", name] => self.watch = Some(kv.collection(name).watch(Span::prefix(""), None).await?),
            ["next"] => loop {
                let revision = self.watch.as_mut().expect("it has a watch").next().await?;
                if let Some(event) = revision.events.first() {
                    return Ok(event.item.key.clone());
                }
            },
            _ => panic!("{words:?} is no command"),
        }
        Ok(String::new())
    }

    async fn answer(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        let result = match words.as_slice() {
            ["cancel", delay, rest @ ..] => {
                timeout(Duration::from_micros(whole(delay)), self.execute(rest)).await
            }
            all => Ok(self.execute(all).await),
        };
        match result {
            Ok(Ok(value)) if value == BLOCKED => format!("not-applied {value}"),
            Ok(Ok(value)) => format!("ok {value}"),
            Ok(Err(error)) if error.outcome() == Outcome::NotDone => format!("not-applied {error:?}"),
            Ok(Err(error)) => format!("unknown {error:?}"),
            Err(_) => "unknown cancelled".to_owned(),
        }
    }
}

/// The thread ends with its input.
pub(super) fn spawn(
    endpoints: &str,
    credential: Option<String>,
    input: PipeReader,
    mut output: PipeWriter,
) -> Res<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|e| e.to_string())?;
    let builder =
        credential.into_iter().fold(Client::builder(endpoints.split(',')), client::Builder::token_file);
    let kv = runtime.block_on(builder.connect()).map_err(|e| e.to_string())?;
    std::thread::spawn(move || {
        let mut state = State { kv, lock: None, watch: None };
        let mut lines = BufReader::new(input).lines().map_while(Result::ok);
        lines.try_for_each(|line| writeln!(output, "{}", runtime.block_on(state.answer(&line))))
    });
    Ok(())
}
