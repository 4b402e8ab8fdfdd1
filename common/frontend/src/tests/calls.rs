//! Helpers for answering calls without a service, and tests of how a waiter handles the reply to
//! its pop.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use model::request::waiter::BlockingCommand;
use model::response::Refusal;
use model::transaction::{Builder, Reply, ReplyEncoding, ReplyShape, Transaction};

use super::*;

/// Takes the batch from a [`return_channel`]. Panics if it has not finished.
pub(super) fn returned(back: FinishedFuture) -> FinishedBatch {
    match pin!(back).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(finished) => finished,
        Poll::Pending => panic!("the batch is not finished"),
    }
}

/// Answers a call as a service would.
pub(crate) fn finish(call: Call, answer: Result<Reply, Refusal>) -> FinishedBatch {
    let (origin, back) = return_channel();
    let mut batch = call.into_batch(origin);
    match answer {
        Ok(reply) => batch.responder(0).send(Response::Replied(&reply)),
        Err(why) => batch.responder(0).send(Response::Refused(why)),
    }
    batch.finish();
    returned(back)
}

/// Gives a call back unexecuted, as a single-member server does when it stops.
fn give_back(call: Call) -> FinishedBatch {
    let (origin, back) = return_channel();
    call.into_batch(origin).defer_all();
    returned(back)
}

/// Returns a waiter that has just sent its pop, and that call.
fn popping(form: ReplyEncoding) -> (Waiter, Call) {
    let mut builder = Builder::default();
    builder.then(&["brpoplpush", "a", "b", "0"]);
    let pop = Transaction::new(builder.body(ReplyShape::Single, 0), form, 100).unwrap();
    let now = Duration::ZERO;
    let mut waiter = Waiter::new(
        now,
        BlockingCommand::from_transaction(&pop).unwrap().unwrap(),
        true,
        Duration::MAX,
    );
    let WaiterStep::Call(call) = waiter.poll(now) else { panic!("it is eager") };
    (waiter, call)
}

fn after_pop(form: ReplyEncoding, serve: impl FnOnce(Call) -> FinishedBatch) -> String {
    let (mut waiter, call) = popping(form);
    let now = Duration::ZERO;
    waiter.handle_reply(now, serve(call));
    match waiter.poll(now) {
        WaiterStep::Call(_) => "polls".to_owned(),
        WaiterStep::Wait(until) => format!("pauses {:?}", until.unwrap()),
        WaiterStep::Done(reply) => String::from_utf8(reply.unwrap().into_text().into()).unwrap(),
    }
}

#[test]
fn waiter_retries_only_after_nil_or_transient_refusal() {
    for form in [ReplyEncoding::Resp2, ReplyEncoding::Resp3] {
        for (answer, expected) in [
            (Ok(Reply::Nil), "polls"),
            (Ok(Reply::NilArray), "polls"),
            (Err(Refusal::NoLeader), "pauses 50ms"),
            (Err(Refusal::DataDiffer), "pauses 50ms"),
            (Ok(Reply::Bulk("$-1".into())), "$3\r\n$-1\r\n"),
            (Err(Refusal::OutcomeUnknown), "-UNKNOWN timeout, outcome unknown\r\n"),
            (Err(Refusal::TooManySessions), "-TRYAGAIN too many sessions, not executed\r\n"),
            (Ok(Reply::error("TRYAGAIN new, not executed")), "-TRYAGAIN new, not executed\r\n"),
        ] {
            assert_eq!(after_pop(form, |call| finish(call, answer)), expected);
        }
    }
}

#[test]
fn a_pop_that_is_given_back_is_repeated() {
    assert_eq!(after_pop(ReplyEncoding::Resp2, give_back), "pauses 50ms");
}

#[test]
fn a_call_that_is_given_back_counts_as_not_executed() {
    let (_, call) = popping(ReplyEncoding::Resp2);
    assert_eq!(give_back(call).result_of_transaction(), Err(Refusal::NoLeader));
}
