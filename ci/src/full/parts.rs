//! The parts of the full suite, with what they need and what cannot affect them.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use crate::nextest::{self, Nextest, TestResult};
use crate::{agent, bench, mutants, tiers};

pub(super) struct Part {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    needs: Needs,
    /// The directories whose changes cannot affect the part.
    ignores: &'static [&'static str],
    work: Work,
}

/// What a part runs. Each test of a filterset has its own result.
enum Work {
    /// The `#[ignore]`d tests that match a filterset.
    Tests(&'static str),
    /// Like `Tests`, but in an optimized build and with the static agent.
    OptimizedTests(&'static str),
    /// The scenarios that match a filterset.
    Scenarios(&'static str),
    /// A task with one result, which takes the seed.
    Task(fn(&str) -> Result<(), String>),
}

/// What a part needs besides the binaries of chains.
enum Needs {
    Nothing,
    Host(Prerequisite),
    /// A kind of cluster as the current context.
    Cluster(Prerequisite),
}

struct Prerequisite {
    description: &'static str,
    /// A shell command that succeeds if the prerequisite is met.
    check: &'static str,
}

const KIND: Prerequisite = Prerequisite {
    description: "a kind cluster",
    check: "kubectl get nodes -o 'jsonpath={..providerID}' | grep ^kind:",
};
const THREE_WORKERS: Prerequisite = Prerequisite {
    description: "a kind cluster with three workers",
    check: "kubectl get nodes -o name | grep worker3",
};
const KUBERNETES_BACKEND: &[&str] = &["src/kubernetes/", "tests/it/kubernetes/"];
const TESTS: &[&str] = &["tests/it/"];
const TESTS_AND_SCENARIOS: &[&str] = &["tests/", "scenarios/", "fixtures/"];
/// The pages of the book whose examples run in the part `shared-cluster`.
pub(super) const EXECUTED_PAGES: [&str; 2] = ["docs/in-cluster.md", "docs/shared-clusters.md"];

/// The filterset of `heavy-scenarios`. It is a macro so that `concat!` can exclude it from `local-scenarios`.
macro_rules! heavy_scenarios {
    () => {
        "(test(cita-cloud) | test(scenarios/ethereum/) | test(ethereum-fork-missed))"
    };
}

/// The scenarios of `cluster-scenarios`. The others differ from one of these only in what the chain or the judge does,
/// which the parts on the local backend cover.
const POD_SCENARIOS: &str = "
    test(#*/kubernetes-*) - test(scenarios/cluster/) - test(two-clusters)
  | test(scenarios/helm/)
  | test(scenarios/steps/)
  | test(=kubernetes::fixtures/scenarios/command-fails)
  | test(=kubernetes::fixtures/scenarios/no-fsync)
  | test(=kubernetes::fixtures/scenarios/service-exits)
  | test(=kubernetes::fixtures/scenarios/start-timeout)
  | test(=kubernetes::fixtures/scenarios/unexpected-exit)
  | test(=kubernetes::scenarios/cometbft/corrupt-wal)
  | test(=kubernetes::scenarios/cometbft/light-client)
  | test(=kubernetes::scenarios/cometbft/quickstart)
  | test(=kubernetes::scenarios/cometbft/restored)
  | test(=kubernetes::scenarios/cometbft/seed-node)
  | test(=kubernetes::scenarios/cometbft/tmkms)
  | test(=kubernetes::scenarios/cometbft/triggers)
  | test(=kubernetes::scenarios/cometbft/twin)
  | test(=kubernetes::scenarios/cometbft/two-networks)
  | test(=kubernetes::scenarios/cometbft/wipe-validator)
  | test(=kubernetes::scenarios/cosmos-sdk/quickstart)
  | test(=kubernetes::scenarios/cosmos-sdk/state-sync)
  | test(=kubernetes::scenarios/cosmos-sdk/upgrade-from-export)
  | test(=kubernetes::scenarios/devnode/chaos)
  | test(=kubernetes::scenarios/devnode/clock-and-disk)
  | test(=kubernetes::scenarios/devnode/commands)
  | test(=kubernetes::scenarios/devnode/large-file)
  | test(=kubernetes::scenarios/devnode/late-joiner)
  | test(=kubernetes::scenarios/etcd/faults)
  | test(=kubernetes::scenarios/ethereum/one-down)
  | test(=kubernetes::scenarios/ibc/timeout)
  | test(=kubernetes::scenarios/litecoin/partition)
  | test(=kubernetes::scenarios/own-chain/components)
  | test(=kubernetes::scenarios/quickstart)
  | test(=kubernetes::scenarios/upgrades/cometbft-configuration)
  | test(=kubernetes::scenarios/upgrades/cometbft-key-moves)
  | test(=kubernetes::scenarios/upgrades/geth-hard-fork)
  | test(=kubernetes::scenarios/upgrades/wasmd-plan)";

pub(super) const PARTS: &[Part] = &[
    Part {
        name: "seeded",
        description: "the unit tier with a random seed, 10,000 trials and fuzzing, in an optimized build",
        needs: Needs::Nothing,
        ignores: &[],
        work: Work::Task(run_seeded_unit_tests),
    },
    Part {
        name: "local",
        description: "all tests on real processes, including kill storms and the browser",
        needs: Needs::Host(Prerequisite {
            description: "root, FUSE, pytest, go and Chromium",
            // Chromium has the same names as in `tests/it/live/browser.rs`.
            check: "test $(id -u) = 0 && test -c /dev/fuse && command -v pytest && command -v go && \
                    (command -v chromium || command -v chromium-browser || command -v google-chrome || \
                     command -v chrome)",
        }),
        ignores: KUBERNETES_BACKEND,
        work: Work::Tests("not test(/^kubernetes::/)"),
    },
    Part {
        name: "local-scenarios",
        description: "all scenarios on the local backend, except those of the next part",
        needs: Needs::Nothing,
        ignores: &["src/kubernetes/", "tests/it/"],
        work: Work::Scenarios(concat!("not ", heavy_scenarios!())),
    },
    Part {
        name: "heavy-scenarios",
        description: "the scenarios of CITA-Cloud and proof-of-stake Ethereum on the local backend",
        needs: Needs::Nothing,
        ignores: &["src/kubernetes/", "tests/it/"],
        work: Work::Scenarios(heavy_scenarios!()),
    },
    Part {
        name: "cluster",
        description: "all tests on a cluster, except those of the parts below",
        needs: Needs::Cluster(KIND),
        ignores: &[],
        work: Work::Tests("test(/^kubernetes::/) - test(/^kubernetes::(killed|kube_nodes|minikube|shared_cluster)::/)"),
    },
    Part {
        name: "cluster-cleanup",
        description: "cleanup on a cluster after trialnet is killed, including 200 SIGKILLs at random moments",
        needs: Needs::Cluster(KIND),
        ignores: &[],
        work: Work::Tests("test(/^kubernetes::killed::/)"),
    },
    Part {
        name: "cluster-scenarios",
        description: "the scenarios that need Kubernetes, and in pods one for each chain and mechanism",
        needs: Needs::Cluster(KIND),
        ignores: TESTS,
        work: Work::Scenarios(POD_SCENARIOS),
    },
    Part {
        name: "shared-cluster",
        description: "tests with taints, admission policies and trialnet in a pod; they create kind clusters",
        needs: Needs::Cluster(KIND),
        ignores: &[],
        work: Work::Tests("test(/^kubernetes::shared_cluster::/)"),
    },
    Part {
        name: "two-clusters",
        description: "scenarios that span clusters",
        needs: Needs::Cluster(Prerequisite {
            description: "the kind clusters trialnet and trialnet-b",
            check: "kubectl --context kind-trialnet get nodes && kubectl --context kind-trialnet-b get nodes",
        }),
        ignores: TESTS,
        work: Work::Scenarios("test(two-clusters)"),
    },
    Part {
        name: "cosmos-operator",
        description: "the scenarios of cosmos-operator",
        needs: Needs::Cluster(Prerequisite {
            description: "a cluster with cosmos-operator",
            check: "kubectl get cosmosfullnodes",
        }),
        ignores: TESTS,
        work: Work::Scenarios("test(scenarios/cosmos-operator/)"),
    },
    Part {
        name: "multi-node",
        description: "tests that drain and stop cluster nodes",
        needs: Needs::Cluster(THREE_WORKERS),
        ignores: &[],
        work: Work::Tests("test(/^kubernetes::kube_nodes::/)"),
    },
    Part {
        name: "multi-node-scenarios",
        description: "scenarios that drain and stop cluster nodes",
        needs: Needs::Cluster(THREE_WORKERS),
        ignores: TESTS,
        work: Work::Scenarios("test(scenarios/cluster/)"),
    },
    Part {
        name: "cgroup-v2",
        description: "each fault that acts on a pod, and an OOM kill, on cgroup v2",
        needs: Needs::Cluster(Prerequisite {
            description: "a cluster whose last node uses cgroup v2 and runs the pods",
            check: "node=$(kubectl get nodes -o 'jsonpath={.items[-1].metadata.name}') && \
                    kubectl get --raw /api/v1/nodes/$node/proxy/metrics | grep 'kubelet_cgroup_version 2'",
        }),
        ignores: &[],
        // On an emulated cluster node, unoptimized devnodes do not respond in time.
        work: Work::OptimizedTests("test(/^kubernetes::(every_fault::|stress::an_oom_kill)/)"),
    },
    Part {
        name: "minikube",
        description: "tests on minikube",
        needs: Needs::Cluster(Prerequisite {
            description: "a minikube profile with at least two nodes",
            check: "kubectl get nodes -o name | grep m02",
        }),
        ignores: &[],
        work: Work::Tests("test(/^kubernetes::minikube::/)"),
    },
    Part {
        name: "mutants",
        description: "mutation testing of the judge and the quorum calculation",
        needs: Needs::Host(Prerequisite {
            description: "cargo-mutants",
            check: "cargo mutants --version",
        }),
        ignores: &[
            "src/agent/",
            "src/cli/",
            "src/engine/",
            "src/kubernetes/",
            "src/local/",
            "tests/it/",
        ],
        work: Work::Task(|_| mutants::run(&[]).map(|totals| println!("{totals}"))),
    },
    Part {
        name: "benchmarks",
        description: "the benchmarks of the performance targets, logs and records",
        needs: Needs::Cluster(KIND),
        ignores: &["tests/", "fixtures/"],
        work: Work::Task(|_| bench::run(&[]).and(bench::run(&["logs", "records"]))),
    },
    Part {
        name: "soak",
        description: "two hours of chaos on 20 devnodes",
        needs: Needs::Cluster(KIND),
        ignores: TESTS_AND_SCENARIOS,
        work: Work::Task(|_| bench::run(&["soak"])),
    },
    Part {
        name: "agent",
        description: "build the static agents for x86-64 and arm64",
        needs: Needs::Nothing,
        ignores: TESTS_AND_SCENARIOS,
        work: Work::Task(|_| agent::build(&[])),
    },
];

/// Checks the syntax of each part's filterset, so that the gate reports a mistake in one.
pub(crate) fn validate_filtersets() -> Result<(), String> {
    let mut nextest = Nextest::new("full");
    for part in PARTS {
        if let Work::Tests(filter) | Work::OptimizedTests(filter) | Work::Scenarios(filter) = part.work {
            nextest = nextest.args(&["--filterset", filter]);
        }
    }
    nextest.validate()
}

impl Part {
    /// Markdown files other than [`EXECUTED_PAGES`] affect no part: the gate has all the other tests of the book.
    pub(super) fn is_affected_by(&self, path: &str) -> bool {
        let is_markdown = Path::new(path).extension().is_some_and(|extension| extension == "md");
        let is_prose = is_markdown && !EXECUTED_PAGES.contains(&path);
        !is_prose && !self.ignores.iter().any(|dir| path.starts_with(dir))
    }

    /// Checks that the part has what it needs, and that it may use the current context if that is a cluster.
    pub(super) fn check_prerequisite(&self) -> Result<(), String> {
        let Prerequisite { description, check } = match &self.needs {
            Needs::Nothing => return Ok(()),
            Needs::Host(prerequisite) => prerequisite,
            Needs::Cluster(prerequisite) => tiers::require_cluster().map(|()| prerequisite)?,
        };
        let checked = crate::command::read_output(Command::new("sh").args(["-c", check]));
        checked.map(drop).map_err(|_| format!("it needs {description}"))
    }

    /// Returns the names of the part's tests. A task is one test with the name of the part.
    pub(super) fn list_tests(&self, seed: &str) -> Result<Vec<String>, String> {
        match self.work {
            Work::Tests(filter) => select_ignored_tests(filter, seed).list(),
            Work::OptimizedTests(filter) => optimize(select_ignored_tests(filter, seed)).list(),
            Work::Scenarios(filter) => self.select_scenarios(filter, "chains,cluster,multi-node").list(),
            Work::Task(_) => Ok(vec![self.name.to_owned()]),
        }
    }

    /// Runs some of [`Self::list_tests`], and passes each result to `record`, whose error cancels the rest. A test or
    /// scenario whose binary is missing gets no result, so that it can still pass at its first attempt.
    pub(super) fn run_tests(
        &self,
        names: &[String],
        seed: &str,
        mut record: impl FnMut(TestResult) -> Result<(), String>,
    ) -> Result<(), String> {
        let tests = match self.work {
            Work::Tests(filter) => select_ignored_tests(filter, seed),
            Work::OptimizedTests(filter) => {
                agent::build_native()?;
                optimize(select_ignored_tests(filter, seed))
            }
            Work::Scenarios(filter) => (self.select_scenarios(filter, "cluster,multi-node")).args(&["--no-tests=pass"]),
            Work::Task(run) => {
                let start = Instant::now();
                let failure = run(seed).err();
                return record(TestResult {
                    name: self.name.to_owned(),
                    seconds: start.elapsed().as_secs_f64(),
                    failure,
                });
            }
        };
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let tests = tests.args(&["--", "--exact"]).args(&names);
        tests.run_with(|result| if result.lacks_binary() { Ok(()) } else { record(result) })
    }

    /// Each scenario generates its own seed and prints it on failure. It is skipped if it is written for the other
    /// backend, or if it lacks a prerequisite that `required`, its `TRIALNET_REQUIRE`, does not list.
    fn select_scenarios(&self, filter: &str, required: &str) -> Nextest {
        let backend = match self.needs {
            Needs::Cluster(_) => "kubernetes",
            Needs::Nothing | Needs::Host(_) => "local",
        };
        Nextest::new("full")
            .args(&["--test=scenarios", "--filterset", filter])
            .env("TRIALNET_BACKEND", backend)
            .env("TRIALNET_REQUIRE", required)
            // The suite's seed would replace the `seed` in a file, on which its expectations may depend.
            .env("TRIALNET_SEED", "")
    }
}

/// Returns a test run with this seed and the full number of repetitions.
fn select_tests(seed: &str) -> Nextest {
    Nextest::new("full")
        .env("TRIALNET_TEST_FULL", "1")
        .env("TRIALNET_SEED", seed)
        .env("PROPTEST_RNG_SEED", seed)
        // A new file in the working tree would be a new revision. The seed reproduces the failure.
        .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
}

fn select_ignored_tests(filter: &str, seed: &str) -> Nextest {
    select_tests(seed).args(&["--run-ignored=only", "--filterset", filter])
}

/// Makes `tests` use an optimized build.
fn optimize(tests: Nextest) -> Nextest {
    // Overflow checks only in the crates that calculate verdicts, so that a release build's dependencies are reused.
    let crates = ["model", "judge", "engine", "scenario", "chain"];
    let checks = crates.map(|name| format!("--config=profile.release.package.trialnet-{name}.overflow-checks=true"));
    tests.args(&["--release"]).args(&checks.each_ref().map(String::as_str))
}

fn run_seeded_unit_tests(seed: &str) -> Result<(), String> {
    nextest::require_success(&optimize(select_tests(seed)).run()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scenario_that_is_listed_by_name_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for name in nextest::list_exact_names(POD_SCENARIOS) {
            let file = root.join(name.trim_start_matches("kubernetes::"));
            assert!(file.with_extension("toml").is_file(), "{name}");
        }
    }
}
