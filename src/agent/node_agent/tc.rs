//! Limits the egress rate of a network namespace with an HTB qdisc that has one class per receiver, over rtnetlink
//! (`linux/rtnetlink.h`, `linux/pkt_sched.h`).
//!
//! A packet's priority selects its class (`man tc-htb`). The nf_tables rules that set the priority (module `nft`)
//! expire with the fault lease. Packets without that priority are not limited, so leftover classes have no effect. An
//! interface that already has another qdisc is not modified.
//!
//! The alternatives do not fit: the nf_tables `limit` expression allows a burst of a full second's bytes
//! (`net/netfilter/nft_limit.c`), and tbf has one rate per interface.

use std::io;

use nix::net::if_::if_nameindex;
use nix::sys::socket::SockProtocol;
use trialnet_model::fault::link::{rate_burst, rate_queue};

use crate::net::netlink::{self, Attributes, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL};

/// The handle of trialnet's qdisc, chosen to avoid conflicts. The low 16 bits identify classes.
const HANDLE: u32 = 0x7417_0000;
/// The parent handle that denotes the root of an interface's qdisc tree (`TC_H_ROOT`).
const ROOT: u32 = u32::MAX;

const RTM_NEWQDISC: u16 = 36;
const RTM_DELQDISC: u16 = 37;
const RTM_NEWTCLASS: u16 = 40;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_HTB_PARMS: u16 = 1;
const TCA_HTB_INIT: u16 = 2;
/// The version of the HTB qdisc's interface (`HTB_VER >> 16`). The kernel accepts no other.
const HTB_VERSION: u32 = 3;
/// `TC_LINKLAYER_ETHERNET`: makes the kernel compute rates itself, without rate tables.
const ETHERNET: u8 = 1;
/// The bytes that an HTB class may send per round: more than any packet, but below the kernel's warning threshold.
const QUANTUM: u32 = 100_000;

/// Returns the HTB class ID for the rate limit at position `index` in a pod's list of rate limits.
pub(super) const fn class(index: u32) -> u32 {
    HANDLE | (index + 1)
}

/// Creates one HTB traffic class per rate in bits per second, numbered as by [`class`], on every non-loopback interface
/// of this thread's network namespace. If `rates` is empty, removes the qdisc. Fails if an interface has another qdisc.
pub(super) fn set(rates: &[u64]) -> io::Result<()> {
    for interface in &if_nameindex()? {
        if interface.name() != c"lo" {
            set_on(interface.index().cast_signed(), rates)?;
        }
    }
    Ok(())
}

fn set_on(interface: i32, rates: &[u64]) -> io::Result<()> {
    let root = (interface, HANDLE, ROOT);
    if rates.is_empty() {
        // The qdisc may be absent or not trialnet's.
        drop(send_request(RTM_DELQDISC, 0, root, |_| ()));
        return Ok(());
    }
    let created = send_request(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, root, |body| {
        body.text(TCA_KIND, "htb");
        let init = words(&[HTB_VERSION, 10, 0, 0, 0]);
        body.nest(TCA_OPTIONS, |options| options.bytes(TCA_HTB_INIT, &init));
    });
    match created {
        // If the existing qdisc is not trialnet's, adding the classes fails below.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created?,
    }
    for (index, rate) in (0..).zip(rates) {
        send_request(RTM_NEWTCLASS, NLM_F_CREATE, (interface, class(index), HANDLE), |body| {
            body.text(TCA_KIND, "htb");
            body.nest(TCA_OPTIONS, |options| options.bytes(TCA_HTB_PARMS, &parameters(*rate)));
        })?;
        let queue = (interface, HANDLE + ((index + 1) << 16), class(index));
        send_request(RTM_NEWQDISC, NLM_F_CREATE, queue, |body| {
            body.text(TCA_KIND, "pfifo");
            // `struct tc_fifo_qopt`: packets.
            body.bytes(TCA_OPTIONS, &words(&[saturate(rate_queue(*rate))]));
        })?;
    }
    Ok(())
}

/// Encodes the options (`struct tc_htb_opt`) of an HTB traffic class that is limited to `rate` bits per second.
fn parameters(rate: u64) -> Vec<u8> {
    let bytes = rate / 8;
    // A tick is 64 ns (`PSCHED_SHIFT`).
    let ticks = saturate(rate_burst(rate) * 1_000_000_000 / bytes.max(1) / 64);
    // `struct tc_ratespec`.
    let spec = [&[0, ETHERNET, 0, 0, 0, 0, 0, 0][..], &words(&[saturate(bytes)])].concat();
    [&spec, &spec, &words(&[ticks, ticks, QUANTUM, 0, 0])[..]].concat()
}

fn saturate(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn words(all: &[u32]) -> Vec<u8> {
    all.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

/// Sends one `struct tcmsg` message and waits for the acknowledgment.
fn send_request(
    kind: u16,
    flags: u16,
    (interface, handle, parent): (i32, u32, u32),
    body: impl FnOnce(&mut Attributes),
) -> io::Result<()> {
    let mut attributes = Attributes::default();
    body(&mut attributes);
    let head = words(&[0, interface.cast_unsigned(), handle, parent, 0]);
    let message = netlink::message(kind, flags | NLM_F_ACK, 1, &[head, attributes.0].concat());
    netlink::send_and_wait(SockProtocol::NetlinkRoute, &message, 1)
}

/// Checks that the kernel accepts HTB rate limits, on the loopback interface of this thread's network namespace.
pub(super) fn probe() -> io::Result<()> {
    set_on(1, &[1_000_000, 2_000_000])?;
    set_on(1, &[])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::pods;

    #[test]
    fn classes_can_be_replaced_repeatedly() {
        let done = pods::in_new_netns(|| {
            for rates in [
                &[100_000, 100_000_000][..],
                &[200_000],
                &[100_000, 5_000_000, 1_000_000],
            ] {
                set_on(1, rates)?;
            }
            set_on(1, &[])?;
            // With trialnet's qdisc removed, a foreign one must be neither replaced nor deleted.
            send_request(RTM_NEWQDISC, NLM_F_CREATE, (1, 0x1_0000, ROOT), |body| {
                body.text(TCA_KIND, "pfifo")
            })?;
            assert!(set_on(1, &[1_000_000]).is_err());
            set_on(1, &[])?;
            let again = send_request(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, (1, 0x1_0000, ROOT), |body| {
                body.text(TCA_KIND, "pfifo");
            });
            assert_eq!(again.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
            Ok(())
        });
        match done {
            // Creating a network namespace needs privileges.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            done => done.unwrap(),
        }
    }
}
