//! Checks the account balances without using the log. Transfers only move money between accounts,
//! so the balances in every audit must sum to 0.

use model::transaction::ReplyShape;

use crate::history::{Action, History, Outcome};
use crate::oracle::Violation;
use crate::oracle::describe::describe;
use crate::transactions::{Command, Value, is_audit};

/// Checks all audits. It does not hold in a run that evicts.
pub(crate) fn check(history: &History) -> Result<(), Violation> {
    for (number, op) in (0..).zip(&history.ops) {
        let (Action::Transaction(transaction), Outcome::Returned(reply)) =
            (&op.action, &op.outcome)
        else {
            continue;
        };
        let keys: Vec<_> = transaction.keys().collect();
        let reads = |command: &Command| matches!(command, Command::Get(_) | Command::MultiGet(_));
        let only_reads =
            transaction.shape != ReplyShape::Branch && transaction.commands().all(reads);
        let sum = || reply.parts().iter().map(Value::balance).sum::<Option<i64>>();
        if only_reads && is_audit(&keys) && sum() != Some(0) {
            return Err(Violation::new(
                "transfers keep the sum of the accounts",
                describe(number, op),
            ));
        }
    }
    Ok(())
}
