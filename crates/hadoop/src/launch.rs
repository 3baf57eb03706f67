//! Prepares the inputs and the output of a job before it starts, and tidies the output afterwards.

use std::fs;
use std::io;
use std::path::Path;

use quorate_mapreduce::encoder::empty_file;
use quorate_mapreduce::input::find;
use quorate_mapreduce::logic::job::SUCCESS;

use super::paths::utf8;
use super::translate::Translation;
use crate::Error;

/// Adds the inputs to the job, and checks what Hadoop checks before it starts one.
pub fn find_paths(translation: &mut Translation) -> Result<(), Error> {
    let discards_output = translation.discards_output();
    let Translation { job, options, output, file_system, .. } = translation;
    if discards_output {
        // The output may exist then.
        let name = format!("_temporary-{:016x}", fastrand::u64(..));
        job.output.directory = utf8(&Path::new(&job.output.directory).join(name))?;
    } else if fs::symlink_metadata(&job.output.directory).is_ok() {
        return Err(Error::Path(format!(
            "Output directory {output} already exists; remove it or choose another one"
        )));
    }
    job.inputs = file_system.inputs(&options.inputs)?;
    let bytes = find(&job.inputs, &[]).map_err(Error::path)?.files.iter().map(|file| file.version.size).sum();
    translation.divide(bytes);
    Ok(())
}

/// Removes the files that Hadoop would not have written.
pub fn remove_unwanted_files(translation: &Translation) -> io::Result<()> {
    let Translation { job, options, marks_success, .. } = translation;
    let directory = Path::new(&job.output.directory);
    if translation.discards_output() {
        if *marks_success {
            fs::rename(directory.join(SUCCESS), directory.with_file_name(SUCCESS))?;
        }
        return fs::remove_dir_all(directory);
    }
    if options.lazy_output {
        let empty = empty_file(job.naming().codec)?;
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if !path.ends_with(SUCCESS)
                && path.metadata()?.len() == empty.len() as u64
                && fs::read(&path)? == empty
            {
                fs::remove_file(path)?;
            }
        }
    }
    if *marks_success { Ok(()) } else { fs::remove_file(directory.join(SUCCESS)) }
}
