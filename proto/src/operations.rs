//! The operations of a batch or transaction as one enum.
//!
//! A new variant of `v1::operation::Kind` would break the matches of released programs, so later kinds are
//! fields beside it.

use crate::client_api::WireError;
use crate::v1::keep_ttl_request::Write;
use crate::v1::{self, operation::Kind};

/// The most calls in a `CombineRequest`.
pub const COMBINED_CALLS_MAX: usize = 256;

/// The operation that a [`v1::Operation`] holds.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "each variant is a documented field of that message")]
pub enum OperationKind {
    Get(v1::GetRequest),
    Put(v1::PutRequest),
    Delete(v1::DeleteRequest),
    TestAndSet(v1::TestAndSetRequest),
    AddOnNumber(v1::AddOnNumberRequest),
    AddDelOnList(v1::AddDelOnListRequest),
    Patch(v1::PatchRequest),
    PutFor(v1::PutForOperation),
    SetTtl(v1::SetTtlRequest),
    KeepTtl(Write),
}

impl OperationKind {
    /// The same write, but one that leaves the key's TTL running. A read, a deletion and a write that sets a
    /// TTL stay as they are.
    pub fn keeping_ttl(self) -> OperationKind {
        OperationKind::KeepTtl(match self {
            OperationKind::Put(r) => Write::Put(r),
            OperationKind::TestAndSet(r) => Write::TestAndSet(r),
            OperationKind::AddOnNumber(r) => Write::AddOnNumber(r),
            OperationKind::AddDelOnList(r) => Write::AddDelOnList(r),
            OperationKind::Patch(r) => Write::Patch(r),
            OperationKind::Get(_)
            | OperationKind::Delete(_)
            | OperationKind::PutFor(_)
            | OperationKind::SetTtl(_)
            | OperationKind::KeepTtl(_) => return self,
        })
    }
}

impl From<Write> for OperationKind {
    fn from(write: Write) -> OperationKind {
        match write {
            Write::Put(r) => OperationKind::Put(r),
            Write::TestAndSet(r) => OperationKind::TestAndSet(r),
            Write::AddOnNumber(r) => OperationKind::AddOnNumber(r),
            Write::AddDelOnList(r) => OperationKind::AddDelOnList(r),
            Write::Patch(r) => OperationKind::Patch(r),
        }
    }
}

impl From<Kind> for v1::Operation {
    #[inline]
    fn from(kind: Kind) -> v1::Operation {
        v1::Operation { kind: Some(kind), ..Default::default() }
    }
}

impl From<v1::ItemOperation> for v1::Operation {
    fn from(item: v1::ItemOperation) -> v1::Operation {
        v1::Operation { item: Some(Box::new(item)), ..Default::default() }
    }
}

impl From<OperationKind> for v1::Operation {
    fn from(kind: OperationKind) -> v1::Operation {
        match kind {
            OperationKind::Get(r) => Kind::Get(r).into(),
            OperationKind::Put(r) => Kind::Put(r).into(),
            OperationKind::Delete(r) => Kind::Delete(r).into(),
            OperationKind::TestAndSet(r) => Kind::TestAndSet(r).into(),
            OperationKind::AddOnNumber(r) => Kind::AddOnNumber(r).into(),
            OperationKind::AddDelOnList(r) => Kind::AddDelOnList(r).into(),
            OperationKind::Patch(r) => v1::Operation { patch: Some(r.into()), ..Default::default() },
            OperationKind::PutFor(r) => v1::Operation { put_for: Some(r.into()), ..Default::default() },
            OperationKind::SetTtl(r) => v1::Operation { set_ttl: Some(r.into()), ..Default::default() },
            OperationKind::KeepTtl(write) => {
                let request = v1::KeepTtlRequest { write: Some(write) };
                v1::Operation { keep_ttl: Some(request.into()), ..Default::default() }
            }
        }
    }
}

impl TryFrom<v1::Operation> for OperationKind {
    type Error = WireError;

    #[inline]
    fn try_from(wire: v1::Operation) -> Result<OperationKind, WireError> {
        if wire.item.is_some() {
            return Err(WireError::MisplacedItem);
        } else if wire.check.is_some() {
            return Err(WireError::MisplacedCheck);
        }
        match (wire.kind, wire.patch, wire.put_for, wire.set_ttl, wire.keep_ttl) {
            (Some(kind), None, None, None, None) => Ok(match kind {
                Kind::Get(r) => OperationKind::Get(r),
                Kind::Put(r) => OperationKind::Put(r),
                Kind::Delete(r) => OperationKind::Delete(r),
                Kind::TestAndSet(r) => OperationKind::TestAndSet(r),
                Kind::AddOnNumber(r) => OperationKind::AddOnNumber(r),
                Kind::AddDelOnList(r) => OperationKind::AddDelOnList(r),
            }),
            (None, Some(r), None, None, None) => Ok(OperationKind::Patch(*r)),
            (None, None, Some(r), None, None) => Ok(OperationKind::PutFor(*r)),
            (None, None, None, Some(r), None) => Ok(OperationKind::SetTtl(*r)),
            (None, None, None, None, Some(r)) => {
                r.write.map(OperationKind::KeepTtl).ok_or(WireError::NoKind("KeepTtlRequest"))
            }
            (None, None, None, None, None) => Err(WireError::NoValue),
            _ => Err(WireError::SeveralKinds),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn an_operation_has_exactly_one_kind() {
        for kind in [
            OperationKind::Patch(Default::default()),
            OperationKind::PutFor(Default::default()),
            OperationKind::SetTtl(Default::default()),
            OperationKind::Put(Default::default()).keeping_ttl(),
        ] {
            let wire = v1::Operation::from(kind.clone());
            assert_eq!(wire.clone().try_into().ok(), Some(kind));
            let both = v1::Operation { kind: Some(Kind::Get(Default::default())), ..wire };
            assert_matches!(OperationKind::try_from(both), Err(WireError::SeveralKinds));
        }
        assert_matches!(OperationKind::try_from(v1::Operation::default()), Err(WireError::NoValue));
    }
}
