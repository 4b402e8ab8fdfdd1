//! Tests the tree against a vector as a reference model.

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::node::MAX_CHILDREN;
use super::*;
use crate::entry::Entry;

type Twin = Vec<(Vec<u8>, Vec<u8>)>;

struct Dice(TestRng);

impl Dice {
    fn new(seed: u8) -> Dice {
        Dice(TestRng::from_seed(RngAlgorithm::XorShift, &[seed + 1; 16]))
    }

    fn below(&mut self, bound: usize) -> usize {
        self.0.next_u32() as usize % bound
    }

    /// Returns a size that is usually small, and occasionally up to `most`.
    fn size(&mut self, most: usize) -> usize {
        let bound = if self.below(25) == 0 { most } else { most.min(2) };
        self.below(bound + 1)
    }
}

fn packed(twin: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut out = Vec::new();
    twin.iter().for_each(|(key, value)| Entry::new(key, value).pack(&mut out));
    out
}

fn splice(tree: &mut Tree, at: usize, removed: usize, new: &[(Vec<u8>, Vec<u8>)]) {
    tree.apply(Splice { at, removed, inserted: &packed(new) }, &mut DetachedNodes::default());
}

/// Checks the invariants. Returns the height and the number of leaves.
fn check(node: &Node) -> (usize, usize) {
    let made = match node.view() {
        NodeView::Entries(bytes) => {
            assert!(node.totals.len == 1 || (1..=leaf::FULL_BYTES).contains(&bytes.len()));
            (Node::leaf(&[bytes], Totals::of(bytes)), (0, 1))
        }
        NodeView::Children(children) => {
            assert!((1..=MAX_CHILDREN).contains(&children.len()));
            let below: Vec<_> = children.iter().map(check).collect();
            assert!(below.iter().all(|it| it.0 == below[0].0), "leaves have the same depth");
            (
                Node::branch(children.iter().cloned()),
                (below[0].0 + 1, below.iter().map(|it| it.1).sum()),
            )
        }
    };
    assert_eq!((node.totals, node.first), (made.0.totals, made.0.first));
    assert!(node.stride().is_none_or(|stride| made.0.stride() == Some(stride)));
    made.1
}

fn assert_same(tree: &Tree, twin: &Twin) {
    tree.root.as_ref().map(check);
    assert!(tree.pieces().collect::<Vec<_>>().concat() == packed(twin));
    assert_eq!(
        tree.totals(),
        Tree::from_packed(&packed(twin)).totals(),
        "the shape does not count"
    );
}

#[test]
fn splices_match_a_vector_and_leave_clones_unchanged() {
    for seed in 0..16 {
        let mut dice = Dice::new(seed);
        let mut tree = Tree::default();
        let mut twin = Twin::new();
        let mut clones = Vec::new();
        for step in 0..600_u32 {
            let at = [0, twin.len(), dice.below(twin.len() + 1)][dice.below(3)];
            let removed = dice.size(twin.len() - at);
            let entry = |dice: &mut Dice| {
                // With these seeds, most leaves have a stride.
                if seed >= 12 && dice.below(200) > 0 {
                    return (step.to_be_bytes().to_vec(), vec![dice.below(256) as u8; 20]);
                }
                let bytes = if dice.below(40) == 0 { dice.below(5000) } else { dice.below(300) };
                (step.to_be_bytes()[..dice.below(5)].to_vec(), vec![step as u8; bytes])
            };
            let new: Twin = (0..dice.size(900)).map(|_| entry(&mut dice)).collect();
            splice(&mut tree, at, removed, &new);
            twin.splice(at..at + removed, new);
            assert_eq!(tree.len(), twin.len(), "seed {seed}, step {step}");

            let from = dice.below(twin.len() + 1);
            let ranks = from..twin.len().min(from + dice.below(60));
            let expected = twin[ranks.clone()].iter().map(|(key, value)| Entry::new(key, value));
            let mut range = tree.range(ranks);
            let mut expected = expected;
            while range.len() > 0 {
                match (dice.below(2), dice.size(9)) {
                    (0, skipped) => assert_eq!(range.nth(skipped), expected.nth(skipped)),
                    (_, skipped) => assert_eq!(range.nth_back(skipped), expected.nth_back(skipped)),
                }
            }
            assert_eq!(expected.len(), 0);
            if step % 100 == 99 {
                clones.push((tree.clone(), twin.clone()));
            }
        }
        clones.iter().for_each(|(tree, twin)| assert_same(tree, twin));
    }
}

#[test]
fn search_matches_binary_search() {
    let mut dice = Dice::new(1);
    let mut tree = Tree::default();
    let mut twin = Twin::new();
    for _ in 0..8000 {
        // Many keys share their first 8 bytes, or differ only in trailing zeros.
        let mut key = vec![0; dice.below(3) * 4];
        key.extend((0..dice.below(7)).map(|_| dice.below(3) as u8));
        let found = twin.binary_search_by(|(other, _)| other.cmp(&key));
        assert_eq!(tree.search(&key), found.map(|rank| (rank, &twin[rank].1[..])));
        let (Ok(at) | Err(at)) = found;
        let new = Vec::from_iter(found.is_err().then(|| (key, vec![1; dice.below(400)])));
        splice(&mut tree, at, found.is_ok().into(), &new);
        twin.splice(at..at + usize::from(found.is_ok()), new);
    }
    assert_same(&tree, &twin);
}

#[test]
fn leaves_stay_filled_in_any_order_of_changes() {
    let entry = [(Vec::new(), vec![7; 98])];
    let places: [fn(usize) -> usize; 5] =
        [|_| 0, |len| len, |len| len / 2, |len| len.min(20), |len| len.saturating_sub(20)];
    for place in places {
        let mut tree = Tree::default();
        (0..4000).for_each(|len| splice(&mut tree, place(len), 0, &entry));
        for _ in 0..2 {
            let (height, leaves) = check(tree.root.as_ref().unwrap());
            assert!(height <= 3 && leaves * MAX_LEAF_BYTES <= 4 * tree.totals().bytes, "{leaves}");
            // Remove nine out of every ten entries.
            (0..tree.len() / 10).for_each(|at| splice(&mut tree, at, 9, &[]));
        }
    }
}

#[test]
fn a_leaf_changes_in_place_unless_it_is_shared() {
    let entry = |byte| (Vec::new(), vec![byte; 18]);
    let address = |tree: &Tree| tree.pieces().next().unwrap().as_ptr();
    let mut twin = vec![entry(1); 5000];
    let mut tree = Tree::from_packed(&packed(&twin));
    let before = address(&tree);
    splice(&mut tree, 3, 2, &[entry(2)]);
    twin.splice(3..5, [entry(2)]);
    assert_eq!(address(&tree), before);

    let clone = tree.clone();
    splice(&mut tree, 3, 1, &[entry(3)]);
    assert_ne!(address(&tree), before);
    assert_same(&clone, &twin);
}

#[test]
fn removing_a_large_range_defers_freeing() {
    let mut tree = Tree::from_packed(&packed(&vec![(Vec::new(), vec![7; 98]); 50_000]));
    let clone = tree.clone();
    let mut remains = DetachedNodes::default();
    tree.apply(Splice { at: 5, removed: 49_990, inserted: b"" }, &mut remains);
    assert!(
        remains.nodes.len() <= 6 * MAX_CHILDREN && remains.retained_bytes <= 2 * MAX_LEAF_BYTES
    );
    assert!(remains.retained_bytes > 0 && tree.len() == 10);
    drop(clone);
    let bytes = remains.bytes();
    assert!(bytes > 4_990_000);
    assert_eq!(remains.inspect(|freed| assert!(*freed <= MAX_LEAF_BYTES)).sum::<usize>(), bytes);
}

#[test]
fn malformed_splices_do_not_panic() {
    let mut tree = Tree::from_packed(b"\x01a\x01b");
    let inserted = b"\x01c\x00\x09cut";
    tree.apply(
        Splice { at: usize::MAX, removed: usize::MAX, inserted },
        &mut DetachedNodes::default(),
    );
    assert_eq!(tree, Tree::from_packed(b"\x01a\x01b\x01c\x00"));
}

#[test]
fn large_entries_are_not_copied_at_any_position() {
    let mut large = Vec::new();
    crate::Entry::new(b"k", &[7; 5000]).pack(&mut large);
    let owner = Bytes::from(large);
    let small = [1, 2, 1, 3];
    for (len, at, removed) in [(0, 0, 0), (9, 0, 0), (9, 4, 2), (9, 9, 0), (2000, 700, 900)] {
        let [mut tree, mut twin] = [(); 2].map(|()| Tree::from_packed(&small.repeat(len)));
        let splice = Splice { at, removed, inserted: &owner };
        tree.apply_from(Some(&owner), splice, &mut DetachedNodes::default());
        twin.apply(splice, &mut DetachedNodes::default());
        // Insert a neighbor on each side of the large entry, then replace it.
        for (at, removed) in [(at + 1, 0), (at, 0), (at + 1, 1)] {
            assert!(tree.pieces().any(|piece| piece.as_ptr() == owner.as_ptr()));
            for it in [&mut tree, &mut twin] {
                it.apply(Splice { at, removed, inserted: &small }, &mut DetachedNodes::default());
            }
            assert_eq!(tree, twin);
        }
        assert!(owner.is_unique());
    }
}

#[test]
fn differences_turn_an_old_version_into_the_new_one_and_stay_small() {
    let mut dice = Dice::new(7);
    let entries = |first: usize, count| {
        Vec::from_iter(
            (first..first + count).map(|it| (Vec::new(), format!("{it:0100}").into_bytes())),
        )
    };
    let mut tree = Tree::from_packed(&packed(&entries(0, 5_000)));
    for round in 1..200 {
        let mut copy = tree.clone();
        let count = if round % 20 == 0 { 3_000 } else { 3 };
        for _ in 0..3 {
            let (at, removed) = (dice.below(tree.len() + 1), dice.below(count));
            splice(&mut tree, at, removed, &entries(round * 10_000, dice.below(count)));
        }
        let differences = tree.differences_from(&copy);
        let sent: usize = differences.iter().map(|it| it.inserted.len()).sum();
        assert!(sent <= 3 * (count + 60), "{sent} entries in round {round}");
        for Difference { removed, inserted } in differences {
            let at = inserted.start;
            let inserted = &Vec::from_iter(tree.pieces_of(inserted)).concat();
            copy.apply(Splice { at, removed, inserted }, &mut DetachedNodes::default());
        }
        assert!(copy == tree, "round {round}");
    }
    assert_eq!(tree.differences_from(&tree.clone()), []);
    assert_eq!(
        Tree::default().differences_from(&tree),
        [Difference { removed: tree.len(), inserted: 0..0 }]
    );
}
