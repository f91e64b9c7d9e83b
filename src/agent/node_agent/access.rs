//! Decides which pods a client of the node agent may act on (Linux).
//!
//! A client signs its own claims, so the agent cannot trust their list of pods. It reads each pod's namespace from the
//! name of the pod's log directory, which the kubelet creates before the pod's first process and no pod can change.
//!
//! The agent also locks that directory while a run is connected. Two runs would overwrite each other's rules, and the
//! lock excludes the runs of other agents on this cluster node too.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use backon::Retryable as _;
use trialnet_model::error::{Context as _, InfraCode, InfraError};
use trialnet_model::sync::lock;

use super::token::Claims;

/// The delays between attempts to lock a pod. The port-forward of a run that has just ended closes a little later.
const LOCK_RETRIES: [Duration; 10] = [Duration::from_millis(200); 10];

/// The pods that a connection may act on, by UID. Dropping the last copy of an entry releases the pod.
pub(super) type Granted = BTreeMap<String, Arc<PodLock>>;

/// A run's exclusive use of a pod.
pub(super) struct PodLock {
    run: String,
    _directory: File,
}

/// The agent's keys, and the pods of its cluster node.
#[derive(Default)]
pub(super) struct Access {
    keys: PathBuf,
    pod_logs: PathBuf,
    locks: Mutex<BTreeMap<String, Weak<PodLock>>>,
}

/// A pod, as the name of its log directory describes it.
struct Pod {
    namespace: String,
    name: String,
    uid: String,
    directory: PathBuf,
}

impl Pod {
    fn from_directory(directory: PathBuf) -> Option<Self> {
        // None of the three parts can contain an underscore.
        let mut parts = directory.file_name()?.to_str()?.split('_').map(str::to_owned);
        Some(Self {
            namespace: parts.next()?,
            name: parts.next()?,
            uid: parts.next()?,
            directory,
        })
    }
}

impl Access {
    /// `keys` has one file for each namespace, and `pod_logs` one directory for each pod.
    pub(super) fn new(keys: &Path, pod_logs: &Path) -> Self {
        Self {
            keys: keys.to_owned(),
            pod_logs: pod_logs.to_owned(),
            locks: Mutex::default(),
        }
    }

    /// Returns the key of a namespace; `None` if the agent does not serve it.
    pub(super) fn read_key(&self, namespace: &str) -> Option<Vec<u8>> {
        // The name comes from a client that has not authenticated, and must not select any other file.
        let is_name = namespace
            .chars()
            .all(|char| char.is_ascii_alphanumeric() || char == '-');
        if !is_name {
            return None;
        }
        let key = std::fs::read(self.keys.join(namespace)).ok()?;
        (!key.is_empty()).then_some(key)
    }

    /// Makes `granted` hold those pods of `claims` that exist on this cluster node.
    ///
    /// # Errors
    /// `infra/agent-refused` if one of them is in a namespace that the key does not cover, and `infra/attach-pods` if
    /// another run uses one.
    pub(super) async fn grant(&self, claims: &Claims, granted: &mut Granted) -> Result<(), InfraError> {
        granted.retain(|uid, held| claims.pods.contains(uid) && held.run == claims.run);
        if granted.len() == claims.pods.len() {
            return Ok(());
        }
        let entries = fs_err::read_dir(&self.pod_logs).context(InfraCode::AgentFailed, "cannot list the pods")?;
        let pods = entries.flatten().filter_map(|entry| Pod::from_directory(entry.path()));
        let new: Vec<_> = pods
            .filter(|pod| claims.pods.contains(&pod.uid) && !granted.contains_key(&pod.uid))
            .collect();
        if let Some(foreign) = new.iter().find(|pod| !claims.covers(&pod.namespace)) {
            let message = format!("the key of {:?} does not allow pod {:?}", claims.namespace, foreign.uid);
            return Err(InfraError::new(InfraCode::AgentRefused, message));
        }
        for pod in new {
            let attempt = || async { self.lock_pod(&pod, &claims.run) };
            let held = attempt.retry(LOCK_RETRIES.into_iter()).await?;
            granted.extend(held.map(|held| (pod.uid, held)));
        }
        Ok(())
    }

    /// Locks a pod for `run`, unless the run holds it already. Returns `None` if the pod is gone.
    fn lock_pod(&self, pod: &Pod, run: &str) -> Result<Option<Arc<PodLock>>, InfraError> {
        let mut locks = lock(&self.locks);
        locks.retain(|_, held| held.strong_count() > 0);
        if let Some(held) = locks.get(&pod.uid).and_then(Weak::upgrade)
            && held.run == run
        {
            return Ok(Some(held));
        }
        let Ok(directory) = File::open(&pod.directory) else {
            return Ok(None);
        };
        match directory.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(pod_in_use(&pod.name)),
            Err(TryLockError::Error(error)) => {
                return Err(InfraError::new(InfraCode::AgentFailed, "cannot lock a pod's directory").caused_by(error));
            }
        }
        let held = Arc::new(PodLock {
            run: run.to_owned(),
            _directory: directory,
        });
        locks.insert(pod.uid.clone(), Arc::downgrade(&held));
        Ok(Some(held))
    }
}

fn pod_in_use(name: &str) -> InfraError {
    let message = format!("{name} is targeted by another run, and the two runs' faults would be indistinguishable");
    InfraError::new(InfraCode::AttachPods, message).with_help("retry when that run has finished, or remove the faults")
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::SystemTime;

    use super::*;

    /// Creates the directories of an agent that serves `team`, on a cluster node with the pods `mine` and `theirs`.
    pub(in super::super) fn cluster_node() -> (tempfile::TempDir, Access) {
        let root = tempfile::tempdir().unwrap();
        for directory in ["keys", "pods/team_tm-0_mine", "pods/other_web_theirs"] {
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        std::fs::write(root.path().join("keys/team"), "key").unwrap();
        let access = Access::new(&root.path().join("keys"), &root.path().join("pods"));
        (root, access)
    }

    async fn grant(access: &Access, run: &str, pods: &[&str]) -> Result<Granted, InfraError> {
        let pods = pods.iter().map(|&uid| uid.to_owned()).collect();
        let (claims, mut granted) = (Claims::new(run, "team", pods, SystemTime::now()), Granted::new());
        access.grant(&claims, &mut granted).await.map(|()| granted)
    }

    #[test]
    fn a_client_cannot_choose_another_file_as_its_key() {
        let (root, access) = cluster_node();
        std::fs::write(root.path().join("known"), "text").unwrap();
        assert_eq!(access.read_key("team").unwrap(), b"key");
        for name in ["../known", root.path().join("known").to_str().unwrap(), "", "other"] {
            assert_eq!(access.read_key(name), None, "{name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_whole_uids_of_the_keys_namespace_are_granted() {
        let (_root, access) = cluster_node();
        let granted = grant(&access, "a", &["mine", "", "the", "gone"]).await.unwrap();
        assert_eq!(granted.keys().collect::<Vec<_>>(), ["mine"]);
        let refused = grant(&access, "a", &["mine", "theirs"]).await.err().unwrap();
        assert_eq!(refused.code(), InfraCode::AgentRefused);
    }

    #[tokio::test(start_paused = true)]
    async fn two_runs_never_hold_the_same_pod_even_through_two_agents() {
        let (_root, access) = cluster_node();
        let other_agent = Access::new(&access.keys, &access.pod_logs);
        let connections = (
            grant(&access, "a", &["mine"]).await,
            grant(&access, "a", &["mine"]).await,
        );
        assert!(connections.0.is_ok() && connections.1.is_ok());
        for agent in [&access, &other_agent] {
            let refused = grant(agent, "b", &["mine"]).await.err().unwrap();
            assert!(
                refused.message().starts_with("tm-0 is targeted by another run"),
                "{refused}"
            );
        }
        drop(connections);
        assert_eq!(grant(&other_agent, "b", &["mine"]).await.unwrap().len(), 1);
    }
}
