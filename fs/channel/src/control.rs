//! The two ioctls that set channels up. FUSE tells the daemon the caller's uid and thread, and the open file.
//!
//! Both exchange a message of [`WORDS`] words whose first word is a magic number. Requests and replies have different
//! ones, so a filesystem that echoes its input is not taken for Forebay. An incompatible change of the protocol changes
//! both numbers; libraries and daemons that disagree then use the kernel path.

use crate::sys::{self, Errno};

/// 64-bit words in a message.
pub const WORDS: usize = 6;
/// A request or a reply.
pub type Message = [u64; WORDS];

const REQUEST_MAGIC: u64 = u64::from_le_bytes(*b"Fbay?001");
const REPLY_MAGIC: u64 = u64::from_le_bytes(*b"Fbay!001");
/// `_IOWR(0xfb, 0xa1, Message)`.
const COMMAND: u32 = 3 << 30 | (size_of::<Message>() as u32) << 16 | 0xfb << 8 | 0xa1;

/// Identifies an attached channel. Ids are random and never 0, so one daemon does not know the ids of another.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ChannelId(pub u64);

impl ChannelId {
    /// Stands for no channel.
    pub const NONE: Self = Self(0);
}

/// What an application asks of the daemon.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Control {
    /// Serve a new channel. The reply is made by [`ChannelId::reply`].
    Attach {
        /// The caller's descriptor of the memfd.
        memfd: i32,
        /// Whether the channel stays open while idle, because the application keeps buffers in it.
        persistent: bool,
    },
    /// Describe the open file, and bind it to the channel if the daemon serves that. The reply is a [`Binding`].
    Bind(ChannelId),
}

impl Control {
    /// Decodes an ioctl; `None` if it is not one of this protocol version.
    pub fn decode(command: u32, input: &[u8]) -> Option<Self> {
        let (words, []) = input.as_chunks::<8>() else { return None };
        let message = <[[u8; 8]; WORDS]>::try_from(words).ok().filter(|_| command == COMMAND)?;
        match message.map(u64::from_ne_bytes) {
            [REQUEST_MAGIC, 1, memfd, persistent @ (0 | 1), 0, 0] => {
                Some(Self::Attach { memfd: memfd.try_into().ok()?, persistent: persistent == 1 })
            }
            [REQUEST_MAGIC, 2, channel, 0, 0, 0] => Some(Self::Bind(ChannelId(channel))),
            _ => None,
        }
    }

    fn send(self, fd: i32) -> Result<Message, Errno> {
        let mut message = match self {
            Self::Attach { memfd, persistent } => [REQUEST_MAGIC, 1, memfd as u64, persistent.into(), 0, 0],
            Self::Bind(channel) => [REQUEST_MAGIC, 2, channel.0, 0, 0, 0],
        };
        // SAFETY: the command's number limits the kernel to the size of `message`.
        unsafe { sys::call(sys::SYS_ioctl, [fd as usize, COMMAND as usize, &raw mut message as usize]) }?;
        if message[0] == REPLY_MAGIC { Ok(message) } else { Err(sys::EPROTO) }
    }
}

impl ChannelId {
    /// Hands a channel's memory to the daemon that serves the open file `fd`.
    pub fn attach(fd: i32, memfd: i32, persistent: bool) -> Result<Self, Errno> {
        Control::Attach { memfd, persistent }.send(fd).map(|reply| Self(reply[1]))
    }

    /// The reply to [`Control::Attach`].
    pub fn reply(self) -> Message {
        [REPLY_MAGIC, self.0, 0, 0, 0, 0]
    }

    /// Sends [`Control::Bind`] for the open file `fd`.
    pub fn bind(self, fd: i32) -> Result<Binding, Errno> {
        let [_, flags, handle, write_from, kernel_first_bytes, _] = Control::Bind(self).send(fd)?;
        let [attached, dataset, fetch_whole, large_reads, fill_cache] = [1, 2, 4, 8, 16].map(|bit| flags & bit != 0);
        Ok(Binding { attached, dataset, fetch_whole, large_reads, fill_cache, handle, write_from, kernel_first_bytes })
    }
}

/// How an open file can be accessed through a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Binding {
    /// Whether the daemon serves the channel that the request named.
    pub attached: bool,
    /// Whether the file is on the dataset mount, where requests need no handle.
    pub dataset: bool,
    /// Whether the daemon would accept [`FetchFrozen`](crate::entry::Operation::FetchFrozen) for the file.
    pub fetch_whole: bool,
    /// Whether large reads of data that the kernel has not cached may use the channel.
    pub large_reads: bool,
    /// Whether the page cache should keep the file, so that of those reads only the ones with `O_DIRECT` do.
    pub fill_cache: bool,
    /// The handle to name in requests.
    pub handle: u64,
    /// Writes below this offset must use the kernel, which may cache those pages; `u64::MAX` if all writes must.
    pub write_from: u64,
    /// If not 0, the page size: the next write must send its first page through the kernel, which orders it after
    /// another thread's truncation.
    pub kernel_first_bytes: u64,
}

impl Binding {
    /// A file that allows no bypass.
    pub const NOTHING: Self = Self {
        attached: false,
        dataset: false,
        fetch_whole: false,
        large_reads: false,
        fill_cache: false,
        handle: 0,
        write_from: u64::MAX,
        kernel_first_bytes: 0,
    };

    /// The reply to [`Control::Bind`].
    pub fn reply(&self) -> Message {
        let bits = [self.attached, self.dataset, self.fetch_whole, self.large_reads, self.fill_cache];
        let flags = bits.into_iter().rev().fold(0, |flags, bit| flags << 1 | u64::from(bit));
        [REPLY_MAGIC, flags, self.handle, self.write_from, self.kernel_first_bytes, 0]
    }

    /// The offset from which a write that starts at `offset` can use the channel.
    pub fn bypass_from(&self, offset: u64) -> u64 {
        let after_first_page = offset.saturating_add(1).checked_next_multiple_of(self.kernel_first_bytes);
        after_first_page.unwrap_or(offset).max(self.write_from)
    }
}

#[cfg(test)]
#[path = "control_tests.rs"]
mod tests;
