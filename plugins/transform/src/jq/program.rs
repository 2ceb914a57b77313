//! Compiles and runs jq programs.

use std::thread;

use jaq_core::data::{DataT, HasLut};
use jaq_core::load::parse::Def;
use jaq_core::load::{self, Arena, File, Loader};
use jaq_core::{Compiler, Ctx, Filter, Lut, Vars};
use schema::Record;
use serde::Deserialize;

use super::limits::{self, ExceededLimit, step};
use super::spelling::KnownNames;
use super::value::{JqValue, WrittenValue};
use super::{library, recursion, syntax};

/// Maximum length of a program, in bytes.
const MAX_PROGRAM: usize = 32 << 10;
/// Programs are parsed recursively. Only what is used of this memory is taken.
const COMPILER_STACK: usize = 256 << 20;
/// Maximum size of the output, in bytes.
const MAX_OUTPUT: usize = 8 << 20;
/// Maximum length of an error message, in bytes.
const MAX_MESSAGE: usize = 200;

/// A compiled program.
pub struct JqProgram {
    filter: Filter<MeteredData>,
    names: KnownNames,
}

/// Options of `jq`.
#[derive(Clone, Copy, Debug, Deserialize, Record)]
pub struct JqOptions {
    /// Writes JSON without line breaks and spaces.
    #[field(default = true)]
    compact_output: bool,
    /// Writes strings without quotes.
    #[field(default = false)]
    raw_output: bool,
    /// Like `raw_output`, but without a line break after each result.
    #[field(default = false)]
    join_output: bool,
    /// Writes characters outside of ASCII as escape sequences.
    #[field(default = false)]
    ascii_output: bool,
    /// Sorts the fields of objects.
    #[field(default = false)]
    sort_keys: bool,
}

/// Why there is no output.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("the body is not valid JSON")]
    InvalidInput,
    #[error("a field only passes the program because of the case of its name")]
    Misspelled,
    /// Doesn't contain values of the body, unless the program puts them there.
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Limit(#[from] ExceededLimit),
    #[error("the output is larger than 8 MiB")]
    LargeOutput,
}

/// Tells jaq the type of the values, and that [`step`] is called for each step.
pub struct MeteredData;

#[derive(Clone, Copy)]
pub struct MeteredSteps<'p>(&'p Lut<MeteredData>);

impl DataT for MeteredData {
    type V<'a> = JqValue;
    type Data<'a> = MeteredSteps<'a>;
}

impl<'p> HasLut<'p, MeteredData> for MeteredSteps<'p> {
    fn lut(&self) -> &'p Lut<MeteredData> {
        step();
        self.0
    }
}

impl JqProgram {
    pub fn compile(code: &str) -> Result<Self, String> {
        if code.len() > MAX_PROGRAM {
            return Err("the program is longer than 32 KiB".to_owned());
        }
        thread::scope(|scope| {
            let compiler = thread::Builder::new().stack_size(COMPILER_STACK);
            let compiler = compiler.spawn_scoped(scope, || compile(code));
            let compiler = compiler.map_err(|error| format!("cannot start a thread: {error}"))?;
            let compiled = compiler.join();
            compiled.unwrap_or_else(|_| Err("the program cannot be compiled".to_owned()))
        })
    }

    /// Runs the program with a JSON body as its input. May take a second.
    pub fn run(&self, body: &[u8], options: JqOptions) -> Result<Vec<u8>, ProgramError> {
        limits::run(|| options.write_all(self.results(parse(body)?)))?
    }

    /// Like [`Self::run`], but fails if a service that ignores the case of names would get
    /// something else than if the client had spelled them like the program.
    pub fn run_for_request(
        &self,
        body: &[u8],
        options: JqOptions,
    ) -> Result<Vec<u8>, ProgramError> {
        limits::run(|| {
            let input = parse(body)?;
            if !self.names.are_misspelled_in(&input) {
                return options.write_all(self.results(input));
            }

            let mut expected = self.results(self.names.respell(&input));
            options.write_all(self.results(input).map(|result| {
                let (result, expected) = (result?, expected.next().and_then(Result::ok));
                let expected = expected.map(|value| self.names.respell(&value));
                if self.names.are_misspelled_in(&result)
                    && expected != Some(self.names.respell(&result))
                {
                    return Err(ProgramError::Misspelled);
                }
                Ok(result)
            }))
        })?
    }

    /// Whether the program changes none of the documents in a body, however it spells their names.
    pub fn keeps(&self, body: &[u8]) -> Result<bool, ProgramError> {
        let is_kept = |document: &JqValue| {
            let mut results = self.results(document.clone());
            matches!(results.next(), Some(Ok(result)) if result == *document)
                && results.next().is_none()
        };

        limits::run(|| {
            for document in serde_json::Deserializer::from_slice(body).into_iter() {
                let document = document.map_err(|_| ProgramError::InvalidInput)?;
                if !is_kept(&document) || !is_kept(&self.names.respell(&document)) {
                    return Ok(false);
                }
            }
            Ok(true)
        })?
    }

    fn results(&self, input: JqValue) -> impl Iterator<Item = Result<JqValue, ProgramError>> {
        let context = Ctx::new(MeteredSteps(&self.filter.lut), Vars::new([]));
        let results = self.filter.id.run::<MeteredData>((context, input));
        results.map(|result| {
            result.map_err(|exception| match exception.get_err() {
                Ok(error) => ProgramError::Failed(message(error.into_val())),
                Err(_) => ProgramError::Failed("stopped outside of its label".to_owned()),
            })
        })
    }
}

fn parse(body: &[u8]) -> Result<JqValue, ProgramError> {
    serde_json::from_slice(body).map_err(|_| ProgramError::InvalidInput)
}

fn message(error: JqValue) -> String {
    let mut text = match error.as_text() {
        Some(text) => text.to_owned(),
        None => error.to_json(),
    };
    text.truncate(text.floor_char_boundary(MAX_MESSAGE));
    text
}

fn compile(code: &str) -> Result<JqProgram, String> {
    let arena = Arena::default();
    // only for its error messages
    let main = File { code, path: () };
    let parsed = Loader::new([]).load(&arena, main);
    parsed.map_err(|errors| {
        errors
            .iter()
            .map(|(_, error)| describe(error))
            .collect::<String>()
    })?;
    let mut body = load::parse(code, |parser| parser.term()).ok_or("modules are not supported")?;
    let (mut errors, mut names) = (Vec::new(), KnownNames::default());
    syntax::visit(&mut body, &mut |term| {
        names.add(term);
        errors.extend(syntax::unsupported_regex(term));
        syntax::delete_at_once(term);
        recursion::limit(term);
    });
    if !errors.is_empty() {
        return Err(errors.join("; "));
    }
    let program = Def {
        name: "program",
        args: Vec::new(),
        body,
    };
    let main = File {
        code: "program",
        path: (),
    };
    let modules = Loader::new(library::definitions().chain([program]))
        .load(&arena, main)
        .map_err(|_| "the program cannot be loaded")?;
    Compiler::default()
        .with_funs(library::functions())
        .compile(modules)
        .map(|filter| JqProgram { filter, names })
        .map_err(|errors| {
            let undefined = errors.iter().flat_map(|(_, undefined)| undefined).next();
            undefined.map_or_else(String::new, |(name, kind)| {
                format!("there is no {} '{name}'", kind.as_str())
            })
        })
}

/// The first error in a program.
fn describe(error: &load::Error<&str>) -> String {
    let (expected, found) = match error {
        load::Error::Io(_) => return "modules are not supported".to_owned(),
        load::Error::Lex(errors) => match errors.first() {
            Some((expected, found)) => (expected.as_str(), *found),
            None => return String::new(),
        },
        load::Error::Parse(errors) => match errors.first() {
            Some((expected, found)) => (expected.as_str(), *found),
            None => return String::new(),
        },
    };
    match found.lines().next() {
        None => format!("expected {expected} at the end"),
        Some(line) => {
            let end = line.floor_char_boundary(40);
            format!("expected {expected} at '{}'", &line[..end])
        }
    }
}

impl JqOptions {
    fn write_all(
        self,
        results: impl Iterator<Item = Result<JqValue, ProgramError>>,
    ) -> Result<Vec<u8>, ProgramError> {
        let mut output = Vec::new();
        for result in results {
            self.write(&result?, &mut output);
            if output.len() > MAX_OUTPUT {
                return Err(ProgramError::LargeOutput);
            }
        }
        Ok(output)
    }

    fn write(self, value: &JqValue, output: &mut Vec<u8>) {
        let is_raw = self.raw_output || self.join_output;
        let text = match value.as_text().filter(|_| is_raw) {
            Some(text) => text.to_owned(),
            None => self.json(value),
        };
        if self.ascii_output {
            text.chars().for_each(|letter| push_ascii(letter, output));
        } else {
            output.extend_from_slice(text.as_bytes());
        }
        if !self.join_output {
            output.push(b'\n');
        }
    }

    fn json(self, value: &JqValue) -> String {
        let written = WrittenValue {
            value,
            sort_keys: self.sort_keys,
        };
        let json = if self.compact_output {
            serde_json::to_string(&written)
        } else {
            serde_json::to_string_pretty(&written)
        };
        // cannot fail: the names in objects are texts
        json.unwrap_or_default()
    }
}

/// Letters outside of ASCII only occur in strings.
fn push_ascii(letter: char, output: &mut Vec<u8>) {
    if letter.is_ascii() {
        output.push(letter as u8);
        return;
    }
    for unit in letter.encode_utf16(&mut [0; 2]) {
        output.extend_from_slice(format!("\\u{unit:04x}").as_bytes());
    }
}
