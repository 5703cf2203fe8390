//! The IDs that a node chooses for leases.
//!
//! A lease that only gives keys a TTL ends with its last key, and the history of that key keeps only the
//! lease's ID. So that an undo can give the key its TTL again, such an ID has a mark and the TTL in its upper
//! bits:
//!
//! | bits | contents |
//! |---|---|
//! | 63 | zero |
//! | 62 to 48 | the mark |
//! | 47 to 46 | the unit of the TTL: seconds, minutes, hours or days |
//! | 45 to 32 | the TTL in the smallest unit in which it fits, rounded up |
//! | 31 to 0 | random |
//!
//! No logged command interprets these bits.

use store::LeaseId;

const UNIT_SHIFT: u32 = 46;
const COUNT_SHIFT: u32 = 32;
const COUNT_MAX: u64 = (1 << 14) - 1;
const UNITS_S: [u64; 4] = [1, 60, 3600, 86_400];

/// The ID of an ordinary lease, from 64 random bits. It has no mark.
pub fn ordinary(random: u64) -> LeaseId {
    let id = LeaseId((random >> 1).cast_signed());
    // The random bits may form the mark by chance.
    if id.is_for_ttl() { LeaseId(id.0 >> 1) } else { id }
}

/// The ID of a lease that only gives keys this TTL.
pub fn for_keys(random: u64, ttl_s: u64) -> LeaseId {
    let mut counts = (0..).zip(UNITS_S).map(|(unit, unit_s): (u64, _)| (unit, ttl_s.div_ceil(unit_s)));
    let (unit, count) = counts.find(|(_, count)| *count <= COUNT_MAX).unwrap_or((3, COUNT_MAX));
    LeaseId(
        (LeaseId::TTL_MARK | unit << UNIT_SHIFT | count << COUNT_SHIFT | random >> COUNT_SHIFT).cast_signed(),
    )
}

/// The TTL in seconds that the ID of a lease for keys has. `None` for any other ID.
pub fn ttl_of(lease: LeaseId) -> Option<u64> {
    let id = lease.0.cast_unsigned();
    let unit_s = UNITS_S.get(usize::try_from(id >> UNIT_SHIFT & 3).ok()?)?;
    lease.is_for_ttl().then(|| unit_s * (id >> COUNT_SHIFT & COUNT_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_id_of_a_lease_for_keys_has_its_ttl() {
        for (ttl_s, expected) in [(1, 1), (16_383, 16_383), (16_384, 16_440), (30 * 86_400, 30 * 86_400)] {
            assert_eq!(ttl_of(for_keys(u64::MAX, ttl_s)), Some(expected));
        }
        assert_eq!(for_keys(u64::MAX, 600), LeaseId(0x7e57_0258_ffff_ffff));
        assert_eq!(ttl_of(for_keys(0, u32::MAX.into())), Some(COUNT_MAX * 86_400));
        assert_eq!([0, u64::MAX, LeaseId::TTL_MARK << 1].map(|random| ttl_of(ordinary(random))), [None; 3]);
    }
}
