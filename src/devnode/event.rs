//! The inputs of the node's event loop.

use std::io;

use crate::net::Connected;
use crate::rpc;
use crate::types::Address;

/// An input to the node's event loop, sent by a network or RPC task.
#[derive(Debug)]
pub(crate) enum Event {
    /// A handshake succeeded.
    Connected(Connected),
    /// A message arrived from a peer, or the connection to the peer failed.
    Received {
        from: Address,
        link: u64,
        frame: io::Result<Vec<u8>>,
    },
    /// An RPC request arrived.
    Rpc(rpc::Request),
}
