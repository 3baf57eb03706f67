//! Passes what the client has to log on to Python, which fetches it when a descriptor becomes readable.

use std::sync::{Arc, Mutex};

use pyo3::prelude::*;
use quorate::client::Notice;
use tokio::sync::mpsc;

use crate::fork::OfProcess;
use crate::waker::{Inbox, Waker};

/// Further notices are dropped while the log is stuck.
pub const MAX_UNREAD: usize = 1024;
/// The levels of Python's `logging`.
const INFO: u8 = 20;
const WARNING: u8 = 30;

/// The end on the thread of the connection. Dropping it ends Python's reader.
pub struct Forwarder {
    sender: Option<mpsc::Sender<Notice>>,
    inbox: Arc<Inbox>,
}

impl Forwarder {
    pub async fn run(self, mut notices: mpsc::Receiver<Notice>) {
        while let Some((notice, sender)) = notices.recv().await.zip(self.sender.as_ref()) {
            if sender.try_send(notice).is_ok() {
                self.inbox.push(0);
            }
        }
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.sender = None;
        self.inbox.push(0);
    }
}

/// Python's end. It does not keep the connection alive.
#[pyclass(frozen, module = "quorate._native")]
pub struct Notices {
    unread: OfProcess<Mutex<mpsc::Receiver<Notice>>>,
    waker: Waker,
}

pub fn channel() -> std::io::Result<(Forwarder, Notices)> {
    let (sender, receiver) = mpsc::channel(MAX_UNREAD);
    let waker = Waker::new()?;
    let inbox = waker.inbox.get().expect("this process has created it").clone();
    Ok((
        Forwarder { sender: Some(sender), inbox },
        Notices { unread: OfProcess::new(receiver.into()), waker },
    ))
}

#[pymethods]
impl Notices {
    #[getter]
    fn descriptor(&self) -> i32 {
        self.waker.descriptor
    }

    fn take(&self) -> Option<Vec<(u8, String)>> {
        self.waker.drain();
        let mut unread = self.unread.get()?.lock().expect("no holder panics");
        if unread.is_closed() && unread.is_empty() {
            return None;
        }
        let with_level = |notice| match notice {
            Notice::Info(text) => (INFO, text),
            Notice::Warning(text) => (WARNING, text),
        };
        Some(std::iter::from_fn(|| unread.try_recv().ok()).map(with_level).collect())
    }
}
