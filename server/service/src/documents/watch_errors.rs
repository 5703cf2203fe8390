//! Says after which errors a watch only pauses, and builds the errors of a watch of every change that cannot
//! start or continue.
//!
//! A watch *of every change* reads the history that a rule keeps. Its client builds a *copy* from the events.
//! Several consumers can divide such a watch, each taking a *share* of the partitions. `is_whole` says that
//! the watch delivers whole transactions.

use super::history_rules::no_history;
use errors::Diagnostic;
use errors::text::shell_word;
use messages::key_watch::PositionLoss;
use proto::error::ApiError;
use proto::watch_token::TokenError;
use store::Key;
use store::history::{Loss, Scope};

/// Whether a watch only pauses after this error.
pub(super) fn is_busy(error: &ApiError) -> bool {
    let busy = [
        errors::NODE_BUSY,
        errors::REQUEST_MEMORY_EXHAUSTED,
        errors::RESPONSE_MEMORY_EXHAUSTED,
        errors::KEY_LOCKED,
    ];
    busy.contains(&error.diagnostic().code)
}

fn restart_command(scope: Scope, prefix: &str, is_whole: bool) -> String {
    let flag = match scope {
        Scope::Collections => "--collections",
        Scope::Keys if is_whole => "--every-change --whole-transactions",
        Scope::Keys => "--every-change",
    };
    format!("kvnode watch {flag} {} --initial", shell_word(prefix))
}

/// The error for a position from which the watch cannot continue, with the command that starts it again.
pub(super) fn lost(loss: PositionLoss, scope: Scope, prefix: &str, is_whole: bool) -> ApiError {
    let (cause, prevention) = match loss {
        PositionLoss::NoRule => return no_history(scope, &Key::new(prefix.as_bytes())).into(),
        PositionLoss::OtherRing => {
            ("its position is from another ring, or from before this one was recreated", "")
        }
        PositionLoss::Ahead => {
            ("its position is beyond the end of a log, so the ring's data was put back", "")
        }
        PositionLoss::Salvaged => {
            ("a partition was salvaged after its position, which may have lost writes", "")
        }
        PositionLoss::History(Loss::RuleStart) => {
            ("its position is older than the rule that keeps the history", "")
        }
        PositionLoss::History(Loss::Restore) => ("a backup was restored after its position", ""),
        PositionLoss::History(Loss::Age) | PositionLoss::Forgotten => (
            "the changes after its position are older than the history's retention",
            "; to allow longer absences, raise the rule's time",
        ),
        PositionLoss::History(Loss::Bytes) => (
            "the changes after its position have exceeded the history's limit in bytes",
            "; to allow more, raise the rule's limit",
        ),
        PositionLoss::History(Loss::Memory) => (
            "a node was short of memory, and has discarded the changes after its position",
            "; 'kvnode status' shows the nodes' memory",
        ),
        PositionLoss::TooManyGaps => {
            ("thousands of collections in one partition were compacted after its position", "")
        }
    };
    let fix = format!(
        "discard the copy, and start again with: {}{prevention}",
        restart_command(scope, prefix, is_whole)
    );
    Diagnostic::new(
        errors::REVISION_COMPACTED,
        "the watch has missed changes, and cannot continue",
        cause,
        fix,
    )
    .into()
}

pub(super) fn permissions_changed(scope: Scope, prefix: &str, is_whole: bool) -> ApiError {
    let fix = format!("discard the copy, and start again with: {}", restart_command(scope, prefix, is_whole));
    let cause = "the user's permissions for its keys have changed";
    Diagnostic::new(errors::REVISION_COMPACTED, "the watch cannot continue", cause, fix).into()
}

pub(super) fn unfit_position(error: TokenError) -> ApiError {
    let shares =
        "pass the share that the position was made for, or the last position of each former consumer once";
    let (cause, fix) = match error {
        TokenError::Invalid => (
            "it is damaged, or was made for another prefix, another kind of watch or with other permissions"
                .to_owned(),
            "pass the last position of the same watch, or discard the copy and start with the current values",
        ),
        TokenError::OfWholeTransactions => (
            "it is from a watch of whole transactions".to_owned(),
            "ask for whole transactions again, or discard the copy and start with the current values",
        ),
        TokenError::MixedRings => ("the positions are from different rings".to_owned(), shares),
        TokenError::Missing(partition) => {
            (format!("no position covers partition {partition} of the share"), shares)
        }
        TokenError::Twice(partition) => {
            (format!("two positions cover partition {partition} of the share"), shares)
        }
    };
    Diagnostic::new(errors::REQUEST_MALFORMED, "the position does not fit the watch", cause, fix).into()
}

pub(super) fn unfit_share(part: u32, parts: u32, partitions: u32) -> ApiError {
    Diagnostic::new(
        errors::REQUEST_MALFORMED,
        format!("there is no share {part}/{parts}"),
        format!("shares are numbered from 1, and the ring's {partitions} partitions allow at most as many"),
        "for the second of eight consumers, ask for the share 2/8",
    )
    .into()
}

pub(super) fn unfit_for_whole_transactions(scope: Scope) -> ApiError {
    let (cause, fix) = match scope {
        Scope::Collections => (
            "it follows collections, whose revisions are always whole",
            "omit the option, or follow plain keys",
        ),
        Scope::Keys => (
            "it follows only a share of the partitions, and a transaction can have keys in all of them",
            "use one consumer without a share",
        ),
    };
    Diagnostic::new(errors::REQUEST_MALFORMED, "the watch cannot deliver whole transactions", cause, fix)
        .into()
}

pub(super) fn whole_transactions_unavailable() -> ApiError {
    Diagnostic::new(
        errors::UPGRADE_UNFINISHED,
        "the ring cannot deliver whole transactions yet",
        "its upgrade is not finished",
        "upgrade every node, then run 'kvnode upgrade finish --endpoint HOST:PORT'",
    )
    .into()
}
