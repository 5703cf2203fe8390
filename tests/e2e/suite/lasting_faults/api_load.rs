//! Clients that create objects in kube-apiserver at a steady rate, each over one connection.

use super::probes::{REQUEST_TIMEOUT, Sample};
use crate::kube_apiserver::server::curl;
use harness::Res;
use harness::poll::ensure;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const CLIENTS: usize = 2;
const RATE_PER_CLIENT: &str = "20/s";
const OBJECT: &str = r#"{"metadata": {"generateName": "load-"}, "stringData": {"key": "value"}}"#;

/// The running clients. If a test fails, they end with its private network.
pub(super) struct ApiLoad(Vec<(Child, JoinHandle<Vec<Sample>>)>);

impl ApiLoad {
    pub(super) fn start() -> Res<ApiLoad> {
        let start = |_| {
            let timeout_s = REQUEST_TIMEOUT.as_secs();
            // curl makes one request for each number in the brackets.
            let mut command =
                curl(&format!("/api/v1/namespaces/default/secrets?timeout={timeout_s}s&n=[1-999999]"));
            command.args(["--rate", RATE_PER_CLIENT, "--json", OBJECT, "--max-time", &timeout_s.to_string()]);
            command.args([
                "--no-show-error",
                "--write-out",
                "%{stderr}%{time_total} %{http_code} %{errormsg}\n",
            ]);
            let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
            let mut child = child.map_err(|e| format!("cannot run curl: {e}"))?;
            let lines = BufReader::new(child.stderr.take().ok_or("curl has no standard error")?).lines();
            Ok((
                child,
                std::thread::spawn(|| lines.map_while(Result::ok).filter_map(|l| sample(&l)).collect()),
            ))
        };
        (0..CLIENTS).map(start).collect::<Res<_>>().map(ApiLoad)
    }

    /// Stops the clients, and returns the calls that have ended.
    pub(super) fn finish(self) -> Res<Vec<Sample>> {
        let mut samples = Vec::new();
        for (mut child, reader) in self.0 {
            ensure(matches!(child.try_wait(), Ok(None)), || {
                "curl has ended; it must know --rate".to_owned()
            })?;
            child.kill().and_then(|()| child.wait()).map_err(|e| format!("cannot stop curl: {e}"))?;
            samples.extend(reader.join().map_err(|_| "a reader panicked")?);
        }
        Ok(samples)
    }
}

/// Parses the line that curl has just printed for a call. The last one may be incomplete.
fn sample(line: &str) -> Option<Sample> {
    let (seconds, rest) = line.split_once(' ')?;
    let (status, error) = rest.split_once(' ')?;
    let began = Instant::now().checked_sub(Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?)?;
    Some((began, ensure(status == "201", || format!("creating a secret: {status} {error}"))))
}
