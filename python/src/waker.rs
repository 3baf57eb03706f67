//! Tells Python that calls are complete, through a descriptor that becomes readable.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, Mutex};

use pyo3::prelude::*;

use crate::fork::OfProcess;

/// The IDs of the complete calls that one thread, greenlet or event loop waits for.
pub struct Inbox {
    complete: Mutex<Vec<u64>>,
    reader: Arc<File>,
    writer: Arc<File>,
}

impl Inbox {
    pub fn push(&self, id: u64) {
        let mut complete = self.complete.lock().expect("no holder panics");
        complete.push(id);
        let is_first = complete.len() == 1;
        drop(complete);
        if is_first {
            // If the buffer is full, the descriptor is readable anyway.
            let _ = (&*self.writer).write(&1_u64.to_ne_bytes());
        }
    }
}

/// Each blocked thread or greenlet needs a waker, so one descriptor is better than two.
#[cfg(target_os = "linux")]
fn descriptors() -> io::Result<[Arc<File>; 2]> {
    use std::os::fd::FromRawFd;

    // SAFETY: the call takes no pointers, and nothing else owns the descriptor that it returns.
    let file = unsafe {
        match libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) {
            -1 => return Err(io::Error::last_os_error()),
            descriptor => Arc::new(File::from_raw_fd(descriptor)),
        }
    };
    Ok([file.clone(), file])
}

#[cfg(not(target_os = "linux"))]
fn descriptors() -> io::Result<[Arc<File>; 2]> {
    let (reader, writer) = std::os::unix::net::UnixStream::pair()?;
    reader.set_nonblocking(true)?;
    writer.set_nonblocking(true)?;
    Ok([reader, writer].map(|end| Arc::new(std::os::fd::OwnedFd::from(end).into())))
}

/// Python's end of an [`Inbox`].
#[pyclass(frozen, module = "quorate._native")]
pub struct Waker {
    pub inbox: OfProcess<Arc<Inbox>>,
    #[pyo3(get)]
    pub descriptor: RawFd,
}

#[pymethods]
impl Waker {
    #[new]
    pub fn new() -> io::Result<Waker> {
        let [reader, writer] = descriptors()?;
        let descriptor = reader.as_raw_fd();
        let inbox = Inbox { complete: Mutex::default(), reader, writer };
        Ok(Waker { inbox: OfProcess::new(Arc::new(inbox)), descriptor })
    }

    pub fn drain(&self) -> Vec<u64> {
        let Some(inbox) = self.inbox.get() else { return Vec::new() };
        // The read comes first, so that it cannot consume the signal for a later ID. It fails if there is no signal.
        let _ = (&*inbox.reader).read(&mut [0; 64]);
        std::mem::take(&mut inbox.complete.lock().expect("no holder panics"))
    }
}
