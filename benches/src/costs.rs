//! Counts of instructions and allocations: how they are read from callgrind's profiles, and compared with a
//! baseline.

use harness::Res;

/// A count fails if it exceeds its baseline by this much.
pub const GROWTH_PERCENT_MAX: f64 = 5.0;
/// The functions of mimalloc through which Rust allocates.
const ALLOCATORS: [&str; 3] = ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];

/// The cost of some work in user space.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Cost {
    /// Instructions that were executed.
    pub instructions: f64,
    /// Blocks of memory that were allocated or resized.
    pub allocations: f64,
}

impl Cost {
    /// Adds up the profiles in a text that callgrind has written with `--compress-strings=no`.
    pub fn from_profiles(text: &str) -> Res<Cost> {
        let (mut cost, mut caller, mut callee) = (Cost::default(), "", "");
        for line in text.lines() {
            if let Some(total) = line.strip_prefix("totals: ") {
                cost.instructions += number(total)?;
            } else if let Some(name) = line.strip_prefix("fn=") {
                caller = name;
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = name;
            } else if let Some((calls, _)) = line.strip_prefix("calls=").and_then(|rest| rest.split_once(' '))
                && ALLOCATORS.contains(&callee)
                && !caller.starts_with("mi_")
            {
                cost.allocations += number(calls)?;
            }
        }
        Ok(cost)
    }

    /// The cost that a baseline has for an operation.
    pub fn from_baseline(text: &str, operation: &str) -> Res<Cost> {
        let counts =
            text.lines().find_map(|line| line.strip_prefix(operation)?.strip_prefix(',')?.split_once(','));
        let (instructions, allocations) =
            counts.ok_or_else(|| format!("the baseline has no row for {operation}"))?;
        Ok(Cost { instructions: number(instructions)?, allocations: number(allocations)? })
    }

    /// By how many percent the instructions and the allocations exceed those of `baseline`.
    pub fn growth_percent(self, baseline: Cost) -> [f64; 2] {
        [self.instructions / baseline.instructions, self.allocations / baseline.allocations]
            .map(|ratio| 100.0 * ratio - 100.0)
    }

    /// Whether neither count has grown too much.
    pub fn is_within(self, baseline: Cost) -> bool {
        self.growth_percent(baseline).iter().all(|percent| *percent < GROWTH_PERCENT_MAX)
    }
}

/// The text of a baseline with these operations.
pub fn baseline(costs: &[(&str, Cost)]) -> String {
    let rows =
        costs.iter().map(|(name, cost)| format!("{name},{:.0},{:.2}\n", cost.instructions, cost.allocations));
    rows.fold("operation,instructions,allocations\n".to_owned(), |text, row| text + &row)
}

fn number(text: &str) -> Res<f64> {
    text.parse().map_err(|_| format!("{text:?} is not a count"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_add_up_without_frees_and_the_allocators_own_calls() {
        let profile = "fn=main\n0 9\ncfn=mi_malloc_aligned\ncalls=3 0\n0 60\ncfn=mi_free\ncalls=3 0\n0 30\n\
            cfn=mi_realloc_aligned\ncalls=1 0\n0 40\n\nfn=mi_realloc_aligned\ncfn=mi_malloc_aligned\ncalls=1 0\n0 20\n\ntotals: 139\n";
        assert_eq!(
            Cost::from_profiles(&profile.repeat(2)),
            Ok(Cost { instructions: 278.0, allocations: 8.0 })
        );
    }

    #[test]
    fn either_count_fails_at_five_percent_above_its_baseline() {
        let text = baseline(&[
            ("put-many", Cost::default()),
            ("put", Cost { instructions: 1000.0, allocations: 20.0 }),
        ]);
        let before = Cost::from_baseline(&text, "put").unwrap();
        for (instructions, allocations, passes) in
            [(1049.0, 20.9, true), (1050.0, 10.0, false), (500.0, 21.0, false)]
        {
            assert_eq!(Cost { instructions, allocations }.is_within(before), passes);
        }
        assert!(Cost::from_baseline(&text, "get").is_err());
    }
}
