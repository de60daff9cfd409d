//! Network partitions between hosts, made by a forwarder in front of each host. The map holds the forwarders'
//! addresses.
//!
//! A host that is cut off cannot exchange messages with other hosts. Clients still reach it, which is what makes a
//! deposed leader dangerous. The forwarder cannot read TLS, so each caller in this process announces its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Mutex;

use forebay_net::{Endpoint, Role};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The caller of each connection, by its two addresses.
static CALLERS: Mutex<BTreeMap<(SocketAddr, String), Endpoint>> = Mutex::new(BTreeMap::new());

fn note_caller(from: SocketAddr, to: &str, caller: &Endpoint) {
    CALLERS.lock().expect("no holder panics").insert((from, to.to_owned()), caller.clone());
}

/// Name of host `n`.
pub(crate) fn name(n: usize) -> String {
    format!("h{n}")
}

fn number(name: &str) -> Option<usize> {
    name.strip_prefix('h')?.parse().ok()
}

/// The current partition.
#[derive(Default, Debug)]
struct Cut {
    /// The isolated hosts.
    hosts: BTreeSet<usize>,
    /// The hosts that they can still reach.
    friends: BTreeSet<usize>,
    /// A client, and the hosts to which its connections are stalled.
    stalled: (String, Range<usize>),
}

impl Cut {
    fn parts(&self, one: usize, other: usize) -> bool {
        let apart = |one, other| self.hosts.contains(&one) && !self.friends.contains(&other);
        one != other && (apart(one, other) || apart(other, one))
    }
}

/// The forwarders of a cluster. Dropping it closes all connections.
#[derive(Debug)]
pub(crate) struct Wires {
    cut: watch::Sender<Cut>,
    forwarders: JoinSet<()>,
}

impl Wires {
    pub fn new() -> Self {
        forebay_net::simulation::ON_CONNECT.get_or_init(|| note_caller);
        Self { cut: watch::Sender::default(), forwarders: JoinSet::new() }
    }

    /// Starts a forwarder to host `to` at `target`, and returns its address.
    pub async fn lead_to(&mut self, to: usize, target: SocketAddr) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port for the forwarder");
        let address = listener.local_addr().expect("a listening port has an address");
        let cut = self.cut.subscribe();
        self.forwarders.spawn(async move {
            let mut bridges = JoinSet::new();
            // The connecting side retries failed connections.
            while let Ok((near, _)) = listener.accept().await {
                while bridges.try_join_next().is_some() {}
                bridges.spawn(bridge(near, to, target, cut.clone()));
            }
        });
        address.to_string()
    }

    /// Cuts these hosts off from all others but for friends, and connects all others again.
    pub fn cut(&self, hosts: &[usize], friends: &[usize]) {
        let set = |hosts: &[usize]| hosts.iter().copied().collect();
        self.cut.send_modify(|cut| (cut.hosts, cut.friends) = (set(hosts), set(friends)));
    }

    /// Silently blocks all traffic between a client and these hosts, and ends an earlier stall.
    pub fn stall(&self, client: &str, hosts: Range<usize>) {
        self.cut.send_modify(|cut| cut.stalled = (client.into(), hosts));
    }
}

/// Forwards until one end closes or the wire is cut.
async fn bridge(mut near: TcpStream, to: usize, target: SocketAddr, mut cut: watch::Receiver<Cut>) -> io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    // A caller announces a connection before it sends the first byte.
    near.peek(&mut [0]).await?;
    let addresses = (near.peer_addr()?, near.local_addr()?.to_string());
    let caller = CALLERS.lock().expect("no holder panics").remove(&addresses);
    let caller = caller.ok_or_else(|| io::Error::other("the caller is not in this process"))?;
    let from = number(&caller.name).filter(|_| caller.role == Role::Host);
    let apart = |cut: &Cut| from.is_some_and(|from| cut.parts(from, to));
    if apart(&cut.borrow()) {
        return Ok(());
    }
    let is_stalled = |cut: &Cut| cut.stalled.0 == caller.name && cut.stalled.1.contains(&to);
    tokio::select! {
        biased;
        _ = cut.wait_for(|cut| apart(cut) || is_stalled(cut)) => {}
        forwarded = copy_bidirectional(&mut near, &mut far) => return forwarded.map(drop),
    }
    // Keep both ends open during the stall.
    let _ = cut.wait_for(|cut| !is_stalled(cut)).await;
    Ok(())
}
