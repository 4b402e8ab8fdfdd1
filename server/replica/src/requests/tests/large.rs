//! Tests for requests with large replies.

use frontend::FinishedBatch;
use model::limits::{DEFAULT_MAX_VALUE_BYTES, MAX_FORWARDED_REPLY_BYTES, MAX_KEYS_PER_STEP};

use super::*;

const LARGE: usize = DEFAULT_MAX_VALUE_BYTES;

/// Sends `text` as a connection does, resending whatever is left unanswered. Returns the replies
/// and the length of each part.
fn send_until_answered(cluster: &mut Cluster, id: u64, text: &str) -> (String, Vec<usize>) {
    let mut replies = BytesMut::new();
    let mut left = requests(text);
    let mut parts = Vec::new();
    while !left.is_empty() {
        let answer = cluster.play_requests(id, left);
        let FinishedBatch { out, rest, complete, .. } = answer.0.lock().unwrap().remove(0);
        assert!(complete);
        parts.push(out.len());
        replies.unsplit(out.into_text());
        left = rest.requests;
    }
    (String::from_utf8(replies.to_vec()).unwrap(), parts)
}

#[test]
fn large_values_are_not_copied_and_stay_as_they_were() {
    let mut cluster = Cluster::led(1);
    let value = "x".repeat(LARGE);
    cluster.play(1, &set("k", &value)).expect("STORED\r\n");
    let gets = ["get", &" k".repeat(100), "\r\n"].concat();
    let answer = cluster.play(1, &gets.repeat(100));
    cluster.play(1, &set("k", &"y".repeat(LARGE))).expect("STORED\r\n");
    let mut answers = answer.0.lock().unwrap();
    let out = &mut answers[0].out;
    assert!(out.len() > 10_000 * LARGE && out.own_bytes() < 2 << 20, "{}", out.own_bytes());
    let first = bytes::Buf::copy_to_bytes(out, LARGE + 100);
    assert!(first.starts_with(&hit("k", &value).as_bytes()[..LARGE]));
}

#[test]
fn a_get_of_many_keys_is_answered_in_parts() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("k", "v")).expect("STORED\r\n");
    let keys = 3 * MAX_KEYS_PER_STEP + 5;
    let gets = ["get", &" k".repeat(keys), "\r\nget k\r\n"].concat();
    for id in [1, 3] {
        let (replies, parts) = send_until_answered(&mut cluster, id, &gets);
        let value = "VALUE k 0 1\r\nv\r\n";
        assert!(replies == [&value.repeat(keys), "END\r\n", value, "END\r\n"].concat());
        assert_eq!(parts.len(), 4, "{parts:?}");
    }
}

#[test]
fn replaced_values_held_by_unread_replies_are_counted() {
    let mut cluster = Cluster::led(1);
    let value = "x".repeat(LARGE);
    cluster.play(1, &set("k", &value));
    let unread = cluster.play(1, "get k\r\n");
    let replaced = |cluster: &mut Cluster| cluster.driver(1).process().counters.replaced_bytes();
    assert_eq!(replaced(&mut cluster), 0);
    cluster.play(1, &set("k", "y"));
    assert!(replaced(&mut cluster) > LARGE as u64);
    unread.expect(&hit("k", &value));
}

#[test]
fn forwarded_batch_split_into_parts_matches_direct_replies() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("k", &"x".repeat(LARGE))).expect("STORED\r\n");
    let gets = "get k\r\nmg k v\r\n".repeat(3);
    let batch = [&set("j", "1"), &gets, "incr j 1\r\nget j k\r\n", &gets, "incr j 1\r\nget j\r\n"];
    let batch = batch.concat();
    let (direct, parts) = send_until_answered(&mut cluster, 1, &batch);
    assert_eq!(parts.len(), 1);
    let (forwarded, parts) = send_until_answered(&mut cluster, 3, &batch);
    assert!(direct == forwarded, "{} and {} bytes", direct.len(), forwarded.len());
    assert!(parts.iter().all(|&part| part < 2 * LARGE + 1000), "{parts:?}");
    cluster.play(1, "get j\r\n").expect(&hit("j", "3"));
}

#[test]
fn get_larger_than_a_frame_is_split() {
    let mut cluster = Cluster::led(3);
    cluster.play(1, &set("k", &"x".repeat(LARGE))).expect("STORED\r\n");
    cluster.play(1, &set("s", "small")).expect("STORED\r\n");
    let keys = 2 * MAX_FORWARDED_REPLY_BYTES / LARGE + 2;
    // The set makes a follower forward the batch.
    let batch = ["get s", &" k".repeat(keys), " s\r\n", &set("j", "1"), "get s\r\n"].concat();
    let (direct, _) = send_until_answered(&mut cluster, 1, &batch);
    let (forwarded, parts) = send_until_answered(&mut cluster, 3, &batch);
    assert!(direct == forwarded, "{} and {} bytes", direct.len(), forwarded.len());
    assert!(parts.iter().all(|&part| part <= MAX_FORWARDED_REPLY_BYTES), "{parts:?}");
}
