//! Python virtual environments under the target directory, with the packages the tests need.

use crate::Res;
use crate::binary::target_dir;
use std::path::{Path, PathBuf};
use std::process::Command;

/// PyPI packages, and the modules whose import proves that they are installed.
#[derive(Clone, Copy, Debug)]
pub struct Packages {
    /// Package names for `pip install`.
    pub names: &'static [&'static str],
    /// Comma-separated module names for `import`.
    pub modules: &'static str,
}

/// Packages for a gRPC client, and to build `client/python` offline.
pub const GRPC: Packages = Packages {
    names: &["grpcio", "grpcio-reflection", "grpcio-status", "grpcio-tools", "flit_core"],
    modules: "grpc, grpc_status, grpc_tools, grpc_reflection.v1alpha.reflection_pb2, flit_core",
};
/// Packages that drive a browser and check accessibility.
pub const BROWSER: Packages = Packages {
    names: &["playwright", "axe-playwright-python"],
    modules: "playwright.sync_api, axe_playwright_python.sync_playwright",
};
/// Packages with the published Kubernetes schemas.
pub const MANIFESTS: Packages =
    Packages { names: &["kubernetes-validate", "PyYAML"], modules: "kubernetes_validate, yaml" };

fn runs(program: &Path, args: &[&str]) -> Res<()> {
    let out = Command::new(program)
        .args(args)
        .env("PIP_DISABLE_PIP_VERSION_CHECK", "1")
        .output()
        .map_err(|e| format!("cannot run {}: {e}", program.display()))?;
    if out.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&out.stderr);
    Err(text.lines().last().unwrap_or("it gave no reason").to_owned())
}

/// A Python interpreter that has these packages, or why there is none.
pub fn interpreter(packages: Packages) -> Res<PathBuf> {
    // One environment for each set, so that no installation changes the packages of a test that is running.
    let first_module = packages.modules.split([',', '.']).next().unwrap_or_default();
    let dir = target_dir().join("python").join(first_module);
    let python = dir.join("bin").join("python");
    let import = format!("import {}", packages.modules);
    let check = ["-c", &import];
    if runs(&python, &check).is_ok() {
        return Ok(python);
    }
    let at = dir.to_string_lossy();
    runs(Path::new("python3"), &["-m", "venv", &at]).map_err(|e| format!("python3 -m venv: {e}"))?;
    let install = [&["-m", "pip", "install", "--quiet"], packages.names].concat();
    runs(&python, &install).map_err(|e| format!("pip install {}: {e}", packages.names.join(" ")))?;
    runs(&python, &check)?;
    Ok(python)
}

/// Runs a script without writing bytecode and returns its stdout. On failure the error is its whole output.
pub fn run(python: &Path, script: &Path, args: &[&str]) -> Res<String> {
    let out = Command::new(python)
        .arg("-B")
        .arg(script)
        .args(args)
        .output()
        .map_err(|e| format!("cannot run Python: {e}"))?;
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    if out.status.success() {
        return Ok(text);
    }
    Err(format!("{text}{}", String::from_utf8_lossy(&out.stderr)))
}
