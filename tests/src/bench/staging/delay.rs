//! A TCP proxy that makes a local server look distant, without the kernel's `netem`.
//!
//! It holds everything that a client sends for a fixed time, which adds that time to each request but does not limit
//! throughput. It can also limit the rate at which each client address receives, like a host's network link.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep_until};

/// The first argument that makes `forebay-bench` this proxy.
pub const FLAG: &str = "__delay";

const BUFFER_BYTES: usize = 256 << 10;
/// Reads from a client that are held at once.
const HELD_READS: usize = 64;

/// The time until which a client's link is busy.
type Link = Arc<Mutex<Instant>>;

/// Runs the proxy. The arguments are its port, the server's port on the loopback address, the delay in milliseconds,
/// and each client's rate in MiB/s, or 0 for no limit.
pub fn run(arguments: &[String]) -> io::Result<()> {
    let numbers: Option<Vec<u16>> = arguments.iter().map(|argument| argument.parse().ok()).collect();
    let Some(&[port, server_port, delay_ms, mib_per_sec]) = numbers.as_deref() else {
        return Err(io::Error::other(format!("usage: {FLAG} PORT SERVER_PORT DELAY_MS MIB_PER_SEC")));
    };
    let (delay, bytes_per_sec) = (Duration::from_millis(delay_ms.into()), u32::from(mib_per_sec) << 20);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(serve(port, server_port, delay, bytes_per_sec))
}

async fn serve(port: u16, server_port: u16, delay: Duration, bytes_per_sec: u32) -> io::Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", port)).await?;
    println!("listening");
    let mut links: HashMap<IpAddr, Link> = HashMap::new();
    loop {
        let (client, address) = listener.accept().await?;
        let link = links.entry(address.ip()).or_insert_with(|| Arc::new(Mutex::new(Instant::now()))).clone();
        tokio::spawn(async move {
            let server = TcpStream::connect(("127.0.0.1", server_port)).await?;
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
            tokio::try_join!(delayed(from_client, to_server, delay), paced(from_server, to_client, link, bytes_per_sec))
        });
    }
}

async fn delayed(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) -> io::Result<()> {
    let (sender, mut held) = mpsc::channel::<(Instant, Vec<u8>)>(HELD_READS);
    let reading = async move {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let count = from.read(&mut buffer).await?;
            if count == 0 || sender.send((Instant::now() + delay, buffer[..count].to_vec())).await.is_err() {
                return io::Result::Ok(());
            }
        }
    };
    let writing = async move {
        while let Some((due, data)) = held.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            to.write_all(&data).await?;
        }
        io::Result::Ok(())
    };
    tokio::try_join!(reading, writing).map(drop)
}

async fn paced(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: Link, bytes_per_sec: u32) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        if bytes_per_sec > 0 {
            let due = {
                let mut busy_until = link.lock().await;
                *busy_until = (*busy_until).max(Instant::now()) + Duration::from_secs(count as u64) / bytes_per_sec;
                *busy_until
            };
            sleep_until(due).await;
        }
        to.write_all(&buffer[..count]).await?;
    }
}
