//! Delays and drops the packets of a netfilter queue. They stay in the kernel, which passes only their ids.
//!
//! Source: the kernel's headers `linux/netlink.h` and `linux/netfilter/nfnetlink_queue.h`.

use socket2::{Socket, Type};
use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The number of the queue.
pub(super) const QUEUE: u16 = 0;
/// The kernel drops packets beyond this number.
const PACKETS_MAX: u32 = 1 << 16;
const SOCKET_BUFFER_BYTES: usize = 4 << 20;
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

const AF_NETLINK: i32 = 16;
const NETLINK_NETFILTER: i32 = 12;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NFQNL_MSG_PACKET: u16 = 0x300;
const NFQNL_MSG_VERDICT: u16 = 0x301;
const NFQNL_MSG_CONFIG: u16 = 0x302;
const NFQA_VERDICT_HDR: u16 = 2;
const NFQA_CFG_CMD: u16 = 1;
const NFQA_CFG_PARAMS: u16 = 2;
const NFQA_CFG_QUEUE_MAXLEN: u16 = 3;
const NFQNL_CFG_CMD_BIND: u8 = 1;
const NFQNL_COPY_META: u8 = 1;
const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;

/// Where the error code of an acknowledgement is, after `nlmsghdr`.
const ERROR_OFFSET: usize = 16;
/// Where the value of a message's first attribute is, after `nlmsghdr`, `nfgenmsg` and `nlattr`.
const VALUE_OFFSET: usize = 24;

/// A packet's id in network byte order, and when it arrived.
type Packet = ([u8; 4], Instant);

/// Serves the queue until it is dropped.
#[derive(Debug)]
pub(super) struct DelayQueue {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl DelayQueue {
    pub(super) fn start(delay: Duration, loss_per_mille: u16) -> io::Result<DelayQueue> {
        let socket = Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_NETFILTER.into()))?;
        socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES)?;
        socket.set_read_timeout(Some(STOP_CHECK_INTERVAL))?;
        configure(&socket, NFQA_CFG_CMD, &[NFQNL_CFG_CMD_BIND, 0, 0, 0])?;
        configure(&socket, NFQA_CFG_PARAMS, &[0, 0, 0, 0, NFQNL_COPY_META])?;
        configure(&socket, NFQA_CFG_QUEUE_MAXLEN, &PACKETS_MAX.to_be_bytes())?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let (arrived, held) = mpsc::channel();
            thread::scope(|scope| {
                scope.spawn(|| receive(&socket, arrived, &stopped));
                if let Err(e) = release(&socket, held, delay, loss_per_mille) {
                    eprintln!("the netfilter queue passes no more packets: {e}");
                }
            });
        });
        Ok(DelayQueue { stop, thread: Some(thread) })
    }
}

impl Drop for DelayQueue {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // The queue's number is free once the thread has closed the socket.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn receive(mut socket: &Socket, arrived: mpsc::Sender<Packet>, stop: &AtomicBool) {
    // The id is the start of the first attribute. A read discards the rest of the message.
    let mut message = [0; VALUE_OFFSET + 4];
    while !stop.load(Ordering::Relaxed) {
        // A read fails when it times out, or when the socket has overflowed and the kernel has dropped
        // packets.
        if socket.read(&mut message).is_ok() && message[4..6] == NFQNL_MSG_PACKET.to_ne_bytes() {
            let id = std::array::from_fn(|at| message[VALUE_OFFSET + at]);
            if arrived.send((id, Instant::now())).is_err() {
                return;
            }
        }
    }
}

fn release(
    socket: &Socket,
    held: mpsc::Receiver<Packet>,
    delay: Duration,
    loss_per_mille: u16,
) -> io::Result<()> {
    held.into_iter().try_for_each(|(id, arrived)| {
        thread::sleep(delay.saturating_sub(arrived.elapsed()));
        let verdict = if rand::random_range(0..1000) < loss_per_mille { NF_DROP } else { NF_ACCEPT };
        send(socket, NFQNL_MSG_VERDICT, 0, NFQA_VERDICT_HDR, [verdict.to_be_bytes(), id].as_flattened())
    })
}

fn configure(mut socket: &Socket, attribute: u16, value: &[u8]) -> io::Result<()> {
    send(socket, NFQNL_MSG_CONFIG, NLM_F_ACK, attribute, value)?;
    let mut ack = [0; ERROR_OFFSET + 4];
    socket.read_exact(&mut ack)?;
    match i32::from_ne_bytes(std::array::from_fn(|at| ack[ERROR_OFFSET + at])) {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(-code)),
    }
}

/// Sends a request with one attribute to the kernel.
fn send(socket: &Socket, kind: u16, flags: u16, attribute: u16, value: &[u8]) -> io::Result<()> {
    let message_bytes = u32::try_from(VALUE_OFFSET + value.len()).map_err(io::Error::other)?;
    let attribute_bytes = u16::try_from(4 + value.len()).map_err(io::Error::other)?;
    let fields: [&[u8]; 8] = [
        &message_bytes.to_ne_bytes(),
        &kind.to_ne_bytes(),
        &(NLM_F_REQUEST | flags).to_ne_bytes(),
        // The sequence number, port, address family and version.
        &[0; 10],
        &QUEUE.to_be_bytes(),
        &attribute_bytes.to_ne_bytes(),
        &attribute.to_ne_bytes(),
        value,
    ];
    socket.send(&fields.concat()).map(drop)
}
