//! The part of `dht::Core` that toy stores do not need.

/// Implements the methods about connections, disks, memory and traces, of which a toy store has none.
macro_rules! unused_core_methods {
    () => {
        fn operation_limits(&self) -> (usize, core::time::Duration) {
            let config = dht::Config::default();
            (config.operations_max, config.operation_deadline)
        }
        fn prefetch(&self, _: &[messages::Message]) {}
        fn needs_exact_timeout(&self) -> bool {
            false
        }
        fn handle_connection_lost(&mut self, _: ring::Time, _: ring::NodeRef) {}
        fn handle_address(
            &mut self,
            _: ring::Time,
            _: std::net::SocketAddr,
            _: messages::api::AddressReport,
        ) {
        }
        fn handle_peer_protocol(&mut self, _: ring::NodeRef, _: messages::compat::Protocol) {}
        fn poll_write(&mut self) -> Option<messages::storage::WriteBatch> {
            None
        }
        fn handle_synced(&mut self, _: ring::Time, _: u64) {}
        fn set_disk_full(&mut self, _: bool) {}
        fn set_wal_space(&mut self, _: messages::storage::WalSpace) {}
        fn set_disk_gone(&mut self) {}
        fn poll_scrub(&mut self) -> bool {
            false
        }
        fn handle_scrubbed(&mut self, _: bool) {}
        fn rewrite_wal(&mut self, _: u64) {}
        fn wal_peak_bytes(&self) -> u64 {
            0
        }
        fn handle_packet_size(&mut self, _: ring::NodeRef, _: Option<u16>) {}
        fn handle_peer_activity(&mut self, _: ring::Time, _: ring::NodeRef) {}
        fn handle_link(&mut self, _: ring::Time, _: ring::NodeRef, _: messages::link::LinkEvent) {}
        fn accepts(&self, _: Option<ring::RingId>, _: &messages::Message) -> bool {
            true
        }
        fn set_trace(&mut self, _: Option<messages::Trace>) {}
        fn poll_report(&mut self) -> Option<messages::tx_report::TxReport> {
            None
        }
        fn memory_usage(&self) -> dht::MemoryUsage {
            dht::MemoryUsage::default()
        }
        fn set_external_memory(&mut self, _: dht::ExternalMemory) {}
        fn set_growth_paused(&mut self, _: bool) {}
        fn defragment(&mut self, _: &mut dht::DefragmentCursor, _: &mut dyn store::defragment::Heap) -> bool {
            true
        }
        fn set_waited(&mut self, _: core::time::Duration) {}
    };
}

pub(super) use unused_core_methods;
