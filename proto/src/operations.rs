//! The operations of a batch or transaction as one enum.
//!
//! A new variant of `v1::operation::Kind` would break the matches of released programs, so later kinds are fields beside it.

use crate::client_api::WireError;
use crate::v1::{self, operation::Kind};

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
}

impl From<Kind> for v1::Operation {
    #[inline]
    fn from(kind: Kind) -> v1::Operation {
        v1::Operation { kind: Some(kind), patch: None, put_for: None }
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
        }
    }
}

impl TryFrom<v1::Operation> for OperationKind {
    type Error = WireError;

    #[inline]
    fn try_from(wire: v1::Operation) -> Result<OperationKind, WireError> {
        match (wire.kind, wire.patch, wire.put_for) {
            (Some(kind), None, None) => Ok(match kind {
                Kind::Get(r) => OperationKind::Get(r),
                Kind::Put(r) => OperationKind::Put(r),
                Kind::Delete(r) => OperationKind::Delete(r),
                Kind::TestAndSet(r) => OperationKind::TestAndSet(r),
                Kind::AddOnNumber(r) => OperationKind::AddOnNumber(r),
                Kind::AddDelOnList(r) => OperationKind::AddDelOnList(r),
            }),
            (None, Some(r), None) => Ok(OperationKind::Patch(*r)),
            (None, None, Some(r)) => Ok(OperationKind::PutFor(*r)),
            (None, None, None) => Err(WireError::NoValue),
            _ => Err(WireError::SeveralKinds),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_has_exactly_one_kind() {
        for kind in [OperationKind::Patch(Default::default()), OperationKind::PutFor(Default::default())] {
            let wire = v1::Operation::from(kind.clone());
            assert_eq!(wire.clone().try_into().ok(), Some(kind));
            let both = v1::Operation { kind: Some(Kind::Get(Default::default())), ..wire };
            assert!(matches!(OperationKind::try_from(both), Err(WireError::SeveralKinds)));
        }
        assert!(matches!(OperationKind::try_from(v1::Operation::default()), Err(WireError::NoValue)));
    }
}
