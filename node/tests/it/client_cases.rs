//! Runs the table of cases that all clients share, `client/cases.json`, with the Rust client.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::faulty::FaultyNode;
use client::{Answer, Client, Condition, Error, Keys, Listing, Operation, Patch, Transaction, Ttl, Value};
use serde_json::Value as Json;
use std::time::Duration;

const CASES: &str = include_str!("../../../client/cases.json");

/// One run of a case, with keys of its own.
struct Run<'a> {
    kv: &'a Client,
    collection: Option<&'a str>,
    prefix: String,
}

fn value(json: &Json) -> Value {
    formats::json::parse(&json.to_string()).unwrap()
}

fn list(json: &Json) -> &[Json] {
    json.as_array().map_or(&[], Vec::as_slice)
}

/// The arguments of an operation.
struct Arguments {
    key: String,
    value: Value,
    condition: Condition,
    ttl: Option<Duration>,
}

/// Compares the result of an operation with the expected one, if the case names one.
fn check(step: &Json, answer: Result<Answer, Error>) -> Result<(), Error> {
    let found = match answer {
        Err(Error::NotFound(_)) if step["op"] == "get" => Json::Null,
        Ok(answer) if step["op"] == "delete" => answer.existed.into(),
        answer => answer?.value.map_or(Json::Null, |value| formats::json::to_json(&value.decode())),
    };
    if let Some(expected) = step.get("result") {
        assert_eq!(&found, expected, "{step}");
    }
    Ok(())
}

impl Run<'_> {
    fn collection_of(&self, key: &str) -> Option<&str> {
        if key.starts_with("plain/") { None } else { self.collection }
    }

    fn locate(&self, key: &str) -> (Keys, String) {
        (self.kv.keys(self.collection_of(key)), format!("{}{key}", self.prefix))
    }

    fn arguments(&self, step: &Json) -> Arguments {
        Arguments {
            key: self.locate(step["key"].as_str().unwrap()).1,
            value: value(&step["value"]),
            condition: if step["if"] == "absent" { Condition::Absent } else { Condition::Always },
            ttl: step["ttl"].as_u64().map(Duration::from_secs),
        }
    }

    fn operation(&self, step: &Json) -> Operation {
        let Arguments { key, value: new, condition, ttl } = self.arguments(step);
        let operation = match (step["op"].as_str().unwrap(), ttl) {
            ("get", _) => Operation::get(&key),
            ("put", None) if step["keep_ttl"] == true => Operation::put(&key, &new, condition).keeping_ttl(),
            ("put", None) => Operation::put(&key, &new, condition),
            ("put", Some(ttl)) => Operation::put_for(&key, &new, condition, ttl),
            ("delete", _) => Operation::delete(&key, condition),
            ("add", _) => Operation::add_on_number(&key, &new),
            ("test_and_set", _) => Operation::test_and_set(&key, &value(&step["old"]), &new),
            ("merge_patch", _) => Operation::patch(&key, &Patch::Merge(new), condition),
            ("json_patch", _) => Operation::patch(&key, &Patch::Operations(new), condition),
            ("set_ttl", _) => Operation::set_ttl(&key, ttl, condition),
            _ => panic!("unknown operation {step}"),
        };
        match self.collection_of(step["key"].as_str().unwrap()) {
            Some(name) => operation.in_collection(name),
            None => operation,
        }
    }

    async fn single(&self, step: &Json) -> Result<Answer, Error> {
        let keys = self.locate(step["key"].as_str().unwrap()).0;
        let Arguments { key, value: new, condition, ttl } = self.arguments(step);
        let mut answer = Answer { version: 0, value: None, existed: true };
        match step["op"].as_str().unwrap() {
            "get" => answer.value = keys.get(&key).await?.map(|entry| entry.value),
            "put" if step["keep_ttl"] == true => _ = keys.put_keeping_ttl(&key, new, condition).await?,
            "put" => _ = keys.put(&key, new, condition, ttl).await?,
            "delete" => answer.existed = keys.delete(&key, condition).await?.existed,
            "add" => answer.value = keys.add_on_number(&key, new, ttl).await?.1,
            "test_and_set" => _ = keys.test_and_set(&key, value(&step["old"]), new).await?,
            "merge_patch" => _ = keys.patch(&key, &Patch::Merge(new), condition).await?,
            "json_patch" => _ = keys.patch(&key, &Patch::Operations(new), condition).await?,
            "set_ttl" => _ = keys.set_ttl(&key, ttl, condition).await?,
            _ => panic!("unknown operation {step}"),
        }
        Ok(answer)
    }

    async fn in_transaction(&self, tx: &Transaction, step: &Json) -> Result<(), Error> {
        let Arguments { key, value: by, .. } = self.arguments(step);
        let collection = self.collection_of(step["key"].as_str().unwrap());
        let part = collection.map_or_else(|| tx.clone(), |name| tx.collection(name));
        let bound = |name: &str| step[name].as_str().map(|rest| format!("{key}{rest}")).unwrap_or_default();
        let (after, before, mut listing) = (bound("after"), bound("before"), Listing::prefix(&key));
        (listing.after, listing.before) = (after.as_str(), before.as_str());
        (listing.is_reversed, listing.limit) = (step["reverse"] == true, step["limit"].as_u64());
        let found: Json = match step["op"].as_str().unwrap() {
            "incr" => return part.incr(&key, &by).await,
            "ls" => part.ls_range_keys(listing).await?.iter().map(|name| name.strip_prefix(&key)).collect(),
            "count" => part.count_range(listing).await?.into(),
            _ => return check(step, tx.run(&[self.operation(step)]).await?.remove(0)),
        };
        assert_eq!(found, step["result"], "{step}");
        Ok(())
    }

    async fn step(&self, step: &Json) -> Result<(), Error> {
        if let Some(steps) = step.get("transaction") {
            let body = |tx: Transaction| async move {
                for step in list(steps) {
                    self.in_transaction(&tx, step).await?;
                }
                Ok(())
            };
            self.kv.transaction(body).await
        } else if let Some(steps) = step.get("commit") {
            let operations = Vec::from_iter(list(steps).iter().map(|step| self.operation(step)));
            let answers = self.kv.commit(&operations).await?.unwrap();
            assert_eq!(answers.len(), operations.len(), "{step}");
            list(steps).iter().zip(answers).try_for_each(|(step, answer)| check(step, answer))
        } else {
            check(step, self.single(step).await)
        }
    }

    async fn case(&self, case: &Json) {
        let name = format!("{} in {:?}", case["name"], self.collection);
        for (key, before) in case["before"].as_object().unwrap() {
            let (keys, key) = self.locate(key);
            keys.put(&key, value(before), Condition::Always, None).await.unwrap();
        }
        for step in list(&case["steps"]) {
            let error = self.step(step).await.err();
            let code = error.as_ref().map(|error| error.detail().unwrap().code.as_str());
            assert_eq!(code, step["error"].as_str(), "{name}: {step}: {error:?}");
        }
        for (key, after) in case["after"].as_object().unwrap() {
            let (keys, stored) = self.locate(key);
            let found = keys.get(&stored).await.unwrap().map(|entry| entry.value);
            assert_eq!(found, (!after.is_null()).then(|| value(after)), "{name}: {key}");
            let expires = matches!(keys.ttl(&stored).await.unwrap(), Some(Ttl::Remaining(_)));
            assert_eq!(
                expires,
                list(&case["expiring"]).contains(&key.as_str().into()),
                "{name}: the TTL of {key}"
            );
        }
    }
}

async fn run_cases(node: &FaultyNode, collection: Option<&str>) {
    let kv = &Client::builder([node.addr.to_string()]).connect().await.unwrap();
    let table: Json = serde_json::from_str(CASES).unwrap();
    assert!(!list(&table["cases"]).is_empty());
    for (index, case) in list(&table["cases"]).iter().enumerate() {
        Run { kv, collection, prefix: format!("{index}/") }.case(case).await;
    }
    let Some(name) = collection else { return };
    let items = kv.collection(name).list(client::Span::all()).await.unwrap().items;
    let leases = kv
        .leases(client::v1::LeasesRequest { collection: name.to_owned(), lease: 0, ..Default::default() })
        .await
        .unwrap()
        .leases;
    let is_used = |lease: &client::v1::Lease| items.iter().any(|item| item.lease == lease.lease);
    assert!(!leases.is_empty() && leases.iter().all(is_used), "a lease has no key: {leases:?}, {items:?}");
}

#[tokio::test]
async fn the_cases_pass_on_plain_keys() {
    run_cases(&FaultyNode::start().await, None).await;
}

#[tokio::test]
async fn the_cases_pass_in_a_collection() {
    run_cases(&FaultyNode::start().await, Some("c")).await;
}

#[tokio::test]
async fn the_cases_pass_in_a_collection_before_an_upgrade_is_finished() {
    run_cases(&FaultyNode::at_oldest_level().await, Some("c")).await;
}
