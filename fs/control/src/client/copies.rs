//! `forebay job in`, `out`, `checkpoint` and `generations`.

use std::time::{Duration, Instant};

use forebay_program::console::table;
use forebay_wire::tier::Generation;

use super::{ClientError, StagerClient};
use crate::remote::random_hex;
use crate::stager::{GOES_ON, OutRequest, Refusal, StagerReply, StagerRequest};
use crate::text::short_size;
use crate::user::InRequest;

/// How long the stager may be away. A takeover needs about 40 s.
const AWAY_MAX: Duration = Duration::from_secs(300);
/// How long the stager may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(45);
const PAUSE: Duration = Duration::from_secs(1);

impl StagerClient {
    /// Has one more input staged for a job, and waits for it, also through a restart or a takeover of the stager.
    pub fn add_input(&self, job: u32, directive: &str, timeout: Duration) -> Result<StagerReply, ClientError> {
        let (began, mut heard, mut is_repeat) = (Instant::now(), Instant::now(), false);
        loop {
            let request = InRequest { job, directive: directive.to_owned(), is_repeat };
            let reply = self.call_within(StagerRequest::In(request), REPLY_TIMEOUT);
            match &reply {
                _ if began.elapsed() >= timeout => return reply,
                Ok(StagerReply::Refused(refusal)) if refusal.code == GOES_ON => {
                    (heard, is_repeat) = (Instant::now(), true)
                }
                Err(ClientError::Away { .. }) if is_repeat && heard.elapsed() < AWAY_MAX => {}
                _ => return reply,
            }
            // Polling leaves the stager's connections to other users.
            std::thread::sleep(PAUSE);
        }
    }

    /// Has a copy taken, and waits through a restart or a takeover of the stager.
    pub fn copy(&self, mut request: OutRequest) -> Result<StagerReply, ClientError> {
        request.token = random_hex()
            .map_err(|error| ClientError::Away { socket: self.socket.clone(), reason: error.to_string() })?;
        let (mut heard, mut was_sent) = (Instant::now(), false);
        loop {
            let reply = self.call_within(StagerRequest::Ping, REPLY_TIMEOUT).and_then(|pong| {
                if !matches!(pong, StagerReply::Pong { .. }) {
                    return Ok(pong);
                }
                was_sent = true;
                self.call_within(StagerRequest::Out(request.clone()), REPLY_TIMEOUT)
            });
            let is_away = match &reply {
                Ok(StagerReply::Refused(refusal)) if refusal.code == GOES_ON => {
                    heard = Instant::now();
                    continue;
                }
                Ok(StagerReply::Refused(refusal)) => refusal.exit_code == 8,
                other => matches!(other, Err(ClientError::Away { .. })),
            };
            if !is_away || (heard.elapsed() >= AWAY_MAX && !was_sent) {
                return reply;
            }
            if heard.elapsed() >= AWAY_MAX {
                let text = "the stager is away; it delivers the files only if it has taken them already, as 'forebay job status' will show".into();
                return Ok(StagerReply::Refused(Refusal { exit_code: 7, code: GOES_ON.into(), text }));
            }
            // Nothing tells a command that a stager is back.
            std::thread::sleep(PAUSE);
        }
    }
}

pub(super) fn generations_text(all: &[Generation]) -> String {
    if all.is_empty() {
        return "no generations\n".into();
    }
    let mut rows = vec![["GENERATION", "PUBLISHED", "FILES", "SIZE", "TAKEN BY"].map(str::to_owned).to_vec()];
    for Generation { number, taken_by, time_s, files, bytes, damage, .. } in all {
        let time = chrono::DateTime::from_timestamp(*time_s, 0).unwrap_or_default().format("%F %R UTC");
        let damage = damage.as_ref().map(|cause| format!("  DAMAGED: {cause}")).unwrap_or_default();
        let taker = format!("{taken_by}{damage}");
        rows.push(vec![number.to_string(), time.to_string(), files.to_string(), short_size(*bytes), taker]);
    }
    table(&rows) + "\n"
}
