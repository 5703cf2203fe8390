//! Which of the system tests a run includes.

/// Whether only the tests of the gate run, as under `cargo xtask test gate`.
pub fn is_gate() -> bool {
    std::env::var_os("WIRE_TEST_SCOPE").is_some_and(|scope| scope == "gate")
}

/// All `tests`, or with `WIRE_TEST_SHARD=K/N` every Nth of them, from the Kth on.
pub fn shard<T>(tests: impl IntoIterator<Item = T>) -> Vec<T> {
    let text = std::env::var("WIRE_TEST_SHARD").unwrap_or_else(|_| "1/1".to_owned());
    let parsed: Option<(usize, usize)> =
        text.split_once('/').and_then(|(k, n)| k.parse().ok().zip(n.parse().ok()));
    let Some((first, step)) = parsed.filter(|(k, n)| (1..=*n).contains(k)) else {
        panic!("WIRE_TEST_SHARD is {text:?}, and not K/N with K from 1 to N")
    };
    tests.into_iter().skip(first - 1).step_by(step).collect()
}
