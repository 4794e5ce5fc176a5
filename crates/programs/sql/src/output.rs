//! Writes the rows of a result.

use std::{
    borrow::Cow,
    io::{self, Write},
};

use rusqlite::types::ValueRef;

/// A spreadsheet runs a cell that begins with one of these.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// A spreadsheet that splits at semicolons or tabs sees no quotes after the first column. It then begins a cell after
/// each of these.
const CELL_ENDS: [char; 4] = [';', '\t', '\r', '\n'];

/// A value of a result. Bytes come as text, in hexadecimal.
#[derive(Clone, Debug, PartialEq)]
pub enum ResultValue<'v> {
    Null,
    Integer(i64),
    Real(f64),
    Text(Cow<'v, str>),
}

impl<'v> From<ValueRef<'v>> for ResultValue<'v> {
    fn from(value: ValueRef<'v>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number),
            ValueRef::Text(text) => Self::Text(String::from_utf8_lossy(text)),
            ValueRef::Blob(bytes) => Self::Text(
                bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>().into(),
            ),
        }
    }
}

/// Takes a result. Each method fails if its output does.
pub trait RowWriter {
    /// Takes the names of the columns.
    fn begin(&mut self, columns: &[String]) -> io::Result<()>;
    /// Takes a row.
    fn row(&mut self, values: &[ResultValue<'_>]) -> io::Result<()>;
    /// Ends the result.
    fn end(&mut self) -> io::Result<()>;
}

/// A number in full. SQLite writes infinity like this too, and JSON allows it.
fn real(number: f64) -> String {
    format!("{number:?}").replace("inf", "9e999")
}

/// A value for people. Numbers have six decimal places at most.
#[must_use]
pub fn display(value: &ResultValue<'_>) -> String {
    match value {
        ResultValue::Null => "NULL".into(),
        ResultValue::Integer(number) => number.to_string(),
        ResultValue::Real(number) if (1e-6..1e9).contains(&number.abs()) => {
            let text = format!("{number:.6}");
            let text = text.trim_end_matches('0');
            format!("{text}{}", if text.ends_with('.') { "0" } else { "" })
        }
        ResultValue::Real(number) => real(*number),
        ResultValue::Text(text) => text.as_ref().into(),
    }
}

/// Writes CSV with a header. Every text is in quotes, and NULL is an empty field.
pub struct CsvWriter<'w> {
    pub out: &'w mut dyn Write,
    /// Changes each text first, if the output is a terminal.
    pub escape: Option<fn(&str) -> Cow<'_, str>>,
}

fn is_formula(cell: &str) -> bool {
    let is_skipped = |c: char| c.is_whitespace() || c.is_control() || c == '"';
    cell.trim_start_matches(is_skipped).starts_with(FORMULA_STARTS)
}

impl CsvWriter<'_> {
    fn text(&mut self, text: &str) -> io::Result<()> {
        let text = self.escape.map_or(text.into(), |escape| escape(text));
        self.out.write_all(if text.starts_with(['\t', '\r']) { b"\"'" } else { b"\"" })?;
        for cell in text.split_inclusive(CELL_ENDS) {
            let guard = if is_formula(cell) { "'" } else { "" };
            write!(self.out, "{guard}{}", cell.replace('"', "\"\""))?;
        }
        self.out.write_all(b"\"")
    }
}

impl RowWriter for CsvWriter<'_> {
    fn begin(&mut self, columns: &[String]) -> io::Result<()> {
        self.row(&columns.iter().map(|name| ResultValue::Text(name.into())).collect::<Vec<_>>())
    }

    fn row(&mut self, values: &[ResultValue<'_>]) -> io::Result<()> {
        for (at, value) in values.iter().enumerate() {
            self.out.write_all(if at == 0 { b"" } else { b"," })?;
            match value {
                // Readers skip an empty line.
                ResultValue::Null if values.len() == 1 => self.text(""),
                ResultValue::Null => Ok(()),
                ResultValue::Integer(number) => write!(self.out, "{number}"),
                ResultValue::Real(number) => self.out.write_all(real(*number).as_bytes()),
                ResultValue::Text(text) => self.text(text),
            }?;
        }
        self.out.write_all(b"\n")
    }

    fn end(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes a JSON array, with one object on each line.
pub struct JsonWriter<'w> {
    out: &'w mut dyn Write,
    is_unsafe: fn(char) -> bool,
    /// The keys, as JSON.
    keys: Vec<String>,
    has_rows: bool,
    is_array: bool,
}

impl<'w> JsonWriter<'w> {
    /// `is_unsafe` names characters to escape although JSON allows them.
    pub fn new(out: &'w mut dyn Write, is_unsafe: fn(char) -> bool) -> Self {
        Self { out, is_unsafe, keys: Vec::new(), has_rows: false, is_array: true }
    }

    /// Like [`Self::new`], for one object on each line without an array around them.
    pub fn lines(out: &'w mut dyn Write, is_unsafe: fn(char) -> bool) -> Self {
        Self { is_array: false, ..Self::new(out, is_unsafe) }
    }

    fn json_string(&self, text: &str) -> String {
        let mut quoted = String::with_capacity(text.len() + 2);
        quoted.push('"');
        for c in text.chars() {
            match c {
                '"' | '\\' => quoted.extend(['\\', c]),
                '\n' => quoted.push_str("\\n"),
                ' '..='~' => quoted.push(c),
                _ if c < ' ' || (self.is_unsafe)(c) => {
                    for unit in c.encode_utf16(&mut [0; 2]) {
                        quoted.push_str(&format!("\\u{unit:04x}"));
                    }
                }
                _ => quoted.push(c),
            }
        }
        quoted.push('"');
        quoted
    }
}

impl RowWriter for JsonWriter<'_> {
    fn begin(&mut self, columns: &[String]) -> io::Result<()> {
        for name in columns {
            // Readers keep only one of two equal keys.
            let (mut key, mut count) = (self.json_string(name), 1);
            while self.keys.contains(&key) {
                count += 1;
                key = self.json_string(&format!("{name}:{count}"));
            }
            self.keys.push(key);
        }
        self.out.write_all(if self.is_array { b"[" } else { b"" })
    }

    fn row(&mut self, values: &[ResultValue<'_>]) -> io::Result<()> {
        self.out.write_all(match (self.is_array, self.has_rows) {
            (false, _) => b"{",
            (true, true) => b",\n  {",
            (true, false) => b"\n  {",
        })?;
        self.has_rows = true;
        for (at, (key, value)) in self.keys.iter().zip(values).enumerate() {
            let value = match value {
                ResultValue::Null => "null".into(),
                ResultValue::Integer(number) => number.to_string(),
                ResultValue::Real(number) => real(*number),
                ResultValue::Text(text) => self.json_string(text),
            };
            write!(self.out, "{}{key}: {value}", if at == 0 { "" } else { ", " })?;
        }
        self.out.write_all(if self.is_array { b"}" } else { b"}\n" })
    }

    fn end(&mut self) -> io::Result<()> {
        if self.is_array {
            self.out.write_all(if self.has_rows { b"\n]\n" } else { b"]\n" })?;
        }
        self.out.flush()
    }
}
