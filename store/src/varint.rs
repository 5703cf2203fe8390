//! Unsigned LEB128 integers: seven bits per byte, least significant first.

/// Appends `x`.
pub(crate) fn put(out: &mut Vec<u8>, mut x: u64) {
    while x >= 0x80 {
        out.push(u8::try_from(x & 0x7f).unwrap_or(0) | 0x80);
        x >>= 7;
    }
    out.push(u8::try_from(x).unwrap_or(0));
}

/// Converts a length to `u64`.
pub(crate) fn of_len(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

/// Removes a number from the start of `bytes`, unless they end within it or it is too long.
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut x = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        x |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(x);
        }
    }
    None
}
