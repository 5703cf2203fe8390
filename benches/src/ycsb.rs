//! The core workloads of Cooper et al. 2010, *Benchmarking cloud serving systems with YCSB*, on this crate's
//! records.

use crate::keys::{Keys, Zipfian};
use harness::Res;
use tonic::transport::Channel;

/// A mix of operations on Zipfian keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ycsb {
    /// Half reads, half updates.
    A,
    /// 95 % reads, 5 % updates.
    B,
    /// Only reads.
    C,
    /// Half reads, half read-modify-writes. As in YCSB, that is a read and then an unconditional write.
    F,
}

/// One operation of a workload.
#[derive(Debug)]
pub struct YcsbOperation {
    key: String,
    reads: bool,
    writes: bool,
}

impl Ycsb {
    /// Draws the next operation.
    pub fn draw(self, zipfian: &Zipfian, keys: &mut Keys) -> YcsbOperation {
        let write_percent = match self {
            Ycsb::A | Ycsb::F => 50,
            Ycsb::B => 5,
            Ycsb::C => 0,
        };
        let writes = keys.below(100) < write_percent;
        YcsbOperation { key: zipfian.draw(keys), reads: !writes || self == Ycsb::F, writes }
    }
}

impl YcsbOperation {
    /// Runs the operation with an API's read and write.
    pub async fn run<R: Future<Output = Res<()>>, W: Future<Output = Res<()>>>(
        self,
        channel: Channel,
        read: fn(Channel, String) -> R,
        write: fn(Channel, String) -> W,
    ) -> Res<()> {
        if self.reads {
            read(channel.clone(), self.key.clone()).await?;
        }
        if self.writes {
            write(channel, self.key).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_workload_has_its_share_of_reads_and_writes() {
        let (zipfian, mut keys) = (Zipfian::new(10), Keys::new(1, 10));
        for (work, reads, writes) in
            [(Ycsb::A, 50, 50), (Ycsb::B, 95, 5), (Ycsb::C, 100, 0), (Ycsb::F, 100, 50)]
        {
            let drawn: Vec<YcsbOperation> = (0..10_000).map(|_| work.draw(&zipfian, &mut keys)).collect();
            assert!(drawn.iter().filter(|op| op.reads).count().abs_diff(reads * 100) < 200, "{work:?}");
            assert!(drawn.iter().filter(|op| op.writes).count().abs_diff(writes * 100) < 200, "{work:?}");
        }
    }
}
