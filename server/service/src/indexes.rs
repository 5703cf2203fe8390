//! The definitions of indexes. They are records in the ring's own collection, and each node passes them on to
//! its core.
//!
//! A record has no value. Its key is `index/`, the collection, the prefix and the fields, with the byte 0xff
//! between the last three. Data directories and backups contain it, so this is a stored format. Release 0.9
//! cannot parse the text of several fields, so it keeps, lists and copies such a record, but builds no index.

use crate::Api;
use crate::document_filter::{DEFINITION_BYTES_MAX, syntax_error};
use crate::ring_collection::{INDEX_PREFIX, RecordWrite, RingRecords};
use auth::Permission;
use core::time::Duration;
use errors::Diagnostic;
use filter::selector::Fields;
use messages::Request;
use messages::find::IndexDefinition;
use proto::error::ApiError;
use proto::v1;
use store::Key;
use tokio_util::sync::CancellationToken;

/// The limits on the indexes of a ring, and on those of one collection or of the plain keys, all of which a
/// write visits.
const INDEXES_MAX: usize = 256;
const KEY_SPACE_INDEXES_MAX: usize = 32;
/// How often the core gets the definitions again. The core is replaced when its node starts over in another
/// ring.
const RESEND_INTERVAL: Duration = Duration::from_secs(10);

fn record_key(index: &v1::Index) -> Result<Key, Diagnostic> {
    let field: Fields = index.field.parse().map_err(|error| syntax_error("field", &index.field, &error))?;
    let parts =
        [index.collection.as_bytes(), index.prefix.as_bytes(), field.to_string().as_bytes()].join(&0xff);
    if parts.len() > DEFINITION_BYTES_MAX {
        let cause =
            format!("its collection, prefix and field may have {DEFINITION_BYTES_MAX} bytes together");
        return Err(Diagnostic::new(
            errors::KEY_TOO_LONG,
            "the index is too long",
            cause,
            "use a shorter prefix",
        ));
    }
    Ok(Key::new(&[INDEX_PREFIX, &parts].concat()))
}

fn parse_record(key: &Key) -> Option<v1::Index> {
    let [collection, prefix, field] = backup::ring_records::index_parts(key.as_bytes())?;
    Some(v1::Index { collection, prefix, field })
}

fn indexes(records: &RingRecords) -> impl Iterator<Item = v1::Index> {
    records.with_prefix(INDEX_PREFIX).filter_map(|(key, _)| parse_record(key))
}

fn definition(index: v1::Index) -> Option<IndexDefinition> {
    let collection = (!index.collection.is_empty()).then(|| Key::new(index.collection.as_bytes()));
    Some(IndexDefinition {
        collection,
        prefix: Key::new(index.prefix.as_bytes()),
        fields: index.field.parse().ok()?,
    })
}

/// The indexes of a collection, or of the plain keys.
pub(crate) fn definitions_of(records: &RingRecords, collection: Option<&Key>) -> Vec<IndexDefinition> {
    let start = [INDEX_PREFIX, collection.map_or(&[][..], Key::as_bytes), &[0xff]].concat();
    records.with_prefix(&start).filter_map(|(key, _)| definition(parse_record(key)?)).collect()
}

impl Api {
    /// Defines an index or removes it. Returns whether it was defined before.
    pub async fn set_index(&self, index: &v1::Index, is_defined: bool) -> Result<bool, ApiError> {
        self.handle.caller().authorize(Permission::Administer("index"))?;
        let key = record_key(index)?;
        let records = self.ring_collection().sync().await?;
        // A standby or a demoted ring refuses the change.
        records.check_not_following()?;
        let existed = records.get(key.as_bytes()).is_some();
        if existed == is_defined {
            return Ok(existed);
        }
        let of_key_space = indexes(&records).filter(|other| other.collection == index.collection).count();
        if is_defined && (indexes(&records).count() >= INDEXES_MAX || of_key_space >= KEY_SPACE_INDEXES_MAX) {
            return Err(Diagnostic::new(
                errors::TOO_MANY_INDEXES,
                "there are too many indexes",
                format!("a ring may have {INDEXES_MAX}, and the plain keys or a collection {KEY_SPACE_INDEXES_MAX}"),
                "remove one that is not needed; 'kvnode index list' shows them",
            )
            .into());
        }
        self.ring_collection()
            .write(self.collections(), vec![RecordWrite { key, bytes: is_defined.then(Vec::new) }])
            .await?;
        Ok(existed)
    }

    /// The ring's indexes, in order.
    pub async fn list_indexes(&self) -> Result<Vec<v1::Index>, ApiError> {
        self.handle.caller().authorize(Permission::Administer("index"))?;
        let mut all: Vec<v1::Index> = indexes(&*self.ring_collection().sync().await?).collect();
        all.sort_by(|a, b| (&a.collection, &a.prefix, &a.field).cmp(&(&b.collection, &b.prefix, &b.field)));
        Ok(all)
    }

    /// Keeps the core's definitions current, until the node stops.
    pub async fn follow_indexes(self, shutdown: CancellationToken) {
        let (mut changes, mut current) = (self.ring_collection().subscribe(INDEX_PREFIX), Vec::new());
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                changed = changes.next() => current = indexes(&changed.records).filter_map(definition).collect(),
                () = tokio::time::sleep(RESEND_INTERVAL), if !current.is_empty() => {}
            }
            if self.handle.request(Request::SetIndexes(current.clone())).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_definition_does_not_change() {
        let golden = include_bytes!("index-record.bin");
        let index = |field: &str| v1::Index {
            collection: "jobs".into(),
            prefix: "mail/".into(),
            field: field.into(),
        };
        assert_eq!(record_key(&index(r#"spec["to"][0]["a b"]"#)).expect("valid").as_bytes(), golden);
        assert_eq!(parse_record(&Key::new(golden)), Some(index(r#"spec.to.0["a b"]"#)));

        let golden = include_bytes!("index-record-of-fields.bin");
        assert_eq!(record_key(&index(r#"to[0],["a,b"] , sent"#)).expect("valid").as_bytes(), golden);
        let stored = parse_record(&Key::new(golden)).and_then(definition).expect("valid");
        let fields: Vec<_> = stored.fields.selectors().iter().map(ToString::to_string).collect();
        assert_eq!(fields, ["to.0", r#"["a,b"]"#, "sent"]);
    }
}
