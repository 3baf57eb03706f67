//! The queue of points that await upload, buffered in memory or in temporary files.

use std::collections::VecDeque;
use std::io::{self, Seek, SeekFrom, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use tempfile::SpooledTempFile;

use super::super::format::{FORMAT, Point};
use super::super::names::{Name, Position, Span};

/// A buffer spills from memory to a temporary file beyond this size.
const MEMORY_BYTES: usize = 1 << 20;

/// No more points are appended to an upload beyond this size, so that retrying it stays cheap.
const FILE_BYTES: u64 = 64 << 20;

/// The reader pauses while this many bytes are queued. The cluster's history must then retain the changes.
const MAX_BYTES: u64 = 1 << 30;

pub(super) fn new_spool() -> SpooledTempFile {
    SpooledTempFile::new(MEMORY_BYTES)
}

/// A point that the reader has taken.
pub(super) struct Taken {
    /// The position of the previous point.
    pub from: Position,
    pub point: Point,
    pub blocks: SpooledTempFile,
    /// The empty marker files that must be uploaded before the point.
    pub markers: Vec<Name>,
}

/// A file of changes that awaits upload.
#[derive(Clone)]
pub(super) struct Upload {
    pub line: String,
    pub span: Span,
    pub markers: Vec<Name>,
    /// The file's contents. Anything after the first `bytes` bytes is left over from a failed append.
    pub content: Arc<Mutex<SpooledTempFile>>,
    pub bytes: u64,
    is_due: bool,
    /// Whether the writer has started the upload. The file may then be in the store, so it must not change.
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

    /// Adds a point. On error, the outbox is unchanged.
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

    /// Marks all queued points as due for upload. Points that arrive before the upload starts are included in it.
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
