//! All output of these commands. Users' text passes through here, and is escaped.

use std::io::{ErrorKind, Write};

use everspan_api_json::output::message_to_json;
use everspan_client::terminal::{self, Overflow, TextTable, escape, escape_lines};
use everspan_proto::common::Payloads;
use everspan_types::json_text::{JsonLayout, JsonStyle};
use prost::{Message, Name};
use prost_types::Timestamp;

use super::{
    error::{ClientError, Result},
    flags::{CommonFlags, TimeFormat},
    text,
};
use crate::output::OutputFormat;

/// Most columns that names take before their values. Longer names push only their own value.
const NAME_WIDTH_MAX: usize = 28;

/// Standard output. Text is printed only in the text format, and JSON only in the JSON formats.
pub(crate) struct Printer {
    format: OutputFormat,
    pub(crate) time_format: TimeFormat,
    has_shorthand: bool,
}

impl Printer {
    pub(crate) fn new(flags: &CommonFlags) -> Self {
        Self {
            format: flags.output.format(),
            time_format: flags.time_format,
            has_shorthand: !flags.no_json_shorthand_payloads,
        }
    }

    pub(crate) fn is_json(&self) -> bool {
        matches!(self.format, OutputFormat::Json | OutputFormat::Jsonl)
    }

    pub(crate) fn is_text(&self) -> bool {
        self.format == OutputFormat::Text
    }

    fn text(&self, escaped: &str) -> Result<()> {
        if self.format == OutputFormat::Text { write(escaped) } else { Ok(()) }
    }

    pub(crate) fn line(&self, line: &str) -> Result<()> {
        self.text(&format!("{}\n", escape(line)))
    }

    pub(crate) fn lines(&self, lines: &str) -> Result<()> {
        self.text(&(escape_lines(lines, 0) + "\n"))
    }

    /// Prints names and values under a title. Empty values are left out, and long ones are not cut.
    pub(crate) fn card(&self, title: &str, fields: &[(&str, String)]) -> Result<()> {
        let fields = fields.iter().filter(|(_, value)| !value.is_empty());
        let width =
            fields.clone().map(|(name, _)| name.len()).max().unwrap_or(0).min(NAME_WIDTH_MAX);
        let mut card = format!("{}\n", escape(title));
        for (name, value) in fields {
            card += &format!("  {:width$}  {}\n", escape(name), escape_lines(value, width + 4));
        }
        self.text(&card)
    }

    /// Prints a card after other output.
    pub(crate) fn next_card(&self, title: &str, fields: &[(&str, String)]) -> Result<()> {
        self.line("")?;
        self.card(title, fields)
    }

    pub(crate) fn table<'p>(&'p self, head: &[&str], columns: &'p [Overflow]) -> TablePrinter<'p> {
        let head = Some(head.iter().map(|name| (*name).to_owned()).collect());
        TablePrinter { out: self, table: TextTable::new(columns, terminal::width()), head }
    }

    pub(crate) fn time(&self, time: Option<Timestamp>) -> String {
        text::time(time, self.time_format)
    }

    /// The JSON text of a message.
    pub(crate) fn to_json<M: Message + Name>(&self, message: &M) -> Result<String> {
        Ok(message_to_json(message, self.has_shorthand)?)
    }

    /// The JSON text of a result. A single value is not wrapped in a list.
    pub(crate) fn result_to_json(&self, result: Option<&Payloads>) -> Result<String> {
        match result {
            None => Ok("null".into()),
            Some(Payloads { payloads }) if payloads.len() == 1 => self.to_json(&payloads[0]),
            Some(all) => self.to_json(all),
        }
    }

    fn layout(&self) -> JsonLayout {
        let is_indented = self.format == OutputFormat::Json;
        JsonLayout::new(if is_indented { JsonStyle::Indented } else { JsonStyle::Compact })
    }

    pub(crate) fn json(&self, json: &str) -> Result<()> {
        if self.is_json() { write(&(self.layout().format(json) + "\n")) } else { Ok(()) }
    }

    /// A list of JSON values, or one value on each line for `jsonl`.
    pub(crate) fn json_list(&self) -> JsonListPrinter {
        let brackets = (self.format == OutputFormat::Json).then_some(("[", "]"));
        JsonListPrinter { layout: self.layout(), brackets, is_empty: true }
    }

    /// A list of JSON values between these texts, also for `jsonl`.
    pub(crate) fn json_list_within(
        &self,
        open: &'static str,
        close: &'static str,
    ) -> JsonListPrinter {
        JsonListPrinter { layout: self.layout(), brackets: Some((open, close)), is_empty: true }
    }
}

/// Prints a table page by page, with its head before the first row.
pub(crate) struct TablePrinter<'p> {
    out: &'p Printer,
    table: TextTable<'p>,
    head: Option<Vec<String>>,
}

impl TablePrinter<'_> {
    pub(crate) fn print(&mut self, mut rows: Vec<Vec<String>>) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        rows.splice(..0, self.head.take());
        self.out.text(&self.table.format(&rows))
    }
}

/// Prints a list value by value. After a failure the list stays open, so that no parser takes it for the whole.
pub(crate) struct JsonListPrinter {
    layout: JsonLayout,
    brackets: Option<(&'static str, &'static str)>,
    is_empty: bool,
}

impl JsonListPrinter {
    pub(crate) fn print(&mut self, json: &str) -> Result<()> {
        let is_first = std::mem::replace(&mut self.is_empty, false);
        write(&match self.brackets {
            Some((open, _)) => {
                self.layout.format(if is_first { open } else { "," }) + &self.layout.format(json)
            }
            None => self.layout.format(json) + "\n",
        })
    }

    pub(crate) fn finish(mut self) -> Result<()> {
        let Some((open, close)) = self.brackets else { return Ok(()) };
        let open = if self.is_empty { open } else { "" };
        write(&(self.layout.format(&format!("{open}{close}")) + "\n"))
    }
}

fn write(text: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => ClientError::ClosedPipe,
        _ => ClientError::Write(error),
    })
}

/// Prints a line to standard error.
pub(crate) fn warn(text: &str) {
    let _ = writeln!(std::io::stderr(), "everspan: {}", escape(text));
}
