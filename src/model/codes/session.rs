//! Codes of the commands that operate on a session.

use super::Code;

pub(super) const CODES: &[Code] = &[
    (
        "infra/desk-none",
        "no network stays up, or none of this name",
        "`trialnet up FILE` brings one up that stays, `trialnet ps` lists what is there. A network is named by its scenario or by its run's id.",
    ),
    (
        "infra/desk-ambiguous",
        "several networks are meant",
        "More than one network is up and fits the name. Give the id of the run: it stands in the message, and in `trialnet ps`.",
    ),
    (
        "infra/desk-state",
        "what is known of a network that stays cannot be read or written",
        "The state of a network that stays is desk.json in its run folder, or the Secret trialnet-desk in its namespace. Without it faults \
         cannot be told any more; `trialnet down` still removes the network.",
    ),
    (
        "infra/desk-busy",
        "somebody else changes the network",
        "Two commands at once would not know of each other's faults, so the second waits for the first. Look for another terminal in which \
         `trialnet inject` or `heal` is at work.",
    ),
    (
        "infra/desk-log",
        "the log of a pod cannot be read",
        "The words of the API server stand in the message. A container that does not run yet has no log; `kubectl describe pod` says why.",
    ),
    (
        "infra/desk-fault",
        "no fault of this name is on",
        "`trialnet status` shows the faults that are on, with their ids.",
    ),
];
