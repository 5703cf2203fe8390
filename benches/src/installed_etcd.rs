//! The etcd that the benchmarks compare with: the first program of that name in `PATH`.

use harness::Res;
use harness::daemon::output;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// A program of etcd.
#[derive(Debug)]
pub struct InstalledEtcd {
    /// Its file.
    pub program: PathBuf,
    /// Its name with its version, such as `etcd 3.5.1`.
    pub name: String,
}

/// Finds etcd. The first call prints its version, which belongs to the results.
pub fn find() -> Res<&'static InstalledEtcd> {
    static FOUND: OnceLock<Res<InstalledEtcd>> = OnceLock::new();
    let search = || {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let program = std::env::split_paths(&path).map(|folder| folder.join("etcd")).find(|f| f.is_file());
        let etcd = inspect(&program.ok_or("there is no etcd in PATH; Debian's package is etcd-server")?)?;
        println!("Compared with {}.\n", etcd.name);
        Ok(etcd)
    };
    FOUND.get_or_init(search).as_ref().map_err(Clone::clone)
}

fn inspect(program: &Path) -> Res<InstalledEtcd> {
    let (unreadable, mut start) = (|e| format!("{}: {e}", program.display()), [0; 2]);
    File::open(program).and_then(|mut file| file.read_exact(&mut start)).map_err(unreadable)?;
    // The benchmarks would measure and kill the script's process, and not the server that it starts.
    if start == *b"#!" {
        return Err(format!(
            "{} is a script; put the folder of the program that it starts first in PATH",
            program.display()
        ));
    }
    let text = output(Command::new(program).arg("--version"))?;
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    let version = version.ok_or_else(|| format!("etcd --version prints no version: {text}"))?;
    Ok(InstalledEtcd {
        program: program.canonicalize().map_err(unreadable)?,
        name: format!("etcd {version}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_starts_etcd_is_refused() {
        let script = harness::binary::scratch("etcd-script").unwrap().join("etcd");
        std::fs::write(&script, "#!/usr/bin/python3\n").unwrap();
        assert!(inspect(&script).unwrap_err().contains("is a script"));
    }
}
