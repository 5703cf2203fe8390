//! Reads the ID of a lease from an argument.

/// The hexadecimal digits of an ID. Random IDs have more digits than this in decimal.
const ID_DIGITS_MAX: usize = 16;

/// Parses an ID in hexadecimal or, if it is too long for that, in decimal as in the JSON field `lease`.
pub(crate) fn parse_lease_id(text: &str) -> Result<i64, String> {
    let text = errors::text::trimmed(text);
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let id = match digits.len() {
        ..=ID_DIGITS_MAX => u64::from_str_radix(digits, 16).map(u64::cast_signed).ok(),
        _ => text.parse().ok(),
    };
    id.filter(|id| *id != 0).ok_or_else(|| "it must be an ID that 'kvnode lease list' shows".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::show::lease_text;

    #[test]
    fn an_id_is_read_as_any_command_shows_it() {
        for id in [1, 0x10, 0x5c1e_0a97_d3b2_f864, -2] {
            assert_eq!(parse_lease_id(&lease_text(id)), Ok(id));
        }
        assert_eq!(
            (parse_lease_id("0x1f"), parse_lease_id("6637754537328441444")),
            (Ok(31), Ok(6_637_754_537_328_441_444))
        );
        assert!(["", "0", "lock", "5c1e0a97d3b2f8645"].iter().all(|wrong| parse_lease_id(wrong).is_err()));
    }
}
