//! Requests over the network, authenticated by munge, and encrypted.
//!
//! ```text
//! stager: CHALLENGE, which names the stager's user
//! caller: credential(CHALLENGE, REQUEST; KEY)   REQUEST
//! stager: credential(the caller's credential, REPLY)   REPLY
//! ```
//!
//! Each item is one line. A credential's payload is a digest of the two items, so it is good for one request on one
//! connection. The caller accepts a reply only from root or from its own user. Its credential also carries the
//! [`ExchangeKey`] of REQUEST and REPLY, and only the stager's user can decode it.
//!
//! A stager of the previous release names no user, and a caller of that release sends no key. Their lines are clear,
//! so secrets are always the payload of a further credential, which only root can decode. Nothing authenticates a challenge,
//! so a caller sends a clear request only after the signed reply to a ping has shown that the stager is that old.
//!
//! A stager accepts only credentials that begin with `MUNGE:`, and a caller only challenges that begin with `forebay-stagerd`.
//! So the credential of a reply is never valid for a request, nor that of a request for a reply.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use forebay_program::console::printable;

use crate::stager::{StagerCall, StagerRequest, VERSION};

/// Maximum length of a challenge or credential, in bytes.
pub const CREDENTIAL_MAX_BYTES: u64 = 4096;
/// Stands in for the credential of a reply that refuses a caller who is not authenticated.
pub const UNSIGNED: &[u8] = b"unsigned\n";
/// The start of a challenge.
const GREETING: &str = "forebay-stagerd ";
/// What precedes the stager's uid in a challenge.
const READER_MARK: &str = " uid=";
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
pub fn binding(before: &[u8], message: &[u8]) -> String {
    let mut hasher = blake3::Hasher::new();
    hasher.update(blake3::hash(before).as_bytes()).update(message);
    format!("forebay-stager:{}", hasher.finalize().to_hex())
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Returns 128 random bits in hexadecimal.
pub(crate) fn random_hex() -> io::Result<String> {
    Ok(format!("{:032x}", u128::from_le_bytes(random()?)))
}

/// Returns a fresh challenge line.
pub fn challenge() -> io::Result<Vec<u8>> {
    Ok(format!("{GREETING}{}{READER_MARK}{}\n", random_hex()?, nix::unistd::geteuid()).into_bytes())
}

/// The user for whom a caller encrypts; `None` for a stager of the previous release.
fn reader_of(challenge: &[u8]) -> io::Result<Option<u32>> {
    let challenge = String::from_utf8_lossy(challenge);
    let challenge = challenge.strip_prefix(GREETING).ok_or_else(untrusted)?;
    let Some((_, uid)) = challenge.trim_end().split_once(READER_MARK) else { return Ok(None) };
    uid.parse().ok().filter(|uid| is_trusted(*uid)).map(Some).ok_or_else(untrusted)
}

fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == nix::unistd::geteuid().as_raw()
}

fn untrusted() -> io::Error {
    io::Error::other("the reply is not from a stager that runs as root")
}

/// One of the two lines that an [`ExchangeKey`] encrypts.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    /// The caller's.
    Request,
    /// The stager's.
    Reply,
}

/// The random key of one exchange. The cipher is BLAKE3's keyed output stream, which keeps a library of ciphers out of
/// Slurm's processes. It only hides: the credentials authenticate the encrypted lines.
pub struct ExchangeKey([u8; blake3::KEY_LEN]);

impl ExchangeKey {
    /// Splits the payload of a caller's credential into its [`binding`] and its key.
    pub fn split(payload: &str) -> (&str, Option<Self>) {
        let parts =
            payload.split_once(' ').and_then(|(binding, key)| Some((binding, blake3::Hash::from_hex(key).ok()?)));
        parts.map_or((payload, None), |(binding, key)| (binding, Some(Self(key.into()))))
    }

    fn join(&self, binding: &str) -> String {
        format!("{binding} {}", blake3::Hash::from(self.0).to_hex())
    }

    /// The length of the encrypted line of a text of `bytes`, at most.
    pub const fn line_bytes(bytes: u64) -> u64 {
        bytes.div_ceil(3) * 4 + 1
    }

    fn apply(&self, part: Part, text: &mut [u8]) {
        let mut stream = blake3::Hasher::new_keyed(&self.0).update(&[part as u8]).finalize_xof();
        let mut mask = [0; 4096];
        for piece in text.chunks_mut(mask.len()) {
            stream.fill(&mut mask);
            piece.iter_mut().zip(&mask).for_each(|(byte, mask)| *byte ^= mask);
        }
    }

    /// Returns the encrypted line. A key must encrypt only one text for each part.
    pub fn encrypt(&self, part: Part, mut text: Vec<u8>) -> Vec<u8> {
        self.apply(part, &mut text);
        (BASE64_STANDARD.encode(text) + "\n").into_bytes()
    }

    /// Returns the text of a line that a credential has authenticated.
    pub fn decrypt(&self, part: Part, line: &[u8]) -> io::Result<Vec<u8>> {
        let mut text =
            BASE64_STANDARD.decode(line.trim_ascii_end()).map_err(|error| io::Error::other(error.to_string()))?;
        self.apply(part, &mut text);
        Ok(text)
    }
}

impl Munge {
    /// Uses the `munge` at `program`, and the `unmunge` beside it.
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

    /// Returns a credential line whose payload only the user `reader` can read.
    pub(crate) fn encrypt(&self, reader: u32, payload: &str) -> io::Result<String> {
        let credential = self.run("munge", &[&format!("--restrict-uid={reader}")], payload.as_bytes())?;
        String::from_utf8(credential).map_err(io::Error::other)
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
                    return self
                        .talk(stream, call, (timeout, most), false)
                        .map_err(|error| io::Error::other(text(error)));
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

    /// `is_old`: whether the stager has proved to be of the previous release.
    fn talk(
        &self,
        stream: TcpStream,
        asked: &[u8],
        (timeout, most): (Duration, u64),
        is_old: bool,
    ) -> io::Result<Vec<u8>> {
        let peer = stream.peer_addr()?;
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let mut reader = BufReader::new(&stream);
        let mut line = |most: u64, timeout: Duration| -> io::Result<Vec<u8>> {
            stream.set_read_timeout(Some(timeout))?;
            let mut line = Vec::new();
            reader.by_ref().take(most).read_until(b'\n', &mut line)?;
            if line.ends_with(b"\n") { Ok(line) } else { Err(io::Error::other("it closed the connection")) }
        };
        let challenge = line(CREDENTIAL_MAX_BYTES, CONNECT_TIMEOUT)?;
        let (key, credential, call) = match reader_of(&challenge)? {
            Some(reader) => {
                let key = ExchangeKey(random()?);
                let call = key.encrypt(Part::Request, asked.to_vec());
                let credential = self.munge.encrypt(reader, &key.join(&binding(&challenge, &call)))?;
                (Some(key), credential.into_bytes(), call)
            }
            None => {
                let ping =
                    serde_json::to_string(&StagerCall { version: VERSION, request: StagerRequest::Ping })? + "\n";
                let call = if is_old { asked.to_vec() } else { ping.into_bytes() };
                (None, self.munge.sign(&binding(&challenge, &call))?, call)
            }
        };
        (&stream).write_all(&[credential.as_slice(), &call].concat())?;
        let signature = line(CREDENTIAL_MAX_BYTES, timeout)?;
        let reply = line(ExchangeKey::line_bytes(most), WRITE_TIMEOUT)?;
        if signature == UNSIGNED {
            return Err(io::Error::other(printable(String::from_utf8_lossy(&reply).trim())));
        }
        let signed = self.munge.verify(&signature)?;
        if !is_trusted(signed.uid) || signed.payload != binding(&credential, &reply) {
            return Err(untrusted());
        }
        match key {
            Some(key) => key.decrypt(Part::Reply, &reply),
            None if is_old => Ok(reply),
            None => self.talk(TcpStream::connect_timeout(&peer, CONNECT_TIMEOUT)?, asked, (timeout, most), true),
        }
    }
}

#[cfg(test)]
#[path = "remote_tests.rs"]
mod tests;
