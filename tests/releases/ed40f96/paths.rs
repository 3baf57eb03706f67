//! The items of ed40f96 that are still public, with the signatures that they had, apart from the changelog's breaks.
//!
//! An error here means that a program which uses ed40f96 may no longer compile. Restore what it names.
#![allow(warnings, clippy::all)]

use quorate::Client as _;
const _: () = { fn f(x: &quorate::Client) { match x {
    quorate::Client { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::logic::ids::NodeId, a2: quorate::client::Chaos) -> std::result::Result<(), quorate::Error> { <quorate::Client>::chaos(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: i64) -> std::result::Result<i64, quorate::Error> { <quorate::Client>::incr(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<bool, quorate::Error> { <quorate::Client>::delete(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client) { <quorate::Client>::wait_for_released_locks(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: u64, a2: &bytes::Bytes) -> std::result::Result<(), quorate::Error> { <quorate::Client>::upload_files(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: u64, a2: quorate::logic::mapreduce::job::Plan) -> std::result::Result<quorate::logic::mapreduce::JobId, quorate::Error> { <quorate::Client>::submit_job(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client) -> std::result::Result<std::vec::Vec<quorate::client::JobSummary>, quorate::Error> { <quorate::Client>::jobs(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::logic::mapreduce::JobId) -> std::result::Result<quorate::client::JobSummary, quorate::Error> { <quorate::Client>::job(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::logic::mapreduce::JobId) -> std::result::Result<(), quorate::Error> { <quorate::Client>::cancel_job(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client) -> std::result::Result<std::vec::Vec<quorate::client::WorkerSummary>, quorate::Error> { <quorate::Client>::workers(a0).await } };
const _: () = { async fn f(a0: quorate::ClientOptions) -> std::result::Result<quorate::Client, quorate::Error> { <quorate::Client>::connect(a0).await } };
const _: () = { async fn f(a0: quorate::ClientOptions) -> std::result::Result<quorate::Client, quorate::Error> { <quorate::Client>::local(a0).await } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::option::Option<std::time::Duration>>) -> quorate::Client { <quorate::Client>::with_deadline(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::logic::ids::NodeId) -> quorate::Client { <quorate::Client>::reading_from(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::logic::ids::ShardId) -> quorate::Client { <quorate::Client>::with_shard(a0, a1) } };
const _: () = { async fn f(a0: quorate::Client) -> std::result::Result<(), quorate::Error> { <quorate::Client>::close(a0).await } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::Client>; };
use quorate::ClientOptions as _;
const _: () = { fn f<A>(a0: impl std::iter::IntoIterator<Item = A>) -> quorate::ClientOptions where A: std::convert::Into<std::string::String> { <quorate::ClientOptions>::new::<A>(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::ClientOptions>; };
use quorate::Error as _;
const _: () = { fn f<'s>(a0: &'s quorate::Error) -> bool { <quorate::Error>::is_maybe(a0) } };
use quorate::logic as _;
use quorate::logic::ids::GroupId as _;
const _: () = { fn f(x: &quorate::logic::ids::GroupId) { match x {
    quorate::logic::ids::GroupId { 0: f0 } => { let _: *const u32 = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::ids::GroupId>; };
use quorate::logic::ids::NodeId as _;
const _: () = { fn f(x: &quorate::logic::ids::NodeId) { match x {
    quorate::logic::ids::NodeId { 0: f0 } => { let _: *const u64 = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::ids::NodeId>; };
use quorate::logic::ids::ShardId as _;
const _: () = { fn f(x: &quorate::logic::ids::ShardId) { match x {
    quorate::logic::ids::ShardId { 0: f0, .. } => { let _: *const u32 = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::default::Default + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::ids::ShardId>; };
use quorate::logic::mapreduce as _;
use quorate::logic::mapreduce::job as _;
use quorate::logic::mapreduce::job::Attempt as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Attempt) { match x {
    quorate::logic::mapreduce::job::Attempt { task: f0, number: f1 } => { let _: *const quorate::logic::mapreduce::job::TaskId = f0; let _: *const u32 = f1; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Attempt>; };
use quorate::logic::mapreduce::job::Fields as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Fields) { match x {
    quorate::logic::mapreduce::job::Fields { separator: f0, key_fields: f1, .. } => { let _: *const u8 = f0; let _: *const u32 = f1; }
} } };
const _: () = { fn f<'s, 'a>(a0: &'s quorate::logic::mapreduce::job::Fields, a1: &'a [u8]) -> (&'a [u8],&'a [u8],) { <quorate::logic::mapreduce::job::Fields>::cut(a0, a1) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Fields>; };
use quorate::logic::mapreduce::job::Form as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Form) { match x {
    quorate::logic::mapreduce::job::Form::Parts => {  }
    quorate::logic::mapreduce::job::Form::Labs => {  }
} } };
const _: () = { fn f(a0: quorate::logic::mapreduce::job::Form, a1: quorate::logic::mapreduce::job::TaskId) -> std::string::String { <quorate::logic::mapreduce::job::Form>::file_name(a0, a1) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Form>; };
use quorate::logic::mapreduce::job::Function as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Function) { match x {
    quorate::logic::mapreduce::job::Function::Builtin { name: f0, args: f1 } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<std::string::String> = f1; }
    quorate::logic::mapreduce::job::Function::Command { line: f0 } => { let _: *const std::string::String = f0; }
} } };
const _: () = { fn f(a0: impl std::convert::Into<std::string::String>, a1: std::vec::Vec<std::string::String>) -> quorate::logic::mapreduce::job::Function { <quorate::logic::mapreduce::job::Function>::builtin(a0, a1) } };
const _: () = { fn f(a0: impl std::convert::Into<std::string::String>) -> quorate::logic::mapreduce::job::Function { <quorate::logic::mapreduce::job::Function>::command(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Function>; };
use quorate::logic::mapreduce::job::Job as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Job) { match x {
    quorate::logic::mapreduce::job::Job { name: f0, inputs: f1, exclude: f2, allow_damaged: f3, mapper: f4, combiner: f5, reducer: f6, order: f7, partitioning: f8, reducers: f9, output: f10, environment: f11, files: f12, fields: f13, compress: f14, limits: f15, .. } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<std::string::String> = f1; let _: *const std::vec::Vec<std::string::String> = f2; let _: *const bool = f3; let _: *const quorate::logic::mapreduce::job::Function = f4; let _: *const std::option::Option<quorate::logic::mapreduce::job::Function> = f5; let _: *const quorate::logic::mapreduce::job::Function = f6; let _: *const quorate::logic::mapreduce::KeyOrder = f7; let _: *const quorate::logic::mapreduce::Partitioning = f8; let _: *const std::option::Option<u32> = f9; let _: *const quorate::logic::mapreduce::job::Output = f10; let _: *const std::vec::Vec<(std::string::String,std::string::String,)> = f11; let _: *const std::vec::Vec<std::string::String> = f12; let _: *const quorate::logic::mapreduce::job::Fields = f13; let _: *const bool = f14; let _: *const quorate::logic::mapreduce::job::Limits = f15; }
} } };
const _: () = { fn f(a0: impl std::convert::Into<std::string::String>, a1: std::vec::Vec<std::string::String>, a2: quorate::logic::mapreduce::job::Function, a3: quorate::logic::mapreduce::job::Function, a4: impl std::convert::Into<std::string::String>) -> quorate::logic::mapreduce::job::Job { <quorate::logic::mapreduce::job::Job>::new(a0, a1, a2, a3, a4) } };
const _: () = { fn f<'s>(a0: &'s quorate::logic::mapreduce::job::Job) -> std::result::Result<(), std::string::String> { <quorate::logic::mapreduce::job::Job>::check(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Job>; };
use quorate::logic::mapreduce::job::Limits as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Limits) { match x {
    quorate::logic::mapreduce::job::Limits { split_bytes: f0, lines_per_task: f1, max_record_bytes: f2, attempts: f3, task_timeout_ms: f4, .. } => { let _: *const std::option::Option<u64> = f0; let _: *const std::option::Option<u64> = f1; let _: *const u32 = f2; let _: *const u32 = f3; let _: *const u64 = f4; }
} } };
const _: () = { fn f() { let _: *const std::ops::RangeInclusive<u32> = &<quorate::logic::mapreduce::job::Limits>::RECORD_BYTES; } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Limits>; };
use quorate::logic::mapreduce::job::Output as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Output) { match x {
    quorate::logic::mapreduce::job::Output { directory: f0, form: f1, shared: f2 } => { let _: *const std::string::String = f0; let _: *const quorate::logic::mapreduce::job::Form = f1; let _: *const std::option::Option<u64> = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Output>; };
use quorate::logic::mapreduce::job::Phase as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Phase) { match x {
    quorate::logic::mapreduce::job::Phase::Map => {  }
    quorate::logic::mapreduce::job::Phase::Reduce => {  }
    quorate::logic::mapreduce::job::Phase::Commit => {  }
} } };
const _: () = { fn f() { let _: *const [quorate::logic::mapreduce::job::Phase; 3] = &<quorate::logic::mapreduce::job::Phase>::ALL; } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Phase>; };
use quorate::logic::mapreduce::job::Plan as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Plan) { match x {
    quorate::logic::mapreduce::job::Plan { setup: f0, splits: f1, skipped: f2 } => { let _: *const quorate::logic::mapreduce::job::Setup = f0; let _: *const std::vec::Vec<quorate::logic::mapreduce::Split> = f1; let _: *const quorate::logic::mapreduce::FileProblems = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Plan>; };
use quorate::logic::mapreduce::job::Setup as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::Setup) { match x {
    quorate::logic::mapreduce::job::Setup { id: f0, job: f1, maps: f2, reducers: f3, partitioner: f4, shipped: f5 } => { let _: *const std::string::String = f0; let _: *const quorate::logic::mapreduce::job::Job = f1; let _: *const u32 = f2; let _: *const u32 = f3; let _: *const quorate::logic::mapreduce::Partitioner = f4; let _: *const quorate::logic::mapreduce::ShippedFiles = f5; }
} } };
const _: () = { fn f(a0: std::string::String, a1: quorate::logic::mapreduce::job::Job, a2: u32, a3: u32) -> quorate::logic::mapreduce::job::Setup { <quorate::logic::mapreduce::job::Setup>::new(a0, a1, a2, a3) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::Setup>; };
use quorate::logic::mapreduce::job::TaskId as _;
const _: () = { fn f(x: &quorate::logic::mapreduce::job::TaskId) { match x {
    quorate::logic::mapreduce::job::TaskId { phase: f0, index: f1 } => { let _: *const quorate::logic::mapreduce::job::Phase = f0; let _: *const u32 = f1; }
} } };
const _: () = { fn f(a0: u32) -> quorate::logic::mapreduce::job::TaskId { <quorate::logic::mapreduce::job::TaskId>::map(a0) } };
const _: () = { fn f(a0: u32) -> quorate::logic::mapreduce::job::TaskId { <quorate::logic::mapreduce::job::TaskId>::reduce(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::logic::mapreduce::job::TaskId>; };
use quorate::mapreduce as _;
use quorate::mapreduce::function as _;
use quorate::mapreduce::function::Emit as _;
const _: () = { struct S; impl quorate::mapreduce::function::Emit for S {
    fn emit(self: &mut S, _: &[u8], _: &[u8]) { loop {} }
    fn counter(self: &mut S, _: &str, _: &str, _: u64) { loop {} }
}
const _: () = { fn f<'s>(a0: &'s mut S, a1: &[u8], a2: &[u8]) { <S as quorate::mapreduce::function::Emit>::emit(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: &[u8], a2: u64) { <S as quorate::mapreduce::function::Emit>::emit_number(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: &str, a2: &str, a3: u64) { <S as quorate::mapreduce::function::Emit>::counter(a0, a1, a2, a3) } };
};
use quorate::mapreduce::function::FunctionResult as _;
const _: () = { fn f(x: &quorate::mapreduce::function::FunctionResult) { let _: *const std::result::Result<(), std::boxed::Box<dyn std::error::Error + std::marker::Send + std::marker::Sync>> = x; } };
use quorate::mapreduce::function::Functions as _;
const _: () = { fn f(x: &quorate::mapreduce::function::Functions) { match x {
    quorate::mapreduce::function::Functions { .. } => {  }
} } };
const _: () = { fn f() -> quorate::mapreduce::function::Functions { <quorate::mapreduce::function::Functions>::builtin() } };
const _: () = { fn f<'s, M>(a0: &'s mut quorate::mapreduce::function::Functions, a1: impl std::convert::Into<std::string::String>, a2: impl std::ops::Fn(&[std::string::String]) -> std::result::Result<M, std::string::String> + std::marker::Send + std::marker::Sync + 'static) where M: quorate::mapreduce::function::Mapper + 'static { <quorate::mapreduce::function::Functions>::mapper::<M>(a0, a1, a2) } };
const _: () = { fn f<'s, R>(a0: &'s mut quorate::mapreduce::function::Functions, a1: impl std::convert::Into<std::string::String>, a2: impl std::ops::Fn(&[std::string::String]) -> std::result::Result<R, std::string::String> + std::marker::Send + std::marker::Sync + 'static) where R: quorate::mapreduce::function::Reducer + 'static { <quorate::mapreduce::function::Functions>::reducer::<R>(a0, a1, a2) } };
const _: () = { fn f<T: std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::mapreduce::function::Functions>; };
use quorate::mapreduce::function::Mapper as _;
const _: () = { struct S; impl quorate::mapreduce::function::Mapper for S {
    fn map(self: &mut S, _: &quorate::mapreduce::function::Record<'_>, _: &mut (dyn quorate::mapreduce::function::Emit)) -> quorate::mapreduce::function::FunctionResult { loop {} }
}
const _: () = { fn f<'s>(a0: &'s mut S, a1: &quorate::mapreduce::function::TaskContext<'_>) -> quorate::mapreduce::function::FunctionResult { <S as quorate::mapreduce::function::Mapper>::begin(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: &quorate::mapreduce::function::Record<'_>, a2: &mut (dyn quorate::mapreduce::function::Emit)) -> quorate::mapreduce::function::FunctionResult { <S as quorate::mapreduce::function::Mapper>::map(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: &mut (dyn quorate::mapreduce::function::Emit)) -> quorate::mapreduce::function::FunctionResult { <S as quorate::mapreduce::function::Mapper>::finish(a0, a1) } };
};
use quorate::mapreduce::function::Record as _;
const _: () = { fn f<'a>(x: &quorate::mapreduce::function::Record<'a>) { match x {
    quorate::mapreduce::function::Record { file: f0, offset: f1, line: f2 } => { let _: *const &'a str = f0; let _: *const u64 = f1; let _: *const &'a [u8] = f2; }
} } };
use quorate::mapreduce::function::Reducer as _;
const _: () = { struct S; impl quorate::mapreduce::function::Reducer for S {
    fn reduce(self: &mut S, _: &[u8], _: &mut (dyn quorate::mapreduce::function::Values), _: &mut (dyn quorate::mapreduce::function::Emit)) -> quorate::mapreduce::function::FunctionResult { loop {} }
}
const _: () = { fn f<'s>(a0: &'s mut S, a1: &quorate::mapreduce::function::TaskContext<'_>) -> quorate::mapreduce::function::FunctionResult { <S as quorate::mapreduce::function::Reducer>::begin(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: &[u8], a2: &mut (dyn quorate::mapreduce::function::Values), a3: &mut (dyn quorate::mapreduce::function::Emit)) -> quorate::mapreduce::function::FunctionResult { <S as quorate::mapreduce::function::Reducer>::reduce(a0, a1, a2, a3) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: &mut (dyn quorate::mapreduce::function::Emit)) -> quorate::mapreduce::function::FunctionResult { <S as quorate::mapreduce::function::Reducer>::finish(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s S) -> std::option::Option<fn(u64, u64) -> u64> { <S as quorate::mapreduce::function::Reducer>::fold(a0) } };
};
use quorate::mapreduce::function::TaskContext as _;
const _: () = { fn f<'a>(x: &quorate::mapreduce::function::TaskContext<'a>) { match x {
    quorate::mapreduce::function::TaskContext { setup: f0, attempt: f1, range: f2 } => { let _: *const &'a quorate::logic::mapreduce::job::Setup = f0; let _: *const quorate::logic::mapreduce::job::Attempt = f1; let _: *const std::option::Option<&'a quorate::logic::mapreduce::FileRange> = f2; }
} } };
use quorate::mapreduce::function::Values as _;
const _: () = { struct S; impl quorate::mapreduce::function::Values for S {
    fn next(self: &mut S) -> std::option::Option<&[u8]> { loop {} }
}
const _: () = { fn f<'s>(a0: &'s mut S) -> std::option::Option<&'s [u8]> { <S as quorate::mapreduce::function::Values>::next(a0) } };
};
use quorate::mapreduce::local as _;
use quorate::mapreduce::local::JobFailure as _;
const _: () = { fn f(x: &quorate::mapreduce::local::JobFailure) { match x {
    quorate::mapreduce::local::JobFailure::Refused { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::mapreduce::local::JobFailure::Failed { attempt: f0, why: f1 } => { let _: *const quorate::logic::mapreduce::job::Attempt = f0; let _: *const std::string::String = f1; }
    quorate::mapreduce::local::JobFailure::Machine { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::mapreduce::local::JobFailure::Cancelled => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::mapreduce::local::JobFailure>; };
use quorate::mapreduce::local::JobReport as _;
const _: () = { fn f(x: &quorate::mapreduce::local::JobReport) { match x {
    quorate::mapreduce::local::JobReport { status: f0, elapsed: f1, skipped: f2, output: f3 } => { let _: *const quorate::logic::mapreduce::JobStatus = f0; let _: *const std::time::Duration = f1; let _: *const quorate::logic::mapreduce::FileProblems = f2; let _: *const std::path::PathBuf = f3; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::mapreduce::local::JobReport>; };
use quorate::mapreduce::local::LocalOptions as _;
const _: () = { fn f(x: &quorate::mapreduce::local::LocalOptions) { match x {
    quorate::mapreduce::local::LocalOptions { slots: f0, memory_bytes: f1, scratch: f2, functions: f3, .. } => { let _: *const usize = f0; let _: *const usize = f1; let _: *const std::option::Option<std::path::PathBuf> = f2; let _: *const std::sync::Arc<quorate::mapreduce::function::Functions> = f3; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::default::Default + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::mapreduce::local::LocalOptions>; };
use quorate::mapreduce::local::run as _;
const _: () = { fn f(a0: quorate::logic::mapreduce::job::Job, a1: &quorate::mapreduce::local::LocalOptions, a2: &std::sync::atomic::AtomicBool, a3: impl std::ops::FnMut(&quorate::logic::mapreduce::JobStatus)) -> std::result::Result<quorate::mapreduce::local::JobReport, quorate::mapreduce::local::JobFailure> { quorate::mapreduce::local::run(a0, a1, a2, a3) } };
use quorate::mapreduce::output as _;
use quorate::mapreduce::output::OutputDirectory as _;
const _: () = { fn f(x: &quorate::mapreduce::output::OutputDirectory) { match x {
    quorate::mapreduce::output::OutputDirectory { .. } => {  }
} } };
const _: () = { fn f(a0: &std::path::Path) -> std::result::Result<quorate::mapreduce::output::OutputDirectory, std::string::String> { <quorate::mapreduce::output::OutputDirectory>::create(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::mapreduce::output::OutputDirectory) -> &'s std::path::Path { <quorate::mapreduce::output::OutputDirectory>::path(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::mapreduce::output::OutputDirectory>; };
use quorate::mapreduce::plan as _;
use quorate::mapreduce::plan::plan as _;
const _: () = { fn f(a0: std::string::String, a1: quorate::logic::mapreduce::job::Job, a2: u32, a3: &quorate::mapreduce::function::Functions, a4: &quorate::mapreduce::task::Control) -> std::result::Result<quorate::logic::mapreduce::job::Plan, std::string::String> { quorate::mapreduce::plan::plan(a0, a1, a2, a3, a4) } };
use quorate::mapreduce::task as _;
use quorate::mapreduce::task::Control as _;
const _: () = { fn f(x: &quorate::mapreduce::task::Control) { match x {
    quorate::mapreduce::task::Control { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::mapreduce::task::Control) { <quorate::mapreduce::task::Control>::cancel(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::mapreduce::task::Control) -> bool { <quorate::mapreduce::task::Control>::is_cancelled(a0) } };
const _: () = { fn f<T: std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::mapreduce::task::Control>; };
use quorate::client::Chaos as _;
const _: () = { fn f(x: &quorate::client::Chaos) { match x {
    quorate::client::Chaos::Panic { actor: f0 } => { let _: *const std::string::String = f0; }
    quorate::client::Chaos::Hang { actor: f0, ms: f1 } => { let _: *const std::string::String = f0; let _: *const u64 = f1; }
    quorate::client::Chaos::LinkDelay { peer: f0, ms: f1 } => { let _: *const quorate::logic::ids::NodeId = f0; let _: *const u64 = f1; }
    quorate::client::Chaos::LinkDrop { peer: f0, permille: f1 } => { let _: *const quorate::logic::ids::NodeId = f0; let _: *const u16 = f1; }
    quorate::client::Chaos::DiskDelay { ms: f0 } => { let _: *const u64 = f0; }
    quorate::client::Chaos::DiskHang { ms: f0 } => { let _: *const u64 = f0; }
    quorate::client::Chaos::DiskFail => {  }
    quorate::client::Chaos::DiskFull { after_bytes: f0 } => { let _: *const std::option::Option<u64> = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Chaos>; };
use quorate::client::JobSummary as _;
const _: () = { fn f(x: &quorate::client::JobSummary) { match x {
    quorate::client::JobSummary { job: f0, name: f1, output: f2, submitted_ms: f3, skipped: f4, status: f5 } => { let _: *const quorate::logic::mapreduce::JobId = f0; let _: *const std::string::String = f1; let _: *const quorate::logic::mapreduce::job::Output = f2; let _: *const u64 = f3; let _: *const quorate::logic::mapreduce::FileProblems = f4; let _: *const quorate::logic::mapreduce::JobStatus = f5; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::JobSummary>; };
use quorate::client::WorkerSummary as _;
const _: () = { fn f(x: &quorate::client::WorkerSummary) { match x {
    quorate::client::WorkerSummary { worker: f0, address: f1, slots: f2 } => { let _: *const quorate::logic::mapreduce::WorkerId = f0; let _: *const std::string::String = f1; let _: *const u32 = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::WorkerSummary>; };
use quorate::net as _;
use quorate::net::NetSettings as _;
const _: () = { fn f(x: &quorate::net::NetSettings) { match x {
    quorate::net::NetSettings { max_frame: f0, connect_timeout: f1, handshake_timeout: f2, ping_after: f3, idle_timeout: f4, queue_packets: f5, queue_bytes: f6, write_batch: f7, retry_first: f8, retry_cap: f9, max_connections: f10, max_in_flight: f11, .. } => { let _: *const usize = f0; let _: *const std::time::Duration = f1; let _: *const std::time::Duration = f2; let _: *const std::time::Duration = f3; let _: *const std::time::Duration = f4; let _: *const usize = f5; let _: *const usize = f6; let _: *const usize = f7; let _: *const std::time::Duration = f8; let _: *const std::time::Duration = f9; let _: *const usize = f10; let _: *const usize = f11; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::net::NetSettings>; };
use quorate::net::memory as _;
use quorate::net::memory::MemoryNetwork as _;
const _: () = { fn f(x: &quorate::net::memory::MemoryNetwork) { match x {
    quorate::net::memory::MemoryNetwork { .. } => {  }
} } };
const _: () = { fn f(a0: u64) -> quorate::net::memory::MemoryNetwork { <quorate::net::memory::MemoryNetwork>::new(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::net::memory::MemoryNetwork, a1: &str) -> std::sync::Arc<dyn quorate::net::transport::Transport> { <quorate::net::memory::MemoryNetwork>::host(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::net::memory::MemoryNetwork, a1: &str, a2: &str) { <quorate::net::memory::MemoryNetwork>::cut(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s quorate::net::memory::MemoryNetwork, a1: &str, a2: &str) { <quorate::net::memory::MemoryNetwork>::heal(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s quorate::net::memory::MemoryNetwork, a1: &[&str], a2: &[&str], a3: bool) { <quorate::net::memory::MemoryNetwork>::partition(a0, a1, a2, a3) } };
const _: () = { fn f<'s>(a0: &'s quorate::net::memory::MemoryNetwork, a1: &str, a2: &str, a3: std::ops::RangeInclusive<std::time::Duration>) { <quorate::net::memory::MemoryNetwork>::set_delay(a0, a1, a2, a3) } };
const _: () = { fn f<'s>(a0: &'s quorate::net::memory::MemoryNetwork, a1: &str, a2: &str) { <quorate::net::memory::MemoryNetwork>::break_connections(a0, a1, a2) } };
const _: () = { fn f<T: std::clone::Clone + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::net::memory::MemoryNetwork>; };
use quorate::net::tls as _;
use quorate::net::tls::TlsError as _;
const _: () = { fn f(x: &quorate::net::tls::TlsError) { match x {
    quorate::net::tls::TlsError { .. } => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::net::tls::TlsError>; };
use quorate::net::tls::TlsTransport as _;
const _: () = { fn f(x: &quorate::net::tls::TlsTransport) { match x {
    quorate::net::tls::TlsTransport { .. } => {  }
} } };
const _: () = { fn f(a0: std::sync::Arc<dyn quorate::net::transport::Transport>, a1: &std::path::Path) -> std::result::Result<std::sync::Arc<dyn quorate::net::transport::Transport>, quorate::net::tls::TlsError> { <quorate::net::tls::TlsTransport>::node(a0, a1) } };
const _: () = { fn f(a0: std::sync::Arc<dyn quorate::net::transport::Transport>, a1: &std::path::Path) -> std::result::Result<std::sync::Arc<dyn quorate::net::transport::Transport>, quorate::net::tls::TlsError> { <quorate::net::tls::TlsTransport>::client(a0, a1) } };
const _: () = { fn f<T: quorate::net::transport::Transport + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::net::tls::TlsTransport>; };
use quorate::net::transport as _;
use quorate::net::transport::Acceptor as _;
const _: () = { struct S; impl quorate::net::transport::Acceptor for S {
    fn local_address(&self) -> std::string::String { loop {} }
    fn accept(self: &mut S) -> quorate::net::transport::BoxFuture<'_, std::io::Result<quorate::net::transport::Incoming>> { loop {} }
}
const _: () = { fn f<'s>(a0: &'s S) -> std::string::String { <S as quorate::net::transport::Acceptor>::local_address(a0) } };
const _: () = { fn f<'s>(a0: &'s mut S) -> quorate::net::transport::BoxFuture<'s, std::io::Result<quorate::net::transport::Incoming>> { <S as quorate::net::transport::Acceptor>::accept(a0) } };
};
use quorate::net::transport::BoxFuture as _;
const _: () = { fn f<'a, T>(x: &quorate::net::transport::BoxFuture<'a, T>) { let _: *const std::pin::Pin<std::boxed::Box<dyn std::future::Future<Output = T> + std::marker::Send + 'a>> = x; } };
use quorate::net::transport::Incoming as _;
const _: () = { fn f(x: &quorate::net::transport::Incoming) { match x {
    quorate::net::transport::Incoming { remote: f0, stream: f1 } => { let _: *const std::string::String = f0; let _: *const quorate::net::transport::BoxFuture<'static, std::io::Result<quorate::net::transport::Stream>> = f1; }
} } };
const _: () = { fn f<T: std::convert::From<quorate::net::transport::Stream> + std::fmt::Debug + std::marker::Send>() {} let _ = f::<quorate::net::transport::Incoming>; };
use quorate::net::transport::Security as _;
const _: () = { fn f(x: &quorate::net::transport::Security) { match x {
    quorate::net::transport::Security::Plain => {  }
    quorate::net::transport::Security::Node => {  }
    quorate::net::transport::Security::Client => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::net::transport::Security>; };
use quorate::net::transport::Stream as _;
const _: () = { fn f(x: &quorate::net::transport::Stream) { match x {
    quorate::net::transport::Stream { reader: f0, writer: f1, remote: f2, security: f3 } => { let _: *const std::boxed::Box<dyn tokio::io::AsyncRead + std::marker::Send + std::marker::Unpin> = f0; let _: *const std::boxed::Box<dyn tokio::io::AsyncWrite + std::marker::Send + std::marker::Unpin> = f1; let _: *const std::string::String = f2; let _: *const quorate::net::transport::Security = f3; }
} } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send>() {} let _ = f::<quorate::net::transport::Stream>; };
use quorate::net::transport::TcpTransport as _;
const _: () = { fn f(x: &quorate::net::transport::TcpTransport) { match x {
    quorate::net::transport::TcpTransport => {  }
} } };
const _: () = { fn f() -> std::sync::Arc<dyn quorate::net::transport::Transport> { <quorate::net::transport::TcpTransport>::shared() } };
const _: () = { fn f<T: quorate::net::transport::Transport + std::clone::Clone + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::net::transport::TcpTransport>; };
use quorate::net::transport::Transport as _;
const _: () = { struct S; impl quorate::net::transport::Transport for S {
    fn dial<'a>(self: &'a S, _: &'a str) -> quorate::net::transport::BoxFuture<'a, std::io::Result<quorate::net::transport::Stream>> { loop {} }
    fn bind<'a>(self: &'a S, _: &'a str) -> quorate::net::transport::BoxFuture<'a, std::io::Result<std::boxed::Box<dyn quorate::net::transport::Acceptor>>> { loop {} }
}
const _: () = { fn f<'a>(a0: &'a S, a1: &'a str) -> quorate::net::transport::BoxFuture<'a, std::io::Result<quorate::net::transport::Stream>> { <S as quorate::net::transport::Transport>::dial(a0, a1) } };
const _: () = { fn f<'a>(a0: &'a S, a1: &'a str) -> quorate::net::transport::BoxFuture<'a, std::io::Result<std::boxed::Box<dyn quorate::net::transport::Acceptor>>> { <S as quorate::net::transport::Transport>::bind(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s S) -> std::option::Option<u64> { <S as quorate::net::transport::Transport>::certificate_expiry(a0) } };
};
use quorate::node as _;
use quorate::node::assembly as _;
use quorate::node::assembly::Node as _;
const _: () = { fn f(x: &quorate::node::assembly::Node) { match x {
    quorate::node::assembly::Node { .. } => {  }
} } };
const _: () = { async fn f(a0: &quorate::node::config::Config, a1: quorate::logic::ids::NodeId, a2: std::sync::Arc<dyn quorate::net::transport::Transport>) -> std::result::Result<quorate::node::assembly::Node, quorate::node::exit::Failure> { <quorate::node::assembly::Node>::start(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::node::assembly::Node) -> quorate::node::exit::Failure { <quorate::node::assembly::Node>::failed(a0).await } };
const _: () = { async fn f(a0: quorate::node::assembly::Node) { <quorate::node::assembly::Node>::stop(a0).await } };
const _: () = { async fn f(a0: quorate::node::assembly::Node) { <quorate::node::assembly::Node>::stop_now(a0).await } };
const _: () = { fn f<T: std::ops::Drop>() {} let _ = f::<quorate::node::assembly::Node>; };
use quorate::node::collect as _;
use quorate::node::collect::CollectError as _;
const _: () = { fn f(x: &quorate::node::collect::CollectError) { match x {
    quorate::node::collect::CollectError::Cluster { 0: f0 } => { let _: *const quorate::Error = f0; }
    quorate::node::collect::CollectError::NoOutput { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::node::collect::CollectError::Failed { 0: f0 } => { let _: *const std::string::String = f0; }
} } };
const _: () = { fn f<T: std::convert::From<quorate::Error> + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::collect::CollectError>; };
use quorate::node::collect::Collected as _;
const _: () = { fn f(x: &quorate::node::collect::Collected) { match x {
    quorate::node::collect::Collected { files: f0, notify_error: f1 } => { let _: *const std::vec::Vec<std::path::PathBuf> = f0; let _: *const std::option::Option<quorate::Error> = f1; }
} } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::collect::Collected>; };
use quorate::node::collect::collect as _;
const _: () = { async fn f(a0: &quorate::Client, a1: std::sync::Arc<dyn quorate::net::transport::Transport>, a2: quorate::logic::mapreduce::JobId, a3: &quorate::mapreduce::output::OutputDirectory) -> std::result::Result<quorate::node::collect::Collected, quorate::node::collect::CollectError> { quorate::node::collect::collect(a0, a1, a2, a3).await } };
use quorate::node::config as _;
use quorate::node::config::ChaosConfig as _;
const _: () = { fn f(x: &quorate::node::config::ChaosConfig) { match x {
    quorate::node::config::ChaosConfig { enabled: f0, .. } => { let _: *const bool = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::ChaosConfig>; };
use quorate::node::config::ClusterConfig as _;
const _: () = { fn f(x: &quorate::node::config::ClusterConfig) { match x {
    quorate::node::config::ClusterConfig { id: f0, shards: f1, nodes: f2, join: f3, .. } => { let _: *const std::string::String = f0; let _: *const u32 = f1; let _: *const std::vec::Vec<quorate::node::config::ClusterNode> = f2; let _: *const std::vec::Vec<std::string::String> = f3; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::ClusterConfig>; };
use quorate::node::config::ClusterNode as _;
const _: () = { fn f(x: &quorate::node::config::ClusterNode) { match x {
    quorate::node::config::ClusterNode { id: f0, address: f1, data_dir: f2, group: f3, .. } => { let _: *const quorate::logic::ids::NodeId = f0; let _: *const std::string::String = f1; let _: *const std::option::Option<std::path::PathBuf> = f2; let _: *const quorate::logic::ids::GroupId = f3; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::ClusterNode>; };
use quorate::node::config::Config as _;
const _: () = { fn f(a0: &str, a1: &str) -> std::result::Result<quorate::node::config::Config, quorate::node::config::ConfigProblems> { <quorate::node::config::Config>::parse(a0, a1) } };
const _: () = { fn f(a0: &std::path::Path) -> std::result::Result<quorate::node::config::Config, quorate::node::config::ConfigProblems> { <quorate::node::config::Config>::load(a0) } };
const _: () = { fn f(a0: &std::path::Path) -> std::result::Result<std::string::String, quorate::node::config::ConfigProblems> { <quorate::node::config::Config>::read(a0) } };
const _: () = { fn f() -> quorate::node::config::Config { <quorate::node::config::Config>::local() } };
const _: () = { fn f<'s>(a0: &'s quorate::node::config::Config, a1: quorate::logic::ids::NodeId) -> std::path::PathBuf { <quorate::node::config::Config>::data_dir(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::node::config::Config, a1: quorate::logic::ids::NodeId) -> std::option::Option<std::string::String> { <quorate::node::config::Config>::http_address(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::node::config::Config, a1: quorate::logic::ids::NodeId) -> impl std::iter::Iterator<Item = std::string::String> { <quorate::node::config::Config>::addresses(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::node::config::Config, a1: &std::path::Path) { <quorate::node::config::Config>::set_data_root(a0, a1) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::Config>; };
use quorate::node::config::ConfigProblem as _;
const _: () = { fn f(x: &quorate::node::config::ConfigProblem) { match x {
    quorate::node::config::ConfigProblem { path: f0, line: f1, message: f2 } => { let _: *const std::string::String = f0; let _: *const std::option::Option<usize> = f1; let _: *const std::string::String = f2; }
} } };
const _: () = { fn f<T: serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::ConfigProblem>; };
use quorate::node::config::ConfigProblems as _;
const _: () = { fn f(x: &quorate::node::config::ConfigProblems) { match x {
    quorate::node::config::ConfigProblems { source: f0, problems: f1 } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<quorate::node::config::ConfigProblem> = f1; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::ConfigProblems>; };
use quorate::node::config::HttpConfig as _;
const _: () = { fn f(x: &quorate::node::config::HttpConfig) { match x {
    quorate::node::config::HttpConfig { address: f0, .. } => { let _: *const std::string::String = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::HttpConfig>; };
use quorate::node::config::LauncherConfig as _;
const _: () = { fn f(x: &quorate::node::config::LauncherConfig) { match x {
    quorate::node::config::LauncherConfig { ready_timeout_s: f0, stop_timeout_s: f1, max_restarts: f2, backoff_max_ms: f3, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; let _: *const u32 = f2; let _: *const u64 = f3; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::LauncherConfig>; };
use quorate::node::config::LimitsConfig as _;
const _: () = { fn f(x: &quorate::node::config::LimitsConfig) { match x {
    quorate::node::config::LimitsConfig { max_key_bytes: f0, max_value_bytes: f1, max_txn_ops: f2, max_txn_bytes: f3, max_store_bytes: f4, session_ttl_ms: f5, max_leases: f6, max_lease_ttl_ms: f7, max_connections: f8, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; let _: *const u64 = f2; let _: *const u64 = f3; let _: *const u64 = f4; let _: *const u64 = f5; let _: *const u64 = f6; let _: *const u64 = f7; let _: *const u32 = f8; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::LimitsConfig>; };
use quorate::node::config::LogConfig as _;
const _: () = { fn f(x: &quorate::node::config::LogConfig) { match x {
    quorate::node::config::LogConfig { level: f0, format: f1, .. } => { let _: *const std::string::String = f0; let _: *const quorate::node::config::LogFormat = f1; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::LogConfig>; };
use quorate::node::config::LogFormat as _;
const _: () = { fn f(x: &quorate::node::config::LogFormat) { match x {
    quorate::node::config::LogFormat::Text => {  }
    quorate::node::config::LogFormat::Json => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::LogFormat>; };
use quorate::node::config::MapReduceConfig as _;
const _: () = { fn f(x: &quorate::node::config::MapReduceConfig) { match x {
    quorate::node::config::MapReduceConfig { enabled: f0, worker: f1, slots: f2, memory_bytes: f3, dir: f4, worker_timeout_ms: f5, uncollected_ttl_s: f6, max_uncollected: f7, .. } => { let _: *const bool = f0; let _: *const bool = f1; let _: *const u32 = f2; let _: *const u64 = f3; let _: *const std::path::PathBuf = f4; let _: *const u64 = f5; let _: *const u64 = f6; let _: *const u32 = f7; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::MapReduceConfig>; };
use quorate::node::config::NetConfig as _;
const _: () = { fn f(x: &quorate::node::config::NetConfig) { match x {
    quorate::node::config::NetConfig { queue_bytes: f0, connect_timeout_ms: f1, handshake_timeout_ms: f2, idle_timeout_ms: f3, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; let _: *const u64 = f2; let _: *const u64 = f3; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::NetConfig>; };
use quorate::node::config::NodeConfig as _;
const _: () = { fn f(x: &quorate::node::config::NodeConfig) { match x {
    quorate::node::config::NodeConfig { data_dir: f0, address: f1, max_disk_bytes: f2, max_memory_bytes: f3, .. } => { let _: *const std::path::PathBuf = f0; let _: *const std::string::String = f1; let _: *const u64 = f2; let _: *const u64 = f3; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::NodeConfig>; };
use quorate::node::config::RaftConfig as _;
const _: () = { fn f(x: &quorate::node::config::RaftConfig) { match x {
    quorate::node::config::RaftConfig { election_timeout_ms: f0, max_log_bytes: f1, lease_reads: f2, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; let _: *const bool = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::RaftConfig>; };
use quorate::node::config::RuntimeConfig as _;
const _: () = { fn f(x: &quorate::node::config::RuntimeConfig) { match x {
    quorate::node::config::RuntimeConfig { arbiters: f0, .. } => { let _: *const u32 = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::RuntimeConfig>; };
use quorate::node::config::SecurityConfig as _;
const _: () = { fn f(x: &quorate::node::config::SecurityConfig) { match x {
    quorate::node::config::SecurityConfig { certificates: f0, insecure: f1, .. } => { let _: *const std::path::PathBuf = f0; let _: *const bool = f1; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::SecurityConfig>; };
use quorate::node::config::StorageConfig as _;
const _: () = { fn f(x: &quorate::node::config::StorageConfig) { match x {
    quorate::node::config::StorageConfig { segment_bytes: f0, snapshot_after_log_bytes: f1, snapshot_rate_bytes_per_s: f2, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; let _: *const u64 = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::StorageConfig>; };
use quorate::node::config::SupervisionConfig as _;
const _: () = { fn f(x: &quorate::node::config::SupervisionConfig) { match x {
    quorate::node::config::SupervisionConfig { max_restarts: f0, window_s: f1, hang_timeout_ms: f2, .. } => { let _: *const u32 = f0; let _: *const u64 = f1; let _: *const u64 = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::SupervisionConfig>; };
use quorate::node::exit as _;
use quorate::node::exit::DAMAGED as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::DAMAGED; } };
use quorate::node::exit::Failure as _;
const _: () = { fn f(x: &quorate::node::exit::Failure) { match x {
    quorate::node::exit::Failure { message: f0, code: f1 } => { let _: *const std::string::String = f0; let _: *const u8 = f1; }
} } };
const _: () = { fn f(a0: u8, a1: impl std::convert::Into<std::string::String>) -> quorate::node::exit::Failure { <quorate::node::exit::Failure>::new(a0, a1) } };
const _: () = { fn f(a0: impl std::convert::Into<std::string::String>) -> quorate::node::exit::Failure { <quorate::node::exit::Failure>::usage(a0) } };
const _: () = { fn f(a0: impl std::convert::Into<std::string::String>) -> quorate::node::exit::Failure { <quorate::node::exit::Failure>::internal(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::node::exit::Failure) -> &'static str { <quorate::node::exit::Failure>::kind(a0) } };
use quorate::node::exit::INTERNAL as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::INTERNAL; } };
use quorate::node::exit::INTERRUPTED as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::INTERRUPTED; } };
use quorate::node::exit::MAYBE as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::MAYBE; } };
use quorate::node::exit::OK as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::OK; } };
use quorate::node::exit::OUTDATED as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::OUTDATED; } };
use quorate::node::exit::REFUSED as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::REFUSED; } };
use quorate::node::exit::REMOVED as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::REMOVED; } };
use quorate::node::exit::STDOUT_CLOSED as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::STDOUT_CLOSED; } };
use quorate::node::exit::UNAVAILABLE as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::UNAVAILABLE; } };
use quorate::node::exit::USAGE as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::USAGE; } };
use quorate::node::worker as _;
use quorate::node::worker::Worker as _;
const _: () = { fn f(x: &quorate::node::worker::Worker) { match x {
    quorate::node::worker::Worker { .. } => {  }
} } };
const _: () = { async fn f(a0: quorate::node::worker::WorkerOptions) -> std::result::Result<quorate::node::worker::Worker, quorate::node::exit::Failure> { <quorate::node::worker::Worker>::start(a0).await } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::node::worker::Worker) -> quorate::node::exit::Failure { <quorate::node::worker::Worker>::failed(a0).await } };
const _: () = { async fn f(a0: quorate::node::worker::Worker) { <quorate::node::worker::Worker>::stop(a0).await } };
const _: () = { fn f<T: std::marker::Send + std::marker::Sync + std::ops::Drop>() {} let _ = f::<quorate::node::worker::Worker>; };
use quorate::node::worker::WorkerOptions as _;
const _: () = { fn f(x: &quorate::node::worker::WorkerOptions) { match x {
    quorate::node::worker::WorkerOptions { endpoints: f0, cluster: f1, listen: f2, advertise: f3, directory: f4, slots: f5, memory_bytes: f6, functions: f7, transport: f8, hang_timeout: f9 } => { let _: *const std::vec::Vec<std::string::String> = f0; let _: *const std::string::String = f1; let _: *const std::string::String = f2; let _: *const std::option::Option<std::string::String> = f3; let _: *const std::path::PathBuf = f4; let _: *const u32 = f5; let _: *const u64 = f6; let _: *const std::sync::Arc<quorate::mapreduce::function::Functions> = f7; let _: *const std::sync::Arc<dyn quorate::net::transport::Transport> = f8; let _: *const std::time::Duration = f9; }
} } };
const _: () = { fn f(a0: std::vec::Vec<std::string::String>, a1: impl std::convert::Into<std::path::PathBuf>) -> quorate::node::worker::WorkerOptions { <quorate::node::worker::WorkerOptions>::new(a0, a1) } };
const _: () = { fn f<T: std::clone::Clone + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::worker::WorkerOptions>; };
use quorate::node::worker::run as _;
const _: () = { fn f(a0: quorate::node::worker::WorkerOptions) -> std::result::Result<(), quorate::node::exit::Failure> { quorate::node::worker::run(a0) } };
use quorate::sim as _;
use quorate::client::Bytes as _;
use actix_supervision::ActorId as _;
const _: () = { fn f(x: &actix_supervision::ActorId) { match x {
    actix_supervision::ActorId { path: f0, generation: f1 } => { let _: *const std::sync::Arc<str> = f0; let _: *const u64 = f1; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::ActorId>; };
use actix_supervision::ActorSlot as _;
const _: () = { fn f<A>(x: &actix_supervision::ActorSlot<A>) where A: actix::Actor { match x {
    actix_supervision::ActorSlot { .. } => {  }
} } };
const _: () = { fn f<A>(a0: impl std::convert::Into<std::sync::Arc<str>>) -> actix_supervision::ActorSlot<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::ActorSlot<A>>::new(a0) } };
const _: () = { fn f<A>(a0: impl std::convert::Into<std::sync::Arc<str>>) -> actix_supervision::ActorSlot<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::ActorSlot<A>>::vacant(a0) } };
const _: () = { fn f<'s, A, M>(a0: &'s actix_supervision::ActorSlot<A>) -> actix_supervision::Port<M> where A: actix::Actor<Context = actix::Context<A>>, A: actix::Handler<M>, M: actix::Message + std::marker::Send + 'static, <M as actix::Message>::Result: std::marker::Send { <actix_supervision::ActorSlot<A>>::port::<M>(a0) } };
use actix_supervision::Address as _;
const _: () = { fn f<A>(x: &actix_supervision::Address<A>) where A: actix::Actor { match x {
    actix_supervision::Address { .. } => {  }
} } };
const _: () = { fn f<'s, A, M>(a0: &'s actix_supervision::Address<A>, a1: M) -> std::result::Result<(), actix_supervision::TellError<M>> where A: actix::Actor<Context = actix::Context<A>>, A: actix::Handler<M>, M: actix::Message<Result: std::marker::Send> + std::marker::Send + 'static { <actix_supervision::Address<A>>::tell::<M>(a0, a1) } };
const _: () = { async fn f<'s, A, M>(a0: &'s actix_supervision::Address<A>, a1: M) -> std::result::Result<(), actix_supervision::Closed<M>> where A: actix::Actor<Context = actix::Context<A>>, A: actix::Handler<M>, M: actix::Message<Result: std::marker::Send> + std::marker::Send + 'static { <actix_supervision::Address<A>>::send::<M>(a0, a1).await } };
const _: () = { async fn f<'s, A, M>(a0: &'s actix_supervision::Address<A>, a1: M) -> std::result::Result<<M as actix::Message>::Result, actix_supervision::NoAnswer<M>> where A: actix::Actor<Context = actix::Context<A>>, A: actix::Handler<M>, M: actix::Message<Result: std::marker::Send> + std::marker::Send + 'static { <actix_supervision::Address<A>>::ask::<M>(a0, a1).await } };
const _: () = { async fn f<'s, A>(a0: &'s actix_supervision::Address<A>) -> std::result::Result<(), actix_supervision::Gone> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Address<A>>::up(a0).await } };
const _: () = { fn f<'s, A>(a0: &'s actix_supervision::Address<A>) -> bool where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Address<A>>::is_up(a0) } };
const _: () = { fn f<'s, A>(a0: &'s actix_supervision::Address<A>) -> actix_supervision::MailboxMetrics where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Address<A>>::metrics(a0) } };
use actix_supervision::AnyChild as _;
const _: () = { fn f(x: &actix_supervision::AnyChild) { match x {
    actix_supervision::AnyChild { .. } => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::convert::From<actix_supervision::Tree> + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::AnyChild>; };
use actix_supervision::App as _;
const _: () = { fn f(x: &actix_supervision::App) { match x {
    actix_supervision::App { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s actix_supervision::App, a1: impl std::future::Future) -> std::result::Result<(), actix_supervision::Exit> { <actix_supervision::App>::run_until(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s actix_supervision::App) -> std::result::Result<(), actix_supervision::Exit> { <actix_supervision::App>::shutdown(a0).await } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::App) -> actix_supervision::Status { <actix_supervision::App>::status(a0) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::App) -> actix_supervision::Events { <actix_supervision::App>::events(a0) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::App) -> &'s actix_supervision::TreeRef { <actix_supervision::App>::root(a0) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::App) -> &'s std::sync::Arc<actix_supervision::Registry> { <actix_supervision::App>::registry(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::App>; };
use actix_supervision::AskError as _;
const _: () = { fn f(x: &actix_supervision::AskError) { match x {
    actix_supervision::AskError::Gone => {  }
    actix_supervision::AskError::Timeout => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::AskError>; };
use actix_supervision::Child as _;
const _: () = { fn f<A>(x: &actix_supervision::Child<A>) where A: actix::Actor { match x {
    actix_supervision::Child { .. } => {  }
} } };
const _: () = { fn f<A, F>(a0: impl std::convert::Into<std::sync::Arc<str>>, a1: F) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>>, F: std::ops::Fn(&actix_supervision::ActorId) -> A + std::marker::Send + std::marker::Sync + 'static { <actix_supervision::Child<A>>::new::<F>(a0, a1) } };
const _: () = { fn f<A, F, E>(a0: impl std::convert::Into<std::sync::Arc<str>>, a1: F) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>>, F: std::ops::Fn(&actix_supervision::ActorId) -> std::result::Result<A, E> + std::marker::Send + std::marker::Sync + 'static, E: std::fmt::Display + 'static { <actix_supervision::Child<A>>::fallible::<F, E>(a0, a1) } };
const _: () = { fn f<A, F, R, E>(a0: impl std::convert::Into<std::sync::Arc<str>>, a1: F) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>>, F: std::ops::Fn(std::sync::Arc<actix_supervision::ActorId>) -> R + std::marker::Send + std::marker::Sync + 'static, R: std::future::Future<Output = std::result::Result<A, E>> + 'static, E: std::fmt::Display { <actix_supervision::Child<A>>::prepared::<F, R, E>(a0, a1) } };
const _: () = { fn f<A, F>(a0: impl std::convert::Into<std::sync::Arc<str>>, a1: F) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>>, F: std::ops::FnOnce(&actix_supervision::ActorId) -> A + std::marker::Send + 'static { <actix_supervision::Child<A>>::once::<F>(a0, a1) } };
const _: () = { fn f<'s, A>(a0: &'s actix_supervision::Child<A>) -> actix_supervision::Address<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::address(a0) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: usize) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::capacity(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: bool) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::drain(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: std::time::Duration) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::start_timeout(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: std::time::Duration) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::hang_timeout(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: actix_supervision::Restart) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::restart(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: actix_supervision::Place) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::place(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: std::time::Duration) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::shutdown_timeout(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::unlimited_restarts(a0) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: &actix_supervision::ActorSlot<A>) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::slot(a0, a1) } };
const _: () = { fn f<F, R, E>(a0: impl std::convert::Into<std::sync::Arc<str>>, a1: F) -> actix_supervision::Child<actix_supervision::FutureActor> where F: std::ops::Fn(&actix_supervision::ActorId) -> R + std::marker::Send + std::marker::Sync + 'static, R: std::future::Future<Output = std::result::Result<(), E>> + 'static, E: std::fmt::Display { <actix_supervision::Child<actix_supervision::FutureActor>>::future::<F, R, E>(a0, a1) } };
use actix_supervision::ChildError as _;
const _: () = { fn f(x: &actix_supervision::ChildError) { match x {
    actix_supervision::ChildError::SupervisorGone => {  }
    actix_supervision::ChildError::Duplicate { 0: f0 } => { let _: *const std::string::String = f0; }
    actix_supervision::ChildError::Unknown { 0: f0 } => { let _: *const std::string::String = f0; }
    actix_supervision::ChildError::BadName { 0: f0 } => { let _: *const std::string::String = f0; }
    actix_supervision::ChildError::NotStarted { 0: f0 } => { let _: *const actix_supervision::Exit = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::ChildError>; };
use actix_supervision::Closed as _;
const _: () = { fn f<M>(x: &actix_supervision::Closed<M>) { match x {
    actix_supervision::Closed { 0: f0 } => { let _: *const M = f0; }
} } };
use actix_supervision::EXIT_CODE as _;
const _: () = { fn f() { let _: *const i32 = &actix_supervision::EXIT_CODE; } };
use actix_supervision::Event as _;
const _: () = { fn f(x: &actix_supervision::Event) { match x {
    actix_supervision::Event { actor: f0, kind: f1, missed: f2, .. } => { let _: *const actix_supervision::ActorId = f0; let _: *const actix_supervision::EventKind = f1; let _: *const u64 = f2; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Event>; };
use actix_supervision::EventKind as _;
const _: () = { fn f(x: &actix_supervision::EventKind) { match x {
    actix_supervision::EventKind::Started => {  }
    actix_supervision::EventKind::Exited { 0: f0 } => { let _: *const actix_supervision::Exit = f0; }
    actix_supervision::EventKind::Restarting { 0: f0 } => { let _: *const std::time::Duration = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::EventKind>; };
use actix_supervision::Events as _;
const _: () = { fn f(x: &actix_supervision::Events) { match x {
    actix_supervision::Events { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s mut actix_supervision::Events) -> std::option::Option<actix_supervision::Event> { <actix_supervision::Events>::recv(a0).await } };
const _: () = { fn f<'s>(a0: &'s mut actix_supervision::Events) -> std::option::Option<actix_supervision::Event> { <actix_supervision::Events>::try_recv(a0) } };
const _: () = { fn f<T: futures_util::Stream + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Events>; };
use actix_supervision::Exit as _;
const _: () = { fn f(x: &actix_supervision::Exit) { match x {
    actix_supervision::Exit::Normal => {  }
    actix_supervision::Exit::Stopped => {  }
    actix_supervision::Exit::Killed => {  }
    actix_supervision::Exit::Panicked { 0: f0 } => { let _: *const std::string::String = f0; }
    actix_supervision::Exit::StartFailed { 0: f0 } => { let _: *const std::string::String = f0; }
    actix_supervision::Exit::Failed { 0: f0 } => { let _: *const std::string::String = f0; }
    actix_supervision::Exit::Hung { 0: f0 } => { let _: *const std::time::Duration = f0; }
    actix_supervision::Exit::Lost => {  }
    actix_supervision::Exit::GaveUp { 0: f0 } => { let _: *const std::string::String = f0; }
    _ => {  }
} } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Exit) -> bool { <actix_supervision::Exit>::is_failure(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Exit>; };
use actix_supervision::Fail as _;
const _: () = { struct S; impl actix_supervision::Fail for S {
    fn fail(self: &mut S, _: impl std::fmt::Display) { loop {} }
}
const _: () = { fn f<'s>(a0: &'s mut S, a1: impl std::fmt::Display) { <S as actix_supervision::Fail>::fail(a0, a1) } };
};
use actix_supervision::Fair as _;
const _: () = { fn f(x: &actix_supervision::Fair) { match x {
    actix_supervision::Fair { .. } => {  }
} } };
const _: () = { fn f(a0: std::num::NonZeroU32) -> actix_supervision::Fair { <actix_supervision::Fair>::every(a0) } };
const _: () = { fn f<'s, A>(a0: &'s mut actix_supervision::Fair, a1: &mut actix::Context<A>) where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Fair>::handled::<A>(a0, a1) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Fair>; };
use actix_supervision::FutureActor as _;
const _: () = { fn f(x: &actix_supervision::FutureActor) { match x {
    actix_supervision::FutureActor { .. } => {  }
} } };
const _: () = { fn f(a0: impl std::future::Future<Output = ()> + 'static) -> actix_supervision::FutureActor { <actix_supervision::FutureActor>::new(a0) } };
const _: () = { fn f<T: actix::Actor + std::fmt::Debug>() {} let _ = f::<actix_supervision::FutureActor>; };
use actix_supervision::Gone as _;
const _: () = { fn f(x: &actix_supervision::Gone) { match x {
    actix_supervision::Gone => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Gone>; };
use actix_supervision::MailboxMetrics as _;
const _: () = { fn f(x: &actix_supervision::MailboxMetrics) { match x {
    actix_supervision::MailboxMetrics { capacity: f0, queued: f1, peak: f2, waiting_senders: f3, delivered: f4, refused: f5, dropped: f6, .. } => { let _: *const usize = f0; let _: *const usize = f1; let _: *const usize = f2; let _: *const usize = f3; let _: *const u64 = f4; let _: *const u64 = f5; let _: *const u64 = f6; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::MailboxMetrics>; };
use actix_supervision::NoAnswer as _;
const _: () = { fn f<M>(x: &actix_supervision::NoAnswer<M>) { match x {
    actix_supervision::NoAnswer::Closed { 0: f0 } => { let _: *const M = f0; }
    actix_supervision::NoAnswer::Lost => {  }
} } };
use actix_supervision::NoSuchActor as _;
const _: () = { fn f(x: &actix_supervision::NoSuchActor) { match x {
    actix_supervision::NoSuchActor { 0: f0 } => { let _: *const std::string::String = f0; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::NoSuchActor>; };
use actix_supervision::Pending as _;
const _: () = { fn f<T>(x: &actix_supervision::Pending<T>) { match x {
    actix_supervision::Pending { .. } => {  }
} } };
use actix_supervision::Place as _;
const _: () = { fn f(x: &actix_supervision::Place) { match x {
    actix_supervision::Place::Here => {  }
    actix_supervision::Place::On { 0: f0 } => { let _: *const actix_rt::ArbiterHandle = f0; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Place>; };
use actix_supervision::Port as _;
const _: () = { fn f<M>(x: &actix_supervision::Port<M>) where M: actix::Message { match x {
    actix_supervision::Port { .. } => {  }
} } };
const _: () = { fn f<'s, M>(a0: &'s actix_supervision::Port<M>, a1: M) -> std::result::Result<(), actix_supervision::Gone> where M: actix::Message + std::marker::Send + 'static, <M as actix::Message>::Result: std::marker::Send { <actix_supervision::Port<M>>::tell(a0, a1) } };
const _: () = { fn f<'s, M>(a0: &'s actix_supervision::Port<M>, a1: M, a2: std::time::Duration) -> impl std::future::Future<Output = std::result::Result<<M as actix::Message>::Result, actix_supervision::AskError>> + std::marker::Send + use<M> where M: actix::Message + std::marker::Send + 'static, <M as actix::Message>::Result: std::marker::Send { <actix_supervision::Port<M>>::ask(a0, a1, a2) } };
const _: () = { fn f<'s, M>(a0: &'s actix_supervision::Port<M>) -> bool where M: actix::Message + std::marker::Send + 'static, <M as actix::Message>::Result: std::marker::Send { <actix_supervision::Port<M>>::is_up(a0) } };
use actix_supervision::Registry as _;
const _: () = { fn f(x: &actix_supervision::Registry) { match x {
    actix_supervision::Registry { .. } => {  }
} } };
const _: () = { fn f(a0: u64) -> std::sync::Arc<actix_supervision::Registry> { <actix_supervision::Registry>::new(a0) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Registry) -> actix_supervision::Events { <actix_supervision::Registry>::events(a0) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Registry) -> u64 { <actix_supervision::Registry>::total_restarts(a0) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Registry) -> std::vec::Vec<std::string::String> { <actix_supervision::Registry>::actors(a0) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Registry, a1: &str) -> std::option::Option<actix_supervision::Status> { <actix_supervision::Registry>::status(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Registry, a1: &str, a2: impl std::convert::Into<std::string::String>) -> std::result::Result<(), actix_supervision::NoSuchActor> { <actix_supervision::Registry>::crash(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Registry, a1: &str, a2: std::time::Duration) -> std::result::Result<(), actix_supervision::NoSuchActor> { <actix_supervision::Registry>::block(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Registry, a1: &str, a2: std::time::Duration) -> std::result::Result<(), actix_supervision::NoSuchActor> { <actix_supervision::Registry>::stall(a0, a1, a2) } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Registry>; };
use actix_supervision::Restart as _;
const _: () = { fn f(x: &actix_supervision::Restart) { match x {
    actix_supervision::Restart::Permanent => {  }
    actix_supervision::Restart::Transient => {  }
    actix_supervision::Restart::Temporary => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Restart>; };
use actix_supervision::RestartPolicy as _;
use actix_supervision::State as _;
const _: () = { fn f(x: &actix_supervision::State) { match x {
    actix_supervision::State::Starting => {  }
    actix_supervision::State::Running => {  }
    actix_supervision::State::BackingOff => {  }
    actix_supervision::State::Stopping => {  }
    actix_supervision::State::Stopped => {  }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::fmt::Display + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::State>; };
use actix_supervision::Status as _;
const _: () = { fn f(x: &actix_supervision::Status) { match x {
    actix_supervision::Status { name: f0, state: f1, generation: f2, restarts: f3, last_exit: f4, mailbox: f5, children: f6, .. } => { let _: *const std::string::String = f0; let _: *const actix_supervision::State = f1; let _: *const u64 = f2; let _: *const u64 = f3; let _: *const std::option::Option<actix_supervision::Exit> = f4; let _: *const std::option::Option<actix_supervision::MailboxMetrics> = f5; let _: *const std::vec::Vec<actix_supervision::Status> = f6; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Status>; };
use actix_supervision::Strategy as _;
const _: () = { fn f(x: &actix_supervision::Strategy) { match x {
    actix_supervision::Strategy::OneForOne => {  }
    actix_supervision::Strategy::OneForAll => {  }
    actix_supervision::Strategy::RestForOne => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Strategy>; };
use actix_supervision::TellError as _;
const _: () = { fn f<M>(x: &actix_supervision::TellError<M>) { match x {
    actix_supervision::TellError::Full { 0: f0 } => { let _: *const M = f0; }
    actix_supervision::TellError::Closed { 0: f0 } => { let _: *const M = f0; }
} } };
const _: () = { fn f<M>(a0: actix_supervision::TellError<M>) -> M { <actix_supervision::TellError<M>>::into_message(a0) } };
use actix_supervision::Tree as _;
const _: () = { fn f(x: &actix_supervision::Tree) { match x {
    actix_supervision::Tree { .. } => {  }
} } };
const _: () = { fn f(a0: impl std::convert::Into<std::sync::Arc<str>>) -> actix_supervision::Tree { <actix_supervision::Tree>::new(a0) } };
const _: () = { fn f(a0: actix_supervision::Tree, a1: actix_supervision::Strategy) -> actix_supervision::Tree { <actix_supervision::Tree>::strategy(a0, a1) } };
const _: () = { fn f(a0: actix_supervision::Tree, a1: impl std::convert::Into<actix_supervision::AnyChild>) -> actix_supervision::Tree { <actix_supervision::Tree>::child(a0, a1) } };
const _: () = { fn f(a0: actix_supervision::Tree, a1: actix_supervision::Place) -> actix_supervision::Tree { <actix_supervision::Tree>::place(a0, a1) } };
const _: () = { fn f(a0: actix_supervision::Tree, a1: std::time::Duration) -> actix_supervision::Tree { <actix_supervision::Tree>::start_timeout(a0, a1) } };
const _: () = { fn f(a0: actix_supervision::Tree, a1: std::time::Duration) -> actix_supervision::Tree { <actix_supervision::Tree>::hang_timeout(a0, a1) } };
const _: () = { fn f(a0: actix_supervision::Tree) -> actix_supervision::Tree { <actix_supervision::Tree>::unlimited_restarts(a0) } };
const _: () = { fn f(a0: actix_supervision::Tree, a1: impl std::ops::Fn(&actix_supervision::Exit) + std::marker::Send + std::marker::Sync + 'static) -> actix_supervision::Tree { <actix_supervision::Tree>::on_give_up(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::Tree) -> actix_supervision::TreeRef { <actix_supervision::Tree>::handle(a0) } };
const _: () = { async fn f(a0: actix_supervision::Tree) -> std::result::Result<actix_supervision::App, actix_supervision::Exit> { <actix_supervision::Tree>::start(a0).await } };
const _: () = { async fn f(a0: actix_supervision::Tree, a1: std::time::Duration) -> std::result::Result<actix_supervision::App, actix_supervision::Exit> { <actix_supervision::Tree>::start_with_watchdog(a0, a1).await } };
const _: () = { fn f(a0: actix_supervision::Tree, a1: &std::sync::Arc<actix_supervision::Registry>) -> actix_supervision::TreeRef { <actix_supervision::Tree>::start_in(a0, a1) } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Tree>; };
use actix_supervision::TreeRef as _;
const _: () = { fn f(x: &actix_supervision::TreeRef) { match x {
    actix_supervision::TreeRef { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::TreeRef, a1: impl std::convert::Into<actix_supervision::AnyChild>) -> actix_supervision::Pending<u64> { <actix_supervision::TreeRef>::start_child(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::TreeRef, a1: impl std::convert::Into<std::string::String>) -> actix_supervision::Pending<actix_supervision::Exit> { <actix_supervision::TreeRef>::stop_child(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::TreeRef) -> impl std::future::Future<Output = actix_supervision::Exit> { <actix_supervision::TreeRef>::shutdown(a0) } };
const _: () = { async fn f<'s>(a0: &'s actix_supervision::TreeRef) -> std::result::Result<(), actix_supervision::Exit> { <actix_supervision::TreeRef>::ready(a0).await } };
const _: () = { async fn f<'s>(a0: &'s actix_supervision::TreeRef) -> actix_supervision::Exit { <actix_supervision::TreeRef>::ended(a0).await } };
const _: () = { fn f<'s>(a0: &'s actix_supervision::TreeRef) -> bool { <actix_supervision::TreeRef>::is_up(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::TreeRef>; };
use actix_supervision::Watchdog as _;
const _: () = { fn f(x: &actix_supervision::Watchdog) { match x {
    actix_supervision::Watchdog { .. } => {  }
} } };
const _: () = { fn f(a0: &std::sync::Arc<actix_supervision::Registry>, a1: std::time::Duration, a2: impl std::ops::Fn(&str) + std::marker::Send + 'static) -> std::io::Result<actix_supervision::Watchdog> { <actix_supervision::Watchdog>::start(a0, a1, a2) } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<actix_supervision::Watchdog>; };
use actix_supervision::current_actor as _;
const _: () = { fn f() -> std::option::Option<actix_supervision::ActorId> { actix_supervision::current_actor() } };
use actix_supervision::guide as _;
use actix_supervision::install_panic_hook as _;
const _: () = { fn f() { actix_supervision::install_panic_hook() } };
use actix_supervision::panic_text as _;
const _: () = { fn f(a0: &(dyn std::any::Any + std::marker::Send)) -> std::string::String { actix_supervision::panic_text(a0) } };
use actix_supervision::progress as _;
const _: () = { fn f() { actix_supervision::progress() } };
use actix_supervision::restart as _;
use actix_supervision::restart::Decision as _;
use actix_supervision::restart::Intensity as _;
use actix_supervision::restart::RestartPolicy as _;
use actix_supervision::restart::RestartState as _;
use actix_supervision::restart::Streak as _;
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::NodeId, a2: quorate::client::Chaos) -> std::result::Result<(), quorate::Error> { <quorate::Client>::chaos(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<std::option::Option<quorate::client::Record>, quorate::Error> { <quorate::Client>::get(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::put(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: impl std::convert::Into<std::vec::Vec<u8>>, a3: quorate::client::Lifetime) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::put_for(a0, a1, a2, a3).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: impl std::convert::Into<std::vec::Vec<u8>>, a3: quorate::client::Version) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::put_if(a0, a1, a2, a3).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::append(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Txn) -> std::result::Result<(bool,std::vec::Vec<quorate::client::OpResult>,), quorate::Error> { <quorate::Client>::txn(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: std::vec::Vec<quorate::client::Op>) -> std::result::Result<std::vec::Vec<quorate::client::OpResult>, quorate::Error> { <quorate::Client>::batch(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: std::vec::Vec<quorate::client::Compare>, a2: std::vec::Vec<quorate::client::Op>) -> std::result::Result<std::vec::Vec<quorate::client::OpResult>, quorate::Error> { <quorate::Client>::batch_if(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Op) -> std::result::Result<quorate::client::OpResult, quorate::Error> { <quorate::Client>::execute(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Version, a2: quorate::client::Op) -> std::result::Result<quorate::client::OpResult, quorate::Error> { <quorate::Client>::execute_if(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: std::time::Duration) -> std::result::Result<quorate::client::Lease, quorate::Error> { <quorate::Client>::grant_lease(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: &[u8], a2: std::time::Duration) -> std::result::Result<quorate::client::Lease, quorate::Error> { <quorate::Client>::grant_lease_for(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::LeaseId) -> std::result::Result<quorate::client::Lease, quorate::Error> { <quorate::Client>::renew_lease(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::LeaseId) -> std::result::Result<(), quorate::Error> { <quorate::Client>::revoke_lease(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Command) -> std::result::Result<quorate::client::Reply, quorate::Error> { <quorate::Client>::write(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Op) -> std::result::Result<quorate::client::Reply, quorate::Error> { <quorate::Client>::read(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::set_value(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: quorate::client::Lifetime) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::set_lifetime(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::LeaseId, a2: std::time::Duration) -> std::result::Result<quorate::client::Lease, quorate::Error> { <quorate::Client>::grant_lease_with_id(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::LeaseId) -> std::result::Result<std::option::Option<quorate::client::LeaseStatus>, quorate::Error> { <quorate::Client>::lease_status(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::LeaseId, a2: quorate::client::Range) -> std::result::Result<std::vec::Vec<bytes::Bytes>, quorate::Error> { <quorate::Client>::lease_keys(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client) -> std::result::Result<std::vec::Vec<quorate::client::LeaseStatus>, quorate::Error> { <quorate::Client>::leases(a0).await } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::Election { <quorate::Client>::election(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::Lock { <quorate::Client>::lock(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Fence) -> quorate::Client { <quorate::Client>::fenced(a0, a1) } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<quorate::client::LockStatus, quorate::Error> { <quorate::Client>::lock_status(a0, a1).await } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Range) -> quorate::client::Pages { <quorate::Client>::pages(a0, a1) } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Range) -> std::result::Result<quorate::client::Page, quorate::Error> { <quorate::Client>::range(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<u64, quorate::Error> { <quorate::Client>::delete_prefix(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Range) -> std::result::Result<u64, quorate::Error> { <quorate::Client>::delete_range(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Revision) -> std::result::Result<bool, quorate::Error> { <quorate::Client>::compact(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: quorate::client::Revision) -> std::result::Result<std::option::Option<quorate::client::Record>, quorate::Error> { <quorate::Client>::get_at(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Range, a2: quorate::client::Revision) -> std::result::Result<u64, quorate::Error> { <quorate::Client>::count(a0, a1, a2).await } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Select) -> quorate::client::Selection { <quorate::Client>::select(a0, a1) } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<quorate::client::WatchOptions>) -> std::result::Result<quorate::client::ListAndWatch, quorate::Error> { <quorate::Client>::list_and_watch(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<quorate::client::WatchOptions>) -> std::result::Result<quorate::client::Watch, quorate::Error> { <quorate::Client>::watch(a0, a1).await } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Consistency) -> quorate::Client { <quorate::Client>::with_consistency(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::NodeId) -> quorate::Client { <quorate::Client>::reading_from(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::ShardId) -> quorate::Client { <quorate::Client>::with_shard(a0, a1) } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client) -> std::result::Result<quorate::client::Sharding, quorate::Error> { <quorate::Client>::sharding(a0).await } };
const _: () = { fn f(x: &quorate::ClientOptions) { match x {
    quorate::ClientOptions { endpoints: f0, cluster: f1, stateless: f2, deadline: f3, attempt_timeout: f4, net: f5, transport: f6, token: f7, seed: f8 } => { let _: *const std::vec::Vec<std::string::String> = f0; let _: *const std::string::String = f1; let _: *const bool = f2; let _: *const std::option::Option<std::time::Duration> = f3; let _: *const std::time::Duration = f4; let _: *const quorate::net::NetSettings = f5; let _: *const std::sync::Arc<dyn quorate::net::transport::Transport> = f6; let _: *const quorate::client::Token = f7; let _: *const std::option::Option<u64> = f8; }
} } };
const _: () = { fn f(x: &quorate::Error) { match x {
    quorate::Error::NotFound { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::Error::VersionMismatch { key: f0, expected: f1, actual: f2 } => { let _: *const bytes::Bytes = f0; let _: *const quorate::client::Version = f1; let _: *const quorate::client::Version = f2; }
    quorate::Error::Limit { limit: f0, what: f1, max: f2, asked: f3 } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; let _: *const u64 = f2; let _: *const u64 = f3; }
    quorate::Error::LeaseExpired => {  }
    quorate::Error::LockLost { lock: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::Error::Operation { position: f0, error: f1 } => { let _: *const u32 = f0; let _: *const std::boxed::Box<quorate::Error> = f1; }
    quorate::Error::Maybe => {  }
    quorate::Error::Timeout { maybe: f0, cause: f1 } => { let _: *const bool = f0; let _: *const std::string::String = f1; }
    quorate::Error::Unavailable { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::Error::Overloaded { limit: f0 } => { let _: *const usize = f0; }
    quorate::Error::Invalid { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::Error::PermissionDenied { 0: f0 } => { let _: *const std::string::String = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::convert::From<quorate::client::KvError> + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::Error>; };
use quorate::client as _;
use quorate::client::Batch as _;
const _: () = { fn f(x: &quorate::client::Batch) { match x {
    quorate::client::Batch { shard: f0, events: f1, upto: f2, is_partial: f3, revision: f4, .. } => { let _: *const quorate::client::ShardId = f0; let _: *const std::vec::Vec<quorate::client::Event> = f1; let _: *const quorate::client::Revision = f2; let _: *const bool = f3; let _: *const quorate::client::Revision = f4; }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Batch) -> impl std::iter::Iterator<Item = &'s [quorate::client::Event]> { <quorate::client::Batch>::revisions(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Batch>; };
use quorate::client::Changes as _;
const _: () = { fn f(x: &quorate::client::Changes) { match x {
    quorate::client::Changes { start: f0, end: f1, after: f2, skip: f3, previous: f4, max_bytes: f5, .. } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; let _: *const quorate::client::Revision = f2; let _: *const u64 = f3; let _: *const bool = f4; let _: *const u32 = f5; }
} } };
const _: () = { fn f(a0: &quorate::client::Range, a1: quorate::client::Revision) -> quorate::client::Changes { <quorate::client::Changes>::of(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Changes, a1: &[u8]) -> bool { <quorate::client::Changes>::covers(a0, a1) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Changes>; };
use quorate::client::Client as _;
use quorate::client::ClientOptions as _;
use quorate::client::Command as _;
const _: () = { fn f<'s>(a0: &'s quorate::client::Command) -> bool { <quorate::client::Command>::passes_load(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Command) -> std::option::Option<&'s quorate::client::Txn> { <quorate::client::Command>::txn(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Command) -> impl std::iter::Iterator<Item = &'s quorate::client::Op> { <quorate::client::Command>::ops(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Command) -> impl std::iter::Iterator<Item = &'s quorate::client::Compare> { <quorate::client::Command>::conditions(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Command) -> bool { <quorate::client::Command>::appends(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Command) -> usize { <quorate::client::Command>::payload(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Command>; };
use quorate::client::Compare as _;
const _: () = { fn f(x: &quorate::client::Compare) { match x {
    quorate::client::Compare { key: f0, target: f1, result: f2, range_end: f3 } => { let _: *const bytes::Bytes = f0; let _: *const quorate::client::Target = f1; let _: *const quorate::client::Relation = f2; let _: *const bytes::Bytes = f3; }
} } };
const _: () = { fn f(a0: impl std::convert::Into<std::vec::Vec<u8>>, a1: quorate::client::Version) -> quorate::client::Compare { <quorate::client::Compare>::version(a0, a1) } };
const _: () = { fn f(a0: impl std::convert::Into<std::vec::Vec<u8>>, a1: quorate::client::Target) -> quorate::client::Compare { <quorate::client::Compare>::new(a0, a1) } };
const _: () = { fn f(a0: quorate::client::Compare) -> quorate::client::Compare { <quorate::client::Compare>::every(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Compare) -> usize { <quorate::client::Compare>::payload(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Compare>; };
use quorate::client::Consistency as _;
const _: () = { fn f(x: &quorate::client::Consistency) { match x {
    quorate::client::Consistency::Linearizable => {  }
    quorate::client::Consistency::Lease => {  }
    quorate::client::Consistency::Stale => {  }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Consistency>; };
use quorate::client::Cursor as _;
const _: () = { fn f(x: &quorate::client::Cursor) { match x {
    quorate::client::Cursor { .. } => {  }
} } };
const _: () = { fn f(a0: quorate::client::ShardId, a1: quorate::client::Revision) -> quorate::client::Cursor { <quorate::client::Cursor>::at(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cursor, a1: quorate::client::ShardId) -> std::option::Option<quorate::client::Revision> { <quorate::client::Cursor>::revision(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cursor) -> impl std::iter::Iterator<Item = (quorate::client::ShardId,quorate::client::Revision,)> { <quorate::client::Cursor>::revisions(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::fmt::Display + std::iter::FromIterator<(quorate::client::ShardId,u64,)> + std::marker::Send + std::marker::Sync + std::str::FromStr>() {} let _ = f::<quorate::client::Cursor>; };
use quorate::client::CursorError as _;
const _: () = { fn f(x: &quorate::client::CursorError) { match x {
    quorate::client::CursorError { .. } => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::CursorError>; };
use quorate::client::Election as _;
const _: () = { fn f(x: &quorate::client::Election) { match x {
    quorate::client::Election { .. } => {  }
} } };
const _: () = { fn f(a0: quorate::client::Election, a1: std::time::Duration) -> quorate::client::Election { <quorate::client::Election>::with_ttl(a0, a1) } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Election, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<quorate::client::Leadership, quorate::Error> { <quorate::client::Election>::campaign(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Election) -> std::result::Result<std::option::Option<quorate::client::Leader>, quorate::Error> { <quorate::client::Election>::leader(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Election) -> std::result::Result<quorate::client::Observer, quorate::Error> { <quorate::client::Election>::observe(a0).await } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Election>; };
use quorate::client::Error as _;
use quorate::client::Event as _;
const _: () = { fn f(x: &quorate::client::Event) { match x {
    quorate::client::Event { record: f0, previous: f1, .. } => { let _: *const quorate::client::Record = f0; let _: *const std::option::Option<quorate::client::Record> = f1; }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Event) -> quorate::client::Revision { <quorate::client::Event>::revision(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Event) -> bool { <quorate::client::Event>::is_deletion(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Event) -> usize { <quorate::client::Event>::payload(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::hash::Hash + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Event>; };
use quorate::client::Fence as _;
const _: () = { fn f(x: &quorate::client::Fence) { match x {
    quorate::client::Fence { place: f0, token: f1 } => { let _: *const bytes::Bytes = f0; let _: *const quorate::client::Revision = f1; }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Fence) -> [quorate::client::Compare; 2] { <quorate::client::Fence>::conditions(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Fence>; };
use quorate::client::KvError as _;
const _: () = { fn f(x: &quorate::client::KvError) { match x {
    quorate::client::KvError::Operation { position: f0, error: f1 } => { let _: *const u32 = f0; let _: *const std::boxed::Box<quorate::client::KvError> = f1; }
    quorate::client::KvError::Limit { limit: f0, what: f1, max: f2, asked: f3 } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; let _: *const u64 = f2; let _: *const u64 = f3; }
    quorate::client::KvError::SessionExpired => {  }
    quorate::client::KvError::Duplicate => {  }
    quorate::client::KvError::LeaseExpired => {  }
    quorate::client::KvError::CrossSlot { first: f0, second: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::KvError::ForeignLease { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::NotANumber { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::NotOwner { user: f0, lease: f1 } => { let _: *const std::string::String = f0; let _: *const quorate::client::LeaseId = f1; }
    quorate::client::KvError::Malformed { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::client::KvError::Compacted { asked: f0, oldest: f1 } => { let _: *const quorate::client::Revision = f0; let _: *const quorate::client::Revision = f1; }
    quorate::client::KvError::FutureRevision { asked: f0, current: f1 } => { let _: *const quorate::client::Revision = f0; let _: *const quorate::client::Revision = f1; }
    quorate::client::KvError::KeyNotFound { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::LeaseExists { lease: f0 } => { let _: *const quorate::client::LeaseId = f0; }
    quorate::client::KvError::Loading => {  }
    quorate::client::KvError::NotEmpty { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::LoadReplaced => {  }
    _ => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::KvError) -> &'s quorate::client::KvError { <quorate::client::KvError>::cause(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::KvError>; };
use quorate::client::Leader as _;
const _: () = { fn f(x: &quorate::client::Leader) { match x {
    quorate::client::Leader { value: f0, fence: f1, .. } => { let _: *const bytes::Bytes = f0; let _: *const quorate::client::Fence = f1; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Leader>; };
use quorate::client::Leadership as _;
const _: () = { fn f(x: &quorate::client::Leadership) { match x {
    quorate::client::Leadership { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Leadership) -> quorate::client::Fence { <quorate::client::Leadership>::fence(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Leadership) -> bool { <quorate::client::Leadership>::is_held(a0) } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Leadership) { <quorate::client::Leadership>::lost(a0).await } };
const _: () = { async fn f(a0: quorate::client::Leadership) -> std::result::Result<(), quorate::Error> { <quorate::client::Leadership>::resign(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Leadership>; };
use quorate::client::Lease as _;
const _: () = { fn f(x: &quorate::client::Lease) { match x {
    quorate::client::Lease { id: f0, ttl: f1 } => { let _: *const quorate::client::LeaseId = f0; let _: *const std::time::Duration = f1; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Lease>; };
use quorate::client::LeaseId as _;
const _: () = { fn f(x: &quorate::client::LeaseId) { match x {
    quorate::client::LeaseId { shard: f0, revision: f1 } => { let _: *const quorate::client::ShardId = f0; let _: *const quorate::client::Revision = f1; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync + std::str::FromStr>() {} let _ = f::<quorate::client::LeaseId>; };
use quorate::client::LeaseStatus as _;
const _: () = { fn f(x: &quorate::client::LeaseStatus) { match x {
    quorate::client::LeaseStatus { lease: f0, ttl_ms: f1, left_ms: f2, owner: f3, .. } => { let _: *const quorate::client::LeaseId = f0; let _: *const u64 = f1; let _: *const u64 = f2; let _: *const std::string::String = f3; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::LeaseStatus>; };
use quorate::client::Lifetime as _;
const _: () = { fn f(x: &quorate::client::Lifetime) { match x {
    quorate::client::Lifetime::Forever => {  }
    quorate::client::Lifetime::Ttl { 0: f0 } => { let _: *const u64 = f0; }
    quorate::client::Lifetime::Lease { 0: f0 } => { let _: *const quorate::client::LeaseId = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Lifetime>; };
use quorate::client::ListAndWatch as _;
const _: () = { fn f(x: &quorate::client::ListAndWatch) { match x {
    quorate::client::ListAndWatch { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::ListAndWatch) -> std::option::Option<&'s quorate::client::Cursor> { <quorate::client::ListAndWatch>::cursor(a0) } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::client::ListAndWatch) -> std::option::Option<std::result::Result<quorate::client::Update, quorate::Error>> { <quorate::client::ListAndWatch>::next(a0).await } };
const _: () = { fn f<T: futures_util::Stream + std::fmt::Debug + std::marker::Send>() {} let _ = f::<quorate::client::ListAndWatch>; };
use quorate::client::Lock as _;
const _: () = { fn f(x: &quorate::client::Lock) { match x {
    quorate::client::Lock { .. } => {  }
} } };
const _: () = { fn f(a0: quorate::client::Lock, a1: std::time::Duration) -> quorate::client::Lock { <quorate::client::Lock>::with_ttl(a0, a1) } };
const _: () = { fn f(a0: quorate::client::Lock, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::Lock { <quorate::client::Lock>::with_owner(a0, a1) } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Lock) -> std::result::Result<quorate::client::LockGuard, quorate::Error> { <quorate::client::Lock>::acquire(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Lock) -> std::result::Result<std::option::Option<quorate::client::LockGuard>, quorate::Error> { <quorate::client::Lock>::try_acquire(a0).await } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Lock>; };
use quorate::client::LockGuard as _;
const _: () = { fn f(x: &quorate::client::LockGuard) { match x {
    quorate::client::LockGuard { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::LockGuard) -> quorate::client::Revision { <quorate::client::LockGuard>::token(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::LockGuard) -> quorate::client::Fence { <quorate::client::LockGuard>::fence(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::LockGuard) -> bool { <quorate::client::LockGuard>::is_held(a0) } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::LockGuard) { <quorate::client::LockGuard>::lost(a0).await } };
const _: () = { async fn f(a0: quorate::client::LockGuard) -> std::result::Result<(), quorate::Error> { <quorate::client::LockGuard>::release(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::LockGuard>; };
use quorate::client::LockHolder as _;
const _: () = { fn f(x: &quorate::client::LockHolder) { match x {
    quorate::client::LockHolder { token: f0, lease: f1, owner: f2 } => { let _: *const quorate::client::Revision = f0; let _: *const quorate::client::LeaseId = f1; let _: *const bytes::Bytes = f2; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::LockHolder>; };
use quorate::client::LockStatus as _;
const _: () = { fn f(x: &quorate::client::LockStatus) { match x {
    quorate::client::LockStatus { holder: f0, waiting: f1 } => { let _: *const std::option::Option<quorate::client::LockHolder> = f0; let _: *const u64 = f1; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::LockStatus>; };
use quorate::client::NodeId as _;
const _: () = { fn f(x: &quorate::client::NodeId) { match x {
    quorate::client::NodeId { 0: f0 } => { let _: *const u64 = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::NodeId>; };
use quorate::client::Observer as _;
const _: () = { fn f(x: &quorate::client::Observer) { match x {
    quorate::client::Observer { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::client::Observer) -> std::result::Result<std::option::Option<quorate::client::Leader>, quorate::Error> { <quorate::client::Observer>::next(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send>() {} let _ = f::<quorate::client::Observer>; };
use quorate::client::Op as _;
const _: () = { fn f(x: &quorate::client::Op) { match x {
    quorate::client::Op::Get { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::Op::Range { 0: f0 } => { let _: *const quorate::client::Range = f0; }
    quorate::client::Op::Put { key: f0, value: f1, lifetime: f2 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; let _: *const quorate::client::Lifetime = f2; }
    quorate::client::Op::Append { key: f0, value: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::Op::Delete { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::Op::Incr { key: f0, by: f1 } => { let _: *const bytes::Bytes = f0; let _: *const i64 = f1; }
    quorate::client::Op::Select { 0: f0 } => { let _: *const std::boxed::Box<quorate::client::Select> = f0; }
    quorate::client::Op::DeleteRange { start: f0, end: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::Op::SetValue { key: f0, value: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::Op::SetLifetime { key: f0, lifetime: f1 } => { let _: *const bytes::Bytes = f0; let _: *const quorate::client::Lifetime = f1; }
    quorate::client::Op::Txn { 0: f0 } => { let _: *const std::boxed::Box<quorate::client::Txn> = f0; }
    quorate::client::Op::Changes { 0: f0 } => { let _: *const std::boxed::Box<quorate::client::Changes> = f0; }
    quorate::client::Op::Lease { lease: f0, keys: f1 } => { let _: *const quorate::client::LeaseId = f0; let _: *const std::option::Option<std::boxed::Box<quorate::client::Range>> = f1; }
    quorate::client::Op::Leases { after: f0 } => { let _: *const std::option::Option<quorate::client::LeaseId> = f0; }
    quorate::client::Op::LoadStatus => {  }
    _ => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Op) -> bool { <quorate::client::Op>::passes_load(a0) } };
const _: () = { fn f(a0: impl std::convert::Into<std::vec::Vec<u8>>, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::Op { <quorate::client::Op>::put(a0, a1) } };
const _: () = { fn f(a0: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::Op { <quorate::client::Op>::delete_prefix(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Op) -> &'s bytes::Bytes { <quorate::client::Op>::key(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Op) -> std::option::Option<(&'s bytes::Bytes,&'s bytes::Bytes,)> { <quorate::client::Op>::bounds(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Op) -> std::option::Option<&'s bytes::Bytes> { <quorate::client::Op>::value(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Op) -> bool { <quorate::client::Op>::is_read(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Op) -> usize { <quorate::client::Op>::payload(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Op>; };
use quorate::client::OpResult as _;
const _: () = { fn f<'s>(a0: &'s quorate::client::OpResult) -> usize { <quorate::client::OpResult>::payload(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::OpResult) -> bool { <quorate::client::OpResult>::is_of_reads(a0) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::client::OpResult, a1: u64) { <quorate::client::OpResult>::age_by(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::OpResult) -> usize { <quorate::client::OpResult>::parts(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::OpResult>; };
use quorate::client::Order as _;
const _: () = { fn f(x: &quorate::client::Order) { match x {
    quorate::client::Order::Key => {  }
    quorate::client::Order::Version => {  }
    quorate::client::Order::Created => {  }
    quorate::client::Order::Modified => {  }
    quorate::client::Order::Value => {  }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Order>; };
use quorate::client::Page as _;
const _: () = { fn f(x: &quorate::client::Page) { match x {
    quorate::client::Page { records: f0, next: f1, .. } => { let _: *const std::vec::Vec<quorate::client::Record> = f0; let _: *const std::option::Option<bytes::Bytes> = f1; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Page>; };
use quorate::client::Pages as _;
const _: () = { fn f(x: &quorate::client::Pages) { match x {
    quorate::client::Pages { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Pages) -> bool { <quorate::client::Pages>::is_consistent(a0) } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::client::Pages) -> std::result::Result<std::option::Option<std::vec::Vec<quorate::client::Record>>, quorate::Error> { <quorate::client::Pages>::next(a0).await } };
const _: () = { async fn f(a0: quorate::client::Pages) -> std::result::Result<std::vec::Vec<quorate::client::Record>, quorate::Error> { <quorate::client::Pages>::all(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Pages>; };
use quorate::client::Range as _;
const _: () = { fn f(x: &quorate::client::Range) { match x {
    quorate::client::Range { start: f0, end: f1, max_keys: f2, max_bytes: f3, keys_only: f4, .. } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; let _: *const u32 = f2; let _: *const u32 = f3; let _: *const bool = f4; }
} } };
const _: () = { fn f(a0: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::Range { <quorate::client::Range>::prefix(a0) } };
const _: () = { fn f(a0: &bytes::Bytes) -> quorate::client::Range { <quorate::client::Range>::version_of(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Range>; };
use quorate::client::Record as _;
const _: () = { fn f(x: &quorate::client::Record) { match x {
    quorate::client::Record { key: f0, value: f1, version: f2, created: f3, modified: f4, lifetime: f5, .. } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; let _: *const quorate::client::Version = f2; let _: *const quorate::client::Revision = f3; let _: *const quorate::client::Revision = f4; let _: *const quorate::client::Lifetime = f5; }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Record) -> usize { <quorate::client::Record>::payload(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::hash::Hash + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Record>; };
use quorate::client::Relation as _;
const _: () = { fn f(x: &quorate::client::Relation) { match x {
    quorate::client::Relation::Equal => {  }
    quorate::client::Relation::NotEqual => {  }
    quorate::client::Relation::Less => {  }
    quorate::client::Relation::Greater => {  }
    _ => {  }
} } };
const _: () = { fn f(a0: quorate::client::Relation, a1: std::cmp::Ordering) -> bool { <quorate::client::Relation>::holds(a0, a1) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Relation>; };
use quorate::client::Reply as _;
const _: () = { fn f(x: &quorate::client::Reply) { match x {
    quorate::client::Reply { revision: f0, result: f1 } => { let _: *const quorate::client::Revision = f0; let _: *const quorate::client::OpResult = f1; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Reply>; };
use quorate::client::Revision as _;
const _: () = { fn f(x: &quorate::client::Revision) { let _: *const u64 = x; } };
use quorate::client::Revisions as _;
const _: () = { fn f(x: &quorate::client::Revisions) { match x {
    quorate::client::Revisions { min: f0, max: f1, .. } => { let _: *const quorate::client::Revision = f0; let _: *const quorate::client::Revision = f1; }
} } };
const _: () = { fn f(a0: quorate::client::Revisions, a1: quorate::client::Revision) -> bool { <quorate::client::Revisions>::contains(a0, a1) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Revisions>; };
use quorate::client::Select as _;
const _: () = { fn f(x: &quorate::client::Select) { match x {
    quorate::client::Select { range: f0, at: f1, count: f2, count_only: f3, order: f4, reverse: f5, offset: f6, created: f7, modified: f8, .. } => { let _: *const quorate::client::Range = f0; let _: *const quorate::client::Revision = f1; let _: *const bool = f2; let _: *const bool = f3; let _: *const quorate::client::Order = f4; let _: *const bool = f5; let _: *const u64 = f6; let _: *const quorate::client::Revisions = f7; let _: *const quorate::client::Revisions = f8; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::convert::From<quorate::client::Range> + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Select>; };
use quorate::client::Selection as _;
const _: () = { fn f(x: &quorate::client::Selection) { match x {
    quorate::client::Selection { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::client::Selection) -> std::result::Result<std::option::Option<std::vec::Vec<quorate::client::Record>>, quorate::Error> { <quorate::client::Selection>::next(a0).await } };
const _: () = { async fn f(a0: quorate::client::Selection) -> std::result::Result<std::vec::Vec<quorate::client::Record>, quorate::Error> { <quorate::client::Selection>::all(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Selection>; };
use quorate::client::ShardId as _;
const _: () = { fn f(x: &quorate::client::ShardId) { match x {
    quorate::client::ShardId { 0: f0, .. } => { let _: *const u32 = f0; }
} } };
const _: () = { fn f() { let _: *const quorate::client::ShardId = &<quorate::client::ShardId>::SYSTEM; } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::default::Default + std::fmt::Debug + std::fmt::Display + std::hash::Hash + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::ShardId>; };
use quorate::client::Sharding as _;
const _: () = { fn f(x: &quorate::client::Sharding) { match x {
    quorate::client::Sharding { .. } => {  }
} } };
const _: () = { fn f(a0: u32) -> quorate::client::Sharding { <quorate::client::Sharding>::new(a0) } };
const _: () = { fn f(a0: quorate::client::Sharding) -> bool { <quorate::client::Sharding>::is_single(a0) } };
const _: () = { fn f(a0: quorate::client::Sharding) -> impl std::iter::Iterator<Item = quorate::client::ShardId> + std::clone::Clone { <quorate::client::Sharding>::all(a0) } };
const _: () = { fn f(a0: quorate::client::Sharding, a1: &[u8]) -> quorate::client::ShardId { <quorate::client::Sharding>::shard_of(a0, a1) } };
const _: () = { fn f(a0: quorate::client::Sharding, a1: &quorate::client::Command) -> std::result::Result<std::option::Option<quorate::client::ShardId>, quorate::client::KvError> { <quorate::client::Sharding>::shard_of_command(a0, a1) } };
const _: () = { fn f(a0: quorate::client::Sharding, a1: &quorate::client::Op) -> std::option::Option<quorate::client::ShardId> { <quorate::client::Sharding>::shard_of_read(a0, a1) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Sharding>; };
use quorate::client::Target as _;
const _: () = { fn f(x: &quorate::client::Target) { match x {
    quorate::client::Target::Version { 0: f0 } => { let _: *const quorate::client::Version = f0; }
    quorate::client::Target::Created { 0: f0 } => { let _: *const quorate::client::Revision = f0; }
    quorate::client::Target::Modified { 0: f0 } => { let _: *const quorate::client::Revision = f0; }
    quorate::client::Target::Value { 0: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::Target::Lease { 0: f0 } => { let _: *const std::option::Option<quorate::client::LeaseId> = f0; }
    quorate::client::Target::Empty { 0: f0 } => { let _: *const bool = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Target>; };
use quorate::client::Token as _;
const _: () = { fn f(x: &quorate::client::Token) { match x {
    quorate::client::Token { .. } => {  }
} } };
const _: () = { fn f(a0: [u8; 32]) -> quorate::client::Token { <quorate::client::Token>::new(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Token) -> &'s str { <quorate::client::Token>::expose(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Token) -> bool { <quorate::client::Token>::is_empty(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Token) -> std::string::String { <quorate::client::Token>::digest(a0) } };
const _: () = { fn f<T: for<'a> std::convert::From<&'a str> + serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Token>; };
use quorate::client::Txn as _;
const _: () = { fn f(x: &quorate::client::Txn) { match x {
    quorate::client::Txn { compare: f0, then: f1, or_else: f2, .. } => { let _: *const std::vec::Vec<quorate::client::Compare> = f0; let _: *const std::vec::Vec<quorate::client::Op> = f1; let _: *const std::vec::Vec<quorate::client::Op> = f2; }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Txn) -> usize { <quorate::client::Txn>::len(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Txn) -> bool { <quorate::client::Txn>::is_empty(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Txn) -> impl std::iter::Iterator<Item = &'s quorate::client::Op> { <quorate::client::Txn>::ops(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Txn) -> impl std::iter::Iterator<Item = &'s quorate::client::Compare> { <quorate::client::Txn>::conditions(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Txn) -> usize { <quorate::client::Txn>::depth(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Txn) -> usize { <quorate::client::Txn>::payload(a0) } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Txn>; };
use quorate::client::Update as _;
const _: () = { fn f(x: &quorate::client::Update) { match x {
    quorate::client::Update::Reset => {  }
    quorate::client::Update::Listed { 0: f0 } => { let _: *const std::vec::Vec<quorate::client::Record> = f0; }
    quorate::client::Update::Synced => {  }
    quorate::client::Update::Changed { 0: f0 } => { let _: *const quorate::client::Batch = f0; }
    _ => {  }
} } };
const _: () = { fn f(a0: quorate::client::Update, a1: &mut std::collections::BTreeMap<bytes::Bytes, quorate::client::Record>) { <quorate::client::Update>::apply(a0, a1) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Update>; };
use quorate::client::Version as _;
const _: () = { fn f(x: &quorate::client::Version) { let _: *const u64 = x; } };
use quorate::client::Watch as _;
const _: () = { fn f(x: &quorate::client::Watch) { match x {
    quorate::client::Watch { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Watch) -> &'s quorate::client::Cursor { <quorate::client::Watch>::cursor(a0) } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::client::Watch) -> std::option::Option<std::result::Result<quorate::client::Batch, quorate::Error>> { <quorate::client::Watch>::next(a0).await } };
const _: () = { fn f<T: futures_util::Stream + std::fmt::Debug + std::marker::Send>() {} let _ = f::<quorate::client::Watch>; };
use quorate::client::WatchOptions as _;
const _: () = { fn f(x: &quorate::client::WatchOptions) { match x {
    quorate::client::WatchOptions { .. } => {  }
} } };
const _: () = { fn f(a0: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::key(a0) } };
const _: () = { fn f(a0: impl std::convert::Into<std::vec::Vec<u8>>) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::prefix(a0) } };
const _: () = { fn f(a0: quorate::client::WatchOptions, a1: quorate::client::Cursor) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::after(a0, a1) } };
const _: () = { fn f(a0: quorate::client::WatchOptions) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::allow_future(a0) } };
const _: () = { fn f(a0: quorate::client::WatchOptions) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::previous(a0) } };
const _: () = { fn f(a0: quorate::client::WatchOptions, a1: std::time::Duration) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::progress(a0, a1) } };
const _: () = { fn f<T: std::clone::Clone + std::convert::From<quorate::client::Range> + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::WatchOptions>; };
const _: () = { fn f<'s>(a0: &'s mut quorate::logic::mapreduce::job::Job, a1: &str, a2: &[quorate::logic::mapreduce::KeyField]) { <quorate::logic::mapreduce::job::Job>::sort_by_fields(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::logic::mapreduce::job::Job, a1: &str, a2: &[quorate::logic::mapreduce::KeyField]) { <quorate::logic::mapreduce::job::Job>::partition_by_fields(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::logic::mapreduce::job::Job, a1: quorate::logic::mapreduce::Codec) { <quorate::logic::mapreduce::job::Job>::compress_output(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::logic::mapreduce::job::Job) { <quorate::logic::mapreduce::job::Job>::repeat_header(a0) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::logic::mapreduce::job::Job) { <quorate::logic::mapreduce::job::Job>::keep_files_whole(a0) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::logic::mapreduce::job::Job) { <quorate::logic::mapreduce::job::Job>::end_lines_at_cr(a0) } };
const _: () = { fn f<'s>(a0: &'s mut quorate::logic::mapreduce::job::Job, a1: quorate::logic::mapreduce::Encoding) { <quorate::logic::mapreduce::job::Job>::set_input_encoding(a0, a1) } };
const _: () = { fn f(x: &quorate::client::Chaos) { match x {
    quorate::client::Chaos::Panic { actor: f0 } => { let _: *const std::string::String = f0; }
    quorate::client::Chaos::Hang { actor: f0, ms: f1 } => { let _: *const std::string::String = f0; let _: *const u64 = f1; }
    quorate::client::Chaos::LinkDelay { peer: f0, ms: f1 } => { let _: *const quorate::client::NodeId = f0; let _: *const u64 = f1; }
    quorate::client::Chaos::LinkDrop { peer: f0, permille: f1 } => { let _: *const quorate::client::NodeId = f0; let _: *const u16 = f1; }
    quorate::client::Chaos::DiskDelay { ms: f0 } => { let _: *const u64 = f0; }
    quorate::client::Chaos::DiskHang { ms: f0 } => { let _: *const u64 = f0; }
    quorate::client::Chaos::DiskFail => {  }
    quorate::client::Chaos::DiskFull { after_bytes: f0 } => { let _: *const std::option::Option<u64> = f0; }
    _ => {  }
} } };
const _: () = { async fn f(a0: &quorate::node::config::Config, a1: quorate::client::NodeId, a2: std::sync::Arc<dyn quorate::net::transport::Transport>) -> std::result::Result<quorate::node::assembly::Node, quorate::node::exit::Failure> { <quorate::node::assembly::Node>::start(a0, a1, a2).await } };
const _: () = { fn f() { let _ = <quorate::node::assembly::Node>::registry; } };
const _: () = { fn f(x: &quorate::node::config::ClusterNode) { match x {
    quorate::node::config::ClusterNode { id: f0, address: f1, data_dir: f2, group: f3, .. } => { let _: *const quorate::client::NodeId = f0; let _: *const std::string::String = f1; let _: *const std::option::Option<std::path::PathBuf> = f2; let _: *const quorate::logic::ids::GroupId = f3; }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::node::config::Config, a1: quorate::client::NodeId) -> std::path::PathBuf { <quorate::node::config::Config>::data_dir(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::node::config::Config, a1: quorate::client::NodeId) -> std::option::Option<std::string::String> { <quorate::node::config::Config>::http_address(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::node::config::Config, a1: quorate::client::NodeId) -> impl std::iter::Iterator<Item = std::string::String> { <quorate::node::config::Config>::addresses(a0, a1) } };
use quorate::node::config::EtcdConfig as _;
const _: () = { fn f(x: &quorate::node::config::EtcdConfig) { match x {
    quorate::node::config::EtcdConfig { address: f0, name: f1, ports: f2, certificate: f3, key: f4, client_authority: f5, trust_certificates: f6, max_request_bytes: f7, max_operations: f8, progress_interval_ms: f9, .. } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; let _: *const std::vec::Vec<quorate::node::config::EtcdPortConfig> = f2; let _: *const std::path::PathBuf = f3; let _: *const std::path::PathBuf = f4; let _: *const std::path::PathBuf = f5; let _: *const bool = f6; let _: *const u64 = f7; let _: *const u32 = f8; let _: *const u64 = f9; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::EtcdConfig>; };
use quorate::node::config::EtcdPortConfig as _;
const _: () = { fn f(x: &quorate::node::config::EtcdPortConfig) { match x {
    quorate::node::config::EtcdPortConfig { address: f0, name: f1, .. } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::EtcdPortConfig>; };
use quorate::node::config::HistoryConfig as _;
const _: () = { fn f(x: &quorate::node::config::HistoryConfig) { match x {
    quorate::node::config::HistoryConfig { max_bytes: f0, .. } => { let _: *const u64 = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::HistoryConfig>; };
use quorate::node::config::ListenConfig as _;
const _: () = { fn f(x: &quorate::node::config::ListenConfig) { match x {
    quorate::node::config::ListenConfig { address: f0, .. } => { let _: *const std::string::String = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::ListenConfig>; };
const _: () = { fn f() { let _ = <quorate::node::worker::Worker>::registry; } };
const _: () = { fn f<'s>(a0: &'s quorate::Client) -> quorate::Client { <quorate::Client>::atomic(a0) } };
const _: () = { async fn f<'s, T, E, F>(a0: &'s quorate::Client, a1: impl std::ops::FnMut(quorate::client::Transaction) -> F) -> std::result::Result<T, E> where E: std::convert::From<quorate::Error>, F: std::future::Future<Output = std::result::Result<T, E>> { <quorate::Client>::transact::<T, E, F>(a0, a1).await } };
const _: () = { fn f(x: &quorate::client::Consistency) { match x {
    quorate::client::Consistency::Linearizable => {  }
    quorate::client::Consistency::Lease => {  }
    quorate::client::Consistency::Stale => {  }
    quorate::client::Consistency::Replica => {  }
    _ => {  }
} } };
const _: () = { fn f(x: &quorate::client::KvError) { match x {
    quorate::client::KvError::Operation { position: f0, error: f1 } => { let _: *const u32 = f0; let _: *const std::boxed::Box<quorate::client::KvError> = f1; }
    quorate::client::KvError::Limit { limit: f0, what: f1, max: f2, asked: f3 } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; let _: *const u64 = f2; let _: *const u64 = f3; }
    quorate::client::KvError::SessionExpired => {  }
    quorate::client::KvError::Duplicate => {  }
    quorate::client::KvError::LeaseExpired => {  }
    quorate::client::KvError::CrossSlot { first: f0, second: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::KvError::ForeignLease { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::NotANumber { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::NotOwner { user: f0, lease: f1 } => { let _: *const std::string::String = f0; let _: *const quorate::client::LeaseId = f1; }
    quorate::client::KvError::Malformed { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::client::KvError::Compacted { asked: f0, oldest: f1 } => { let _: *const quorate::client::Revision = f0; let _: *const quorate::client::Revision = f1; }
    quorate::client::KvError::FutureRevision { asked: f0, current: f1 } => { let _: *const quorate::client::Revision = f0; let _: *const quorate::client::Revision = f1; }
    quorate::client::KvError::KeyNotFound { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::LeaseExists { lease: f0 } => { let _: *const quorate::client::LeaseId = f0; }
    quorate::client::KvError::Loading => {  }
    quorate::client::KvError::NotEmpty { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::KvError::LoadReplaced => {  }
    quorate::client::KvError::NotWriter { user: f0, lease: f1 } => { let _: *const std::string::String = f0; let _: *const quorate::client::LeaseId = f1; }
    _ => {  }
} } };
const _: () = { fn f(x: &quorate::client::LeaseStatus) { match x {
    quorate::client::LeaseStatus { lease: f0, ttl_ms: f1, left_ms: f2, owner: f3, unowned: f4, .. } => { let _: *const quorate::client::LeaseId = f0; let _: *const u64 = f1; let _: *const u64 = f2; let _: *const std::string::String = f3; let _: *const bool = f4; }
} } };
const _: () = { fn f(x: &quorate::client::Op) { match x {
    quorate::client::Op::Get { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::Op::Range { 0: f0 } => { let _: *const quorate::client::Range = f0; }
    quorate::client::Op::Put { key: f0, value: f1, lifetime: f2 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; let _: *const quorate::client::Lifetime = f2; }
    quorate::client::Op::Append { key: f0, value: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::Op::Delete { key: f0 } => { let _: *const bytes::Bytes = f0; }
    quorate::client::Op::Incr { key: f0, by: f1 } => { let _: *const bytes::Bytes = f0; let _: *const i64 = f1; }
    quorate::client::Op::Select { 0: f0 } => { let _: *const std::boxed::Box<quorate::client::Select> = f0; }
    quorate::client::Op::DeleteRange { start: f0, end: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::Op::SetValue { key: f0, value: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    quorate::client::Op::SetLifetime { key: f0, lifetime: f1 } => { let _: *const bytes::Bytes = f0; let _: *const quorate::client::Lifetime = f1; }
    quorate::client::Op::Txn { 0: f0 } => { let _: *const std::boxed::Box<quorate::client::Txn> = f0; }
    quorate::client::Op::Changes { 0: f0 } => { let _: *const std::boxed::Box<quorate::client::Changes> = f0; }
    quorate::client::Op::Lease { lease: f0, keys: f1 } => { let _: *const quorate::client::LeaseId = f0; let _: *const std::option::Option<std::boxed::Box<quorate::client::Range>> = f1; }
    quorate::client::Op::Leases { after: f0 } => { let _: *const std::option::Option<quorate::client::LeaseId> = f0; }
    quorate::client::Op::LoadStatus => {  }
    quorate::client::Op::Moment { start: f0, end: f1 } => { let _: *const bytes::Bytes = f0; let _: *const bytes::Bytes = f1; }
    _ => {  }
} } };
use quorate::client::Renewal as _;
const _: () = { fn f(x: &quorate::client::Renewal) { match x {
    quorate::client::Renewal::TtlMs { 0: f0 } => { let _: *const u64 = f0; }
    quorate::client::Renewal::Expired => {  }
    quorate::client::Renewal::Denied { 0: f0 } => { let _: *const std::string::String = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Renewal>; };
use quorate::client::Transaction as _;
const _: () = { fn f(x: &quorate::client::Transaction) { match x {
    quorate::client::Transaction { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Transaction, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<std::option::Option<bytes::Bytes>, quorate::Error> { <quorate::client::Transaction>::get(a0, a1).await } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Transaction, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: impl std::convert::Into<std::vec::Vec<u8>>) { <quorate::client::Transaction>::put(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Transaction, a1: impl std::convert::Into<std::vec::Vec<u8>>, a2: impl std::convert::Into<std::vec::Vec<u8>>, a3: quorate::client::Lifetime) { <quorate::client::Transaction>::put_for(a0, a1, a2, a3) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Transaction, a1: impl std::convert::Into<std::vec::Vec<u8>>) { <quorate::client::Transaction>::delete(a0, a1) } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Transaction>; };
const _: () = { fn f(x: &quorate::node::config::EtcdConfig) { match x {
    quorate::node::config::EtcdConfig { address: f0, listen_urls: f1, metrics_urls: f2, client_url: f3, name: f4, ports: f5, certificate: f6, key: f7, client_authority: f8, trust_certificates: f9, password_cost: f10, max_request_bytes: f11, max_operations: f12, progress_interval_ms: f13, keep_history_ms: f14, keep_revisions: f15, snapshot_format: f16, .. } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<std::string::String> = f1; let _: *const std::vec::Vec<std::string::String> = f2; let _: *const std::string::String = f3; let _: *const std::string::String = f4; let _: *const std::vec::Vec<quorate::node::config::EtcdPortConfig> = f5; let _: *const std::path::PathBuf = f6; let _: *const std::path::PathBuf = f7; let _: *const std::path::PathBuf = f8; let _: *const bool = f9; let _: *const u32 = f10; let _: *const u64 = f11; let _: *const u32 = f12; let _: *const u64 = f13; let _: *const u64 = f14; let _: *const u64 = f15; let _: *const quorate::node::config::SnapshotFormat = f16; }
} } };
const _: () = { fn f(x: &quorate::node::config::EtcdPortConfig) { match x {
    quorate::node::config::EtcdPortConfig { address: f0, client_url: f1, name: f2, .. } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; let _: *const std::string::String = f2; }
} } };
const _: () = { fn f(x: &quorate::node::config::ListenConfig) { match x {
    quorate::node::config::ListenConfig { address: f0, further_addresses: f1, .. } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<std::string::String> = f1; }
} } };
use quorate::node::config::MemberConfig as _;
const _: () = { fn f(x: &quorate::node::config::MemberConfig) { match x {
    quorate::node::config::MemberConfig { name: f0, client_urls: f1, found_with_majority: f2, .. } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<std::string::String> = f1; let _: *const bool = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::MemberConfig>; };
use quorate::node::config::RestoreConfig as _;
const _: () = { fn f(x: &quorate::node::config::RestoreConfig) { match x {
    quorate::node::config::RestoreConfig { start_closed: f0, .. } => { let _: *const bool = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::RestoreConfig>; };
use quorate::node::config::SnapshotFormat as _;
const _: () = { fn f(x: &quorate::node::config::SnapshotFormat) { match x {
    quorate::node::config::SnapshotFormat::Quorate => {  }
    quorate::node::config::SnapshotFormat::Etcd => {  }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::SnapshotFormat>; };
const _: () = { fn f<A>(a0: impl std::convert::Into<std::sync::Arc<str>>) -> actix_supervision::Address<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Address<A>>::vacant(a0) } };
const _: () = { fn f<'s, A, M>(a0: &'s actix_supervision::Address<A>) -> actix::Recipient<M> where A: actix::Actor<Context = actix::Context<A>>, A: actix::Handler<M>, M: actix::Message<Result: std::marker::Send> + std::marker::Send + 'static { <actix_supervision::Address<A>>::recipient::<M>(a0) } };
const _: () = { fn f<'s, A>(a0: &'s actix_supervision::Address<A>) -> actix_supervision::Events where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Address<A>>::monitor(a0) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: &actix_supervision::Address<A>) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::at(a0, a1) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>) -> actix_supervision::Child<A> where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::tolerate_bad_messages(a0) } };
const _: () = { fn f<A>(a0: actix_supervision::Child<A>, a1: usize) -> actix_supervision::Tree where A: actix::Actor<Context = actix::Context<A>> { <actix_supervision::Child<A>>::pool(a0, a1) } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>) -> std::result::Result<std::option::Option<quorate::client::Record>, quorate::Error> { <quorate::Client>::get::<K>(a0, a1).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::put::<K, V>(a0, a1, a2).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>, a3: quorate::client::Lifetime) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::put_for::<K, V>(a0, a1, a2, a3).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>, a3: quorate::client::Version) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::put_if::<K, V>(a0, a1, a2, a3).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::append::<K, V>(a0, a1, a2).await } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: i64) -> std::result::Result<i64, quorate::Error> { <quorate::Client>::incr::<K>(a0, a1, a2).await } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>) -> std::result::Result<bool, quorate::Error> { <quorate::Client>::delete::<K>(a0, a1).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::set_value::<K, V>(a0, a1, a2).await } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: quorate::client::Lifetime) -> std::result::Result<quorate::client::Version, quorate::Error> { <quorate::Client>::set_lifetime::<K>(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: &quorate::client::Command) -> std::result::Result<quorate::client::Receipt, quorate::Error> { <quorate::Client>::receipt_for(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Receipt, a2: quorate::client::Command) -> std::result::Result<quorate::client::Reply, quorate::Error> { <quorate::Client>::write_once(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: quorate::client::Receipt) -> std::result::Result<quorate::client::Settlement, quorate::Error> { <quorate::Client>::settle(a0, a1).await } };
const _: () = { async fn f<'s, T, E, F>(a0: &'s quorate::Client, a1: impl std::ops::FnOnce(quorate::client::Transaction) -> F + std::clone::Clone) -> std::result::Result<T, E> where E: std::convert::From<quorate::Error>, F: std::future::Future<Output = std::result::Result<T, E>> { <quorate::Client>::transact_cloned::<T, E, F>(a0, a1).await } };
const _: () = { async fn f<'s, M>(a0: &'s quorate::Client, a1: impl std::convert::AsRef<str>) -> std::result::Result<quorate::rsm::Replicated<M>, quorate::rsm::Error> where M: quorate::rsm::StateMachine { <quorate::Client>::replicate::<M>(a0, a1).await } };
use quorate::client::IntoBytes as _;
const _: () = { struct S; impl quorate::client::IntoBytes<()> for S {
    fn into_bytes(self: S) -> bytes::Bytes { loop {} }
}
const _: () = { fn f(a0: S) -> bytes::Bytes { <S as quorate::client::IntoBytes<()>>::into_bytes(a0) } };
};
use quorate::client::Receipt as _;
const _: () = { fn f(x: &quorate::client::Receipt) { match x {
    quorate::client::Receipt { .. } => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::fmt::Display + std::marker::Copy + std::marker::Send + std::marker::Sync + std::str::FromStr>() {} let _ = f::<quorate::client::Receipt>; };
use quorate::client::ReceiptError as _;
const _: () = { fn f(x: &quorate::client::ReceiptError) { match x {
    quorate::client::ReceiptError { .. } => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::ReceiptError>; };
use quorate::client::Settlement as _;
const _: () = { fn f(x: &quorate::client::Settlement) { match x {
    quorate::client::Settlement::Executed { 0: f0 } => { let _: *const quorate::client::Reply = f0; }
    quorate::client::Settlement::NoEffect => {  }
    quorate::client::Settlement::Forgotten => {  }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Settlement>; };
const _: () = { async fn f<'s, K>(a0: &'s quorate::client::Transaction, a1: impl quorate::client::IntoBytes<K>) -> std::result::Result<std::option::Option<bytes::Bytes>, quorate::Error> { <quorate::client::Transaction>::get::<K>(a0, a1).await } };
const _: () = { fn f<'s, K, V>(a0: &'s quorate::client::Transaction, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>) { <quorate::client::Transaction>::put::<K, V>(a0, a1, a2) } };
const _: () = { fn f<'s, K, V>(a0: &'s quorate::client::Transaction, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>, a3: quorate::client::Lifetime) { <quorate::client::Transaction>::put_for::<K, V>(a0, a1, a2, a3) } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::client::Transaction, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>) -> std::result::Result<(), quorate::Error> { <quorate::client::Transaction>::set_value::<K, V>(a0, a1, a2).await } };
const _: () = { fn f<'s, K>(a0: &'s quorate::client::Transaction, a1: impl quorate::client::IntoBytes<K>) { <quorate::client::Transaction>::delete::<K>(a0, a1) } };
const _: () = { fn f(x: &quorate::node::config::EtcdConfig) { match x {
    quorate::node::config::EtcdConfig { address: f0, listen_urls: f1, metrics_urls: f2, client_url: f3, name: f4, ports: f5, certificate: f6, key: f7, client_authority: f8, trust_certificates: f9, password_cost: f10, token_ttl_ms: f11, max_request_bytes: f12, max_operations: f13, progress_interval_ms: f14, keep_history_ms: f15, keep_revisions: f16, snapshot_format: f17, reported_version: f18, .. } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<std::string::String> = f1; let _: *const std::vec::Vec<std::string::String> = f2; let _: *const std::string::String = f3; let _: *const std::string::String = f4; let _: *const std::vec::Vec<quorate::node::config::EtcdPortConfig> = f5; let _: *const std::path::PathBuf = f6; let _: *const std::path::PathBuf = f7; let _: *const std::path::PathBuf = f8; let _: *const bool = f9; let _: *const u32 = f10; let _: *const u64 = f11; let _: *const u64 = f12; let _: *const u32 = f13; let _: *const u64 = f14; let _: *const u64 = f15; let _: *const u64 = f16; let _: *const quorate::node::config::SnapshotFormat = f17; let _: *const std::string::String = f18; }
} } };
use quorate::rsm as _;
use quorate::rsm::Changes as _;
const _: () = { fn f(x: &quorate::rsm::Changes) { match x {
    quorate::rsm::Changes { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::rsm::Changes) -> std::option::Option<std::result::Result<u64, quorate::rsm::Error>> { <quorate::rsm::Changes>::next(a0).await } };
const _: () = { fn f<T: futures_util::Stream + std::fmt::Debug + std::marker::Send>() {} let _ = f::<quorate::rsm::Changes>; };
use quorate::rsm::Error as _;
const _: () = { fn f(x: &quorate::rsm::Error) { match x {
    quorate::rsm::Error::Store { 0: f0 } => { let _: *const quorate::Error = f0; }
    quorate::rsm::Error::ReplyLost => {  }
    quorate::rsm::Error::Stopped { machine: f0, reason: f1, maybe: f2, .. } => { let _: *const std::string::String = f0; let _: *const quorate::rsm::Reason = f1; let _: *const bool = f2; }
    _ => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::rsm::Error) -> bool { <quorate::rsm::Error>::is_maybe(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::convert::From<quorate::Error> + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Error>; };
use quorate::rsm::Flaw as _;
const _: () = { fn f(x: &quorate::rsm::Flaw) { match x {
    quorate::rsm::Flaw::NotDeterministic { position: f0, .. } => { let _: *const u64 = f0; }
    quorate::rsm::Flaw::SnapshotLosesState { position: f0, .. } => { let _: *const u64 = f0; }
    quorate::rsm::Flaw::CannotBeStored { position: f0, message: f1, .. } => { let _: *const u64 = f0; let _: *const std::string::String = f1; }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Flaw>; };
use quorate::rsm::Meta as _;
const _: () = { fn f(x: &quorate::rsm::Meta) { match x {
    quorate::rsm::Meta { position: f0, time_ms: f1, seed: f2, version: f3, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; let _: *const u64 = f2; let _: *const u32 = f3; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Meta>; };
use quorate::rsm::Reason as _;
const _: () = { fn f(x: &quorate::rsm::Reason) { match x {
    quorate::rsm::Reason::Panicked { position: f0, message: f1, .. } => { let _: *const u64 = f0; let _: *const std::string::String = f1; }
    quorate::rsm::Reason::UnknownCommand { position: f0, message: f1, .. } => { let _: *const u64 = f0; let _: *const std::string::String = f1; }
    quorate::rsm::Reason::NewerVersion { version: f0, supported: f1, .. } => { let _: *const u32 = f0; let _: *const u32 = f1; }
    quorate::rsm::Reason::UnknownSnapshot { position: f0, message: f1, .. } => { let _: *const u64 = f0; let _: *const std::string::String = f1; }
    quorate::rsm::Reason::Damaged { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::rsm::Reason::Refused { 0: f0 } => { let _: *const quorate::Error = f0; }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Reason>; };
use quorate::rsm::Replicated as _;
const _: () = { fn f<M>(x: &quorate::rsm::Replicated<M>) where M: quorate::rsm::StateMachine { match x {
    quorate::rsm::Replicated { .. } => {  }
} } };
const _: () = { async fn f<'s, M>(a0: &'s quorate::rsm::Replicated<M>, a1: <M as quorate::rsm::StateMachine>::Command) -> std::result::Result<<M as quorate::rsm::StateMachine>::Reply, quorate::rsm::Error> where M: quorate::rsm::StateMachine { <quorate::rsm::Replicated<M>>::submit(a0, a1).await } };
const _: () = { async fn f<'s, M>(a0: &'s quorate::rsm::Replicated<M>) -> std::result::Result<(), quorate::rsm::Error> where M: quorate::rsm::StateMachine { <quorate::rsm::Replicated<M>>::upgrade(a0).await } };
const _: () = { async fn f<'s, M, R>(a0: &'s quorate::rsm::Replicated<M>, a1: impl std::ops::FnOnce(&M) -> R + std::marker::Send + 'static) -> std::result::Result<R, quorate::rsm::Error> where M: quorate::rsm::StateMachine, R: std::marker::Send + 'static { <quorate::rsm::Replicated<M>>::query::<R>(a0, a1).await } };
const _: () = { async fn f<'s, M, R>(a0: &'s quorate::rsm::Replicated<M>, a1: impl std::ops::FnOnce(&M) -> R + std::marker::Send + 'static) -> std::result::Result<R, quorate::rsm::Error> where M: quorate::rsm::StateMachine, R: std::marker::Send + 'static { <quorate::rsm::Replicated<M>>::query_stale::<R>(a0, a1).await } };
const _: () = { fn f<'s, M>(a0: &'s quorate::rsm::Replicated<M>) -> quorate::rsm::Changes where M: quorate::rsm::StateMachine { <quorate::rsm::Replicated<M>>::changes(a0) } };
const _: () = { fn f<'s, M>(a0: &'s quorate::rsm::Replicated<M>, a1: impl std::convert::Into<std::option::Option<std::time::Duration>>) -> quorate::rsm::Replicated<M> where M: quorate::rsm::StateMachine { <quorate::rsm::Replicated<M>>::with_deadline(a0, a1) } };
use quorate::rsm::StateMachine as _;
const _: () = { #[derive(Default)] #[derive(serde::Serialize)] #[derive(serde::Deserialize)] struct S; impl quorate::rsm::StateMachine for S {
    type Command = ();
    type Reply = ();
    fn apply(self: &mut S, _: <S as quorate::rsm::StateMachine>::Command, _: &quorate::rsm::Meta) -> <S as quorate::rsm::StateMachine>::Reply { loop {} }
}
const _: () = { fn f() { let _: *const u32 = &<S as quorate::rsm::StateMachine>::VERSION; } };
const _: () = { fn f() { let _: *const u64 = &<S as quorate::rsm::StateMachine>::SNAPSHOT_AFTER_BYTES; } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: <S as quorate::rsm::StateMachine>::Command, a2: &quorate::rsm::Meta) -> <S as quorate::rsm::StateMachine>::Reply { <S as quorate::rsm::StateMachine>::apply(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: u32, a2: &quorate::rsm::Meta) { <S as quorate::rsm::StateMachine>::upgrade(a0, a1, a2) } };
};
use quorate::rsm::check as _;
const _: () = { fn f<M>(a0: impl std::iter::IntoIterator<Item = <M as quorate::rsm::StateMachine>::Command>) -> std::result::Result<(), quorate::rsm::Flaw> where M: quorate::rsm::StateMachine + std::cmp::PartialEq, <M as quorate::rsm::StateMachine>::Reply: std::cmp::PartialEq { quorate::rsm::check::<M>(a0) } };
use quorate::sim::TestCluster as _;
const _: () = { fn f(x: &quorate::sim::TestCluster) { match x {
    quorate::sim::TestCluster { .. } => {  }
} } };
const _: () = { async fn f(a0: u64) -> quorate::sim::TestCluster { <quorate::sim::TestCluster>::start(a0).await } };
const _: () = { fn f<'s>(a0: &'s quorate::sim::TestCluster) -> std::vec::Vec<quorate::client::NodeId> { <quorate::sim::TestCluster>::nodes(a0) } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster) -> quorate::Client { <quorate::sim::TestCluster>::client(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster) -> quorate::client::NodeId { <quorate::sim::TestCluster>::leader(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster, a1: quorate::client::NodeId) { <quorate::sim::TestCluster>::kill(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster, a1: quorate::client::NodeId) { <quorate::sim::TestCluster>::restart(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster, a1: quorate::client::NodeId) { <quorate::sim::TestCluster>::cut_off(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster, a1: quorate::client::NodeId) { <quorate::sim::TestCluster>::reconnect(a0, a1).await } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::sim::TestCluster>; };
const _: () = { fn f(x: &actix_supervision::MailboxMetrics) { match x {
    actix_supervision::MailboxMetrics { capacity: f0, queued: f1, peak: f2, waiting_senders: f3, delivered: f4, refused: f5, dropped: f6, panicked: f7, .. } => { let _: *const usize = f0; let _: *const usize = f1; let _: *const usize = f2; let _: *const usize = f3; let _: *const u64 = f4; let _: *const u64 = f5; let _: *const u64 = f6; let _: *const u64 = f7; }
} } };
use quorate::job as _;
use quorate::job::Emitter as _;
const _: () = { fn f<'a, K, V>(x: &quorate::job::Emitter<'a, K, V>) { match x {
    quorate::job::Emitter { .. } => {  }
} } };
const _: () = { fn f<'s, K, V>(a0: &'s mut quorate::job::Emitter<'_, K, V>, a1: K, a2: V) { <quorate::job::Emitter<'_, K, V>>::emit(a0, a1, a2) } };
use quorate::job::MapReduce as _;
const _: () = { fn f<'a, K, V, L, W>(x: &quorate::job::MapReduce<'a, K, V, L, W>) { match x {
    quorate::job::MapReduce { .. } => {  }
} } };
const _: () = { fn f<'a, K, V, L, W>(a0: impl std::ops::FnMut(&str, &str, &mut quorate::job::Emitter<'_, K, V>) + 'a, a1: impl std::ops::FnMut(K, quorate::job::Values<'_, V>, &mut quorate::job::Emitter<'_, L, W>) + 'a) -> quorate::job::MapReduce<'a, K, V, L, W> where K: serde::ser::Serialize + serde::de::DeserializeOwned + std::cmp::Ord, V: serde::ser::Serialize + serde::de::DeserializeOwned, L: serde::ser::Serialize, W: serde::ser::Serialize { <quorate::job::MapReduce<'a, K, V, L, W>>::new(a0, a1) } };
const _: () = { fn f<'a, K, V, L, W>(a0: quorate::job::MapReduce<'a, K, V, L, W>, a1: impl std::ops::FnMut(V, V) -> V + 'a) -> quorate::job::MapReduce<'a, K, V, L, W> where K: serde::ser::Serialize + serde::de::DeserializeOwned + std::cmp::Ord, V: serde::ser::Serialize + serde::de::DeserializeOwned, L: serde::ser::Serialize, W: serde::ser::Serialize { <quorate::job::MapReduce<'a, K, V, L, W>>::combine(a0, a1) } };
const _: () = { fn f<'a, K, V, L, W>(a0: quorate::job::MapReduce<'a, K, V, L, W>) -> std::process::ExitCode where K: serde::ser::Serialize + serde::de::DeserializeOwned + std::cmp::Ord, V: serde::ser::Serialize + serde::de::DeserializeOwned, L: serde::ser::Serialize, W: serde::ser::Serialize { <quorate::job::MapReduce<'a, K, V, L, W>>::run(a0) } };
use quorate::job::Values as _;
const _: () = { fn f<'a, V>(x: &quorate::job::Values<'a, V>) { match x {
    quorate::job::Values { .. } => {  }
} } };
use quorate::node::config::HealingConfig as _;
const _: () = { fn f(x: &quorate::node::config::HealingConfig) { match x {
    quorate::node::config::HealingConfig { enabled: f0, max_per_day: f1, compare_interval_ms: f2, .. } => { let _: *const bool = f0; let _: *const u32 = f1; let _: *const u64 = f2; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::HealingConfig>; };
use quorate::node::config::ScrubConfig as _;
const _: () = { fn f(x: &quorate::node::config::ScrubConfig) { match x {
    quorate::node::config::ScrubConfig { interval_ms: f0, .. } => { let _: *const u64 = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::ScrubConfig>; };
use quorate::remote as _;
use quorate::remote::Bridge as _;
const _: () = { fn f(x: &quorate::remote::Bridge) { match x {
    quorate::remote::Bridge { .. } => {  }
} } };
const _: () = { async fn f(a0: &quorate::Client, a1: quorate::remote::BridgeOptions) -> std::io::Result<quorate::remote::Bridge> { <quorate::remote::Bridge>::bind(a0, a1).await } };
const _: () = { fn f<'s>(a0: &'s quorate::remote::Bridge) -> actix_supervision::AnyChild { <quorate::remote::Bridge>::child(a0) } };
const _: () = { fn f<'s, A>(a0: &'s quorate::remote::Bridge, a1: &str, a2: &actix_supervision::Address<A>) -> quorate::remote::Exposed<A> where A: actix::Actor<Context = actix::Context<A>> { <quorate::remote::Bridge>::expose::<A>(a0, a1, a2) } };
const _: () = { fn f<'s, A, F>(a0: &'s quorate::remote::Bridge, a1: &str, a2: F) -> quorate::remote::Singleton<A> where A: actix::Actor<Context = actix::Context<A>>, F: std::ops::Fn(quorate::client::Fence) -> A + std::marker::Send + std::marker::Sync + 'static { <quorate::remote::Bridge>::singleton::<A, F>(a0, a1, a2) } };
const _: () = { fn f<'s, M>(a0: &'s quorate::remote::Bridge, a1: &str) -> quorate::remote::Remote<M> where M: quorate::remote::RemoteMessage { <quorate::remote::Bridge>::remote::<M>(a0, a1) } };
const _: () = { async fn f<'s>(a0: &'s quorate::remote::Bridge, a1: &str) -> std::result::Result<quorate::remote::Members, quorate::remote::Reason> { <quorate::remote::Bridge>::members(a0, a1).await } };
const _: () = { fn f<'s>(a0: &'s quorate::remote::Bridge) -> &'s str { <quorate::remote::Bridge>::address(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Bridge>; };
use quorate::remote::BridgeOptions as _;
const _: () = { fn f(x: &quorate::remote::BridgeOptions) { match x {
    quorate::remote::BridgeOptions { listen: f0, advertise: f1, ttl: f2, transport: f3, .. } => { let _: *const std::string::String = f0; let _: *const std::option::Option<std::string::String> = f1; let _: *const std::time::Duration = f2; let _: *const std::option::Option<std::sync::Arc<dyn quorate::net::transport::Transport>> = f3; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::BridgeOptions>; };
use quorate::remote::Error as _;
const _: () = { fn f(x: &quorate::remote::Error) { match x {
    quorate::remote::Error::NotDelivered { 0: f0 } => { let _: *const quorate::remote::Reason = f0; }
    quorate::remote::Error::Maybe { 0: f0 } => { let _: *const quorate::remote::Reason = f0; }
    _ => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::remote::Error) -> bool { <quorate::remote::Error>::is_maybe(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::remote::Error) -> &'s quorate::remote::Reason { <quorate::remote::Error>::reason(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Error>; };
use quorate::remote::Exposed as _;
const _: () = { fn f<A>(x: &quorate::remote::Exposed<A>) where A: actix::Actor { match x {
    quorate::remote::Exposed { .. } => {  }
} } };
const _: () = { fn f<A, M>(a0: quorate::remote::Exposed<A>) -> quorate::remote::Exposed<A> where A: actix::Actor<Context = actix::Context<A>>, M: quorate::remote::RemoteMessage, A: actix::Handler<M> { <quorate::remote::Exposed<A>>::accept::<M>(a0) } };
use quorate::remote::Member as _;
const _: () = { fn f(x: &quorate::remote::Member) { match x {
    quorate::remote::Member { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::remote::Member) -> &'s str { <quorate::remote::Member>::address(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::Ord + std::cmp::PartialEq + std::cmp::PartialOrd + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Member>; };
use quorate::remote::Members as _;
const _: () = { fn f(x: &quorate::remote::Members) { match x {
    quorate::remote::Members { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::remote::Members) -> std::result::Result<std::vec::Vec<quorate::remote::Member>, quorate::remote::Reason> { <quorate::remote::Members>::next(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send>() {} let _ = f::<quorate::remote::Members>; };
use quorate::remote::Monitor as _;
const _: () = { fn f(x: &quorate::remote::Monitor) { match x {
    quorate::remote::Monitor { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::remote::Monitor) -> std::result::Result<quorate::remote::Presence, quorate::remote::Reason> { <quorate::remote::Monitor>::next(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::ops::Drop>() {} let _ = f::<quorate::remote::Monitor>; };
use quorate::remote::Presence as _;
const _: () = { fn f(x: &quorate::remote::Presence) { match x {
    quorate::remote::Presence::Connected { 0: f0 } => { let _: *const quorate::remote::Member = f0; }
    quorate::remote::Presence::Unreachable { 0: f0 } => { let _: *const quorate::remote::Member = f0; }
    quorate::remote::Presence::Gone => {  }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Presence>; };
use quorate::remote::Reason as _;
const _: () = { fn f(x: &quorate::remote::Reason) { match x {
    quorate::remote::Reason::NoProvider { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::remote::Reason::Unreachable { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::remote::Reason::Denied { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::remote::Reason::Store { 0: f0 } => { let _: *const quorate::Error = f0; }
    quorate::remote::Reason::InvalidName { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::remote::Reason::BridgeStopped => {  }
    quorate::remote::Reason::Full => {  }
    quorate::remote::Reason::Timeout => {  }
    quorate::remote::Reason::UnknownMessage { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::remote::Reason::BadMessage { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::remote::Reason::BadReply { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::remote::Reason::ActorEnded => {  }
    _ => {  }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Reason>; };
use quorate::remote::Remote as _;
const _: () = { fn f<M>(x: &quorate::remote::Remote<M>) { match x {
    quorate::remote::Remote { .. } => {  }
} } };
const _: () = { async fn f<'s, M>(a0: &'s quorate::remote::Remote<M>, a1: M) -> std::result::Result<<M as actix::Message>::Result, quorate::remote::Error> where M: quorate::remote::RemoteMessage { <quorate::remote::Remote<M>>::ask(a0, a1).await } };
const _: () = { async fn f<'s, M>(a0: &'s quorate::remote::Remote<M>, a1: M) -> std::result::Result<(), quorate::remote::Error> where M: quorate::remote::RemoteMessage { <quorate::remote::Remote<M>>::send(a0, a1).await } };
const _: () = { fn f<'s, M>(a0: &'s quorate::remote::Remote<M>, a1: M) -> std::result::Result<(), quorate::remote::Error> where M: quorate::remote::RemoteMessage { <quorate::remote::Remote<M>>::tell(a0, a1) } };
const _: () = { fn f<'s, M>(a0: &'s quorate::remote::Remote<M>, a1: impl std::convert::Into<std::option::Option<std::time::Duration>>) -> quorate::remote::Remote<M> where M: quorate::remote::RemoteMessage { <quorate::remote::Remote<M>>::with_deadline(a0, a1) } };
const _: () = { fn f<'s, M>(a0: &'s quorate::remote::Remote<M>, a1: &quorate::remote::Member) -> quorate::remote::Remote<M> where M: quorate::remote::RemoteMessage { <quorate::remote::Remote<M>>::to(a0, a1) } };
const _: () = { fn f<'s, M>(a0: &'s quorate::remote::Remote<M>) -> quorate::remote::Monitor where M: quorate::remote::RemoteMessage { <quorate::remote::Remote<M>>::monitor(a0) } };
use quorate::remote::RemoteMessage as _;
const _: () = { #[derive(serde::Serialize)] #[derive(serde::Deserialize)] struct S; impl quorate::remote::RemoteMessage for S {
    const NAME: &'static str = "";
}
const _: () = { fn f() { let _: *const &'static str = &<S as quorate::remote::RemoteMessage>::NAME; } };
impl actix::Message for S { type Result = (); }
};
use quorate::remote::Singleton as _;
const _: () = { fn f<A>(x: &quorate::remote::Singleton<A>) where A: actix::Actor { match x {
    quorate::remote::Singleton { .. } => {  }
} } };
const _: () = { fn f<A, M>(a0: quorate::remote::Singleton<A>) -> quorate::remote::Singleton<A> where A: actix::Actor<Context = actix::Context<A>>, M: quorate::remote::RemoteMessage, A: actix::Handler<M> { <quorate::remote::Singleton<A>>::accept::<M>(a0) } };
const _: () = { fn f<A>(a0: quorate::remote::Singleton<A>, a1: impl std::ops::Fn(actix_supervision::Child<A>) -> actix_supervision::Child<A> + std::marker::Send + std::marker::Sync + 'static) -> quorate::remote::Singleton<A> where A: actix::Actor<Context = actix::Context<A>> { <quorate::remote::Singleton<A>>::configure(a0, a1) } };
const _: () = { fn f(x: &quorate::rsm::Error) { match x {
    quorate::rsm::Error::Store { 0: f0 } => { let _: *const quorate::Error = f0; }
    quorate::rsm::Error::ReplyLost => {  }
    quorate::rsm::Error::Stopped { machine: f0, reason: f1, maybe: f2, .. } => { let _: *const std::string::String = f0; let _: *const quorate::rsm::Reason = f1; let _: *const bool = f2; }
    quorate::rsm::Error::Snapshot { machine: f0, message: f1, .. } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; }
    _ => {  }
} } };
const _: () = { fn f(x: &quorate::rsm::Reason) { match x {
    quorate::rsm::Reason::Panicked { position: f0, message: f1, .. } => { let _: *const u64 = f0; let _: *const std::string::String = f1; }
    quorate::rsm::Reason::UnknownCommand { position: f0, message: f1, .. } => { let _: *const u64 = f0; let _: *const std::string::String = f1; }
    quorate::rsm::Reason::NewerVersion { version: f0, supported: f1, .. } => { let _: *const u32 = f0; let _: *const u32 = f1; }
    quorate::rsm::Reason::UnknownSnapshot { position: f0, message: f1, .. } => { let _: *const u64 = f0; let _: *const std::string::String = f1; }
    quorate::rsm::Reason::Damaged { 0: f0 } => { let _: *const std::string::String = f0; }
    quorate::rsm::Reason::Refused { 0: f0 } => { let _: *const quorate::Error = f0; }
    quorate::rsm::Reason::OtherType { stored: f0, own: f1, .. } => { let _: *const std::string::String = f0; let _: *const std::string::String = f1; }
    quorate::rsm::Reason::OtherFirstState => {  }
    quorate::rsm::Reason::Diverged { position: f0, .. } => { let _: *const u64 = f0; }
    quorate::rsm::Reason::Replaced { position: f0, .. } => { let _: *const u64 = f0; }
    quorate::rsm::Reason::Closed => {  }
    _ => {  }
} } };
const _: () = { fn f<'s, M>(a0: &'s quorate::rsm::Replicated<M>) -> quorate::rsm::Status where M: quorate::rsm::StateMachine { <quorate::rsm::Replicated<M>>::status(a0) } };
const _: () = { async fn f<M>(a0: quorate::rsm::Replicated<M>) -> std::result::Result<(), quorate::rsm::Error> where M: quorate::rsm::StateMachine { <quorate::rsm::Replicated<M>>::close(a0).await } };
use quorate::rsm::Snapshot as _;
const _: () = { fn f(x: &quorate::rsm::Snapshot) { match x {
    quorate::rsm::Snapshot { position: f0, bytes: f1, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Snapshot>; };
const _: () = { #[derive(Default)] #[derive(serde::Serialize)] #[derive(serde::Deserialize)] struct S; impl quorate::rsm::StateMachine for S {
    type Command = ();
    type Reply = ();
    fn apply(self: &mut S, _: <S as quorate::rsm::StateMachine>::Command, _: &quorate::rsm::Meta) -> <S as quorate::rsm::StateMachine>::Reply { loop {} }
}
const _: () = { fn f() { let _: *const u32 = &<S as quorate::rsm::StateMachine>::VERSION; } };
const _: () = { fn f() { let _: *const &'static str = &<S as quorate::rsm::StateMachine>::KIND; } };
const _: () = { fn f() { let _: *const u64 = &<S as quorate::rsm::StateMachine>::SNAPSHOT_AFTER_BYTES; } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: <S as quorate::rsm::StateMachine>::Command, a2: &quorate::rsm::Meta) -> <S as quorate::rsm::StateMachine>::Reply { <S as quorate::rsm::StateMachine>::apply(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: u32, a2: &quorate::rsm::Meta) { <S as quorate::rsm::StateMachine>::upgrade(a0, a1, a2) } };
};
use quorate::rsm::Status as _;
const _: () = { fn f(x: &quorate::rsm::Status) { match x {
    quorate::rsm::Status { version: f0, position: f1, log_bytes: f2, snapshot: f3, snapshot_error: f4, stopped: f6, .. } => { let _: *const u32 = f0; let _: *const u64 = f1; let _: *const u64 = f2; let _: *const std::option::Option<quorate::rsm::Snapshot> = f3; let _: *const std::option::Option<std::string::String> = f4; let _: *const std::option::Option<quorate::rsm::Reason> = f6; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Status>; };
const _: () = { async fn f(a0: actix_supervision::Tree) -> std::result::Result<actix_supervision::App, actix_supervision::Exit> { <actix_supervision::Tree>::start_on_new_thread(a0).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>, a3: std::time::Duration) -> std::result::Result<quorate::client::Ephemeral, quorate::Error> { <quorate::Client>::ephemeral::<K, V>(a0, a1, a2, a3).await } };
use quorate::client::Ephemeral as _;
const _: () = { fn f(x: &quorate::client::Ephemeral) { match x {
    quorate::client::Ephemeral { .. } => {  }
} } };
const _: () = { async fn f(a0: quorate::client::Ephemeral) -> std::result::Result<(), quorate::Error> { <quorate::client::Ephemeral>::delete(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Ephemeral>; };
use quorate::node::config::HttpApi as _;
const _: () = { fn f(x: &quorate::node::config::HttpApi) { match x {
    quorate::node::config::HttpApi::Off => {  }
    quorate::node::config::HttpApi::Read => {  }
    quorate::node::config::HttpApi::Write => {  }
    _ => {  }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Copy + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::HttpApi>; };
use quorate::node::config::VolumeConfig as _;
const _: () = { fn f(x: &quorate::node::config::VolumeConfig) { match x {
    quorate::node::config::VolumeConfig { mount_point: f0, .. } => { let _: *const std::string::String = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::VolumeConfig>; };
const _: () = { fn f<'s>(a0: &'s quorate::remote::Bridge) -> quorate::remote::Status { <quorate::remote::Bridge>::status(a0) } };
const _: () = { fn f<'s, M>(a0: &'s quorate::remote::Remote<M>) -> quorate::remote::Remote<M> where M: quorate::remote::RemoteMessage { <quorate::remote::Remote<M>>::balanced(a0) } };
use quorate::remote::Status as _;
const _: () = { fn f(x: &quorate::remote::Status) { match x {
    quorate::remote::Status { is_ready: f0, unregistered: f1, has_own_thread: f2, connections: f3, queued: f4, open_asks: f5, sent: f6, failed: f7, received: f8, abandoned: f9, .. } => { let _: *const bool = f0; let _: *const std::vec::Vec<std::string::String> = f1; let _: *const bool = f2; let _: *const usize = f3; let _: *const usize = f4; let _: *const usize = f5; let _: *const u64 = f6; let _: *const u64 = f7; let _: *const u64 = f8; let _: *const u64 = f9; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Status>; };
const _: () = { async fn f<'s>(a0: &'s quorate::Client, a1: impl std::convert::Into<std::vec::Vec<u8>>) -> std::result::Result<quorate::client::Cache, quorate::Error> { <quorate::Client>::cache(a0, a1).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: impl quorate::client::IntoBytes<V>, a3: std::time::Duration) -> std::result::Result<quorate::client::Ephemeral, quorate::Error> { <quorate::Client>::exclusive_ephemeral::<K, V>(a0, a1, a2, a3).await } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: i64, a3: std::time::Duration) -> std::result::Result<i64, quorate::Error> { <quorate::Client>::incr_for::<K>(a0, a1, a2, a3).await } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl std::iter::IntoIterator<Item = impl quorate::client::IntoBytes<K>>) -> std::result::Result<std::vec::Vec<std::option::Option<quorate::client::Record>>, quorate::Error> { <quorate::Client>::get_many::<K>(a0, a1).await } };
const _: () = { async fn f<'s, K, V>(a0: &'s quorate::Client, a1: impl std::iter::IntoIterator<Item = (impl quorate::client::IntoBytes<K>,impl quorate::client::IntoBytes<V>,)>) -> std::result::Result<(), quorate::Error> { <quorate::Client>::put_many::<K, V>(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::Client) -> std::result::Result<(), quorate::Error> { <quorate::Client>::ping(a0).await } };
const _: () = { fn f(a0: quorate::ClientOptions, a1: impl std::convert::AsRef<std::path::Path>) -> std::io::Result<quorate::ClientOptions> { <quorate::ClientOptions>::with_token_file(a0, a1) } };
use quorate::client::Cache as _;
const _: () = { fn f(x: &quorate::client::Cache) { match x {
    quorate::client::Cache { .. } => {  }
} } };
const _: () = { fn f(a0: quorate::client::Cache, a1: std::time::Duration) -> quorate::client::Cache { <quorate::client::Cache>::with_max_age(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cache, a1: impl std::convert::AsRef<[u8]>) -> std::result::Result<std::option::Option<quorate::client::Record>, quorate::Error> { <quorate::client::Cache>::get(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cache) -> std::result::Result<quorate::client::CacheSnapshot, quorate::Error> { <quorate::client::Cache>::snapshot(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cache) -> std::time::Duration { <quorate::client::Cache>::age(a0) } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Cache) -> std::result::Result<(), quorate::Error> { <quorate::client::Cache>::sync(a0).await } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cache) -> quorate::client::CacheChanges { <quorate::client::Cache>::changes(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cache, a1: impl std::ops::FnMut(quorate::client::CacheUpdate) + std::marker::Send + 'static) -> std::result::Result<(), quorate::Error> { <quorate::client::Cache>::on_change(a0, a1) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Cache>; };
use quorate::client::CacheChanges as _;
const _: () = { fn f(x: &quorate::client::CacheChanges) { match x {
    quorate::client::CacheChanges { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s mut quorate::client::CacheChanges) -> std::option::Option<quorate::client::CacheUpdate> { <quorate::client::CacheChanges>::next(a0).await } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::CacheChanges>; };
use quorate::client::CacheSnapshot as _;
const _: () = { fn f(x: &quorate::client::CacheSnapshot) { match x {
    quorate::client::CacheSnapshot { .. } => {  }
} } };
const _: () = { fn f<'s>(a0: &'s quorate::client::CacheSnapshot, a1: impl std::convert::AsRef<[u8]>) -> std::option::Option<&'s quorate::client::Record> { <quorate::client::CacheSnapshot>::get(a0, a1) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::CacheSnapshot) -> impl std::iter::Iterator<Item = &'s quorate::client::Record> { <quorate::client::CacheSnapshot>::iter(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::CacheSnapshot) -> usize { <quorate::client::CacheSnapshot>::len(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::CacheSnapshot) -> bool { <quorate::client::CacheSnapshot>::is_empty(a0) } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::CacheSnapshot>; };
use quorate::client::CacheUpdate as _;
const _: () = { fn f(x: &quorate::client::CacheUpdate) { match x {
    quorate::client::CacheUpdate { events: f0, cursor: f1, is_reset: f2, .. } => { let _: *const std::vec::Vec<quorate::client::Event> = f0; let _: *const quorate::client::Cursor = f1; let _: *const bool = f2; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::CacheUpdate>; };
const _: () = { async fn f<'s, V>(a0: &'s quorate::client::Ephemeral, a1: impl quorate::client::IntoBytes<V>) -> std::result::Result<(), quorate::Error> { <quorate::client::Ephemeral>::set::<V>(a0, a1).await } };
const _: () = { fn f(x: &quorate::node::config::ClusterNode) { match x {
    quorate::node::config::ClusterNode { id: f0, address: f1, data_dir: f2, group: f3, zone: f4, .. } => { let _: *const quorate::client::NodeId = f0; let _: *const std::string::String = f1; let _: *const std::option::Option<std::path::PathBuf> = f2; let _: *const quorate::logic::ids::GroupId = f3; let _: *const std::string::String = f4; }
} } };
use quorate::node::config::LeadersConfig as _;
const _: () = { fn f(x: &quorate::node::config::LeadersConfig) { match x {
    quorate::node::config::LeadersConfig { hand_over_when_slow: f0, .. } => { let _: *const bool = f0; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::LeadersConfig>; };
const _: () = { fn f(x: &quorate::node::config::MemberConfig) { match x {
    quorate::node::config::MemberConfig { name: f0, client_urls: f1, found_with_majority: f2, zone: f3, .. } => { let _: *const std::string::String = f0; let _: *const std::vec::Vec<std::string::String> = f1; let _: *const bool = f2; let _: *const std::string::String = f3; }
} } };
const _: () = { fn f<A>(a0: quorate::remote::Exposed<A>, a1: usize) -> quorate::remote::Exposed<A> where A: actix::Actor<Context = actix::Context<A>> { <quorate::remote::Exposed<A>>::max_unfinished(a0, a1) } };
const _: () = { fn f<A>(a0: quorate::remote::Singleton<A>, a1: usize) -> quorate::remote::Singleton<A> where A: actix::Actor<Context = actix::Context<A>> { <quorate::remote::Singleton<A>>::max_unfinished(a0, a1) } };
const _: () = { fn f(x: &quorate::remote::Status) { match x {
    quorate::remote::Status { is_ready: f0, is_serving: f1, unregistered: f2, has_own_thread: f3, connections: f4, queued: f5, open_asks: f6, sent: f7, failed: f8, received: f9, abandoned: f10, .. } => { let _: *const bool = f0; let _: *const bool = f1; let _: *const std::vec::Vec<std::string::String> = f2; let _: *const bool = f3; let _: *const usize = f4; let _: *const usize = f5; let _: *const usize = f6; let _: *const u64 = f7; let _: *const u64 = f8; let _: *const u64 = f9; let _: *const u64 = f10; }
} } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>) -> std::result::Result<quorate::client::Cache, quorate::Error> { <quorate::Client>::cache::<K>(a0, a1).await } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: usize) -> std::result::Result<std::vec::Vec<quorate::client::KeyChange>, quorate::Error> { <quorate::Client>::history::<K>(a0, a1, a2).await } };
const _: () = { fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>) -> quorate::client::Election { <quorate::Client>::election::<K>(a0, a1) } };
const _: () = { fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>) -> quorate::client::Lock { <quorate::Client>::lock::<K>(a0, a1) } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>) -> std::result::Result<quorate::client::LockStatus, quorate::Error> { <quorate::Client>::lock_status::<K>(a0, a1).await } };
const _: () = { fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: std::time::Duration) -> quorate::client::Once { <quorate::Client>::once::<K>(a0, a1, a2) } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>) -> std::result::Result<u64, quorate::Error> { <quorate::Client>::delete_prefix::<K>(a0, a1).await } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::Client, a1: impl quorate::client::IntoBytes<K>, a2: quorate::client::Revision) -> std::result::Result<std::option::Option<quorate::client::Record>, quorate::Error> { <quorate::Client>::get_at::<K>(a0, a1, a2).await } };
const _: () = { fn f() -> std::result::Result<quorate::ClientOptions, quorate::Error> { <quorate::ClientOptions>::from_env() } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::convert::From<quorate::client::KvError> + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::Error>; };
const _: () = { fn f(a0: quorate::client::Cache) -> quorate::client::CacheChanges { <quorate::client::Cache>::into_changes(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Cache, a1: impl std::ops::FnMut(quorate::client::CacheUpdate) + std::marker::Send + 'static) -> std::result::Result<quorate::client::CacheSubscription, quorate::Error> { <quorate::client::Cache>::subscribe(a0, a1) } };
const _: () = { fn f<T: futures_util::Stream + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::CacheChanges>; };
use quorate::client::CacheSubscription as _;
const _: () = { fn f(x: &quorate::client::CacheSubscription) { match x {
    quorate::client::CacheSubscription { .. } => {  }
} } };
const _: () = { fn f<T: std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::CacheSubscription>; };
const _: () = { async fn f<'s, K>(a0: &'s quorate::client::Election, a1: impl quorate::client::IntoBytes<K>) -> std::result::Result<quorate::client::Leadership, quorate::Error> { <quorate::client::Election>::campaign::<K>(a0, a1).await } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Ephemeral) -> impl std::future::Future<Output = ()> + use<> { <quorate::client::Ephemeral>::lost(a0) } };
const _: () = { fn f<'s>(a0: &'s quorate::client::Ephemeral) -> bool { <quorate::client::Ephemeral>::is_lost(a0) } };
use quorate::client::KeyChange as _;
const _: () = { fn f(x: &quorate::client::KeyChange) { match x {
    quorate::client::KeyChange { event: f0, time: f1, by: f2, is_expiry: f3, .. } => { let _: *const quorate::client::Event = f0; let _: *const std::option::Option<std::time::SystemTime> = f1; let _: *const std::option::Option<std::string::String> = f2; let _: *const bool = f3; }
} } };
const _: () = { fn f<T: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::KeyChange>; };
const _: () = { fn f(x: &quorate::client::LeaseStatus) { match x {
    quorate::client::LeaseStatus { lease: f0, ttl_ms: f1, left_ms: f2, owner: f3, unowned: f4, user: f5, host: f6, .. } => { let _: *const quorate::client::LeaseId = f0; let _: *const u64 = f1; let _: *const u64 = f2; let _: *const std::string::String = f3; let _: *const bool = f4; let _: *const std::string::String = f5; let _: *const std::string::String = f6; }
} } };
const _: () = { fn f(a0: quorate::client::Lock, a1: u32) -> quorate::client::Lock { <quorate::client::Lock>::with_limit(a0, a1) } };
const _: () = { fn f<K>(a0: quorate::client::Lock, a1: impl quorate::client::IntoBytes<K>) -> quorate::client::Lock { <quorate::client::Lock>::with_owner::<K>(a0, a1) } };
use quorate::client::Once as _;
const _: () = { fn f(x: &quorate::client::Once) { match x {
    quorate::client::Once { .. } => {  }
} } };
const _: () = { fn f(a0: quorate::client::Once, a1: std::time::Duration) -> quorate::client::Once { <quorate::client::Once>::with_ttl(a0, a1) } };
const _: () = { fn f<K>(a0: quorate::client::Once, a1: impl quorate::client::IntoBytes<K>) -> quorate::client::Once { <quorate::client::Once>::with_owner::<K>(a0, a1) } };
const _: () = { async fn f<'s, T, E, F>(a0: &'s quorate::client::Once, a1: impl std::ops::FnOnce(quorate::client::Fence) -> F) -> std::result::Result<std::option::Option<T>, E> where F: std::future::Future<Output = std::result::Result<T, E>>, E: std::convert::From<quorate::Error> { <quorate::client::Once>::run::<T, E, F>(a0, a1).await } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::client::Once>; };
const _: () = { fn f<K>(a0: impl quorate::client::IntoBytes<K>) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::key::<K>(a0) } };
const _: () = { fn f<K>(a0: impl quorate::client::IntoBytes<K>) -> quorate::client::WatchOptions { <quorate::client::WatchOptions>::prefix::<K>(a0) } };
use quorate::node::config::RequestsConfig as _;
const _: () = { fn f(x: &quorate::node::config::RequestsConfig) { match x {
    quorate::node::config::RequestsConfig { slow_ms: f0, large_bytes: f1, .. } => { let _: *const u64 = f0; let _: *const u64 = f1; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::RequestsConfig>; };
use quorate::node::config::UpgradeConfig as _;
const _: () = { fn f<T: serde::de::DeserializeOwned + std::clone::Clone + std::cmp::PartialEq + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::node::config::UpgradeConfig>; };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Error>; };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::remote::Reason>; };
const _: () = { fn f(x: &quorate::remote::Status) { match x {
    quorate::remote::Status { is_ready: f0, is_serving: f1, unregistered: f2, has_own_thread: f3, connections: f4, queued: f5, open_asks: f6, sent: f7, failed: f8, received: f9, abandoned: f10, dropped: f11, .. } => { let _: *const bool = f0; let _: *const bool = f1; let _: *const std::vec::Vec<std::string::String> = f2; let _: *const bool = f3; let _: *const usize = f4; let _: *const usize = f5; let _: *const usize = f6; let _: *const u64 = f7; let _: *const u64 = f8; let _: *const u64 = f9; let _: *const u64 = f10; let _: *const u64 = f11; }
} } };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::convert::From<quorate::Error> + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Error>; };
const _: () = { fn f<T: serde::de::DeserializeOwned + serde::ser::Serialize + std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::rsm::Reason>; };
use quorate::sim::Process as _;
const _: () = { fn f(x: &quorate::sim::Process) { match x {
    quorate::sim::Process { .. } => {  }
} } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::kill(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::restart(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::pause(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::resume(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::cut_off(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::lose_replies(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::reconnect(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process, a1: &str) { <quorate::sim::Process>::crash_actor(a0, a1).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::finished(a0).await } };
const _: () = { fn f<T: std::clone::Clone + std::fmt::Debug>() {} let _ = f::<quorate::sim::Process>; };
use quorate::sim::Simulation as _;
const _: () = { fn f(x: &quorate::sim::Simulation) { match x {
    quorate::sim::Simulation { .. } => {  }
} } };
const _: () = { fn f() -> quorate::sim::Simulation { <quorate::sim::Simulation>::new() } };
const _: () = { fn f(a0: quorate::sim::Simulation, a1: std::ops::Range<u64>) -> quorate::sim::Simulation { <quorate::sim::Simulation>::seeds(a0, a1) } };
const _: () = { fn f(a0: quorate::sim::Simulation, a1: u64) -> quorate::sim::Simulation { <quorate::sim::Simulation>::nodes(a0, a1) } };
const _: () = { fn f(a0: quorate::sim::Simulation, a1: u32) -> quorate::sim::Simulation { <quorate::sim::Simulation>::shards(a0, a1) } };
const _: () = { fn f(a0: quorate::sim::Simulation, a1: std::time::Duration) -> quorate::sim::Simulation { <quorate::sim::Simulation>::time_limit(a0, a1) } };
const _: () = { fn f<T>(a0: quorate::sim::Simulation, a1: impl std::ops::AsyncFn(quorate::sim::TestCluster) -> T) where T: std::process::Termination + std::fmt::Debug { <quorate::sim::Simulation>::run::<T>(a0, a1) } };
const _: () = { fn f<T: std::clone::Clone + std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync>() {} let _ = f::<quorate::sim::Simulation>; };
const _: () = { fn f<'s, T>(a0: &'s quorate::sim::TestCluster, a1: &str, a2: impl std::ops::AsyncFn(quorate::Client) -> T + 'static) -> quorate::sim::Process where T: std::process::Termination + std::fmt::Debug { <quorate::sim::TestCluster>::process::<T>(a0, a1, a2) } };
const _: () = { async fn f<'s, T>(a0: &'s quorate::sim::TestCluster, a1: impl std::future::Future<Output = T>) -> T { <quorate::sim::TestCluster>::with_faults::<T>(a0, a1).await } };
const _: () = { fn f<'s>(a0: &'s quorate::Client) -> u64 { <quorate::Client>::unix_time_ms(a0) } };
const _: () = { async fn f<'s, K>(a0: &'s quorate::client::Election, a1: impl quorate::client::IntoBytes<K>, a2: impl std::convert::Into<std::option::Option<std::time::Duration>>) -> std::result::Result<std::option::Option<quorate::client::Leadership>, quorate::Error> { <quorate::client::Election>::campaign_within::<K>(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::client::Lock, a1: impl std::convert::Into<std::option::Option<std::time::Duration>>) -> std::result::Result<std::option::Option<quorate::client::LockGuard>, quorate::Error> { <quorate::client::Lock>::acquire_within(a0, a1).await } };
use quorate::node::exit::INCONCLUSIVE as _;
const _: () = { fn f() { let _: *const u8 = &quorate::node::exit::INCONCLUSIVE; } };
const _: () = { #[derive(Default)] #[derive(serde::Serialize)] #[derive(serde::Deserialize)] struct S; impl quorate::rsm::StateMachine for S {
    type Command = ();
    type Reply = ();
    fn apply(self: &mut S, _: <S as quorate::rsm::StateMachine>::Command, _: &quorate::rsm::Meta) -> <S as quorate::rsm::StateMachine>::Reply { loop {} }
}
const _: () = { fn f() { let _: *const u32 = &<S as quorate::rsm::StateMachine>::VERSION; } };
const _: () = { fn f() { let _: *const &'static str = &<S as quorate::rsm::StateMachine>::KIND; } };
const _: () = { fn f() { let _: *const u64 = &<S as quorate::rsm::StateMachine>::SNAPSHOT_AFTER_BYTES; } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: <S as quorate::rsm::StateMachine>::Command, a2: &quorate::rsm::Meta) -> <S as quorate::rsm::StateMachine>::Reply { <S as quorate::rsm::StateMachine>::apply(a0, a1, a2) } };
const _: () = { fn f<'s>(a0: &'s mut S, a1: u32, a2: &quorate::rsm::Meta) { <S as quorate::rsm::StateMachine>::upgrade(a0, a1, a2) } };
const _: () = { fn f(a0: &<S as quorate::rsm::StateMachine>::Reply, a1: &<S as quorate::rsm::StateMachine>::Reply) -> std::option::Option<bool> { <S as quorate::rsm::StateMachine>::replies_match(a0, a1) } };
};
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process) { <quorate::sim::Process>::stop(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::Process, a1: i64) { <quorate::sim::Process>::skew_clock(a0, a1).await } };
const _: () = { fn f(a0: quorate::sim::Simulation) -> quorate::sim::Simulation { <quorate::sim::Simulation>::strict(a0) } };
const _: () = { async fn f(a0: u64) -> quorate::sim::TestCluster { <quorate::sim::TestCluster>::start_with_jobs(a0).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster, a1: quorate::client::NodeId, a2: &str) { <quorate::sim::TestCluster>::crash_actor(a0, a1, a2).await } };
const _: () = { async fn f<'s>(a0: &'s quorate::sim::TestCluster, a1: &quorate::Client) { <quorate::sim::TestCluster>::crash_clerk(a0, a1).await } };
use quorate::sim::stop_requested as _;
const _: () = { fn f() -> impl std::future::Future<Output = ()> + std::marker::Send + 'static { quorate::sim::stop_requested() } };
