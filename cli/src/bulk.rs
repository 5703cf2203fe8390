//! Lists, reads and writes keys in bulk, for `copy`, `export` and `import`.

pub(crate) mod collections;
pub(crate) mod lister;
pub(crate) mod listing;
pub(crate) mod plain;
pub(crate) mod reader;
pub(crate) mod writer;
