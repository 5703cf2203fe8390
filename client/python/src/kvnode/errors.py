"""The exceptions and the warning. Each `Error` is either a `NotAppliedError` or an `OutcomeUnknownError`."""

from collections.abc import Mapping


class Error(Exception):
    """An operation has failed.

    Attributes:
        code: The stable error code, such as "KV-OP-001".
        message: What went wrong.
        cause: Why, with the actual values.
        fix: What to do about it.
        facts: Further details, such as the "key" and "version" of a conflict, or the "offset" in an expression.
    """

    def __init__(self, code: str, message: str, cause: str, fix: str, facts: Mapping[str, str] | None = None) -> None:
        self.code = code
        self.message = message
        self.cause = cause
        self.fix = fix
        self.facts = dict(facts or {})
        super().__init__(code, message, cause, fix, self.facts)

    def __str__(self) -> str:
        return f"{self.code}: {self.message}\n  cause: {self.cause}\n  fix: {self.fix}"


class OutcomeUnknownError(Error):
    """The write may have been applied, or may still be. Read the key before you repeat it."""


class LockLostError(OutcomeUnknownError):
    """A lock was lost before its `with` block ended, so another holder may have run at the same time."""


class NotAppliedError(Error):
    """The operation was not applied, and never will be."""


class NotFoundError(NotAppliedError):
    """The key, lease or revision does not exist."""


class ConflictError(NotAppliedError):
    """A condition does not hold, or a transaction kept conflicting with others."""


class UnavailableError(NotAppliedError):
    """No node was reachable, had a quorum or had room. A later call may succeed."""


class AccessDeniedError(NotAppliedError):
    """TLS failed, the credentials were refused, or the user lacks a permission."""


class RejectedError(NotAppliedError):
    """The request is malformed or too large, or does not suit the stored value. Repeating it would fail too."""


class HistoryGoneError(NotAppliedError):
    """The ring no longer has what a watch, a find, an undo or a snapshot needs. Read the keys again."""


class LockTimeoutError(NotAppliedError):
    """Others held the lock until the timeout."""


class UsageWarning(UserWarning):
    """A call is valid but probably a mistake, such as a find that compares with the text "True"."""
