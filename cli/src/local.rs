//! `--local`: lets service scripts and container hooks reach a secured node with that node's own settings.
//!
//! Invariant: the node's credentials go only to a process that the caller named, to the node of this
//! container, or to the address in the caller's own settings. Any local user can start a process called
//! `kvnode`, so a node that a search of the machine finds is only named in an error.

use crate::client_error::NO_SERVER_FIX;
use crate::local_node::{self, RunningNode};
use crate::options::ClientOptions;
use auth::users_file::UsersFile;
use config::{Layers, Settings};
use errors::{Diagnostic, Exit};
use std::path::{Path, PathBuf};

/// An error names at most this many of the machine's nodes.
const NAMED_MAX: usize = 3;

/// The node's settings, and the directory that their relative paths start from. Without a `pid`, they have
/// the flags of this container's node, if there is one, and this process's environment.
fn settings_of(pid: Option<u32>) -> Result<(Layers, PathBuf), Diagnostic> {
    let Some(pid) = pid else {
        return Ok((local_node::server_flags().unwrap_or_default().layers()?, PathBuf::new()));
    };
    let unreadable = |cause: &str, fix: &str| {
        Diagnostic::new(
            errors::CANNOT_CONNECT,
            format!("cannot read the settings of process {pid}"),
            cause,
            fix,
        )
    };
    let processes = platform::PROCESS_DIRECTORY.ok_or_else(|| {
        unreadable(
            "only Linux shows the settings of another process",
            "give --endpoint and the credentials instead",
        )
    })?;
    let process = Path::new(processes).join(pid.to_string());
    let layers = local_node::read_layers(&process).ok_or_else(|| {
        unreadable(
            "it is not a running kvnode server, or it belongs to another user",
            "give the server's process id, and run this as root or as the server's user",
        )
    })??;
    Ok((layers, process.join("cwd")))
}

impl ClientOptions {
    /// With `--local`, fills in the options that were not given from the node's settings.
    pub(super) fn with_local_settings(mut self) -> Result<ClientOptions, Diagnostic> {
        let Some(pid) = self.local else { return Ok(self) };
        let (layers, directory) = settings_of(pid)?;
        let settings = Settings::from_layers(&layers)?;
        if self.endpoint.iter().all(String::is_empty) {
            self.endpoint = vec![settings.local_client_addr().to_string()];
        }
        if let Some(security) = settings.security {
            let of_node = |file: Option<PathBuf>| file.map(|f| directory.join(f));
            self.files.ca = self.files.ca.or(of_node(security.files.ca));
            if self.files.certificate.is_none() {
                self.files.certificate = of_node(security.files.certificate);
                self.files.key = of_node(security.files.key);
            }
        }
        // A caller that has the secret itself is root.
        if self.secret_source.is_some() {
            return Ok(self);
        }
        self.secret_source = settings.secret.map(|source| source.within(&directory));
        let of_secret =
            || Some(auth::nodes_token_of(self.secret_source.as_ref()?.read().ok()?.in_use().root_token()));
        // A broken users file is no error: the node keeps using its last valid version, and may accept one of
        // the tokens that are derived from its root token or its secret.
        let users = settings.users.and_then(|path| UsersFile::read(&directory.join(path)).ok());
        let of_root =
            || Some(auth::nodes_token_of(settings.root_token.as_ref()?.token(&directory).ok()?.as_str()));
        // A token that the caller has given comes first. Otherwise it is the one with which nodes call each
        // other, from the users file, or derived from the root token or the secret.
        self.token = self
            .token
            .or(users.map(|file| file.nodes).filter(|token| !token.is_empty()))
            .or_else(of_root)
            .or_else(of_secret);
        Ok(self)
    }
}

/// Names this machine's nodes in the error of a command that was not told which node to use.
pub(super) fn name_running_nodes(report: Diagnostic, target: &ClientOptions) -> Diagnostic {
    let endpoint = target.endpoints().join(",");
    let is_unreachable = could_not_connect(&report, &endpoint);
    // With `--local` outside a container, a refused login suggests that the node's settings were not found.
    let lacks_settings =
        report.code.exit == Exit::Auth && target.local.is_some() && local_node::server_flags().is_none();
    if !is_unreachable && !lacks_settings {
        return report;
    }
    match advice(&local_node::running_nodes(), &endpoint, target.local.is_some()) {
        Some(advice) if is_unreachable => {
            Diagnostic { fix: report.fix.replace(NO_SERVER_FIX, &advice), ..report }
        }
        Some(advice) => Diagnostic { fix: format!("{advice}; otherwise {}", report.fix), ..report },
        None => report,
    }
}

/// Whether the error is a failed connection to this endpoint, and not to a Docker engine or another ring.
fn could_not_connect(report: &Diagnostic, endpoint: &str) -> bool {
    report.code == errors::CANNOT_CONNECT
        && report.details.get("endpoints").is_some_and(|all| all.split(',').any(|tried| tried == endpoint))
}

/// How to reach these nodes, after an attempt at the address `tried`.
fn advice(nodes: &[RunningNode], tried: &str, wants_settings: bool) -> Option<String> {
    let choice = |&RunningNode { pid, uid, client_addr }: &RunningNode| {
        let flag = match client_addr.map(|addr| addr.to_string()).filter(|addr| addr != tried) {
            _ if wants_settings => format!("--local={pid}"),
            Some(addr) => format!("--endpoint {}", errors::text::shell_word(&addr)),
            None => "--endpoint with the address in its log".to_owned(),
        };
        format!("{flag} (process {pid} of uid {uid})")
    };
    let choices: Vec<String> = nodes.iter().take(NAMED_MAX).map(choice).collect();
    let count = errors::count_text(nodes.len(), "node");
    (!nodes.is_empty()).then(|| format!("this machine runs {count}; pass {}", choices.join(" or ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_error::diagnose;

    #[test]
    fn only_a_failed_connection_to_the_endpoint_itself_counts() {
        let tried = vec![("127.0.0.1:8000".to_owned(), "127.0.0.2:8000 is only mentioned".to_owned())];
        let report = diagnose(client::Error::CannotConnect { tried });
        assert!(could_not_connect(&report, "127.0.0.1:8000"));
        assert!(!could_not_connect(&report, "127.0.0.1:80") && !could_not_connect(&report, "127.0.0.2:8000"));
    }

    #[test]
    fn the_advice_has_the_flag_that_reaches_a_running_node() {
        let of = |addr: &str, wants_settings| {
            let node = RunningNode { pid: 7, uid: 0, client_addr: addr.parse().ok() };
            advice(&[node], "127.0.0.1:8000", wants_settings).expect("there is a node")
        };
        assert_eq!(
            of("10.2.1.3:8000", false),
            "this machine runs 1 node; pass --endpoint 10.2.1.3:8000 (process 7 of uid 0)"
        );
        assert!(of("10.2.1.3:8000", true).contains("pass --local=7 "));
        assert!(of("127.0.0.1:8000", false).contains("in its log") && of("", false).contains("in its log"));
        assert_eq!(advice(&[], "127.0.0.1:8000", false), None);
    }
}
