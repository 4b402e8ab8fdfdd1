//! Tests for key listings, which are answered over several turns.

use super::*;

/// Returns a server with `keys` items under `user/`. Each step of the clock runs one slice of
/// listing work.
fn with_keys(keys: usize) -> Cluster {
    let mut cluster = Cluster::led(1);
    let sets: Vec<_> = (0..keys).map(|n| set(&format!("user/{n:05}"), "1")).collect();
    for sets in sets.chunks(500) {
        cluster.play(1, &sets.concat()).expect(&"STORED\r\n".repeat(sets.len()));
    }
    cluster
}

/// Returns the reply to a request, and the number of work slices that it took.
fn page(cluster: &mut Cluster, request: &str) -> (String, usize) {
    let answer = cluster.play(1, request);
    for pieces in 1..1000 {
        if let Some(text) = answer.text() {
            return (text, pieces);
        }
        cluster.advance_ms(10);
    }
    panic!("{request} is not answered");
}

/// Lists and verifies all keys. Returns the number of work slices and keys for each page.
fn all_pages(cluster: &mut Cluster, flags: &str, keys: usize) -> Vec<(usize, usize)> {
    let mut pages = Vec::new();
    let mut cursor = String::new();
    let mut listed = 0;
    loop {
        let (text, pieces) = page(cluster, &format!("ml user/ {flags}{cursor}\r\n"));
        let mut lines: Vec<_> = text.lines().collect();
        cursor = lines.pop().unwrap().strip_prefix("EN").unwrap().to_owned();
        for line in &lines {
            assert_eq!(*line, format!("KY user/{listed:05}"));
            listed += 1;
        }
        pages.push((pieces, lines.len()));
        if cursor.is_empty() {
            assert_eq!(listed, keys);
            return pages;
        }
    }
}

fn wait_until_freed(cluster: &mut Cluster) {
    cluster.advance_ms(61_000);
    assert_eq!(cluster.driver(1).keystore().index_prefix(), None);
}

#[test]
fn ten_times_the_keys_take_at_most_twelve_times_the_work() {
    let work = |pages: &[(usize, usize)]| pages.iter().map(|(pieces, _)| pieces).sum::<usize>();
    let mut small = with_keys(5_000);
    let mut large = with_keys(50_000);
    for flags in ["N250", "N250 e"] {
        let few = all_pages(&mut small, flags, 5_000);
        let many = all_pages(&mut large, flags, 50_000);
        assert!(work(&many) <= 12 * work(&few), "{flags}: {few:?} {many:?}");
        assert!(many[5..].iter().all(|(pieces, _)| *pieces <= 2), "a page costs no scan: {many:?}");
        // Only a client that opted in gets an empty page, and it then never waits long for a page.
        assert_eq!(many[0].1, if flags.ends_with('e') { 0 } else { 250 }, "{many:?}");
        assert!(many.iter().all(|(pieces, _)| *pieces <= 52), "{many:?}");
        wait_until_freed(&mut small);
        wait_until_freed(&mut large);
    }
}

#[test]
fn the_index_has_no_more_keys_than_listings_need() {
    let mut cluster = with_keys(10);
    let indexed_after = |cluster: &mut Cluster, prefix: &str| {
        page(cluster, &format!("ml {prefix}\r\n"));
        String::from_utf8(cluster.driver(1).keystore().index_prefix().unwrap()[1..].to_vec())
            .unwrap()
    };
    assert_eq!(cluster.driver(1).keystore().index_prefix(), None);
    assert_eq!(indexed_after(&mut cluster, "user/1"), "user/1");
    assert_eq!(indexed_after(&mut cluster, "user/2"), "user/");
    assert_eq!(indexed_after(&mut cluster, "*"), "");
    let polled = [(); 8].map(|()| {
        cluster.advance_ms(10_000);
        indexed_after(&mut cluster, "user/3")
    });
    assert_eq!((&polled[0][..], &polled[7][..]), ("", "user/3"));
    wait_until_freed(&mut cluster);
}

#[test]
fn listing_is_consistent_and_does_not_block_other_requests() {
    let mut cluster = with_keys(3000);
    cluster.play(1, &set("users", "1")).expect("STORED\r\n");
    // Build the index first, because a page may restart until the index is complete.
    page(&mut cluster, "ml * e N1\r\n");
    let listing = cluster.play(1, "ml user/ s t\r\n");
    let dump = cluster.play(1, "lru_crawler mgdump all\r\n");
    cluster.play(1, "get users\r\n").expect(&hit("users", "1"));
    cluster.advance_ms(10);
    assert!(listing.text().is_none(), "it takes more than one turn");
    assert!(!cluster.driver(1).is_idle());
    cluster.play(1, "mx user/\r\n").expect("HD\r\n");
    cluster.advance_ms(1000);
    let lines: String = (0..3000).map(|n| format!("KY user/{n:05} s1 t-1\r\n")).collect();
    listing.expect(&(lines + "EN\r\n"));
    dump.expect("mg users\r\nEN\r\n");
    assert!(cluster.driver(1).is_idle());
}

#[test]
fn follower_continues_listing_from_cursor_of_leader() {
    let mut cluster = Cluster::led(3);
    let sets = ["user/2", "user/1", "users"].map(|key| set(key, "1")).concat();
    cluster.play(1, &sets).expect(&"STORED\r\n".repeat(3));
    let first = cluster.play(1, "ml user/ N1 x\r\n");
    let second = cluster.play(2, "ml user/ N1 x CdXNlci8x\r\n");
    cluster.advance_ms(1000);
    first.expect("KY user/1 x-1\r\nEN CdXNlci8x\r\n");
    second.expect("KY user/2 x-1\r\nEN\r\n");
}
