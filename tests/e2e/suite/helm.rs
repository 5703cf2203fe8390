//! The Helm chart. The checks are in the scripts of the folder `helm`.

use crate::kube_apiserver::server::{self, ApiServer};
use crate::{etcd, kubernetes};
use harness::python::{self, MANIFESTS};
use harness::s3::S3;
use harness::{Res, Ring, binary, network};

const KUBECONFIG: &str = "/run/kubeconfig";

pub(crate) fn cluster_missing() -> Option<String> {
    etcd::missing("kube-scheduler", "--version").or_else(kubernetes::update::missing)
}

fn run(script: &str, args: &[&str]) -> Res<()> {
    let script = binary::workspace().join("tests/e2e/suite/helm").join(script);
    print!("{}", python::run(&python::interpreter(MANIFESTS)?, &script, args)?);
    Ok(())
}

/// Without a cluster, the chart passes `helm lint`, fits the schemas, refuses wrong values and agrees with
/// the manifests.
pub(crate) fn rendered() -> Res<()> {
    run("rendered.py", &[env!("CARGO_PKG_VERSION")])
}

/// The life of a release under the real API server, controllers and scheduler. Its pods run as processes.
pub(crate) fn installed() -> Res<()> {
    let mut ring = Ring::namespaces(1)?.prepare()?;
    ring.secure()?;
    server::create_credentials(&ring)?;
    ring.start_missing()?;
    let _server = ApiServer::start(&ring)?;
    std::fs::write(KUBECONFIG, server::kubeconfig().to_string()).map_err(|e| e.to_string())?;
    let s3 = S3::start(network::HOST)?;

    let program = binary::kvnode()?.to_string_lossy();
    let folder = binary::empty_scratch("cluster")?.to_string_lossy().into_owned();
    let variables = s3.env().map(|(name, value)| format!("{name}={value}"));
    let mut args = vec![&*program, KUBECONFIG, folder.as_str()];
    args.extend(variables.iter().map(String::as_str));
    run("installed.py", &args)
}
