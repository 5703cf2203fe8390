//! A durable ring as its operator sees it: it may have a secret, and its nodes may change their addresses.

use harness::address::loopback;
use harness::binary::{debug_kvnode, empty_scratch, scratch};
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::ring::NODES;
use harness::{Res, Ring, cli, http};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

/// The limit on anything that should happen soon.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);
/// The file of the user `app`, who may write all keys.
pub(super) const CREDENTIAL: &str = "app.credential";
const SECRET: &str = "ring.secret";
/// Each check starts the command line.
const CHECK_PAUSE: Duration = Duration::from_millis(300);

pub(crate) struct Site {
    folder: PathBuf,
    pub(crate) ips: [Ipv4Addr; NODES],
    nodes: [Option<Node>; NODES],
    flags: Vec<&'static str>,
    is_secured: bool,
    /// How long the nodes keep commit ids, if not for the default time.
    retention: Option<Duration>,
    is_paused: [bool; NODES],
    /// The program of the nodes that start, if not the one under test.
    program: Option<PathBuf>,
    /// The program that the ring began with. It stays the command line, because nodes are upgraded before
    /// their clients.
    first_program: Option<PathBuf>,
}

impl Site {
    pub(crate) fn start(flags: &[&'static str]) -> Res<Site> {
        Site::start_with(flags, false, None, None)
    }

    /// A ring that keeps commit ids only for this long.
    pub(crate) fn start_forgetful(flags: &[&'static str], retention: Duration) -> Res<Site> {
        // A release build has no test hooks, and would keep the default retention.
        Site::start_with(flags, false, Some(retention), Some(debug_kvnode()?.to_owned()))
    }

    /// A ring of an earlier release.
    pub(super) fn start_from(program: PathBuf) -> Res<Site> {
        Site::start_with(&[], false, None, Some(program))
    }

    /// Makes nodes start with the program under test from now on.
    pub(super) fn use_current_program(&mut self) {
        self.program = None;
    }

    pub(crate) fn start_secured(flags: &[&'static str]) -> Res<Site> {
        let site = Site::start_with(flags, true, None, None)?;
        site.replace_credential(&site.run(&["user", "add", "app", "--write", "", "--credential"])?)?;
        Ok(site)
    }

    fn start_with(
        flags: &[&'static str],
        is_secured: bool,
        retention: Option<Duration>,
        program: Option<PathBuf>,
    ) -> Res<Site> {
        let (folder, ips) = (empty_scratch("site")?, [2, 3, 4].map(loopback));
        let (nodes, is_paused) = ([const { None }; NODES], [false; NODES]);
        let first_program = program.clone();
        let mut site = Site {
            folder,
            ips,
            nodes,
            flags: Vec::new(),
            is_secured,
            retention,
            is_paused,
            program,
            first_program,
        };
        if is_secured {
            cli::run(&["secret", "new", &site.path(SECRET)])?;
        }
        site.recreate(flags)?;
        site.wait_healthy().map(|()| site)
    }

    /// Replaces the ring by an empty one with further flags, and does not wait for it.
    pub(crate) fn recreate(&mut self, flags: &[&'static str]) -> Res<()> {
        self.nodes.fill_with(|| None);
        self.flags.extend(flags);
        empty_scratch("data")?;
        (0..NODES).try_for_each(|index| self.spawn(index))
    }

    fn spawn(&mut self, index: usize) -> Res<()> {
        let (data, secret) = (scratch(&format!("data/{index}"))?, self.path(SECRET));
        let node =
            Ring::at(&[self.ips[index]]).flags(&self.flags).flags(&["--data-dir", &data.to_string_lossy()]);
        let node = node.env(&[("WIRE_TEST_PARTITIONS", "16"), ("WIRE_TEST_SKIP_PROBATION", "1")]);
        let retention_ms = self.retention.map(|retention| retention.as_millis().to_string());
        let node =
            node.env(retention_ms.as_deref().map(|ms| ("WIRE_TEST_COMMIT_RETENTION_MS", ms)).as_slice());
        let node = if self.is_secured { node.flags(&["--secret-file", &secret]) } else { node };
        let node = self.program.iter().fold(node, |node, program| node.program(program));
        self.nodes[index] = Some(node.join(&self.ips)?);
        Ok(())
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.join(name).to_string_lossy().into_owned()
    }

    pub(crate) fn credential(&self) -> Option<String> {
        self.is_secured.then(|| self.path(CREDENTIAL))
    }

    pub(crate) fn replace_credential(&self, line: &str) -> Res<()> {
        let new = self.path("new.credential");
        let replaced = std::fs::write(&new, line).and_then(|()| std::fs::rename(&new, self.path(CREDENTIAL)));
        replaced.map_err(|e| format!("cannot write the credential: {e}"))
    }

    /// The nodes that run and are not paused.
    fn awake(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().zip(self.is_paused).filter(|(_, is_paused)| !is_paused).flat_map(|(node, _)| node)
    }

    pub(crate) fn endpoints(&self) -> String {
        self.awake().map(Node::endpoint).collect::<Vec<_>>().join(",")
    }

    pub(crate) fn node(&self, index: usize) -> Res<&Node> {
        self.nodes[index].as_ref().ok_or_else(|| format!("node {index} does not run"))
    }

    pub(crate) fn kill(&mut self, index: usize) -> Res<()> {
        self.nodes[index].take().ok_or_else(|| format!("node {index} does not run"))?.kill()
    }

    pub(super) fn pause(&mut self, index: usize) -> Res<()> {
        self.is_paused[index] = true;
        self.node(index)?.signal("STOP")
    }

    pub(super) fn resume(&mut self, index: usize) -> Res<()> {
        self.is_paused[index] = false;
        self.node(index)?.signal("CONT")
    }

    /// Loads a backup into a ring that awaits it, and waits until the ring is healthy.
    pub(super) fn restore(&self, backup: &str) -> Res<()> {
        until("the backup is restored", TIMEOUT, || self.run(&["restore", backup]))?;
        self.wait_healthy()
    }

    /// Starts a killed node, and waits until the ring is healthy.
    pub(crate) fn restart(&mut self, index: usize) -> Res<()> {
        self.restart_at(index, self.ips[index])
    }

    pub(crate) fn restart_at(&mut self, index: usize, ip: Ipv4Addr) -> Res<()> {
        self.ips[index] = ip;
        self.spawn(index)?;
        self.wait_healthy()
    }

    fn output(&self, args: &[&str]) -> Res<cli::Output> {
        let (endpoints, secret) = (self.endpoints(), self.path(SECRET));
        let mut env = vec![("KVNODE_ENDPOINT", endpoints.as_str())];
        env.extend(self.is_secured.then_some(("KVNODE_SECRET_FILE", secret.as_str())));
        match &self.first_program {
            Some(program) => cli::run_program(program, args, &env),
            None => cli::run_with(args, &env),
        }
    }

    /// Runs a command as the administrator, and returns its output.
    pub(crate) fn run(&self, args: &[&str]) -> Res<String> {
        let out = self.output(args)?;
        ensure(out.code == Some(0), || format!("kvnode {args:?} gave {out:?}")).map(|()| out.stdout)
    }

    fn wait(&self, what: &str, check: impl Fn() -> Res<()>) -> Res<()> {
        until(what, TIMEOUT, || check().inspect_err(|_| sleep(CHECK_PAUSE)))
    }

    /// It ignores findings, which a busy machine causes.
    pub(crate) fn wait_healthy(&self) -> Res<()> {
        self.nodes.iter().flatten().map(Node::endpoint).try_for_each(|endpoint| {
            self.wait("the ring is healthy", || {
                self.run(&["healthcheck", "--endpoint", &endpoint])?;
                let status = self.output(&["status", "--endpoint", &endpoint])?;
                ensure(status.stdout.contains("can lose 1 node"), || format!("{status:?}"))
            })
        })
    }

    /// Waits until the ring has no commit id, for at least the shortened retention.
    pub(super) fn wait_ids_forgotten(&self) -> Res<()> {
        sleep(self.retention.ok_or("the ring keeps ids for too long")?);
        self.wait("the commit ids are forgotten", || {
            self.awake().try_for_each(|node| {
                let (_, metrics) = http::get(node.client_addr(), "/metrics")?;
                let ids =
                    metrics.lines().find_map(|line| line.strip_prefix("kvnode_transaction_commit_ids "));
                ensure(ids == Some("0"), || format!("{} has {ids:?}", node.ip()))
            })
        })
    }

    pub(crate) fn wait_for_no_lock(&self) -> Res<()> {
        self.wait("no lock is left", || {
            let keys = self.run(&["ls", "", "--collection", "locks"])?;
            ensure(keys.is_empty(), || keys)
        })
    }
}
