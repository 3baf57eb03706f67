//! A writer that never blocks its callers: a background thread writes to a stream that may stall.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant};

/// The number of chunks that may be queued.
const MAX_QUEUED: usize = 4096;
/// How often a flush retries while the queue is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A message to the thread.
struct Message {
    bytes: Vec<u8>,
    /// Answered once everything up to here is written.
    flush: Option<SyncSender<()>>,
}

/// Queues bytes for the thread. If the stream is stalled and the queue is full, chunks are dropped and counted.
#[derive(Clone, Debug)]
pub struct BackgroundWriter {
    queue: SyncSender<Message>,
    dropped: Arc<AtomicU64>,
}

impl BackgroundWriter {
    /// Starts the thread. It ends once all clones are dropped and everything is written. After an overflow,
    /// `describe_dropped` returns the text that reports the number of dropped chunks.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(
        name: &str,
        mut out: impl Write + Send + 'static,
        describe_dropped: impl Fn(u64) -> Vec<u8> + Send + 'static,
    ) -> io::Result<Self> {
        let (queue, inbox) = sync_channel(MAX_QUEUED);
        let dropped = Arc::new(AtomicU64::new(0));
        let count = dropped.clone();
        let write = move || {
            for Message { bytes, flush } in inbox {
                let missing = count.swap(0, Ordering::Relaxed);
                let mut batch = if missing > 0 { describe_dropped(missing) } else { Vec::new() };
                batch.extend_from_slice(&bytes);
                // The stream may be closed; callers must not notice.
                let _ = out.write_all(&batch).and_then(|()| out.flush());
                if let Some(flush) = flush {
                    // The flush may have timed out.
                    let _ = flush.try_send(());
                }
            }
        };
        std::thread::Builder::new().name(name.to_owned()).spawn(write)?;
        Ok(Self { queue, dropped })
    }

    /// Queues bytes, or drops them if the queue is full.
    pub fn put(&self, bytes: Vec<u8>) {
        if self.queue.try_send(Message { bytes, flush: None }).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until everything that was queued is written. Returns `false` if that takes longer than `timeout`.
    pub fn flush(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let (written, seen) = sync_channel(1);
        let mut flush = Message { bytes: Vec::new(), flush: Some(written) };
        while let Err(refused) = self.queue.try_send(flush) {
            match refused {
                TrySendError::Full(back) if Instant::now() < deadline => flush = back,
                _ => return false,
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        seen.recv_timeout(deadline.saturating_duration_since(Instant::now())).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// A stream that is stalled until the test lets it go on.
    struct Stalled(Receiver<()>, Sender<Vec<u8>>);

    impl Write for Stalled {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            let _ = self.1.send(bytes.to_vec());
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stalled_stream_drops_chunks_but_never_blocks() {
        let (go_on, gate) = channel();
        let (out, written) = channel();
        let describe_dropped = |missing| format!("({missing} missing)").into_bytes();
        let writer =
            BackgroundWriter::start("writer", Stalled(gate, out), describe_dropped).expect("started");
        for _ in 0..MAX_QUEUED + 100 {
            writer.put(b"x".to_vec());
        }
        assert!(!writer.flush(Duration::from_millis(20)), "the stream is stalled");
        drop(go_on);
        assert!(writer.flush(LONG), "everything is written");
        writer.put(b"last".to_vec());
        drop(writer);
        let text: Vec<u8> = written.iter().flatten().collect();
        let text = String::from_utf8(text).expect("text");
        let report = text.find("missing)").expect("dropped chunks are reported");
        assert!(text.ends_with("last") && report < text.len(), "{text}");
        let missing: usize = text.split(['(', ' ']).filter_map(|word| word.parse::<usize>().ok()).sum();
        assert_eq!(
            text.matches('x').count() + missing,
            MAX_QUEUED + 100,
            "every chunk is written or counted"
        );
    }
}
