//! Codes of the commands that operate on a session.

use super::Code;

pub(super) const CODES: &[Code] = &[
    (
        "infra/session-not-found",
        "no matching network is running",
        "`trialnet up FILE` starts a network, and `trialnet ps` lists the running ones. Select a network by its \
         scenario name or run ID.",
    ),
    (
        "infra/session-ambiguous",
        "several networks match",
        "More than one running network matches. Pass the run ID, which is shown in the message and by `trialnet ps`.",
    ),
    (
        "infra/session-state",
        "the session state cannot be read or written",
        "A session's state is stored in session.json in its run directory, or in the Secret trialnet-session in its \
         namespace. Without it, trialnet cannot tell which faults are active; `trialnet down` still removes the \
         network.",
    ),
    (
        "infra/session-busy",
        "another command is modifying the network",
        "Commands that modify a network take a lock, because concurrent commands would miss each other's faults. Look \
         for a `trialnet inject` or `heal` running in another terminal.",
    ),
    (
        "infra/session-log",
        "the log of a pod cannot be read",
        "The message includes the API server's response. A container that has not started has no log; `kubectl \
         describe pod` shows why.",
    ),
    (
        "infra/session-fault",
        "no active fault has this ID",
        "`trialnet status` lists the active faults and their IDs.",
    ),
];
