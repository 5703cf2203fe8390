//! The names of the registered nodes, for lookups that ignore their case. A clone takes constant time.

use rpds::RedBlackTreeSetSync;

/// Pairs of a name's `sort_key` and the name itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeNames(RedBlackTreeSetSync<(Vec<u8>, String)>);

/// The name in lowercase and reversed, so that the names of one domain are adjacent.
fn sort_key(name: &str) -> Vec<u8> {
    name.bytes().rev().map(|byte| byte.to_ascii_lowercase()).collect()
}

impl NodeNames {
    pub(super) fn set(&mut self, name: &str, is_present: bool) {
        let entry = (sort_key(name), name.to_owned());
        if !is_present {
            self.0.remove_mut(&entry);
        } else if !self.0.contains(&entry) {
            self.0.insert_mut(entry);
        }
    }

    /// The registered spelling of a name. Among several, the given one wins.
    pub fn spelling_of(&self, name: &str) -> Option<&str> {
        let key = sort_key(name);
        let exact = self.0.get(&(key.clone(), name.to_owned()));
        exact.or_else(|| self.first_from(&key)).filter(|found| found.0 == key).map(|found| found.1.as_str())
    }

    /// Whether a name lies below this domain, as `db.east` does below `east`.
    pub fn has_name_below(&self, domain: &str) -> bool {
        let key = sort_key(&format!(".{domain}"));
        self.first_from(&key).is_some_and(|found| found.0.starts_with(&key))
    }

    fn first_from(&self, key: &[u8]) -> Option<&(Vec<u8>, String)> {
        self.0.range((key.to_vec(), String::new())..).next()
    }
}
