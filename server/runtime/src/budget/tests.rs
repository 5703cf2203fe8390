use super::account::{CALL_BYTES, FREE_CALLS};
use super::*;
use bytes::Bytes;
use core::fmt::Write;
use core::future::poll_fn;
use core::iter::{from_fn, repeat_with};
use core::task::Waker;
use messages::Request;
use std::sync::Arc;
use store::Key;
use tokio::time::{Instant, timeout};

const MIB: usize = 1 << 20;

fn budget_of(memory_bytes: usize) -> Arc<Budget> {
    let budget = Arc::<Budget>::default();
    budget.set_limits(Limits { memory_bytes, message_bytes_max: MIB, ..Limits::NONE });
    budget
}

/// A call on a connection of its own.
fn call(budget: &Arc<Budget>, collection: &str) -> Account {
    let account = Connection::new(budget).begin_call();
    account.charge_to_collection(&Key::new(collection.as_bytes()));
    account
}

fn fill(account: Account) -> Vec<Grant> {
    from_fn(|| account.reserve(Class::Responses, MIB / 2).ok()).collect()
}

#[test]
fn a_connection_and_a_tenant_leave_memory_for_the_others_and_release_all() {
    let budget = budget_of(64 * MIB);
    let mut grants = fill(call(&budget, "noisy"));
    assert_eq!(budget.held(), 32 * MIB);
    grants.extend((0..100).flat_map(|_| fill(call(&budget, "noisy"))));
    // Three quarters of what the program leaves.
    assert_eq!(budget.held(), 40 * MIB);
    let other = call(&budget, "other");
    assert!(
        other.reserve(Class::Responses, 11 * MIB).is_err()
            && other.reserve(Class::Responses, 10 * MIB).is_ok()
    );
    drop(grants);
    assert!(budget.held() == 0 && budget.holders.lock().is_empty());
}

#[test]
fn consumers_that_stop_reading_leave_memory_for_the_writes_of_their_keys() {
    let budget = budget_of(64 * MIB);
    let stall = |_| {
        let consumer = call(&budget, "jobs");
        consumer.begin_watch();
        fill(consumer)
    };
    let stalled: Vec<_> = (0..100).map(stall).collect();
    assert!(call(&budget, "jobs").reserve(Class::Requests, 3 * MIB).is_ok());
    drop(stalled);
    assert!(budget.held() == 0 && budget.holders.lock().is_empty());
    assert_eq!(budget.watch_bytes.load(Ordering::Relaxed), 0);
}

fn with_history(bytes: usize) -> MemoryUsage {
    MemoryUsage { reclaimable_bytes: bytes, history_bytes: bytes, ..MemoryUsage::default() }
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_the_trim_of_as_much_history_as_it_needs() {
    let budget = budget_of(128 * MIB);
    assert_eq!(budget.exchange_usage(with_history(64 * MIB)).history_bytes_max, None);
    let trim = async {
        budget.trim_wanted().await;
        let bytes_max = budget.exchange_usage(with_history(64 * MIB)).history_bytes_max.expect("it is short");
        budget.exchange_usage(with_history(bytes_max));
        bytes_max
    };
    let account = call(&budget, "jobs");
    let (held, kept_bytes) =
        tokio::join!(account.with_room(|| account.hold(Class::Requests, 72 * MIB)), trim);
    assert!(held.is_ok());
    assert_eq!(kept_bytes, 32 * MIB);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(budget.exchange_usage(with_history(kept_bytes)).history_bytes_max, None);
}

#[tokio::test(start_paused = true)]
async fn history_stays_for_a_response_or_a_request_that_cannot_fit_and_a_wait_for_it_ends() {
    let (budget, began) = (budget_of(128 * MIB), Instant::now());
    budget.exchange_usage(with_history(64 * MIB));
    let account = call(&budget, "jobs");
    for (class, mib) in [(Class::Responses, 72), (Class::Requests, 100)] {
        assert!(account.with_room(|| account.hold(class, mib * MIB)).await.is_err());
    }
    assert_eq!(budget.exchange_usage(with_history(64 * MIB)).history_bytes_max, None);
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(account.with_room(|| account.hold(Class::Requests, 72 * MIB)).await.is_err());
    assert_eq!(began.elapsed(), Duration::from_millis(2500));
}

#[test]
fn history_stays_for_a_caller_that_may_not_write() {
    let budget = budget_of(128 * MIB);
    budget.exchange_usage(with_history(64 * MIB));
    let [reader, stranger, writer] = ["jobs"; 3].map(|name| call(&budget, name));
    reader.charge_to_user(&auth::Caller::nobody());
    stranger.expect_login();
    for (account, is_trimmed) in [(reader, false), (stranger, false), (writer, true)] {
        assert!(account.hold(Class::Requests, 72 * MIB).is_err());
        assert_eq!(budget.exchange_usage(with_history(64 * MIB)).history_bytes_max.is_some(), is_trimmed);
    }
}

#[test]
fn history_stays_until_a_request_has_arrived() {
    let budget = budget_of(128 * MIB);
    budget.exchange_usage(with_history(64 * MIB));
    let is_trimmed = || budget.exchange_usage(with_history(64 * MIB)).history_bytes_max.is_some();
    let mut grant = call(&budget, "jobs").grant(Class::Requests);
    for (mib, buffer_mib, taken_mib) in
        [(72, 72, None), (120, 40, None), (30, 10, Some(30)), (72, 24, Some(24))]
    {
        grant.force(0);
        let taken = grant.resize_ahead(mib * MIB, buffer_mib * MIB).map(|()| grant.bytes() / MIB);
        assert_eq!((taken.ok(), is_trimmed()), (taken_mib, false), "{mib} MiB");
    }
    assert!(grant.resize(72 * MIB).is_err() && is_trimmed());
}

#[tokio::test(start_paused = true)]
async fn a_request_waits_for_other_calls_instead_of_displacing_history() {
    for class in [Class::Requests, Class::Responses] {
        let budget = budget_of(128 * MIB);
        budget.exchange_usage(with_history(64 * MIB));
        let (other, account) = (call(&budget, "jobs").force(class, 30 * MIB), call(&budget, "jobs"));
        let end_other = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(budget.exchange_usage(with_history(64 * MIB)).history_bytes_max, None);
            drop(other);
            Instant::now()
        };
        let take = async {
            account.with_room(|| account.hold(Class::Requests, 30 * MIB)).await.map(|()| Instant::now())
        };
        let (taken_at, ended_at) = tokio::join!(take, end_other);
        assert!(taken_at.is_ok_and(|at| at >= ended_at));
    }
}

#[tokio::test(start_paused = true)]
async fn history_gives_way_to_a_write_beside_a_call_that_never_ends() {
    let budget = budget_of(128 * MIB);
    budget.exchange_usage(with_history(64 * MIB));
    let is_trimmed = || budget.exchange_usage(with_history(64 * MIB)).history_bytes_max.is_some();
    let (_stalled, account) =
        (call(&budget, "jobs").force(Class::Responses, 30 * MIB), call(&budget, "jobs"));
    let mut grant = account.grant(Class::Requests);
    account.with_room(|| grant.resize_ahead(30 * MIB, MIB)).await.expect("its buffer fits");
    assert_eq!((grant.bytes(), is_trimmed()), (MIB, false));
    let trim = async {
        tokio::time::sleep(Duration::from_millis(1500)).await;
        assert!(is_trimmed());
        budget.exchange_usage(with_history(0));
    };
    let (taken, ()) = tokio::join!(account.with_room(|| grant.resize(30 * MIB)), trim);
    taken.expect("history has given way");
}

/// A watch that holds memory until it has to end. Its client takes something after each `pause`. Returns
/// whether it has ended.
fn watch(budget: &Arc<Budget>, bytes: usize, pause: Duration) -> impl Future<Output = bool> + use<> {
    let connection = Connection::new(budget);
    let account = connection.begin_call();
    account.begin_watch();
    let grant = account.force(Class::Responses, bytes);
    async move {
        let (_grant, began) = (grant, Instant::now());
        while began.elapsed() < Duration::from_mins(1) {
            let mut stall = Stall::begin();
            if timeout(pause, poll_fn(|context| stall.poll_socket(&connection, context))).await.is_ok() {
                return true;
            }
        }
        false
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_is_not_stalled_while_its_connection_gets_no_turn() {
    let connection = Connection::new(&budget_of(128 * MIB));
    let account = connection.begin_call();
    account.begin_watch();
    let (_grant, mut stall) = (account.force(Class::Responses, 40 * MIB), Stall::begin());
    for has_turns in [false, true] {
        let ended = poll_fn(|context| {
            if has_turns {
                connection.note_turn(Waker::noop());
            }
            stall.poll_stream(&account, context)
        });
        assert_eq!(timeout(Duration::from_secs(2), ended).await.is_ok(), has_turns);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_watch_ends_only_if_memory_is_scarce() {
    let (budget, stalled, slow) = (budget_of(128 * MIB), Duration::from_mins(1), Duration::from_millis(500));
    assert!(!watch(&budget, 30 * MIB, stalled).await);
    assert!(watch(&budget, 40 * MIB, stalled).await);
    assert!(!watch(&budget, 40 * MIB, slow).await);
}

#[tokio::test(start_paused = true)]
async fn a_request_ends_stalled_watches_and_then_if_it_must_slow_ones() {
    for (request_mib, ends_slow) in [(60, false), (90, true)] {
        let budget = budget_of(128 * MIB);
        let account = call(&budget, "jobs");
        let ended = tokio::join!(
            watch(&budget, 20 * MIB, Duration::from_mins(1)),
            watch(&budget, 10 * MIB, Duration::from_millis(700)),
            async { account.with_room(|| account.reserve(Class::Requests, request_mib * MIB)).await.is_ok() },
        );
        assert_eq!(ended, (true, ends_slow, true), "{request_mib} MiB");
    }
}

#[test]
fn backups_leave_a_full_node_the_memory_for_a_batch_of_deletes() {
    let budget = Arc::<Budget>::default();
    let limits =
        Limits { memory_bytes: 64 * MIB, message_bytes_max: 16 * MIB, saves_backups: true, ..Limits::NONE };
    assert!(limits.data_bytes_max() + limits.reserve_bytes() <= 54 * MIB, "data leaves room for the buffers");
    budget.set_limits(limits);
    let _base_and_delta = [(); 2].map(|()| Account::of_node(&budget).force(Class::Backups, 13 * MIB));
    let full = MemoryUsage { live_bytes: budget.limits().data_bytes_max(), ..MemoryUsage::default() };
    let external = budget.exchange_usage(full);
    assert!(external.granted_bytes < external.reserve_bytes);
    assert!(call(&budget, "jobs").reserve(Class::Requests, 8 * MIB).is_ok());
}

#[test]
fn the_memory_of_the_program_reduces_concurrency_but_not_the_size_of_a_call() {
    let budget = budget_of(256 * MIB);
    budget.exchange_usage(MemoryUsage { live_bytes: 176 * MIB, ..MemoryUsage::default() });
    assert!(call(&budget, "jobs").reserve(Class::Requests, 60 * MIB).is_ok());
    let take = |number: u32| call(&budget, &number.to_string()).reserve(Class::Responses, MIB).ok();
    let grants = Vec::from_iter((0..).map_while(take));
    assert_eq!(grants.len() * MIB, 80 * MIB - PROGRAM_BYTES);
}

#[test]
fn a_process_that_is_too_large_admits_fewer_calls_at_once_but_the_same_data_and_the_same_call() {
    let budget = budget_of(256 * MIB);
    let data_bytes_free = budget.data_bytes_free();
    budget.set_excess_bytes(50 * MIB);
    assert_eq!(budget.data_bytes_free(), data_bytes_free);
    assert!(call(&budget, "jobs").reserve(Class::Responses, 192 * MIB).is_ok());
    let take = |number: u32| call(&budget, &number.to_string()).reserve(Class::Responses, MIB).ok();
    let grants = Vec::from_iter((0..).map_while(take));
    assert_eq!(grants.len() * MIB, 206 * MIB);
}

fn full_budget(transaction_bytes: usize) -> Arc<Budget> {
    let budget = budget_of(256 * MIB);
    budget.exchange_usage(MemoryUsage { live_bytes: 208 * MIB, transaction_bytes, ..MemoryUsage::default() });
    budget
}

#[test]
fn concurrent_calls_on_a_full_node_get_only_the_memory_that_the_process_really_has() {
    for (excess_mib, transaction_mib, responses_mib) in [(0, 0, 24), (30, 0, 18), (500, 0, 12), (0, 12, 12)] {
        let budget = full_budget(transaction_mib * MIB);
        budget.set_excess_bytes(excess_mib * MIB);
        let take = |number: u32| call(&budget, &number.to_string()).reserve(Class::Responses, MIB).ok();
        assert_eq!(Vec::from_iter((0..).map_while(take)).len(), responses_mib);
    }
}

#[test]
fn a_transaction_leaves_the_margin_only_beside_responses() {
    let (budget, usage) = (full_budget(0), MemoryUsage { live_bytes: 208 * MIB, ..MemoryUsage::default() });
    let _request = call(&budget, "own").reserve(Class::Requests, 10 * MIB).expect("it fits");
    assert_eq!(budget.exchange_usage(usage).margin_bytes, 0);
    let _response = call(&budget, "other").reserve(Class::Responses, 10 * MIB).expect("it fits");
    assert_eq!(budget.exchange_usage(usage).margin_bytes, 24 * MIB);
}

#[test]
fn a_batch_keeps_no_more_replies_than_its_text_can_hold() {
    let budget = full_budget(0);
    let account = call(&budget, "jobs");
    assert_eq!(account.text_value_bytes_max(), None);
    account.expect_text_response();
    let reply = || {
        let mut grant = account.grant(Class::Responses);
        grant.resize_for_reply(MIB).is_ok().then_some(grant)
    };
    assert_eq!(Some(Vec::from_iter(from_fn(reply)).len() * MIB), account.text_value_bytes_max());
}

#[test]
fn the_encoding_of_a_response_keeps_other_calls_out_but_need_not_fit() {
    let budget = budget_of(64 * MIB);
    let (first, second) = (call(&budget, "first"), call(&budget, "second"));
    first.hold(Class::Responses, 10 * MIB).expect("the trees fit");
    assert!(first.hold_response(60 * MIB).is_err());
    assert_eq!(budget.held(), 10 * MIB);
    first.hold_response(30 * MIB).expect("the message fits");
    assert_eq!(budget.held(), 70 * MIB);
    assert!(second.hold_response(2 * MIB).is_err());
    first.settle();
    assert!(budget.held() == 0 && second.hold_response(2 * MIB).is_ok());
}

#[test]
fn the_text_of_a_response_has_to_fit() {
    let budget = budget_of(64 * MIB);
    let account = call(&budget, "jobs");
    account.expect_text_response();
    assert!(account.hold_response(30 * MIB).is_err() && account.hold_response(20 * MIB).is_ok());
    assert_eq!(budget.held(), 40 * MIB);
}

#[test]
fn a_lone_text_leaves_the_margin_but_gets_at_least_half_of_the_free_memory() {
    for (free_mib, waiters_mib, text_mib) in [(100, 0, 60), (48, 0, 24), (48, 32, 8)] {
        let budget = budget_of(256 * MIB);
        budget.exchange_usage(MemoryUsage { live_bytes: (256 - free_mib) * MIB, ..MemoryUsage::default() });
        let _waiters = call(&budget, "watchers").force(Class::Waiters, waiters_mib * MIB);
        let account = Connection::new(&budget).begin_call();
        account.expect_text_response();
        assert_eq!(from_fn(|| account.hold_response(MIB / 2).ok()).count(), text_mib);
    }
}

#[test]
fn a_process_that_is_too_large_still_serves_one_value_as_text_but_fewer_of_a_batch() {
    for (excess_mib, batch_mib) in [(0, 24), (30, 18), (500, 12)] {
        let budget = full_budget(0);
        budget.set_excess_bytes(excess_mib * MIB);
        let account = call(&budget, "jobs");
        account.expect_text_response();
        account.hold_response(12 * MIB).expect("a single value fits");
        account.settle();
        assert_eq!(from_fn(|| account.hold_response(MIB / 2).ok()).count(), batch_mib);
    }
}

#[test]
fn a_text_does_not_compete_with_the_transaction_that_has_read_its_values() {
    let budget = budget_of(256 * MIB);
    let usage = MemoryUsage { live_bytes: 208 * MIB, transaction_bytes: 12 * MIB, ..MemoryUsage::default() };
    budget.exchange_usage(usage);
    let account = call(&budget, "jobs");
    account.expect_text_response();
    assert!(account.hold_response(13 * MIB).is_err() && account.hold_response(12 * MIB).is_ok());
}

#[test]
fn a_response_keeps_its_memory_while_it_asks_for_more() {
    let budget = budget_of(64 * MIB);
    let (first, second) = (call(&budget, "first"), call(&budget, "second"));
    first.hold_response(20 * MIB).expect("the message fits");
    std::thread::scope(|scope| {
        let asking = scope.spawn(|| (0..20_000).all(|_| first.hold_response(40 * MIB).is_err()));
        while !asking.is_finished() {
            assert!(second.reserve(Class::Responses, 30 * MIB).is_err());
        }
        assert!(asking.join().expect("it does not panic"));
    });
    assert_eq!(budget.held(), 40 * MIB);
}

#[test]
fn a_user_gains_little_from_many_collections_or_from_the_permissions_of_the_node() {
    let budget = budget_of(64 * MIB);
    let of_user = |number: u32| {
        let account = call(&budget, &number.to_string());
        account.charge_to_user(&auth::Caller::nobody());
        account.charge_to_user(&auth::Caller::default());
        fill(account)
    };
    let _grants: Vec<_> = (0..100).flat_map(of_user).collect();
    assert_eq!(budget.held(), 46 * MIB + MIB / 2);
}

#[test]
fn what_a_call_took_before_it_was_identified_moves_to_its_tenant() {
    let budget = budget_of(64 * MIB);
    let early = Connection::new(&budget).begin_call();
    early.hold(Class::Requests, 48 * MIB).expect("it fits");
    early.charge_to_collection(&Key::new(b"noisy"));
    assert!(fill(call(&budget, "noisy")).is_empty());
    early.settle();
    assert!(budget.holders.lock().is_empty());
}

#[test]
fn a_full_node_serves_reads_and_an_exhausted_one_serves_small_calls_and_itself() {
    let budget = budget_of(64 * MIB);
    budget.exchange_usage(MemoryUsage { live_bytes: 64 * MIB, ..MemoryUsage::default() });
    let noisy = call(&budget, "noisy");
    let _all = noisy.reserve(Class::Responses, 3 * MIB).expect("the reserve");
    let refusal = noisy.reserve(Class::Responses, 2048).expect_err("nothing is left");
    assert_eq!(refusal.code.outcome, errors::Outcome::NotDone);
    noisy.note_write();
    assert_eq!(noisy.reserve(Class::Responses, 2048).unwrap_err().code.outcome, errors::Outcome::Unknown);
    assert!(noisy.attach(Bytes::from_static(b"renewed")).is_ok());
    let _frames = Account::of_node(&budget).reserve(Class::Peers, 64 * MIB).expect("it is never refused");
    let small =
        |number: u32| call(&budget, &number.to_string()).reserve(Class::Responses, SMALL_HOLDER_BYTES);
    for _ in 0..2 {
        assert_eq!(Vec::from_iter((0..100).flat_map(small)).len(), MIB / SMALL_HOLDER_BYTES);
    }
}

#[test]
fn a_connection_pays_for_its_most_calls_and_makes_way_when_memory_is_short() {
    let budget = budget_of(10_000 * CALL_BYTES);
    let (first, second) = (Connection::new(&budget), Connection::new(&budget));
    let burst = |c: &Connection| {
        Vec::from_iter(repeat_with(|| c.begin_call()).take_while(|_| c.admit_calls().is_ok()))
    };
    assert_eq!(burst(&first).len(), FREE_CALLS + 5000);
    assert!(budget.held() == 5000 * CALL_BYTES && !first.is_wasteful());
    let calls = burst(&second);
    assert!(first.is_wasteful() && !second.is_wasteful());
    drop((first, second, calls));
    assert_eq!(budget.held(), 0);
}

#[test]
fn shared_events_count_once_for_each_tenant() {
    let (budget, mut shared) = (budget_of(64 * MIB), SharedGrant::default());
    let queued = ["a", "a", "a", "b"].map(|name| shared.attach(&call(&budget, name), &Bytes::new(), MIB));
    drop(shared);
    assert_eq!(budget.held(), 2 * MIB);
    drop(queued);
    assert_eq!(budget.held(), 0);
}

#[test]
fn slots_are_bounded_over_all_tenants_and_remain_for_new_tenants_and_stale_reads() {
    let budget = budget_of(512 * MIB);
    let take_all =
        |name: String| Vec::from_iter(from_fn(|| call(&budget, &name).try_enter(Work::Page, false)));
    let slots: Vec<_> = (0..100).map(|number| take_all(number.to_string())).collect();
    let counts: Vec<usize> = slots.iter().map(Vec::len).collect();
    assert_eq!((counts[0], counts[1], counts[32], counts.iter().sum()), (32, 1, 1, 64));
    assert!(call(&budget, "0").try_enter(Work::Page, true).is_some());
    assert!(Account::of_node(&budget).try_enter(Work::Page, false).is_some());
}

#[tokio::test(start_paused = true)]
async fn all_waits_before_an_operation_share_its_deadline() {
    let budget = budget_of(512 * MIB);
    let take_all = |work| Vec::from_iter(from_fn(|| call(&budget, "c").try_enter(work, false)));
    let (scans, _pages, account) = (take_all(Work::Scan), take_all(Work::Page), call(&budget, "c"));
    let began = Instant::now();
    tokio::spawn(async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        drop(scans);
    });
    let _scan = account.enter(Work::Scan, false).await.expect("it becomes free");
    assert_eq!(account.enter(Work::Page, false).await.expect_err("it stays taken").code, errors::NODE_BUSY);
    let waited = || account.begin_operation(&Request::Status).1;
    assert_eq!([began.elapsed(), waited(), waited()].map(|time| time.as_millis()), [2500, 2500, 0]);
}

fn tables() -> Result<String, core::fmt::Error> {
    let mut text = "| class | holds | not counted up to | refused with |\n|---|---|---|---|\n".to_owned();
    for class in Class::ALL {
        let holds = match class {
            Class::Requests => "requests and what they are decoded into, until they are answered",
            Class::Responses => "responses, from before they are built until the client has read them",
            Class::Waiters => "open calls, streams, watchers, blocking queries and waits for locks",
            Class::Events => "events that are queued for watchers, once for each tenant",
            Class::Peers => "large frames to and from other nodes",
            Class::Wal => "the batch that is being written to disk, and the audit log's unwritten lines",
            Class::Backups => {
                "the buffers of scheduled backups, which take at most a quarter of the reserve from calls"
            }
        };
        let row = class.row();
        let free =
            if row.free_bytes > 0 { errors::size_text(to_u64(row.free_bytes)) } else { "–".to_owned() };
        let code = row.refusal.map_or("never".to_owned(), |(code, _)| format!("`{}`", code.code));
        writeln!(text, "| `{}` | {holds} | {free} | {code} |", row.name)?;
    }
    text += "\n| work that runs at once | one tenant | a node of 64 MiB | 1 GiB | 16 GiB |\n|---|---|---|---|---|\n";
    for work in
        [Work::Page, Work::Scan, Work::LargeRange, Work::History, Work::Listing, Work::Lookup, Work::Viewer]
    {
        let ([small, medium, large], row) =
            ([64, 1 << 10, 16 << 10].map(|mib| work.row(mib * MIB).node_slots), work.row(0));
        writeln!(text, "| {} | {} | {small} | {medium} | {large} |", row.name, row.tenant_slots)?;
    }
    Ok(text)
}

#[test]
fn the_limits_page_has_the_table_of_classes() {
    const MARK: &str = "<!-- generated from runtime::budget::classes -->\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/limits.md");
    let page = std::fs::read_to_string(path).expect("the page exists");
    let (tables, mut parts) =
        (format!("\n{}\n", tables().expect("a string")), Vec::from_iter(page.split(MARK)));
    parts[1] = &tables;
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        return std::fs::write(path, parts.join(MARK)).expect("the page is writable");
    }
    assert!(
        page == parts.join(MARK),
        "docs/reference/limits.md is outdated: run this test with UPDATE_EXPECT=1"
    );
}
