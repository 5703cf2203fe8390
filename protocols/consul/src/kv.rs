//! `/v1/kv`. A write is a transaction of one operation. A read responds with an *index*. If the client passes
//! that to its next read (`params.index`), this read waits for a change.

use crate::body;
use crate::diagnostics::malformed;
use crate::entry::EntryJson;
use crate::keyspace::Keyspace;
use crate::keyspace::reader::Reader;
use crate::params::{Consistency, KvParams, Params};
use crate::response::{self, Error};
use auth::Scope;
use consul_keys::direct;
use consul_keys::draft::{Content, Operation, Refusal, Verb};
use consul_keys::layout::{self, Entry, Records};
use errors::Diagnostic;
use http::Response;
use http_server::body::ClientBody;
use runtime::offload;
use store::Key;
use store::collection::KeyRange;
use tonic::body::Body;

pub(crate) async fn get(
    keyspace: &Keyspace<'_>,
    key: &Key,
    params: &Params,
) -> Result<Response<Body>, Error> {
    if !params.kv.lists_keys && !params.kv.is_recursive {
        return get_one(keyspace, named(key)?, params).await;
    }
    let prefix = KeyRange::prefix(key.as_bytes());
    let authorize = || keyspace.authorize_read(Scope::Range(&prefix));
    authorize()?;
    let span = layout::tree_span(key);
    // `same_index` is the client's own index, if the wait has ended without a change.
    let (mut reader, same_index) = keyspace.wait_for_range(&span, params, authorize).await?;
    let mut response = if params.kv.lists_keys {
        let names = reader.names(key, params.kv.separator.as_bytes()).await?;
        let names: Vec<_> = names.iter().map(|name| String::from_utf8_lossy(name.as_bytes())).collect();
        // As in Consul, only the listing of all keys may be empty instead of not found.
        match names.is_empty() && !key.as_bytes().is_empty() {
            true => response::not_found(),
            false => response::json(&names, params)?,
        }
    } else {
        let tree = reader.tree(key).await?;
        let entries: Vec<(Key, Entry)> =
            tree.into_iter().filter_map(|(key, r)| Some((key, r.entry()?))).collect();
        let entries: Vec<_> = entries.iter().map(|(key, entry)| EntryJson::new(key, entry, true)).collect();
        if entries.is_empty() { response::not_found() } else { response::json(&entries, params)? }
    };
    let index = if let Some(index) = same_index { index } else { reader.index_of(&span).await };
    response::add_query_headers(&mut response, index, reader.age(), params.consistency);
    Ok(response)
}

/// Reads one key. The index of a key that exists is its `ModifyIndex`, because Patroni takes any other index
/// for a change.
async fn get_one(keyspace: &Keyspace<'_>, key: &Key, params: &Params) -> Result<Response<Body>, Error> {
    let authorize = || keyspace.authorize_read(Scope::Key(key));
    authorize()?;
    let (span, mut reader) = (layout::key_span(key), Reader::new(keyspace, params.consistency));
    let mut records = reader.key(key).await?;
    let read_at = reader.revision();
    // This is `None` if the key is absent, or if the session that had locked it has ended, and its
    // `ModifyIndex` may not show that.
    let changed_at =
        |records: &Records| records.entry()?.modify_index.filter(|_| !records.has_undated_release());
    let waits = match changed_at(&records) {
        Some(modify_index) => modify_index <= params.index,
        None => params.index > 0 && !reader.has_changed(&span, params.index).await?,
    };
    if waits {
        drop(records);
        let woken = keyspace.wait(&span, reader.revision(), params, authorize).await?;
        reader = keyspace.reader_after(woken, params);
        records = reader.key(key).await?;
    } else if reader.revision() != read_at {
        // The reader has restarted, because the key was changed after the read.
        records = reader.key(key).await?;
    }
    let entry = records.entry();
    offload::charge(entry.as_ref().map_or(0, |entry| entry.value.as_bytes().len())).await;
    let mut response = match &entry {
        None => response::not_found(),
        Some(entry) if params.kv.is_raw => response::raw(&layout::bytes_of(&entry.value), params)?,
        Some(entry) => response::json(&[EntryJson::new(key, entry, true)], params)?,
    };
    let index = changed_at(&records).unwrap_or(reader.revision());
    response::add_query_headers(&mut response, index, reader.age(), params.consistency);
    Ok(response)
}

pub(crate) async fn put(
    keyspace: &Keyspace<'_>,
    key: &Key,
    params: &Params,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    keyspace.authorize_write(Scope::Key(key))?;
    let (key, KvParams { flags, cas, acquire, release, .. }) = (named(key)?, &params.kv);
    let bytes_max = keyspace.api.info().settings.consul_request_bytes_max;
    let content = Content { value: layout::value_of(&body::read(body, bytes_max).await?), flags: *flags };
    let verb = match (cas, acquire, release) {
        (None, None, None) => Verb::Set(content),
        (Some(index), None, None) => Verb::Cas(content, *index),
        (None, Some(session), None) => Verb::Lock(content, session.clone()),
        (None, None, Some(session)) => Verb::Unlock(content, session.clone()),
        _ => return Err(malformed("cas, acquire and release exclude each other").into()),
    };
    write(keyspace, key, verb, params).await
}

pub(crate) async fn delete(
    keyspace: &Keyspace<'_>,
    key: &Key,
    params: &Params,
) -> Result<Response<Body>, Error> {
    let (key, verb) = match (params.kv.is_recursive, params.kv.cas) {
        (false, None) => (named(key)?, Verb::Delete),
        (false, Some(index)) => (named(key)?, Verb::DeleteCas(index)),
        (true, None) => (key, Verb::DeleteTree),
        (true, Some(_)) => return Err(malformed("cas and recurse exclude each other").into()),
    };
    write(keyspace, key, verb, params).await
}

async fn write(
    keyspace: &Keyspace<'_>,
    key: &Key,
    verb: Verb,
    params: &Params,
) -> Result<Response<Body>, Error> {
    let (mut reader, operation) =
        (Reader::new(keyspace, Consistency::Default), Operation { key: key.clone(), verb });
    keyspace.authorize(&operation)?;
    // The most frequent writes need no read of the key's records. `None` means that this one does.
    if let Some(is_done) = direct::write(keyspace, &operation).await? {
        return response::json(&is_done, params);
    }
    let outcome = keyspace.transact(&mut reader, &[operation]).await?;
    // A failed condition is no error: the response is then `false`.
    match outcome.as_ref().err().and_then(|refusals| refusals.first()) {
        Some((_, refusal @ Refusal::InvalidSession(_))) => Err(Error::invalid_session(refusal.text())),
        Some((_, Refusal::Condition(_))) | None => response::json(&outcome.is_ok(), params),
    }
}

fn named(key: &Key) -> Result<&Key, Diagnostic> {
    if key.as_bytes().is_empty() { Err(malformed("the path lacks a key at its end")) } else { Ok(key) }
}
