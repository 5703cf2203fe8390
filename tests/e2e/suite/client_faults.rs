//! The faults that every client library must survive. Each scenario runs the Rust, Go and both Python clients
//! at once.
//!
//! Invariants, which [`load`] and [`effects`] check in each scenario:
//! 1. An acknowledged write is applied once, a refused one never, and one with an unknown outcome at most
//!    once.
//! 2. A transaction is applied as a whole.

mod bursts;
mod command_line_driver;
mod driver;
mod effects;
mod holding_proxy;
pub(crate) mod late_commits;
mod load;
mod lossy_proxy;
mod reloading_proxy;
mod retrying_proxy;
mod rust_driver;
pub(crate) mod site;
pub(crate) mod slow_functions;
pub(crate) mod taken_address;
pub(crate) mod values;

use driver::{Driver, Language, Reply};
use harness::Res;
use harness::address::loopback;
use harness::poll::{ensure, until};
use harness::release::previous_program;
use harness::ring::NODES;
use load::{Client, LOCK_TTL, Load, Write};
use lossy_proxy::{Loss, LossyProxy};
use reloading_proxy::{Kind, ReloadingProxy};
use site::{Site, TIMEOUT};
use std::collections::HashMap;
use std::thread::sleep;
use std::time::Duration;

/// The nodes advertise a closed port, as behind NAT, so no client gets around a proxy.
const BEHIND_NAT: &[&str] = &["--http-advertise", "{ip}:8009"];
/// Every client has refreshed its list of members after this time.
const MEMBERS_LEARNT: Duration = Duration::from_secs(8);
/// Nodes and clients have read a changed file after this time.
const FILE_RELOADED: Duration = Duration::from_secs(4);

/// Through the faults, each client keeps its lock, misses no change, and sees no error but that of a single
/// write in flight.
fn survives(
    site: &mut Site,
    endpoints: impl Fn(Language) -> String,
    faults: impl FnOnce(&mut Site, &Load) -> Res<()>,
) -> Res<()> {
    let mut clients = Client::all(site, endpoints)?;
    load::each(&mut clients, Client::watch_and_lock)?;
    load::during(&mut clients, &Write::all(), |load| load.advance(site).and_then(|()| faults(site, load)))?;
    load::each(&mut clients, |client| {
        client.driver.expect("held", "true")?;
        client.check_only_single_writes_failed()
    })?;
    load::check_ledgers(site, &clients)
}

pub(crate) fn killed() -> Res<()> {
    let mut site = Site::start(&[])?;
    let endpoints = site.endpoints();
    survives(
        &mut site,
        |_| endpoints.clone(),
        |site, load| {
            (0..NODES).try_for_each(|index| {
                site.kill(index)?;
                load.advance(site)?;
                site.restart(index)
            })
        },
    )
}

pub(crate) fn silent() -> Res<()> {
    let mut site = Site::start(&[])?;
    let endpoints = site.endpoints();
    survives(
        &mut site,
        |_| endpoints.clone(),
        |site, load| {
            (0..NODES).try_for_each(|index| {
                site.pause(index)?;
                load.advance(site)?;
                if index == 0 {
                    sleep(LOCK_TTL);
                }
                site.resume(index)?;
                site.wait_healthy()
            })
        },
    )
}

/// The clients know one address, and in the end no node has the address that it had.
pub(crate) fn moved() -> Res<()> {
    let mut site = Site::start(&[])?;
    let endpoint = site.node(0)?.endpoint();
    survives(
        &mut site,
        |_| endpoint.clone(),
        |site, load| {
            (0..NODES).zip(20..).try_for_each(|(index, octet)| {
                sleep(MEMBERS_LEARNT);
                site.kill(index)?;
                site.restart_at(index, loopback(octet))?;
                load.advance(site)
            })
        },
    )
}

/// Nodes of the previous release are killed and paused, and then upgraded one by one.
pub(crate) fn older_nodes() -> Res<()> {
    let mut site = Site::start_from(previous_program()?)?;
    let mut clients = Client::all(&site, |_| site.endpoints())?;
    let writes = [Write::Single, Write::Burst, Write::Transfer, Write::Commit];
    load::during(&mut clients, &writes, |load| {
        load.advance(&site)?;
        site.pause(0)?;
        load.advance(&site)?;
        site.resume(0)?;
        site.wait_healthy()?;
        for is_upgraded in [false, true] {
            if is_upgraded {
                site.use_current_program();
            }
            for index in 0..NODES {
                site.kill(index)?;
                load.advance(&site)?;
                site.restart(index)?;
            }
        }
        load.advance(&site)
    })?;
    load::each(&mut clients, |client| client.check_only_single_writes_failed())?;
    load::check_ledgers(&site, &clients)
}

/// First the user's token is replaced, and then the ring's secret. The restarts make the clients connect
/// again.
pub(crate) fn rotated_credential() -> Res<()> {
    let mut site = Site::start_secured(&[])?;
    let endpoints = site.endpoints();
    survives(
        &mut site,
        |_| endpoints.clone(),
        |site, load| {
            let first_word =
                |text: &str, line| Some(text.lines().nth(line)?.split_whitespace().next()?.to_owned());
            let old_token =
                first_word(&site.run(&["user", "tokens", "app"])?, 1).ok_or("there is no token")?;
            site.replace_credential(&site.run(&["user", "token", "app", "--credential"])?)?;
            sleep(FILE_RELOADED);
            site.run(&["user", "revoke-token", "app", &old_token])?;
            load.advance(site)?;

            let old_secret = first_word(&site.run(&["secret", "list"])?, 0).ok_or("there is no secret")?;
            let new_secret = site.run(&["secret", "add"])?;
            site.run(&["secret", "credential", &site.path(site::CREDENTIAL)])?;
            for step in [["secret", "promote", &new_secret], ["secret", "retire", &old_secret]] {
                sleep(FILE_RELOADED);
                site.run(&step)?;
            }
            (0..NODES).try_for_each(|index| {
                site.kill(index)?;
                site.restart(index)?;
                load.advance(site)
            })
        },
    )
}

/// Each request of each call is lost in turn, and then each response.
pub(crate) fn lost_messages() -> Res<()> {
    let site = Site::start(BEHIND_NAT)?;
    let node = site.node(0)?.client_addr();
    let start = |language| Ok((language, LossyProxy::start(node)?));
    let proxies = Language::ALL.into_iter().map(start).collect::<Res<HashMap<_, _>>>()?;
    let mut clients = Client::all(&site, |language| proxies[&language].endpoint())?;
    load::each(&mut clients, |client| {
        let proxy = &proxies[&client.driver.language];
        let mut losses = 0;
        for loss in [Loss::Request, Loss::Response] {
            proxy.arm(loss, "missing", 0);
            client.driver.expect("get missing", "0")?;
            ensure(proxy.disarm(), || "the read has lost nothing".to_owned())?;
            for write in [Write::all(), vec![Write::Locked]].concat() {
                for passed in 0.. {
                    proxy.arm(loss, &client.key(write), passed);
                    let reply = client.write(write, None)?;
                    if !proxy.disarm() {
                        ensure(passed > 0, || format!("{write:?} has lost nothing"))?;
                        break;
                    }
                    losses += 1;
                    let is_right = matches!(reply, Reply::Unknown(_)) == write.is_single();
                    ensure(is_right, || format!("{write:?} without {loss:?} {passed} gave {reply:?}"))?;
                }
            }
        }
        // A read does not wait for a stream to open.
        let streamed = proxy.streamed_losses();
        let has_streams = matches!(client.driver.language, Language::Rust | Language::Go);
        ensure(!has_streams || 2 * streamed > losses, || {
            format!("only {streamed} of {losses} losses hit a stream")
        })?;
        client.check_only_single_writes_failed()
    })?;
    load::check_ledgers(&site, &clients)?;
    site.wait_for_no_lock()
}

/// The proxy repeats single writes and commits, also to a node that is about to fail.
pub(crate) fn retrying_proxy() -> Res<()> {
    const FAULT_TIME: Duration = Duration::from_secs(3);
    let mut site = Site::start(BEHIND_NAT)?;
    let proxy = retrying_proxy::start(&site)?;
    let mut clients = Client::all(&site, retrying_proxy::endpoint)?;
    for client in &mut clients {
        "shared".clone_into(&mut client.source);
    }
    load::during(&mut clients, &Write::all(), |load| {
        (0..NODES).try_for_each(|index| {
            load.advance(&site)?;
            site.kill(index)?;
            sleep(FAULT_TIME);
            site.restart(index)?;
            site.pause(index)?;
            sleep(FAULT_TIME);
            site.resume(index)?;
            site.wait_healthy()
        })
    })?;
    load::check_ledgers(&site, &clients)?;
    retrying_proxy::check_repeated(&proxy)
}

fn reloads(kind: Kind) -> Res<()> {
    const RELOADS: usize = 5;
    let mut site = Site::start(BEHIND_NAT)?;
    let proxy = ReloadingProxy::start(kind, &site)?;
    survives(&mut site, retrying_proxy::endpoint, |site, load| {
        (0..RELOADS).try_for_each(|_| proxy.reload().and_then(|()| load.advance(site)))?;
        site.kill(0)?;
        proxy.reload()?;
        load.advance(site)?;
        site.restart(0)?;
        // A stream is logged when it has ended.
        until("the streams are logged", TIMEOUT, || load.advance(site).and_then(|()| proxy.check_streams(2)))
    })
}

pub(crate) fn reloading_nginx() -> Res<()> {
    reloads(Kind::Nginx)
}

pub(crate) fn reloading_haproxy() -> Res<()> {
    reloads(Kind::Haproxy)
}

/// The libraries of the previous release use nodes of this one, which are killed in turn.
pub(crate) fn older_clients() -> Res<()> {
    let mut site = Site::start(&[])?;
    let start = |language| Driver::start(language, &site.endpoints(), None).map(Client::new);
    let mut clients = Language::OF_PREVIOUS_RELEASE.into_iter().map(start).collect::<Res<Vec<_>>>()?;
    load::each(&mut clients, Client::watch_and_lock)?;
    load::during(&mut clients, &[Write::Single, Write::Burst, Write::Transfer, Write::Commit], |load| {
        load.advance(&site)?;
        (0..NODES).try_for_each(|index| {
            site.kill(index)?;
            load.advance(&site)?;
            site.restart(index)
        })
    })?;
    load::each(&mut clients, |client| {
        client.driver.expect("held", "true")?;
        client.check_only_single_writes_failed()
    })?;
    load::check_ledgers(&site, &clients)
}

/// A new ring at the same addresses gets a backup. The clients carry on, and learn what has not survived.
pub(crate) fn restore() -> Res<()> {
    let mut site = Site::start(&[])?;
    let mut clients = Client::all(&site, |_| site.endpoints())?;
    load::during(&mut clients, &Write::all(), |load| load.advance(&site))?;
    let backup = site.path("ring.backup");
    site.run(&["backup", &backup])?;
    load::each(&mut clients, |client| {
        client.driver.expect("add late", "")?;
        client.driver.expect("watch jobs", "")?;
        client.driver.expect(&format!("lock {:?} 3600", client.driver.language), "")
    })?;

    site.recreate(&["--await-restore"])?;
    load::each(&mut clients, |client| client.driver.expect_refusal("add early", ""))?;
    site.restore(&backup)?;
    load::each(&mut clients, |Client { driver, .. }| {
        driver.expect("get late", "0")?;
        driver.expect("get early", "0")?;
        driver.expect_refusal("next", "KV-COL-001")?;
        until("the lock counts as lost", TIMEOUT, || driver.expect("held", "false"))
    })?;
    load::during(&mut clients, &Write::all(), |load| load.advance(&site))?;
    load::each(&mut clients, |client| client.check_only_single_writes_failed())?;
    load::check_ledgers(&site, &clients)
}

/// A context ends, a future is dropped, a task is cancelled, or a signal handler raises an exception.
pub(crate) fn cancellation() -> Res<()> {
    let site = Site::start(&[])?;
    let mut clients = Client::all(&site, |_| site.endpoints())?;
    load::each(&mut clients, |client| {
        for write in [Write::all(), vec![Write::Locked]].concat() {
            // The delay grows until the call succeeds a few times, so that it is cut at every stage on any
            // machine.
            let (mut delay, mut successes, mut failures) = (Duration::from_micros(1), 0, 0);
            while successes < 5 {
                ensure(delay < TIMEOUT / 4, || format!("{write:?} no longer succeeds"))?;
                let is_done = matches!(client.write(write, Some(delay))?, Reply::Done(_));
                *(if is_done { &mut successes } else { &mut failures }) += 1;
                delay += delay / 10 + Duration::from_micros(50);
            }
            ensure(failures > 0, || format!("{write:?} was never cancelled"))?;
        }
        Ok(())
    })?;
    site.wait_for_no_lock()?;
    load::check_ledgers(&site, &clients)
}

/// The child of a Python process can use the client. It neither shares nor ends its parent's lock and watch.
pub(crate) fn fork() -> Res<()> {
    let site = Site::start(&[])?;
    let mut clients = [Client::new(Driver::start(Language::Python, &site.endpoints(), None)?)];
    clients[0].watch_and_lock()?;
    for _ in 0..3 {
        load::during(&mut clients, &Write::all(), |load| load.advance(&site))?;
        let [client] = &mut clients;
        client.driver.expect("fork", "")?;
        client.driver.expect("held", "false")?;
        for write in Write::all().repeat(10) {
            client.write(write, None)?;
        }
        client.driver.expect("exit", "")?;
        client.driver.expect("held", "true")?;
    }
    load::during(&mut clients, &Write::all(), |load| load.advance(&site))?;
    clients[0].check_only_single_writes_failed()?;
    load::check_ledgers(&site, &clients)
}
