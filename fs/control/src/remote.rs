//! Requests over the network, authenticated by munge.
//!
//! ```text
//! stager: CHALLENGE
//! caller: credential(CHALLENGE, REQUEST)   REQUEST
//! stager: credential(the caller's credential, REPLY)   REPLY
//! ```
//!
//! Each item is one line. A credential's payload is a digest of the two items, so it is good for one request on one
//! connection. The caller accepts a reply only from root or from its own user. As in Slurm, nothing is encrypted,
//! except users' S3 keys: those are the payload of a further credential, which only root can decode.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use forebay_program::console::printable;

/// Maximum length of a challenge or credential, in bytes.
pub const CREDENTIAL_MAX_BYTES: u64 = 4096;
/// Stands in for the credential of a reply that refuses a caller who is not authenticated.
pub const UNSIGNED: &[u8] = b"unsigned\n";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// After this long without a greeting, the next host is tried as well.
const NEXT_HOST_AFTER: Duration = Duration::from_millis(500);
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The `munge` and `unmunge` programs. They give up by themselves if `munged` does not reply.
#[derive(Clone, Debug)]
pub struct Munge {
    program: PathBuf,
}

/// The contents of a valid credential.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Signed {
    /// The user who made it.
    pub uid: u32,
    /// That user's group.
    pub gid: u32,
    /// The text that it carries.
    pub payload: String,
}

/// Returns the payload that binds a credential to `message` and to what came before it.
#[must_use]
pub fn binding(before: &[u8], message: &[u8]) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(blake3::hash(before).as_bytes()).update(message);
    format!("forebay-stager:{}", hasher.finalize().to_hex())
}

/// Returns 128 random bits in hexadecimal.
pub(crate) fn random_hex() -> io::Result<String> {
    let mut bytes = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Returns a fresh challenge line.
pub fn challenge() -> io::Result<Vec<u8>> {
    Ok(format!("forebay-stagerd {}\n", random_hex()?).into_bytes())
}

impl Munge {
    /// Uses the `munge` at `program`, and the `unmunge` beside it.
    #[must_use]
    pub fn new(program: PathBuf) -> Self {
        Self { program }
    }

    fn run(&self, name: &str, args: &[&str], input: &[u8]) -> io::Result<Vec<u8>> {
        let program = if name == "munge" { self.program.clone() } else { self.program.with_file_name(name) };
        let failed = |reason: &str| io::Error::other(format!("{}: {}", program.display(), reason.trim()));
        let mut command = Command::new(&program);
        command.args(args).env("LC_ALL", "C").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| failed(&format!("{error}; set [remote] munge")))?;
        // The input fits the pipe's buffer. If the program has already ended, its status says why.
        let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input));
        let output = child.wait_with_output()?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        // For an expired or replayed credential, the cause is in the first line of the output.
        let said = if output.stderr.is_empty() { &output.stdout } else { &output.stderr };
        Err(failed(String::from_utf8_lossy(said).lines().next().unwrap_or("it failed")))
    }

    /// Returns a credential line of this process's user.
    pub fn sign(&self, payload: &str) -> io::Result<Vec<u8>> {
        self.run("munge", &[], payload.as_bytes())
    }

    /// Returns a credential whose payload only root can read.
    pub(crate) fn encrypt(&self, payload: &str) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.run("munge", &["--restrict-uid=0"], payload.as_bytes())?).into_owned())
    }

    /// Validates a credential. munged refuses one that has expired or that it has seen before.
    pub fn verify(&self, credential: &[u8]) -> io::Result<Signed> {
        let output = self.run("unmunge", &["--keys=STATUS,UID,GID"], credential)?;
        parse(&String::from_utf8_lossy(&output)).ok_or_else(|| io::Error::other("unmunge's output is not understood"))
    }
}

/// Parses `unmunge`'s output. The sender controls only what follows the first empty line.
fn parse(output: &str) -> Option<Signed> {
    let (header, payload) = output.split_once("\n\n")?;
    let id = |key: &str| -> Option<u32> {
        let value = header.lines().find_map(|line| line.strip_prefix(key))?;
        value.trim().rsplit_once('(')?.1.strip_suffix(')')?.parse().ok()
    };
    Some(Signed { uid: id("UID:")?, gid: id("GID:")?, payload: payload.to_owned() })
}

/// The way to a stager on another host.
#[derive(Clone, Debug)]
pub struct Route {
    /// Its hosts, separated by commas, or `auto` for Slurm's controllers.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// Signs the requests, and verifies the replies.
    pub munge: Munge,
    /// The file that names the controllers.
    pub slurm_conf: PathBuf,
    /// The program that names them if that file does not.
    pub scontrol: PathBuf,
}

/// Finds the controllers in `slurm.conf` or in the output of `scontrol show config`, the primary first. An address in
/// parentheses takes precedence over the name.
fn controllers(config: &str) -> Vec<String> {
    let hosts = |line: &str| {
        let (key, value) = line.split('#').next()?.split_once('=')?;
        let key = key.split('[').next()?.trim();
        let keys = ["SlurmctldHost", "ControlMachine", "BackupController"];
        let host =
            |value: &str| value.split_once('(').map_or(value, |(_, address)| address.trim_end_matches(')')).to_owned();
        let all = value.split_whitespace().next()?.trim_matches('"').split(',').map(host);
        keys.iter().any(|known| known.eq_ignore_ascii_case(key)).then(|| all.collect::<Vec<_>>())
    };
    config.lines().filter_map(hosts).flatten().collect()
}

/// Waits for the stager's first byte. One that hangs still accepts connections, and a standby may have taken over.
fn greeted(stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    stream.peek(&mut [0])?;
    Ok(stream)
}

impl Route {
    fn hosts(&self) -> io::Result<Vec<String>> {
        if self.host != "auto" {
            return Ok(self.host.split(',').map(|host| host.trim().to_owned()).collect());
        }
        // A configless node has no slurm.conf, and a file may include the line from another.
        let asked = || Command::new(&self.scontrol).args(["show", "config"]).output().ok().map(|output| output.stdout);
        let find = |text: Vec<u8>| Some(controllers(&String::from_utf8_lossy(&text))).filter(|all| !all.is_empty());
        let found = std::fs::read(&self.slurm_conf).ok().and_then(find).or_else(|| asked().and_then(find));
        found.ok_or_else(|| io::Error::other("Slurm's controller is unknown here, so set [remote] host in site.toml"))
    }

    /// Sends one request line and returns the reply line, which is at most `most` bytes long.
    pub(crate) fn exchange(&self, call: &[u8], timeout: Duration, most: u64) -> io::Result<Vec<u8>> {
        let mut failures = Vec::new();
        // Only the active stager listens.
        let (mut hosts, (sender, results), mut pending) = (self.hosts()?.into_iter(), std::sync::mpsc::channel(), 0);
        while pending + hosts.len() > 0 {
            if let Some(host) = hosts.next() {
                let (route, sender) = (self.clone(), sender.clone());
                std::thread::Builder::new()
                    .spawn(move || drop(sender.send((route.connect(&host).and_then(greeted), host))))?;
                pending += 1;
            }
            let Ok((connected, host)) = results.recv_timeout(NEXT_HOST_AFTER) else { continue };
            pending -= 1;
            let text = |error: io::Error| match error.kind() {
                io::ErrorKind::WouldBlock => format!("{host}:{}: no answer in time", self.port),
                _ => format!("{host}:{}: {error}", self.port),
            };
            match connected {
                Ok(stream) => {
                    return self.talk(stream, call, timeout, most).map_err(|error| io::Error::other(text(error)));
                }
                Err(error) => failures.push(text(error)),
            }
        }
        Err(io::Error::other(failures.join("; ")))
    }

    fn connect(&self, host: &str) -> io::Result<TcpStream> {
        let mut last = io::Error::other("the name has no address");
        for address in (host, self.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) {
                Ok(stream) => return Ok(stream),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn talk(&self, stream: TcpStream, call: &[u8], timeout: Duration, most: u64) -> io::Result<Vec<u8>> {
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let mut reader = BufReader::new(&stream);
        let mut line = |most: u64, timeout: Duration| -> io::Result<Vec<u8>> {
            stream.set_read_timeout(Some(timeout))?;
            let mut line = Vec::new();
            reader.by_ref().take(most).read_until(b'\n', &mut line)?;
            if line.ends_with(b"\n") { Ok(line) } else { Err(io::Error::other("it closed the connection")) }
        };
        let challenge = line(CREDENTIAL_MAX_BYTES, CONNECT_TIMEOUT)?;
        let credential = self.munge.sign(&binding(&challenge, call))?;
        (&stream).write_all(&[credential.as_slice(), call].concat())?;
        let signature = line(CREDENTIAL_MAX_BYTES, timeout)?;
        let reply = line(most, WRITE_TIMEOUT)?;
        if signature == UNSIGNED {
            return Err(io::Error::other(printable(String::from_utf8_lossy(&reply).trim())));
        }
        let signed = self.munge.verify(&signature)?;
        let is_trusted = signed.uid == 0 || signed.uid == nix::unistd::geteuid().as_raw();
        if !is_trusted || signed.payload != binding(&credential, &reply) {
            return Err(io::Error::other("the reply is not from a stager that runs as root"));
        }
        Ok(reply)
    }
}

#[cfg(test)]
#[path = "remote_tests.rs"]
mod tests;
