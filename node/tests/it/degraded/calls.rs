//! The calls for each row of the table.
//!
//! A call is a command, `DNS NAME`, or `METHOD PATH BODY`, where `METHOD@HOST` comes from the agent of that
//! host. It succeeds only if its output has the text after ` => `.

pub(super) const SETUP: &[&str] = &[
    "kvnode put k v",
    r#"kvnode put doc {"a":1} --json"#,
    "kvnode put old v",
    "kvnode put older v",
    "kvnode put k v --collection etcd",
    "kvnode put old v --collection etcd",
    "kvnode put old v --collection jobs",
    "PUT /v1/kv/k v",
    "PUT /v1/kv/old v",
    "PUT /v1/kv/older v",
    "PUT /v1/kv/lock?acquire=$HOLDER v => true",
    r#"POST /v3/lease/grant {"ID":1,"TTL":3600}"#,
    r#"POST /v3/lease/grant {"ID":2,"TTL":3600}"#,
    r#"POST /v3/lock/lock {"name":"bA==","lease":1}"#,
    r#"PUT /v1/agent/service/register {"Name":"web","Address":"10.2.1.8"}"#,
    r#"PUT /v1/agent/service/register {"Name":"old","Address":"10.2.1.8"}"#,
    r#"PUT /v1/agent/service/register {"Name":"db","Address":"10.2.1.8","Check":{"TTL":"1h"}}"#,
    r#"PUT@away /v1/kvnode/heartbeat {"address":"10.2.1.7"}"#,
    r#"PUT@leaving /v1/kvnode/heartbeat {"address":"10.2.1.7"}"#,
    "kvnode del catalog/heartbeat/away/serfHealth --collection kvnode/registry",
    "kvnode user add former --monitor",
    "kvnode backup etcd.backup --collection etcd",
];

/// A part of each row's name with its calls, in the order of the table.
pub(super) const FEATURES: &[(&str, &[&str])] = &[
    (
        "Read a key",
        &[
            "kvnode get k => v",
            r#"POST /v3/kv/range {"key":"aw=="} => dg=="#,
            "GET /v1/kv/k => dg==",
            r#"POST /jsonrpc.yaws {"id":1,"method":"read","params":["k"]} => "ok""#,
        ],
    ),
    (
        "Stale read",
        &[
            "kvnode get k --stale => v",
            r#"POST /v3/kv/range {"key":"aw==","serializable":true} => dg=="#,
            "GET /v1/kv/k?stale => dg==",
            "GET /v1/health/service/web?stale => 10.2.1.8",
            "kvnode hosts --stale => away",
        ],
    ),
    (
        "List or find keys",
        &[
            "kvnode ls d => doc",
            "kvnode find d --where a==1 => doc",
            "kvnode history k --collection etcd",
            "GET /v1/kv/?keys => lock",
        ],
    ),
    (
        "Start a watch",
        &[
            "kvnode watch k --initial --events 1 => put k v",
            "kvnode watch k --initial --events 1 --collection etcd => put k",
        ],
    ),
    (
        "Write or patch a key",
        &[
            "kvnode put new v",
            r#"kvnode patch doc {"b":2}"#,
            r#"POST /v3/kv/put {"key":"bmV3"}"#,
            "PUT /v1/kv/new v",
            r#"POST /jsonrpc.yaws {"id":1,"method":"write","params":["new",{"type":"as_is","value":1}]} => "ok""#,
        ],
    ),
    (
        "Delete a key",
        &[
            "kvnode del old",
            r#"POST /v3/kv/deleterange {"key":"b2xk"} => deleted"#,
            "DELETE /v1/kv/old => true",
        ],
    ),
    (
        "Transaction that writes",
        &["kvnode txn put\ta\t1 put\tb\t2", r#"PUT /v1/txn [{"KV":{"Verb":"set","Key":"a"}}]"#],
    ),
    (
        "Transaction that reads and deletes",
        &[
            "kvnode txn get\tk del\tolder",
            r#"PUT /v1/txn [{"KV":{"Verb":"get","Key":"k"}},{"KV":{"Verb":"delete","Key":"older"}}]"#,
        ],
    ),
    ("Undo", &["kvnode undo $DELETED --collection jobs --yes --timeout 10s"]),
    ("Grant a lease", &[r#"POST /v3/lease/grant {"TTL":60}"#, "PUT /v1/session/create {}"]),
    ("Renew a lease", &[r#"POST /v3/lease/keepalive {"ID":1} => 3600"#, "PUT /v1/session/renew/$HOLDER"]),
    ("Revoke a lease", &[r#"POST /v3/lease/revoke {"ID":2}"#, "PUT /v1/session/destroy/$IDLE => true"]),
    (
        "Take a lock",
        &[r#"POST /v3/lock/lock {"name":"bmV3","lease":1}"#, "PUT /v1/kv/free?acquire=$HOLDER v"],
    ),
    (
        "Release a lock",
        &[r#"POST /v3/lock/unlock {"key":"bC8x"}"#, "PUT /v1/kv/lock?release=$HOLDER v => true"],
    ),
    (
        "Register an instance",
        &[
            r#"PUT /v1/agent/service/register {"Name":"new","Address":"10.2.1.8"}"#,
            r#"PUT /v1/agent/check/register {"Name":"new","TTL":"1h"}"#,
            r#"PUT@new /v1/kvnode/heartbeat {"address":"10.2.1.7"}"#,
        ],
    ),
    ("Publish an instance", &["kvnode put mail/10.2.1.9:25 {} --collection services --ttl 1h"]),
    (
        "Change the health",
        &[
            "PUT /v1/agent/check/warn/service:db?note=slow",
            "PUT /v1/agent/check/fail/service:db?note=no+connection",
            "PUT /v1/agent/check/pass/service:db",
            r#"PUT@away /v1/kvnode/heartbeat {"address":"10.2.1.7"}"#,
        ],
    ),
    (
        "maintenance mode",
        &[
            "PUT /v1/agent/service/maintenance/db?enable=true",
            "PUT /v1/agent/service/maintenance/db?enable=false",
            "PUT@away /v1/agent/maintenance?enable=true",
        ],
    ),
    (
        "Deregister",
        &[
            "PUT /v1/agent/service/deregister/old",
            r#"PUT@leaving /v1/kvnode/heartbeat {"address":"10.2.1.7","is_leaving":true}"#,
        ],
    ),
    ("Look up a service over HTTP", &["GET /v1/health/service/web?passing => 10.2.1.8"]),
    ("Look up a service in DNS", &["DNS web.service.kvnode"]),
    ("Log in", &["kvnode status --token $TOKEN"]),
    ("Change users or indexes", &["kvnode user remove former", "kvnode index add a"]),
    ("Take a backup", &["kvnode backup ring.backup", "kvnode export --prefix d => doc"]),
    ("Restore a collection", &["kvnode restore etcd.backup --as copy"]),
    ("Status and metrics", &["kvnode status", "kvnode members", "GET /metrics => kvnode_tolerated_failures"]),
];
