//! The TCP listener for callers on other hosts; [`forebay_control::remote`] describes the exchange.
//!
//! It has its own limits, so that no peer on the network can use up the Unix socket's connections.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use forebay_control::remote::{CREDENTIAL_MAX_BYTES, ExchangeKey, Munge, Part, UNSIGNED, binding, challenge};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::slots::{Slot, Slots};
use super::{CALLER_TIMEOUT, LINE_MAX_BYTES, Service, busy, read_line};

/// Maximum number of concurrent connections. Each task of a large array may be waiting on one. One user
/// gets at most half, and so does one address before its callers are authenticated.
const CONNECTIONS: usize = 4096;
/// Maximum number of concurrent munge processes.
const MUNGE_AT_ONCE: usize = 16;
/// Maximum number of long request lines that are being read at once, which bounds their memory.
const READS_AT_ONCE: usize = 64;
/// A line of more bytes is long.
const SHORT_LINE_BYTES: u64 = 64 << 10;

/// Accepts munge-authenticated requests over TCP.
pub struct NetworkServer {
    listener: TcpListener,
    shared: Arc<Shared>,
}

struct Shared {
    service: Service,
    munge: Munge,
    munge_slots: Semaphore,
    read_slots: Semaphore,
    user_slots: Arc<Slots<u32>>,
}

impl NetworkServer {
    /// Listens on `port` of every address.
    pub(super) async fn bind(port: u16, munge: Munge, service: Service) -> io::Result<Self> {
        let listener = match forebay_net::listen((Ipv6Addr::UNSPECIFIED, port).into()).await {
            Ok(listener) => listener,
            Err(_) => forebay_net::listen((Ipv4Addr::UNSPECIFIED, port).into()).await?,
        };
        let (munge_slots, read_slots) = (Semaphore::new(MUNGE_AT_ONCE), Semaphore::new(READS_AT_ONCE));
        Ok(Self {
            listener,
            shared: Arc::new(Shared { service, munge, munge_slots, read_slots, user_slots: Slots::new(CONNECTIONS) }),
        })
    }

    /// Serves until dropped.
    pub async fn run(self) {
        let (slots, address_slots) = (Arc::new(Semaphore::new(CONNECTIONS)), Slots::new(CONNECTIONS));
        while let Ok(slot) = slots.clone().acquire_owned().await {
            let (stream, peer) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accept");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let Some(address_slot) = address_slots.take(peer.ip()) else { continue };
            let shared = self.shared.clone();
            tokio::spawn(async move {
                if let Err(error) = shared.answer(stream, address_slot).await {
                    tracing::debug!(%peer, %error, "a remote request failed");
                }
                drop(slot);
            });
        }
    }
}

async fn send(stream: &mut BufReader<TcpStream>, lines: &[&[u8]]) -> io::Result<()> {
    timeout(CALLER_TIMEOUT, stream.write_all(&lines.concat())).await?
}

impl Shared {
    async fn with_munge<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Munge) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let munge = self.munge.clone();
        let _slot = self.munge_slots.acquire().await;
        timeout(CALLER_TIMEOUT, tokio::task::spawn_blocking(move || work(&munge))).await??
    }

    async fn answer(&self, stream: TcpStream, address_slot: Slot<IpAddr>) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let challenge = challenge()?;
        send(&mut stream, &[&challenge]).await?;
        let credential = read_line(&mut stream, CREDENTIAL_MAX_BYTES).await?;
        let (caller, call, key) = match self.authenticate(&mut stream, &challenge, credential.clone()).await {
            Ok(authenticated) => authenticated,
            Err(error) => {
                let text = format!("authentication failed: {error}; check munge's key and the clocks (E-CALL-AUTH)\n");
                send(&mut stream, &[UNSIGNED, text.as_bytes()]).await?;
                // Closing with unread data would reset the connection before the caller has read the text.
                return timeout(CALLER_TIMEOUT, super::hangup(&mut stream)).await.map_err(io::Error::from);
            }
        };
        drop(address_slot);
        let reply = match self.user_slots.take(caller.0) {
            Some(_slot) => self.service.reply(caller, Some(&self.munge), call, &mut stream).await?,
            None => Some(busy()?),
        };
        let Some(mut reply) = reply else { return Ok(()) };
        if let Some(key) = key {
            reply = key.encrypt(Part::Reply, reply);
        }
        let payload = binding(&credential, &reply);
        let signature = self.with_munge(move |munge| munge.sign(&payload)).await?;
        send(&mut stream, &[&signature, &reply]).await
    }

    /// Returns the caller's uid and gid, its request and its key. The request is read only after the credential proved
    /// valid.
    async fn authenticate(
        &self,
        stream: &mut BufReader<TcpStream>,
        challenge: &[u8],
        credential: Vec<u8>,
    ) -> io::Result<((u32, u32), Vec<u8>, Option<ExchangeKey>)> {
        if !credential.starts_with(b"MUNGE:") {
            return Err(io::Error::other("no munge credential"));
        }
        let signed = self.with_munge(move |munge| munge.verify(&credential)).await?;
        let mut call = read_line(stream, SHORT_LINE_BYTES - 1).await?;
        if call.len() as u64 == SHORT_LINE_BYTES && !call.ends_with(b"\n") {
            let _slot = self.read_slots.acquire().await;
            call.extend(read_line(stream, ExchangeKey::line_bytes(LINE_MAX_BYTES) - SHORT_LINE_BYTES).await?);
        }
        let (bound, key) = ExchangeKey::split(&signed.payload);
        if bound != binding(challenge, &call) {
            return Err(io::Error::other("the credential was made for another request"));
        }
        if let Some(key) = &key {
            call = key.decrypt(Part::Request, &call)?;
        }
        Ok(((signed.uid, signed.gid), call, key))
    }
}
