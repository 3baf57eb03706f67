//! Converts between the types that are stored and sent, and those that the engine uses.
//!
//! A stored [`Job`] carries its [`JobOptions`] as variables of its environment, and a [`Report`] carries the feature
//! level of a worker among its job IDs. Stored jobs and nodes of 0.8.0 have these forms. No other module knows them.

use serde::{Deserialize, Serialize};

use super::job::{Attempt, Fields, Function, Job, Limits, Output, Phase, Setup};
use super::key_fields::KeyFields;
use super::options::JobOptions;
use super::order::KeyOrder;
use super::partition::Partitioning;
use super::record::JobId;
use super::report::{Report, WorkerReport};
use super::shipped::Archive;
use super::split::Split;
use quorate_logic::features::{FIRST, Level};

/// The start of the variables that carry options, apart from the next three.
const OPTION_PREFIX: &str = "QUORATE_MR_OPTION_";

const ALWAYS_SEPARATOR: &str = "QUORATE_MR_ALWAYS_SEPARATOR";
const WORKER_DIRECTORY: &str = "QUORATE_MR_WORKER_DIRECTORY";
/// Only in stored jobs. It is now the rule for all jobs.
const STRICT_INPUT: &str = "QUORATE_MR_STRICT_INPUT";
const REPLACES_OBJECTS: &str = "QUORATE_MR_OPTION_REPLACES_OBJECTS";
const HEADER: &str = "QUORATE_MR_OPTION_HEADER";
const CR_ENDS_LINES: &str = "QUORATE_MR_OPTION_CR_ENDS_LINES";
const ENCODING: &str = "QUORATE_MR_OPTION_ENCODING";
const SORT_KEYS: &str = "QUORATE_MR_OPTION_SORT_KEYS";
const PARTITION_KEYS: &str = "QUORATE_MR_OPTION_PARTITION_KEYS";
const COMPRESS_OUTPUT: &str = "QUORATE_MR_OPTION_COMPRESS_OUTPUT";
const WHOLE_FILES: &str = "QUORATE_MR_OPTION_WHOLE_FILES";
const STREAMING: &str = "QUORATE_MR_OPTION_STREAMING";
const NEW_FORMATS: &str = "QUORATE_MR_OPTION_NEW_FORMATS";
const RECORD_DELIMITER: &str = "QUORATE_MR_OPTION_RECORD_DELIMITER";
const COMBINE_FILES: &str = "QUORATE_MR_OPTION_COMBINE_FILES";
const FRAMED_INPUT: &str = "QUORATE_MR_OPTION_FRAMED_INPUT";
const WHOLE_BYTES: &str = "QUORATE_MR_OPTION_WHOLE_BYTES";
const SPLIT_CSV: &str = "QUORATE_MR_OPTION_SPLIT_CSV";
const PYTHON: &str = "QUORATE_MR_OPTION_PYTHON";
const ALLOW_INVALID_TEXT: &str = "QUORATE_MR_OPTION_ALLOW_INVALID_TEXT";
const LINES_ARE_RECORDS: &str = "QUORATE_MR_OPTION_LINES_ARE_RECORDS";
const SKIP_BAD_RECORDS: &str = "QUORATE_MR_OPTION_SKIP_BAD_RECORDS";
const HADOOP_COMBINER: &str = "QUORATE_MR_OPTION_HADOOP_COMBINER";
const ARCHIVES: &str = "QUORATE_MR_OPTION_ARCHIVES";
const ISOLATED: &str = "QUORATE_MR_OPTION_ISOLATED";
const MAPPERS: &str = "QUORATE_MR_OPTION_MAPPERS";
const LOG_DIRECTORY: &str = "QUORATE_MR_OPTION_LOG_DIRECTORY";

/// The value of a variable for an option that is on.
const ON: &str = "1";

/// In [`Report::knows`], this number plus the feature level. No job has such an ID.
const LEVEL_MARK: u64 = 1 << 63;

/// Whether a variable of a stored job carries an option.
pub(super) fn is_option(name: &str) -> bool {
    name.starts_with(OPTION_PREFIX) || [ALWAYS_SEPARATOR, WORKER_DIRECTORY, STRICT_INPUT].contains(&name)
}

/// Defines the stored form of a job, which has these fields in this order, and no options.
macro_rules! stored_job {
    ($($field:ident: $type:ty,)*) => {
        #[derive(Serialize, Deserialize)]
        #[serde(rename = "Job")]
        pub(super) struct StoredJob {
            $($field: $type,)*
        }

        impl From<Job> for StoredJob {
            fn from(mut job: Job) -> StoredJob {
                job.environment.extend(std::mem::take(&mut job.options).into_variables());
                let Job { $($field,)* options: _ } = job;
                StoredJob { $($field,)* }
            }
        }

        impl TryFrom<StoredJob> for Job {
            type Error = String;

            fn try_from(mut stored: StoredJob) -> Result<Job, String> {
                let options = JobOptions::of_variables(&stored.environment)?;
                stored.environment.retain(|(name, _)| !is_option(name));
                Ok(Job { $($field: stored.$field,)* options })
            }
        }
    };
}

stored_job! {
    name: String,
    inputs: Vec<String>,
    exclude: Vec<String>,
    allow_damaged: bool,
    mapper: Function,
    combiner: Option<Function>,
    reducer: Function,
    order: KeyOrder,
    partitioning: Partitioning,
    reducers: Option<u32>,
    output: Output,
    environment: Vec<(String, String)>,
    files: Vec<String>,
    fields: Fields,
    compress: bool,
    limits: Limits,
}

impl JobOptions {
    fn of_variables(variables: &[(String, String)]) -> Result<JobOptions, String> {
        let value = |name: &str| {
            variables.iter().find(|(variable, _)| variable == name).map(|(_, value)| value.as_str())
        };
        let streaming = value(STREAMING).map(serde_json::from_str).transpose();
        let mappers = value(MAPPERS).map(serde_json::from_str).transpose();
        let mappers = mappers.map_err(|error| format!("the job has invalid numbers of mappers: {error}"))?;
        let csv_split = value(SPLIT_CSV).map(serde_json::from_str).transpose();
        let python = value(PYTHON).map(serde_json::from_str).transpose();
        let max_bad_records = value(SKIP_BAD_RECORDS).map(str::parse::<u64>).transpose();
        Ok(JobOptions {
            always_separator: value(ALWAYS_SEPARATOR).is_some(),
            worker_directory: value(WORKER_DIRECTORY).is_some(),
            replaces_objects: value(REPLACES_OBJECTS) == Some(ON),
            header: value(HEADER) == Some(ON),
            cr_ends_lines: value(CR_ENDS_LINES) == Some(ON),
            encoding: value(ENCODING).map(str::parse).transpose()?,
            sort_keys: value(SORT_KEYS).map(decode_key_fields).transpose()?,
            partition_keys: value(PARTITION_KEYS).map(decode_key_fields).transpose()?,
            codec: value(COMPRESS_OUTPUT).map(str::parse).transpose()?,
            whole_files: value(WHOLE_FILES) == Some(ON),
            streaming: streaming
                .map_err(|error| format!("the job has invalid rules for Hadoop Streaming: {error}"))?,
            has_new_formats: value(NEW_FORMATS) == Some(ON),
            allows_invalid_text: value(ALLOW_INVALID_TEXT) == Some(ON),
            lines_are_records: value(LINES_ARE_RECORDS) == Some(ON),
            python: python.map_err(|error| format!("the job has invalid options for Python: {error}"))?,
            record_delimiter: value(RECORD_DELIMITER).filter(|text| !text.is_empty()).map(str::to_owned),
            combines_files: value(COMBINE_FILES) == Some(ON),
            framed_input: value(FRAMED_INPUT) == Some(ON),
            whole_bytes: value(WHOLE_BYTES) == Some(ON),
            csv_split: csv_split
                .map_err(|error| format!("the job has invalid parts of CSV files: {error}"))?,
            max_bad_records: max_bad_records
                .map_err(|error| format!("the job has an invalid number of bad records: {error}"))?,
            hadoop_combiner: value(HADOOP_COMBINER) == Some(ON),
            archives: value(ARCHIVES).map(decode_archives).transpose()?.unwrap_or_default(),
            isolated: value(ISOLATED) == Some(ON),
            mappers: mappers.unwrap_or_default(),
            log_directory: value(LOG_DIRECTORY).map(str::to_owned),
        })
    }

    /// Returns the variables of the options that differ from their defaults.
    fn into_variables(self) -> impl Iterator<Item = (String, String)> {
        // A new field does not compile until it is encoded.
        let JobOptions {
            always_separator,
            worker_directory,
            replaces_objects,
            header,
            cr_ends_lines,
            encoding,
            sort_keys,
            partition_keys,
            codec,
            whole_files,
            streaming,
            has_new_formats,
            allows_invalid_text,
            lines_are_records,
            python,
            record_delimiter,
            combines_files,
            framed_input,
            whole_bytes,
            csv_split,
            max_bad_records,
            hadoop_combiner,
            archives,
            isolated,
            mappers,
            log_directory,
        } = self;
        let mappers = (!mappers.is_empty()).then(|| serde_json::json!(mappers).to_string());
        let archives = (!archives.is_empty()).then(|| serde_json::json!(archives).to_string());
        let flag = |is_on: bool| is_on.then(|| ON.to_owned());
        let json = |rules| serde_json::to_string(&rules).expect("plain data can be written");
        let variables = [
            (ALWAYS_SEPARATOR, flag(always_separator)),
            (WORKER_DIRECTORY, flag(worker_directory)),
            (REPLACES_OBJECTS, flag(replaces_objects)),
            (HEADER, flag(header)),
            (CR_ENDS_LINES, flag(cr_ends_lines)),
            (ENCODING, encoding.map(|encoding| encoding.name().to_owned())),
            (SORT_KEYS, sort_keys.map(encode_key_fields)),
            (PARTITION_KEYS, partition_keys.map(encode_key_fields)),
            (COMPRESS_OUTPUT, codec.map(|codec| codec.name_and_suffix().0.to_owned())),
            (WHOLE_FILES, flag(whole_files)),
            (STREAMING, streaming.map(json)),
            (NEW_FORMATS, flag(has_new_formats)),
            (ALLOW_INVALID_TEXT, flag(allows_invalid_text)),
            (LINES_ARE_RECORDS, flag(lines_are_records)),
            (PYTHON, python.map(|python| serde_json::json!(python).to_string())),
            (RECORD_DELIMITER, record_delimiter),
            (COMBINE_FILES, flag(combines_files)),
            (FRAMED_INPUT, flag(framed_input)),
            (WHOLE_BYTES, flag(whole_bytes)),
            (SPLIT_CSV, csv_split.map(|split| serde_json::json!(split).to_string())),
            (SKIP_BAD_RECORDS, max_bad_records.map(|count| count.to_string())),
            (HADOOP_COMBINER, flag(hadoop_combiner)),
            (ARCHIVES, archives),
            (ISOLATED, flag(isolated)),
            (MAPPERS, mappers),
            (LOG_DIRECTORY, log_directory),
        ];
        variables.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }
}

/// Returns a text such as `1,1 2,2nr:TAB`.
fn encode_key_fields(KeyFields { fields, separator }: KeyFields) -> String {
    let fields: Vec<String> = fields.iter().map(ToString::to_string).collect();
    format!("{}:{separator}", fields.join(" "))
}

fn decode_key_fields(text: &str) -> Result<KeyFields, String> {
    let Some((fields, separator)) = text.split_once(':').filter(|(_, separator)| !separator.is_empty())
    else {
        return Err("the separator of key fields is empty".into());
    };
    let fields = fields.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    Ok(KeyFields { fields, separator: separator.to_owned() })
}

fn decode_archives(text: &str) -> Result<Vec<Archive>, String> {
    let archives: Option<Vec<Archive>> = serde_json::from_str(text).ok();
    let archives = archives.filter(|archives| archives.iter().all(Archive::has_valid_name));
    archives.ok_or_else(|| "the job has an invalid list of archives".to_owned())
}

impl WorkerReport {
    /// Returns the report as it is sent.
    pub fn encode(self) -> Report {
        let WorkerReport { mut state, level } = self;
        state.knows.push(JobId(LEVEL_MARK + u64::from(level)));
        state
    }

    /// Reads a report that was sent. A worker that is too old to report a level has the first one.
    pub fn decode(mut state: Report) -> Self {
        let level = |job: &JobId| Level::try_from(job.0.checked_sub(LEVEL_MARK)?).ok();
        let level = state.knows.iter().find_map(level).unwrap_or(FIRST);
        state.knows.retain(|job| job.0 < LEVEL_MARK);
        WorkerReport { state, level }
    }
}

impl Setup {
    /// Adds the input to the error of a failed map task, unless the error has the name of one of its files.
    ///
    /// The errors of Quorate's tasks and coordinators do not need this: they name the input where it matters.
    #[doc(hidden)]
    pub fn locate(&self, splits: &[Split], attempt: Attempt, why: String) -> String {
        let is_named = |split: &Split| split.ranges().flatten().any(|range| why.contains(&range.file));
        match splits.get(attempt.task.index as usize) {
            Some(split) if attempt.task.phase == Phase::Map && !is_named(split) => {
                self.with_input(&why, split)
            }
            _ => why,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logic::naming::Codec;
    use crate::logic::record::{WorkerId, WorkerIncarnation};
    use crate::logic::streaming::{Cut, Hash, RecordKey, Streaming};
    use crate::logic::text::Encoding;

    fn job(environment: &[(&str, &str)]) -> Job {
        let mut job = Job::new("t", vec!["in".into()], Function::command("a"), Function::command("b"), "out");
        job.environment.extend(environment.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        job
    }

    #[test]
    fn options_are_the_released_variables() {
        let keys = |separator: &str, fields: &[&str]| KeyFields {
            fields: fields.iter().map(|field| field.parse().expect("a field")).collect(),
            separator: separator.to_owned(),
        };
        let streaming = Streaming {
            id: "17_1".into(),
            root: None,
            record: RecordKey::Before("=".into()),
            map_input: Some("\t".into()),
            map_output: Cut { separator: ".".into(), key_fields: 2 },
            reduce_input: ",".into(),
            reduce_output: Cut { separator: ";".into(), key_fields: 1 },
            output: " ".into(),
            hash: Hash::Text,
        };
        let json = concat!(
            r#"{"id":"17_1","root":null,"record":{"Before":"="},"map_input":"\t","#,
            r#""map_output":{"separator":".","key_fields":2},"reduce_input":",","#,
            r#""reduce_output":{"separator":";","key_fields":1},"output":" ","hash":"Text"}"#
        );
        let none = JobOptions::default;
        for (options, name, value) in [
            (JobOptions { always_separator: true, ..none() }, "ALWAYS_SEPARATOR", "1"),
            (JobOptions { worker_directory: true, ..none() }, "WORKER_DIRECTORY", "1"),
            (JobOptions { header: true, ..none() }, "OPTION_HEADER", "1"),
            (JobOptions { cr_ends_lines: true, ..none() }, "OPTION_CR_ENDS_LINES", "1"),
            (JobOptions { encoding: Some(Encoding::Utf16Le), ..none() }, "OPTION_ENCODING", "utf-16le"),
            (
                JobOptions { sort_keys: Some(keys("\t", &["1,1", "2.3,2nr"])), ..none() },
                "OPTION_SORT_KEYS",
                "1,1 2.3,2nr:\t",
            ),
            (
                JobOptions { partition_keys: Some(keys("::", &["2"])), ..none() },
                "OPTION_PARTITION_KEYS",
                "2:::",
            ),
            (JobOptions { codec: Some(Codec::Zstd), ..none() }, "OPTION_COMPRESS_OUTPUT", "zstd"),
            (JobOptions { whole_files: true, ..none() }, "OPTION_WHOLE_FILES", "1"),
            (JobOptions { streaming: Some(streaming), ..none() }, "OPTION_STREAMING", json),
            (JobOptions { has_new_formats: true, ..none() }, "OPTION_NEW_FORMATS", "1"),
        ] {
            let released = job(&[("A", "b"), (&format!("QUORATE_MR_{name}"), value)]);
            let built = Job { options, ..job(&[("A", "b")]) };
            assert_eq!(serde_json::json!(built), serde_json::json!(released), "{name}");
            assert_eq!(stored_and_read(&released).expect("it is valid"), built);
            assert!(released.check().is_err_and(|error| error.contains("is reserved")), "{name}");
        }
    }

    fn stored_and_read(job: &Job) -> serde_json::Result<Job> {
        serde_json::from_value(serde_json::json!(job))
    }

    #[test]
    fn unknown_options_are_dropped_and_invalid_ones_are_refused() {
        let released = job(&[("QUORATE_MR_OPTION_SNAPPY_OR_LZ4", "1")]);
        assert_eq!(stored_and_read(&released).expect("it is valid"), job(&[]));
        for name in [
            ENCODING,
            SORT_KEYS,
            PARTITION_KEYS,
            COMPRESS_OUTPUT,
            STREAMING,
            ARCHIVES,
            MAPPERS,
            SPLIT_CSV,
            PYTHON,
        ] {
            assert!(stored_and_read(&job(&[(name, "later")])).is_err(), "{name}");
        }
    }

    #[test]
    fn the_level_of_a_worker_is_the_released_job_id() {
        let report = |knows: &[u64]| Report {
            incarnation: WorkerIncarnation { worker: WorkerId(1), boot: 1 },
            address: "worker:1".into(),
            slots: 1,
            running: Vec::new(),
            waiting: Vec::new(),
            ended: Vec::new(),
            keeps: Vec::new(),
            knows: knows.iter().copied().map(JobId).collect(),
        };
        let released = report(&[3, 0x8000_0000_0000_0006]);
        let decoded = WorkerReport { state: report(&[3]), level: 6 };
        assert_eq!(WorkerReport::decode(released.clone()), decoded);
        assert_eq!(decoded.encode(), released);
        for knows in [&[3][..], &[3, u64::MAX]] {
            assert_eq!(
                WorkerReport::decode(report(knows)),
                WorkerReport { state: report(&[3]), level: FIRST }
            );
        }
    }
}
