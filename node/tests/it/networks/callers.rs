//! Who may call: every port of a node and of an agent, with each kind of caller, in each security set-up.

use super::{OUTSIDE, isolated};
use std::fmt::Write;

struct Setup {
    /// The flags of its nodes.
    flags: &'static str,
    tls: Tls,
    login: Login,
}

#[derive(Clone, Copy, PartialEq)]
enum Tls {
    Off,
    Optional,
    Required,
    Mutual,
}

#[derive(Clone, Copy, PartialEq)]
enum Login {
    Off,
    /// The user `anonymous` may do everything, as in the first step towards a login.
    Optional,
    Required,
}

#[rustfmt::skip]
const SETUPS: [Setup; 8] = [
    Setup { flags: "", tls: Tls::Off, login: Login::Off },
    Setup { flags: "$certificates", tls: Tls::Required, login: Login::Off },
    Setup { flags: "--root-token-file root.token --users open.toml", tls: Tls::Off, login: Login::Optional },
    Setup { flags: "--root-token-file root.token", tls: Tls::Off, login: Login::Required },
    Setup { flags: "$secret --tls optional --users open.toml", tls: Tls::Optional, login: Login::Optional },
    Setup { flags: "$secret", tls: Tls::Required, login: Login::Required },
    Setup { flags: "$certificates --users users.toml", tls: Tls::Required, login: Login::Required },
    Setup { flags: "$certificates --users users.toml --tls mutual", tls: Tls::Mutual, login: Login::Required },
];

/// The callers' addresses, and whether each is private or trusted.
const ADDRESSES: [(&str, bool); 3] = [("100.64.0.9", true), ("198.51.100.9", true), ("203.0.113.9", false)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Shows {
    Nothing,
    WrongToken,
    Token,
    /// A server's certificate from the CA, which belongs to no user.
    OtherCertificate,
    UsersCertificate,
    /// A peer with the same secret, tokens and certificates.
    RingsSettings,
}

/// The port of a call, by the credentials that it can carry.
#[derive(Clone, Copy, PartialEq)]
enum Port {
    Client,
    Agent,
    Peer,
    WithoutCredentials,
}

#[derive(Clone, Copy)]
enum Needs {
    Nothing,
    /// What precedes a login is open to all where there is a login.
    AddressOrLogin,
    AddressOrCredential,
    User,
}

/// Each is a command of [`FUNCTIONS`], which succeeds if the call is served.
const CALLS: &[(Port, &str, Needs)] = &[
    (Port::Client, "http 8000/livez", Needs::Nothing),
    (Port::Client, "http 8000/readyz", Needs::Nothing),
    (Port::Client, "http 2379/health", Needs::Nothing),
    (Port::Client, "http 8000/", Needs::AddressOrLogin),
    (Port::Client, "http 2379/version", Needs::AddressOrLogin),
    (Port::Client, "http '8000/readyz?verbose' | grep -q 'member of ring'", Needs::AddressOrCredential),
    (Port::Client, "http 8000/metrics", Needs::AddressOrCredential),
    (Port::Client, "http 8000/openapi.json >/dev/null", Needs::AddressOrCredential),
    (Port::Client, "http 2379/v3/cluster/member/list -d {}", Needs::AddressOrCredential),
    (Port::Client, "grpc 8000", Needs::User),
    (Port::Client, "grpc 2379", Needs::User),
    (Port::Client, r#"http 8000/kvnode/v1/kv/get -d '{"key":"k"}'"#, Needs::User),
    (Port::Client, r#"http 8000/api/tx.yaws -d '{"method":"read","params":["k"],"id":1}'"#, Needs::User),
    (Port::Client, r#"http 2379/v3/kv/range -d '{"key":"aw=="}'"#, Needs::User),
    (Port::Client, "http 8000/v1/catalog/services", Needs::User),
    (Port::Client, "http 8000/ui/api/settings", Needs::User),
    (Port::Agent, "agent /", Needs::Nothing),
    (Port::Agent, "agent /v1/catalog/services", Needs::User),
    (Port::Agent, "agent /v1/agent/services", Needs::User),
    (Port::WithoutCredentials, r#"answers udp 53 "$query""#, Needs::AddressOrCredential),
    (Port::WithoutCredentials, r#"answers tcp 53 "\0\30$query""#, Needs::AddressOrCredential),
    (Port::WithoutCredentials, r#"answers udp 8600 "$query""#, Needs::AddressOrCredential),
    (Port::WithoutCredentials, r#"answers tcp 8600 "\0\30$query""#, Needs::AddressOrCredential),
    (Port::WithoutCredentials, r"answers tcp 4369 '\0\1n'", Needs::AddressOrLogin),
    (Port::WithoutCredentials, r#"answers tcp 14194 "$erlang_name""#, Needs::AddressOrLogin),
    (Port::Peer, "joins", Needs::User),
];

/// Whether the call is served. `None` if there is no such caller.
fn is_served(setup: &Setup, (port, needs): (Port, Needs), is_near: bool, shows: Shows) -> Option<bool> {
    let (has_login, has_tls) = (setup.login != Login::Off, setup.tls != Tls::Off);
    let has_credential = match (port, shows) {
        (_, Shows::Nothing) | (Port::Client | Port::Agent, Shows::WrongToken) => false,
        (Port::Client | Port::Agent, Shows::Token) => has_login,
        (Port::Client, Shows::OtherCertificate) if has_tls => !has_login,
        (Port::Client, Shows::UsersCertificate) if has_tls => true,
        (Port::Peer, Shows::RingsSettings) => has_login || has_tls,
        _ => return None,
    };
    let needs_certificate = match port {
        Port::Client => setup.tls == Tls::Mutual,
        Port::Peer => matches!(setup.tls, Tls::Required | Tls::Mutual),
        Port::Agent | Port::WithoutCredentials => false,
    };
    if needs_certificate && matches!(shows, Shows::Nothing | Shows::WrongToken | Shows::Token) {
        return Some(false);
    }
    let needs_no_user = !has_login || setup.login == Login::Optional && shows != Shows::WrongToken;
    Some(match needs {
        Needs::Nothing => true,
        Needs::AddressOrLogin => is_near || has_credential || has_login,
        Needs::AddressOrCredential => is_near || has_credential,
        Needs::User => is_near && needs_no_user || has_credential,
    })
}

/// The calls, which come from the namespace `outside`. They use the variables of the caller.
const FUNCTIONS: &str = r#"
    node=100.64.0.3
    query='\0\1\0\0\0\1\0\0\0\0\0\0\6kvnode\0\0\6\0\1'
    erlang_name='\0\22N\0\0\0\15\7\337\177\275\0\0\0\1\0\3a@b'
    fetch() {
        ip netns exec outside curl -qsfk --noproxy '*' --http1.1 -H 'Content-Type: application/json' \
            ${token:+--oauth2-bearer $token} ${own:+--cert $own.pem --key $own-key.pem} "$@"
    }
    http() { target=$1; shift; fetch "$scheme://$node:$target" "$@"; }
    agent() { fetch "http://$node:8500$1"; }
    grpc() {
        outside get k --endpoint $node:$1 --timeout $patience $trust ${token:+--token $token} \
            ${own:+--cert-file $own.pem --key-file $own-key.pem}
    }
    answers() {
        script='exec 3<>"/dev/$0"; printf "$1" >&3; head -c1 <&3'
        [ "$(ip netns exec outside timeout $patience bash -c "$script" "$1/$node/$2" "$3" | wc -c)" = 1 ]
    }
    joins() {
        : >peer.log
        ip netns exec outside "$0" --listen $address --join $node --join-timeout $patience $peer \
            --trusted-networks 198.51.100.0/24,203.0.113.0/24 2>peer.log &
        until grep -q 'joined the ring' peer.log; do
            if grep -q '^error ' peer.log; then wait $!; return 1; fi
            sleep 0.1
        done
        kill $!
        wait $! || true
    }
    # expect true|false COMMAND
    expect() {
        if $1; then patience=20s; else patience=1s; fi
        if eval "$2" >answer 2>&1; then found=true; else found=false; fi
        [ $found = $1 ] || echo "$address with $shows: '$2' is served: $found: $(head -c 300 answer)" >>wrong
    }
"#;

/// Creates the files of all set-ups.
const FILES: &str = r#"
    export WIRE_TEST_PARTITIONS=16 WIRE_TEST_SKIP_PROBATION=1
    ip address add 198.51.100.3/24 dev near
    ip -n outside address add 198.51.100.9/24 dev far
    kvnode certs authority
    kvnode certs node $node
    kvnode certs client alice
    kvnode secret new ring.secret
    kvnode secret ca --secret-file ring.secret | cat - ca.pem >trusted.pem
    kvnode user --users users.toml add app --write '' --administer >app.token
    kvnode user --users users.toml add alice --certificate alice --read '' --monitor
    kvnode user --users open.toml add anonymous --write '' --administer
    echo the-root-token-of-the-tests >root.token
    certificates='--ca-file ca.pem --cert-file node.pem --key-file node-key.pem'
    secret='--secret-file ring.secret --ca-file ca.pem'
"#;

/// Starts a node with `$flags`, and an agent.
const START: &str = r#"
    case $flags in
        *root.token*) root='--token-file root.token' erlang_user=root ;;
        *ring.secret*) root=$secret erlang_user=root ;;
        *users.toml*) erlang_user=app ;;
    esac
    trusted='--trusted-networks 198.51.100.0/24'
    kvnode --listen $node --etcd-listen $node --dns-listen $node --erlang-listen $node $trusted $flags \
        --erlang-cookie a-cookie-for-this-test ${erlang_user:+--erlang-user $erlang_user} 2>node.log &
    [ -z "$root" ] || retry kvnode user import users.toml --endpoint $node $root
    app="--endpoint $node --token-file app.token $trust ${trust:+--cert-file alice.pem --key-file alice-key.pem}"
    retry kvnode put k v $app
    case $flags in *mutual*) callers='--callers-cert-file node.pem --callers-key-file node-key.pem' ;; esac
    kvnode agent $app --http-listen $node --dns-listen $node:8600 $trusted $callers 2>agent.log &
    retry kvnode healthcheck $app
    retry curl -qsf --noproxy '*' --oauth2-bearer "$(cat app.token)" $node:8500/v1/agent/services
    set +x
"#;

#[test]
#[ignore = "needs namespaces"]
fn a_caller_needs_a_credential_or_a_private_or_trusted_address_at_every_port() {
    let callers = [
        (Shows::Nothing, ""),
        (Shows::WrongToken, "token=wrong"),
        (Shows::Token, "token=$(cat app.token)"),
        (Shows::OtherCertificate, "own=node"),
        (Shows::UsersCertificate, "own=alice"),
        (Shows::RingsSettings, "peer=$flags"),
    ];
    for setup in &SETUPS {
        let client = match setup.tls {
            Tls::Off => "scheme=http",
            Tls::Optional | Tls::Required | Tls::Mutual => "scheme=https trust='--ca-file trusted.pem'",
        };
        let mut script = format!("{OUTSIDE}{FUNCTIONS}{FILES}flags=\"{}\" {client}{START}\n", setup.flags);
        // The peers come last, because a node is briefly unready when its ring changes.
        for are_peers in [false, true] {
            for (address, is_near) in ADDRESSES {
                writeln!(script, "address={address}").unwrap();
                script.push_str("ip -n outside route replace $node dev far src $address\n");
                for (shows, variables) in callers {
                    writeln!(script, "shows={shows:?} token= own= peer= {variables}").unwrap();
                    for &(port, call, needs) in
                        CALLS.iter().filter(|call| are_peers == (call.0 == Port::Peer))
                    {
                        if let Some(expected) = is_served(setup, (port, needs), is_near, shows) {
                            writeln!(script, "expect {expected} '{}'", call.replace('\'', r"'\''")).unwrap();
                        }
                    }
                }
            }
        }
        script.push_str("grep -q 'ignored a DNS query' node.log || echo 'no warning of DNS' >>wrong\n");
        isolated(&format!("{script}if [ -e wrong ]; then echo \"with $flags:\"; cat wrong; exit 1; fi"));
    }
}

#[test]
#[ignore = "needs namespaces"]
fn node_certificates_admit_peers_whose_users_file_has_no_token_for_the_nodes() {
    const SCRIPT: &str = r#"
        echo "[users.anonymous]" >bare.toml
        address=100.64.0.9 patience=20s peer="$certificates --users bare.toml"
        kvnode --listen $node $peer 2>node.log &
        joins
    "#;
    isolated(&format!("{OUTSIDE}{FUNCTIONS}{FILES}{SCRIPT}"));
}

#[test]
#[ignore = "needs namespaces"]
fn a_public_caller_learns_neither_why_a_node_is_unready_nor_its_ring() {
    const SCRIPT: &str = r#"
        kvnode --listen $node --etcd-listen $node --join 100.64.0.9 --join-timeout 80s 2>joining.log &
        kvnode --listen 198.51.100.3 --root-token-file root.token 2>member.log &
        retry curl -qsf --noproxy '*' 198.51.100.3:8000/readyz
        from() { for to in $node 198.51.100.3; do ip -n outside route replace $to dev far src $1; done; }
        ask() { ip netns exec outside curl -qsi --noproxy '*' "$@"; }
        shows() { text=$1; shift; ask "$@" | grep -i "$text"; }
        from 100.64.0.9
        retry shows 'failed: the node is not a member' $node:2379/readyz/non_learner
        shows '"reason":"[^"]* ' $node:2379/health
        shows '^x-kvnode-ring' -H 'x-kvnode-ring: other' 198.51.100.3:8000/metrics
        from 203.0.113.9
        shows 'non_learner failed$' $node:2379/readyz/non_learner
        shows '"reason":"[a-z]*"' $node:2379/health
        ask -H 'x-kvnode-ring: other' 198.51.100.3:8000/metrics >answer
        if grep -i '^x-kvnode-ring' answer; then exit 1; fi
    "#;
    isolated(&format!("{OUTSIDE}{FUNCTIONS}{FILES}{SCRIPT}"));
}
