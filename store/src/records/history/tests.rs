//! Tests of the events that commands record.
