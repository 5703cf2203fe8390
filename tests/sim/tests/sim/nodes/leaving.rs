//! Members that leave while another fails.

mod second_faults;
mod signals;

use dht::Config;
use messages::Request;
use ring::members::MemberState;
use sim::hosts::Hosts;

#[test]
fn two_leaving_members_do_not_make_a_crashed_one_the_only_member() {
    for seed in crate::sample(1..9) {
        let mut h = Hosts::with(seed, Config { partitions: 1, ..Config::default() }).formed(3);
        h.write(1, "first");
        h.advance_ms(3000);
        let [leader, follower, last] = h.roles();
        h.submit(follower, Request::Leave);
        h.step_until("the leader knows of the leave", |h| {
            h.member(leader, follower).info.state == MemberState::Leaving
        });
        h.submit(leader, Request::Leave);
        // No broken connection reveals the crash.
        h.isolate(last);
        h.crash(last);
        assert!(h.leads(leader) && h.log(leader).members().nodes.len() == 3, "seed {seed}");
        h.advance_ms(3000);
        assert!(h.replica(leader).is_some(), "seed {seed}: the leader has given up its replica");
        assert!(h.has(leader, "first"), "seed {seed}");
    }
}
