//! The archive of the static program, for any Linux.

use harness::poll::ensure;
use harness::{Res, binary};
use std::path::Path;
use std::process::Command;

fn output(command: &mut Command) -> Res<String> {
    let out = command.output().map_err(|e| format!("cannot run {command:?}: {e}"))?;
    let printed = String::from_utf8_lossy(&out.stderr);
    ensure(out.status.success(), || format!("{command:?} ended with {}: {printed}", out.status))?;
    Ok(String::from_utf8_lossy(&out.stdout).trim().to_owned())
}

/// The archive is reproducible, and the binary in it runs.
pub(crate) fn archive() -> Res<()> {
    let folder = binary::scratch(&format!("archive-{}", std::process::id()))?;
    let tested = in_folder(&folder);
    std::fs::remove_dir_all(&folder).map_err(|e| format!("left behind: {}: {e}", folder.display()))?;
    tested
}

fn in_folder(folder: &Path) -> Res<()> {
    let script = binary::workspace().join("deploy/archive");
    let make = || {
        let path = output(Command::new(&script).args([binary::kvnode()?, folder]))?;
        let bytes = std::fs::read(&path).map_err(|e| format!("cannot read {path}: {e}"))?;
        Ok::<_, String>((path, bytes))
    };
    let ((path, first), (_, second)) = (make()?, make()?);
    ensure(first == second, || "two archives of one program differ".to_owned())?;
    output(Command::new("tar").args(["--extract", "--gzip", "--file", &path, "--directory"]).arg(folder))?;
    let name = Path::new(&path).file_name().and_then(|n| n.to_str()).and_then(|n| n.strip_suffix(".tar.gz"));
    let unpacked = folder.join(name.ok_or_else(|| format!("{path} is no .tar.gz"))?);
    let version = output(Command::new(unpacked.join("kvnode")).arg("version"))?;
    ensure(version.starts_with("kvnode "), || format!("its program says {version}"))?;
    for file in ["LICENSE", "THIRD-PARTY-NOTICES", "README.md", "kvnode.service", "kvnode.toml"] {
        ensure(unpacked.join(file).is_file(), || format!("it has no {file}"))?;
    }
    Ok(())
}
