//! Recognises a column that was probably meant as one that the import knows.

/// The columns that give a key its time of expiry.
const EXPIRY_COLUMNS: [&str; 2] = ["ttl_ms", "expires_at"];

/// What to do about the unknown column `name`, if ignoring it would change the records. `names` are all
/// columns.
pub(super) fn fix(name: &str, names: &[String]) -> Option<&'static str> {
    let lacks = |column: &str| !names.iter().any(|other| other == column);
    let words = || name.split(|c: char| !c.is_alphabetic());
    let letters = String::from_iter(words());
    let is_collection = letters.contains("collection")
        || (letters.len() >= 4 && "collection".starts_with(letters.as_str()))
        || strsim::damerau_levenshtein(&letters, "collection") <= 1;
    let is_expiry = words()
        .any(|word| word.starts_with("ttl") || word.ends_with("ttl") || word.starts_with("expir"))
        || letters.starts_with("timetolive");
    if is_expiry && EXPIRY_COLUMNS.into_iter().all(lacks) {
        Some("name it \"ttl_ms\" and give it milliseconds; if it is no TTL, remove it")
    } else if lacks("collection") && is_collection {
        Some("name it \"collection\"; if it means something else, remove it")
    } else if lacks("type") && ["typ", "tpye", "types", "valuetype", "datatype"].contains(&letters.as_str()) {
        Some("name it \"type\"; if it means something else, remove it")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_near_miss_of_an_absent_column_is_refused() {
        for (column, names) in [
            ("ttl_ms", "ttl ttl_s ttl_(ms) ttlseconds session_ttl time_to_live expires expiry_date"),
            ("collection", "collections colection coll collection_name target_collection"),
            ("type", "types typ value_type datatype"),
        ] {
            for name in names.split(' ') {
                assert!(fix(name, &[]).is_some_and(|fix| fix.contains(column)), "{name}");
                assert_eq!(fix(name, &[column.to_owned()]), None, "{name}");
            }
        }
        let harmless = "note id time title total settled color comment column created content_type 3 \
            location college collected_at collector connection correction type_id typo";
        for name in harmless.split(' ') {
            assert_eq!(fix(name, &[]), None, "{name}");
        }
    }
}
