//! The zone of a node that has no `--zone`.

use crate::Layers;
use ring::Zone;

/// The zone of this machine. All nodes that cannot recognise theirs share one, because any of them may share a machine.
pub(crate) fn zone() -> Option<Zone> {
    if platform::is_boot_id_masked() {
        return Zone::try_from(format!("{}unknown", Zone::MACHINE_PREFIX)).ok();
    }
    Zone::of_machine(&platform::boot_id()?)
}

pub(crate) fn warning(layers: &Layers) -> Option<String> {
    let text = "this container hides its machine's boot ID, as LXC and systemd-nspawn do, so all such nodes count as one \
        machine; give every node of the ring, also outside containers, the name of its host in --zone (KVNODE_ZONE)";
    (layers.get("zone").0.is_empty() && platform::is_boot_id_masked()).then(|| text.to_owned())
}
