//! The sign of life in a bucket that cannot keep up with it.

use super::unreliable_bucket::{DESTINATION, UnreliableBucket};
use harness::address::address;
use harness::poll::{ensure, until};
use harness::{Res, Ring, cli};
use std::time::Duration;

/// A request that is not answered fails only after 20 s, so deltas that waited for it would take minutes.
pub(crate) fn delays_no_delta() -> Res<()> {
    let bucket = UnreliableBucket::start()?;
    bucket.contents().stalled = Some(("/alive-", 0));
    let node = Ring::single(address()).flags(&["--backup-to", DESTINATION, "--backup-every", "1s"]);
    let node = node.env(&bucket.env()).start_node()?;
    until("five deltas are saved", Duration::from_secs(40), || {
        let deltas =
            bucket.contents().objects.keys().filter(|name| name.ends_with(".delta.verified")).count();
        cli::put(&node.endpoint(), "k", &deltas.to_string())?;
        ensure(deltas >= 5, || format!("there are {deltas}"))
    })?;
    let signs = bucket.contents().stalled.map_or(0, |(_, count)| count);
    ensure((1..=3).contains(&signs), || format!("{signs} writes of the sign of life are waiting"))
}
