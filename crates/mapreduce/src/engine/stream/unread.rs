//! Notices that commands read their input. A pipe can hold the whole input of a slow command, so its writer may see no
//! progress for a long time.

use std::io::PipeReader;

use parking_lot::Mutex;

/// The input pipes of a task's running commands.
#[derive(Debug, Default)]
pub(crate) struct UnreadInput(Mutex<Vec<Pipe>>);

#[derive(Debug)]
struct Pipe {
    /// The process group of the command.
    group: i32,
    reader: PipeReader,
    /// The bytes in the pipe at the last check.
    unread: u64,
}

/// Closes the pipe when it is dropped. Until then, the writer does not notice that the command has stopped reading.
pub(super) struct Watched<'a> {
    input: &'a UnreadInput,
    group: i32,
}

impl UnreadInput {
    pub(super) fn watch(&self, group: i32, reader: PipeReader) -> Watched<'_> {
        self.0.lock().push(Pipe { group, reader, unread: 0 });
        Watched { input: self, group }
    }

    /// Returns whether the number of bytes in a pipe has changed since the last call.
    pub(crate) fn has_changed(&self) -> bool {
        let mut has_changed = false;
        for pipe in self.0.lock().iter_mut() {
            let unread = rustix::io::ioctl_fionread(&pipe.reader).unwrap_or(pipe.unread);
            has_changed |= std::mem::replace(&mut pipe.unread, unread) != unread;
        }
        has_changed
    }
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        self.input.0.lock().retain(|pipe| pipe.group != self.group);
    }
}
