//! The addresses of discovered members pass to a node of another ring.

use super::driver::{Driver, Language};
use super::lossy_proxy::{Loss, LossyProxy};
use super::site::{Site, TIMEOUT};
use harness::address::loopback;
use harness::poll::{ensure, until};
use harness::{Res, Ring, cli};
use std::thread::sleep;
use std::time::Duration;

/// Some of so many keys have each member as their leader.
const KEYS: usize = 40;
/// A client has noticed by then that a connection was closed. An earlier write could have an unknown outcome.
const CLOSE_NOTICED: Duration = Duration::from_secs(1);

/// The members advertise proxies. They stay alive when those are redirected, so no refresh can save a client.
pub(crate) fn run() -> Res<()> {
    let site = Site::start(&["--http-advertise", "{ip}:8009", "--shared-logs=false"])?;
    let proxy_of = |ip: &_| LossyProxy::start_at((*ip, 8009).into(), (*ip, 8000).into());
    let proxies = site.ips.iter().map(proxy_of).collect::<Res<Vec<_>>>()?;
    let (endpoint, members) = (proxies[0].endpoint(), &proxies[1..]);
    let stranger =
        Ring::at(&[loopback(9)]).env(&[("WIRE_TEST_PARTITIONS", "16"), ("WIRE_TEST_SKIP_PROBATION", "1")]);
    let stranger = stranger.start_node()?;

    for language in Language::ALL {
        let mut driver = Driver::start(language, &endpoint, None)?;
        let keys = Vec::from_iter((0..KEYS).map(|n| format!("{language:?}/{n}")));
        for (member, ip) in members.iter().zip(&site.ips[1..]) {
            member.redirect((*ip, 8000).into());
            until("the client uses the member", TIMEOUT, || {
                // The trap only counts, because its marker never comes so often.
                member.arm(Loss::Request, &format!("{language:?}/"), usize::MAX);
                keys.iter().try_for_each(|key| driver.expect(&format!("get {key}"), "0"))?;
                ensure(member.passing() < usize::MAX, || format!("{language:?} does not call {ip}"))
            })?;
        }
        for member in members {
            member.redirect(stranger.client_addr());
        }
        sleep(CLOSE_NOTICED);
        keys.iter().try_for_each(|key| driver.expect(&format!("add {key}"), ""))?;
        let strayed = cli::run(&["ls", "", "--endpoint", &stranger.endpoint()])?;
        ensure(strayed.code == Some(0) && strayed.stdout.is_empty(), || {
            format!("the other ring has {strayed:?}")
        })?;
        keys.iter().try_for_each(|key| driver.expect(&format!("get {key}"), "1"))?;
    }
    Ok(())
}
