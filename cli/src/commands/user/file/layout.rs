//! Carries the comments and the layout of a users file over to its next version.

use errors::text::decode;
use toml_edit::{Array, DocumentMut, Item, Table, TableLike, Value};

/// The former file, with only the changes that give it the content of `new`. `None` if the former file is
/// empty or cannot be parsed, so that there is no layout to keep.
pub(super) fn keep(former: &[u8], new: &str) -> Option<String> {
    let mut document: DocumentMut = decode(former).ok().filter(|text| !text.is_empty())?.parse().ok()?;
    update_table(document.as_table_mut(), new.parse::<DocumentMut>().ok()?.as_table());
    Some(document.to_string())
}

fn update_table(old: &mut dyn TableLike, new: &dyn TableLike) {
    let removed: Vec<String> =
        old.iter().filter(|(key, _)| !new.contains_key(key)).map(|(key, _)| key.to_owned()).collect();
    removed.iter().for_each(|key| _ = old.remove(key));
    for (key, item) in new.iter() {
        let is_default = item.as_bool() == Some(false) || item.as_array().is_some_and(Array::is_empty);
        match old.get_mut(key) {
            Some(former) => update_item(former, item),
            // An absent key already means `false` or an empty list.
            None if is_default => {}
            None => _ = old.insert(key, without_positions(item)),
        }
    }
}

fn update_item(old: &mut Item, new: &Item) {
    if let (Some(old), Some(new)) = (old.as_table_like_mut(), new.as_table_like()) {
        update_table(old, new);
    } else if let (Some(old), Some(new)) = (old.as_array_mut(), new.as_array()) {
        // An array is treated as a set of strings. The elements that stay keep their order and comments.
        let has = |array: &Array, value: &Value| array.iter().any(|other| other.as_str() == value.as_str());
        old.retain(|value| has(new, value));
        let added: Vec<&str> =
            new.iter().filter(|value| !has(old, value)).filter_map(Value::as_str).collect();
        added.into_iter().for_each(|text| old.push(text));
        // Only an array on one line is formatted anew, because a longer one may have comments.
        if !old.to_string().contains('\n') {
            old.fmt();
        }
    } else if let (Some(old), Some(new)) = (old.as_value_mut(), new.as_value())
        && (old.as_str(), old.as_bool()) != (new.as_str(), new.as_bool())
    {
        // The *decor* is the white space and the comments around a value.
        let decor = old.decor().clone();
        *old = new.clone();
        *old.decor_mut() = decor;
    }
}

/// Copies an item. A table remembers its position in the document that it comes from, which in the former
/// file could put it between the tables of another user.
fn without_positions(item: &Item) -> Item {
    let Some(table) = item.as_table() else { return item.clone() };
    let mut copy: Table = table.iter().map(|(key, item)| (key, without_positions(item))).collect();
    copy.set_implicit(table.is_implicit());
    Item::Table(copy)
}
