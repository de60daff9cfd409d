//! A fake client daemon. It replies to every call on its socket with fixed bytes and records the calls.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use forebay_control::node::{NodeCall, NodeReply, NodeRequest};

/// The calls that a fake daemon received, in order.
pub struct Calls(Receiver<NodeCall>);

impl Calls {
    /// Returns the next request, waiting up to 5 s.
    pub fn next(&self) -> NodeRequest {
        self.0.recv_timeout(Duration::from_secs(5)).expect("the daemon was asked").request
    }
}

/// Listens on `socket` and replies to each call with `answer`. With `None`, it accepts calls and never replies.
pub fn listen(socket: &Path, answer: Option<Vec<u8>>) -> Calls {
    let listener = UnixListener::bind(socket).unwrap();
    let (sender, calls) = channel();
    thread::spawn(move || {
        let mut silent = Vec::new();
        for stream in listener.incoming() {
            let mut stream: UnixStream = stream.unwrap();
            let mut line = String::new();
            BufReader::new(&stream).read_line(&mut line).unwrap();
            // The send fails if the test has dropped the receiver because it does not check the requests.
            drop(sender.send(serde_json::from_str(&line).unwrap()));
            match &answer {
                // The caller may hang up in the middle of an oversized reply.
                Some(bytes) => drop(stream.write_all(bytes)),
                None => silent.push(stream),
            }
        }
    });
    Calls(calls)
}

/// Encodes a reply as the daemon sends it.
pub fn line(reply: &NodeReply) -> Option<Vec<u8>> {
    let mut bytes = serde_json::to_vec(reply).unwrap();
    bytes.push(b'\n');
    Some(bytes)
}
