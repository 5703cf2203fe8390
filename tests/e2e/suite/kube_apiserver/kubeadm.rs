//! kubeadm's preflight checks, with a ring as the external etcd.

use super::secured_ring;
use super::server::USER;
use harness::Res;
use harness::binary::scratch;
use harness::daemon::output;
use harness::network::HOST;
use harness::poll::ensure;
use harness::ring::secured::{CA_FILE, Certificate};
use serde_json::json;
use std::process::Command;

/// The checks of the machine, which is not prepared for a kubelet.
const MACHINE_CHECKS: &str = "SystemVerification,NumCPU,Mem,Swap,CRI,ContainerRuntimeVersion,KubeletVersion,\
    FileExisting-conntrack,FileExisting-cp,FileExisting-losetup,FileExisting-mount,\
    FileContent--proc-sys-net-ipv4-ip_forward";

pub(crate) fn preflight() -> Res<()> {
    let mut ring = secured_ring()?;
    ring.start_missing()?;
    let endpoints: Vec<String> =
        ring.endpoints().iter().map(|endpoint| format!("https://{endpoint}")).collect();
    println!("{}", run_preflight(&endpoints)?);
    // The check does ask the ring.
    ring.kill_all()?;
    let refusal = run_preflight(&endpoints[..1]).err().unwrap_or_default();
    ensure(refusal.contains("[ERROR ExternalEtcdVersion]"), || format!("without a ring: {refusal}"))
}

fn run_preflight(endpoints: &[String]) -> Res<String> {
    let (folder, client) = (scratch("kubeadm")?, Certificate::named(USER));
    let kubeadm = output(Command::new("sh").args(["-c", "command -v kubeadm"]))?;
    let init = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "InitConfiguration",
        "localAPIEndpoint": { "advertiseAddress": HOST.to_string() },
        "nodeRegistration": { "name": "localhost", "criSocket": "unix:///run/no-runtime.sock" },
    });
    let cluster = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration",
        "kubernetesVersion": output(Command::new(&kubeadm).args(["version", "-o", "short"]))?,
        "etcd": { "external": {
            "endpoints": endpoints, "caFile": CA_FILE, "certFile": client.cert_file, "keyFile": client.key_file,
        } },
    });
    let config = folder.join("config.yaml");
    std::fs::write(&config, format!("---\n{init}\n---\n{cluster}\n"))
        .map_err(|e| format!("cannot write the config: {e}"))?;
    // A dry run pulls no images, and without a search path kubeadm runs none of the machine's programs.
    let mut command = Command::new(kubeadm);
    command.env_clear().env("KUBEADM_INIT_DRYRUN_DIR", &folder).args([
        "init",
        "phase",
        "preflight",
        "--dry-run",
    ]);
    output(command.arg("--config").arg(config).args(["--ignore-preflight-errors", MACHINE_CHECKS]))
}
