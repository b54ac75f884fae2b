//! The part of a batch that appends to journals: `appends_3` in `writes.sql`.

use std::mem;
use std::sync::Arc;

use super::{escape, sql_index};
use crate::deterministic::HashMap;
use crate::store::FormatName;
use crate::store::postgres::connection::link::Arg;

/// The appended records. All indexes start at 1, as in SQL.
#[derive(Default)]
pub(super) struct Appends {
    /// The journals, each with the format of its first record in the batch.
    pub(super) journals: Vec<(Arc<str>, Option<String>)>,
    pub(super) formats: Vec<String>,
    journal_indexes: HashMap<Arc<str>, i32>,
    format_indexes: HashMap<FormatName, i32>,
    records: Records,
    expectations: Expectations,
}

#[derive(Default)]
struct Records {
    writes: Vec<i32>,
    journals: Vec<i32>,
    formats: Vec<i32>,
    messages: Vec<Vec<u8>>,
}

#[derive(Default)]
struct Expectations {
    writes: Vec<i32>,
    journals: Vec<i32>,
    numbers: Vec<u64>,
}

impl Appends {
    pub(super) fn contains(&self, journal: &str) -> bool {
        self.journal_indexes.contains_key(journal)
    }

    pub(super) fn push(
        &mut self,
        write: i32,
        journal: &Arc<str>,
        format: FormatName,
        message: Vec<u8>,
    ) {
        let journal = self.journal(journal);
        if let Some((_, first_format @ None)) = self.journals.get_mut(vec_index(journal)) {
            *first_format = Some(format.to_string());
        }
        let format = *self.format_indexes.entry(format).or_insert_with(|| {
            self.formats.push(format.to_string());
            sql_index(self.formats.len())
        });
        self.records.writes.push(write);
        self.records.journals.push(journal);
        self.records.formats.push(format);
        self.records.messages.push(message);
    }

    /// Adds the condition that the next record has this number. The write must also append to the
    /// journal.
    pub(super) fn expect(&mut self, write: i32, journal: &Arc<str>, number: u64) {
        let journal = self.journal(journal);
        self.expectations.writes.push(write);
        self.expectations.journals.push(journal);
        self.expectations.numbers.push(number);
    }

    /// Returns the arguments, and moves the payloads out of the batch.
    pub(super) fn take_args(&mut self) -> Vec<Arg> {
        if self.records.writes.is_empty() {
            return Vec::new();
        }
        let expectations = mem::take(&mut self.expectations);
        vec![
            Arg::texts(self.journals.iter().map(|(name, _)| escape(name)).collect()),
            Arg::texts(self.formats.clone()),
            Arg::indexes(self.records.writes.clone()),
            Arg::indexes(self.records.journals.clone()),
            Arg::indexes(mem::take(&mut self.records.formats)),
            Arg::messages(mem::take(&mut self.records.messages)),
            Arg::indexes(expectations.writes),
            Arg::indexes(expectations.journals),
            Arg::numbers(expectations.numbers),
        ]
    }

    /// Returns the arguments of `write_records_6` if all records share their journal and format.
    pub(super) fn take_uniform_args(&mut self) -> Option<Vec<Arg>> {
        let ([(journal, _)], [format]) = (&*self.journals, &*self.formats) else { return None };
        let messages = mem::take(&mut self.records.messages);
        let ends = messages.iter().scan(0, |end, message| {
            *end += message.len() as u64;
            Some(*end)
        });
        let ends = Arg::numbers(ends.collect());
        Some(vec![Arg::text(escape(journal)), Arg::text(format), ends, Arg::messages(messages)])
    }

    /// Advances `lasts`, the last record of each journal before the batch, past the new records.
    /// Replaces the outcome of each successful write with the number of its last record.
    pub(super) fn assign_numbers(&self, outcomes: &mut [i64], lasts: &mut [i64]) {
        for (write, journal) in self.records.writes.iter().zip(&self.records.journals) {
            let outcome = outcomes.get_mut(vec_index(*write)).filter(|outcome| **outcome >= 0);
            if let Some((outcome, last)) = outcome.zip(lasts.get_mut(vec_index(*journal))) {
                *last += 1;
                *outcome = *last;
            }
        }
    }

    /// Returns the index of a journal, and adds the journal if necessary.
    fn journal(&mut self, name: &Arc<str>) -> i32 {
        *self.journal_indexes.entry(Arc::clone(name)).or_insert_with(|| {
            self.journals.push((Arc::clone(name), None));
            sql_index(self.journals.len())
        })
    }
}

fn vec_index(sql_index: i32) -> usize {
    usize::try_from(sql_index - 1).unwrap_or(usize::MAX)
}
