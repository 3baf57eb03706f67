//! The uploads of shipped files in the store, and when they are deleted.
//!
//! An upload is kept while a job that has not ended refers to it. Before the first job does, it is kept for
//! [`UNUSED_TTL`]. A new coordinator finds the uploads in the store, and restarts this time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::shipped::ShippedFiles;

/// An upload that no job refers to is deleted this long after its last chunk.
pub const UNUSED_TTL: Duration = Duration::from_secs(600);

/// The uploads in the store, by ID, each with the time of its last use.
#[derive(Clone, Debug, Default)]
pub struct Uploads(BTreeMap<u64, Duration>);

impl Uploads {
    /// Adds an upload that has chunks in the store.
    pub fn add(&mut self, now: Duration, upload: u64) {
        self.0.insert(upload, now);
    }

    /// Checks that the files of a new job have been uploaded.
    ///
    /// # Errors
    /// A message for the user.
    pub fn claim(&mut self, now: Duration, shipped: &ShippedFiles) -> Result<(), String> {
        if shipped.files.iter().all(|file| file.size == 0) {
            return Ok(());
        }
        let last_used = self.0.get_mut(&shipped.upload).ok_or_else(|| {
            let minutes = UNUSED_TTL.as_secs() / 60;
            format!("the files of the job are not in the store (they are kept for {minutes} minutes); submit it again")
        })?;
        *last_used = now;
        Ok(())
    }

    /// Removes the uploads that are no longer needed, and returns them. `jobs` yields, for each job with shipped files,
    /// the upload and whether the job has ended. `keep_unknown`: other jobs may need the uploads that none of these
    /// refers to.
    pub fn take_unneeded(
        &mut self,
        now: Duration,
        jobs: impl IntoIterator<Item = (u64, bool)>,
        keep_unknown: bool,
    ) -> Vec<u64> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let mut ended: BTreeMap<u64, bool> = BTreeMap::new();
        for (upload, has_ended) in jobs {
            *ended.entry(upload).or_insert(true) &= has_ended;
        }
        let is_unneeded = |upload: &u64, last_used: &mut Duration| match ended.get(upload) {
            Some(has_ended) => *has_ended,
            None => !keep_unknown && now.saturating_sub(*last_used) >= UNUSED_TTL,
        };
        self.0.extract_if(.., is_unneeded).map(|(upload, _)| upload).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::shipped::ShippedFile;

    const SECOND: Duration = Duration::from_secs(1);

    fn files(upload: u64, size: u64) -> ShippedFiles {
        let file = ShippedFile { path: "x".into(), executable: false, offset: 0, size, checksum: 0 };
        ShippedFiles { upload, directories: Vec::new(), files: vec![file] }
    }

    #[test]
    fn a_job_needs_its_upload() {
        let mut uploads = Uploads::default();
        uploads.add(SECOND, 7);
        assert_eq!(uploads.claim(SECOND, &files(7, 3)), Ok(()));
        assert!(uploads.claim(SECOND, &files(8, 1)).is_err(), "there is no such upload");
        assert_eq!(uploads.claim(SECOND, &files(8, 0)), Ok(()), "empty files need no upload");
    }

    #[test]
    fn uploads_are_deleted_with_their_jobs_or_if_no_job_needs_them() {
        let mut uploads = Uploads::default();
        (1..=4).for_each(|upload| uploads.add(Duration::ZERO, upload));
        let jobs = [(1, false), (2, true), (3, true), (3, false)];
        assert_eq!(uploads.take_unneeded(SECOND, jobs, false), [2], "its only job has ended");
        assert!(
            uploads.take_unneeded(UNUSED_TTL, jobs, true).is_empty(),
            "an unreadable job may refer to it"
        );
        assert_eq!(uploads.take_unneeded(UNUSED_TTL, jobs, false), [4], "no job refers to it");
        uploads.add(SECOND, 5);
        uploads.claim(2 * SECOND, &files(5, 1)).expect("it is complete");
        assert!(uploads.take_unneeded(UNUSED_TTL + SECOND, jobs, false).is_empty(), "a job is being created");
        assert_eq!(uploads.take_unneeded(2 * UNUSED_TTL, [(1, true), (3, true)], false), [1, 3, 5]);
    }
}
