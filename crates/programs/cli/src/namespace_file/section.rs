//! Reads the tables of a TOML file. Each error knows its line.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use everspan_config::nearest;
use everspan_types::duration;
use serde_json::{Number, Value};
use toml_edit::{Item, TableLike};

#[derive(Debug)]
pub(super) struct FileError {
    /// The byte at which the mistake is.
    pub(super) offset: usize,
    pub(super) message: String,
}

impl FileError {
    pub(super) fn line(&self, text: &str) -> usize {
        text.bytes().take(self.offset).filter(|byte| *byte == b'\n').count() + 1
    }
}

pub(super) type FileResult<T> = Result<T, FileError>;

/// A table of the file. One that the file lacks is empty.
#[derive(Clone, Copy)]
pub(super) struct Section<'d> {
    table: Option<&'d dyn TableLike>,
    offset: usize,
}

impl<'d> Section<'d> {
    pub(super) fn root(table: &'d dyn TableLike) -> Self {
        Self { table: Some(table), offset: 0 }
    }

    pub(super) fn exists(self) -> bool {
        self.table.is_some()
    }

    pub(super) fn keys(self) -> impl Iterator<Item = &'d str> {
        self.table.into_iter().flat_map(|table| table.iter()).map(|(key, _)| key)
    }

    /// Refuses other keys than these, which spaces separate.
    pub(super) fn allow(self, known: &str) -> FileResult<Self> {
        let known = || known.split_whitespace();
        match self.keys().find(|key| !known().any(|other| other == *key)) {
            Some(key) => Err(self.error(key, format!("unknown key{}", nearest(key, known())))),
            None => Ok(self),
        }
    }

    fn offset_of(self, key: &str) -> usize {
        let span = self.table.and_then(|table| table.get_key_value(key)?.0.span());
        span.map_or(self.offset, |span| span.start)
    }

    /// An error about a key, or about the whole table if the key is empty.
    pub(super) fn error(self, key: &str, why: impl Display) -> FileError {
        let message = if key.is_empty() { why.to_string() } else { format!("`{key}`: {why}") };
        FileError { offset: self.offset_of(key), message }
    }

    pub(super) fn section(self, key: &str) -> FileResult<Self> {
        let item = self.table.and_then(|table| table.get(key));
        let table =
            item.map(|item| item.as_table_like().ok_or_else(|| self.error(key, "must be a table")));
        Ok(Self { table: table.transpose()?, offset: self.offset_of(key) })
    }

    /// The tables of `[[key]]`.
    pub(super) fn list(self, key: &str) -> FileResult<Vec<Self>> {
        let Some(item) = self.table.and_then(|table| table.get(key)) else { return Ok(Vec::new()) };
        let tables = item.as_array_of_tables();
        let tables =
            tables.ok_or_else(|| self.error(key, format!("begin each entry with [[{key}]]")))?;
        let section = |table: &'d toml_edit::Table| Self {
            table: Some(table),
            offset: table.span().map_or(self.offset, |span| span.start),
        };
        Ok(tables.iter().map(section).collect())
    }

    /// Reads the value of a key, if it is there.
    pub(super) fn get<T, E: Display>(
        self,
        key: &str,
        read: impl FnOnce(Value) -> Result<T, E>,
    ) -> FileResult<Option<T>> {
        let Some(item) = self.table.and_then(|table| table.get(key)) else { return Ok(None) };
        let value = Item::into_value(item.clone()).ok().as_ref().and_then(json);
        let value = value.ok_or_else(|| self.error(key, "a number must be finite"))?;
        read(value).map(Some).map_err(|why| self.error(key, why))
    }

    /// Reads every key of the table.
    pub(super) fn each<T, E: Display>(
        self,
        read: impl Fn(&str, Value) -> Result<T, E>,
    ) -> FileResult<BTreeMap<String, T>> {
        let mut all = BTreeMap::new();
        for key in self.keys() {
            all.extend(self.get(key, |value| read(key, value))?.map(|read| (key.to_owned(), read)));
        }
        Ok(all)
    }

    /// Parses a text, or a number as it is written.
    pub(super) fn parse<T, E: Display>(
        self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> FileResult<Option<T>> {
        self.get(key, |value| parse(&text(value)?).map_err(|why| why.to_string()))
    }

    /// Parses one text, or each of a list.
    pub(super) fn parse_list<T, E: Display>(
        self,
        key: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> FileResult<Vec<T>> {
        let one = |value| parse(&text(value)?).map_err(|why| why.to_string());
        let all = self.get(key, |value| match value {
            Value::Array(items) => items.into_iter().map(one).collect(),
            value => one(value).map(|only| vec![only]),
        });
        all.map(Option::unwrap_or_default)
    }

    pub(super) fn text(self, key: &str) -> FileResult<Option<String>> {
        self.get(key, text)
    }

    /// A text that must not be empty.
    pub(super) fn name(self, key: &str) -> FileResult<Option<String>> {
        self.parse(key, crate::namespace::not_blank)
    }

    pub(super) fn required_name(self, key: &str) -> FileResult<String> {
        self.name(key)?.ok_or_else(|| self.error(key, "this table needs it"))
    }

    pub(super) fn switch(self, key: &str) -> FileResult<Option<bool>> {
        self.get(key, |value| value.as_bool().ok_or("must be true or false, without quotes"))
    }

    pub(super) fn duration(self, key: &str) -> FileResult<Option<Duration>> {
        self.parse(key, |text| match duration::parse(text) {
            Ok(long) if long.as_secs() > duration::PROTOBUF_SECONDS_MAX.unsigned_abs() => {
                Err("must be less than 10,000 years".to_owned())
            }
            parsed => parsed.map_err(|error| error.to_string()),
        })
    }
}

pub(super) fn text(value: Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err("must be a text in quotes".into()),
    }
}

/// None if it has a number that is not finite.
fn json(value: &toml_edit::Value) -> Option<Value> {
    use toml_edit::Value as Toml;
    Some(match value {
        Toml::String(text) => text.value().as_str().into(),
        Toml::Integer(number) => (*number.value()).into(),
        Toml::Float(number) => Number::from_f64(*number.value())?.into(),
        Toml::Boolean(switch) => (*switch.value()).into(),
        Toml::Datetime(time) => time.value().to_string().into(),
        Toml::Array(items) => Value::Array(items.iter().map(json).collect::<Option<_>>()?),
        Toml::InlineTable(fields) => {
            let field = |(name, value): (&str, _)| Some((name.to_owned(), json(value)?));
            Value::Object(fields.iter().map(field).collect::<Option<_>>()?)
        }
    })
}
