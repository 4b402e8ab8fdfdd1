//! Tests routing to servers that run an older release.

use model::transaction::{Builder, ReplyEncoding, ReplyShape, Transaction};
use model::version::{HIGH_DATABASES, LONG_WORK, TRANSACTIONS};

use super::*;

#[test]
fn no_transaction_is_sent_while_a_server_cannot_read_it() {
    is_refused(1, 0, TRANSACTIONS - 1);
    is_refused(10_001, 0, LONG_WORK - 1);
    is_refused(1, 16, HIGH_DATABASES - 1);
}

fn is_refused(commands: usize, db: u8, version: u32) {
    let mut world = World::new(Policy::Leader);
    world.router.routes.version = version;
    let mut builder = Builder::default();
    (0..commands).for_each(|_| builder.then(&["get", "k"]));
    let get =
        Transaction::new(builder.body(ReplyShape::Exec, db), ReplyEncoding::Resp2, 1).unwrap();
    let client = Client::default();
    let batch =
        Batch::new(vec![Request::Transaction(get)], BytesMut::new(), 0, Arc::new(client.clone()));
    let job = Some(Job::new(batch, world.now + Duration::from_secs(1)));
    advance_jobs(
        job,
        |_| {},
        |job| {
            job.into_iter().for_each(|job| world.router.handle_job(world.now, job));
            world.router.poll_answered()
        },
    );
    assert!(client.answer().unwrap().contains("finish the upgrade"));
    assert!(world.links.iter().all(|link| link.frames.borrow().is_empty()));
}
