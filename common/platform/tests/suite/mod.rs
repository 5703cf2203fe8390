//! What must hold on every platform. `system` is the module under test.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::system::{self, Alarm, Descendants};
use core::future::poll_fn;
use core::task::Poll;
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

#[tokio::test]
async fn only_the_latest_deadline_of_an_alarm_fires_and_only_once() {
    let (alarm, began) = (Alarm::new().unwrap(), Instant::now());
    alarm.set(Duration::from_mins(10)).unwrap();
    let mut polls = 0;
    let fired = poll_fn(|context| {
        polls += 1;
        assert_eq!(alarm.poll_fired(context).unwrap(), polls == 2);
        if polls == 2 {
            assert!(!alarm.poll_fired(context).unwrap());
            return Poll::Ready(());
        }
        alarm.set(Duration::from_millis(20)).unwrap();
        Poll::Pending
    });
    fired.await;
    assert!((Duration::from_millis(20)..Duration::from_mins(10)).contains(&began.elapsed()));
}

#[test]
fn the_uptime_advances() {
    let before = system::uptime();
    std::thread::sleep(Duration::from_millis(20));
    assert!(system::uptime() >= before + Duration::from_millis(19));
}

#[test]
fn the_machine_has_a_name_a_loopback_interface_and_more_memory_than_this_process_uses() {
    assert!(!system::host_name().is_empty() && !system::host_name().contains('\n'));
    assert!((1 << 20..system::memory_limit_bytes().unwrap()).contains(&system::resident_bytes().unwrap()));
    assert_eq!(system::interface_index("lo").or_else(|| system::interface_index("lo0")), Some(1));
    assert_eq!(system::interface_index("missing0"), None);
}

#[test]
fn the_limit_on_open_files_is_raised() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(256), ..files }).unwrap();
    system::raise_open_files_limit();
    assert!(getrlimit(Resource::Nofile).current.unwrap() >= files.maximum.unwrap_or(u64::MAX).min(10_240));
}

#[test]
fn every_signal_that_is_handled_can_be_sent() {
    let own = system::other_fatal_signals().into_iter().chain(system::POWER_FAILURE_SIGNAL);
    for number in own.chain([Signal::USR1.as_raw()]) {
        assert_eq!(system::signal_with_number(number).map(Signal::as_raw), Some(number));
    }
}

/// The test runs itself again, under a shell that ignores signals.
#[test]
fn signals_that_the_parent_ignores_are_reported() {
    const MARK: &str = "IGNORES_SIGNALS";
    if std::env::var_os(MARK).is_some() {
        let numbers = [Signal::HUP, Signal::USR1, Signal::USR2, Signal::TERM].map(Signal::as_raw);
        assert_eq!(system::ignored_signals(&numbers), [numbers[0], numbers[2]]);
        return;
    }
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", "trap '' HUP USR2; exec \"$0\" signals_that_the_parent_ignores"]);
    let output = shell.arg(std::env::current_exe().unwrap()).env(MARK, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("1 passed"), "{text}");
}

#[test]
fn this_program_can_be_started_again() {
    let output = Command::new(system::this_program().unwrap()).arg("--list").output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("this_program_can_be_started_again"));
}

#[test]
fn a_fingerprint_changes_only_with_the_size_or_the_file() {
    let path = std::env::temp_dir().join(format!("kvnode-platform-{}", std::process::id()));
    let file = File::create(&path).unwrap();
    let is_allocated = system::preallocate(&file, 4096).unwrap();
    assert_eq!(system::fingerprint(&path).unwrap().bytes, if is_allocated { 4096 } else { 0 });
    fs::write(&path, "one").unwrap();
    let first = system::fingerprint(&path).unwrap();
    fs::write(&path, "two").unwrap();
    assert_eq!((system::fingerprint(&path).unwrap(), first.bytes), (first, 3));
    fs::remove_file(&path).unwrap();
    assert_eq!(system::fingerprint(&path).unwrap_err().kind(), std::io::ErrorKind::NotFound);
    fs::write(&path, "two").unwrap();
    assert_ne!(system::fingerprint(&path).unwrap(), first);
    fs::remove_file(&path).unwrap();
}

/// Starts a shell with one child, and returns both. The shell exits at the end of its input.
fn shell_with_child(has_own_group: bool) -> (Child, Pid) {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "sleep 30 & echo $!; read line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    if has_own_group {
        command.process_group(0);
    }
    let mut shell = command.spawn().unwrap();
    let line = BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    (shell, Pid::from_raw(line.parse().unwrap()).unwrap())
}

fn pids(descendants: &mut Descendants, excluded: &[Pid]) -> Vec<Pid> {
    descendants.list(excluded).iter().map(|process| process.pid).collect()
}

#[test]
fn descendants_are_listed_after_their_parents_and_stay_listed_as_orphans() {
    let mut descendants = Descendants::track().unwrap();
    let (mut shell, child) = shell_with_child(false);
    let parent = Pid::from_child(&shell);
    assert!(!pids(&mut descendants, &[parent]).contains(&child));
    for _ in 0..2 {
        let mut listed = pids(&mut descendants, &[]);
        listed.retain(|pid| [child, parent, Pid::INIT, rustix::process::getpid()].contains(pid));
        assert_eq!(listed, [parent, child]);
    }
    shell.wait().unwrap();
    assert!(pids(&mut descendants, &[]).contains(&child));
    kill_process(child, Signal::KILL).unwrap();
}

#[test]
fn an_orphan_that_was_never_listed_is_found_in_the_group_of_its_command() {
    let mut descendants = Descendants::track().unwrap();
    let [(mut followed, in_group), (mut other, outside)] = [true, false].map(shell_with_child);
    let group = Pid::from_child(&followed);
    descendants.follow(group);
    followed.wait().unwrap();
    other.wait().unwrap();
    let listed = descendants.list(&[]);
    assert!(listed.iter().any(|process| process.pid == in_group && process.group == Some(group)));
    assert_eq!(listed.iter().any(|process| process.pid == outside), Descendants::ADOPTS_ORPHANS);
    for orphan in [in_group, outside] {
        kill_process(orphan, Signal::KILL).unwrap();
    }
}
