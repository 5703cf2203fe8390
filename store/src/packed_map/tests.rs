use super::*;
use proptest::prelude::*;

fn key(number: u16) -> Key {
    Key::new(format!("{number:05}{}", "-".repeat(usize::from(number % 3) * 10)).as_bytes())
}

fn owned(entry: Stored<'_, u64>) -> (Key, (u64, Option<Value>)) {
    (entry.key.clone(), (*entry.fields, entry.value.map(ValueRef::to_value)))
}

fn allocated_bytes(map: &PackedMap<u64>) -> usize {
    map.others
        .values()
        .chain([&map.first])
        .map(|leaf| 2 * size_of::<(Key, Leaf<u64>)>() + leaf.allocated_bytes())
        .sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each step writes or removes a run of keys, so that leaves split and merge.
    #[test]
    fn it_behaves_like_a_btree_map(steps in proptest::collection::vec(
        (0u16..400, 1usize..4, 1usize..120, any::<bool>(), proptest::option::weighted(0.9, prop_oneof![0usize..3, 509usize..515])),
        1..40,
    )) {
        let (mut map, mut model) = (PackedMap::default(), BTreeMap::new());
        for (step, (first, stride, count, removes, value_bytes)) in (0u8..).zip(steps) {
            for number in (first..).step_by(stride).take(count) {
                if removes {
                    map.remove(&key(number));
                    model.remove(&key(number));
                    continue;
                }
                let value = value_bytes.map(|bytes| Value::bytes(&vec![step ^ number.to_le_bytes()[0]; bytes]));
                let expected = model.insert(key(number), (u64::from(step), value.clone()));
                map.update(&key(number), |before| {
                    assert_eq!(before.map(|before| owned(before).1), expected);
                    (step.into(), value)
                });
            }
            let probe = key(first + 1);
            for start in [Bound::Unbounded, Bound::Included(&probe), Bound::Excluded(&probe)] {
                let expected = model.range::<Key, _>((start, Bound::Unbounded)).map(|(k, v)| (k.clone(), v.clone()));
                prop_assert!(map.iter_from(start).map(owned).eq(expected));
            }
            prop_assert_eq!(map.get(&probe).map(|entry| owned(entry).1), model.get(&probe).cloned());
            prop_assert_eq!((map.len(), map.live_bytes()), (model.len(), map.iter().map(|e| e.live_bytes()).sum()));
            prop_assert!(map.others.values().all(|leaf| (ENTRIES_MIN..=ENTRIES_MAX).contains(&leaf.len())));
        }
    }
}

#[test]
fn the_counted_memory_follows_the_allocated_one_while_keys_come_and_go() {
    let keys =
        (0..20_000u32).map(|i| Key::new(format!("key-{:012}", i.wrapping_mul(0x9e37_79b1)).as_bytes()));
    let mut map = PackedMap::default();
    keys.clone().for_each(|key| map.update(&key, |_| (1, Some(Value::bytes(&[7; 128])))));
    for removed in [0, 10_000, 19_000] {
        keys.clone().take(removed).for_each(|key| map.remove(&key));
        let (allocated, counted) = (allocated_bytes(&map), map.live_bytes());
        assert!((counted / 8 * 7..=counted).contains(&allocated), "{allocated} of {counted}");
        assert!(counted <= map.len() * (16 + 128 + 64));
    }
}

#[test]
fn a_large_value_is_not_copied() {
    let (mut map, value) = (PackedMap::default(), Value::bytes(&[7; 1000]));
    (0..200).for_each(|number| map.update(&key(number), |_| (1u64, Some(value.clone()))));
    assert!(
        map.iter().all(|entry| core::ptr::eq(entry.value.unwrap().to_value().as_bytes(), value.as_bytes()))
    );
}
