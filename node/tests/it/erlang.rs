//! The Erlang interface of a real node, driven with the frames that Scalaris' Java client sends.

use crate::common::launch::{self, Requests};
use harness::erlang::{ERLANG_PORT, call, connect};
use scalaris::erlang::term::Writer;

#[test]
fn a_client_with_the_cookie_shares_its_keys_with_the_other_interfaces() {
    let node =
        launch::node_with(&["--erlang-listen", "{ip}", "--erlang-cookie", "secret", "--erlang-epmd", "0"]);
    let addr = (node.ip(), ERLANG_PORT).into();
    assert!(connect(addr, "another").is_err());
    let stream = &mut connect(addr, "secret").unwrap();

    let written =
        call(stream, "api_tx", "write", |out| _ = out.begin_list(2).string("a").string("grüß €").nil());
    assert_eq!(written.unwrap(), Writer::default().tuple(1).atom("ok").0);
    assert_eq!(node.run_cli(&["get", "a"]).1, "grüß €\n");

    let mut read = || call(stream, "api_tx", "read", |out| _ = out.begin_list(1).string("b").nil()).unwrap();
    assert_eq!(read(), Writer::default().tagged("fail").atom("not_found").0);
    assert_eq!(node.run_cli(&["put", "b", "text"]).0, Some(0));
    assert_eq!(read(), Writer::default().tagged("ok").string("text").0);
}
