use std::fs;
use std::path::Path;

use trialnet_testutil::freeze_clock;

use super::*;
use crate::mock::FakeProgram;

fn test_image() -> BuiltImage {
    crate::image::from_binary(Path::new("true"), None, "").unwrap()
}

/// Returns a fake engine with these `containers`, whose names end with their roles. It runs `cases` first. Like
/// podman 4, it has no `.Label` in the template of `ps`.
fn fake_engine(containers: &str, cases: &str) -> FakeProgram {
    FakeProgram::new(&format!(
        r#"case "$*" in
        {cases}
        "ps "*.Label*) echo "can't evaluate field Label" >&2; exit 125;;
        "ps "*) printf '%s\n' {containers};;
        "container inspect "*)
            printf '%s\n' {containers} | grep -qx "$3" || exit 1
            role=${{3#a-}}
            echo '[{{ "Config": {{ "Labels": {{ "io.x-k8s.kind.role": "'$role'", "k3d.role": "'$role'" }} }} }}]';;
        *"images ls -q" | *"images --format "*) cat "$dir/images" 2>/dev/null; exit 0;;
        *import* | *load) cat > "$dir/archive.tar";;
        *) echo "unknown call" >&2; exit 2;;
        esac"#
    ))
}

async fn load_with(program: &FakeProgram, provider: Provider) -> Result<(), BoxError> {
    load_into_stores(program.as_programs(), provider, "trialnet-tests", &[test_image()]).await
}

fn import_into(node: &str) -> String {
    format!("exec -i {node} ctr -n k8s.io images import --all-platforms --digests -")
}

#[tokio::test(start_paused = true)]
async fn cluster_nodes_get_only_missing_images() {
    let _frozen = freeze_clock();
    let image = test_image();
    let has_it = format!(r#""exec a-control-plane "*) echo {};;"#, image.tag);
    let docker = fake_engine("a-control-plane a-worker a-external-load-balancer", &has_it);
    load_with(&docker, Provider::Kind).await.unwrap();
    assert_eq!(docker.calls_with("import"), [import_into("a-worker")]);
    let mut bytes = Vec::new();
    image.write(&mut bytes).unwrap();
    let transferred = fs::read(docker.dir.path().join("archive.tar")).unwrap();
    assert!(transferred == bytes, "the whole archive was transferred");
    fs::write(docker.dir.path().join("images"), &image.tag).unwrap();
    load_with(&docker, Provider::Kind).await.unwrap();
    assert_eq!(docker.calls_with("import").len(), 1, "nothing is loaded twice");
}

#[tokio::test(start_paused = true)]
async fn each_local_cluster_gets_images_in_its_own_way() {
    let _frozen = freeze_clock();
    let settings = |engine| format!(r#"list-settings) echo '{{ "containerEngine": {{ "name": "{engine}" }} }}';;"#);
    let desktop = ["desktop-control-plane", "desktop-worker", "desktop-worker2"];
    let hides_containers = r#""ps "*) ;;"#.to_owned();
    for (provider, containers, cases, expected) in [
        (
            Provider::K3d,
            "a-server a-agent a-loadbalancer a-registry",
            String::new(),
            vec![import_into("a-agent"), import_into("a-server")],
        ),
        (
            Provider::DockerDesktop,
            &desktop.join(" "),
            hides_containers,
            desktop.map(import_into).to_vec(),
        ),
        (Provider::DockerDesktop, "", String::new(), vec!["load".to_owned()]),
        (
            Provider::RancherDesktop,
            "",
            settings("moby"),
            vec!["shell sudo docker load".to_owned()],
        ),
        (
            Provider::RancherDesktop,
            "",
            settings("containerd"),
            vec!["shell sudo nerdctl --namespace k8s.io load".to_owned()],
        ),
    ] {
        let program = fake_engine(containers, &cases);
        load_with(&program, provider).await.unwrap();
        fs::write(program.dir.path().join("images"), test_image().tag).unwrap();
        load_with(&program, provider).await.unwrap();
        let mut imports = program.calls_with("");
        imports.retain(|call| call.contains("import") || call.ends_with("load"));
        assert_eq!(imports, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_image_of_the_host_is_copied_when_it_has_changed() {
    let _frozen = freeze_clock();
    let cases = r#""image inspect "*) cat "$dir/inspected";;
        "save "*) ;;
        "exec a-worker cat "*) cat "$dir/marker";;
        "exec a-worker sh "*) echo "$6" > "$dir/marker";;
        *"images tag "*) ;;
        *"images ls -q") echo docker.io/library/mine:dev;;"#;
    let renamed = "exec a-worker ctr -n k8s.io images tag --force localhost/mine:dev docker.io/library/mine:dev";
    for (tag, renames) in [("mine:dev", 0), ("localhost/mine:dev", 2)] {
        let engine = fake_engine("a-worker", cases);
        for (id, saves) in [(None, 0), (Some("1"), 1), (Some("1"), 1), (Some("2"), 2)] {
            if let Some(id) = id {
                let inspected = serde_json::json!([{ "Id": id, "RepoTags": [tag] }]);
                fs::write(engine.dir.path().join("inspected"), inspected.to_string()).unwrap();
            }
            let copied = copy_into_stores(engine.as_programs(), Provider::Kind, "trialnet-tests", "mine:dev");
            copied.await.unwrap();
            assert_eq!(engine.calls_with("save").len(), saves);
        }
        assert_eq!(engine.calls_with("images tag"), vec![renamed; renames]);
    }
}

#[test]
fn a_full_reference_has_a_registry_and_a_tag() {
    for (name, expected) in [
        ("mine", "docker.io/library/mine:latest"),
        ("docker.io/mine:1", "docker.io/library/mine:1"),
        ("team/mine:1", "docker.io/team/mine:1"),
        ("localhost/mine:1", "localhost/mine:1"),
        ("registry:5000/mine", "registry:5000/mine:latest"),
    ] {
        assert_eq!(full_reference(name), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_import_conflict_is_retried() {
    let _frozen = freeze_clock();
    let refuses_once =
        r#"*import*) cat > /dev/null; if mkdir "$dir/first"; then echo 'image: already exists' >&2; exit 1; fi;;"#;
    let docker = fake_engine("a-worker", refuses_once);
    load_with(&docker, Provider::Kind).await.unwrap();
    assert_eq!(docker.calls_with("import").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn failing_import_is_retried_and_reported() {
    let _frozen = freeze_clock();
    let docker = fake_engine("a-worker", "*import*) echo 'no space left on device' >&2; exit 1;;");
    let error = load_with(&docker, Provider::Kind).await.unwrap_err();
    assert!(error.to_string().contains("no space left on device"), "{error}");
    assert_eq!(docker.calls_with("import").len(), 3);
}
