//! Two unmodified Patroni instances that use Consul's API for their lock, and register with HTTP checks.

use super::failover::{self, Pair};
use super::site::Site;
use crate::patroni::instance::{FIRST, Instance, SECOND, TIMEOUT};
use harness::Res;
use harness::poll::{ensure, until};

impl Pair for [Instance; 2] {
    fn is_active(&self, server: usize) -> bool {
        self[server].sql("SELECT pg_is_in_recovery()").is_ok_and(|answer| answer == "f")
    }

    fn write(&self, server: usize) -> Res<String> {
        self[server].insert()
    }

    fn records(&self, server: usize) -> Res<Vec<String>> {
        Ok(self[server].sql("SELECT id FROM rows")?.lines().map(str::to_owned).collect())
    }

    fn wait_listed(&self, site: &Site, server: usize) -> Res<()> {
        site.wait_ports("db?passing&tag=primary", &[self[server].sql_port])
    }

    fn wait_standby(&self, site: &Site, server: usize) -> Res<()> {
        // The role outlasts a restart of the primary, and a standby that has missed the new timeline is not
        // promoted.
        until("the standby streams", TIMEOUT, || {
            let state = self[1 - server].sql("SELECT state || ' ' || sync_state FROM pg_stat_replication")?;
            ensure(state == "streaming sync", || state)
        })?;
        self[server].wait_role("synchronous")?;
        site.wait_ports("db?passing&tag=replica", &[self[server].sql_port])
    }
}

pub(crate) fn faults() -> Res<()> {
    let mut site = Site::start_for("Patroni")?;
    site.restart_agent()?;
    let store = site.snippet("consul:")?;
    let first = FIRST.start(&store)?;
    FIRST.wait_role("primary").map_err(|e| first.explain(&e))?;
    FIRST.sql("CREATE TABLE rows (id uuid DEFAULT gen_random_uuid())")?;
    failover::run(&mut site, &[FIRST, SECOND], vec![first, SECOND.start(&store)?])
}
