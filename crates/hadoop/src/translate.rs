//! Translates the options and properties of Hadoop Streaming into a job.

use std::path::Path;

use quorate_mapreduce::hadoop_classes::{AGGREGATE, AGGREGATE_COMBINER, IDENTITY};
use quorate_mapreduce::logic::job::{Function, Job, Limits, Role};
use quorate_mapreduce::logic::key_fields::KeyField;
use quorate_mapreduce::logic::naming::Codec;
use quorate_mapreduce::logic::order::KeyOrder;
use quorate_mapreduce::logic::streaming::{Cut, Hash, RecordKey, Streaming};

use super::BLOCK_BYTES;
use super::command::Commands;
use super::options::{Options, Shipped};
use super::paths::{FileSystem, ROOT_VARIABLE, USER_VARIABLE, utf8};
use super::properties::Properties;
use crate::Error;

const DEFAULT_TIMEOUT_MS: u64 = 600_000;
/// Stands for no timeout: a hundred years.
const NO_TIMEOUT_MS: u64 = 100 * 365 * 24 * 3_600_000;
/// A longer list of inputs or files is not put into the environment, where it could keep commands from starting.
const MAX_INPUT_LIST_BYTES: usize = 20_000;

const COMPARATOR: &str = "mapreduce.job.output.key.comparator.class";
const COMPARATOR_OPTIONS: &str = "mapreduce.partition.keycomparator.options";
const PARTITIONER_OPTIONS: &str = "mapreduce.partition.keypartitioner.options";
const PARTITION_FIELDS: &str = "num.key.fields.for.partition";
const KEY_SEPARATOR: &str = "mapreduce.map.output.key.field.separator";
const KEY_CLASS: &str = "mapreduce.map.output.key.class";
const CODEC: &str = "mapreduce.output.fileoutputformat.compress.codec";
/// The properties that list shipped files, each with whether these are archives.
const CACHES: [(&str, bool); 2] =
    [("mapreduce.job.cache.files", false), ("mapreduce.job.cache.archives", true)];

/// A job without its inputs and files, which have yet to be found, and what else its command line asks for.
pub struct Translation {
    pub job: Job,
    /// The command line without its properties.
    pub options: Options,
    /// The output as the user wrote it.
    pub output: String,
    pub file_system: FileSystem,
    /// Whether the output has the file `_SUCCESS`.
    pub(super) marks_success: bool,
    /// Warnings for the user.
    pub notes: Vec<String>,
    /// The number of map tasks that the user would like to have.
    maps: u64,
    min_split_bytes: u64,
}

impl Translation {
    /// Whether the lines of the output are thrown away.
    pub(super) fn discards_output(&self) -> bool {
        self.options.output_format.as_deref().map(class) == Some("NullOutputFormat")
    }

    /// Sets the size of the splits, for an input of this size, unless the input format has set it.
    pub(super) fn divide(&mut self, input_bytes: u64) {
        if self.job.limits.lines_per_task.is_none() && self.job.limits.split_bytes.is_none() {
            let wanted = input_bytes.div_ceil(self.maps.max(1)).min(BLOCK_BYTES);
            self.job.limits.split_bytes = Some(wanted.max(self.min_split_bytes).max(1));
        }
    }
}

/// Translates a command line. `id` becomes the ID of the job.
pub fn translate(
    mut options: Options,
    mut file_system: FileSystem,
    id: &str,
    on_cluster: bool,
) -> Result<Translation, Error> {
    let mut properties = std::mem::take(&mut options.properties);
    properties.check()?;
    file_system.set_default(&mut properties)?;
    if options.inputs.is_empty() {
        return Err(Error::invalid("Required argument: -input <name>"));
    }
    let output = options.output.clone().filter(|output| !output.is_empty());
    let output = output.ok_or_else(|| Error::invalid("Required argument: -output <name>"))?;
    for (name, is_archive) in CACHES {
        options.shipped.extend(Shipped::list(&properties.text(name).unwrap_or_default(), is_archive, false));
    }
    let name = properties.text("mapreduce.job.name").unwrap_or_else(|| "streamjob".to_owned());
    let directory = utf8(&file_system.path(&output)?)?;
    let job = Job::new(name, options.inputs.clone(), builtin(IDENTITY), builtin("pairs"), directory);
    let root = file_system.root.as_deref().map(utf8).transpose()?;
    let rules = lines(&mut properties, id, root)?;
    let mut translator = Translator { options: &options, properties, job, rules, notes: Vec::new() };
    translator.input_format()?;
    translator.output_format()?;
    translator.functions(on_cluster)?;
    if translator.job.reducers != Some(0) {
        translator.order()?;
        translator.partitions()?;
    }
    translator.limits()?;
    translator.environment(&file_system);

    let Translator { mut properties, mut job, rules, mut notes, .. } = translator;
    job.options.streaming = Some(rules);
    job.options.isolated = true;
    job.end_lines_at_cr();
    job.check().map_err(Error::invalid)?;
    let maps = properties.number("mapreduce.job.maps")?.unwrap_or(1);
    let min_split_bytes = properties.number("mapreduce.input.fileinputformat.split.minsize")?.unwrap_or(0);
    let marks_success = properties.flag("mapreduce.fileoutputcommitter.marksuccessfuljobs").unwrap_or(true);
    notes.append(&mut properties.notes);
    let ignored: Vec<String> = options.ignored.iter().cloned().chain(properties.ignored()).collect();
    if !ignored.is_empty() {
        notes.push(format!("ignored, because they do not change the result: {}", ignored.join(", ")));
    }
    Ok(Translation { job, options, output, file_system, marks_success, notes, maps, min_split_bytes })
}

fn builtin(name: &str) -> Function {
    Function::builtin(name, Vec::new())
}

/// Returns the name of a class without its package, if it comes with Hadoop. Most have an old and a new package.
fn class(name: &str) -> &str {
    let name = name.trim();
    if name.starts_with("org.apache.hadoop.") { name.rsplit('.').next().unwrap_or(name) } else { name }
}

/// Whether a command is more likely a Java class, such as `com.example.Mapper`.
fn is_class(command: &str) -> bool {
    let parts: Vec<&str> = command.split('.').collect();
    parts.len() > 2
        && parts
            .iter()
            .all(|part| !part.is_empty() && part.chars().all(|c| c.is_alphanumeric() || "_$".contains(c)))
        && parts[parts.len() - 1].starts_with(char::is_uppercase)
        && parts[parts.len() - 1].len() > 1
        && !Path::new(command).exists()
}

fn separator(properties: &mut Properties, name: &str) -> String {
    properties.text(name).unwrap_or_else(|| "\t".to_owned())
}

/// Returns the separators of a job with the default input format.
fn lines(properties: &mut Properties, id: &str, root: Option<String>) -> Result<Streaming, Error> {
    let mut cut = |phase: &str| -> Result<Cut, Error> {
        let separator = separator(properties, &format!("stream.{phase}.output.field.separator"));
        let key_fields = properties.number(&format!("stream.num.{phase}.output.key.fields"))?.unwrap_or(1);
        Ok(Cut { separator, key_fields })
    };
    let map_output = cut("map")?;
    let reduce_output = cut("reduce")?;
    Ok(Streaming {
        id: id.to_owned(),
        root,
        record: RecordKey::Offset,
        map_input: None,
        map_output,
        reduce_input: separator(properties, "stream.reduce.input.field.separator"),
        reduce_output,
        output: separator(properties, "mapreduce.output.textoutputformat.separator"),
        hash: Hash::Text,
    })
}

/// Applies the property for the end of a record.
fn set_delimiter(job: &mut Job, properties: &mut Properties) {
    let Some(delimiter) = properties.text("textinputformat.record.delimiter") else {
        return;
    };
    // Whether two occurrences of a delimiter such as an empty line overlap can only be told from the start of a file.
    let bytes = delimiter.as_bytes();
    let whole_files = (1..bytes.len()).any(|length| bytes.ends_with(&bytes[..length]));
    job.options.record_delimiter = Some(delimiter);
    job.options.whole_files |= whole_files;
}

struct Translator<'a> {
    options: &'a Options,
    properties: Properties,
    job: Job,
    rules: Streaming,
    notes: Vec<String>,
}

impl Translator<'_> {
    /// Translates the format of the input.
    fn input_format(&mut self) -> Result<(), Error> {
        let Self { options, properties, job, rules, .. } = self;
        let format = options.input_format.as_deref().unwrap_or("TextInputFormat");
        match class(format) {
            "TextInputFormat" => set_delimiter(job, properties),
            "CombineTextInputFormat" => {
                set_delimiter(job, properties);
                job.options.combines_files = true;
                let most = properties.number("mapreduce.input.fileinputformat.split.maxsize")?;
                job.limits.split_bytes = Some(most.filter(|most| *most > 0).unwrap_or(u64::MAX));
            }
            "KeyValueTextInputFormat" => {
                let name = "mapreduce.input.keyvaluelinerecordreader.key.value.separator";
                // Hadoop uses only the first character.
                rules.record = RecordKey::Before(separator(properties, name).chars().take(1).collect());
            }
            "NLineInputFormat" => {
                let lines = properties.number("mapreduce.input.lineinputformat.linespermap")?;
                job.limits.lines_per_task = Some(lines.unwrap_or(1));
            }
            _ => {
                return Err(Error::Invalid(format!(
                    "-inputformat {format} is not supported; the formats are TextInputFormat, CombineTextInputFormat, \
                     KeyValueTextInputFormat and NLineInputFormat"
                )));
            }
        }
        if !properties.flag("stream.map.input.ignoreKey").unwrap_or(class(format) == "TextInputFormat") {
            rules.map_input = Some(separator(properties, "stream.map.input.field.separator"));
        }
        Ok(())
    }

    /// Translates the format of the output.
    fn output_format(&mut self) -> Result<(), Error> {
        let Self { options, properties, job, .. } = self;
        job.compress = properties.flag("mapreduce.map.output.compress").unwrap_or(false);
        let format = options.output_format.as_deref().unwrap_or("TextOutputFormat");
        match class(format) {
            "TextOutputFormat" => {}
            "NullOutputFormat" => return Ok(()),
            _ => {
                return Err(Error::Invalid(format!(
                    "-outputformat {format} is not supported; the formats are TextOutputFormat and NullOutputFormat"
                )));
            }
        }
        if properties.flag("mapreduce.output.fileoutputformat.compress") == Some(true) {
            job.compress_output(match properties.word(CODEC).as_deref().map(class) {
                None | Some("DefaultCodec" | "DeflateCodec") => Codec::Deflate,
                Some("GzipCodec") => Codec::Gzip,
                Some("BZip2Codec") => Codec::Bzip2,
                Some("ZStandardCodec") => Codec::Zstd,
                Some(_) => {
                    return Err(Error::Invalid(format!(
                        "{} is not supported; the codecs are GzipCodec, DefaultCodec, BZip2Codec and ZStandardCodec",
                        properties.shown(CODEC)
                    )));
                }
            });
        }
        Ok(())
    }

    /// Translates the mapper, the combiner, the reducer, and the number of reducers.
    fn functions(&mut self, on_cluster: bool) -> Result<(), Error> {
        let options = self.options;
        let reducers = self.properties.number("mapreduce.job.reduces")?;
        let reducers = match &options.reducers {
            _ if options.reducer.as_deref() == Some("NONE") => 0,
            Some(text) => text
                .parse()
                .map_err(|_| Error::Invalid(format!("-numReduceTasks {text:?} is not a valid number")))?,
            None => reducers.unwrap_or(1),
        };
        self.job.reducers = Some(reducers);
        let commands = Commands {
            shipped: &options.shipped,
            run_here: options.shipped.is_empty() && !on_cluster,
            check_exit: self.properties.flag("stream.non.zero.exit.is.failure").unwrap_or(true),
        };
        if reducers > 0 {
            if options.reducer.as_ref().is_some_and(|reducer| reducer.eq_ignore_ascii_case("aggregate")) {
                self.job.combiner = Some(builtin(AGGREGATE_COMBINER));
                self.job.reducer = builtin(AGGREGATE);
            } else {
                self.job.combiner = self.function(Role::Combiner, options.combiner.as_deref(), &commands)?;
                let reducer = self.function(Role::Reducer, options.reducer.as_deref(), &commands)?;
                self.job.reducer = reducer.unwrap_or_else(|| builtin("pairs"));
            }
        }
        let key_class = self.properties.word(KEY_CLASS);
        match (self.function(Role::Mapper, options.mapper.as_deref(), &commands)?, &self.rules.record) {
            (Some(mapper), _) => self.job.mapper = mapper,
            (None, RecordKey::Before(separator)) => {
                self.job.mapper = Function::builtin(IDENTITY, vec![separator.clone()]);
            }
            (None, RecordKey::Offset) => {
                let takes_numbers = match key_class.as_deref().map(class) {
                    None => self.job.reducer == builtin("pairs") && self.job.combiner.is_none(),
                    Some(class) => class == "LongWritable",
                };
                if reducers > 0 && !takes_numbers {
                    return Err(Error::invalid(
                        "the identity mapper makes the offset of each line its key, which fails in Hadoop \
                                where keys must be text; use -mapper cat, or -inputformat KeyValueTextInputFormat",
                    ));
                }
                self.job.order.numeric = reducers > 0;
                self.rules.hash = Hash::Long;
            }
        }
        Ok(())
    }

    /// Returns the function for an option, or `None` for the identity.
    fn function(
        &mut self,
        role: Role,
        text: Option<&str>,
        commands: &Commands<'_>,
    ) -> Result<Option<Function>, Error> {
        // Hadoop drops an empty setting on the way to the tasks. Only the mapper then fails.
        let Some(text) = text.filter(|text| role == Role::Mapper || !text.is_empty()) else {
            return Ok(None);
        };
        let is_shipped = |shipped: &Shipped| shipped.name.as_ref().unwrap_or(&shipped.path).ends_with(text);
        if is_class(text) && !commands.shipped.iter().any(is_shipped) {
            return match (role, class(text)) {
                (Role::Mapper, "IdentityMapper") | (Role::Combiner | Role::Reducer, "IdentityReducer") => {
                    Ok(None)
                }
                (Role::Combiner, "ValueAggregatorCombiner") => Ok(Some(builtin(AGGREGATE_COMBINER))),
                (Role::Reducer, "ValueAggregatorReducer") => Ok(Some(builtin(AGGREGATE))),
                _ => Err(Error::Invalid(format!(
                    "-{role} {text} is a Java class, which is not supported; use a command"
                ))),
            };
        }
        let own = self.properties.text(if role == Role::Reducer {
            "mapreduce.reduce.env"
        } else {
            "mapreduce.map.env"
        });
        let variables = own.or(self.properties.text("mapred.child.env")).unwrap_or_default();
        Ok(Some(Function::command(commands.line(text, &variables, &mut self.notes)?)))
    }

    /// Translates the comparator.
    fn order(&mut self) -> Result<(), Error> {
        match self.properties.word(COMPARATOR).as_deref().map(class) {
            None | Some("Text$Comparator") => {
                self.note_unused(COMPARATOR_OPTIONS, &format!("-D {COMPARATOR}"))
            }
            Some("KeyFieldBasedComparator") => {
                let (fields, order) = self.key_options(COMPARATOR_OPTIONS)?;
                self.job.order = order;
                if !fields.is_empty() {
                    let separator = self.key_separator(&fields);
                    self.job.sort_by_fields(&separator, &fields);
                }
            }
            Some(_) => {
                let shown = self.properties.shown(COMPARATOR);
                return Err(Error::Invalid(format!(
                    "{shown} is not supported; the only comparator is KeyFieldBasedComparator"
                )));
            }
        }
        Ok(())
    }

    /// Translates the partitioner.
    fn partitions(&mut self) -> Result<(), Error> {
        let property = self.properties.word("mapred.partitioner.class");
        let name =
            self.options.partitioner.clone().or(property).unwrap_or_else(|| "HashPartitioner".to_owned());
        match class(&name) {
            "HashPartitioner" => {
                self.note_unused(PARTITIONER_OPTIONS, "-partitioner");
                self.note_unused(PARTITION_FIELDS, "-partitioner");
            }
            "KeyFieldBasedPartitioner" => {
                let fields = match self.properties.number::<u32>(PARTITION_FIELDS)? {
                    Some(0) => Vec::new(),
                    Some(last) => vec![format!("1,{last}").parse().map_err(Error::invalid)?],
                    None => self.key_options(PARTITIONER_OPTIONS)?.0,
                };
                if fields.is_empty() {
                    self.rules.hash = Hash::String;
                } else {
                    let separator = self.key_separator(&fields);
                    self.job.partition_by_fields(&separator, &fields);
                }
            }
            _ => {
                return Err(Error::Invalid(format!(
                    "-partitioner {name} is not supported; the partitioners are HashPartitioner and \
                     KeyFieldBasedPartitioner"
                )));
            }
        }
        Ok(())
    }

    /// Warns of a property for a class that the job does not use. Hadoop ignores it in silence.
    fn note_unused(&mut self, name: &str, option: &str) {
        if self.properties.text(name).is_some() {
            let shown = self.properties.shown(name);
            self.notes.push(format!(
                "as in Hadoop, {shown} has no effect unless {option} names a KeyFieldBased class"
            ));
        }
    }

    /// Parses options such as `-k1,1 -k2,2nr`. Returns the fields, and the order of those that have none of their own.
    fn key_options(&mut self, name: &str) -> Result<(Vec<KeyField>, KeyOrder), Error> {
        let text = self.properties.text(name).unwrap_or_default();
        let shown = self.properties.shown(name);
        let mut fields = Vec::new();
        let mut order = KeyOrder::default();
        let mut words = text.split_whitespace();
        while let Some(word) = words.next() {
            if let Some(field) = word.strip_prefix("-k") {
                let field = if field.is_empty() { words.next().unwrap_or_default() } else { field };
                fields.push(field.parse().map_err(|error| Error::Invalid(format!("{shown}: {error}")))?);
            } else if ["-n", "-r", "-nr"].contains(&word) {
                order.numeric |= word.contains('n');
                order.reverse |= word.contains('r');
            } else {
                self.notes.push(format!(
                    "as in Hadoop, {word:?} in {shown} has no effect; write -k, -n, -r or -nr"
                ));
            }
        }
        if fields.is_empty() && !text.is_empty() {
            fields.push(KeyField::WHOLE);
        }
        Ok((fields, order))
    }

    /// Returns the separator within keys, and warns if keys cannot have these fields.
    fn key_separator(&mut self, fields: &[KeyField]) -> String {
        let separator = separator(&mut self.properties, KEY_SEPARATOR);
        let last = fields.iter().map(|field| field.last_field()).max().unwrap_or(0);
        let cut = &self.rules.map_output;
        if self.job.runs_commands() && separator == cut.separator && last > cut.key_fields.max(1) {
            self.notes.push(format!(
                "field {last} is not part of the key, so it has no effect; add -D \
                 stream.num.map.output.key.fields={last}"
            ));
        }
        separator
    }

    /// Translates the limits of tasks.
    fn limits(&mut self) -> Result<(), Error> {
        let Self { properties, job, .. } = self;
        job.limits.task_timeout_ms = match properties.number::<i64>("mapreduce.task.timeout")? {
            None => DEFAULT_TIMEOUT_MS,
            Some(..=0) => NO_TIMEOUT_MS,
            Some(ms) => ms.unsigned_abs().clamp(100, NO_TIMEOUT_MS),
        };
        let attempts = properties.number("mapreduce.map.maxattempts")?;
        let attempts = attempts.max(properties.number("mapreduce.reduce.maxattempts")?);
        job.limits.attempts = attempts.unwrap_or(job.limits.attempts);
        job.limits.max_record_bytes = *Limits::RECORD_BYTES.end();
        Ok(())
    }

    /// Puts the properties and the variables of `-cmdenv` into the environment of the commands.
    fn environment(&mut self, file_system: &FileSystem) {
        let user = &file_system.user;
        let mut own = Properties::default();
        own.set(&format!("mapreduce.job.user.name={user}"));
        own.set(&format!("mapred.output.dir={}", self.rules.url(&self.job.output.directory)));
        let inputs = self.options.inputs.join(",");
        if inputs.len() <= MAX_INPUT_LIST_BYTES {
            own.set(&format!("mapred.input.dir={inputs}"));
        }
        for (name, is_archive) in CACHES {
            let url = |shipped: &Shipped| {
                let source = if shipped.is_local { &file_system.local() } else { file_system };
                let path = source.path(&shipped.path);
                let name = shipped.name.as_ref().map(|name| format!("#{name}")).unwrap_or_default();
                Some(self.rules.url(path.ok()?.to_str()?) + &name)
            };
            let shipped = self.options.shipped.iter().filter(|shipped| shipped.is_archive == is_archive);
            let list = shipped.filter_map(url).collect::<Vec<_>>().join(",");
            if (1..=MAX_INPUT_LIST_BYTES).contains(&list.len()) {
                own.set(&format!("{name}={list}"));
            }
        }
        let environment = &mut self.job.environment;
        environment.extend(self.properties.variables().into_iter().chain(own.variables()));
        if let Some(root) = &self.rules.root {
            // For commands that call `hadoop fs`.
            environment.push((ROOT_VARIABLE.to_owned(), root.clone()));
            environment.push((USER_VARIABLE.to_owned(), user.to_owned()));
        }
        environment.extend(self.options.variables.iter().cloned());
    }
}
