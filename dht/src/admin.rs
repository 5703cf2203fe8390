//! Operator requests that involve several nodes.

pub(crate) mod forced_recovery;
pub(crate) mod inspection;
pub(crate) mod layout_record;
pub(crate) mod listing;
pub(crate) mod rates;
pub(crate) mod removal;
pub(crate) mod survey;
pub(crate) mod upgrade;
