//! The data that a joining server receives. Every system gets the same bytes.

use benches::keys::Keys;

/// A kind of value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Values {
    /// 1 KiB of random bytes
    Small,
    /// 8 MiB of random bytes
    Large,
    /// An order of about 2 KiB in JSON, with random ids and numbers
    Json,
}

impl Values {
    pub(super) fn label(self) -> &'static str {
        match self {
            Values::Small => "random, 1 KiB",
            Values::Large => "random, 8 MiB",
            Values::Json => "JSON, 2 KiB",
        }
    }

    /// The size of a value. A JSON document is a little longer.
    pub(super) fn bytes(self) -> u32 {
        match self {
            Values::Small => 1 << 10,
            Values::Large => 8 << 20,
            Values::Json => 2 << 10,
        }
    }

    /// The value with this number.
    pub(super) fn make(self, number: u32) -> Vec<u8> {
        let mut random = Keys::new(u64::from(number) + 1, 1);
        match self {
            Values::Small | Values::Large => {
                (0..self.bytes() / 4).flat_map(|_| random.below(u32::MAX).to_le_bytes()).collect()
            }
            Values::Json => order(&mut random).into_bytes(),
        }
    }
}

fn order(random: &mut Keys) -> String {
    let mut id = || format!("{:08x}{:08x}", random.below(u32::MAX), random.below(u32::MAX));
    let (order, customer) = (id(), id());
    let items = [(); 12].map(|()| {
        let [product, quantity, cents, warehouse, day, hour, minute] = [100_000, 9, 20_000, 8, 28, 23, 59].map(|limit| 1 + random.below(limit));
        let state = if random.below(2) == 0 { "reserved" } else { "shipped" };
        format!(
            "{{\"product\":\"product-{product:06}\",\"quantity\":{quantity},\"price\":{{\"cents\":{cents},\"currency\":\"EUR\"}},\
             \"warehouse\":\"warehouse-{warehouse}\",\"state\":\"{state}\",\"updated\":\"2026-03-{day:02}T{hour:02}:{minute:02}:00Z\"}}"
        )
    });
    format!(r#"{{"id":"{order}","customer":"{customer}","items":[{}]}}"#, items.join(","))
}
