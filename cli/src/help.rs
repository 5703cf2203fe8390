//! The help of `kvnode` itself: how to start, and the commands by task. Clap cannot group commands, so it
//! describes only the flags.

use clap::Command;

/// A group of commands.
pub(super) struct Task {
    pub(super) title: &'static str,
    /// The names of related commands, and what they do.
    lines: &'static [(&'static str, &'static str)],
}

/// Every visible command is in exactly one group. The reference page has the same groups.
pub(super) const TASKS: &[Task] = &[
    Task {
        title: "Keys",
        lines: &[
            ("get, put, del", "Read, write or delete a key"),
            ("cas, incr, patch", "Swap a value, add to a number, edit a document"),
            ("ttl, txn", "Show or change a key's TTL, or run a transaction"),
            ("ls, mv, usage", "List keys, rename a prefix, or show sizes"),
            ("watch, keep-history", "Stream changes, and keep them so none is missed"),
            ("find, index", "Find documents by their fields, make that fast"),
        ],
    },
    Task {
        title: "Collections and locks",
        lines: &[
            ("collection", "List collections, set a quota, or delete one"),
            ("history, undo", "Show recent changes, or take them back"),
            ("lock, locks, lease", "Run a command under a lock, show locks and leases"),
        ],
    },
    Task {
        title: "Services",
        lines: &[
            ("register, agent", "Register a service, or run a host's agent"),
            ("services, hosts", "List healthy services, or the hosts of agents"),
        ],
    },
    Task {
        title: "Operating a ring",
        lines: &[
            ("status, healthcheck", "Check the ring, or the node on this machine"),
            ("members, ring, locate", "Show the nodes, their shares, or a key's replicas"),
            ("leave, remove", "Retire a running node, or one that is down"),
            ("replicas, placement", "Change the number of copies, or where they are"),
            ("upgrade", "Show or finish a rolling upgrade"),
            ("secret, user, certs", "Manage the ring's secret, users and certificates"),
            ("config, bench", "Show the settings, or benchmark a ring"),
        ],
    },
    Task {
        title: "Backups and moving data",
        lines: &[
            ("backup, restore, open", "Save the data, load it, or go on without it"),
            ("demote, promote", "Move to a standby at a second site"),
            ("export, import", "Write keys to a file, or read them from one"),
            ("copy, raise-revision", "Move in from another ring or from etcd"),
        ],
    },
    Task {
        title: "Recovery",
        lines: &[
            ("verify, data", "Compare the replicas, or check a data directory"),
            ("salvage, dissolve", "Recover from a lost quorum, or a split brain"),
        ],
    },
    Task {
        title: "This program",
        lines: &[
            ("dev", "Run a throw-away node for an application's tests"),
            ("help, version, completions", "Print help, the version, or a shell's completions"),
        ],
    },
];

const START: &str = "\
A peer-to-peer, strongly consistent key-value store

Run a node, and use it. Peers use port 14195, and clients use port 8000:
  kvnode                                      Start a new ring on this machine
  kvnode put greeting hello                   Write a key, in another terminal
  kvnode get greeting                         Read it
  kvnode --listen 10.2.1.4 --join 10.2.1.3    Join the ring of 10.2.1.3
    --data-dir DIR             Keep the data on disk too
    --secret-file FILE         Turn on TLS and a login
    --config FILE              Read the settings from a file

Usage: kvnode [OPTIONS] [COMMAND]
";

const COMMON_FLAGS: &str = "\
Options of commands:
  --endpoint HOST:PORT,...     The nodes to use [default: 127.0.0.1:8000]
  --secret-file FILE           Log in with the ring's secret
  --token-file FILE            Log in as a user
  --output plain|json|table    The format of results and errors; also -o

'kvnode COMMAND -h' explains a command, and 'kvnode --help' lists all settings.
";

#[cfg(test)]
impl Task {
    pub(super) fn commands(&self) -> impl Iterator<Item = &'static str> {
        self.lines.iter().flat_map(|(names, _)| names.split(", "))
    }
}

fn overview() -> String {
    let mut text = START.to_owned();
    for task in TASKS {
        text += &format!("\n{}:\n", task.title);
        text.extend(task.lines.iter().map(|(names, summary)| format!("  {names:<29}{summary}\n")));
    }
    text
}

/// The text of `kvnode -h`, which has only the most common flags.
pub(super) fn short() -> String {
    format!("{}\n{COMMON_FLAGS}", overview())
}

/// The text of `kvnode --help` and `kvnode help`, which has all flags of `root`.
pub(super) fn long(root: Command) -> String {
    let without_commands = root.mut_subcommands(|command| command.hide(true)).disable_help_subcommand(true);
    let flags = without_commands.help_template("{all-args}").render_long_help();
    format!("{}\n'kvnode COMMAND --help' explains a command, with examples.\n\n{flags}", overview())
}
