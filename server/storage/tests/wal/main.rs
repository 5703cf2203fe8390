//! The data directory under crashes, power cuts, damage and full disks.

mod codec;
mod crashes;
mod damage;
mod directory;
mod full_disks;
mod golden;
mod memory_disk;
mod needed_streams;
mod os_disk;
mod recent;
mod samples;
mod scrub;
mod support;
