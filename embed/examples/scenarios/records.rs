//! A state machine that stores student records.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::library::{Index, RestoreError, StateMachine};

/// The data stored for a student.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The student's roll number.
    pub(crate) roll: u32,
    pub(crate) address: String,
    pub(crate) phone: String,
}

/// An operation on a student's record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Operation {
    /// Creates an empty record.
    Create,
    /// Replaces all fields at once.
    Fill(Record),
    ChangeRoll(u32),
    ChangeAddress(String),
    ChangePhone(String),
    /// Returns the record. This read goes through the log, so it is ordered like any other command.
    Get,
    Delete,
}

/// A command for the state machine.
///
/// Each client numbers its requests in ascending order. The state machine remembers each client's
/// last number, so a request takes effect only once, however often it is proposed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) client: u32,
    pub(crate) number: u64,
    /// The student whose record the operation applies to.
    pub(crate) student: u32,
    pub(crate) operation: Operation,
}

impl Request {
    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a request is plain data")
    }
}

/// The reply to a command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RecordReply {
    Done,
    Record(Record),
    /// The student has no record.
    NotFound,
    /// The student already has a record.
    Exists,
    /// The client has since sent a request with a higher number.
    Outdated,
    /// The command could not be decoded.
    Nonsense,
}

/// The records of all students.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Students {
    pub(crate) records: BTreeMap<u32, Record>,
    /// The number of each client's last request, and the reply to that request.
    last: BTreeMap<u32, (u64, RecordReply)>,
}

impl Students {
    /// Executes one operation. Clients also call this on a local copy to compute the reply that
    /// they expect.
    pub(crate) fn execute(&mut self, student: u32, operation: &Operation) -> RecordReply {
        if *operation == Operation::Create {
            if self.records.contains_key(&student) {
                return RecordReply::Exists;
            }
            self.records.insert(student, Record::default());
            return RecordReply::Done;
        }
        let Some(record) = self.records.get_mut(&student) else { return RecordReply::NotFound };
        match operation {
            Operation::Create => {}
            Operation::Fill(fields) => *record = fields.clone(),
            Operation::ChangeRoll(roll) => record.roll = *roll,
            Operation::ChangeAddress(address) => record.address.clone_from(address),
            Operation::ChangePhone(phone) => record.phone.clone_from(phone),
            Operation::Get => return RecordReply::Record(record.clone()),
            Operation::Delete => {
                self.records.remove(&student);
            }
        }
        RecordReply::Done
    }
}

impl StateMachine for Students {
    type Reply = RecordReply;

    fn apply(&mut self, _index: Index, command: &[u8]) -> RecordReply {
        let Ok(request) = serde_json::from_slice::<Request>(command) else {
            return RecordReply::Nonsense;
        };
        match self.last.get(&request.client) {
            Some((number, answer)) if *number == request.number => return answer.clone(),
            Some((number, _)) if *number > request.number => return RecordReply::Outdated,
            _ => {}
        }
        let answer = self.execute(request.student, &request.operation);
        self.last.insert(request.client, (request.number, answer.clone()));
        answer
    }

    fn snapshot(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("records are plain data")
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        *self = serde_json::from_slice(snapshot).map_err(|error| error.to_string())?;
        Ok(())
    }
}
