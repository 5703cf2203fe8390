//! `kvnode -h`: how to start a node, and the commands by task. Clap cannot group commands, and generates only `--help`.

pub(super) const SHORT_HELP: &str = "\
A peer-to-peer, strongly consistent key-value store

Run a node. Peers use port 14195, and clients use port 8000:
  kvnode --listen 10.2.1.4 --join 10.2.1.3    Join the ring of 10.2.1.3
  kvnode                                      Start a new ring
    --data-dir DIR             Keep the data on disk too
    --secret-file FILE         Turn on TLS and a login
    --config FILE              Read the settings from a file

Usage: kvnode [OPTIONS] [COMMAND]

Keys:
  get, put, del                Read, write or delete a key
  cas, incr, patch             Swap a value, add to a number, edit a document
  ttl                          Show or change the time that a key has left
  txn                          Run several operations as one transaction
  ls, watch                    List keys, or stream their changes
  find, index                  Find documents by their fields, make that fast

Collections and locks:
  collection                   List collections, set a quota, or delete one
  history, undo                Show recent changes, or take them back
  lock, locks, lease           Run a command under a lock, show locks and leases

Services:
  register, agent              Register a service, or run a host's agent
  services, hosts              List healthy services, or the hosts of agents

Operating a ring:
  status, healthcheck          Check the ring, or the node on this machine
  members, ring, locate        Show the nodes, their shares, or a key's replicas
  leave, remove                Retire a running node, or one that is down
  replicas, placement          Change the number of copies, or where they are
  upgrade                      Show or finish a rolling upgrade
  secret, user, certs          Manage the ring's secret, users and certificates
  config, bench                Show the settings, or benchmark a ring

Backups and moving data:
  backup, restore, open        Save the data, load it, or go on without it
  export, import               Write keys to a file, or read them from one
  copy, raise-revision         Move in from another ring or from etcd

Recovery:
  verify, data                 Compare the replicas, or check a data directory
  salvage, dissolve            Recover from a lost quorum, or a split brain

This program:
  dev                          Run a throw-away node for an application's tests
  version, completions         Print the version, or a completion script

Options of commands:
  --endpoint HOST:PORT,...     The nodes to use [default: 127.0.0.1:8000]
  --secret-file FILE           Log in with the ring's secret
  --token-file FILE            Log in as a user
  --output plain|json|table    The format of results and errors; also -o

'kvnode COMMAND -h' explains a command, and 'kvnode --help' lists all settings.
";
