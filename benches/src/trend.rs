//! Decides whether a series of samples is flat in its second half.

/// How the samples of a quarter are reduced to one figure.
#[derive(Clone, Copy, Debug)]
pub enum Level {
    /// For a figure with outliers.
    Median,
    /// For a figure that rises and is cut back only a few times in a quarter.
    Peak,
}

/// What counts as flat: the last quarter may exceed the third by a fraction and a constant.
#[derive(Clone, Copy, Debug)]
pub struct Tolerance {
    /// The figure that is compared.
    pub level: Level,
    /// The fraction of the third quarter's figure.
    pub fraction: f64,
    /// The constant.
    pub slack: f64,
}

impl Tolerance {
    /// The figure of each quarter. There must be at least four samples.
    pub fn quarters(&self, samples: &[f64]) -> [f64; 4] {
        std::array::from_fn(|i| {
            let mut quarter = samples[samples.len() * i / 4..samples.len() * (i + 1) / 4].to_vec();
            quarter.sort_by(f64::total_cmp);
            match self.level {
                Level::Median => quarter[quarter.len() / 2],
                Level::Peak => quarter[quarter.len() - 1],
            }
        })
    }

    /// Whether the samples are flat in their second half.
    pub fn is_flat(&self, samples: &[f64]) -> bool {
        let [_, _, third, last] = self.quarters(samples);
        third.is_finite() && last <= third * (1.0 + self.fraction) + self.slack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_flat(level: Level, sample: fn(u32) -> u32) -> bool {
        let samples: Vec<f64> = (0..100).map(sample).map(f64::from).collect();
        Tolerance { level, fraction: 0.05, slack: 2.0 }.is_flat(&samples)
    }

    #[test]
    fn a_leak_is_told_from_a_warm_up_an_outlier_and_a_sawtooth() {
        assert!(is_flat(Level::Median, |i| 100 + i.min(50)));
        assert!(is_flat(Level::Median, |i| if i == 90 { 500 } else { 100 }));
        assert!(is_flat(Level::Peak, |i| 100 + i % 20 * 5));
        assert!(!is_flat(Level::Median, |i| 100 + i / 2));
        assert!(!is_flat(Level::Peak, |i| 100 + i % 20 * 5 + i));
    }
}
