use super::Impact;
use crate::fault::disk::{DiskError, DiskFault};
use crate::{Disruption, Impairment, KubeNodeAction, LinkSet, Ms, ProcessAction, Removal, STOP_GRACE, VolumeCondition};

const KILL: Disruption = Disruption::Process(ProcessAction::Kill);
const PAUSE: Disruption = Disruption::Process(ProcessAction::Pause);

fn delay(latency: Ms, jitter: Ms) -> Disruption {
    Disruption::Link(LinkSet::OfTargets, Impairment::Delay { latency, jitter })
}

fn disk_io(latency: Ms, error: Option<(DiskError, u8)>) -> Disruption {
    Disruption::DiskIo(DiskFault {
        operations: Vec::new(),
        latency,
        error,
    })
}

#[test]
fn voting_follows_from_the_other_aspects() {
    let evict = Disruption::Process(ProcessAction::RemovePod(Removal::Evict));
    for (disruption, takes_offline, may_stay_online) in [
        (KILL, true, false),
        (PAUSE, true, false),
        (evict, true, false),
        (Disruption::KubeNode(KubeNodeAction::Drain), true, true),
        (Disruption::Volume(VolumeCondition::ReadOnly), true, true),
        (disk_io(Ms(0), Some((DiskError::Io, 1))), true, true),
        (disk_io(Ms(10), None), false, false),
        (Disruption::KubeNode(KubeNodeAction::Cordon), false, false),
        (Disruption::Link(LinkSet::OfTargets, Impairment::Cut), false, false),
    ] {
        let impact = disruption.impact();
        assert_eq!(impact.takes_offline(), takes_offline, "{disruption:?}");
        assert_eq!(impact.may_stay_online(), may_stay_online, "{disruption:?}");
    }
}

#[test]
fn effects_on_different_aspects_add_up() {
    let power_loss = Impact::of(&[KILL, Disruption::DiscardWrites { torn: false }]);
    assert!(power_loss.keeps_dead());
    assert!(power_loss.discards_writes());
    assert!(!power_loss.blocks_writes());
}

#[test]
fn the_longest_delay_counts() {
    let delays = [delay(Ms(40), Ms(5)), delay(Ms(30), Ms(20)), delay(Ms(10), Ms(0))];
    assert_eq!(Impact::of(&delays).max_delay(), Ms(50));
    let with_disk = [delay(Ms(40), Ms(0)), disk_io(Ms(20), None)];
    assert_eq!(Impact::of(&with_disk).max_delay(), Ms(100));
}

#[test]
fn a_process_is_never_both_paused_and_down() {
    let stop = Disruption::Process(ProcessAction::Stop);
    for disruptions in [[PAUSE, stop.clone()], [stop, PAUSE]] {
        let impact = Impact::of(&disruptions);
        assert!(impact.keeps_dead());
        assert!(!impact.pauses());
        assert_eq!(impact.injection_time(), STOP_GRACE);
    }
}
