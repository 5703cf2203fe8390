//! Converts the users of a backup from below feature level 7, whose prefixes also covered the names of
//! collections.

use crate::user_change::HeldGrant;
use auth::name_prefixes::{self, BACKUP_MARK};
use auth::ring_users::{Record, RingUser, Role};
use auth::users_file::UserEntry;
use backup::Summary;
use backup::ring_records::SavedRecord;
use std::collections::BTreeSet;

/// Gives the users and roles among `records` a grant for each of the backup's collections that they had, and
/// returns those grants.
pub(super) fn convert(summary: &Summary, records: &mut [SavedRecord]) -> Vec<HeldGrant> {
    // The mark says that the backup's prefixes already cover only plain keys.
    if summary.ring_records(BACKUP_MARK) > 0 {
        return Vec::new();
    }
    let existing =
        summary.collections.keys().map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
    let existing: BTreeSet<String> = existing.collect();
    let convert_either = |saved: &mut SavedRecord| {
        convert_record(saved, &existing, |user: &mut RingUser| &mut user.entry)
            .or_else(|| convert_record(saved, &existing, |role: &mut Role| &mut role.permissions))
    };
    records.iter_mut().filter_map(convert_either).flatten().collect()
}

/// Says so if [`convert`] did not know all collections.
pub(super) fn warning(summary: &Summary) -> Option<String> {
    let text = "the backup has too many collections to convert all permissions; a user who had a collection through a prefix of its \
                name may need 'kvnode user grant --collection'";
    (summary.has_more_collections && summary.ring_records(BACKUP_MARK) == 0).then(|| text.to_owned())
}

/// `None` if the record is of another kind, or is not valid, which the node then reports.
fn convert_record<R: Record>(
    saved: &mut SavedRecord,
    existing: &BTreeSet<String>,
    entry_of: fn(&mut R) -> &mut UserEntry,
) -> Option<Vec<HeldGrant>> {
    let (name, mut record) = (R::name_in(&saved.key)?.to_owned(), R::decode(&saved.value)?);
    let added = name_prefixes::convert(entry_of(&mut record), existing);
    saved.value = serde_json::to_vec(&record).ok()?.into();
    Some(added.into_iter().map(|grant| HeldGrant { kind: R::NOUN, name: name.clone(), grant }).collect())
}
