//! Builds, sends and parses netlink messages (`linux/netlink.h`).

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, sendto, setsockopt, socket,
    sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike};

/// How long to wait for a netlink response, in milliseconds. The kernel normally responds immediately.
const TIMEOUT_MS: i64 = 2000;

const NLM_F_REQUEST: u16 = 1;
pub(crate) const NLM_F_ACK: u16 = 4;
pub(crate) const NLM_F_EXCL: u16 = 0x200;
pub(super) const NLM_F_DUMP: u16 = 0x300;
pub(crate) const NLM_F_CREATE: u16 = 0x400;
pub(crate) const NLM_F_APPEND: u16 = 0x800;
const NLMSG_ERROR: u16 = 2;
pub(super) const NLMSG_DONE: u16 = 3;
const NESTED: u16 = 0x8000;
/// The size of `struct nlmsghdr` in bytes.
const HEADER: usize = 16;

/// Sends `messages` in this thread's network namespace, and waits for the acknowledgment of sequence number `number`.
///
/// # Errors
/// If the kernel rejects any message or does not respond.
pub(crate) fn send_and_wait(to: SockProtocol, messages: &[u8], number: u32) -> io::Result<()> {
    exchange(to, messages, |datagram| acknowledged(datagram, number))
}

/// Sends `messages` in this thread's network namespace, and passes each response datagram to `read` until it returns
/// `true`.
pub(super) fn exchange(
    to: SockProtocol,
    messages: &[u8],
    mut read: impl FnMut(&[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    let fd = open(to, SockFlag::empty())?;
    setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::milliseconds(TIMEOUT_MS))?;
    sendto(fd.as_raw_fd(), messages, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
    let mut buffer = vec![0; 256 << 10];
    loop {
        let count = recv(fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        if read(&buffer[..count])? {
            return Ok(());
        }
    }
}

/// Opens a netlink socket in this thread's network namespace.
pub(crate) fn open(to: SockProtocol, flags: SockFlag) -> io::Result<OwnedFd> {
    let fd = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC | flags,
        to,
    )?;
    bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
    Ok(fd)
}

/// Builds a message: `struct nlmsghdr` followed by `body`.
pub(crate) fn message(kind: u16, flags: u16, number: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER + body.len()).unwrap_or(u32::MAX);
    [
        &length.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &(NLM_F_REQUEST | flags).to_ne_bytes(),
        &number.to_ne_bytes(),
        &[0; 4],
        body,
    ]
    .concat()
}

/// Returns whether `datagram` contains the kernel's acknowledgment of the message with sequence number `number`.
pub(crate) fn acknowledged(datagram: &[u8], number: u32) -> io::Result<bool> {
    let messages = parse(datagram)?;
    Ok(messages
        .iter()
        .any(|message| message.kind == NLMSG_ERROR && message.sequence == number))
}

/// A netlink message from the kernel.
pub(crate) struct Message<'a> {
    pub(crate) kind: u16,
    sequence: u32,
    pub(crate) body: &'a [u8],
}

/// Splits a datagram into its messages.
///
/// # Errors
/// If a message is truncated or reports an error.
pub(crate) fn parse(mut bytes: &[u8]) -> io::Result<Vec<Message<'_>>> {
    let mut messages = Vec::new();
    while let (Some(length), Some(kind), Some(sequence)) = (field(bytes, 0), field(bytes, 4), field(bytes, 8)) {
        let length = u32::from_ne_bytes(length) as usize;
        let kind = u16::from_ne_bytes(kind);
        let sequence = u32::from_ne_bytes(sequence);
        let body = bytes.get(HEADER..length).ok_or(io::ErrorKind::InvalidData)?;
        match field(body, 0).map(i32::from_ne_bytes) {
            Some(code) if kind == NLMSG_ERROR && code != 0 => return Err(io::Error::from_raw_os_error(-code)),
            _ => messages.push(Message { kind, sequence, body }),
        }
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(messages)
}

/// Parses a sequence of netlink attributes (`struct nlattr`) into (type, value) pairs.
pub(crate) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(field(bytes, 0)?));
        // The two highest bits of the type are flags.
        let attribute = (u16::from_ne_bytes(field(bytes, 2)?) & 0x3fff, bytes.get(4..length)?);
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(attribute)
    })
}

/// Returns the `N` bytes at `offset`; `None` if `bytes` is too short.
pub(crate) fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// A buffer of encoded netlink attributes (`struct nlattr`), each padded to four bytes.
#[derive(Default)]
pub(crate) struct Attributes(pub(crate) Vec<u8>);

impl Attributes {
    pub(crate) fn bytes(&mut self, kind: u16, value: &[u8]) {
        let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
    }

    pub(crate) fn number(&mut self, kind: u16, value: u32) {
        self.bytes(kind, &value.to_be_bytes());
    }

    pub(crate) fn text(&mut self, kind: u16, value: &str) {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat());
    }

    pub(crate) fn nest(&mut self, kind: u16, body: impl FnOnce(&mut Self)) {
        let mut inner = Self::default();
        body(&mut inner);
        self.bytes(NESTED | kind, &inner.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_responses_do_not_panic() {
        assert!(!acknowledged(&[1, 2, 3], 0).unwrap());
        assert!(acknowledged(&[0; 64], 0).is_err());
        assert!(acknowledged(&[255; 20], 0).is_err());
        assert_eq!(attributes(&[0; 8]).chain(attributes(&[255; 8])).count(), 0);
    }
}
