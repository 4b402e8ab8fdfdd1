//! Hedged requests, which limit the delay caused by an unresponsive address.
//!
//! The same request is sent to several addresses in turn. The next address is tried as soon as the
//! previous one fails or has not replied for a short time. The first successful reply wins.

use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The time to wait for one address before also trying the next.
pub const HEAD_START: Duration = Duration::from_millis(50);

/// Returns the first successful result of `ask` together with its address, and cancels the other
/// attempts. Each future returned by `ask` must enforce its own timeout.
///
/// # Errors
/// If every attempt fails, returns the errors for all `addresses`, in order.
pub async fn first_good<T, E, F>(
    addresses: &[SocketAddr],
    ask: impl FnMut(SocketAddr) -> F,
) -> Result<(SocketAddr, T), Vec<(SocketAddr, E)>>
where
    F: Future<Output = Result<T, E>>,
{
    first_good_after(HEAD_START, addresses, ask).await
}

/// Like [`first_good`], but waits for `head_start` before trying the next address.
///
/// # Errors
/// Fails for the same reason as [`first_good`].
pub async fn first_good_after<T, E, F>(
    head_start: Duration,
    addresses: &[SocketAddr],
    mut ask: impl FnMut(SocketAddr) -> F,
) -> Result<(SocketAddr, T), Vec<(SocketAddr, E)>>
where
    F: Future<Output = Result<T, E>>,
{
    let mut in_flight: Vec<(usize, Pin<Box<F>>)> = Vec::new();
    let mut failed: Vec<(usize, E)> = Vec::new();
    let mut next = 0;
    let mut start_at = Instant::now();
    loop {
        // Start the next attempt if none is in flight or the previous one has had its head start.
        if next < addresses.len() && (in_flight.is_empty() || Instant::now() >= start_at) {
            in_flight.push((next, Box::pin(ask(addresses[next]))));
            next += 1;
            start_at = Instant::now() + head_start;
        }

        // Every address has been tried and has failed.
        if in_flight.is_empty() {
            failed.sort_by_key(|(index, _)| *index);
            return Err(failed
                .into_iter()
                .map(|(index, error)| (addresses[index], error))
                .collect());
        }
        tokio::select! {
            biased;
            (index, result) = next_completed(&mut in_flight) => match result {
                Ok(result) => return Ok((addresses[index], result)),
                Err(error) => {
                    failed.push((index, error));
                    start_at = Instant::now();
                }
            },
            () = sleep_until(start_at), if next < addresses.len() => {}
        }
    }
}

/// Waits for any future in `in_flight` to complete, and removes it.
async fn next_completed<F: Future>(
    in_flight: &mut Vec<(usize, Pin<Box<F>>)>,
) -> (usize, F::Output) {
    poll_fn(|context| {
        for at in 0..in_flight.len() {
            if let Poll::Ready(output) = in_flight[at].1.as_mut().poll(context) {
                let (index, _) = in_flight.remove(at);
                return Poll::Ready((index, output));
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn addresses(count: u16) -> Vec<SocketAddr> {
        (1..=count).map(|port| SocketAddr::from(([127, 0, 0, 1], port))).collect()
    }

    /// Races addresses that each succeed or fail after the given number of milliseconds. Returns
    /// the winner's port, the time at which each address was tried, and the total duration.
    async fn race(ends: &[(u64, bool)]) -> (Result<u16, Vec<u16>>, Vec<(u16, u64)>, u64) {
        let began = Instant::now();
        let asked = RefCell::new(Vec::new());
        let ms = || began.elapsed().as_millis() as u64;
        let won = first_good(&addresses(ends.len() as u16), |address| {
            asked.borrow_mut().push((address.port(), ms()));
            let (after, good) = ends[usize::from(address.port()) - 1];
            async move {
                tokio::time::sleep(Duration::from_millis(after)).await;
                if good { Ok(()) } else { Err(()) }
            }
        })
        .await;
        let won = won.map(|(address, ())| address.port());
        let won = won.map_err(|all| all.iter().map(|(address, ())| address.port()).collect());
        let took = ms();
        (won, asked.into_inner(), took)
    }

    #[tokio::test(start_paused = true)]
    async fn prompt_reply_prevents_further_attempts() {
        assert_eq!(race(&[(10, true), (0, true)]).await, (Ok(1), vec![(1, 0)], 10));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_address_delays_next_by_head_start() {
        let ends = [(500, false), (500, false), (5, true), (0, true)];
        let (won, asked, took) = race(&ends).await;
        assert_eq!((won, asked), (Ok(3), vec![(1, 0), (2, 50), (3, 100)]));
        assert!((105..=106).contains(&took), "{took}");
    }

    #[tokio::test(start_paused = true)]
    async fn failure_starts_next_attempt_immediately() {
        let (won, asked, _) = race(&[(0, false), (500, false), (20, false), (1, true)]).await;
        assert_eq!(won, Ok(4));
        let order: Vec<_> = asked.iter().map(|(port, _)| *port).collect();
        assert_eq!(order, [1, 2, 3, 4]);
        assert!(asked[1].1 < 10 && asked[3].1 < 90, "{asked:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_success_wins_over_failures() {
        assert_eq!(race(&[(300, true), (60, false), (100, false)]).await.0, Ok(1));
    }

    #[tokio::test(start_paused = true)]
    async fn all_errors_are_returned_when_nothing_succeeds() {
        let (won, _, took) = race(&[(500, false), (0, false), (400, false)]).await;
        assert_eq!(won, Err(vec![1, 2, 3]));
        assert!((500..=502).contains(&took), "{took}");
        assert_eq!(race(&[]).await, (Err(vec![]), vec![], 0));
    }
}
