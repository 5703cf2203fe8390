//! Samples of the messages that version 6 adds.

use messages::Message;

pub(crate) fn all() -> Vec<(String, Message)> {
    let samples: Vec<(&str, Message)> = vec![];
    let samples = crate::sweep::all().into_iter().chain(samples);
    samples.map(|(label, message)| (label.to_owned(), message)).collect()
}
