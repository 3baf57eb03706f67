//! All that runs tasks, which needs the feature `engine`. The header of the crate lists these modules.

mod aggregator;
#[doc(hidden)]
pub mod archive;
mod block;
#[doc(hidden)]
pub mod bucket_output;
pub mod builtin;
pub mod cat;
pub mod checksum;
mod codec_blocks;
mod collector;
mod combine;
#[doc(hidden)]
pub mod csv_output;
mod decompress;
#[doc(hidden)]
pub mod disk_reserve;
#[doc(hidden)]
pub mod encoder;
mod external_sort;
pub mod function;
pub mod generate;
mod groups;
#[doc(hidden)]
pub mod hadoop_classes;
pub mod input;
pub mod job_files;
mod line_reader;
pub mod local;
pub mod map;
mod mentions;
mod merge;
pub mod output;
mod part_writer;
pub mod plan;
#[doc(hidden)]
pub mod python;
pub mod reduce;
pub mod run_file;
#[doc(hidden)]
pub mod scratch;
pub mod shared_output;
mod sink;
mod sorter;
mod stream;
mod table;
pub mod task;
mod task_pool;
#[doc(hidden)]
pub mod workspace;

pub use stream::Guarded;
