//! The full suite: everything that is too slow or too dependent on timing for the gate.
//!
//! It takes hours on two CPUs, so each part can run alone, and a part that fails does not stop the others.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Instant;

use crate::nextest::{self, Nextest};
use crate::{agent, bench, mutants, tiers};

/// A part of the suite.
struct Part {
    name: &'static str,
    description: &'static str,
    /// Takes the seed. Returns the details for the summary table.
    run: fn(&str) -> Result<String, String>,
}

const PARTS: &[Part] = &[
    Part {
        name: "seeded",
        description: "the unit tier with a random seed, 10,000 trials and fuzzing, in an optimized build",
        run: |seed| {
            // Overflow checks only in the crates that calculate verdicts, so that a release build's dependencies are
            // reused.
            let crates = ["model", "judge", "engine", "scenario", "chain"];
            let checks =
                crates.map(|name| format!("--config=profile.release.package.trialnet-{name}.overflow-checks=true"));
            run_tests(
                seeded_tests(seed)
                    .args(&["--release"])
                    .args(&checks.each_ref().map(String::as_str)),
            )
        },
    },
    Part {
        name: "local",
        description: "all tests on real processes, including kill storms and the browser",
        run: |seed| run_tests(ignored_tests(seed, "not test(/^kubernetes::/)")),
    },
    Part {
        name: "local-scenarios",
        description: "all scenarios on the local backend",
        run: |_| run_tests(scenario_tests("local", "chains", "all()")),
    },
    Part {
        name: "cluster",
        description: "all tests on a cluster, except those of shared-cluster, multi-node and minikube",
        run: |seed| {
            let filter = "test(/^kubernetes::/) - test(/^kubernetes::(kube_nodes|minikube|shared_cluster)::/)";
            run_on_cluster(ignored_tests(seed, filter))
        },
    },
    Part {
        name: "cluster-scenarios",
        description: "all scenarios on the Kubernetes backend, except those of the parts below",
        // The chain of `own-chain/majority` is a Python script, from which trialnet cannot build an image.
        run: |_| {
            let others = "test(scenarios/cluster/) | test(two-clusters) | test(scenarios/cosmos-operator/)";
            let filter = format!("not ({others} | test(scenarios/own-chain/majority))");
            run_on_cluster(scenario_tests("kubernetes", "chains,cluster", &filter))
        },
    },
    Part {
        name: "shared-cluster",
        description: "tests with taints, admission policies and trialnet in a pod; they create kind clusters",
        run: |seed| run_on_cluster(ignored_tests(seed, "test(/^kubernetes::shared_cluster::/)")),
    },
    Part {
        name: "two-clusters",
        description: "scenarios that span clusters; needs the kind clusters trialnet and trialnet-b",
        run: |_| run_on_cluster(scenario_tests("kubernetes", "chains,cluster", "test(two-clusters)")),
    },
    Part {
        name: "cosmos-operator",
        description: "the scenarios of cosmos-operator; needs the operator in the cluster",
        run: |_| {
            run_on_cluster(scenario_tests(
                "kubernetes",
                "cluster",
                "test(scenarios/cosmos-operator/)",
            ))
        },
    },
    Part {
        name: "multi-node",
        description: "tests that drain and stop cluster nodes; needs three workers",
        run: |seed| run_on_cluster(ignored_tests(seed, "test(/^kubernetes::kube_nodes::/)")),
    },
    Part {
        name: "multi-node-scenarios",
        description: "scenarios that drain and stop cluster nodes; needs three workers",
        run: |_| {
            let filter = "test(scenarios/cluster/)";
            run_on_cluster(scenario_tests("kubernetes", "chains,cluster,multi-node", filter))
        },
    },
    Part {
        name: "minikube",
        description: "tests on minikube; needs a profile with at least two nodes",
        run: |seed| run_on_cluster(ignored_tests(seed, "test(/^kubernetes::minikube::/)")),
    },
    Part {
        name: "mutants",
        description: "mutation testing of the judge and the quorum calculation",
        run: |_| mutants::run(&[]),
    },
    Part {
        name: "benchmarks",
        description: "the benchmarks; those on Kubernetes only if a cluster is allowed",
        run: |_| {
            bench::run(&[])
                .and(bench::run(&["logs", "records"]))
                .map(|()| String::new())
        },
    },
    Part {
        name: "agent",
        description: "build the static agents for x86-64 and arm64",
        run: |_| agent::build(&[]).map(|()| String::new()),
    },
];

/// Runs the named parts, or all of them, and prints a summary table.
pub(crate) fn run_parts(names: &[&str]) -> Result<(), String> {
    if let Some(unknown) = names.iter().find(|name| PARTS.iter().all(|part| part.name != **name)) {
        return Err(format!("the full suite has no part `{unknown}`\n{}", list_parts()));
    }
    let seed = std::env::var("TRIALNET_SEED").unwrap_or_else(|_| (RandomState::new().hash_one(0) >> 32).to_string());
    println!("TRIALNET_SEED={seed}");

    let mut rows = vec![format!("{:<22} {:<7} {:>8}  details", "part", "result", "time")];
    let mut failed = Vec::new();
    for part in PARTS {
        if !names.is_empty() && !names.contains(&part.name) {
            continue;
        }
        println!("\n=== {}: {}", part.name, part.description);
        let start = Instant::now();
        let (result, details) = match (part.run)(&seed) {
            Ok(details) => ("passed", details),
            Err(error) => {
                failed.push(part.name);
                ("FAILED", error)
            }
        };
        let seconds = start.elapsed().as_secs();
        rows.push(format!("{:<22} {result:<7} {seconds:>6} s  {details}", part.name));
    }
    println!("\n{}", rows.join("\n"));
    if failed.is_empty() {
        return Ok(());
    }
    Err(format!(
        "failed: {}. The tests ran with TRIALNET_SEED={seed}; a failed scenario prints its own seed.",
        failed.join(", ")
    ))
}

/// Returns the names and descriptions of the parts, for help and error messages.
pub(crate) fn list_parts() -> String {
    let rows = PARTS
        .iter()
        .map(|part| format!("\n  {:<22} {}", part.name, part.description));
    format!("Parts of the full suite:{}", rows.collect::<String>())
}

/// Returns a test run with this seed and the full number of repetitions.
fn seeded_tests(seed: &str) -> Nextest {
    Nextest::new("full")
        .env("TRIALNET_TEST_FULL", "1")
        .env("TRIALNET_SEED", seed)
        .env("PROPTEST_RNG_SEED", seed)
}

/// Selects the `#[ignore]`d tests that match a filterset, to run one at a time.
fn ignored_tests(seed: &str, filter: &str) -> Nextest {
    seeded_tests(seed).args(&["--run-ignored=only", "--test-threads=1", "--filterset", filter])
}

/// Selects the scenarios that match a filterset. Each run generates its own seed and prints it on failure. A scenario
/// is skipped only if it is written for the other backend; a missing prerequisite listed in `required` is a failure.
fn scenario_tests(backend: &str, required: &str, filter: &str) -> Nextest {
    Nextest::new("full")
        .args(&["--test=scenarios", "--filterset", filter])
        .env("TRIALNET_BACKEND", backend)
        .env("TRIALNET_REQUIRE", required)
}

fn run_on_cluster(tests: Nextest) -> Result<String, String> {
    tiers::require_cluster()?;
    run_tests(tests)
}

fn run_tests(tests: Nextest) -> Result<String, String> {
    let results = tests.run()?;
    nextest::require_success(&results)?;
    Ok(format!("{} tests", results.len()))
}
