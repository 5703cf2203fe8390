//! Measures this node's use of CPU, memory and disk.

use crate::convert::to_u32;
use crate::info::ServerInfo;
use core::time::Duration;
use proto::v1::Resources;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct ResourceMeter {
    cores: u32,
    measured_at: Instant,
    cpu_time: Duration,
}

fn process_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

impl ResourceMeter {
    pub(crate) fn start() -> ResourceMeter {
        let cores = std::thread::available_parallelism().map_or(1, |cores| to_u32(cores.get()));
        ResourceMeter { cores, measured_at: Instant::now(), cpu_time: process_cpu_time() }
    }

    /// The current use of memory and disk, and the average use of CPU since the last call.
    pub(crate) fn measure(&mut self, info: &ServerInfo) -> Resources {
        let (now, cpu_time) = (Instant::now(), process_cpu_time());
        let millicores =
            cpu_time.saturating_sub(self.cpu_time).as_micros() / (now - self.measured_at).as_millis().max(1);
        (self.measured_at, self.cpu_time) = (now, cpu_time);
        let memory = crate::memory::to_proto(&info.budget);
        Resources {
            cpu_millicores: u32::try_from(millicores).unwrap_or(u32::MAX),
            cores: self.cores,
            data_bytes: memory.data_bytes_max.saturating_sub(memory.data_bytes_free),
            data_bytes_max: memory.data_bytes_max,
            disk_used_bytes: info.disk.as_ref().map_or(0, |disk| disk.used_bytes()),
            disk_free_bytes: info.disk.as_ref().map_or(0, |disk| disk.free_bytes()),
        }
    }
}
