//! Local word counting, used by each worker for its batches and by the coordinator to verify the
//! result.

use std::collections::HashMap;

/// The number of times that each word occurs.
pub(crate) type Counts = HashMap<String, u64>;

/// Counts words. A word is a maximal run of letters and digits of any script, converted to
/// lowercase.
pub(crate) fn count<'a>(texts: impl IntoIterator<Item = &'a str>) -> Counts {
    let mut counts = Counts::new();
    for text in texts {
        for word in text.split(is_separator).filter(|word| !word.is_empty()) {
            *counts.entry(word.to_lowercase()).or_default() += 1;
        }
    }
    counts
}

/// Adds the counts of a batch to `sum`.
pub(crate) fn merge(sum: &mut Counts, batch: Counts) {
    for (word, count) in batch {
        *sum.entry(word).or_default() += count;
    }
}

/// Splits a text into batches of whole lines. An overlong line is split between words.
pub(crate) fn batches(mut text: &str) -> Vec<&str> {
    let mut batches = Vec::new();
    while !text.is_empty() {
        let (batch, rest) = text.split_at(end_of_batch(text));
        batches.push(batch);
        text = rest;
    }
    batches
}

/// Formats the most frequent words and the totals.
pub(crate) fn report(counts: &Counts) -> String {
    let mut ranked: Vec<(&String, &u64)> = counts.iter().collect();
    ranked.sort_by(|(a, m), (b, n)| n.cmp(m).then_with(|| a.cmp(b)));
    let mut lines = String::new();
    for (word, count) in ranked.iter().take(TOP_WORDS) {
        lines += &format!("{count} {word}\n");
    }
    let total: u64 = counts.values().sum();
    lines + &format!("total {total} words {} distinct\n", counts.len())
}

fn end_of_batch(text: &str) -> usize {
    let window = text.bytes().enumerate().take(MAX_LINE_BYTES).skip(BATCH_BYTES);
    let line = window.map(|(index, byte)| (index + 1, byte)).find(|(_, byte)| *byte == b'\n');
    let word_boundary = || {
        let mut tail = text.char_indices().skip_while(|(index, _)| *index < BATCH_BYTES);
        tail.find(|(_, c)| is_separator(*c)).map(|(index, _)| index)
    };
    line.map(|(end, _)| end).or_else(word_boundary).unwrap_or(text.len())
}

fn is_separator(c: char) -> bool {
    !c.is_alphanumeric()
}

/// The number of words shown in the report.
const TOP_WORDS: usize = 20;
/// The target batch size in bytes. A batch ends at the next line break after this size.
const BATCH_BYTES: usize = 8 * 1024;
/// The batch size in bytes up to which a line break is sought. Without a line break, the batch ends
/// between two words.
const MAX_LINE_BYTES: usize = 64 * 1024;
