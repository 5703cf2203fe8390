//! A node that runs on threads of the test's own process.

use crate::Res;
use config::Settings;
use kvnode::setup::Setup;
use tokio::runtime::Runtime;

/// Dropping it stops the node at once, without a handover.
#[derive(Debug)]
pub(crate) struct InProcess(Option<Runtime>);

impl InProcess {
    pub(crate) fn start(settings: Settings) -> Res<InProcess> {
        let setup = Setup::new(settings).map_err(|e| format!("{e:?}"))?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.map_err(|e| format!("cannot create a runtime: {e}"))?;
        runtime.spawn(async {
            if let Err(error) = kvnode::run::run(setup).await {
                eprintln!("a node has ended: {error}");
            }
        });
        Ok(InProcess(Some(runtime)))
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        // A runtime cannot be dropped inside the test's own.
        std::thread::scope(|scope| {
            scope.spawn(|| self.0 = None);
        });
    }
}
