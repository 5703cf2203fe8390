//! An nginx or an HAProxy that passes streams, and that reloads its configuration while clients use it.

use super::retrying_proxy::{GRPC, JSON, await_serving, listeners};
use super::site::{Site, TIMEOUT};
use harness::Res;
use harness::daemon::{Daemon, signal};
use harness::poll::{ensure, until};
use harness::ring::NODES;
use std::process::Command;

/// It keeps nginx's limit on the size of a request. Both proxies log the client and the path of each request.
const NGINX: &str = r#"
daemon off;
user root;
pid FOLDER/nginx.pid;
error_log stderr notice;
events {}
http {
  log_format calls "$http_user_agent $uri";
  access_log FOLDER/access.log calls;
  client_body_temp_path FOLDER/temporary;
  proxy_temp_path FOLDER/temporary;
  fastcgi_temp_path FOLDER/temporary;
  uwsgi_temp_path FOLDER/temporary;
  scgi_temp_path FOLDER/temporary;
  upstream nodes { SERVERS }
  server {
    listen 127.0.0.1:JSON_PORT;
    location / {
      proxy_pass http://nodes;
      proxy_http_version 1.1;
      proxy_buffering off;
      proxy_set_header Host $http_host;
      proxy_next_upstream error timeout non_idempotent;
    }
  }
  server {
    listen 127.0.0.1:GRPC_PORT http2;
    location / {
      grpc_pass grpc://nodes;
      grpc_next_upstream error timeout non_idempotent;
    }
  }
}
"#;
const HAPROXY: &str = r#"
global
  maxconn 500
  log stdout format raw local0
defaults
  mode http
  log global
  log-format "%[var(txn.agent)] %HPO"
  timeout connect 1s
  timeout client 60s
  timeout server 60s
  option redispatch 1
  retries 3
  retry-on conn-failure empty-response
"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Nginx,
    Haproxy,
}

pub(super) struct ReloadingProxy {
    kind: Kind,
    daemon: Daemon,
    access_log: String,
}

impl ReloadingProxy {
    /// It needs a private network, and has the endpoints of the [retrying proxy](super::retrying_proxy).
    pub(super) fn start(kind: Kind, site: &Site) -> Res<ReloadingProxy> {
        let (path, folder) = (site.path("proxy.conf"), site.path(""));
        let nodes = (0..NODES).map(|index| Ok(site.node(index)?.endpoint())).collect::<Res<Vec<_>>>()?;
        let (config, program, args) = match kind {
            Kind::Nginx => {
                let servers = Vec::from_iter(nodes.iter().map(|node| format!("server {node};"))).concat();
                let config = NGINX.replace("SERVERS", &servers).replace("JSON_PORT", &JSON.1.to_string());
                let config = config.replace("GRPC_PORT", &GRPC.1.to_string()).replace("FOLDER/", &folder);
                (config, "nginx", ["-e", "stderr", "-c"])
            }
            Kind::Haproxy => {
                let rule = "  http-request set-var(txn.agent) req.fhdr(user-agent)\n";
                let config = HAPROXY.to_owned() + &listeners(site, rule)?;
                (config, "haproxy", ["-W", "-db", "-f"])
            }
        };
        std::fs::write(&path, config).map_err(|e| e.to_string())?;
        let daemon = Daemon::start(program, Command::new(program).args(args).arg(&path))?;
        let proxy = ReloadingProxy { kind, daemon, access_log: site.path("access.log") };
        await_serving().map(|()| proxy)
    }

    /// Waits until new workers have started. The old ones end when their last call has.
    pub(super) fn reload(&self) -> Res<()> {
        let (name, line) = match self.kind {
            Kind::Nginx => ("HUP", "start worker processes"),
            Kind::Haproxy => ("USR2", "Loading success"),
        };
        let starts = || self.daemon.log().matches(line).count();
        let before = starts();
        signal(name, &[self.daemon.pid()])?;
        until("the proxy has reloaded", TIMEOUT, || {
            ensure(starts() > before, || self.daemon.explain("it has not"))
        })
    }

    /// The Go and the Rust client must each have had so many streams, and hardly any commit outside of them.
    pub(super) fn check_streams(&self, streams_min: usize) -> Res<()> {
        let log = self.daemon.log() + &std::fs::read_to_string(&self.access_log).unwrap_or_default();
        [("Go", true), ("Rust", false)].into_iter().try_for_each(|(language, is_go)| {
            let count = |method: &str| {
                log.lines().filter(|line| line.ends_with(method) && line.contains("grpc-go") == is_go).count()
            };
            let (streams, singles) = (count("Calls/Exchange"), count("Transactions/Commit"));
            let report = format!("{language} had {streams} streams, and sent {singles} commits singly");
            println!("{report}");
            // A round of the load has eight commits, and a stream lasts for several rounds.
            ensure(streams >= streams_min && singles <= 2 * streams, || report)
        })
    }
}

impl Drop for ReloadingProxy {
    fn drop(&mut self) {
        // Killing only the master would leave its workers. If this fails, it has ended already.
        let _ = signal("TERM", &[self.daemon.pid()]);
        let _ = until("the proxy has stopped", TIMEOUT, || ensure(!self.daemon.is_running(), String::new));
    }
}
