//! Pins the variants of each enum that peers exchange or that logs hold.
//!
//! A new variant fails here. Classify it in `message::protocol` or `compat::commands`, unless only a command
//! that is classified can produce it, and then add its name. After a release, add the names to the numbers.

use crate::message::Message;
use crate::options::Options;
use core::iter::once;
use serde::Deserialize;
use serde::de::value::{Error, MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};

/// The number of the previous release's variants of [`Message`].
const MESSAGES_RELEASED: usize = 52;

/// Records the names of the variants that a type asks for.
struct Probe<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("it is no enum"))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.0 = variants;
        Err(Error::custom("only the names are needed"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

fn variants<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut variants: &'static [&'static str] = &[];
    assert!(T::deserialize(Probe(&mut variants)).is_err());
    variants
}

/// Descends into the first field of each struct or tuple, and fails with the name of the first newtype that
/// it meets.
struct FirstField;

impl IntoDeserializer<'_, Error> for FirstField {
    type Deserializer = FirstField;

    fn into_deserializer(self) -> FirstField {
        self
    }
}

impl<'de> Deserializer<'de> for FirstField {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(once(FirstField)))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: V,
    ) -> Result<V::Value, Error> {
        Err(Error::custom(name))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

fn begins_with_options<T: DeserializeOwned>(variant: &str) -> bool {
    let input = MapAccessDeserializer::new(MapDeserializer::new(once((variant, FirstField))));
    T::deserialize(input).is_err_and(|error| error.to_string() == "Options")
}

#[test]
fn every_new_message_begins_with_options() {
    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the shapes of the variants matter")]
    enum Sample {
        Tuple(Options<()>, u8),
        Fields { options: Options<()> },
        Late(u8, Options<()>),
        Bare,
    }
    let found = ["Tuple", "Fields", "Late", "Bare"].map(begins_with_options::<Sample>);
    assert_eq!(found, [true, true, false, false]);
    for variant in &variants::<Message>()[MESSAGES_RELEASED..] {
        assert!(begins_with_options::<Message>(variant), "{variant}");
    }
}

/// Checks that an enum has the `released` variants of the previous release, and then exactly those that this
/// one has `added`.
#[track_caller]
fn check<T: DeserializeOwned>(released: usize, added: &[&str]) {
    assert_eq!(variants::<T>().get(released..), Some(added), "{}", core::any::type_name::<T>());
}

#[test]
fn every_new_variant_of_a_message_is_classified() {
    check::<Message>(
        MESSAGES_RELEASED,
        &["OlderRing", "Scan", "ScanReply", "SharedLog", "TransactionPoll", "TransactionPollReply"],
    );
    check::<crate::message::PartitionOp>(18, &["ReadOrChecksum", "QueryOrChecksum", "Scan", "FinishPlaced"]);
    check::<crate::message::AttemptResult>(14, &["Checksum", "Scanned", "CommittedAt"]);
    check::<crate::message::Rejection>(7, &[]);
    check::<crate::message::JoinRefusal>(5, &[]);
    check::<crate::message::ReplicaKeyState>(4, &[]);
    check::<crate::backup::BackupOp>(9, &[]);
    check::<crate::backup::BackupOpResult>(11, &[]);
    check::<crate::balance::BalanceMessage>(6, &[]);
    check::<crate::collections::Query>(13, &["Revisions"]);
    check::<crate::collections::QueryData>(12, &["Revisions"]);
    check::<crate::cut::CutMessage>(14, &[]);
    check::<crate::previous_scans::FindScope>(2, &[]);
    check::<crate::greeting::Willingness>(3, &[]);
    check::<crate::history::HistoryAnswer>(2, &["End"]);
    check::<crate::history::HistoryRead>(2, &["End"]);
    check::<crate::keys::KeyQuery>(3, &[]);
    check::<crate::stale::StaleAnswer>(3, &[]);
    check::<crate::stale::StaleData>(3, &["Scanned"]);
    check::<crate::stale::StaleTarget>(5, &["Scan"]);
    check::<crate::previous_scans::SweepTarget>(6, &[]);
    check::<crate::verify::VerifyMessage>(14, &[]);
    check::<crate::shared_log::SharedLogMessage>(
        0,
        &["InvitationRequest", "Invitation", "Report", "SnapshotRequest", "Snapshot"],
    );
    check::<paxos::EntryPayload<store::Command>>(3, &["Join", "Shared"]);
    check::<paxos::SharedOp<store::Command>>(0, &["Parts", "Adopt", "Cancel", "Release"]);
    check::<paxos::PaxosBody<store::Command>>(12, &[]);
    check::<ring::ChordMessage>(7, &[]);
    check::<ring::members::Gossip>(6, &[]);
    check::<ring::members::Impairment>(3, &[]);
    check::<ring::members::MemberState>(4, &[]);
    check::<ring::members::ZonePreference>(3, &[]);
}

#[test]
fn every_new_variant_of_a_command_or_its_result_is_classified() {
    check::<store::Action>(15, &["ConcludeJointly"]);
    check::<store::Change>(11, &[]);
    check::<store::ChangeRefusal>(9, &[]);
    check::<store::CollectionEdit>(8, &[]);
    check::<store::Command>(17, &["Joint", "FinishPlaced", "Abort"]);
    check::<store::CommandResult>(12, &["Joint", "EvaluatedAt"]);
    check::<store::Condition>(3, &[]);
    check::<store::Intent>(5, &[]);
    check::<store::ObservedState>(3, &[]);
    check::<store::StoreError>(9, &[]);
    check::<store::TxStatus>(3, &[]);
    check::<store::admin::AdminStep>(8, &[]);
    check::<store::backup::BackupEntry>(5, &[]);
    check::<store::backup::BackupPosition>(4, &[]);
    check::<store::collection::CompareOperand>(7, &[]);
    check::<store::collection::Op>(5, &[]);
    check::<store::collection::OrderBy>(5, &[]);
    check::<store::collection::Projection>(3, &[]);
    check::<store::collection::RangeEnd>(3, &[]);
    check::<store::collection::Relation>(4, &[]);
    check::<store::collection::TxnOpResult>(5, &[]);
    check::<store::patch::Patch>(2, &[]);
    check::<store::patch::PatchReason>(14, &[]);
    check::<store::restore::RestoreState>(4, &["Demoted"]);
    check::<store::restore::RestoreStep>(6, &["Demote", "Reopen"]);
    check::<store::transaction::access::Access>(5, &[]);
    check::<store::transaction::access::Evaluation>(3, &[]);
    check::<store::transaction::once::CollectionDenial>(4, &[]);
    check::<store::transaction::once::Guard>(3, &[]);
}
