//! Runs a node that crashes, and checks that every report shows the cause.

use trialnet_model::verdict::Verdict;

use crate::support;

const SCENARIO: &str = r#"
format = 2
name = "crash"

[network]
groups.node = { role = "validator" }

[network.chain]
components.node = { binary = "sh", args = "{{ node.home }}/node.sh", ports = { rpc = 8545 } }
queries = { height = "/status#/height" }
files."node.sh" = '''
echo "panic: the genesis is broken"
i=0
while [ $((i += 1)) -le 3000 ]; do printf '\ngoroutine %d [select]:\nmain.serve()\n\tmain.go:147 +0x76\n' $i; done
exit 2
'''

[[steps]]
expect.progress = { blocks = 1, within = "60s" }
"#;

mod gate {
    use super::*;

    #[test]
    #[ignore = "starts processes"]
    fn every_report_shows_the_cause_of_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("crash.toml"), SCENARIO).unwrap();
        let mut command = support::trialnet(dir.path());
        let output = command.args(["run", "crash.toml", "--dir", "run"]).output().unwrap();
        let terminal = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let read = |file: &str| fs_err::read_to_string(dir.path().join("run").join(file)).unwrap();
        let report = serde_json::from_str(&read("verdict.json")).unwrap();
        support::assert_verdict(&report, Verdict::Infrastructure, &terminal);
        assert!(!terminal.contains("main.go:147"), "{terminal}");
        for text in [terminal, read("verdict.json"), read("junit.xml"), read("report.html")] {
            assert!(text.contains("cause: panic: the genesis is broken"), "{text}");
        }
    }
}
