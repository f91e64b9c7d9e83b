//! Reads the socket table of this network namespace, and finds out which process tree holds which socket.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use trialnet_host::process_table;
use trialnet_host::process_table::socket_inodes;
use trialnet_model::NodeName;
use trialnet_model::record::traffic::Socket;

/// All TCP and UDP sockets, closed connections included; `None` if the operating system does not list them. Blocks.
pub fn socket_table() -> Option<Vec<Socket>> {
    #[cfg(target_os = "linux")]
    {
        super::sockets::all()
            .inspect_err(|error| tracing::debug!("cannot list sockets: {error}"))
            .ok()
    }
    #[cfg(not(target_os = "linux"))]
    {
        None
    }
}

/// Returns, for each PID in `roots`, the `sockets` that it, its process group or its descendants have open. Blocks.
pub fn held_by(roots: &BTreeSet<u32>, sockets: &[Socket]) -> BTreeMap<u32, Vec<Socket>> {
    let processes: BTreeMap<_, _> = process_table::list_processes().collect();
    let by_inode: BTreeMap<u32, &Socket> = sockets.iter().map(|socket| (socket.inode, socket)).collect();
    let mut held: BTreeMap<u32, Vec<Socket>> = BTreeMap::new();
    for &pid in processes.keys() {
        // Bounded, because the table is not read atomically and may contain a cycle.
        let ancestors = std::iter::successors(Some(pid), |pid| Some(processes.get(pid)?.parent)).take(64);
        let mut candidates = ancestors.flat_map(|pid| [pid, processes.get(&pid).map_or(pid, |process| process.group)]);
        if let Some(root) = candidates.find(|pid| roots.contains(pid)) {
            let own = socket_inodes(pid).filter_map(|inode| by_inode.get(&inode).copied());
            held.entry(root).or_default().extend(own);
        }
    }
    held
}

/// The owner of the client's end of a connection.
pub(crate) enum Dialer {
    /// A process of this node, or a command that runs in it.
    Node(NodeName),
    /// Any other process.
    Other,
}

/// Finds out which node of the run `run` holds the client's end of the TCP connection from `client` to `server`; `None`
/// if that end is already closed. Blocks.
pub(crate) fn identify_dialer(run: &str, client: SocketAddr, server: SocketAddr) -> Option<Dialer> {
    let inode = find_inode(client, server)?;
    for pid in process_table::list_pids() {
        // A process that has cleared its environment belongs to the node of its group's leader.
        let node = process_table::node_or_command_of(pid, run)
            .or_else(|| process_table::node_or_command_of(process_table::group_of(pid)?, run));
        if let Some(node) = node
            && socket_inodes(pid).any(|held| held == inode)
        {
            return Some(Dialer::Node(node));
        }
    }
    // A node may have closed the socket during the search.
    find_inode(client, server).map(|_| Dialer::Other)
}

/// Returns the inode of the open socket that is connected from `local` to `remote`.
fn find_inode(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    socket_table()?
        .into_iter()
        .find(|socket| socket.local == local && socket.remote == remote && socket.inode != 0)
        .map(|socket| socket.inode)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn a_socket_belongs_to_the_process_that_holds_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let sockets = socket_table().expect("this test needs a kernel with sock_diag");
        let (me, absent) = (std::process::id(), u32::MAX);
        let held = held_by(&BTreeSet::from([me, absent]), &sockets);
        let address = listener.local_addr().unwrap();
        assert!(held[&me].iter().any(|socket| socket.local == address));
        assert!(!held.contains_key(&absent));
    }
}
