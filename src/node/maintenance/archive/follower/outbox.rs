//! The points that wait for their upload, in temporary files.

use std::collections::VecDeque;
use std::io::{self, Seek, SeekFrom, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use tempfile::SpooledTempFile;

use super::super::format::{FORMAT, Point};
use super::super::names::{Name, Position, Span};

/// More points than this move from memory to a file.
const MEMORY_BYTES: usize = 1 << 20;

/// A file takes no further point beyond this size, so that a failed upload repeats little.
const FILE_BYTES: u64 = 64 << 20;

/// The reader pauses while this much is waiting. The history of the cluster then has to keep the changes.
const MAX_BYTES: u64 = 1 << 30;

pub(super) fn new_spool() -> SpooledTempFile {
    SpooledTempFile::new(MEMORY_BYTES)
}

/// A point that the reader has taken.
pub(super) struct Taken {
    /// The position of the point before.
    pub from: Position,
    pub point: Point,
    pub blocks: SpooledTempFile,
    /// The empty files that must exist before the point does.
    pub markers: Vec<Name>,
}

/// A future file of changes.
#[derive(Clone)]
pub(super) struct Upload {
    pub line: String,
    pub span: Span,
    pub markers: Vec<Name>,
    /// What follows its first `bytes` is left from a failure.
    pub content: Arc<Mutex<SpooledTempFile>>,
    pub bytes: u64,
    is_due: bool,
    /// Whether the writer has begun with it. It may then be in the store, and must not change.
    is_sealed: bool,
}

#[derive(Default)]
pub(super) struct Outbox(VecDeque<Upload>);

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.iter().map(|upload| upload.bytes).sum::<u64>() >= MAX_BYTES
    }

    /// Adds a point. After an error, the outbox is as it was.
    pub(super) fn add(&mut self, line: &str, taken: &mut Taken) -> io::Result<()> {
        let span = Span { from: taken.from, to: taken.point.position() };
        assert!(span.from < span.to, "a point must come after the one before");
        let continues = |last: &&mut Upload| {
            !last.is_sealed && last.bytes < FILE_BYTES && last.line == line && last.span.to == span.from
        };
        if let Some(last) = self.0.back_mut().filter(continues) {
            return last.append(taken);
        }
        let mut content = new_spool();
        content.write_all(FORMAT)?;
        let mut upload = Upload {
            line: line.to_owned(),
            span,
            markers: Vec::new(),
            content: Arc::new(Mutex::new(content)),
            bytes: FORMAT.len() as u64,
            is_due: false,
            is_sealed: false,
        };
        upload.append(taken)?;
        self.flush();
        self.0.push_back(upload);
        Ok(())
    }

    /// Lets the writer upload all points. Those that arrive before it begins go with them.
    pub(super) fn flush(&mut self) {
        self.0.iter_mut().for_each(|upload| upload.is_due = true);
    }

    /// Returns the next upload, which stays in the outbox until it is [`done`](Self::done).
    pub(super) fn next(&mut self) -> Option<Upload> {
        let first = self.0.front_mut().filter(|first| first.is_due)?;
        first.is_sealed = true;
        Some(first.clone())
    }

    pub(super) fn done(&mut self, upload: &Upload) {
        let first = self.0.pop_front();
        assert!(
            first.is_some_and(|first| first.span == upload.span),
            "an upload must not change while it is written"
        );
    }
}

impl Upload {
    fn append(&mut self, taken: &mut Taken) -> io::Result<()> {
        let mut content = self.content.lock();
        content.seek(SeekFrom::Start(self.bytes))?;
        content.write_all(&taken.point.encode())?;
        taken.blocks.rewind()?;
        io::copy(&mut taken.blocks, &mut *content)?;
        self.bytes = content.stream_position()?;
        self.span.to = taken.point.position();
        self.markers.extend(&taken.markers);
        Ok(())
    }
}
