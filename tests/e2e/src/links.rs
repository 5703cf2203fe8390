//! Emulated wide-area links between [`Machine`]s.
//!
//! The machines send to each other through the test's own namespace, which acts as a router. There `tc`
//! limits the rate, and a netfilter queue adds delay and loss, because not every kernel has `netem`.
//!
//! Invariants:
//! 1. A sender learns of the bottleneck only through delay and loss, as on a real path.
//! 2. A packet is delayed once, also if both of its ends are behind a link.
//! 3. The test's own traffic is neither slowed, cut nor counted: it is a client beside every machine.

mod delay;

use crate::Res;
use crate::daemon::output;
use crate::machines::{Machine, is_in_private_network};
use crate::poll::ensure;
use delay::{DelayQueue, QUEUE};
use std::fmt;
use std::process::Command;
use std::time::Duration;

/// The router's address and device, from `tests/machines`.
const ROUTER: &str = "10.77.0.1";
const DEVICE: &str = "machines";
/// A link buffers what it can carry in this time, and drops the rest.
const BUFFER_MS: u32 = 50;
/// The kernel handles packets in groups. A group takes at most this long, which saves CPU time on fast links.
const BURST_MS: u32 = 1;
const FRAME_BYTES: u32 = 1514;

/// The link between a machine and all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The rate at which the machine receives, with Ethernet, IP and TCP headers.
    pub rate_mbit: u32,
    /// The round trip of the idle link.
    pub round_trip: Duration,
    /// The share of packets that is lost at random, in each direction.
    pub loss_per_mille: u16,
}

impl Link {
    /// A link without random loss.
    pub const fn new(rate_mbit: u32, round_trip_ms: u64) -> Link {
        Link { rate_mbit, round_trip: Duration::from_millis(round_trip_ms), loss_per_mille: 0 }
    }

    /// Its rate in bytes.
    pub fn bytes_per_ms(self) -> u32 {
        self.rate_mbit * 125
    }

    fn burst_frames(self) -> u32 {
        (self.bytes_per_ms() * BURST_MS / FRAME_BYTES).max(1)
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} Mbit/s", self.rate_mbit)?;
        if !self.round_trip.is_zero() {
            write!(f, ", {} ms", self.round_trip.as_millis())?;
        }
        if self.loss_per_mille > 0 {
            write!(f, ", {} % loss", f64::from(self.loss_per_mille) / 10.0)?;
        }
        Ok(())
    }
}

/// The packets that a cut drops.
#[derive(Clone, Copy, Debug)]
pub enum Cut {
    /// All of them.
    All,
    /// Those between containers on Docker's overlay networks. The engines still reach each other.
    Overlay,
}

impl Cut {
    fn target(self) -> &'static str {
        match self {
            Cut::All => "DROP",
            Cut::Overlay => "DROP --protocol udp --destination-port 4789",
        }
    }
}

fn shell(script: &str) -> Res<String> {
    output(Command::new("sh").args(["-ec", script])).map_err(|e| format!("{script}: {e}"))
}

/// The id of a machine's traffic class and buffer. It is never 1, which is the root's.
fn class(machine: &Machine) -> u8 {
    machine.ip().octets()[3]
}

/// The links of a private network, which has one such value at a time. Dropping it makes them fast again.
#[derive(Debug)]
pub struct Links {
    _queue: Option<DelayQueue>,
}

impl Links {
    /// Puts each of the `slow` machines, which are among `all`, behind such a link. Open connections stay
    /// open.
    pub fn emulate(link: Link, all: &[Machine], slow: &[Machine]) -> Res<Links> {
        ensure(is_in_private_network(), || "links are emulated only in a private network".to_owned())?;
        let needs_queue = !link.round_trip.is_zero() || link.loss_per_mille > 0;
        let queue = needs_queue.then(|| DelayQueue::start(link.round_trip / 2, link.loss_per_mille));
        let links = Links { _queue: queue.transpose().map_err(|e| format!("no netfilter queue: {e}"))? };
        shell(&format!(
            "cd /proc/sys/net/ipv4
             echo 1 >ip_forward
             echo 0 | tee conf/all/send_redirects conf/{DEVICE}/send_redirects
             tc qdisc add dev {DEVICE} root handle 1: htb
             tc filter add dev {DEVICE} protocol ip prio 1 u32 match ip src {ROUTER} flowid 1:0"
        ))?;
        let route = format!(
            "ip link set eth0 gso_max_segs {}
             ip route replace {ROUTER} dev eth0
             ip route replace 10.77.0.0/24 via {ROUTER}",
            link.burst_frames()
        );
        all.iter().try_for_each(|machine| machine.run(&["sh", "-ec", &route]).map(drop))?;
        // With some credit, a timer that fires late does not lower the rate.
        let (rate, burst, limit) =
            (link.rate_mbit, 4 * link.burst_frames() * FRAME_BYTES, link.bytes_per_ms() * BUFFER_MS);
        for machine in slow {
            let (ip, id) = (machine.ip(), class(machine));
            shell(&format!(
                "tc class add dev {DEVICE} parent 1: classid 1:{id} htb rate {rate}mbit burst {burst} cburst {burst}
                 tc qdisc add dev {DEVICE} parent 1:{id} handle {id}: bfifo limit {limit}
                 tc filter add dev {DEVICE} protocol ip prio 2 u32 match ip dst {ip} flowid 1:{id}"
            ))?;
            if needs_queue {
                links.rule("--append", machine, &format!("NFQUEUE --queue-num {QUEUE}"))?;
            }
        }
        Ok(links)
    }

    /// The bytes that a slow machine has received from the others, with all headers.
    pub fn received_bytes(&self, machine: &Machine) -> Res<u64> {
        let printed = shell(&format!("tc -statistics -json qdisc show dev {DEVICE}"))?;
        let buffers: Vec<serde_json::Value> =
            serde_json::from_str(&printed).map_err(|e| format!("{e}: {printed}"))?;
        let buffer = buffers.iter().find(|buffer| buffer["handle"] == format!("{}:", class(machine)));
        buffer
            .and_then(|b| b["bytes"].as_u64())
            .ok_or_else(|| format!("{} has no link: {printed}", machine.ip()))
    }

    /// Drops packets between this machine and the others.
    pub fn cut_off(&self, machine: &Machine, cut: Cut) -> Res<()> {
        self.rule("--insert", machine, cut.target())
    }

    /// Undoes [`Links::cut_off`].
    pub fn reconnect(&self, machine: &Machine, cut: Cut) -> Res<()> {
        self.rule("--delete", machine, cut.target())
    }

    fn rule(&self, action: &str, machine: &Machine, target: &str) -> Res<()> {
        ["--source", "--destination"].into_iter().try_for_each(|end| {
            shell(&format!("iptables {action} FORWARD {end} {} --jump {target}", machine.ip())).map(drop)
        })
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        if let Err(e) = shell(&format!("iptables --flush FORWARD; tc qdisc delete dev {DEVICE} root")) {
            eprintln!("the links stay slow: {e}");
        }
    }
}
