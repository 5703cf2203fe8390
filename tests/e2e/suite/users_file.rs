//! Changing the users file of a running node.

use harness::address::loopback;
use harness::poll::{ensure, until};
use harness::process::{Node, READY_WITHIN, bare_command};
use harness::{Res, Ring, binary, cli};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

/// Creates a `root.token` or a `users.toml`, and returns a token that has every permission.
pub(crate) fn create_login(file: &Path) -> Res<String> {
    let write = |text| std::fs::write(file, text).map_err(|e| format!("{}: {e}", file.display()));
    if file.ends_with("users.toml") {
        write("")?;
        return user(file, &["add", "admin", "--write", "", "--administer"]);
    }
    let token = "the-root-token-of-the-tests";
    write(token).map(|()| token.to_owned())
}

/// Runs `kvnode user` and returns what it prints.
pub(crate) fn user(file: &Path, args: &[&str]) -> Res<String> {
    let out = cli::run(&[&["user", "--users", &file.to_string_lossy()], args].concat())?;
    ensure(out.code == Some(0), || format!("user {args:?}: {out:?}"))?;
    Ok(out.stdout)
}

/// An edit through a symlink changes its target, which keeps its owner, group and mode.
pub(crate) fn keeps_owner_and_symlink() -> Res<()> {
    let directory = binary::empty_scratch("users-owner")?;
    let (file, link) = (directory.join("users.toml"), directory.join("link.toml"));
    let failed = |e: std::io::Error| format!("{}: {e}", file.display());
    symlink("users.toml", &link).map_err(failed)?;
    user(&link, &["add", "stays"])?;
    user(&link, &["add", "leaver"])?;
    let permissions = || fs::metadata(&file).map(|m| (m.uid(), m.gid(), m.mode())).map_err(failed);
    // Only root can give a file away.
    if permissions()?.0 == 0 {
        chown(&file, Some(65532), Some(65533)).map_err(failed)?;
    }
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).map_err(failed)?;
    let before = permissions()?;
    user(&link, &["remove", "leaver"])?;
    let after = permissions()?;
    ensure(after == before && link.is_symlink(), || {
        format!("{before:?} became {after:?}, or the link a file")
    })?;
    ensure(!user(&file, &["list"])?.contains("leaver"), || "the target still has the user".to_owned())
}

/// No edit undoes another one that runs at the same time.
pub(crate) fn concurrent_edits() -> Res<()> {
    let file = binary::empty_scratch("users-concurrent")?.join("users.toml");
    let names: Vec<String> = (0..16).map(|i| format!("user-{i:02}")).collect();
    std::thread::scope(|scope| {
        let edits: Vec<_> = names.iter().map(|name| scope.spawn(|| user(&file, &["add", name]))).collect();
        edits.into_iter().try_for_each(|edit| edit.join().map_err(|_| "a thread panicked")?.map(|_| ()))
    })?;
    let listed = user(&file, &["list"])?;
    ensure(names.iter().all(|name| listed.contains(name)), || format!("users are missing:\n{listed}"))
}

/// `kvnode watch` of the collection `jobs`. Dropping it kills the process.
struct Watcher {
    child: Child,
    output: PathBuf,
}

impl Watcher {
    fn start(node: &Node, token: &str, output: PathBuf) -> Res<Watcher> {
        let file = fs::File::create(&output).map_err(|e| format!("{}: {e}", output.display()))?;
        let child = bare_command()?
            .args(["watch", "--collection", "jobs", "--endpoint", &node.endpoint(), "--token", token])
            .stdout(file)
            .stderr(Stdio::null())
            .spawn()
            .map_err(|e| format!("cannot start a watch: {e}"))?;
        Ok(Watcher { child, output })
    }

    fn has_seen(&self, key: &str) -> bool {
        fs::read_to_string(&self.output).unwrap_or_default().contains(key)
    }

    fn exit_code(&mut self) -> Option<i32> {
        self.child.try_wait().ok().flatten().and_then(|status| status.code())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Open watches end for exactly the users who lost the permission or the token that they use; a broken file
/// is a finding.
pub(crate) fn streams_and_findings() -> Res<()> {
    let directory = binary::empty_scratch("users-streams")?;
    let file = directory.join("users.toml");
    let root = user(&file, &["add", "root", "--write", "", "--administer"])?;
    let names = ["promoted", "narrowed", "removed", "demoted", "rotated"];
    let tokens = names.iter().map(|n| user(&file, &["add", n, "--read", ""])).collect::<Res<Vec<_>>>()?;
    let ip = loopback(2);
    let node = Ring::single(ip).flags(&["--users", &file.to_string_lossy()]).start_node()?;
    let endpoint = node.endpoint();
    let as_root = |args: &[&str]| cli::run(&[args, &["--endpoint", &endpoint, "--token", &root]].concat());
    let put = |key: &str| as_root(&["put", key, "v", "--collection", "jobs"]);
    let start = |(name, token): (&&str, &String)| Watcher::start(&node, token, directory.join(name));
    let mut watchers = names.iter().zip(&tokens).map(start).collect::<Res<Vec<_>>>()?;
    until("all watches are open", READY_WITHIN, || {
        put("before")?;
        ensure(watchers.iter().all(|w| w.has_seen("before")), || "one has seen nothing".to_owned())
    })?;

    user(&file, &["set", "promoted", "--read", "", "--write", "more/"])?;
    user(&file, &["token", "promoted"])?;
    user(&file, &["set", "narrowed", "--collection", "jobs", "--read", ""])?;
    user(&file, &["set", "demoted", "--read", "other"])?;
    user(&file, &["token", "rotated", "--only"])?;
    user(&file, &["remove", "removed"])?;
    until("the node has read the file", READY_WITHIN, || {
        let out = cli::run(&["get", "k", "--endpoint", &endpoint, "--token", &tokens[2]])?;
        ensure(out.code == Some(7), || format!("{out:?}"))
    })?;
    put("after")?;
    until("each watch has continued or ended", READY_WITHIN, || {
        let found: Vec<_> = watchers.iter_mut().map(|w| (w.has_seen("after"), w.exit_code())).collect();
        let (goes_on, ends) = ((true, None), (false, Some(7)));
        ensure(found == [goes_on, goes_on, ends, ends, ends], || format!("{names:?}: {found:?}"))
    })?;

    let valid = fs::read(&file).map_err(|e| e.to_string())?;
    let status_is = |code: i32, text: &str| {
        until(&format!("status says \"{text}\""), READY_WITHIN, || {
            let out = as_root(&["status"])?;
            ensure(out.code == Some(code) && out.stdout.contains(text), || format!("{out:?}"))
        })
    };
    fs::write(&file, "[users.root]\nraed = []\n").map_err(|e| e.to_string())?;
    status_is(8, "unknown field")?;
    fs::remove_file(&file).map_err(|e| e.to_string())?;
    status_is(8, "No such file")?;
    fs::write(&file, valid).map_err(|e| e.to_string())?;
    status_is(0, "1 node")
}
