use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn key(number: u16) -> Key {
    Key::new(format!("{number:05}{}", "-".repeat(usize::from(number % 3) * 10)).as_bytes())
}

fn owned(entry: Stored<'_, u64>) -> (Key, Vec<Version<u64>>) {
    (entry.key.clone(), [&[(*entry.fields, entry.value.map(ValueRef::to_value))], entry.newer].concat())
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Update,
    Push,
    /// Drops so many of the oldest and of the newest versions.
    Trim(usize, usize),
    Remove,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![1 => Just(Step::Update), 4 => Just(Step::Push), 2 => (0usize..3, 0usize..2).prop_map(|(a, b)| Step::Trim(a, b)), 2 => Just(Step::Remove)]
}

/// The leaves of a tree, whose summaries are checked on the way.
fn leaves(tree: &Tree<u64>) -> Vec<&Leaf<u64>> {
    let all = match &tree.node {
        Node::Leaf(leaf) => vec![leaf],
        Node::Inner { children, .. } => children.iter().flat_map(leaves).collect(),
    };
    let last: Vec<_> = all.iter().flat_map(|leaf| (0..leaf.len()).map(|at| leaf.entry(at).last())).collect();
    assert_eq!(
        (tree.summary.len, tree.summary.live),
        (last.len(), last.iter().filter(|v| v.1.is_some()).count())
    );
    let entries = all.iter().flat_map(|leaf| (0..leaf.len()).map(|at| leaf.entry(at)));
    let live_bytes = entries.filter_map(|e| Some(e.key.as_bytes().len() + e.last().1?.as_bytes().len()));
    assert_eq!(tree.summary.live_bytes, live_bytes.sum::<usize>());
    assert!(last.iter().all(|(revision, _)| **revision <= tree.summary.newest));
    all
}

/// The higher levels are left out, because only the narrow nodes of unit tests make them many.
fn allocated_bytes(tree: &Tree<u64>) -> usize {
    match &tree.node {
        Node::Leaf(leaf) => leaf.allocated_bytes(),
        Node::Inner { bounds, children } => {
            let own = bounds.capacity() * size_of::<Key>() + children.capacity() * size_of::<Tree<u64>>();
            let is_lowest = matches!(children[0].node, Node::Leaf(_));
            children.iter().map(allocated_bytes).sum::<usize>() + if is_lowest { own } else { 0 }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Each step writes or removes a run of keys, so that leaves split and merge.
    #[test]
    #[ignore = "slow, but in the gate"]
    fn it_behaves_like_a_btree_map(steps in proptest::collection::vec(
        (0u16..400, 1usize..4, 1usize..120, any_step(), proptest::option::weighted(0.9, prop_oneof![0usize..3, 509usize..515])),
        1..40,
    )) {
        let (mut map, mut model) = (PackedMap::default(), BTreeMap::<Key, Vec<_>>::new());
        for (step, (first, stride, count, kind, value_bytes)) in (0u8..).zip(steps) {
            for number in (first..).step_by(stride).take(count) {
                let value = value_bytes.map(|bytes| Value::bytes(&vec![step ^ number.to_le_bytes()[0]; bytes]));
                let (key, version) = (key(number), (u64::from(step), value));
                let expected = model.get(&key).cloned();
                let build = |before: Option<Stored<'_, u64>>| {
                    assert_eq!(before.map(|before| owned(before).1), expected);
                    version.clone()
                };
                match kind {
                    Step::Update => {
                        map.update(&key, build);
                        model.insert(key, vec![version]);
                    }
                    Step::Push => {
                        map.push(&key, build);
                        model.entry(key).or_default().push(version);
                    }
                    Step::Trim(oldest, newest) => {
                        let versions = model.remove(&key).unwrap_or_default();
                        let kept = oldest..versions.len().saturating_sub(newest);
                        map.retain_versions(&key, kept.clone());
                        if !kept.is_empty() {
                            model.insert(key, versions[kept].to_vec());
                        }
                    }
                    Step::Remove => {
                        map.remove(&key);
                        model.remove(&key);
                    }
                }
            }
            let probe = key(first + 1);
            for start in [Bound::Unbounded, Bound::Included(&probe), Bound::Excluded(&probe)] {
                let expected = model.range::<Key, _>((start, Bound::Unbounded)).map(|(k, v)| (k.clone(), v.clone()));
                prop_assert!(map.iter_from(start).map(owned).eq(expected));
            }
            let (mut rest, mut start) = (map.iter_from(Bound::Unbounded), key(0));
            for end in (0..800).step_by(count).map(key) {
                prop_assert_eq!(rest.first_key(), model.range(start.clone()..).next().map(|(key, _)| key));
                let part = rest.split_to(rest.len_before(Some(&end)));
                prop_assert!(part.map(|entry| entry.key).eq(model.range(start..end.clone()).map(|(key, _)| key)));
                start = end;
            }
            prop_assert_eq!(map.get(&probe).map(|entry| owned(entry).1), model.get(&probe).cloned());
            prop_assert_eq!((map.len(), map.live_bytes()), (model.len(), map.iter().map(|e| e.live_memory().bytes).sum()));
            let leaves = leaves(&map.root);
            let sizes = tree::ENTRIES_MIN..leaf::ENTRIES_MAX;
            prop_assert!(leaves.len() == 1 || leaves.iter().all(|leaf| sizes.contains(&leaf.len())));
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
        let (allocated, counted) = (allocated_bytes(&map.root), map.live_bytes());
        assert!((counted / 8 * 7..=counted).contains(&allocated), "{allocated} of {counted}");
        assert!(counted <= map.len() * (16 + 128 + 64));
    }
}

#[test]
fn overwrites_and_their_compaction_leave_the_packed_values_in_place() {
    let mut map = PackedMap::default();
    let push_all = |map: &mut PackedMap<u64>| {
        (0..2000).for_each(|n| map.push(&key(n), |_| (1, Some(Value::bytes(&[7; 128])))))
    };
    let layout = |map: &PackedMap<u64>| {
        (
            allocated_bytes(&map.root),
            map.iter().map(|e| e.value.unwrap().as_bytes().as_ptr()).collect::<Vec<_>>(),
        )
    };
    push_all(&mut map);
    let before = layout(&map);
    push_all(&mut map);
    (0..2000).rev().for_each(|number| map.retain_versions(&key(number), 1..2));
    assert_eq!(layout(&map), before);
}

#[test]
fn a_large_value_is_not_copied() {
    let (mut map, value) = (PackedMap::default(), Value::bytes(&[7; 1000]));
    (0..200).for_each(|number| map.update(&key(number), |_| (1u64, Some(value.clone()))));
    assert!(
        map.iter().all(|entry| core::ptr::eq(entry.value.unwrap().to_value().as_bytes(), value.as_bytes()))
    );
}
