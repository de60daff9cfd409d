//! The links between machines, and the thread that runs turmoil's TCP stack for all of them.
//!
//! A packet on a cut link waits, as if it were sent again and again. After the sockets' timeout, both ends of its
//! connection are reset.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use forebay_net::simulation::{DEAD_AFTER, Listener, NETWORK, Network, Socket};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use turmoil_net::shim::tokio::net::{TcpListener, TcpStream};
use turmoil_net::{EnterGuard, KernelConfig, Net, Packet, TcpFlags, TcpSegment, Transport};

use crate::scheduler::{self, ThreadId};
use crate::socket::{BUFFER_BYTES, Buffers, Descriptor};
use crate::{Machine, Process, lock, now, random};

/// The most that a packet takes on a healthy link. All packets of that time travel together.
const LATENCY: Duration = Duration::from_micros(400);
/// How often a cut link is tried.
const RETRANSMISSION: Duration = Duration::from_millis(200);

static STATE: LazyLock<Mutex<State>> = LazyLock::new(Mutex::default);
static TRACE: AtomicU64 = AtomicU64::new(0);

/// One direction between two machines.
#[derive(Clone, Copy, Default)]
pub struct Link {
    /// The faults that have cut it.
    pub cuts: usize,
    /// Each packet is delayed by up to this.
    pub jitter_ms: usize,
}

struct Port {
    owner: Process,
    accepted: VecDeque<(Arc<dyn Socket>, SocketAddr)>,
    acceptor: Option<Waker>,
}

#[derive(Default)]
struct State {
    links: BTreeMap<(IpAddr, IpAddr), Link>,
    /// turmoil has no `SO_REUSEADDR`. So a port stays bound, and closes its new connections while no process listens.
    ports: BTreeMap<SocketAddr, Option<Port>>,
    sockets: Vec<(Process, Weak<Mutex<Buffers>>)>,
    new_tasks: Vec<(Machine, BoxFuture<'static, ()>)>,
    thread: Option<Waker>,
}

impl State {
    fn spawn(&mut self, machine: Machine, task: impl Future<Output = ()> + Send + 'static) {
        self.new_tasks.push((machine, Box::pin(task)));
        self.thread.iter().for_each(Waker::wake_by_ref);
    }

    fn open(
        &mut self,
        (machine, owner): (Machine, Process),
        stream: impl Future<Output = std::io::Result<TcpStream>> + Send + 'static,
    ) -> Arc<dyn Socket> {
        let buffers = Arc::<Mutex<Buffers>>::default();
        self.sockets.push((owner, Arc::downgrade(&buffers)));
        let descriptor = Arc::new(Descriptor(buffers.clone()));
        self.spawn(machine, async move {
            let transfer = async {
                let mut stream = stream.await?;
                poll_fn(|task| lock(&buffers).poll_transfer(task, &mut stream)).await
            };
            if let Err(error) = transfer.await {
                lock(&buffers).fail(&error);
            }
        });
        descriptor
    }
}

impl Machine {
    /// Its address, which exists only in the simulation.
    pub fn ip(self) -> IpAddr {
        [192, 0, 2, self.0 as u8].into()
    }
}

/// Changes the link from one machine to another.
pub fn change_link(from: Machine, to: Machine, change: impl FnOnce(&mut Link)) {
    change(lock(&STATE).links.entry((from.ip(), to.ip())).or_default());
}

/// A digest of the time and the ports of every packet so far.
pub fn trace() -> u64 {
    TRACE.load(Relaxed)
}

pub(crate) fn close_all(process: Process) {
    let mut state = lock(&STATE);
    state.ports.values_mut().for_each(|port| drop(port.take_if(|port| port.owner == process)));
    let own = state.sockets.extract_if(.., |(owner, _)| *owner == process);
    own.filter_map(|(_, buffers)| buffers.upgrade()).for_each(|buffers| lock(&buffers).close());
}

struct Sockets;

impl Network for Sockets {
    fn connect(&self, address: SocketAddr) -> Arc<dyn Socket> {
        lock(&STATE).open((Machine::current(), Process::current()), TcpStream::connect(address))
    }

    fn listen(&self, address: SocketAddr) -> Box<dyn Listener> {
        let mut state = lock(&STATE);
        let port = Port { owner: Process::current(), accepted: VecDeque::new(), acceptor: None };
        match state.ports.insert(address, Some(port)) {
            None => state.spawn(Machine::current(), accept_all(Machine::current(), address)),
            Some(earlier) => assert!(earlier.is_none(), "{address} is in use"),
        }
        Box::new(Listening(address))
    }
}

async fn accept_all(machine: Machine, address: SocketAddr) {
    let listener = TcpListener::bind(address).await.expect("the address is the machine's");
    loop {
        let (stream, peer) = listener.accept().await.expect("it listens");
        let mut state = lock(&STATE);
        let Some(mut port) = state.ports.insert(address, None).flatten() else { continue };
        port.accepted.push_back((state.open((machine, port.owner), async { Ok(stream) }), peer));
        port.acceptor.iter().for_each(Waker::wake_by_ref);
        state.ports.insert(address, Some(port));
    }
}

struct Listening(SocketAddr);

impl Listener for Listening {
    fn poll_accept(&self, task: &mut Context<'_>) -> Poll<(Arc<dyn Socket>, SocketAddr)> {
        let mut state = lock(&STATE);
        let port = state.ports.get_mut(&self.0).and_then(Option::as_mut).expect("its process lives");
        port.acceptor = Some(task.waker().clone());
        port.accepted.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        lock(&STATE).ports.insert(self.0, None);
    }
}

/// Wakes the network's thread.
struct Alarm {
    thread: ThreadId,
    has_rung: AtomicBool,
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.has_rung.store(true, Relaxed);
        scheduler::shorten_sleep(self.thread, now() + LATENCY);
    }
}

/// The delayed packets of each connection and direction, each with the time at which it is due.
#[derive(Default)]
struct InFlight(BTreeMap<(SocketAddr, SocketAddr), VecDeque<(Duration, Packet)>>);

fn link(from: SocketAddr, to: SocketAddr) -> Link {
    lock(&STATE).links.get(&(from.ip(), to.ip())).copied().unwrap_or_default()
}

fn reset(from: SocketAddr, to: SocketAddr) -> Packet {
    let (flags, payload) = (TcpFlags { rst: true, ..TcpFlags::default() }, Default::default());
    let segment = TcpSegment { src_port: from.port(), dst_port: to.port(), seq: 0, ack: 0, flags, window: 0, payload };
    Packet { src: from.ip(), dst: to.ip(), ttl: 64, payload: Transport::Tcp(segment) }
}

impl InFlight {
    fn send(&mut self, net: &EnterGuard, packet: Packet) {
        let Transport::Tcp(TcpSegment { src_port, dst_port, .. }) = packet.payload else { return };
        let (from, to) = (SocketAddr::new(packet.src, src_port), SocketAddr::new(packet.dst, dst_port));
        let event = now().as_nanos() as u64 ^ u64::from(src_port) << 48 ^ u64::from(dst_port) << 32;
        TRACE.store(random::mix(trace() ^ event), Relaxed);
        match link(from, to) {
            Link { cuts: 0, jitter_ms: 0 } if !self.0.contains_key(&(from, to)) => net.deliver(packet),
            Link { jitter_ms, .. } => {
                let due = now() + Duration::from_millis(random::below(jitter_ms) as u64);
                self.0.entry((from, to)).or_default().push_back((due, packet));
            }
        }
    }

    fn deliver_due(&mut self, net: &EnterGuard) {
        self.0.retain(|&(from, to), packets| {
            if link(from, to).cuts == 0 {
                while let Some((_, packet)) = packets.pop_front_if(|(due, _)| *due <= now()) {
                    net.deliver(packet);
                }
            } else if packets[0].0 + DEAD_AFTER <= now() {
                packets.clear();
                net.deliver(reset(from, to));
                net.deliver(reset(to, from));
            }
            !packets.is_empty()
        });
    }

    fn next_due(&self) -> Duration {
        let open = self.0.iter().filter(|((from, to), _)| link(*from, *to).cuts == 0);
        open.map(|(_, packets)| packets[0].0).fold(now() + RETRANSMISSION, Duration::min)
    }
}

pub(crate) fn start(machines: usize) {
    NETWORK.get_or_init(|| &Sockets);
    Machine(0).spawn(move || run(machines));
}

fn run(machines: usize) {
    // Its own retransmission counts passes instead of time.
    let config = KernelConfig::default().mtu(1 << 17).retx_threshold(u32::MAX);
    let mut net = Net::with_config(config.send_buf_cap(BUFFER_BYTES).recv_buf_cap(BUFFER_BYTES));
    let hosts: Vec<_> = (0..machines).map(|n| net.add_host(Machine(n).ip())).collect();
    let (net, alarm) =
        (net.enter(), Arc::new(Alarm { thread: scheduler::current(), has_rung: AtomicBool::new(false) }));
    let waker = Waker::from(alarm.clone());
    lock(&STATE).thread = Some(waker.clone());
    let (mut tasks, mut in_flight, mut packets) = (FuturesUnordered::new(), InFlight::default(), Vec::new());
    loop {
        alarm.has_rung.store(false, Relaxed);
        for (machine, mut task) in lock(&STATE).new_tasks.drain(..) {
            let host = hosts[machine.0];
            tasks.push(poll_fn(move |context| {
                turmoil_net::set_current(host);
                task.as_mut().poll(context)
            }));
        }
        while tasks.poll_next_unpin(&mut Context::from_waker(&waker)) == Poll::Ready(Some(())) {}
        net.egress_all(&mut packets);
        if packets.is_empty() && !alarm.has_rung.load(Relaxed) {
            scheduler::wait(None, Some(in_flight.next_due()));
            in_flight.deliver_due(&net);
        }
        packets.drain(..).for_each(|packet| in_flight.send(&net, packet));
    }
}
