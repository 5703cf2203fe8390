//! Pins the variants of each enum that peers exchange or that logs hold.
//!
//! A new variant fails here. Classify it in `message::protocol` or `compat::commands`, unless only a command that is classified
//! can produce it, and then add its name. After a release, add the names to the numbers.

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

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

/// Checks that an enum has the `released` variants of the previous release, and then exactly those that this one has `added`.
#[track_caller]
fn check<T: DeserializeOwned>(released: usize, added: &[&str]) {
    let mut variants: &'static [&'static str] = &[];
    assert!(T::deserialize(Probe(&mut variants)).is_err());
    assert_eq!(variants.get(released..), Some(added), "{}", core::any::type_name::<T>());
}

#[test]
fn every_new_variant_of_a_message_is_classified() {
    check::<crate::message::Message>(49, &["JoinAcceptedWithVersion", "HistoryPoll", "HistoryPollReply"]);
    check::<crate::message::PartitionOp>(17, &["History"]);
    check::<crate::message::AttemptResult>(13, &["History"]);
    check::<crate::message::Rejection>(7, &[]);
    check::<crate::message::JoinRefusal>(5, &[]);
    check::<crate::message::ReplicaKeyState>(4, &[]);
    check::<crate::backup::BackupOp>(8, &["StandbyPage"]);
    check::<crate::backup::BackupOpResult>(9, &["ExpiringPage", "ExpiringChanges"]);
    check::<crate::balance::BalanceMessage>(6, &[]);
    check::<crate::collections::Query>(11, &["JointRevisions", "LeaseSummaries"]);
    check::<crate::collections::QueryData>(10, &["JointRevisions", "LeaseSummaries"]);
    check::<crate::cut::CutMessage>(14, &[]);
    check::<crate::find::FindScope>(2, &[]);
    check::<crate::greeting::Willingness>(3, &[]);
    check::<crate::keys::KeyQuery>(3, &[]);
    check::<crate::stale::StaleAnswer>(3, &[]);
    check::<crate::stale::StaleData>(3, &[]);
    check::<crate::stale::StaleTarget>(5, &[]);
    check::<crate::sweep::SweepTarget>(5, &["Count"]);
    check::<crate::verify::VerifyMessage>(14, &[]);
    check::<paxos::EntryPayload<store::Command>>(3, &[]);
    check::<paxos::PaxosBody<store::Command>>(12, &[]);
    check::<ring::ChordMessage>(7, &[]);
    check::<ring::members::Gossip>(6, &[]);
    check::<ring::members::Impairment>(3, &[]);
    check::<ring::members::MemberState>(4, &[]);
    check::<ring::members::ZonePreference>(3, &[]);
}

#[test]
fn every_new_variant_of_a_command_or_its_result_is_classified() {
    check::<store::Action>(15, &[]);
    check::<store::Change>(10, &["Increment"]);
    check::<store::ChangeRefusal>(8, &["NotFinite"]);
    check::<store::CollectionEdit>(6, &["JointTxn", "GrantingTxn"]);
    check::<store::Command>(15, &["RaiseVersions", "History"]);
    check::<store::CommandResult>(12, &[]);
    check::<store::Condition>(3, &[]);
    check::<store::Intent>(5, &[]);
    check::<store::ObservedState>(3, &[]);
    check::<store::StoreError>(8, &["KeyQuotaReached"]);
    check::<store::TxStatus>(3, &[]);
    check::<store::admin::AdminStep>(6, &["FinishKeepingLocks", "SetKeyQuota"]);
    check::<store::backup::BackupEntry>(4, &["KeyQuota"]);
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
    check::<store::restore::RestoreState>(3, &["Standby"]);
    check::<store::restore::RestoreStep>(5, &["Standby"]);
    check::<store::transaction::access::Access>(5, &[]);
    check::<store::transaction::access::Evaluation>(3, &[]);
    check::<store::transaction::once::CollectionDenial>(4, &[]);
    check::<store::transaction::once::Guard>(2, &["Range"]);
}
