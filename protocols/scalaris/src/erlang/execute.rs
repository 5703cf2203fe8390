//! Executes a parsed call, and encodes its result.

mod admin;
mod keys;
mod results;

pub(crate) use results::ResultFormat;

use crate::erlang::call::Call;
use crate::erlang::envelope::Responder;
use crate::erlang::error::CallError;
use crate::erlang::state::ServerState;
use crate::erlang::term::Writer;
use crate::erlang::value::NonFinite;
use runtime::budget::Account;
use service::Api;
use std::sync::Arc;

/// One call, with its caller's permissions.
struct Execution<'a> {
    api: Api,
    server: &'a ServerState,
    /// The name by which the caller knows this node.
    node_name: &'a str,
    non_finite: NonFinite,
}

/// Returns the response frame for `call`, if its caller expects one.
pub(crate) async fn respond(
    server: Arc<ServerState>,
    account: Account,
    node_name: Arc<str>,
    responder: Responder,
    call: Result<Call, CallError>,
) -> Option<Vec<u8>> {
    let non_finite = responder.non_finite();
    let mut result = Writer::default();
    let executed = async {
        let (call, caller) = (call?, account.log_in(server.caller())?);
        let api = server.api.for_call(account, caller);
        let execution = Execution { api, server: &server, node_name: &node_name, non_finite };
        match call {
            Call::Keys(call) => execution.keys(call, &mut result).await?,
            Call::Admin(call) => Box::pin(execution.admin(call, &mut result)).await?,
        }
        Ok(())
    };
    match executed.await {
        // Prepending the short head in place avoids a second copy of a large result.
        Ok(()) => responder.succeed(|head| {
            result.0.splice(..0, head.0.drain(..));
            *head = result;
        }),
        Err(error) => responder.fail(&error),
    }
}
