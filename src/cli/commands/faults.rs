//! `trialnet faults`: what a backend can do to a network, by which mechanism, and how it is seen that it did; of a cluster that answers, what can
//! be done there.

use serde::Serialize;
use trialnet_kubernetes::offers::Offers;
use trialnet_kubernetes::{offers, provider};
use trialnet_model::BackendKind;
use trialnet_report::ui::{Ui, paint};

use super::FaultsArgs;
use crate::exit;
use crate::run::capabilities;

/// A fault of the scenario language.
struct Entry {
    /// As a step has it.
    step: &'static str,
    /// What a backend that cannot do it says so of.
    lacks: Option<&'static str>,
    /// What not every cluster has.
    needs: Needs,
    /// Who does it on this machine, and in a cluster.
    by: [&'static str; 2],
    /// What shows from outside that it is on.
    seen: &'static str,
}

/// What a fault needs of a cluster besides a place for nodes.
#[derive(Clone, Copy)]
enum Needs {
    Nothing,
    Agents,
    Drains,
    Outages,
    ApiOutages,
}

impl Needs {
    fn of(self, offers: &Offers) -> Option<&Result<String, String>> {
        match self {
            Self::Nothing => None,
            Self::Agents => Some(&offers.agents),
            Self::Drains => Some(&offers.drains),
            Self::Outages => Some(&offers.outages),
            Self::ApiOutages => Some(&offers.api_outages),
        }
    }
}

/// Where bytes between nodes pass.
const PROXIES: [&str; 2] = [
    "the proxies of the links, in the guard",
    "the proxies of the links, in the supervisors of the dialling pods; no privilege is needed",
];
const AGENTS: [&str; 2] = [
    "",
    "nf_tables in the pods' network namespaces, by a privileged agent on each machine that tries it before the run begins; the kernel ends what nobody renews",
];
const BOUND: [&str; 2] = [PROXIES[0], AGENTS[1]];
const SUPERVISOR: [&str; 2] = [
    "signals of the guard, which owns the processes",
    "signals of the supervisor, the first process of each container",
];

const AGAIN: [&str; 2] = ["as once, at fixed moments from the first effect on"; 2];

const CATALOGUE: [Entry; 22] = [
    Entry {
        step: "kill",
        lacks: None,
        needs: Needs::Nothing,
        by: SUPERVISOR,
        seen: "the process is gone, RPC refuses",
    },
    Entry {
        step: "kill, how = \"delete\", \"force-delete\", \"evict\"",
        lacks: Some("pods"),
        needs: Needs::Nothing,
        by: ["", "the API server; the StatefulSet makes a new pod"],
        seen: "another pod uid",
    },
    Entry {
        step: "pause",
        lacks: None,
        needs: Needs::Nothing,
        by: SUPERVISOR,
        seen: "the state of the process, RPC is silent",
    },
    Entry {
        step: "stop, restart",
        lacks: None,
        needs: Needs::Nothing,
        by: SUPERVISOR,
        seen: "the process is gone, or another generation",
    },
    Entry {
        step: "partition, isolate",
        lacks: None,
        needs: Needs::Nothing,
        by: PROXIES,
        seen: "no byte moves on new and on open connections, others carry bytes",
    },
    Entry {
        step: "partition, direction = \"one-way\"",
        lacks: Some("one-way"),
        needs: Needs::Agents,
        by: AGENTS,
        seen: "the same, and datagrams counted in each direction",
    },
    Entry {
        step: "delay, also between regions by a table of latencies",
        lacks: None,
        needs: Needs::Nothing,
        by: PROXIES,
        seen: "the first byte of new connections, beside ones past the link",
    },
    Entry {
        step: "loss",
        lacks: Some("loss"),
        needs: Needs::Agents,
        by: AGENTS,
        seen: "datagrams counted in each direction, as many as tell the share from none",
    },
    Entry {
        step: "bandwidth",
        lacks: Some("bandwidth"),
        needs: Needs::Agents,
        by: BOUND,
        seen: "several times as much as may pass is sent from node to node, and what arrives in its time is counted",
    },
    Entry {
        step: "stress, cpu, memory",
        lacks: Some("stress"),
        needs: Needs::Nothing,
        by: [
            "",
            "a process beside each program, in its container and under the limits of that, started by the supervisor; it ends with the supervisor",
        ],
        seen: "the states of its threads, the time that they had a processor, the memory that it holds",
    },
    Entry {
        step: "fill",
        lacks: Some("fill"),
        needs: Needs::Nothing,
        by: [
            "",
            "a file without a name in a volume of memory, of a process beside each program that is started by the supervisor and ends with it",
        ],
        seen: "how full the file system is, read by another process",
    },
    Entry {
        step: "read_only",
        lacks: Some("read-only"),
        needs: Needs::Agents,
        by: [
            "",
            "a privileged agent on each machine remounts the first volume in the containers of nodes that are held down meanwhile; the supervisor ends its container if nobody renews",
        ],
        seen: "what the kernel says of the mount, and that a file cannot be made, by another process in the container",
    },
    Entry {
        step: "all these but restart, every = \"6s\", times = 4: a link that flaps, a crash loop",
        lacks: None,
        needs: Needs::Nothing,
        by: AGAIN,
        seen: "each time its own effect and its own end",
    },
    Entry {
        step: "corrupt",
        lacks: None,
        needs: Needs::Nothing,
        by: [
            "the guard, in the home of a node that it holds down",
            "the supervisor, in the volume of a pod whose process it holds down",
        ],
        seen: "another digest, read by another process; it is never taken back",
    },
    Entry {
        step: "wipe = true, of kill, stop and restart",
        lacks: None,
        needs: Needs::Nothing,
        by: [
            "the guard, in the homes of nodes that it holds down",
            "the supervisor, in the volume of a pod whose process it holds down; or the data go with the pod",
        ],
        seen: "what the kill shows; a height that begins anew is no finding, and the data are never given back",
    },
    Entry {
        step: "snapshot, restore",
        lacks: None,
        needs: Needs::Nothing,
        by: [
            "the guard copies the data of a node that it holds down, beside them in its home",
            "the supervisor copies the data of a pod whose process it holds down, beside them in its volume",
        ],
        seen: "the file of what the node has signed is as it was before",
    },
    Entry {
        step: "misbehave",
        lacks: None,
        needs: Needs::Nothing,
        by: ["the devnode itself, told by RPC", "the devnode itself, told by RPC"],
        seen: "a crash or a hang; what else it does is for the judge to find",
    },
    Entry {
        step: "drain",
        lacks: Some("machines"),
        needs: Needs::Drains,
        by: [
            "",
            "the API server: the machine is cordoned, and the pods are evicted as the disruption budget lets them go; a process of this machine gives it back if nobody renews",
        ],
        seen: "another pod uid or none, the machine takes no pods and has none of the network",
    },
    Entry {
        step: "cordon",
        lacks: Some("machines"),
        needs: Needs::Drains,
        by: [
            "",
            "the API server, which marks the machine; a process of this machine gives it back if nobody renews",
        ],
        seen: "the machine takes no pods, and then some again",
    },
    Entry {
        step: "machine, how = \"stop\", \"pause\"",
        lacks: Some("machines"),
        needs: Needs::Outages,
        by: [
            "",
            "docker, which kills or pauses the container of a kind cluster's machine; a process of this machine starts it if nobody renews",
        ],
        seen: "the state of the container, RPC is silent",
    },
    Entry {
        step: "kill, how = \"evict\", or drain, with refused = true",
        lacks: Some("pods"),
        needs: Needs::Nothing,
        by: ["", "the API server, which keeps to the disruption budget; nothing dies"],
        seen: "its refusal, again and again",
    },
    Entry {
        step: "api_outage",
        lacks: Some("machines"),
        needs: Needs::ApiOutages,
        by: [
            "",
            "docker, which runs a shell beside the API server of a kind cluster that halts it, and lets it go on when the time is over",
        ],
        seen: "no question to it is answered, then one is",
    },
];

/// What a backend makes of a fault.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Offer {
    step: &'static str,
    #[serde(flatten)]
    how: How,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum How {
    Offered {
        by: &'static str,
        seen: &'static str,
        /// What this cluster has for it.
        #[serde(skip_serializing_if = "Option::is_none")]
        here: Option<String>,
    },
    Refused {
        refused: String,
    },
}

/// Prints the catalogue.
pub async fn run(args: &FaultsArgs, ui: &Ui) -> u8 {
    let backend = args.backend.into();
    let looked = if backend == BackendKind::Kubernetes {
        Box::pin(offers::look(&(&args.cluster).into(), provider::ANSWER_LIMIT)).await
    } else {
        Ok(None)
    };
    let cluster = match looked {
        Ok(cluster) => cluster,
        Err(trouble) => {
            ui.error(&trouble, None);
            return exit::INFRASTRUCTURE;
        }
    };
    let cluster = cluster.as_ref();
    ui.out(&if args.json {
        json(backend, cluster)
    } else {
        render(backend, cluster)
    });
    exit::PASSED
}

/// What a backend offers, and this cluster where it is known.
fn offers(backend: BackendKind, cluster: Option<&Offers>) -> impl Iterator<Item = Offer> {
    let capabilities = capabilities(backend);
    CATALOGUE.iter().map(move |entry| {
        let refused = entry.lacks.and_then(|lacks| capabilities.lacks.get(lacks));
        let here = cluster.and_then(|cluster| entry.needs.of(cluster)).cloned().transpose();
        let how = match (refused, here) {
            (Some(why), _) => How::Refused {
                refused: (*why).to_owned(),
            },
            (None, Err(refused)) => How::Refused { refused },
            (None, Ok(here)) => How::Offered {
                by: entry.by[usize::from(backend == BackendKind::Kubernetes)],
                seen: entry.seen,
                here,
            },
        };
        Offer { step: entry.step, how }
    })
}

/// The catalogue for programs.
#[must_use]
pub fn json(backend: BackendKind, cluster: Option<&Offers>) -> String {
    let offers: Vec<Offer> = offers(backend, cluster).collect();
    serde_json::to_string_pretty(&offers).expect("strings alone")
}

/// The catalogue for people, with colours.
#[must_use]
pub fn render(backend: BackendKind, cluster: Option<&Offers>) -> String {
    let place = match (backend, cluster) {
        (BackendKind::Kubernetes, Some(cluster)) => format!(", in the cluster {}", cluster.context),
        (BackendKind::Kubernetes, None) => "; no cluster answers, so this is what most offer".to_owned(),
        _ => String::new(),
    };
    let mut text = format!("on the {} backend{place}\n", capabilities(backend).backend);
    for Offer { step, how } in offers(backend, cluster) {
        let step = paint::bold(step);
        let words = match how {
            How::Refused { refused } => format!("\n{step}\n    {} {refused}\n", paint::warn("refused:")),
            How::Offered { by, seen, here } => {
                let here = here.map_or_else(String::new, |here| format!("    here  {here}\n"));
                format!("\n{step}\n    by    {by}\n    seen  {seen}\n{here}")
            }
        };
        text.push_str(&words);
    }
    text.push_str("\nWhat a run does to processes, links, disks and machines is held under a lease, and reverts by itself when trialnet is silent. A devnode misbehaves until it is healed or ends; what `inject` does stays until `heal`; what is done to data is never taken back.");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_catalogue_of_each_backend() {
        for (name, backend) in [("local", BackendKind::Local), ("kubernetes", BackendKind::Kubernetes)] {
            let (ui, captured) = Ui::memory();
            ui.out(&render(backend, None));
            insta::assert_snapshot!(name, captured.out());
        }
    }

    #[test]
    fn programs_are_told_the_same() {
        for backend in [BackendKind::Local, BackendKind::Kubernetes] {
            let (text, offers) = (render(backend, None), json(backend, None));
            let offers: Vec<serde_json::Value> = serde_json::from_str(&offers).unwrap();
            assert_eq!(offers.len(), CATALOGUE.len());
            for offer in &offers {
                let word = |key: &str| offer[key].as_str();
                assert!(text.contains(word("step").unwrap()), "{offer}");
                match (word("by"), word("seen"), word("refused")) {
                    (Some(by), Some(seen), None) => assert!(text.contains(by) && text.contains(seen), "{offer}"),
                    (None, None, Some(refused)) => assert!(text.contains(refused), "{offer}"),
                    _ => panic!("{offer}"),
                }
            }
        }
    }

    #[test]
    fn a_cluster_that_answers_says_what_it_can() {
        let few = Err("one machine is too few".to_owned());
        let cluster = Offers {
            context: "kind-small".to_owned(),
            agents: Ok("the agents may be made".to_owned()),
            drains: few.clone(),
            outages: few,
            api_outages: Ok("docker has the-plane".to_owned()),
        };
        let (ui, captured) = Ui::memory();
        ui.out(&render(BackendKind::Kubernetes, Some(&cluster)));
        let text = captured.out();
        assert!(text.contains("in the cluster kind-small"), "{text}");
        let offers = json(BackendKind::Kubernetes, Some(&cluster));
        let offers: Vec<serde_json::Value> = serde_json::from_str(&offers).unwrap();
        let of = |step: &str| {
            offers
                .iter()
                .find(|offer| offer["step"].as_str().unwrap().starts_with(step))
                .unwrap()
        };
        assert_eq!(of("loss")["here"], "the agents may be made");
        assert_eq!(of("api_outage")["here"], "docker has the-plane");
        for struck in ["drain", "cordon", "machine"] {
            assert_eq!(of(struck)["refused"], "one machine is too few");
            assert!(of(struck)["by"].is_null());
        }
        assert!(of("kill")["here"].is_null());
    }

    /// What the language has beside faults.
    const OTHERS: [&str; 16] = [
        "start",
        "scale",
        "upgrade",
        "rollback",
        "validators",
        "heal",
        "wait",
        "load",
        "tx",
        "join",
        "expect",
        "id",
        "name",
        "when",
        "background",
        "continue",
    ];

    #[test]
    fn every_fault_of_the_language_is_listed() {
        let schema: serde_json::Value =
            serde_json::from_str(include_str!("../../../fixtures/scenario.schema.json")).unwrap();
        let steps = schema["$defs"]["Step"]["properties"].as_object().unwrap();
        let says_what = |word: &&String| !OTHERS.contains(&word.as_str());
        for word in steps.keys().filter(says_what) {
            let listed = CATALOGUE
                .iter()
                .any(|entry| entry.step.split([',', ' ']).any(|part| part == word));
            assert!(listed, "{word}");
        }
    }

    #[test]
    fn what_is_offered_says_by_whom() {
        for backend in [BackendKind::Local, BackendKind::Kubernetes] {
            let offers = capabilities(backend);
            for Entry { step, lacks, by, .. } in &CATALOGUE {
                let refused = lacks.is_some_and(|lacks| offers.lacks.contains_key(lacks));
                let by = by[usize::from(backend == BackendKind::Kubernetes)];
                assert_eq!(refused, by.is_empty(), "{step} on {}", offers.backend);
            }
        }
    }
}
