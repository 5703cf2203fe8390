//! Warns a node without `--zone` that cannot recognise its machine.

use crate::Layers;

pub(crate) fn warning(layers: &Layers) -> Option<String> {
    let text = "this container hides its machine's boot ID, as LXC and systemd-nspawn do, so all such nodes count as one \
        machine; give every node of the ring, also outside containers, the name of its host in --zone (KVNODE_ZONE)";
    (layers.get("zone").0.is_empty() && platform::is_boot_id_masked()).then(|| text.to_owned())
}
