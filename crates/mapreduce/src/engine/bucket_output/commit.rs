//! Completes the uploads of the accepted attempts, and then `_SUCCESS`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use csv::ByteRecord;

use super::records::{Session, Upload, in_parallel};
use crate::engine::csv_output;
use crate::engine::run_file::cannot_write;
use crate::engine::scratch::ScratchDirectory;
use crate::logic::failure::{Cause, TaskFailure};
use crate::logic::job::SUCCESS;

impl Session<'_> {
    /// Publishes the uploads that these records name, one for each task.
    pub(super) fn commit(&self, attempts: &[String]) -> Result<(), TaskFailure> {
        // The prefix was empty when the job began, so any part in it was published by an earlier commit attempt.
        let present: BTreeSet<String> = self.entries()?.into_iter().map(|(name, _)| name).collect();
        let published = self.uploads(attempts).and_then(|uploads| {
            self.publish_parts(&uploads, &present)?;
            let success = self.publish_success()?;
            let completed =
                attempts.iter().zip(&uploads).filter(|(_, upload)| !present.contains(&upload.name));
            Ok(completed.map(|(record, _)| record.clone()).chain([success]).collect())
        });
        let completed = match published {
            // A faster commit attempt has removed the records, or aborted this attempt's uploads.
            Err(failure) if failure.cause != Cause::Machine && self.exists(SUCCESS)? => {
                self.claim()?;
                BTreeSet::new()
            }
            published => published?,
        };
        // The output is complete, even if the store does not let the job delete its records.
        let _ = self.remove_records(&completed);
        Ok(())
    }

    pub(super) fn uploads(&self, attempts: &[String]) -> Result<Vec<Upload>, TaskFailure> {
        in_parallel(attempts, |attempt| self.read(attempt)?.ok_or_else(|| self.revoked()))
    }

    /// Completes the uploads whose names are not `published`, and gives all CSV parts the same header.
    pub(super) fn publish_parts(
        &self,
        uploads: &[Upload],
        published: &BTreeSet<String>,
    ) -> Result<(), TaskFailure> {
        let header = common_header(uploads);
        let is_misaligned = |upload: &Upload| {
            header.is_some()
                && (upload.lines == 0 || (upload.header.is_some() && upload.header.as_ref() != header))
        };
        self.claim()?;
        self.control.expect_bytes(uploads.len() as u64);
        let are_there = in_parallel(uploads, |upload| {
            // If the upload has ended, an earlier try may have completed it.
            let has_its_size = |size| size == upload.bytes || is_misaligned(upload);
            let is_there = published.contains(&upload.name)
                || self.complete(upload)?
                || self.folder.size(&upload.name, self.control)?.is_some_and(has_its_size);
            self.control.add_done(1);
            Ok(is_there)
        })?;
        let lost: Vec<u32> =
            (0..).zip(are_there).filter(|(_, is_there)| !is_there).map(|(task, _)| task).collect();
        if !lost.is_empty() {
            self.claim()?;
            let text =
                format!("the store has dropped the open upload to {}, as it does with old ones", self.url);
            return Err(TaskFailure::new(Cause::Lost { maps: lost }, text));
        }
        let misaligned: Vec<&Upload> = uploads.iter().filter(|upload| is_misaligned(upload)).collect();
        if let Some(header) = header.filter(|_| !misaligned.is_empty()) {
            let scratch = ScratchDirectory::create(&std::env::temp_dir(), "quorate-align");
            let scratch = scratch.map_err(|error| TaskFailure::machine(error.to_string()))?;
            let header: ByteRecord = header.iter().collect();
            misaligned.iter().try_for_each(|upload| self.align(&upload.name, &header, scratch.path()))?;
        }
        Ok(())
    }

    /// Writes `_SUCCESS` as an upload, which a revocation can abort. Returns the name of its record.
    pub(super) fn publish_success(&self) -> Result<String, TaskFailure> {
        let record = format!("success-{:016x}", fastrand::u64(..));
        let mut upload = Upload { name: SUCCESS.to_owned(), ..Upload::default() };
        self.begin_upload(&record, &mut upload)?;
        if !self.complete(&upload)? {
            let is_there = self.exists(SUCCESS)?;
            self.claim()?;
            if !is_there {
                return Err(self.ended_early(SUCCESS));
            }
        }
        Ok(record)
    }

    /// Completes an upload. Returns false if the upload was already completed or aborted.
    fn complete(&self, upload: &Upload) -> Result<bool, TaskFailure> {
        self.folder.complete(&upload.name, &upload.id, &upload.tags, self.control)
    }

    /// Rewrites a part with this CSV header. The part must be published first, because an open upload cannot be read.
    fn align(&self, name: &str, header: &ByteRecord, scratch: &Path) -> Result<(), TaskFailure> {
        let path = scratch.join(name);
        let failed = |error| cannot_write(&path, &error);
        self.folder.download(name, &mut File::create(&path).map_err(failed)?, self.control)?;
        let step = || {
            self.control.step();
            self.control.check()
        };
        csv_output::align_part(&path, header, scratch, &step).map_err(failed)?;
        let mut upload = Upload { name: name.to_owned(), ..Upload::default() };
        self.upload_file(&format!("aligned-{:016x}", fastrand::u64(..)), &path, &mut upload)?;
        fs::remove_file(&path).map_err(failed)?;
        if self.complete(&upload)? { Ok(()) } else { Err(self.ended_early(name)) }
    }

    /// Returns a retryable failure, because the next commit attempt begins a new upload.
    fn ended_early(&self, name: &str) -> TaskFailure {
        TaskFailure::machine(format!("the upload of {}/{name} has ended early", self.url))
    }
}

/// Returns the first CSV header of the parts, or `None` if any part has rows but no header.
fn common_header(uploads: &[Upload]) -> Option<&Vec<Vec<u8>>> {
    let first = uploads.iter().find_map(|upload| upload.header.as_ref());
    first.filter(|_| uploads.iter().all(|upload| upload.header.is_some() || upload.lines == 0))
}
