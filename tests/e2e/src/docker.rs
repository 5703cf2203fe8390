//! Containers through the `docker` command. Dropping a value removes the resource that it represents.

use crate::Res;
use crate::binary::{kvnode, scratch, workspace};
use crate::daemon::output;
use crate::machines;
use crate::poll::until;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The network of the three-container example.
pub const SUBNET: &str = "10.2.1.0/24";
/// A swarm frees a stopped container's address only after a moment.
const ADDRESS_FREED_WITHIN: Duration = Duration::from_mins(1);

/// Why container tests cannot run here, if they cannot.
pub fn missing() -> Option<String> {
    let client = Command::new("docker").args(["version", "--format", "{{.Server.Version}}"]).output();
    match client {
        Err(_) => Some("there is no docker command".to_owned()),
        Ok(out) if !out.status.success() => {
            let reason = String::from_utf8_lossy(&out.stderr);
            let first = reason.lines().next().unwrap_or("it gave no reason");
            Some(format!("no container engine answers (is it started, and are you root?): {first}"))
        }
        Ok(_) => None,
    }
}

/// A name that no other run uses.
fn unique(what: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!("kvnode-test-{}-{what}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Runs `docker` and returns its output.
pub fn docker(args: &[&str]) -> Res<String> {
    let out = Command::new("docker").args(args).output().map_err(|e| format!("cannot run docker: {e}"))?;
    if !out.status.success() {
        return Err(format!("docker {}: {}", args.join(" "), String::from_utf8_lossy(&out.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
}

fn remove(args: &[&str]) {
    if let Err(e) = docker(args) {
        eprintln!("left behind: {e}");
    }
}

/// The `docker` arguments that build the image `name`. The build context holds only the binary, so that
/// nothing else is sent to the engine.
pub fn arguments_to_build(name: &str) -> Res<Vec<String>> {
    arguments_to_build_from(workspace(), kvnode()?, name)
}

/// Like [`arguments_to_build`], with the Dockerfile of this source tree and this program.
pub fn arguments_to_build_from(tree: &Path, program: &Path, name: &str) -> Res<Vec<String>> {
    let context = scratch("image")?;
    std::fs::copy(program, context.join("kvnode")).map_err(|e| format!("cannot copy the program: {e}"))?;
    let mut words = vec!["build", "--quiet", "--target", "prebuilt", "--tag", name];
    // The gate tests the debug build, which is linked dynamically. For a static program, `ldd` fails or lists
    // no path.
    let linked = output(Command::new("ldd").arg(program)).unwrap_or_default();
    let libraries: Vec<&str> = linked.split_whitespace().filter(|word| word.starts_with('/')).collect();
    if !libraries.is_empty() {
        output(Command::new("cp").args(["--parents", "--dereference"]).args(libraries).arg(&context))?;
        words.extend(["--build-arg", "BINARY=."]);
    }
    let file = tree.join("Dockerfile");
    let (file, context) = (file.to_string_lossy(), context.to_string_lossy());
    words.extend(["--file", &file, &context]);
    Ok(words.into_iter().map(str::to_owned).collect())
}

/// The image that the workspace's Dockerfile builds from the program under test.
#[derive(Debug)]
pub struct Image {
    name: String,
}

impl Image {
    /// Builds it.
    pub fn build() -> Res<Image> {
        Image::build_from(workspace(), kvnode()?)
    }

    /// Builds the image of another source tree and program.
    pub fn build_from(tree: &Path, program: &Path) -> Res<Image> {
        let image = Image { name: unique("image") };
        let arguments = arguments_to_build_from(tree, program, &image.name)?;
        docker(&arguments.iter().map(String::as_str).collect::<Vec<_>>())?;
        Ok(image)
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for Image {
    fn drop(&mut self) {
        remove(&["rmi", "--force", &self.name]);
    }
}

/// The command of Docker Compose, by one of its two names; none if there is none.
fn compose_command() -> Option<Command> {
    let plugin = || {
        let mut command = Command::new("docker");
        command.arg("compose");
        command
    };
    let alone = || Command::new("docker-compose");
    let works = |mut c: Command| c.arg("version").output().is_ok_and(|o| o.status.success());
    if works(plugin()) { Some(plugin()) } else { works(alone()).then(alone) }
}

/// Why the Compose tests cannot run here, if they cannot.
pub fn compose_missing() -> Option<String> {
    missing().or_else(|| compose_command().is_none().then(|| "there is no docker compose".to_owned()))
}

/// A running Compose project. Dropping it takes the project down, and deletes its volumes.
#[derive(Debug)]
pub struct Composed {
    folder: PathBuf,
    files: Vec<String>,
    image: String,
    /// Unique, so that the volumes of a developer's own project are never used or deleted.
    project: String,
}

impl Composed {
    /// Starts the project from this image. `folder` holds the Compose files and the files they refer to.
    pub fn start(image: &Image, folder: &Path, files: &[&str]) -> Res<Composed> {
        let files = files.iter().flat_map(|f| ["--file".to_owned(), (*f).to_owned()]).collect();
        let composed = Composed {
            folder: folder.to_owned(),
            files,
            image: image.name.clone(),
            project: unique("compose"),
        };
        composed.run(&["up", "--detach", "--no-build"])?;
        Ok(composed)
    }

    /// The engine's name for one of the project's networks.
    pub fn network(&self, name: &str) -> String {
        format!("{}_{name}", self.project)
    }

    /// Deletes one of the project's volumes.
    pub fn remove_volume(&self, name: &str) -> Res<()> {
        docker(&["volume", "rm", &format!("{}_{name}", self.project)]).map(drop)
    }

    /// Runs a Compose command on the project.
    pub fn run(&self, args: &[&str]) -> Res<()> {
        self.run_with(args, &[])
    }

    /// Like [`Composed::run`], with these variables.
    pub fn run_with(&self, args: &[&str], variables: &[(&str, &str)]) -> Res<()> {
        let mut command = compose_command().ok_or("there is no docker compose")?;
        command.current_dir(&self.folder).env("KVNODE_IMAGE", &self.image).env_remove("DATA_DIR");
        command
            .envs(variables.iter().copied())
            .args(["--project-name", &self.project])
            .args(&self.files)
            .args(args);
        let out = command.output().map_err(|e| format!("cannot run docker compose: {e}"))?;
        if out.status.success() {
            return Ok(());
        }
        Err(format!("docker compose {}: {}", args.join(" "), String::from_utf8_lossy(&out.stderr).trim()))
    }
}

impl Drop for Composed {
    fn drop(&mut self) {
        if let Err(e) = self.run(&["down", "--volumes", "--timeout", "10"]) {
            eprintln!("left behind: {e}");
        }
    }
}

/// A network of its own for the containers of one test.
#[derive(Debug)]
pub struct Network {
    id: String,
}

impl Network {
    /// Makes the network 10.2.1.0/24.
    pub fn create() -> Res<Network> {
        let id = docker(&["network", "create", "--subnet", SUBNET, &unique("net")])?;
        Ok(Network { id })
    }

    /// Its id.
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        remove(&["network", "rm", &self.id]);
    }
}

/// A container that runs a node.
#[derive(Debug)]
pub struct Container {
    id: String,
    pub(crate) client_addr: SocketAddr,
    /// The process id of the machine that it runs on, unless that is this one.
    machine: Option<u32>,
    /// What must outlive it.
    _shared: Option<Arc<(Network, Image)>>,
}

impl Container {
    /// Starts a node with `LISTEN_ADDRESS` and `JOIN_IP` set and port 8000 published.
    pub(crate) fn start(shared: &Arc<(Network, Image)>, ip: Ipv4Addr, join: &str) -> Res<Container> {
        let (network, image) = &**shared;
        let (ip, listen, join) = (ip.to_string(), format!("LISTEN_ADDRESS={ip}"), format!("JOIN_IP={join}"));
        let settings = ["--network", &network.id, "--ip", &ip, "--env", &listen, "--env", &join];
        let mut container = Container::run(image, &settings)?;
        container._shared = Some(Arc::clone(shared));
        Ok(container)
    }

    /// Starts a node on a machine, with these arguments of `docker create`, and port 8000 published at
    /// `client_addr`.
    pub(crate) fn start_on(machine: u32, client_addr: SocketAddr, args: &[&str]) -> Res<Container> {
        let mut container =
            Container { id: String::new(), client_addr, machine: Some(machine), _shared: None };
        let ports = format!("{}:8000", client_addr.port());
        container.id = output(container.docker(&["create", "--publish", &ports]).args(args))?;
        container.restart().map(|()| container)
    }

    /// A command for its engine.
    fn docker(&self, args: &[&str]) -> Command {
        let mut command = self.machine.map_or_else(|| Command::new("docker"), machines::enter);
        command.args(self.machine.map(|_| "docker")).args(args);
        command
    }

    /// Starts a node with these further arguments of `docker run`.
    pub fn run(image: &Image, settings: &[&str]) -> Res<Container> {
        let name = unique("node");
        let fixed = ["run", "--detach", "--read-only", "--cap-drop", "ALL", "--name", &name];
        let port = ["--publish", "127.0.0.1::8000", image.name()];
        let id = docker(&[&fixed[..], settings, &port[..]].concat())?;
        let mut container =
            Container { id, client_addr: (Ipv4Addr::LOCALHOST, 0).into(), machine: None, _shared: None };
        container.find_endpoint()?;
        Ok(container)
    }

    fn find_endpoint(&mut self) -> Res<()> {
        let mapped = docker(&["port", &self.id, "8000/tcp"])
            .map_err(|e| format!("it does not run: {e}; its output:\n{}", self.log()))?;
        self.client_addr =
            mapped.lines().next().unwrap_or_default().parse().map_err(|e| format!("{mapped}: {e}"))?;
        Ok(())
    }

    /// Its id.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The published client address, as seen from the host.
    pub fn endpoint(&self) -> String {
        self.client_addr.to_string()
    }

    /// The last lines of the container's log.
    pub fn log(&self) -> String {
        let out = self.docker(&["logs", "--tail", "50", &self.id]).output();
        out.map_or_else(
            |e| e.to_string(),
            |o| format!("{}{}", String::from_utf8_lossy(&o.stdout), String::from_utf8_lossy(&o.stderr)),
        )
    }

    /// `docker kill`.
    pub fn kill(&self) -> Res<()> {
        output(&mut self.docker(&["kill", &self.id])).map(|_| ())
    }

    /// `docker start` after it ended.
    pub fn restart(&mut self) -> Res<()> {
        let mut start = self.docker(&["start", &self.id]);
        if self.machine.is_some() {
            return until("the container starts", ADDRESS_FREED_WITHIN, || output(&mut start)).map(drop);
        }
        output(&mut start)?;
        self.find_endpoint()
    }

    /// `docker stop`, and the exit code.
    pub fn stop(&self) -> Res<i32> {
        output(&mut self.docker(&["stop", "--time", "10", &self.id]))?;
        let code = output(&mut self.docker(&["inspect", "--format", "{{.State.ExitCode}}", &self.id]))?;
        code.parse().map_err(|_| format!("not an exit code: {code}"))
    }

    /// Waits until the engine's own health check calls it healthy.
    pub fn wait_healthy(&self, limit: Duration) -> Res<()> {
        until("the container is healthy", limit, || {
            match output(&mut self.docker(&["inspect", "--format", "{{.State.Health.Status}}", &self.id]))?
                .as_str()
            {
                "healthy" => Ok(()),
                other => Err(format!("it is {other}; its output:\n{}", self.log())),
            }
        })
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // The others disappear with their machines.
        if self.machine.is_none() {
            remove(&["rm", "--force", "--volumes", &self.id]);
        }
    }
}
