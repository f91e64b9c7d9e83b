//! Lists the sockets of this network namespace and their received bytes, using Linux socket diagnostics.
//!
//! The messages follow sock_diag(7) and `linux/inet_diag.h`; the TCP counter is `tcpi_bytes_received` of `linux/tcp.h`.
//! One request covers all sockets of a family and protocol, and needs no privileges.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, sendto, setsockopt, socket,
    sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike};
use trialnet_model::traffic::{Socket, Transport};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST_DUMP: u16 = 0x301;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;
/// Bit n−1 of `idiag_ext` requests attribute n.
const INET_DIAG_INFO: u16 = 2;
const INET_DIAG_SKMEMINFO: u16 = 7;
const STATE_ESTABLISHED: u32 = 1 << 1;
/// From `TCP_ESTABLISHED` to `TCP_CLOSING`.
const ALL_STATES: u32 = 0xffe;
/// `struct nlmsghdr`.
const HEADER: usize = 16;
/// `struct inet_diag_msg`, after which the attributes follow.
const MESSAGE: usize = 72;
/// The offset of `tcpi_bytes_received` in `struct tcp_info`.
const BYTES_RECEIVED: usize = 128;
/// The offset of `idiag_inode` in `struct inet_diag_msg`.
const INODE: usize = 68;
/// The offsets of `SK_MEMINFO_RMEM_ALLOC` and `SK_MEMINFO_FWD_ALLOC`. A UDP socket has no counter, but it keeps a page
/// of the memory that its first datagram was charged (`udp_rmem_release` in `net/ipv4/udp.c`).
const RECEIVE_MEMORY: [usize; 2] = [0, 16];
/// The receive timeout. The kernel normally responds immediately.
const TIMEOUT_MS: i64 = 2000;

/// All established TCP connections of this network namespace.
pub(super) fn established() -> io::Result<Vec<Socket>> {
    list(Transport::Tcp, STATE_ESTABLISHED)
}

/// All TCP and UDP sockets of this network namespace, in any state.
pub(super) fn all() -> io::Result<Vec<Socket>> {
    Ok([list(Transport::Tcp, ALL_STATES)?, list(Transport::Udp, ALL_STATES)?].concat())
}

fn list(transport: Transport, states: u32) -> io::Result<Vec<Socket>> {
    let mut sockets = Vec::new();
    for family in [AF_INET, AF_INET6] {
        match dump(family, transport, states) {
            Ok(more) => sockets.extend(more),
            // IPv6 and the diagnostics of UDP are optional parts of a kernel.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && (family, transport) != (AF_INET, Transport::Tcp) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(sockets)
}

fn dump(family: u8, transport: Transport, states: u32) -> io::Result<Vec<Socket>> {
    let fd = socket(
        AddressFamily::Netlink,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    )?;
    setsockopt(&fd, sockopt::ReceiveTimeout, &TimeVal::milliseconds(TIMEOUT_MS))?;
    bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
    let request = request(family, transport, states);
    sendto(fd.as_raw_fd(), &request, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
    read_all(&fd, transport)
}

/// Builds the `struct nlmsghdr` and `struct inet_diag_req_v2` that request every socket in the given states.
fn request(family: u8, transport: Transport, states: u32) -> Vec<u8> {
    let (protocol, attribute) = match transport {
        Transport::Tcp => (IPPROTO_TCP, INET_DIAG_INFO),
        Transport::Udp => (IPPROTO_UDP, INET_DIAG_SKMEMINFO),
    };
    let length: u32 = 16 + 56;
    let mut bytes = Vec::new();
    bytes.extend(length.to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST_DUMP.to_ne_bytes());
    // Sequence number and port ID: unneeded for a single request on a dedicated socket.
    bytes.extend([0; 8]);
    bytes.extend([family, protocol, 1 << (attribute - 1), 0]);
    bytes.extend(states.to_ne_bytes());
    // `struct inet_diag_sockid`: any.
    bytes.extend([0; 48]);
    bytes
}

fn read_all(fd: &OwnedFd, transport: Transport) -> io::Result<Vec<Socket>> {
    let mut buffer = vec![0; 256 << 10];
    let mut connections = Vec::new();
    loop {
        let count = recv(fd.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        if read_messages(&buffer[..count], transport, &mut connections)? {
            return Ok(connections);
        }
    }
}

/// Parses the messages in one datagram. Returns whether the dump is complete.
fn read_messages(mut bytes: &[u8], transport: Transport, into: &mut Vec<Socket>) -> io::Result<bool> {
    while let (Some(length), Some(kind)) = (u32_at(bytes, 0), u16_at(bytes, 4)) {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        let body = bytes
            .get(HEADER..length)
            .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
        match kind {
            NLMSG_DONE => return Ok(true),
            NLMSG_ERROR => {
                let code = u32_at(body, 0).map_or(0, u32::cast_signed);
                return Err(io::Error::from_raw_os_error(-code));
            }
            _ => into.extend(read_socket(body, transport)),
        }
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(false)
}

fn read_socket(body: &[u8], transport: Transport) -> Option<Socket> {
    // family, state, timer, retransmits; then the ports and addresses of the socket id, in network order.
    let port = |at: usize| Some(u16::from_be_bytes(body.get(at..at + 2)?.try_into().ok()?));
    let ip = |at: usize| match *body.first()? {
        AF_INET => Some(IpAddr::from(<[u8; 4]>::try_from(body.get(at..at + 4)?).ok()?)),
        AF_INET6 => Some(IpAddr::from(<[u8; 16]>::try_from(body.get(at..at + 16)?).ok()?).to_canonical()),
        _ => None,
    };
    let mut socket = Socket {
        transport,
        local: SocketAddr::new(ip(8)?, port(4)?),
        remote: SocketAddr::new(ip(24)?, port(6)?),
        inode: u32_at(body, INODE)?,
        received: 0,
    };
    let mut attributes = body.get(MESSAGE..)?;
    while let (Some(length), Some(kind)) = (u16_at(attributes, 0), u16_at(attributes, 2)) {
        let length = usize::from(length);
        let value = attributes.get(4..length)?;
        if kind == INET_DIAG_INFO {
            let counter = value.get(BYTES_RECEIVED..BYTES_RECEIVED + 8)?;
            socket.received = u64::from_ne_bytes(counter.try_into().ok()?);
        } else if kind == INET_DIAG_SKMEMINFO {
            socket.received = (RECEIVE_MEMORY.iter().filter_map(|at| u32_at(value, *at)).map(u64::from)).sum();
        }
        attributes = attributes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Some(socket)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn bytes_of_an_open_connection_are_counted() {
        let before = established().expect("this test needs a kernel with sock_diag");
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        client.write_all(&[7; 1234]).unwrap();
        server.read_exact(&mut [0; 1234]).unwrap();
        let (local, remote) = (server.local_addr().unwrap(), client.local_addr().unwrap());
        let same = |connection: &&Socket| connection.local == local && connection.remote == remote;
        assert!(!before.iter().any(|connection| same(&connection)));
        let now = established().unwrap();
        assert_eq!(now.iter().find(same).map(|connection| connection.received), Some(1234));
    }

    #[test]
    fn a_udp_socket_shows_that_it_has_received_a_datagram() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let received = || {
            let sockets = list(Transport::Udp, ALL_STATES).unwrap();
            let own = sockets.iter().find(|socket| socket.local == address);
            own.expect("this test needs a kernel with udp_diag").received
        };
        assert_eq!(received(), 0);
        socket.send_to(b"x", address).unwrap();
        socket.recv(&mut [0]).unwrap();
        assert!(received() > 0);
    }

    #[test]
    fn malformed_responses_do_not_panic() {
        let mut into = Vec::new();
        assert!(read_messages(&[255; 16], Transport::Tcp, &mut into).is_err());
        assert!(!read_messages(&[1, 2, 3], Transport::Tcp, &mut into).unwrap());
        assert_eq!(read_socket(&[0; 80], Transport::Tcp), None);
    }
}
