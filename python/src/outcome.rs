//! The results and errors of calls, and their conversion to Python's built-in types.

use pyo3::IntoPyObjectExt;
use pyo3::exceptions::PyException;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use quorate::client::{Bytes, Error, Event, KeyChange, Leader, Receipt, Record};

use crate::records;

pyo3::create_exception!(quorate._native, Failed, PyException);

pub type Outcome = Result<Value, Failure>;

pub enum Value {
    None,
    Bool(bool),
    Signed(i64),
    Unsigned(u64),
    Text(String),
    Bytes(Bytes),
    Record(Box<Record>),
    Records(Vec<Record>),
    Events(Vec<Event>),
    Tuple(Vec<Value>),
}

impl From<Option<Record>> for Value {
    fn from(found: Option<Record>) -> Value {
        found.map_or(Value::None, |record| Value::Record(Box::new(record)))
    }
}

impl From<Option<Leader>> for Value {
    fn from(leader: Option<Leader>) -> Value {
        let Some(leader) = leader else { return Value::None };
        Value::Tuple(vec![Value::Bytes(leader.value), Value::Unsigned(leader.fence.token)])
    }
}

impl From<KeyChange> for Value {
    fn from(KeyChange { event, time, by, is_expiry, .. }: KeyChange) -> Value {
        let elapsed = time.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        Value::Tuple(vec![
            Some(event.record).into(),
            event.previous.into(),
            elapsed.map_or(Value::None, |elapsed| Value::Unsigned(elapsed.as_millis() as u64)),
            by.map_or(Value::None, Value::Text),
            Value::Bool(is_expiry),
        ])
    }
}

impl Value {
    pub fn to_python<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let record = |record: &Record| records::to_python(py, record);
        match self {
            Value::None => Ok(py.None().into_bound(py)),
            Value::Bool(value) => value.into_bound_py_any(py),
            Value::Signed(value) => value.into_bound_py_any(py),
            Value::Unsigned(value) => value.into_bound_py_any(py),
            Value::Text(value) => value.into_bound_py_any(py),
            Value::Bytes(value) => Ok(PyBytes::new(py, value).into_any()),
            Value::Record(found) => record(found),
            Value::Records(records) => {
                records.iter().map(record).collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
            }
            Value::Events(events) => {
                let pair =
                    |it: &Event| Ok((record(&it.record)?, it.previous.as_ref().map(record).transpose()?));
                events.iter().map(pair).collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
            }
            Value::Tuple(values) => {
                let values: PyResult<Vec<_>> = values.iter().map(|value| value.to_python(py)).collect();
                Ok(pyo3::types::PyTuple::new(py, values?)?.into_any())
            }
        }
    }
}

/// The names of the exceptions in `_errors.py`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Closed,
    Conflict,
    HistoryLost,
    InvalidRequest,
    LimitExceeded,
    LockLost,
    LockUnavailable,
    OutcomeUnknown,
    PermissionDenied,
    Unavailable,
}

pub struct Failure {
    pub kind: Kind,
    pub message: String,
    /// The current record for a conflict, and the receipt for an unknown outcome.
    pub detail: Value,
}

impl Failure {
    pub fn new(kind: Kind, message: impl ToString) -> Failure {
        Failure { kind, message: message.to_string(), detail: Value::None }
    }

    pub fn conflict(key: &[u8], problem: &str, current: Value) -> Failure {
        let message = format!("the key {:?} {problem}", String::from_utf8_lossy(key));
        Failure { kind: Kind::Conflict, message, detail: current }
    }

    pub fn closed() -> Failure {
        Failure::new(Kind::Closed, "the client was closed; create a new one")
    }

    pub fn inherited() -> Failure {
        Failure::new(Kind::Closed, "this object belongs to the parent process; create it after the fork")
    }

    pub fn unknown(cause: impl ToString, receipt: Option<Receipt>) -> Failure {
        let detail = receipt.map_or(Value::None, |receipt| Value::Text(receipt.to_string()));
        Failure { detail, ..Failure::new(Kind::OutcomeUnknown, cause) }
    }

    pub fn to_python(&self, py: Python<'_>) -> PyErr {
        match self.detail.to_python(py) {
            Ok(detail) => {
                Failed::new_err((format!("{:?}", self.kind), self.message.clone(), detail.unbind()))
            }
            Err(error) => error,
        }
    }
}

/// For a call that the program can repeat whatever its outcome was. `writes` handles the others.
impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let kind = match error {
            Error::Operation { error, .. } => return Failure::from(*error),
            Error::Timeout { cause, .. } => {
                return Failure::new(Kind::Unavailable, format!("timed out: {cause}"));
            }
            Error::Maybe => return Failure::new(Kind::Unavailable, "the session with the cluster was lost"),
            Error::Unavailable(_) | Error::Overloaded { .. } | Error::LeaseExpired => Kind::Unavailable,
            Error::NotFound { .. } | Error::VersionMismatch { .. } => Kind::Conflict,
            Error::Limit { .. } => Kind::LimitExceeded,
            Error::LockLost { .. } => Kind::LockLost,
            Error::PermissionDenied(_) => Kind::PermissionDenied,
            Error::Compacted { asked, oldest } => {
                let text = format!("the history begins at revision {oldest}, and no longer has {asked}");
                return Failure::new(Kind::HistoryLost, text);
            }
            Error::HistoryReplaced => Kind::HistoryLost,
            _ => Kind::InvalidRequest,
        };
        Failure::new(kind, error)
    }
}
