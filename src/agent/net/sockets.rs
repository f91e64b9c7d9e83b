//! Lists the sockets of this network namespace and their received bytes, using Linux socket diagnostics.
//!
//! The messages follow sock_diag(7) and `linux/inet_diag.h`; the TCP counter is `tcpi_bytes_received` of `linux/tcp.h`.
//! One request covers all sockets of a family and protocol, and needs no privileges.

use std::io;
use std::net::{IpAddr, SocketAddr};

use nix::sys::socket::SockProtocol;
use trialnet_model::record::traffic::{Socket, Transport};

use crate::net::netlink::{self, NLM_F_DUMP, NLMSG_DONE, field};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const IPPROTO_UDP: u8 = 17;
/// The ID of the attribute with a socket's `struct tcp_info`. Bit n−1 of `idiag_ext` requests attribute n.
const INET_DIAG_INFO: u16 = 2;
const INET_DIAG_SKMEMINFO: u16 = 7;
const STATE_ESTABLISHED: u32 = 1 << 1;
/// The bit mask that selects sockets in any state, from `TCP_ESTABLISHED` to `TCP_CLOSING`.
const ALL_STATES: u32 = 0xffe;
/// The size in bytes of `struct inet_diag_msg`, after which the attributes follow.
const MESSAGE: usize = 72;
/// The offset of `tcpi_bytes_received` in `struct tcp_info`.
const BYTES_RECEIVED: usize = 128;
/// The offset of `idiag_inode` in `struct inet_diag_msg`.
const INODE: usize = 68;
/// The offsets of `SK_MEMINFO_RMEM_ALLOC` and `SK_MEMINFO_FWD_ALLOC` in a socket's memory statistics.
///
/// They show whether a UDP socket, which has no byte counter, has received data: the sum of the two values stays above
/// 0 once a datagram has arrived (`udp_rmem_release` in `net/ipv4/udp.c`).
const RECEIVE_MEMORY: [usize; 2] = [0, 16];

/// All established TCP connections of this network namespace.
pub(crate) fn established() -> io::Result<Vec<Socket>> {
    list(Transport::Tcp, STATE_ESTABLISHED)
}

/// All TCP and UDP sockets of this network namespace, in any state.
pub(crate) fn all() -> io::Result<Vec<Socket>> {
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
    let (protocol, attribute) = match transport {
        Transport::Tcp => (IPPROTO_TCP, INET_DIAG_INFO),
        Transport::Udp => (IPPROTO_UDP, INET_DIAG_SKMEMINFO),
    };
    // `struct inet_diag_req_v2`, whose empty socket ID matches any socket.
    let request = [
        &[family, protocol, 1 << (attribute - 1), 0][..],
        &states.to_ne_bytes(),
        &[0; 48],
    ]
    .concat();
    let request = netlink::message(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, 0, &request);
    let mut sockets = Vec::new();
    netlink::exchange(SockProtocol::NetlinkSockDiag, &request, |datagram| {
        let messages = netlink::parse(datagram)?;
        for message in &messages {
            sockets.extend(read_socket(message.body, transport));
        }
        Ok(messages.iter().any(|message| message.kind == NLMSG_DONE))
    })?;
    Ok(sockets)
}

/// Parses a `struct inet_diag_msg` and its attributes; `None` for any other message.
fn read_socket(body: &[u8], transport: Transport) -> Option<Socket> {
    let mut received = 0;
    for (kind, value) in netlink::attributes(body.get(MESSAGE..)?) {
        if kind == INET_DIAG_INFO {
            received = u64::from_ne_bytes(field(value, BYTES_RECEIVED)?);
        } else if kind == INET_DIAG_SKMEMINFO {
            let charged = RECEIVE_MEMORY.iter().filter_map(|at| field(value, *at));
            received = charged.map(u32::from_ne_bytes).map(u64::from).sum();
        }
    }
    // The socket ID follows the family, state, timer and retransmits: two ports and two addresses, in network order.
    Some(Socket {
        transport,
        local: read_address(body, 8, 4)?,
        remote: read_address(body, 24, 6)?,
        inode: u32::from_ne_bytes(field(body, INODE)?),
        received,
    })
}

/// Reads the IP address and the port at these offsets of a `struct inet_diag_msg`.
fn read_address(body: &[u8], ip_at: usize, port_at: usize) -> Option<SocketAddr> {
    let ip = match *body.first()? {
        AF_INET => IpAddr::from(field::<4>(body, ip_at)?),
        AF_INET6 => IpAddr::from(field::<16>(body, ip_at)?).to_canonical(),
        _ => return None,
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes(field(body, port_at)?)))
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
        assert_eq!(read_socket(&[0; 80], Transport::Tcp), None);
    }
}
